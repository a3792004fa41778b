"""A lite Produce of many values is taken in over several turns, in which its topic may change."""

from pathlib import Path

import pytest

from ottla.errors import UnknownTopicOrPartition
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.metadata.delete_topics import TopicReference
from ottla.server.dialects.lite.codec import Produce
from ottla.server.dialects.lite.handlers import VALUES_PER_STEP, _append
from tests.server.dialects.kafka.handlers.harness import HandlerHarness
from tests.support.turns import finish

MANY = Produce("t", 0, [b"v"] * (VALUES_PER_STEP + 1))


def test_a_topic_recreated_during_a_produce_applies_its_own_settings(tmp_path: Path) -> None:
    harness = HandlerHarness(tmp_path)
    harness.controller.create_topics([TopicSpec("t", 1, 1)])
    steps = _append(MANY, harness.broker)
    next(steps)
    harness.controller.delete_topics([TopicReference("t")])
    harness.controller.create_topics([TopicSpec("t", 1, 1, configs=(("message.timestamp.type", "LogAppendTime"),))])

    ticket, _ = finish(steps)

    assert ticket.log_append_time_ms >= 0
    assert harness.broker.partition("t", 0).offsets().log_end_offset == VALUES_PER_STEP + 1


def test_a_topic_deleted_during_a_produce_gives_unknown_topic_or_partition(tmp_path: Path) -> None:
    harness = HandlerHarness(tmp_path)
    harness.controller.create_topics([TopicSpec("t", 1, 1)])
    steps = _append(MANY, harness.broker)
    next(steps)
    harness.controller.delete_topics([TopicReference("t")])

    with pytest.raises(UnknownTopicOrPartition):
        finish(steps)
