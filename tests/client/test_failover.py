"""One broker that is frozen, offline or stale delays the client no longer than necessary."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from ottla.client import Consumer, GroupSettings, Producer, ProducerSettings
from ottla.client.consumer.consumer import core_of
from ottla.client.network.cluster import Cluster
from ottla.client.requests.list_offsets import available_offsets
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.fetch import FetchRequest
from ottla.common.protocol.messages.heartbeat import HeartbeatRequest
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.errors import UnknownLeaderEpoch
from ottla.model import LATEST_TIMESTAMP
from tests.client.scripted import BOOTSTRAP, T0, T1, TOPIC, ScriptedCluster, refuse, settings
from tests.client.scripted_consumer import a_consumer, filled, values
from tests.client.scripted_group import GroupCluster


def freeze(cluster, node_id):
    cluster.brokers[node_id].receive = lambda wire, frame: None


def prefer_follower(cluster):
    """Make broker 1 send every consumer with a rack to broker 2."""
    leader = cluster.brokers[1]
    fetch = leader._fetch

    def redirect(request):
        response = fetch(request)
        if request.rack_id:
            response.responses[0].partitions[0].records = b""
            response.responses[0].partitions[0].preferred_read_replica = 2
        return response

    leader._fetch = redirect
    cluster.followed_by[2].add(0)


@pytest.mark.parametrize("bootstrap", [BOOTSTRAP, "node-1:9092,node-2:9092"])
def test_a_frozen_leader_costs_a_producer_one_request_timeout(bootstrap):
    cluster = ScriptedCluster(brokers=2)

    async def work():
        async with Producer(bootstrap, cluster=settings()) as producer:
            await producer.send(TOPIC, b"before")
            freeze(cluster, 1)
            cluster.logs[0].move(leader=2)
            async with asyncio.timeout(32):
                await producer.send(TOPIC, b"after")

    cluster.run(work)


def test_a_frozen_leader_costs_a_consumer_one_request_timeout():
    cluster = filled()

    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await values(consumer, 2)
            freeze(cluster, 1)
            cluster.logs[0].move(leader=2)
            cluster.fill(0, b"c")
            assert (await consumer.next_record(33_000)).value == b"c"

    cluster.run(work)


def test_a_frozen_leader_does_not_delay_the_positions_of_other_partitions():
    cluster = ScriptedCluster(brokers=2, partitions=2)
    cluster.fill(0, b"a")
    freeze(cluster, 2)

    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0, T1])
            assert await consumer.next_record(1000) is not None

    cluster.run(work)


def test_a_producer_without_acknowledgements_follows_the_leader():
    cluster = ScriptedCluster(brokers=2)

    def disconnect(request):
        asyncio.get_running_loop().call_later(0.1, cluster.brokers[1].wires[-1].close)

    async def work():
        unacknowledged = ProducerSettings(acks=0, enable_idempotence=False)
        async with Producer(BOOTSTRAP, settings=unacknowledged, cluster=settings()) as producer:
            await producer.partitions_of(TOPIC)
            cluster.logs[0].move(leader=2)
            cluster.brokers[1]._produce = disconnect
            for value in (b"lost", b"a", b"b"):
                await producer.enqueue(TOPIC, value)
                await asyncio.sleep(1)

    cluster.run(work)
    assert cluster.logs[0].values[-2:] == [b"a", b"b"]


def test_a_member_leaves_a_frozen_coordinator_after_one_session_timeout():
    cluster = GroupCluster(brokers=2)
    cluster.coordinator = 2

    async def work():
        group = GroupSettings(group_id="g", session_timeout_ms=10_000, enable_auto_commit=True)
        async with Consumer(BOOTSTRAP, group=group, cluster=settings()) as consumer:
            await consumer.subscribe(TOPIC)
            await consumer.next_record(5000)
            freeze(cluster, 2)
            cluster.coordinator = 1
            await asyncio.sleep(14)
            assert cluster.sent(HeartbeatRequest)[-1][0] == 1

    cluster.run(work)


def test_a_join_does_not_wait_for_a_frozen_coordinator_that_the_cluster_has_fenced():
    cluster = GroupCluster(brokers=2)
    cluster.coordinator = 2
    cluster.fill(0, b"a")

    def fence(broker, request):
        freeze(cluster, 2)
        cluster.stopped.add(2)
        response = broker.usual(request)
        cluster.coordinator = 1
        return response

    async def work():
        group = GroupSettings(group_id="g", enable_auto_commit=True)
        async with Consumer(BOOTSTRAP, group=group, auto_offset_reset="earliest", cluster=settings()) as consumer:
            cluster.reply(ApiKey.JOIN_GROUP, fence)
            await consumer.subscribe(TOPIC)
            assert await consumer.next_record(5000) is not None

    cluster.run(work)


def test_a_preferred_replica_that_the_metadata_lacks_is_looked_up():
    cluster = filled()
    cluster.brokers[2].stop()

    async def work():
        async with a_consumer(client_rack="here") as consumer:
            await consumer.assign([T0])
            await values(consumer, 2)
            cluster.stopped.clear()
            prefer_follower(cluster)
            cluster.fill(0, b"c")
            assert (await consumer.next_record(2000)).value == b"c"
            await asyncio.sleep(30)
            assert cluster.sent(FetchRequest)[-1][0] == 2

    cluster.run(work)


def test_the_leader_serves_a_consumer_that_cannot_reach_its_preferred_replica():
    cluster = filled()
    prefer_follower(cluster)
    freeze(cluster, 2)

    async def work():
        async with a_consumer(client_rack="here") as consumer:
            await consumer.assign([T0])
            assert await consumer.next_record(15_000) is not None

    cluster.run(work)


@pytest.mark.parametrize("is_known", [True, False])
def test_available_offsets_do_not_wait_for_an_offline_partition(is_known):
    scripted = ScriptedCluster(brokers=2, partitions=2)

    async def work():
        cluster = Cluster(BOOTSTRAP, settings())
        await cluster.topic(TOPIC)
        scripted.brokers[2].stop()
        scripted.logs[1].move(leader=-1)
        if is_known:
            await cluster.refresh()
        async with asyncio.timeout(2):
            assert await available_offsets(cluster, [T0, T1], LATEST_TIMESTAMP) == {T0: 0}
        await cluster.close()

    scripted.run(work)


def test_a_group_is_not_settled_while_an_offline_partition_has_no_owner(monkeypatch):
    """As between two cooperative rounds. A read until the end must not stop there."""
    cluster = GroupCluster(brokers=2, partitions=2)
    cluster.logs[1].move(leader=-1)

    async def work():
        async with Consumer(BOOTSTRAP, group="g", enable_auto_commit=True, cluster=settings()) as consumer:
            await consumer.subscribe(TOPIC)
            await consumer.next_record(1000)
            await core_of(consumer).group.revoke([T1])
            group = Mock(state="Stable", members=[Mock(member_id=cluster.group.member_id, assignment=[T0])])
            monkeypatch.setattr("ottla.client.admin.groups.Groups.describe", AsyncMock(return_value={"g": group}))
            assert await core_of(consumer).group.is_settled([T0])
            assert not await core_of(consumer).group.is_settled([T0, T1])

    cluster.run(work)


def test_stale_metadata_does_not_remove_partitions():
    scripted = ScriptedCluster(partitions=2)

    async def work():
        cluster = Cluster(BOOTSTRAP, settings())
        await cluster.topic(TOPIC)
        scripted.logs.pop()
        await cluster.refresh()
        assert len(cluster.topics[TOPIC].partitions) == 2
        await cluster.close()

    scripted.run(work)


def test_repeated_refreshes_reach_another_broker_than_the_one_with_stale_metadata():
    cluster = filled(brokers=3)

    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await values(consumer, 2)
            stale = cluster.brokers[1].usual(MetadataRequest(topics=None))
            cluster.brokers[1]._metadata = lambda request: stale
            cluster.logs[0].move(leader=2)
            cluster.fill(0, b"c")
            assert (await consumer.next_record(30_000)).value == b"c"

    cluster.run(work)


def test_an_unknown_leader_epoch_refreshes_the_metadata():
    """The cached epoch may be that of a deleted topic, which its successor will never reach."""
    cluster = filled()
    cluster.reply(ApiKey.FETCH, refuse(UnknownLeaderEpoch))

    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            before = len(cluster.sent(MetadataRequest))
            await values(consumer, 2)
            assert len(cluster.sent(MetadataRequest)) == before + 1

    cluster.run(work)
