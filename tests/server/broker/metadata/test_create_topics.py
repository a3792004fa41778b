"""CreateTopics, decided: which rows are refused, in which order of checks, and what the records are."""

from collections.abc import Mapping, Sequence

import pytest

from ottla.errors import KafkaError, PolicyViolation
from ottla.model import OFFSETS_TOPIC, TopicId
from ottla.server.broker.metadata.create_topics import TopicCreation, TopicPlacement, TopicSpec, decide_create_topics
from ottla.server.broker.metadata.records import (
    ClearElrRecord,
    ConfigRecord,
    FeatureLevelRecord,
    MetadataRecord,
    PartitionRecord,
    RegisterBrokerRecord,
    TopicRecord,
)
from ottla.server.broker.metadata.state import MetadataState
from tests.server.broker.metadata.harness import DIRECTORY_ID, state_of, topic_id

BROKER = RegisterBrokerRecord(broker_id=1, fenced=False)
PLACEMENT = TopicPlacement(num_partitions=2, replication_factor=1, directory_id=DIRECTORY_ID)
NEW_ID = topic_id(77)


def accept(name: str, configs: Mapping[str, str]) -> None:
    """Topic settings are validated in `common/config/`, and tested there."""


def decide(
    *topics: TopicSpec, state: MetadataState | None = None
) -> tuple[Sequence[MetadataRecord], Mapping[str, TopicCreation | KafkaError]]:
    state = state_of(BROKER) if state is None else state
    decision = decide_create_topics(
        state, topics, PLACEMENT, check_configs=accept, new_topic_id=lambda: TopicId(NEW_ID)
    )
    return decision.records, decision.result


def refusal(topic: TopicSpec, state: MetadataState | None = None) -> str:
    records, response = decide(topic, state=state)
    error = response[topic.name]
    assert isinstance(error, KafkaError), f"{topic} was created"
    assert list(records) == []
    return error.name


def test_a_topic_becomes_its_record_its_settings_and_its_partitions() -> None:
    records, response = decide(TopicSpec("t", 2, 1, configs=[("retention.ms", "5")]))
    assert response == {"t": TopicCreation("t", NEW_ID, 2, 1, {"retention.ms": "5"})}
    assert [type(record) for record in records] == [TopicRecord, ConfigRecord, PartitionRecord, PartitionRecord]
    last = records[-1]
    assert isinstance(last, PartitionRecord)
    assert (last.partition_id, last.replicas, last.isr, last.leader) == (1, [1], [1], 1)
    assert (last.leader_epoch, last.partition_epoch, last.directories) == (0, 0, [DIRECTORY_ID])


def test_counts_of_minus_one_are_the_brokers_defaults() -> None:
    _, response = decide(TopicSpec("t"))
    created = response["t"]
    assert isinstance(created, TopicCreation)
    assert (created.num_partitions, created.replication_factor) == (2, 1)


def test_the_last_of_a_repeated_setting_wins() -> None:
    _, response = decide(TopicSpec("t", configs=[("retention.ms", "5"), ("retention.ms", "6")]))
    created = response["t"]
    assert isinstance(created, TopicCreation)
    assert created.configs == {"retention.ms": "6"}


def test_min_insync_replicas_clears_eligible_leaders_before_the_partitions() -> None:
    """Kafka writes the record even for a topic that is being created."""
    state = state_of(BROKER, FeatureLevelRecord(name="eligible.leader.replicas.version", feature_level=1))
    records, _ = decide(TopicSpec("t", 1, configs=[("min.insync.replicas", "1")]), state=state)
    assert [type(record) for record in records] == [TopicRecord, ConfigRecord, ClearElrRecord, PartitionRecord]


@pytest.mark.parametrize(
    ("topic", "error"),
    [
        (TopicSpec(""), "INVALID_TOPIC_EXCEPTION"),
        (TopicSpec("."), "INVALID_TOPIC_EXCEPTION"),
        (TopicSpec(".."), "INVALID_TOPIC_EXCEPTION"),
        (TopicSpec("a b"), "INVALID_TOPIC_EXCEPTION"),
        (TopicSpec("ü"), "INVALID_TOPIC_EXCEPTION"),
        (TopicSpec("x" * 250), "INVALID_TOPIC_EXCEPTION"),
        (TopicSpec("__cluster_metadata"), "INVALID_REQUEST"),
        (TopicSpec("t", 0, 1), "INVALID_PARTITIONS"),
        (TopicSpec("t", -2, 1), "INVALID_PARTITIONS"),
        (TopicSpec("t", 1, 0), "INVALID_REPLICATION_FACTOR"),
        (TopicSpec("t", 1, -2), "INVALID_REPLICATION_FACTOR"),
        (TopicSpec("t", 1, 2), "INVALID_REPLICATION_FACTOR"),
        (TopicSpec("t", 0, 0), "INVALID_REPLICATION_FACTOR"),
        (TopicSpec("t", 0, 2), "INVALID_PARTITIONS"),
        (TopicSpec("t", configs=[("retention.ms", None)]), "INVALID_CONFIG"),
        (TopicSpec("t", 2, -1, assignments=[(0, [1]), (1, [1])]), "INVALID_REQUEST"),
        (TopicSpec("t", -1, 1, assignments=[(0, [1])]), "INVALID_REQUEST"),
        (TopicSpec("t", assignments=[(0, [1, 1])]), "INVALID_REPLICA_ASSIGNMENT"),
        (TopicSpec("t", assignments=[(0, [])]), "INVALID_REPLICA_ASSIGNMENT"),
        (TopicSpec("t", assignments=[(0, [9])]), "INVALID_REPLICA_ASSIGNMENT"),
        (TopicSpec("t", assignments=[(0, [-1])]), "INVALID_REPLICA_ASSIGNMENT"),
        (TopicSpec("t", assignments=[(0, [1]), (0, [1])]), "INVALID_REPLICA_ASSIGNMENT"),
        (TopicSpec("t", assignments=[(0, [1]), (2, [1])]), "INVALID_REPLICA_ASSIGNMENT"),
        (TopicSpec("t", assignments=[(1, [1])]), "INVALID_REPLICA_ASSIGNMENT"),
        (TopicSpec("t", assignments=[(0, [1]), (1, [1, 9])]), "INVALID_REPLICA_ASSIGNMENT"),
    ],
)
def test_an_invalid_topic_gets_kafkas_error(topic: TopicSpec, error: str) -> None:
    assert refusal(topic) == error


def test_an_assignment_decides_the_number_of_partitions() -> None:
    _, response = decide(TopicSpec("t", assignments=[(1, [1]), (0, [1]), (2, [1])]))
    created = response["t"]
    assert isinstance(created, TopicCreation)
    assert created.num_partitions == 3


def test_an_existing_topic_is_refused_also_when_its_name_has_dots() -> None:
    state = state_of(BROKER, TopicRecord(name="a.b", topic_id=topic_id(1)), TopicRecord(name="t", topic_id=topic_id(2)))
    assert refusal(TopicSpec("t"), state) == "TOPIC_ALREADY_EXISTS"
    assert refusal(TopicSpec("a.b"), state) == "TOPIC_ALREADY_EXISTS"
    assert refusal(TopicSpec("a_b"), state) == "INVALID_TOPIC_EXCEPTION"


def test_an_internal_topic_can_be_created_by_anyone() -> None:
    _, response = decide(TopicSpec(OFFSETS_TOPIC, 1, 1))
    assert isinstance(response[OFFSETS_TOPIC], TopicCreation)


def test_names_of_one_request_may_collide_with_each_other() -> None:
    """Kafka compares with existing topics only (seen on a running 4.4.0)."""
    _, response = decide(TopicSpec("q.b"), TopicSpec("q_b"))
    assert all(isinstance(row, TopicCreation) for row in response.values())


def test_a_duplicate_name_gets_one_error_and_other_topics_are_created() -> None:
    records, response = decide(TopicSpec("t", 1), TopicSpec("other", 1), TopicSpec("t", 2))
    assert list(response) == ["t", "other"]
    error = response["t"]
    assert isinstance(error, KafkaError)
    assert error.name == "INVALID_REQUEST"
    assert [record.name for record in records if isinstance(record, TopicRecord)] == ["other"]


@pytest.mark.parametrize(
    "topics",
    [
        [TopicSpec("t", 10_001, 1)],
        [TopicSpec("t", 6_000, 1), TopicSpec("u", 6_000, 1)],
        [TopicSpec("t", 9_999, 1), TopicSpec("u")],
    ],
)
def test_too_many_partitions_refuse_the_whole_request(topics: list[TopicSpec]) -> None:
    with pytest.raises(PolicyViolation):
        decide(*topics)


def test_settings_are_checked_before_counts() -> None:
    assert refusal(TopicSpec("t", 0, 0, configs=[("retention.ms", None)])) == "INVALID_CONFIG"


def test_without_a_live_broker_nothing_can_be_placed() -> None:
    assert refusal(TopicSpec("t", 1, 1), state_of()) == "INVALID_REPLICATION_FACTOR"
