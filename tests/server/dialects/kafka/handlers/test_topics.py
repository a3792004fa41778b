"""CreateTopics, DeleteTopics and CreatePartitions: rows, texts and what waits for the disk.

That the responses are Kafka's in all versions is shown by the recorded conversations; here is what they don't show.
"""

from pathlib import Path

import pytest

from ottla.common.protocol.messages.create_partitions import CreatePartitionsRequest, CreatePartitionsTopic
from ottla.common.protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from ottla.common.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from ottla.errors import KafkaStorageError
from ottla.server.dialects.kafka.handlers import create_partitions, create_topics, delete_topics
from tests.server.dialects.kafka.handlers.harness import HandlerHarness
from tests.support.turns import start

NONE, TIMED_OUT, INVALID_REQUEST, POLICY_VIOLATION, STORAGE_ERROR, DELETION_DISABLED = 0, 7, 42, 44, 56, 73


def creation(
    *names: str, num_partitions: int = 1, timeout_ms: int = 1_000, validate_only: bool = False
) -> CreateTopicsRequest:
    topics = [CreatableTopic(name=name, num_partitions=num_partitions, replication_factor=1) for name in names]
    return CreateTopicsRequest(topics=topics, timeout_ms=timeout_ms, validate_only=validate_only)


@pytest.fixture
def harness(tmp_path: Path) -> HandlerHarness:
    return HandlerHarness(tmp_path)


def test_the_response_waits_until_the_creation_is_durable(harness: HandlerHarness) -> None:
    responses = []
    start(create_topics.handle(creation("t"), harness.context(7)), responses.append)
    assert harness.broker.find_topic("t") is not None, "it is there at once"
    assert not responses
    harness.store.tickets[-1].settle()
    assert isinstance(responses[0], CreateTopicsResponse)


def test_a_failed_flush_gives_kafka_storage_error_for_every_topic(harness: HandlerHarness) -> None:
    responses = []
    start(create_topics.handle(creation("t", "u"), harness.context(7)), responses.append)
    harness.store.tickets[-1].settle(KafkaStorageError("the disk is gone"))
    (response,) = responses
    assert [row.error_code for row in response.topics] == [STORAGE_ERROR, STORAGE_ERROR]


def test_the_response_has_each_setting_as_written_and_its_source(harness: HandlerHarness) -> None:
    request = creation("t")
    request.topics[0].configs = [CreatableTopicConfig(name="cleanup.policy", value=" compact , delete ")]
    (row,) = harness.request(create_topics, request, 7).topics
    entries = {entry.name: (entry.value, entry.config_source) for entry in row.configs}
    assert entries["cleanup.policy"] == (" compact , delete ", 1)
    assert entries["min.insync.replicas"] == ("1", 3)
    assert entries["segment.bytes"] == ("1073741824", 5)
    assert "internal.segment.bytes" not in entries


@pytest.mark.parametrize(
    ("names", "codes"),
    [
        (("t",), [TIMED_OUT]),
        (("t", "t", "u"), [TIMED_OUT, TIMED_OUT, TIMED_OUT]),
        (("t", "t"), [INVALID_REQUEST]),
        (("__cluster_metadata",), [INVALID_REQUEST]),
        ((), []),
    ],
)
def test_create_topics_with_timeout_0_creates_nothing(
    harness: HandlerHarness, names: tuple[str, ...], codes: list[int]
) -> None:
    """Observed on Kafka 4.4.0: entries that fail before they reach the controller keep their own error."""
    response = harness.request(create_topics, creation(*names, timeout_ms=0), 7)
    assert [row.error_code for row in response.topics] == codes
    assert list(harness.broker.image.topic_names()) == []


def test_too_many_partitions_give_policy_violation_for_every_topic(harness: HandlerHarness) -> None:
    response = harness.request(create_topics, creation("m1", "m2", num_partitions=6_000, validate_only=True), 7)
    assert [row.error_code for row in response.topics] == [POLICY_VIOLATION, POLICY_VIOLATION]


@pytest.mark.parametrize(("version", "code"), [(2, INVALID_REQUEST), (3, DELETION_DISABLED), (6, DELETION_DISABLED)])
def test_deletion_can_be_forbidden(tmp_path: Path, version: int, code: int) -> None:
    harness = HandlerHarness(tmp_path, delete_topic_enable="false")
    harness.request(create_topics, creation("t"), 7)
    request = DeleteTopicsRequest(topic_names=["t"], topics=[DeleteTopicState(name="t")], timeout_ms=1_000)
    (row,) = harness.request(delete_topics, request, version).responses
    assert row.error_code == code
    assert harness.broker.find_topic("t") is not None


def test_delete_topics_with_timeout_0_deletes_nothing(harness: HandlerHarness) -> None:
    harness.request(create_topics, creation("t"), 7)
    request = DeleteTopicsRequest(topics=[DeleteTopicState(name="t")], timeout_ms=0)
    (row,) = harness.request(delete_topics, request, 6).responses
    assert (row.name, row.error_code, row.error_message) == ("t", TIMED_OUT, None)
    assert harness.broker.find_topic("t") is not None


def test_delete_topics_removes_the_topic_from_the_broker(harness: HandlerHarness) -> None:
    harness.request(create_topics, creation("t"), 7)
    (row,) = harness.request(delete_topics, DeleteTopicsRequest(topic_names=["t"], timeout_ms=1_000), 5).responses
    assert row.error_code == NONE
    assert harness.broker.find_topic("t") is None


def test_create_partitions_adds_served_partitions(harness: HandlerHarness) -> None:
    harness.request(create_topics, creation("t"), 7)
    request = CreatePartitionsRequest(
        topics=[CreatePartitionsTopic(name="t", count=3, assignments=None)], timeout_ms=1_000
    )
    (row,) = harness.request(create_partitions, request, 3).results
    assert (row.error_code, row.error_message) == (NONE, None)
    topic = harness.broker.find_topic("t")
    assert topic is not None
    assert len(topic.partitions) == 3


@pytest.mark.parametrize(("counts", "code"), [([3], TIMED_OUT), ([3, 4], INVALID_REQUEST)])
def test_create_partitions_with_timeout_0_times_out_unless_it_is_invalid(
    harness: HandlerHarness, counts: list[int], code: int
) -> None:
    harness.request(create_topics, creation("t"), 7)
    topics = [CreatePartitionsTopic(name="t", count=count, assignments=None) for count in counts]
    (row,) = harness.request(create_partitions, CreatePartitionsRequest(topics=topics, timeout_ms=0), 3).results
    assert row.error_code == code
