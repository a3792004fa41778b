"""ElectLeaders (KIP-183, KIP-460). A single broker leads all its replicas, so an election changes nothing."""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum

from ottla.broker.metadata.image import NO_LEADER, MetadataView
from ottla.errors import (
    ElectionNotNeeded,
    EligibleLeadersNotAvailable,
    InvalidRequest,
    KafkaError,
    PreferredLeaderNotAvailable,
    UnknownTopicOrPartition,
)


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


def decide_election(view: MetadataView, election: ElectionType, topic: str, partition: int) -> KafkaError:
    """Return why no new leader is elected for a partition."""
    image = view.topic(topic)
    found = None if image is None else image.find_partition(partition)
    if image is None:
        return UnknownTopicOrPartition(f"No such topic as {topic}")
    if found is None:
        return UnknownTopicOrPartition(f"No such partition as {topic}-{partition}")
    if election is ElectionType.UNCLEAN:
        return EligibleLeadersNotAvailable() if found.leader == NO_LEADER else ElectionNotNeeded()
    return ElectionNotNeeded() if found.leader == found.replicas[0] else PreferredLeaderNotAvailable()


def elections_needed(view: MetadataView, election: ElectionType) -> Iterable[tuple[str, list[tuple[int, KafkaError]]]]:
    """Yield every topic with the partitions that need a new leader but cannot get one."""
    for topic in view.topics():
        outcomes = [
            (one.partition, decide_election(view, election, topic.name, one.partition)) for one in topic.partitions
        ]
        yield topic.name, [row for row in outcomes if not isinstance(row[1], ElectionNotNeeded)]
