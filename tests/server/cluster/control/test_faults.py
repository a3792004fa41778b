"""Faults of the control plane."""

import asyncio

import pytest

from ottla.common.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from ottla.common.protocol.messages.produce import ProduceResponse
from ottla.errors import NotCoordinator, TopicAlreadyExists
from ottla.model import OFFSETS_TOPIC, TRANSACTION_TOPIC, ProducerIdentity, TopicPartition, TxnMarker
from ottla.server.broker.metadata.lost_ids import EPOCH_MARGIN, PRODUCER_ID_MARGIN
from ottla.server.broker.transactions.markers import NEEDS_NO_MARKER
from ottla.server.cluster.control.metadata_log import Proposal
from ottla.server.cluster.errors import DatabaseError
from ottla.server.server import StartError
from ottla.server.storage_interface import Ticket
from tests.server.cluster.control.harness import SHORT_LEASE, clustered
from tests.server.cluster.services import Postgres
from tests.support.batches import batch
from tests.support.polling import until
from tests.support.transactions import (
    KIP_98,
    PROTOCOLS,
    CommittedReader,
    WireProducer,
    committed,
    find_coordinators,
    retrying,
)
from tests.support.wire import produce_request


async def create(node, name):
    request = CreateTopicsRequest(topics=[CreatableTopic(name=name, num_partitions=1, replication_factor=1)])
    return (await node.wire.request(request, 7)).topics[0].error_code


async def leader_and_coordinator(nodes, settings=None):
    """Start one broker that leads `t`, and one with these settings that has both coordinators."""
    leader, coordinator = await asyncio.gather(nodes.start(1), nodes.start(2, settings))
    await leader.wire.create("t")
    await find_coordinators(leader.wire)
    for topic, node in (("t", leader), (OFFSETS_TOPIC, coordinator), (TRANSACTION_TOPIC, coordinator)):
        await nodes.move(topic, node)
    return leader, coordinator


@clustered
async def test_a_replaced_coordinator_does_not_return_old_offsets(nodes):
    """Being cut off is a pause that the broker cannot notice by its next query."""
    successor, old = await leader_and_coordinator(nodes, SHORT_LEASE)
    producer = await retrying(WireProducer(nodes.routed(), KIP_98).init)
    await retrying(producer.send_offset, 1)
    await retrying(producer.end, True)

    old.proxy.cut()
    await until(lambda: successor.led(OFFSETS_TOPIC))
    producer.connection = successor.wire
    await retrying(producer.send_offset, 2)
    await retrying(producer.end, True)

    assert await retrying(producer.stable_offset) == 2
    await until(lambda: old.control.leadership.has_lapsed)  # which closes the existing connections
    with pytest.raises(NotCoordinator):
        await WireProducer(await old.wire.connect(), KIP_98).stable_offset()


@clustered
async def test_produce_waits_in_order_while_a_partition_loads(nodes, monkeypatch):
    node = await nodes.start(1)
    log, loaded = node.control.leadership.log, Ticket(node.server._offload, 0, 0, 0, 0, False)
    lead = log.lead
    monkeypatch.setattr(log, "lead", lambda *_: loaded)
    await node.wire.create("t")
    requests = [produce_request({"t": {0: batch(b"%d" % number, producer=(7, 0, number))}}) for number in range(2)]
    socket = node.wire.peer

    first = socket.send(requests[0], 12)
    await until(lambda: socket.has_received or node.control.leadership._waiters)
    lead(TopicPartition("t", 0), 0).on_done(loaded.settle)
    await until(lambda: node.led("t"))
    for sent in (first, socket.send(requests[1], 12)):
        await socket.receive_response(ProduceResponse, 12, sent)
    await socket.request(requests[0], 12)

    assert await node.wire.read_all("t") == [(0, b"0"), (1, b"1")], "the first batch is stranded"


@clustered
async def test_one_of_two_concurrent_creations_wins(nodes, monkeypatch):
    both = [await nodes.start(1), await nodes.start(2)]
    append, decided = Proposal.append, asyncio.Barrier(2)

    async def append_together(*arguments):
        await decided.wait()
        return await append(*arguments)

    monkeypatch.setattr(Proposal, "append", append_together)
    codes = await asyncio.gather(*(create(node, "t") for node in both))

    assert sorted(codes) == [0, TopicAlreadyExists.code], "created twice"
    assert both[0].broker.image.topic("t") == both[1].broker.image.topic("t")


@clustered
async def test_a_change_whose_commit_reply_is_lost_succeeds_once(nodes, monkeypatch):
    node, append = await nodes.start(1), Proposal.append

    async def lose_reply(proposal, connection, lease):
        await append(proposal, connection, lease)
        await connection.execute("commit")
        raise DatabaseError("lost")

    monkeypatch.setattr(Proposal, "append", lose_reply)
    assert await create(node, "t") == 0, "the request collided with its own topic"


@clustered
async def test_an_abort_overtakes_the_verification_of_a_batch(nodes, monkeypatch):
    leader, _ = await leader_and_coordinator(nodes)
    producer = await retrying(WireProducer(nodes.routed(), KIP_98).init)
    await retrying(producer.write, b"first")
    await retrying(producer.end, True)
    await retrying(producer.add, 0)
    send, held = leader.control.network.send, []
    with monkeypatch.context() as patch:
        patch.setattr(leader.control.network, "send", lambda *call: send(*call[:2], lambda it: held.append((call, it))))
        late = asyncio.create_task(leader.wire.request(*producer.produce_request(b"late")))
        ((call, verified),) = await until(lambda: held)

    await producer.end(False)
    await until(lambda: leader.broker.partition("t", 0).offsets().high_watermark == 3)
    call[2](verified)
    await late

    reader = CommittedReader(leader.wire)
    assert await reader.read() == [b"first"]
    assert not reader.is_blocked, "hanging transaction"


@pytest.mark.parametrize("protocol", PROTOCOLS)
@clustered
async def test_the_next_coordinator_completes_a_prepared_transaction(nodes, monkeypatch, protocol):
    leader, coordinator = await leader_and_coordinator(nodes)
    producer = await retrying(WireProducer(nodes.routed(), protocol).init)
    await retrying(producer.write, b"v")
    lost = []
    monkeypatch.setattr(coordinator.broker.peers, "write_txn_markers", lambda *call: lost.append(call))
    ending = asyncio.create_task(producer.end(True))
    await until(lambda: lost)
    ending.cancel()

    await nodes.crash(coordinator)
    await nodes.expire(coordinator)
    await retrying(WireProducer(leader.wire, protocol).describe)
    await leader.wire.append("t", b"later")

    assert leader.broker.partition("t", 0).offsets().log_end_offset == 3, "the transaction was never completed"
    await until(lambda: leader.broker.partition("t", 0).offsets().last_stable_offset == 3)
    assert await committed(leader.wire) == [b"v", b"later"]


@clustered
async def test_a_lagging_leader_does_not_make_the_coordinator_skip_a_marker(nodes):
    coordinator, lagging = await nodes.start_all(2)
    await until(lambda: all(len(node.control._keeper.watched) == 2 for node in nodes.running))
    lagging.proxy.cut()
    await coordinator.wire.create("t", partitions=2)
    reply = asyncio.Future()

    marker = TxnMarker(ProducerIdentity(7, 0), True, 0, 0)
    coordinator.broker.peers.write_txn_markers(marker, [TopicPartition("t", 1)], reply.set_result)

    (error,) = (await reply).values()
    assert not isinstance(error, NEEDS_NO_MARKER), "the marker would be skipped"


@clustered
async def test_a_broker_knows_what_another_has_acknowledged(nodes):
    nodes.limits["metadata_poll_seconds"] = 60
    first, second = await nodes.start_all(2)
    refreshed = asyncio.Future()
    second.control.metadata.refresh(refreshed.set_result)
    await refreshed  # the poll that follows a join could see the topic
    await first.wire.create("t", partitions=2)
    assert await second.wire.append("t", b"v", partition=1) == 0


@clustered
async def test_promoting_an_asynchronous_standby_halts_the_cluster_until_the_loss_is_accepted(nodes):
    node = await nodes.start(1)
    await node.wire.create("kept")
    await node.wire.append("kept", b"v")
    standby = await asyncio.to_thread(nodes.cleanup.enter_context, Postgres(primary=nodes.postgres))
    await asyncio.to_thread(standby.promote)
    await node.wire.create("lost")

    url = nodes.services["ottla.cluster.database"].replace(f":{nodes.postgres.port}/", f":{standby.port}/")
    nodes.postgres, nodes.services["ottla.cluster.database"], node.proxy.target_port = standby, url, standby.port
    node.proxy.cut()
    node.proxy.restore()
    refreshed = []
    await until(lambda: node.control.metadata.refresh(refreshed.append) or any(refreshed) or node.control.problems())

    assert node.control.problems(), "the broker kept serving"
    await until(lambda: node.control._tasks.is_idle)
    with pytest.raises(StartError, match="halted"):
        await nodes.start(2)

    await nodes.accept_loss()
    node = await nodes.start(2)
    await until(lambda: node.led("kept"))
    assert await node.wire.read_all("kept") == [(0, b"v")]
    assert node.broker.partition("kept", 0).leader_epoch > EPOCH_MARGIN
    assert await (await nodes.admin(node)).acquire_producer_id() >= PRODUCER_ID_MARGIN
