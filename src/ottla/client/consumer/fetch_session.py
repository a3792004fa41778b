"""Client state of an incremental fetch session (KIP-227), in which requests name only changed partitions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from ottla.model import TopicId, TopicPartition
from ottla.protocol.messages.fetch import FetchPartition, FetchTopic, ForgottenTopic

FULL_EPOCH: Final = 0
"""The epoch of a full fetch, which creates a session."""

MAX_EPOCH: Final = 2**31 - 1


class FetchPosition(NamedTuple):
    """The fetch parameters of one partition."""

    topic_id: TopicId
    offset: int
    leader_epoch: int
    max_bytes: int


class SessionRequest(NamedTuple):
    """The session part of a Fetch request. `forgotten` are partitions with the topic id they were named under."""

    session_id: int
    session_epoch: int
    positions: Sequence[tuple[TopicPartition, FetchPosition]]
    forgotten: Sequence[tuple[TopicPartition, TopicId]]


class FetchSessionHandler:
    """The partitions that one broker has cached for this consumer."""

    __slots__ = ("_epoch", "_id", "_known")

    def __init__(self) -> None:
        self._id = 0
        self._epoch = FULL_EPOCH
        self._known: dict[TopicPartition, FetchPosition] = {}

    def plan(self, wanted: Mapping[TopicPartition, FetchPosition]) -> SessionRequest:
        """Return the changes that make the session fetch exactly `wanted`."""
        known = self._known
        self._known = dict(wanted)
        if self._epoch == FULL_EPOCH:
            return SessionRequest(self._id, FULL_EPOCH, list(wanted.items()), ())
        changed = [(partition, position) for partition, position in wanted.items() if known.get(partition) != position]
        forgotten = [
            (partition, position.topic_id)
            for partition, position in known.items()
            if partition not in wanted or wanted[partition].topic_id != position.topic_id
        ]
        return SessionRequest(self._id, self._epoch, changed, forgotten)

    def accept(self, session_id: int) -> None:
        """Advance after a successful response. Id 0 means that the broker created no session."""
        if session_id == 0:
            self._id, self._epoch = 0, FULL_EPOCH
        elif self._epoch == FULL_EPOCH or session_id != self._id:
            self._id, self._epoch = session_id, 1
        else:
            self._epoch = 1 if self._epoch == MAX_EPOCH else self._epoch + 1

    def reset(self, *, is_forgotten: bool = False) -> None:
        """Make the next request a full fetch. `is_forgotten` means that the broker has evicted the session."""
        self._epoch = FULL_EPOCH
        if is_forgotten:
            self._id = 0


def topic_rows(plan: SessionRequest) -> list[FetchTopic]:
    """Build the `topics` field of a Fetch request."""
    topics: dict[str, FetchTopic] = {}
    for partition, position in plan.positions:
        topic = topics.get(partition.topic)
        if topic is None:
            topic = topics[partition.topic] = FetchTopic(
                topic=partition.topic, topic_id=position.topic_id, partitions=[]
            )
        topic.partitions.append(
            FetchPartition(
                partition=partition.partition,
                current_leader_epoch=position.leader_epoch,
                fetch_offset=position.offset,
                partition_max_bytes=position.max_bytes,
            )
        )
    return list(topics.values())


def forgotten_rows(plan: SessionRequest) -> list[ForgottenTopic]:
    """Build the `forgotten_topics_data` field of a Fetch request."""
    topics: dict[tuple[str, TopicId], ForgottenTopic] = {}
    for partition, topic_id in plan.forgotten:
        topic = topics.setdefault(
            (partition.topic, topic_id), ForgottenTopic(topic=partition.topic, topic_id=topic_id, partitions=[])
        )
        topic.partitions.append(partition.partition)
    return list(topics.values())
