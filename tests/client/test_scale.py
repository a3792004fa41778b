"""Many topics, brokers without topic ids, and a broker that stops reading."""

import asyncio
import sys

import pytest

from ottla.client import Admin, Consumer, Producer
from ottla.client.admin import NewTopic
from ottla.client.consumer.backlog import Backlog
from ottla.client.errors import BufferFull
from ottla.client.network.cluster import Cluster
from ottla.client.network.negotiation import negotiate_versions
from ottla.common.protocol.apis import ApiKey
from ottla.testing.cluster import running_broker
from tests.client.scripted import TOPIC, ScriptedCluster
from tests.client.scripted_producer import a_producer
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged

KAFKA_2_7 = {
    ApiKey.METADATA: 9,
    ApiKey.PRODUCE: 8,
    ApiKey.FETCH: 12,
    ApiKey.OFFSET_COMMIT: 8,
    ApiKey.OFFSET_FETCH: 7,
    ApiKey.FIND_COORDINATOR: 3,
    ApiKey.LIST_OFFSETS: 5,
}
KAFKA_2_1 = {
    ApiKey.METADATA: 7,
    ApiKey.PRODUCE: 7,
    ApiKey.FETCH: 10,
    ApiKey.OFFSET_COMMIT: 6,
    ApiKey.OFFSET_FETCH: 5,
    ApiKey.FIND_COORDINATOR: 2,
    ApiKey.LIST_OFFSETS: 4,
    ApiKey.JOIN_GROUP: 3,
    ApiKey.SYNC_GROUP: 2,
    ApiKey.LEAVE_GROUP: 2,
    ApiKey.INIT_PRODUCER_ID: 1,
}


async def round_trip(names, *, subscribes):
    async with running_broker({"group.initial.rebalance.delay.ms": "0"}) as running:
        async with Admin(running.address) as admin:
            await admin.create_topics([NewTopic(name, 1) for name in names])
        async with Producer(running.address) as producer:
            for name in names:
                await producer.partitions_of(name)
            for name in names:
                await producer.enqueue(name, name)
        async with Consumer(
            running.address, group="g", enable_auto_commit=True, auto_offset_reset="earliest"
        ) as consumer:
            await (consumer.subscribe if subscribes else consumer.assign_topics)(*names)
            found = {}
            for _ in names:
                record = await consumer.next_record(30_000)
                found[record.topic] = record.value.decode()
                await asyncio.sleep(0)
            assert found == {name: name for name in names}
            await consumer.commit()
            committed = await consumer.committed(*consumer.assignment)
            assert {partition.topic: one.offset for partition, one in committed.items()} == dict.fromkeys(names, 1)


@pytest.mark.parametrize("versions", [KAFKA_2_7, KAFKA_2_1])
def test_topics_stay_apart_on_brokers_without_topic_ids(monkeypatch, versions):
    async def learn_old_versions(connection, *arguments):
        await negotiate_versions(connection, *arguments)
        connection.versions.update({key: (0, version) for key, version in versions.items()})

    monkeypatch.setattr("ottla.client.network.connection.negotiate_versions", learn_old_versions)
    asyncio.run(round_trip(["a", "b", "c"], subscribes=True))


@pytest.mark.slow
@pytest.mark.parametrize("subscribes", [False, True])
def test_work_is_linear_in_the_number_of_topics(monkeypatch, subscribes):
    topics, scans = [], []
    update = Cluster.update
    monkeypatch.setattr(
        Cluster, "update", lambda self, response: topics.extend(response.topics) or update(self, response)
    )
    brokers = Cluster.brokers.fget  # the fetcher may be compiled, but it reads this in each scan of the partitions

    def counted_brokers(self):
        if sys._getframe(1).f_code.co_name != "require_topics":  # which runs once for each topic, and scans nothing
            scans.append(self)
        return brokers(self)

    monkeypatch.setattr(Cluster, "brokers", property(counted_brokers))
    asyncio.run(round_trip([f"t{number}" for number in range(100)], subscribes=subscribes))
    assert len(topics) <= 500
    assert 0 < len(scans) <= 30


def test_acks_0_blocks_when_the_broker_stops_reading():
    cluster = ScriptedCluster()

    async def work():
        producer = a_producer(acks=0, buffer_memory=1 << 20, max_block_ms=100)
        await producer.send_and_wait(TOPIC, b"first")
        unread = bytearray()
        for wire in cluster.brokers[1].wires:
            wire.write, wire.get_write_buffer_size = unread.extend, unread.__len__
        for _ in range(10):
            await producer.enqueue(TOPIC, bytes(100_000))
        with pytest.raises(BufferFull):
            await producer.enqueue(TOPIC, bytes(100_000))
        await asyncio.wait_for(producer.abandon(), 0.1)
        assert (producer.delivered_count, producer.failed_count) == (1, 10)

    cluster.run(work)


@staged
async def test_a_busy_worker_does_not_look_for_the_end_after_each_partition(script, monkeypatch):
    """Each look visits every partition, so the cost would grow with the square of their number."""
    looks, is_finished = [], Backlog.is_finished
    monkeypatch.setattr(Backlog, "is_finished", lambda self: looks.append(self) or is_finished(self))
    await script.fill("t", 0, partitions=100)
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        for number in range(2000):
            await producer.enqueue("t", b"", partition=number % 100)
    async with Consumer(PLAIN_ADDRESS) as consumer:
        await consumer.assign_topics("t")
        await consumer.process(lambda record: asyncio.sleep(0), until_end=True)
    assert len(looks) < 20
