"""A broker that has not yet learned of a topic, or still knows its predecessor, makes the client miss nothing."""

import asyncio

import pytest

from ottla.client import Consumer, GroupSettings, Producer
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.errors import NotLeaderOrFollower, UnknownTopicId, UnknownTopicOrPartition
from tests.client.scripted import BOOTSTRAP, T0, TOPIC, refuse, settings
from tests.client.scripted_consumer import a_consumer, values
from tests.client.scripted_group import GroupCluster


@pytest.fixture
def cluster():
    cluster = GroupCluster(brokers=2)
    cluster.fill(0, b"a", b"b")
    return cluster


def lack_topic(broker, request):
    response = broker.usual(request)
    response.topics[0].error_code, response.topics[0].partitions = UnknownTopicOrPartition.code, []
    return response


def name_other_topic(broker, request):
    response = broker.usual(request)
    response.topics[0].topic_id = b"another topic id"
    return response


def refuse_offset(error):
    def respond(broker, request):
        committed = dict(broker.cluster.committed)
        response = broker.usual(request)
        broker.cluster.committed = committed
        getattr(response, "groups", [response])[0].topics[0].partitions[0].error_code = error.code
        return response

    return respond


def test_a_topic_can_be_assigned_right_after_its_creation(cluster):
    async def work():
        async with a_consumer() as consumer:
            cluster.reply(ApiKey.METADATA, *[lack_topic] * 5)
            await consumer.assign_topics(TOPIC)
            assert consumer.assignment == [T0]

    cluster.run(work)


def test_a_committed_offset_is_not_taken_for_missing_while_the_coordinator_lacks_the_topic(cluster):
    cluster.committed[0] = (1, 0)
    cluster.reply(ApiKey.OFFSET_FETCH, refuse_offset(UnknownTopicId))

    async def work():
        async with Consumer(
            BOOTSTRAP, group="g", enable_auto_commit=True, auto_offset_reset="latest", cluster=settings()
        ) as consumer:
            await consumer.subscribe(TOPIC)
            assert await values(consumer, 1) == [b"b"]

    cluster.run(work)


@pytest.mark.parametrize("error", [UnknownTopicId, UnknownTopicOrPartition])
@pytest.mark.parametrize("deletion", [lack_topic, name_other_topic])
def test_a_commit_to_an_unknown_topic_is_retried_only_while_that_topic_exists(cluster, error, deletion):
    async def work():
        async with Consumer(BOOTSTRAP, group="g", enable_auto_commit=True, cluster=settings()) as consumer:
            cluster.reply(ApiKey.OFFSET_COMMIT, refuse_offset(error))
            await consumer.commit({T0: 1})
            cluster.reply(ApiKey.OFFSET_COMMIT, refuse_offset(error))
            cluster.reply(ApiKey.METADATA, deletion)
            with pytest.raises(error):
                await consumer.commit({T0: 2})

    cluster.run(work)
    assert cluster.committed[0][0] == 1


def test_a_member_reads_on_after_stale_metadata_has_named_an_earlier_topic(cluster):
    async def work():
        group = GroupSettings(group_id="g", group_protocol="consumer", enable_auto_commit=True)
        async with Consumer(BOOTSTRAP, group=group, auto_offset_reset="earliest", cluster=settings()) as consumer:
            await consumer.subscribe(TOPIC)
            await values(consumer, 2)
            cluster.reply(ApiKey.METADATA, name_other_topic)
            cluster.reply(ApiKey.FETCH, refuse(NotLeaderOrFollower))
            await asyncio.sleep(5)
            cluster.fill(0, b"c")
            assert await values(consumer, 1) == [b"c"]

    cluster.run(work)


@pytest.mark.parametrize("key", [ApiKey.FETCH, ApiKey.PRODUCE])
def test_a_late_leader_hint_for_a_deleted_topic_is_ignored(cluster, key):
    async def work():
        def hint(broker, request):
            client._cluster.update(broker.usual(MetadataRequest(topics=None)))
            response = refuse(NotLeaderOrFollower)(broker, request)
            topic = response.responses[0]
            (row,) = topic.partitions if key is ApiKey.FETCH else topic.partition_responses
            row.current_leader = type(row.current_leader)(leader_id=2, leader_epoch=9)
            return response

        async with a_consumer() if key is ApiKey.FETCH else Producer(BOOTSTRAP, cluster=settings()) as client:
            cluster.reply(ApiKey.METADATA, name_other_topic)
            cluster.reply(key, hint)
            await (client.assign([T0]) if key is ApiKey.FETCH else client.send(TOPIC, b"c"))
            await asyncio.sleep(5)
            assert client._cluster.leader_epoch_of(T0) == 0

    cluster.run(work)
