"""A request for several partitions takes the fast path, and the gate still treats it as a whole."""

import asyncio

from ottla.model import TopicPartition
from ottla.server.storage_interface import Ticket
from tests.server.cluster.control.harness import clustered
from tests.support.batches import batch
from tests.support.polling import until
from tests.support.wire import produce_request

PARTITIONS = range(3)


async def start_with_topic(nodes):
    """A partition's first append never takes the fast path, so each has a record already."""
    node = await nodes.start(1)
    await node.wire.create("t", partitions=len(PARTITIONS))
    for number in PARTITIONS:
        await node.wire.append("t", b"first", partition=number)
    return node


async def produce(node, records):
    """Send one request, and return the error code of each partition."""
    response = await node.wire.request(produce_request({"t": dict(zip(PARTITIONS, records, strict=True))}), 12)
    return [one.error_code for one in response.responses[0].partition_responses]


def end_offsets(node):
    return [node.control.leadership.log.offsets(TopicPartition("t", number)).log_end_offset for number in PARTITIONS]


@clustered
async def test_a_request_for_several_partitions_is_not_decoded(nodes, monkeypatch):
    node, decoded = await start_with_topic(nodes), []
    monkeypatch.setattr(
        "ottla.server.dialects.kafka.cluster_gate.ClusterGate.on_request", lambda _, one: decoded.append(one)
    )
    assert await produce(node, [batch(b"v")] * 3) == [0, 0, 0]
    assert (end_offsets(node), decoded) == ([2, 2, 2], [])


@clustered
async def test_backpressure_does_not_hold_the_rest_of_a_request_that_has_begun(nodes, monkeypatch):
    """A refusal after the wait would also cover the stored batch, and the producer would send that again."""
    node = await start_with_topic(nodes)
    log, never = node.control.leadership.log, Ticket(node.server._offload, 0, 0, 0, 0, False)
    monkeypatch.setattr(log, "backpressure", lambda: never if end_offsets(node)[0] > 1 else None)
    node.change_produce_wait(0)
    corrupt = batch(b"v")[:-1] + b"?"  # it passes the request on to the general path
    first, second, third = await produce(node, [batch(b"v"), corrupt, batch(b"v")])
    assert (first, third) == (0, 0) and second != 0
    assert end_offsets(node) == [2, 1, 2]


@clustered
async def test_no_batch_is_appended_while_one_partition_of_the_request_is_not_served(nodes, monkeypatch):
    """The request must wait for a partition that is loading, and only a request that has not begun can wait."""
    node, is_loaded = await start_with_topic(nodes), []
    leadership, last = node.control.leadership, node.broker.partition("t", 2)

    def wait_until_settled(_, deadline):
        return leadership.wait_until(lambda: bool(is_loaded), deadline)

    monkeypatch.setattr(leadership, "wait_until_settled", wait_until_settled)
    last.is_led = False
    held = asyncio.create_task(produce(node, [batch(b"v")] * 3))
    await until(lambda: leadership._waiters or held.done())
    assert end_offsets(node) == [1, 1, 1]
    last.is_led = True
    is_loaded.append(True)
    leadership.notify()
    assert await held == [0, 0, 0]
