"""Unfinished transactions move between Kafka and Ottla, and Kafka's tool manages Ottla's."""

from contextlib import ExitStack, closing

import pytest

from ottla.common.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
)
from ottla.model import LATEST_TIMESTAMP, TRANSACTION_TOPIC
from tests.interop.crossing.brokers import CrossedKafka, CrossedOttla
from tests.interop.crossing.running import run
from tests.interop.tool_runner import ToolRunner
from tests.support.ports import find_free_port
from tests.support.transactions import (
    KIP_98,
    PROTOCOLS,
    WireProducer,
    check,
    committed,
    retrying,
)


async def block_markers(broker, producer):
    """Make t-1 reject this coordinator's markers. A restart raises the coordinator's epoch, which unblocks them."""
    epoch = (await broker.list_offset(TRANSACTION_TOPIC, LATEST_TIMESTAMP)).leader_epoch
    marker = WritableTxnMarker(
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        topics=[WritableTxnMarkerTopic(name="t", partition_indexes=[1])],
        coordinator_epoch=epoch + 1,
    )
    check(
        (await broker.request(WriteTxnMarkersRequest(markers=[marker]), 1))
        .markers[0]
        .topics[0]
        .partitions[0]
        .error_code
    )


async def leave_unfinished(broker, label):
    """Leave a transaction in each unfinished state and protocol. Prepared ones lack their marker in t-1."""
    producers = []
    for protocol in PROTOCOLS:
        for state in ("Ongoing", "PrepareCommit", "PrepareAbort"):
            producer = await retrying(WireProducer(broker, protocol, f"{label} {protocol} {state}").init)
            await retrying(block_markers, broker, producer)
            for partition in (0, 1):
                await retrying(producer.write, producer.transactional_id.encode(), partition)
            await retrying(producer.send_offset, 7)
            if state != "Ongoing":
                await producer.end(state == "PrepareCommit")
            producers.append(producer)
    for producer in producers:
        assert producer.transactional_id.endswith((await producer.describe()).transaction_state)
    return producers


async def finish(broker, producers):
    for producer in producers:
        producer.connection = broker
        if producer.transactional_id.endswith("Ongoing"):
            await retrying(producer.end, True)
        await retrying(producer.init)  # succeeds once the transaction is complete
        assert await retrying(producer.stable_offset) == (-1 if producer.transactional_id.endswith("Abort") else 7)
    return [await committed(broker, partition) for partition in (0, 1)]


def outputs(producers):
    return [[one.transactional_id.encode() for one in producers if not one.transactional_id.endswith("Abort")]] * 2


@pytest.mark.soak
def test_open_and_prepared_transactions_move_from_kafka_to_ottla_and_back(tmp_path):
    port = find_free_port(2)
    kafka, ottla = CrossedKafka(tmp_path, port), CrossedOttla(tmp_path, port)
    with ExitStack() as cleanup:
        cleanup.callback(kafka.stop)
        cleanup.callback(ottla.stop)
        kafka.start()
        run(kafka, lambda broker: broker.create("t", partitions=2))
        first = run(kafka, leave_unfinished, "kafka")
        kafka.stop()

        ottla.start()
        assert run(ottla, finish, first) == outputs(first)
        second = run(ottla, leave_unfinished, "ottla")
        ottla.stop()

        kafka.start()
        assert run(kafka, finish, second) == outputs(first + second)


def test_kafka_transactions_lists_describes_finds_and_aborts(start_broker, tmp_path):
    async def prepare(wire_broker):
        await wire_broker.create("t", partitions=2)
        await retrying((await retrying(WireProducer(wire_broker, KIP_98, "open").init)).write, b"value", 0)
        await (await retrying(WireProducer(wire_broker, KIP_98, "hanging").init)).produce(b"never added", 1)

    broker = start_broker("transaction.partition.verification.enable=false")
    run(broker, prepare)
    with closing(ToolRunner(broker.address, tmp_path / "tools.log")) as tools:

        def tool(arguments):
            *lines, status = tools.run("kafka-transactions", *arguments.split())
            assert status == "exit code 0", lines
            return lines

        assert tool("list")[1:] == ["hanging 1 1 Empty", "open 1 0 Ongoing"]
        described = tool("describe --transactional-id open")[0]
        assert described.startswith("1 open 0 0 Ongoing 900000") and described.endswith(" t-0")
        _, hanging = tool("find-hanging --topic t --max-transaction-timeout 0")
        assert hanging.startswith("t 1 1 0 ")
        tool("abort --topic t --partition 1 --start-offset 0")
        tool("forceTerminateTransaction --transactionalId open")
    assert [run(broker, committed, partition) for partition in (0, 1)] == [[], []]
