"""Every way of writing records passes through `Space`, and the broker's own state does not."""

import asyncio

import pytest

from ottla.client import Consumer, Producer, ProducerSettings
from ottla.common.config.mirror_mark import MirrorMark
from ottla.common.protocol.messages.produce import ProduceResponse
from ottla.errors import KafkaStorageError, OutOfSpace
from ottla.server.broker.mirror import append_copies
from ottla.server.broker.runtime.time_slices import run_to_completion
from tests.server.dialects.jafka import harness as jafka
from tests.support.batches import batch
from tests.support.wire import on_broker, produce_request


def refuse_all(broker):
    def refuse(partition, config, size_bytes):
        raise OutOfSpace("no room")

    broker.running.server.broker.space.add_guard(refuse)


@on_broker()
async def test_requests_that_would_share_one_write_are_all_refused(broker):
    await broker.create("t")
    await broker.append("t", b"before")
    refuse_all(broker)
    peer = await broker.connect()
    sent = [peer.send(produce_request({"t": {0: batch(b"refused")}}), 12) for _ in range(5)]
    for correlation_id in sent:
        response = await peer.receive_response(ProduceResponse, 12, correlation_id)
        (row,) = response.responses[0].partition_responses
        assert (row.error_code, row.error_message) == (KafkaStorageError.code, "no room")
    assert await broker.bounds("t") == (0, 1)


@pytest.mark.parametrize("size_bytes", [10, 900_000], ids=["short", "long"])
@on_broker()
async def test_a_producer_without_acks_keeps_its_connection_and_loses_only_the_refused_records(broker, size_bytes):
    def refuse_one_topic(partition, config, size_bytes):
        if partition.topic == "full":
            raise OutOfSpace("no room")
        return 0

    for topic in ("full", "other"):
        await broker.create(topic)
    broker.running.server.broker.space.add_guard(refuse_one_topic)
    peer = await broker.connect()
    for topics in (["full"], ["other"], ["full", "other"]):
        peer.send(produce_request({topic: {0: batch(bytes(size_bytes))} for topic in topics}, acks=0), 12)
    last = peer.send(produce_request({"other": {0: batch(b"acknowledged")}}), 12)
    await peer.receive_response(ProduceResponse, 12, last)
    assert (await broker.bounds("full"), await broker.bounds("other")) == ((0, 0), (0, 3))


@pytest.mark.parametrize("stored_as", ["kafka", "jafka"])
@on_broker(jafka.SETTINGS)
async def test_a_jafka_producer_is_refused(broker, stored_as):
    await broker.create("t", configs={"ottla.format": stored_as})
    refuse_all(broker)
    request = jafka.produce("t", 0, jafka.message(b"refused")) + jafka.offsets("t", 0, -1)
    assert await jafka.exchange(broker.running, request) is jafka.CLOSED
    assert await broker.bounds("t") == (0, 0)


@on_broker()
async def test_the_copies_of_a_mirror_are_refused(broker):
    await broker.create("t", configs={"ottla.mirror": MirrorMark("source", "topic").format()})
    refuse_all(broker)
    target = broker.running.server.broker
    with pytest.raises(OutOfSpace):
        run_to_completion(append_copies(target, target.partition("t", 0), memoryview(bytearray(batch(b"a"))), 0, 0))


@on_broker({"group.initial.rebalance.delay.ms": "0"})
async def test_a_transaction_ends_and_a_new_group_commits_while_all_records_are_refused(broker):
    await broker.create("t")
    settings = ProducerSettings(transactional_id="x")
    async with Producer(broker.address, settings=settings) as producer, producer.transaction():
        await producer.enqueue("t", b"before")
        await producer.flush()
        refuse_all(broker)
    reading = {"group": "g", "isolation_level": "read_committed", "auto_offset_reset": "earliest"}
    for expected in ([b"before"], []):
        records = []
        async with asyncio.timeout(60), Consumer(broker.address, **reading) as consumer:
            await consumer.subscribe("t")
            await consumer.process(records.append, until_end=True)
        assert [record.value for record in records] == expected
