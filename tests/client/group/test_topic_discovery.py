"""How a member learns of the topics that it or its group reads."""

import asyncio

from ottla.client import ClusterSettings, Consumer, GroupSettings
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.common.protocol.messages.offset_fetch import OffsetFetchRequest
from ottla.common.protocol.messages.sync_group import SyncGroupRequest
from tests.client.scripted import BOOTSTRAP
from tests.client.scripted_group import HEARTBEAT_MS, GroupCluster
from tests.simulation.applications.scripted import staged

NO_CREATION = ClusterSettings(allow_auto_create_topics=False)


def without_topics_until_the_join(broker, request):
    response = broker.usual(request)
    if not broker.group.joins:
        broker.cluster.reply(ApiKey.METADATA, without_topics_until_the_join)
        response.topics = []
    return response


@staged
async def test_a_leader_finds_a_missing_topic_long_before_its_metadata_expires(script):
    async with script.consumer("eager", cluster=NO_CREATION) as consumer:
        await consumer.subscribe("t")
        assert await consumer.next_record(20_000) is None
        await script.fill("t", 1)
        assert await consumer.next_record(20_000) is not None


@staged
async def test_a_leader_assigns_topics_that_only_other_members_subscribe_to(script):
    for topic in "ab":
        await script.fill(topic, 1)
    async with script.consumer("eager") as leader, script.consumer("eager") as follower:
        await leader.subscribe("a")
        assert await leader.next_record(20_000) is not None
        await follower.subscribe("b")
        _, record = await asyncio.gather(leader.next_record(20_000), follower.next_record(20_000))
        assert record.topic == "b"


@staged
async def test_a_pattern_matches_no_internal_topic_in_a_classic_group(script):
    await script.fill("t", 1)
    async with script.consumer("eager") as consumer:
        await consumer.subscribe(pattern=".*")
        assert await consumer.next_record(20_000) is not None
        assert {partition.topic for partition in consumer.assignment} == {"t"}


def test_a_topic_that_is_known_only_by_its_id_is_looked_up_before_the_next_heartbeat():
    cluster = GroupCluster()
    cluster.fill(0, b"a")
    cluster.reply(ApiKey.METADATA, without_topics_until_the_join)

    async def work():
        group = GroupSettings(group_id="g", group_protocol="consumer", enable_auto_commit=True)
        async with Consumer(BOOTSTRAP, group=group, auto_offset_reset="earliest") as consumer:
            await consumer.subscribe(pattern="t")
            assert await consumer.next_record(HEARTBEAT_MS // 2) is not None

    cluster.run(work)


def test_a_classic_member_refreshes_its_metadata_before_it_takes_new_partitions():
    """The leader may have assigned the partitions of a topic that was created again."""
    cluster = GroupCluster()

    async def work():
        async with Consumer(
            BOOTSTRAP, group=GroupSettings(group_id="g", group_protocol="classic", enable_auto_commit=True)
        ) as consumer:
            await consumer.subscribe("t")
            await consumer.next_record(1000)

    cluster.run(work)
    kinds = [type(request) for _, request in cluster.requests]
    assert MetadataRequest in kinds[kinds.index(SyncGroupRequest) : kinds.index(OffsetFetchRequest)]


@staged
async def test_a_static_member_that_adds_a_topic_rebalances_and_one_that_restarts_does_not(script):
    for topic in "ab":
        await script.fill(topic, 1)

    async def read(consumer, *topics):
        await consumer.subscribe(*topics)
        await consumer.next_record(20_000)
        return consumer.group_metadata().member.epoch, {partition.topic for partition in consumer.assignment}

    settings = {"group_instance_id": "static", "enable_auto_commit": False}
    async with script.consumer("eager", **settings) as consumer:
        generation, _ = await read(consumer, "a")
    async with script.consumer("eager", **settings) as consumer:
        assert await read(consumer, "a") == (generation, {"a"})
        assert await read(consumer, "a", "b") == (generation + 1, {"a", "b"})
