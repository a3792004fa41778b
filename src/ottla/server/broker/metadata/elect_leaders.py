"""ElectLeaders (KIP-183, KIP-460). An election changes nothing.

A single broker leads all its replicas, and in a cluster leaders hand over to the preferred replica by themselves.
"""

from collections.abc import Iterable
from enum import IntEnum

from ottla.errors import (
    ElectionNotNeeded,
    EligibleLeadersNotAvailable,
    InvalidRequest,
    KafkaError,
    PreferredLeaderNotAvailable,
    UnknownTopicOrPartition,
)
from ottla.server.broker.metadata.image import NO_LEADER, MetadataView
from ottla.server.broker.metadata.placement import eligible_brokers


class ElectionType(IntEnum):
    """The election type, by wire code."""

    PREFERRED = 0
    UNCLEAN = 1


def check_election_type(election_type: int) -> ElectionType:
    """Parse an election type. Raises `InvalidRequest`."""
    try:
        return ElectionType(election_type)
    except ValueError:
        raise InvalidRequest(f"Unknown election type {election_type}.") from None


def decide_election(view: MetadataView, election: ElectionType, topic: str, partition: int) -> KafkaError | None:
    """Return why no new leader is elected for a partition, or None if it is being handed over."""
    image = view.topic(topic)
    found = None if image is None else image.find_partition(partition)
    if image is None:
        return UnknownTopicOrPartition(f"No such topic as {topic}")
    if found is None:
        return UnknownTopicOrPartition(f"No such partition as {topic}-{partition}")
    if election is ElectionType.UNCLEAN:
        return EligibleLeadersNotAvailable() if found.leader == NO_LEADER else ElectionNotNeeded()
    if found.leader == found.replicas[0]:
        return ElectionNotNeeded()
    return None if view.is_clustered and found.replicas[0] in eligible_brokers(view) else PreferredLeaderNotAvailable()


def elections_needed(
    view: MetadataView, election: ElectionType
) -> Iterable[tuple[str, list[tuple[int, KafkaError | None]]]]:
    """Yield every topic with the partitions that need a new leader."""
    for topic in view.topics():
        outcomes = [
            (one.partition, decide_election(view, election, topic.name, one.partition)) for one in topic.partitions
        ]
        yield topic.name, [row for row in outcomes if not isinstance(row[1], ElectionNotNeeded)]
