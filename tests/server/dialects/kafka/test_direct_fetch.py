"""A Fetch gets the same response whether it is parsed directly or by the declared codec."""

import gc
from random import Random

import pytest

from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.codec import decode, encode
from ottla.common.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic, ForgottenTopic, ReplicaState
from ottla.server.broker.fetch.plan import LONG_ENTRIES, FetchEntry
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.dialects.kafka.admission import Interceptor
from ottla.server.dialects.kafka.handlers.fetch_decoding import MAX_PARSED_ELEMENTS, FetchArguments
from ottla.server.dialects.kafka.served_apis import SERVED_APIS
from ottla.server.storage.log.segment import SPAN_FROM_BYTES
from tests.server.dialects.kafka.conversation import TOPIC, Conversation, fetch, produce
from tests.server.dialects.kafka.handlers.harness import HandlerHarness

VERSIONS = range(API[ApiKey.FETCH].min_version, API[ApiKey.FETCH].max_version + 1)
FIELDS = ("replica_id", "max_wait_ms", "min_bytes", "max_bytes", "isolation_level", "session_id", "session_epoch")
ENTRY_FIELDS = (
    "topic",
    "topic_id",
    "partition",
    "fetch_offset",
    "max_bytes",
    "current_leader_epoch",
    "last_fetched_epoch",
)


class Observer(Interceptor):
    def __init__(self):
        self.has_message = []

    def on_response(self, exchange, response):
        assert response is not None
        self.has_message.append(exchange.request is not None)


@pytest.fixture
def harness(tmp_path):
    harness = HandlerHarness(tmp_path)
    harness.controller.create_topics([TopicSpec(TOPIC, 2, 1)])
    connection = Conversation(harness)
    for value in (b"small", bytes(SPAN_FROM_BYTES), b"small"):
        connection.send(connection.frame(ApiKey.PRODUCE, 9, produce(value)))
    return harness


def random_request(random, harness, version):
    def topic():
        known = {"topic": TOPIC, "topic_id": harness.broker.find_topic(TOPIC).topic_id}
        return random.choice((known, known, {"topic": "né", "topic_id": b"id of no topic.."}))

    def partition():
        return FetchPartition(
            partition=random.choice((0, 0, 0, 1, 2, -113)),
            current_leader_epoch=random.choice((-1, -1, -5, 0, 7)),
            fetch_offset=random.choice((0, 1, 2, 3, -1, 2**63 - 1)),
            last_fetched_epoch=random.choice((-1, -5, 0)) if version >= 12 else -1,
            partition_max_bytes=random.choice((-5, 0, 100, 1 << 20)),
        )

    forgotten = [ForgottenTopic(**topic(), partitions=[1, 5]) for _ in range(random.randrange(3))]
    return FetchRequest(
        replica_id=random.choice((-1, -1, -1, 2)) if version < 15 else -1,
        max_wait_ms=random.choice((0, 500)),
        min_bytes=random.choice((1, 1 << 20)),
        max_bytes=random.choice((-5, 50, 1 << 21)),
        isolation_level=random.choice((0, 0, 0, 1, 1, 2)),
        session_epoch=random.choice((-1,) * 9 + (3,)),
        topics=[
            FetchTopic(**topic(), partitions=[partition() for _ in range(random.randrange(4))])
            for _ in range(random.randrange(4))
        ],
        forgotten_topics_data=forgotten if version >= 7 else [],
        rack_id="rack",
    )


def content(arguments):
    entries = [(key, [getattr(entry, name) for name in ENTRY_FIELDS]) for key, entry in arguments.requested.items()]
    return [getattr(arguments, name) for name in FIELDS], entries, arguments.forgotten


@pytest.mark.slow
@pytest.mark.parametrize("version", VERSIONS)
def test_direct_parsing_agrees_with_the_codec(harness, version):
    random = Random(version)
    for _ in range(200):
        body = encode(random_request(random, harness, version), version)
        at = random.randrange(len(body))
        for data in (body, body[:at], body[:at] + random.randbytes(1) + body[at + 1 :]):
            parsed, copied = FetchArguments(harness.broker, version), FetchArguments(harness.broker, version)
            if not parsed.parse(memoryview(data), 0):
                assert data != body
                continue
            request = decode(FetchRequest, version, data)
            copied.copy_fields(request)
            for topic in request.topics:
                copied.copy_topic(topic, topic.partitions)
            assert content(parsed) == content(copied)


@pytest.mark.slow
@pytest.mark.parametrize("version", VERSIONS)
def test_responses_are_identical_with_and_without_interceptors(harness, version):
    random, passive, active = Random(version), Observer(), Observer()
    direct, observed, general = connections = [Conversation(harness) for _ in range(3)]
    observed.session._admission.attach(passive, fast_path=False)
    general.session._admission.attach(active)

    for _ in range(300):
        request = random_request(random, harness, version)
        for connection in connections:
            connection.send(connection.frame(ApiKey.FETCH, version, request))
        harness.advance(1)

    assert direct.channel.said == observed.channel.said == general.channel.said
    assert bytes(SPAN_FROM_BYTES) in direct.channel.said
    assert (passive.has_message, active.has_message) == ([False] * 300, [True] * 300)


def test_a_negative_partition_limit_reads_nothing_after_the_first_batch(harness):
    connection, second, request = Conversation(harness), produce(), fetch()
    second.topic_data[0].partition_data[0].index = 1
    request.topics[0].partitions.append(FetchPartition(partition=1, partition_max_bytes=-5))
    connection.send(connection.frame(ApiKey.PRODUCE, 9, second) + connection.frame(ApiKey.FETCH, 12, request))

    row = connection.responses()[1].message.responses[0].partitions[1]
    assert (row.error_code, row.high_watermark, row.records) == (0, 1, b"")


def test_no_fetch_permission_depends_on_the_interceptor_that_direct_parsing_skips():
    assert [permission.is_checked_by_handler for permission in SERVED_APIS[ApiKey.FETCH].permissions] == [True]


def test_tagged_and_large_requests_are_left_to_the_codec(harness):
    tagged = FetchRequest(replica_state=ReplicaState(replica_id=2))
    large = FetchRequest(topics=[FetchTopic(partitions=[FetchPartition()] * MAX_PARSED_ELEMENTS)])
    for request in (tagged, large):
        assert not FetchArguments(harness.broker, 15).parse(memoryview(encode(request, 15)), 0)


@pytest.mark.parametrize("partitions", [2, LONG_ENTRIES + 1])
def test_a_delayed_fetch_is_freed_without_the_garbage_collector(harness, partitions):
    def live_entries():
        return sum(type(item) is FetchEntry for item in gc.get_objects())

    connection, request = Conversation(harness), fetch(3)
    request.topics[0].partitions += [FetchPartition(partition=number) for number in range(1, partitions)]
    gc.disable()
    try:
        before = live_entries()
        connection.send(connection.frame(ApiKey.FETCH, 12, request))
        assert live_entries() == before + partitions
        harness.advance(1)
        assert (len(connection.responses()), live_entries()) == (1, before)
    finally:
        gc.enable()
