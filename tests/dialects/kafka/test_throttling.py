"""Clients that send as fast as they can get their quota's rate. The recorded conversations cover the responses."""

import errno
from unittest.mock import patch

import pytest

from ottla.broker.metadata.alter_client_quotas import QuotaAlteration
from ottla.broker.metadata.create_topics import TopicSpec
from ottla.broker.runtime.time_slices import run_to_completion
from ottla.broker.security.quotas import FETCH, MIN_PURGE_SIZE, MUTATIONS, PRODUCE, Buckets
from ottla.dialects.kafka.dialect import KafkaDialect
from ottla.dialects.session import Peer
from ottla.protocol.apis import ApiKey
from ottla.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from ottla.testing.clock import START_WALL_MS, ManualClock
from tests.dialects.kafka.conversation import TOPIC, Conversation, fetch, produce
from tests.dialects.kafka.handlers.harness import HandlerHarness

RATE, SECONDS, BURST_SECONDS = 10_000, 200, 10


@pytest.fixture
def bench(tmp_path):
    bench = HandlerHarness(tmp_path)
    bench.controller.create_topics([TopicSpec(TOPIC, 1, 1)])
    bench.dialect = KafkaDialect(bench.broker)
    return bench


def connect(bench):
    talk = Conversation(bench)
    talk.session = bench.dialect.connect(talk.channel, Peer("PLAINTEXT", "127.0.0.1", 1))
    return talk


def set_quota(bench, key, value, entity=None):
    run_to_completion(
        bench.broker.administration.alter_client_quotas([QuotaAlteration(entity or {"user": None}, [(key, value)])])
    )


def flood(bench, talks, key, request):
    """Ignore throttle times and repeat a request whenever a response arrives. Returns each connection's responses."""
    responses = {talk: [] for talk in talks}
    for talk in talks:
        talk.send(talk.frame(key, 12, request))
    for _ in range(SECONDS * 10):
        for talk in talks:
            for answer in talk.answers():
                responses[talk].append(answer.message)
                talk.send(talk.frame(key, 12, request))
        bench.advance(0.1)
    return list(responses.values())


def test_a_first_quota_set_at_the_limit_of_open_files_is_stored_whole_and_enforced_later(bench):
    failed_import = OSError(errno.EMFILE, "Too many open files")
    with patch("ottla.dialects.kafka.throttling.Throttling.__init__", side_effect=failed_import):
        alteration = QuotaAlteration({"user": None}, [(FETCH, RATE), (PRODUCE, RATE)])
        run_to_completion(bench.broker.administration.alter_client_quotas([alteration]))
    assert bench.broker.image.client_quotas.may_limit(PRODUCE, "alice")
    assert "cannot enforce client quotas" in bench.broker.health.problems()[0].message
    bench.advance(1)
    talk = connect(bench)
    talk.send(talk.frame(ApiKey.PRODUCE, 12, produce(bytes(2 * RATE * BURST_SECONDS))))
    assert talk.answers()[0].message.throttle_time_ms > 0
    assert not bench.broker.health.problems()


def test_connections_share_a_produce_quota_that_was_set_after_they_connected(bench):
    talks = [connect(bench), connect(bench)]
    set_quota(bench, PRODUCE, RATE)
    for responses in flood(bench, talks, ApiKey.PRODUCE, produce(bytes(20_000))):
        assert len(responses) * 20_000 == pytest.approx(RATE * (SECONDS + BURST_SECONDS) / 2, rel=0.05)


@pytest.mark.parametrize("connections", [1, 3])
@pytest.mark.parametrize("batch_bytes", [20_000, 110_000])
def test_consumers_share_their_rate_even_if_a_batch_exceeds_the_burst(bench, batch_bytes, connections):
    writer = connect(bench)
    writer.send(writer.frame(ApiKey.PRODUCE, 9, produce(bytes(batch_bytes))))
    set_quota(bench, FETCH, RATE)
    talks = [connect(bench) for _ in range(connections)]
    counts = [sum(len(one.responses) for one in responses) for responses in flood(bench, talks, ApiKey.FETCH, fetch())]

    assert sum(counts) * batch_bytes == pytest.approx(RATE * (SECONDS + BURST_SECONDS), rel=0.12)
    assert min(counts) > max(counts) / 3, "no connection starves"


def test_the_most_specific_quota_applies(bench):
    users, clients = [{"user": "ann"}, {"user": None}, {}], [{"client-id": "app"}, {"client-id": None}, {}]
    entities = [user | client for user in users for client in clients if user or client]
    for rate, entity in enumerate(entities, 1):
        set_quota(bench, PRODUCE, rate, entity)
    quotas = bench.broker.image.client_quotas
    for rate, entity in enumerate(entities, 1):
        shared_by = ("ann" if "user" in entity else None, "app" if "client-id" in entity else None)
        assert quotas.limit(PRODUCE, "ann", "app") == (rate, *shared_by)
        set_quota(bench, PRODUCE, None, entity)
    assert not quotas.may_limit(PRODUCE, "ann")


def test_a_failed_creation_is_not_charged(bench):
    set_quota(bench, MUTATIONS, 1)
    talk = connect(bench)
    topics = [CreatableTopic(name=name, num_partitions=50, replication_factor=1) for name in (TOPIC, "b", "c")]
    talk.send(talk.frame(ApiKey.CREATE_TOPICS, 7, CreateTopicsRequest(topics=topics, timeout_ms=1, validate_only=True)))
    response = talk.answers()[0].message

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
