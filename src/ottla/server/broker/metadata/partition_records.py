"""Conversions between partition records and partition images."""

from collections.abc import Sequence
from typing import Any, Final

from ottla.model import TopicId
from ottla.server.broker.metadata.image import NO_LEADER, PartitionImage
from ottla.server.broker.metadata.quorum import NO_DIRECTORY
from ottla.server.broker.metadata.records import PartitionChangeRecord, PartitionRecord

NO_LEADER_CHANGE: Final = -2
_NO_STATE_CHANGE: Final = -1


def startup_epoch_increment(partition: PartitionImage) -> int:
    """Return how much startup raises the partition's leader epoch.

    Kafka counts two changes, to no leader and back. After its clean shutdown the first is already in the log.
    """
    return 1 if partition.leader == NO_LEADER else 2


def changed_partition(partition: PartitionImage, record: PartitionChangeRecord) -> PartitionImage:
    """Apply a change record. Setting a leader, even the same one, raises the leader epoch."""

    def kept(new: Sequence[Any] | None, old: tuple[Any, ...]) -> tuple[Any, ...]:
        return old if new is None else tuple(new)

    names_leader = record.leader != NO_LEADER_CHANGE
    has_new_state = record.leader_recovery_state != _NO_STATE_CHANGE
    return PartitionImage(
        partition=partition.partition,
        leader=record.leader if names_leader else partition.leader,
        leader_epoch=partition.leader_epoch + (1 if names_leader else 0),
        partition_epoch=partition.partition_epoch + 1,
        replicas=kept(record.replicas, partition.replicas),
        isr=kept(record.isr, partition.isr),
        directories=kept(record.directories, partition.directories),
        removing_replicas=kept(record.removing_replicas, partition.removing_replicas),
        adding_replicas=kept(record.adding_replicas, partition.adding_replicas),
        eligible_leader_replicas=kept(record.eligible_leader_replicas, partition.eligible_leader_replicas),
        last_known_elr=kept(record.last_known_elr, partition.last_known_elr),
        leader_recovery_state=record.leader_recovery_state if has_new_state else partition.leader_recovery_state,
    )


def change_record(topic_id: TopicId, before: PartitionImage, after: PartitionImage) -> PartitionChangeRecord:
    """Return the record that changes a cluster partition's leader and replicas, which have no log directories."""

    def changed(old: tuple[int, ...], new: tuple[int, ...]) -> list[int] | None:
        return None if old == new else list(new)

    replicas = changed(before.replicas, after.replicas)
    return PartitionChangeRecord(
        partition_id=before.partition,
        topic_id=topic_id,
        leader=NO_LEADER_CHANGE if after.leader_epoch == before.leader_epoch else after.leader,
        isr=changed(before.isr, after.isr),
        replicas=replicas,
        directories=[NO_DIRECTORY] * len(replicas) if replicas and before.directories else None,
        adding_replicas=changed(before.adding_replicas, after.adding_replicas),
        removing_replicas=changed(before.removing_replicas, after.removing_replicas),
    )


def partition_record(topic_id: TopicId, partition: PartitionImage) -> PartitionRecord:
    """Return the record that creates this partition."""
    return PartitionRecord(
        partition_id=partition.partition,
        topic_id=topic_id,
        replicas=list(partition.replicas),
        isr=list(partition.isr),
        removing_replicas=list(partition.removing_replicas),
        adding_replicas=list(partition.adding_replicas),
        leader=partition.leader,
        leader_recovery_state=partition.leader_recovery_state,
        leader_epoch=partition.leader_epoch,
        partition_epoch=partition.partition_epoch,
        directories=list(partition.directories),
        eligible_leader_replicas=list(partition.eligible_leader_replicas) or None,
        last_known_elr=list(partition.last_known_elr) or None,
    )
