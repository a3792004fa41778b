"""AlterPartitionReassignments (KIP-455).

A single broker can only drop replicas on other brokers, which a directory from a larger cluster may list. In a
cluster any assignment is possible, since no data moves (see `leaders`).
"""

from collections.abc import Sequence
from typing import NamedTuple

from ottla.errors import (
    InvalidReplicaAssignment,
    InvalidReplicationFactor,
    KafkaError,
    NoReassignmentInProgress,
    UnknownTopicOrPartition,
)
from ottla.model import TopicId
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.image import MetadataView, PartitionImage
from ottla.server.broker.metadata.leaders import target_replicas, with_live_isr, with_target
from ottla.server.broker.metadata.partition_records import change_record
from ottla.server.broker.metadata.placement import Candidates, check_assignment, live_brokers
from ottla.server.broker.metadata.records import MetadataRecord, PartitionChangeRecord


class RequestedReassignment(NamedTuple):
    """A partition and its target replicas; None cancels an ongoing reassignment."""

    topic: str
    partition: int
    replicas: Sequence[int] | None


type ReassignmentResults = Sequence[KafkaError | None]


def decide_reassignments(
    view: MetadataView,
    reassignments: Sequence[RequestedReassignment],
    *,
    allow_replication_factor_change: bool,
    is_closed: bool = False,
) -> Decision[ReassignmentResults]:
    """Return the records and one result per reassignment, in order, None for success.

    `is_closed` means that all of this broker's log directories are cordoned.
    """
    candidates = Candidates.of(view, is_closed=is_closed)
    results: list[KafkaError | None] = []
    live = live_brokers(view)
    changes: dict[tuple[TopicId, int], list[MetadataRecord]] = {}  # the last one for each partition
    for requested in reassignments:
        try:
            topic_id, partition = _find(view, requested)
            if requested.replicas is None:
                target = _replicas_before(partition)
            else:
                check_assignment(requested.replicas, candidates, None)
                target = requested.replicas
            if not allow_replication_factor_change and len(target) != len(target_replicas(partition)):
                raise InvalidReplicationFactor("The request does not allow changing the replication factor.")
            changes[topic_id, partition.partition] = (
                [change_record(topic_id, partition, with_live_isr(with_target(partition, target), live))]
                if view.is_clustered
                else _reduce(topic_id, partition, target, view.node_id)
            )
        except KafkaError as error:
            results.append(error)
        else:
            results.append(None)
    return Decision([record for records in changes.values() for record in records], results)


def _find(view: MetadataView, requested: RequestedReassignment) -> tuple[TopicId, PartitionImage]:
    topic = view.topic(requested.topic)
    if topic is None:
        raise UnknownTopicOrPartition(f"There is no topic '{requested.topic}'.")
    partition = topic.find_partition(requested.partition)
    if partition is None:
        raise UnknownTopicOrPartition(f"There is no partition {requested.topic}-{requested.partition}.")
    return topic.topic_id, partition


def _replicas_before(partition: PartitionImage) -> Sequence[int]:
    """Return the replicas that a partition had before its ongoing reassignment."""
    if not partition.adding_replicas and not partition.removing_replicas:
        raise NoReassignmentInProgress
    return [node_id for node_id in partition.replicas if node_id not in partition.adding_replicas]


def _reduce(topic_id: TopicId, partition: PartitionImage, target: Sequence[int], node_id: int) -> list[MetadataRecord]:
    """Return the records that reduce the replicas to `target`, which must include this broker."""
    if tuple(target) == partition.replicas and not partition.adding_replicas and not partition.removing_replicas:
        return []
    if node_id not in target or not set(target) <= set(partition.replicas):
        raise InvalidReplicaAssignment("This broker has no replica, and no live broker can supply one.")
    where = dict(zip(partition.replicas, partition.directories, strict=False))
    return [
        PartitionChangeRecord(
            partition_id=partition.partition,
            topic_id=topic_id,
            replicas=list(target),
            isr=[other for other in partition.isr if other in target] or [node_id],
            directories=[where[other] for other in target] if len(where) == len(partition.replicas) else None,
            adding_replicas=[],
            removing_replicas=[],
        )
    ]
