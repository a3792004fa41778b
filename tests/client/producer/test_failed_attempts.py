"""What a producer learns from a failed attempt, and what it reports of it."""

import pytest

from ottla.client.errors import DeliveryExpired
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.common.protocol.messages.produce import PartitionProduceResponse
from ottla.errors import KafkaStorageError, NotEnoughReplicas, NotLeaderOrFollower, TopicAuthorizationFailed
from tests.client.scripted import TOPIC, ScriptedCluster, produced, refuse
from tests.client.scripted_producer import a_producer


@pytest.mark.parametrize(("error", "refreshes"), [(NotLeaderOrFollower, 1), (NotEnoughReplicas, 0)])
def test_only_an_error_about_the_leader_refreshes_the_metadata(error, refreshes):
    cluster = ScriptedCluster()

    async def work():
        async with a_producer() as producer:
            await producer.send_and_wait(TOPIC, b"a")
            cluster.requests.clear()
            cluster.reply(ApiKey.PRODUCE, refuse(error))
            await producer.send_and_wait(TOPIC, b"b")

    cluster.run(work)
    assert len(cluster.sent(MetadataRequest)) == refreshes


@pytest.mark.parametrize(
    ("error", "attempts", "count"),
    [(KafkaStorageError, 30, 1), (KafkaStorageError, 3, 0), (NotLeaderOrFollower, 30, 0)],
)
def test_a_refusal_that_lasts_is_logged_once_with_the_brokers_reason(caplog, error, attempts, count):
    cluster = ScriptedCluster(partitions=2)

    def refuse_with_reason(broker, request):
        return produced(request, PartitionProduceResponse(error_code=error.code, error_message="the cap is reached"))

    async def work():
        async with a_producer() as producer:
            for partition in (0, 1):
                cluster.reply(ApiKey.PRODUCE, *[refuse_with_reason] * attempts)
                await producer.send_and_wait(TOPIC, b"a", partition=partition)

    cluster.run(work)
    assert ["the cap is reached" in message for message in caplog.messages] == [True] * count


def test_an_expired_record_names_the_error_of_its_topic():
    cluster = ScriptedCluster()

    def deny(broker, request):
        cluster.reply(ApiKey.METADATA, deny)
        response = broker.usual(request)
        response.topics[0].error_code, response.topics[0].partitions = TopicAuthorizationFailed.code, []
        return response

    async def work():
        async with a_producer(delivery_timeout_ms=5000) as producer:
            await producer.send_and_wait(TOPIC, b"a")
            cluster.reply(ApiKey.PRODUCE, refuse(NotLeaderOrFollower))
            cluster.reply(ApiKey.METADATA, deny)
            with pytest.raises(DeliveryExpired, match="last error: topic 't'"):
                await producer.send_and_wait(TOPIC, b"b")

    cluster.run(work)
