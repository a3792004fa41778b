"""CreateTopics. Each topic succeeds or fails independently.

Checks run in Kafka's order: request size, duplicate names, the metadata topic's name, illegal and colliding names,
existing topics, configs, then partitions and replicas.
"""

from collections import Counter
from collections.abc import Callable, Container, Mapping, Sequence
from typing import Final, NamedTuple

from ottla.common.config.required_groups import check_group_count, stored_form
from ottla.common.config.resource_type import ResourceType
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.errors import (
    InvalidConfig,
    InvalidPartitions,
    InvalidReplicaAssignment,
    InvalidReplicationFactor,
    InvalidRequest,
    InvalidTopicException,
    KafkaError,
    PolicyViolation,
    TopicAlreadyExists,
)
from ottla.model import METADATA_TOPIC, TopicId
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.features import ELIGIBLE_LEADER_REPLICAS
from ottla.server.broker.metadata.image import MetadataView, PartitionImage, TopicImage
from ottla.server.broker.metadata.partition_records import partition_record
from ottla.server.broker.metadata.placement import Candidates, check_assignment, new_partition, place_replicas
from ottla.server.broker.metadata.records import ClearElrRecord, ConfigRecord, MetadataRecord, TopicRecord
from ottla.server.broker.metadata.topic_names import DirectoryNames, check_topic_name
from ottla.server.broker.runtime.time_slices import Steps

MAX_PARTITIONS_PER_REQUEST: Final = 10_000
"""Kafka rejects larger requests with POLICY_VIOLATION, which bounds the size of a metadata batch."""

NAMES_PER_STEP: Final = 64

USE_DEFAULT: Final = -1


class TopicSpec(NamedTuple):
    """A topic to create. A count of -1 selects the broker's default; `assignments` are (partition, brokers)."""

    name: str
    num_partitions: int = USE_DEFAULT
    replication_factor: int = USE_DEFAULT
    assignments: Sequence[tuple[int, Sequence[int]]] = ()
    configs: Sequence[tuple[str, str | None]] = ()


class TopicCreation(NamedTuple):
    """A topic that was created, or would be."""

    name: str
    topic_id: TopicId
    num_partitions: int
    replication_factor: int
    configs: Mapping[str, str]


class TopicPlacement(NamedTuple):
    """The defaults and log directory for new topics."""

    num_partitions: int
    replication_factor: int
    directory_id: bytes
    is_closed: bool = False
    """Whether all of this broker's log directories are cordoned."""


type CreateTopicsResults = Mapping[str, TopicCreation | KafkaError]


def decide_create_topics(
    view: MetadataView,
    topics: Sequence[TopicSpec],
    placement: TopicPlacement,
    *,
    check_configs: Callable[[str, Mapping[str, str]], None],
    new_topic_id: Callable[[], TopicId],
    companions: Container[str] = (),
) -> Decision[CreateTopicsResults]:
    """Return the records and one result per topic.

    `companions` are the other topics of a split request, with which names may collide. Raises `PolicyViolation` if the
    request has too many partitions.
    """
    check_total(sum(partitions_of(topic, placement) for topic in topics))
    counts = Counter(topic.name for topic in topics)
    results: dict[str, TopicCreation | KafkaError] = {}
    records: list[MetadataRecord] = []
    candidates = Candidates.of(view, is_closed=placement.is_closed)
    directories = DirectoryNames()
    for topic in topics:
        if topic.name in results:
            continue
        try:
            if counts[topic.name] > 1:
                raise _duplicate_error(topic.name)
            _check_name(view, topic.name, companions)
            directories.take(topic.name)
            topic_id = new_topic_id()
            configs = _new_configs(topic, check_configs)
            partitions = _new_partitions(topic, placement, candidates)
        except KafkaError as error:
            results[topic.name] = error
        else:
            results[topic.name] = TopicCreation(
                topic.name, topic_id, len(partitions), len(partitions[0].replicas), configs
            )
            records += _topic_records(view, TopicImage(topic.name, topic_id, partitions, configs))
    return Decision(records, results)


def name_errors(view: MetadataView, topics: Sequence[TopicSpec]) -> Steps[dict[str, KafkaError | None]]:
    """Validate the topic names of a request, in order."""
    counts = Counter(topic.name for topic in topics)
    errors: dict[str, KafkaError | None] = {}
    directories = DirectoryNames()
    for name, count in counts.items():
        try:
            if count > 1:
                raise _duplicate_error(name)
            _check_name(view, name)
            directories.take(name)
        except KafkaError as error:
            errors[name] = error
        else:
            errors[name] = None
        if len(errors) % NAMES_PER_STEP == 0:
            yield
    return errors


def _duplicate_error(name: str) -> KafkaError:
    return InvalidRequest(f"The request names the topic {name} more than once.")


def partitions_of(topic: TopicSpec, placement: TopicPlacement) -> int:
    """Return the requested number of partitions."""
    if topic.assignments:
        return len(topic.assignments)
    return placement.num_partitions if topic.num_partitions == USE_DEFAULT else topic.num_partitions


def check_total(partitions: int) -> None:
    """Raise `PolicyViolation` if `partitions` exceeds the limit for one request."""
    if partitions > MAX_PARTITIONS_PER_REQUEST:
        raise PolicyViolation("Excessively large number of partitions per request.")


def _check_name(view: MetadataView, name: str, companions: Container[str] = ()) -> None:
    """Names within one request may collide with each other: Kafka looks at existing topics only."""
    if name == METADATA_TOPIC:
        raise InvalidRequest(f"Creation of internal topic {METADATA_TOPIC} is prohibited.")
    check_topic_name(name)
    collisions = [other for other in view.colliding_topics(name) if other not in companions]
    if collisions:
        raise InvalidTopicException(f"Topic '{name}' collides with existing topic: {', '.join(collisions)}")
    if view.topic(name) is not None:
        raise TopicAlreadyExists(f"Topic '{name}' already exists.")


def _topic_records(view: MetadataView, topic: TopicImage) -> list[MetadataRecord]:
    records: list[MetadataRecord] = [TopicRecord(name=topic.name, topic_id=topic.topic_id)]
    records += config_records(ResourceType.TOPIC, topic.name, topic.configs)
    if "min.insync.replicas" in topic.configs and view.features.get(ELIGIBLE_LEADER_REPLICAS, 0) > 0:
        records.append(ClearElrRecord(topic_name=topic.name))
    return records + [partition_record(topic.topic_id, partition) for partition in topic.partitions]


def _new_partitions(topic: TopicSpec, placement: TopicPlacement, candidates: Candidates) -> list[PartitionImage]:
    return [
        new_partition(number, brokers, placement.directory_id, candidates.eligible)
        for number, brokers in enumerate(_assignments(topic, placement, candidates))
    ]


def _new_configs(topic: TopicSpec, check_configs: Callable[[str, Mapping[str, str]], None]) -> dict[str, str]:
    configs: dict[str, str] = {}
    for key, value in topic.configs:
        if value is None:
            raise InvalidConfig(f"The setting {key} has no value.")
        configs[key] = stored_form(key, value)  # the last one wins, as in Kafka
    check_configs(topic.name, configs)
    check_group_count(None, configs.get(REQUIRED_GROUPS))
    return configs


def _assignments(topic: TopicSpec, placement: TopicPlacement, candidates: Candidates) -> list[Sequence[int]]:
    if topic.assignments:
        return _manual_assignments(topic, candidates)
    if topic.replication_factor != USE_DEFAULT and topic.replication_factor < 1:
        raise InvalidReplicationFactor("The replication factor must be at least 1, or -1 for the broker's default.")
    if topic.num_partitions != USE_DEFAULT and topic.num_partitions < 1:
        raise InvalidPartitions("The number of partitions must be at least 1, or -1 for the broker's default.")
    uses_default_factor = topic.replication_factor == USE_DEFAULT
    replication_factor = placement.replication_factor if uses_default_factor else topic.replication_factor
    return place_replicas(partitions_of(topic, placement), replication_factor, candidates)


def _manual_assignments(topic: TopicSpec, candidates: Candidates) -> list[Sequence[int]]:
    if topic.replication_factor != USE_DEFAULT:
        raise InvalidRequest("A manual assignment and a replication factor cannot be given together.")
    if topic.num_partitions != USE_DEFAULT:
        raise InvalidRequest("A manual assignment and a number of partitions cannot be given together.")
    assigned: dict[int, Sequence[int]] = {}
    replication_factor: int | None = None
    for partition, brokers in topic.assignments:
        if partition in assigned:
            raise InvalidReplicaAssignment(f"The assignment names partition {partition} twice.")
        check_assignment(brokers, candidates, replication_factor)
        replication_factor = len(brokers)
        assigned[partition] = brokers
    if sorted(assigned) != list(range(len(assigned))):
        raise InvalidReplicaAssignment("The assigned partitions must be numbered from 0 without gaps.")
    return [assigned[partition] for partition in range(len(assigned))]


def config_records(resource_type: ResourceType, name: str, changes: Mapping[str, str | None]) -> list[MetadataRecord]:
    """Return one record per changed setting; None removes it."""
    return [
        ConfigRecord(resource_type=resource_type, resource_name=name, name=key, value=value)
        for key, value in changes.items()
    ]
