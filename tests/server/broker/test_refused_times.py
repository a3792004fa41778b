"""The log names the topics that refuse records for their timestamps, without flooding."""

import pytest

from ottla.errors import RecordValidationFailed
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.refused_times import INTERVAL_SECONDS, MAX_TOPICS
from tests.server.dialects.kafka.handlers.harness import HandlerHarness
from tests.support.batches import writable_batch


def refuse(harness, topic, hours_ahead=2):
    batch = writable_batch(b"v", timestamp_ms=harness.clock.wall_ms() + hours_ahead * 3_600_000)
    with pytest.raises(RecordValidationFailed):
        harness.broker.append(harness.broker.partition(topic, 0), memoryview(batch))


def test_a_few_topics_are_each_named_once_in_an_interval(tmp_path, caplog):
    harness = HandlerHarness(tmp_path)
    names = [f"t{number}" for number in range(MAX_TOPICS + 1)]
    harness.controller.create_topics([TopicSpec(name, 1, 1) for name in names])
    for name in ("t0", *names):
        refuse(harness, name)
    harness.advance(INTERVAL_SECONDS)
    refuse(harness, "t0")
    assert [line.split("-")[0] for line in caplog.messages] == [*names[:MAX_TOPICS], "t0"]
    assert f"more than 3600000 ms after {harness.clock.wall_ms()}); compare the clocks" in caplog.messages[-1]


def test_another_refusal_is_not_blamed_on_the_clock(tmp_path, caplog):
    harness = HandlerHarness(tmp_path)
    harness.controller.create_topics([TopicSpec("t", 1, 1, configs=[("cleanup.policy", "compact")])])
    refuse(harness, "t", hours_ahead=0)
    assert caplog.messages == []
