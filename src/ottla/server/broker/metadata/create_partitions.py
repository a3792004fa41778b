"""CreatePartitions. Topics never shrink, and existing partitions do not move."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from ottla.common.config.topic_settings import MIRROR
from ottla.errors import (
    InvalidPartitions,
    InvalidReplicaAssignment,
    InvalidRequest,
    KafkaError,
    PolicyViolation,
    UnknownTopicOrPartition,
)
from ottla.server.broker.metadata.create_topics import MAX_PARTITIONS_PER_REQUEST
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.image import MetadataView, TopicImage
from ottla.server.broker.metadata.leaders import target_replicas
from ottla.server.broker.metadata.partition_records import partition_record
from ottla.server.broker.metadata.placement import Candidates, check_assignment, new_partition, place_replicas
from ottla.server.broker.metadata.records import MetadataRecord
from ottla.server.broker.mirror_state import refuse_write


@dataclass(frozen=True, slots=True)
class GrownTopic:
    """A topic to grow to `count` partitions, optionally with the replicas of each new one.

    Only a request that `follows_source` may grow a mirror.
    """

    name: str
    count: int
    assignments: Sequence[Sequence[int]] | None = None
    follows_source: bool = False


type CreatePartitionsResults = Mapping[str, KafkaError | None]


def decide_create_partitions(
    view: MetadataView, topics: Sequence[GrownTopic], *, directory_id: bytes, is_closed: bool = False
) -> Decision[CreatePartitionsResults]:
    """Return the records and one result per topic, None for success.

    `is_closed` means that all of this broker's log directories are cordoned. Raises `PolicyViolation` if the request
    has too many partitions.
    """
    counts = Counter(topic.name for topic in topics)
    _check_total_partitions(view, [topic for topic in topics if counts[topic.name] == 1])
    candidates = Candidates.of(view, is_closed=is_closed)
    results: dict[str, KafkaError | None] = {}
    records: list[MetadataRecord] = []
    for topic in topics:
        try:
            if counts[topic.name] > 1:
                raise InvalidRequest(f"The request names the topic {topic.name} more than once.")
            records += _grow(view, topic, candidates, directory_id)
        except KafkaError as error:
            results[topic.name] = error
        else:
            results[topic.name] = None
    return Decision(records, results)


def _check_total_partitions(view: MetadataView, topics: Sequence[GrownTopic]) -> None:
    """Check the number of added partitions, ignoring unknown topics."""
    total = 0
    for requested in topics:
        topic = view.topic(requested.name)
        if topic is not None:
            total += max(requested.count - len(topic.partitions), 0)
    if total > MAX_PARTITIONS_PER_REQUEST:
        raise PolicyViolation("Excessively large number of additional partitions per request.")


def _grow(view: MetadataView, request: GrownTopic, candidates: Candidates, directory_id: bytes) -> list[MetadataRecord]:
    topic = view.topic(request.name)
    if topic is None:
        raise UnknownTopicOrPartition
    if topic.is_internal and view.is_clustered:
        raise InvalidPartitions(f"{topic.name} cannot grow: the brokers would disagree about each key's coordinator.")
    if MIRROR in topic.configs and not request.follows_source:
        raise refuse_write(topic.name)
    first = len(topic.partitions)
    if request.count < first:
        raise InvalidPartitions(
            f"The topic {request.name} currently has {first} partition(s); {request.count} would not be an increase."
        )
    if request.count == first:
        raise InvalidPartitions(f"Topic already has {first} partition(s).")
    return [
        partition_record(topic.topic_id, new_partition(first + number, brokers, directory_id, candidates.eligible))
        for number, brokers in enumerate(_assignments(topic, request, candidates))
    ]


def _assignments(topic: TopicImage, request: GrownTopic, candidates: Candidates) -> Sequence[Sequence[int]]:
    added = request.count - len(topic.partitions)
    replication_factor = len(target_replicas(topic.partitions[0]))
    if request.assignments is None:
        return place_replicas(added, min(replication_factor, len(candidates.usable)), candidates)
    if len(request.assignments) != added:
        raise InvalidReplicaAssignment(
            f"Attempted to add {added} additional partition(s), but only {len(request.assignments)} assignment(s) were "
            "specified."
        )
    for brokers in request.assignments:
        check_assignment(brokers, candidates, replication_factor)
    return request.assignments
