"""DeleteRecords, beside the recordings: what stands twice, what is the broker's own, and policies."""

from pathlib import Path

import pytest

from ottla.common.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from ottla.server.broker.metadata.alter_configs import ConfigAlteration
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.metadata.delete_topics import TopicReference
from ottla.server.broker.runtime.time_slices import run_to_completion
from ottla.server.dialects.kafka.handlers import delete_records
from tests.server.dialects.kafka.handlers.harness import HandlerHarness
from tests.server.storage.harness import make_batch
from tests.support.turns import start

NONE, OFFSET_OUT_OF_RANGE, UNKNOWN_TOPIC, TIMED_OUT, INVALID_TOPIC, POLICY_VIOLATION = 0, 1, 3, 7, 17, 44
Row = tuple[str, int, int, int]


@pytest.fixture
def harness(tmp_path: Path) -> HandlerHarness:
    harness = HandlerHarness(tmp_path)
    policies = {"plain": "delete", "compacted": "compact", "both": "compact,delete", "kept": ""}
    for name, policy in policies.items():
        harness.controller.create_topics([TopicSpec(name, 2, 1, configs=[("cleanup.policy", policy)])])
        harness.broker.append(harness.broker.partition(name, 0), memoryview(make_batch(3)))
    return harness


def delete(
    harness: HandlerHarness, *requested: tuple[str, int, int], timeout_ms: int = 5000, meanwhile=lambda: None
) -> list[Row]:
    """Ask with a topic of its own for each partition; the rows as (topic, partition, low watermark, error)."""
    topics = [
        DeleteRecordsTopic(name=name, partitions=[DeleteRecordsPartition(partition_index=number, offset=offset)])
        for name, number, offset in requested
    ]
    steps = delete_records.handle(DeleteRecordsRequest(topics=topics, timeout_ms=timeout_ms), harness.context(2))
    responses = []
    start(steps, responses.append)
    harness.advance(0)  # lets the review of the groups' positions end
    meanwhile()
    harness.storage.run_all()
    (response,) = responses
    return [
        (topic.name, row.partition_index, row.low_watermark, row.error_code)
        for topic in response.topics
        for row in topic.partitions
    ]


def test_duplicate_topics_are_merged_and_the_last_offset_of_a_partition_wins(harness: HandlerHarness) -> None:
    assert delete(harness, ("plain", 0, 9), ("plain", 1, 0), ("plain", 0, 2)) == [
        ("plain", 0, 2, NONE),
        ("plain", 1, 0, NONE),
    ]


def test_a_topic_without_partitions_is_omitted_from_the_response(harness: HandlerHarness) -> None:
    request = DeleteRecordsRequest(topics=[DeleteRecordsTopic(name="plain")], timeout_ms=5000)
    assert harness.request(delete_records, request, 2).topics == []


def append(harness: HandlerHarness) -> None:
    harness.broker.append(harness.broker.partition("plain", 0), memoryview(make_batch(3)))


def test_a_trim_that_is_not_stored_in_time_is_not_acknowledged(harness: HandlerHarness) -> None:
    assert delete(harness, ("plain", 0, 1), meanwhile=lambda: harness.advance(5)) == [("plain", 0, -1, TIMED_OUT)]


def test_records_that_arrive_during_the_wait_survive(harness: HandlerHarness) -> None:
    assert delete(harness, ("plain", 0, -1), meanwhile=lambda: append(harness)) == [("plain", 0, 3, NONE)]


def test_a_topic_that_is_created_again_during_the_wait_keeps_its_records(harness: HandlerHarness) -> None:
    def replace() -> None:
        harness.controller.delete_topics([TopicReference("plain")])
        harness.controller.create_topics([TopicSpec("plain", 1, 1)])
        append(harness)

    assert delete(harness, ("plain", 0, 2), meanwhile=replace) == [("plain", 0, -1, UNKNOWN_TOPIC)]
    assert harness.broker.partition("plain", 0).offsets().log_start_offset == 0


@pytest.mark.parametrize("timeout_ms", [0, -1])
def test_a_request_without_a_timeout_waits_for_the_write(harness: HandlerHarness, timeout_ms: int) -> None:
    assert delete(harness, ("plain", 0, 1), timeout_ms=timeout_ms) == [("plain", 0, 1, NONE)]


@pytest.mark.parametrize(
    ("topic", "offset", "low_watermark", "error"),
    [
        ("plain", -1, 3, NONE),
        ("plain", -2, -1, OFFSET_OUT_OF_RANGE),
        ("plain", 4, -1, OFFSET_OUT_OF_RANGE),
        ("both", 2, 2, NONE),
        ("kept", 2, 2, NONE),
        ("compacted", 2, -1, POLICY_VIOLATION),
        ("compacted", -2, -1, POLICY_VIOLATION),
        ("nope", 0, -1, UNKNOWN_TOPIC),
        ("", 0, -1, UNKNOWN_TOPIC),
        ("__consumer_offsets", 0, -1, UNKNOWN_TOPIC),
        ("__cluster_metadata", 0, -1, UNKNOWN_TOPIC),
    ],
)
def test_each_offset_gets_kafkas_low_watermark_or_error(
    harness: HandlerHarness, topic: str, offset: int, low_watermark: int, error: int
) -> None:
    assert delete(harness, (topic, 0, offset)) == [(topic, 0, low_watermark, error)]


def test_records_of_the_brokers_own_topics_stay(harness: HandlerHarness) -> None:
    run_to_completion(harness.controller.auto_create_topics_in_steps(["__consumer_offsets"]))
    assert delete(harness, ("__consumer_offsets", 0, 0)) == [("__consumer_offsets", 0, -1, INVALID_TOPIC)]
    assert delete(harness, ("__consumer_offsets", 99, 0)) == [("__consumer_offsets", 99, -1, UNKNOWN_TOPIC)]


def test_a_change_of_policy_counts_at_once(harness: HandlerHarness) -> None:
    run_to_completion(
        harness.broker.administration.alter_configs(
            [ConfigAlteration(2, "compacted", [("cleanup.policy", 0, "delete")])]
        )
    )
    assert delete(harness, ("compacted", 0, 2)) == [("compacted", 0, 2, NONE)]
