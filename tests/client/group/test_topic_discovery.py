"""How a member learns of the topics that it or its group reads."""

import asyncio

from ottla.client import ClusterSettings
from tests.simulation.applications.scripted import staged

NO_CREATION = ClusterSettings(allow_auto_create_topics=False)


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
