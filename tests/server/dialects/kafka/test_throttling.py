"""Clients that send as fast as they can get their quota's rate. The recorded conversations cover the responses."""

import errno
from unittest.mock import patch

import pytest

from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from ottla.server.broker.metadata.alter_client_quotas import QuotaAlteration
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.runtime.time_slices import run_to_completion
from ottla.server.broker.security.quotas import FETCH, MIN_PURGE_SIZE, MUTATIONS, PRODUCE, Buckets
from ottla.server.dialects.kafka.dialect import KafkaDialect
from ottla.server.dialects.session import Peer
from ottla.testing.clock import START_WALL_MS, ManualClock
from tests.server.dialects.kafka.conversation import TOPIC, Conversation, fetch, produce
from tests.server.dialects.kafka.handlers.harness import HandlerHarness

RATE, SECONDS, BURST_SECONDS = 10_000, 200, 10


@pytest.fixture
def harness(tmp_path):
    harness = HandlerHarness(tmp_path)
    harness.controller.create_topics([TopicSpec(TOPIC, 1, 1)])
    harness.dialect = KafkaDialect(harness.broker)
    return harness


def connect(harness):
    connection = Conversation(harness)
    connection.session = harness.dialect.connect(connection.channel, Peer("PLAINTEXT", "127.0.0.1", 1))
    return connection


def set_quota(harness, key, value, entity=None):
    run_to_completion(
        harness.broker.administration.alter_client_quotas([QuotaAlteration(entity or {"user": None}, [(key, value)])])
    )


def flood(harness, conversations, key, request):
    """Ignore throttle times and repeat a request whenever a response arrives. Returns each connection's responses."""
    responses = {connection: [] for connection in conversations}
    for connection in conversations:
        connection.send(connection.frame(key, 12, request))
    for _ in range(SECONDS * 10):
        for connection in conversations:
            for response in connection.responses():
                responses[connection].append(response.message)
                connection.send(connection.frame(key, 12, request))
        harness.advance(0.1)
    return list(responses.values())


def test_a_first_quota_set_at_the_limit_of_open_files_is_stored_whole_and_enforced_later(harness):
    failed_import = OSError(errno.EMFILE, "Too many open files")
    with patch("ottla.server.dialects.kafka.throttling.Throttling.__init__", side_effect=failed_import):
        alteration = QuotaAlteration({"user": None}, [(FETCH, RATE), (PRODUCE, RATE)])
        run_to_completion(harness.broker.administration.alter_client_quotas([alteration]))
    assert harness.broker.image.client_quotas.may_limit(PRODUCE, "alice")
    assert "cannot enforce client quotas" in harness.broker.health.problems()[0].message
    harness.advance(1)
    connection = connect(harness)
    connection.send(connection.frame(ApiKey.PRODUCE, 12, produce(bytes(2 * RATE * BURST_SECONDS))))
    assert connection.responses()[0].message.throttle_time_ms > 0
    assert not harness.broker.health.problems()


def test_connections_share_a_produce_quota_that_was_set_after_they_connected(harness):
    conversations = [connect(harness), connect(harness)]
    set_quota(harness, PRODUCE, RATE)
    for responses in flood(harness, conversations, ApiKey.PRODUCE, produce(bytes(20_000))):
        assert len(responses) * 20_000 == pytest.approx(RATE * (SECONDS + BURST_SECONDS) / 2, rel=0.05)


@pytest.mark.slow
@pytest.mark.parametrize("connections", [1, 3])
@pytest.mark.parametrize("batch_bytes", [20_000, 110_000])
def test_consumers_share_their_rate_even_if_a_batch_exceeds_the_burst(harness, batch_bytes, connections):
    writer = connect(harness)
    writer.send(writer.frame(ApiKey.PRODUCE, 9, produce(bytes(batch_bytes))))
    set_quota(harness, FETCH, RATE)
    conversations = [connect(harness) for _ in range(connections)]
    counts = [
        sum(len(one.responses) for one in responses)
        for responses in flood(harness, conversations, ApiKey.FETCH, fetch())
    ]

    assert sum(counts) * batch_bytes == pytest.approx(RATE * (SECONDS + BURST_SECONDS), rel=0.12)
    assert min(counts) > max(counts) / 3, "no connection starves"


def test_the_most_specific_quota_applies(harness):
    users, clients = [{"user": "ann"}, {"user": None}, {}], [{"client-id": "app"}, {"client-id": None}, {}]
    entities = [user | client for user in users for client in clients if user or client]
    for rate, entity in enumerate(entities, 1):
        set_quota(harness, PRODUCE, rate, entity)
    quotas = harness.broker.image.client_quotas
    for rate, entity in enumerate(entities, 1):
        shared_by = ("ann" if "user" in entity else None, "app" if "client-id" in entity else None)
        assert quotas.limit(PRODUCE, "ann", "app") == (rate, *shared_by)
        set_quota(harness, PRODUCE, None, entity)
    assert not quotas.may_limit(PRODUCE, "ann")


def test_a_failed_creation_is_not_charged(harness):
    set_quota(harness, MUTATIONS, 1)
    connection = connect(harness)
    topics = [CreatableTopic(name=name, num_partitions=50, replication_factor=1) for name in (TOPIC, "b", "c")]
    connection.send(
        connection.frame(ApiKey.CREATE_TOPICS, 7, CreateTopicsRequest(topics=topics, timeout_ms=1, validate_only=True))
    )
    response = connection.responses()[0].message

    assert ([row.error_code for row in response.topics], response.throttle_time_ms) == ([36, 0, 89], 39_000)


def test_past_clients_use_no_memory():
    clock = ManualClock(START_WALL_MS)
    buckets = Buckets(clock)
    buckets.get("busy", 1, 1).level += 1_000_000
    for number in range(5 * MIN_PURGE_SIZE):
        buckets.get(number, 1, 1).level += 1
        clock.advance(1)

    assert len(buckets) <= MIN_PURGE_SIZE
    assert buckets.get("busy", 1, 1).throttle_ms()
