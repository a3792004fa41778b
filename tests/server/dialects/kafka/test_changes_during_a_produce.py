"""Other clients act between two batches of one Produce request. Each batch is judged by the facts of its own moment.

An append wakes a waiting fetch, and the request behind that fetch runs at once. So the facts can change even in a
request that never pauses.
"""

import pytest

from ottla import errors
from ottla.common.protocol.apis import ApiKey
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.metadata.delete_topics import TopicReference
from ottla.server.dialects.kafka.dialect import KafkaDialect
from ottla.server.dialects.kafka.session import MAX_INLINE_BYTES
from ottla.server.dialects.session import Peer
from ottla.testing.clock import START_WALL_MS
from tests.server.dialects.kafka.conversation import TOPIC, Conversation, fetch
from tests.server.dialects.kafka.handlers.harness import HandlerHarness
from tests.support.acls import AUTHORIZER, grant, revoke
from tests.support.batches import batch
from tests.support.wire import produce_request

SMALL = batch(b"v", timestamp_ms=START_WALL_MS)
LARGE = batch(bytes(MAX_INLINE_BYTES * 2 // 3), timestamp_ms=START_WALL_MS)
PATHS = {
    "fast, two requests": [{TOPIC: {0: SMALL}}, {TOPIC: {0: batch(b"v", producer=(7, 0, 0), timestamp_ms=1)}}],
    "fast, two partitions": [{TOPIC: {0: SMALL, 1: SMALL}}],
    "general": [{"other": {0: SMALL}, TOPIC: {0: SMALL, 1: SMALL}}],
    "in steps": [{TOPIC: {0: LARGE, 1: LARGE}}],
}
"""The requests end with two batches for the topic. Those of two requests have two producers, so they share no write."""


def recreate_topic(harness):
    harness.controller.delete_topics([TopicReference(name=TOPIC)])
    harness.controller.create_topics([TopicSpec(TOPIC, 2, 1)])


def forbid_writes(harness):
    revoke(harness.broker, "WRITE")


def use_up_space(harness):
    def refuse(partition, config, size_bytes):
        raise errors.OutOfSpace("no room")

    harness.broker.space.add_guard(refuse)


def connect(harness):
    connection = Conversation(harness)
    connection.session = KafkaDialect(harness.broker).connect(connection.channel, Peer("PLAINTEXT", "127.0.0.1", 1))
    return connection


def produce(harness, requests):
    """Send the requests at once, with topic ids, and return the error code of each batch."""
    connection, frames = connect(harness), []
    for records in requests:
        request = produce_request(records)
        for topic in request.topic_data:
            topic.topic_id = harness.broker.find_topic(topic.name).topic_id
        frames.append(connection.frame(ApiKey.PRODUCE, 13, request))
    connection.send(b"".join(frames))
    harness.advance(0)
    topics = [topic for response in connection.responses() for topic in response.message.responses]
    return [row.error_code for topic in topics for row in topic.partition_responses]


def count_records(harness):
    return sum(partition.offsets().log_end_offset for partition in harness.broker.find_topic(TOPIC).partitions)


@pytest.mark.parametrize("requests", PATHS.values(), ids=PATHS)
@pytest.mark.parametrize(
    ("change", "error"),
    [
        (recreate_topic, errors.UnknownTopicId),
        (forbid_writes, errors.TopicAuthorizationFailed),
        (use_up_space, errors.KafkaStorageError),
    ],
)
def test_a_change_after_one_batch_stops_the_next(tmp_path, requests, change, error):
    def change_and_count(response):
        change(harness)
        counts.append(count_records(harness))

    harness, counts = HandlerHarness(tmp_path, **AUTHORIZER), []
    harness.controller.create_topics([TopicSpec(TOPIC, 2, 1), TopicSpec("other", 1, 1)])
    for operation, topic in [("READ", TOPIC), ("WRITE", TOPIC), ("WRITE", "other")]:
        grant(harness.broker, operation, topic)
    # A partition's first append does not take the fast path in a request for several.
    assert produce(harness, [{TOPIC: {0: SMALL, 1: SMALL}}]) == [0, 0]
    consumer = connect(harness)
    consumer.channel.write = consumer.channel.write_parts = change_and_count
    consumer.send(consumer.frame(ApiKey.FETCH, 12, fetch(1)))

    assert produce(harness, requests)[-2:] == [0, error.code]
    assert counts == [count_records(harness)]
