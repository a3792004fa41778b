"""Replica placement for new partitions, and validation of manual assignments."""

from collections import Counter
from collections.abc import Container, Iterable, Sequence
from typing import NamedTuple, Self

from ottla.errors import InvalidReplicaAssignment, InvalidReplicationFactor
from ottla.server.broker.metadata.image import MetadataView, PartitionImage


def live_brokers(view: MetadataView) -> frozenset[int]:
    """Return the ids of the unfenced brokers."""
    return frozenset(one.node_id for one in view.brokers() if not one.is_fenced)


def eligible_brokers(view: MetadataView) -> frozenset[int]:
    """Return the ids of the brokers that may become leaders: those that are live and not stopping."""
    return frozenset(one.node_id for one in view.brokers() if not one.is_fenced and not one.in_controlled_shutdown)


def next_leader(partition: PartitionImage, eligible: Container[int]) -> int:
    """Return the partition's leader once a planned move, if any, is complete."""
    preferred = next(one for one in partition.replicas if one not in partition.removing_replicas)
    return preferred if preferred in eligible else partition.leader


def leader_counts(partitions: Iterable[PartitionImage], eligible: Container[int]) -> Counter[int]:
    """Count partitions by their `next_leader`."""
    return Counter(next_leader(partition, eligible) for partition in partitions)


class Candidates(NamedTuple):
    """The brokers that one decision can choose from."""

    usable: frozenset[int]
    """May be listed as replicas. In a cluster these include fenced brokers, as in Kafka."""
    eligible: frozenset[int]
    closed: frozenset[int]
    """Take no new replicas, because their log directories are cordoned."""
    load: Counter[int] | None
    """The partitions led by each broker of a cluster, including those placed by this decision."""

    @classmethod
    def of(cls, view: MetadataView, *, is_closed: bool) -> Self:
        """Return the cluster's candidates. `is_closed` refers to this broker; it is unknown for others."""
        closed = frozenset({view.node_id} if is_closed else ())
        if not view.is_clustered:
            return cls(live_brokers(view), live_brokers(view), closed, None)
        eligible = eligible_brokers(view)
        load = leader_counts((one for topic in view.topics() for one in topic.partitions), eligible)
        return cls(frozenset(one.node_id for one in view.brokers()), eligible, closed, load)


def check_assignment(brokers: Sequence[int], candidates: Candidates, replication_factor: int | None) -> None:
    """Raise `InvalidReplicaAssignment` unless `brokers` can be the replicas of one partition.

    `replication_factor` is that of the topic's other partitions, None for the first.
    """
    if not brokers:
        raise InvalidReplicaAssignment("A partition's assignment names no broker.")
    if len(set(brokers)) != len(brokers):
        raise InvalidReplicaAssignment(f"A partition's assignment names a broker twice: {list(brokers)}.")
    unknown = [broker for broker in brokers if broker not in candidates.usable]
    if unknown:
        raise InvalidReplicaAssignment(
            f"The manual partition assignment includes broker {unknown[0]}, but no such broker is registered."
        )
    if candidates.eligible.isdisjoint(brokers):
        raise InvalidReplicaAssignment(f"All brokers of the assignment {list(brokers)} are fenced or stopping.")
    closed = [broker for broker in brokers if broker in candidates.closed]
    if closed:
        raise InvalidReplicaAssignment(
            f"The manual partition assignment includes broker {closed[0]}, but all its log directories are cordoned."
        )
    if replication_factor is not None and len(brokers) != replication_factor:
        raise InvalidReplicaAssignment(
            f"A partition's assignment has {len(brokers)} replicas where the others have {replication_factor}."
        )


def place_replicas(count: int, replication_factor: int, candidates: Candidates) -> list[Sequence[int]]:
    """Return the replicas of `count` new partitions. Raises `InvalidReplicationFactor` if there are too few brokers.

    In a cluster the brokers take turns as leaders, starting with the least loaded one.
    """
    brokers, load = candidates.usable - candidates.closed, candidates.load
    if brokers.isdisjoint(candidates.eligible):
        raise InvalidReplicationFactor("All brokers are currently fenced, or have all their log directories cordoned.")
    if replication_factor > len(brokers):
        raise InvalidReplicationFactor(
            f"Unable to replicate the partition {replication_factor} time(s): The target replication factor of "
            f"{replication_factor} cannot be reached because only {len(brokers)} broker(s) are registered or some "
            "brokers have all their log directories cordoned."
        )
    if load is None:
        return [sorted(brokers)[:replication_factor]] * count
    ring = sorted(brokers & candidates.eligible, key=lambda one: (load[one], one))
    spare = sorted(brokers - candidates.eligible)
    rotations = [(*ring[first:], *ring[:first], *spare)[:replication_factor] for first in range(len(ring))]
    placed: list[Sequence[int]] = [rotations[number % len(ring)] for number in range(count)]
    load.update(replicas[0] for replicas in placed)
    return placed


def new_partition(
    partition: int, replicas: Sequence[int], directory_id: bytes, eligible: Container[int] | None = None
) -> PartitionImage:
    """Return a new partition with both epochs at 0. Its `eligible` replicas are in sync, and the first one leads."""
    isr = tuple(one for one in replicas if eligible is None or one in eligible)
    return PartitionImage(
        partition=partition,
        leader=isr[0],
        leader_epoch=0,
        partition_epoch=0,
        replicas=tuple(replicas),
        isr=isr,
        directories=(directory_id,) * len(replicas),
    )
