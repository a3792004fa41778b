"""Client state of an incremental fetch session (KIP-227), in which requests name only changed partitions."""

from typing import Final, NamedTuple

from ottla.common.protocol.flat.fetch import new_fetch_partition, new_fetch_topic
from ottla.common.protocol.messages.fetch import FetchTopic, ForgottenTopic
from ottla.model import TopicId, TopicPartition

TOPIC_IDS_FROM: Final = 13
"""The first version of Fetch that names topics by id (KIP-516)."""

FULL_EPOCH: Final = 0
"""The epoch of a full fetch, which creates a session."""

MAX_EPOCH: Final = 2**31 - 1


class FetchPosition(NamedTuple):
    """The fetch parameters of one partition."""

    topic_id: TopicId
    offset: int
    leader_epoch: int
    max_bytes: int


class SessionRequest:
    """The session part of a Fetch request. `forgotten` are partitions with the topic id they were named under."""

    __slots__ = ("forgotten", "positions", "session_epoch", "session_id")

    def __init__(self, session_id: int, session_epoch: int) -> None:
        self.session_id = session_id
        self.session_epoch = session_epoch
        self.positions: list[tuple[TopicPartition, FetchPosition]] = []
        self.forgotten: list[tuple[TopicPartition, TopicId]] = []


class FetchSessionHandler:
    """The partitions that one broker has cached for this consumer."""

    __slots__ = ("_epoch", "_id", "_known", "topic_names")

    def __init__(self) -> None:
        self._id = 0
        self._epoch = FULL_EPOCH
        self._known: dict[TopicPartition, FetchPosition] = {}
        self.topic_names: dict[TopicId, str] = {}
        """Of the topics that the session has named, for responses that have only ids."""

    def plan(self, wanted: dict[TopicPartition, FetchPosition]) -> SessionRequest:
        """Return the changes that make the session fetch exactly `wanted`."""
        known = self._known
        self._known = dict(wanted)
        if self._epoch == FULL_EPOCH:
            known, self.topic_names = {}, {}
        plan = SessionRequest(self._id, self._epoch)
        for partition, position in wanted.items():
            before = known.pop(partition, None)
            if before is not position and before != position:
                plan.positions.append((partition, position))
                self.topic_names[position.topic_id] = partition.topic
                if before is not None and before.topic_id != position.topic_id:
                    plan.forgotten.append((partition, before.topic_id))
        for partition, position in known.items():
            plan.forgotten.append((partition, position.topic_id))
        return plan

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
    """Build the `topics` field of a Fetch request. A topic may appear several times, to keep the plan's order."""
    topics: list[FetchTopic] = []
    for partition, position in plan.positions:
        if not topics or topics[-1].topic != partition.topic:
            topics.append(new_fetch_topic(topic=partition.topic, topic_id=position.topic_id, partitions=[]))
        topics[-1].partitions.append(
            new_fetch_partition(
                partition=partition.partition,
                current_leader_epoch=position.leader_epoch,
                fetch_offset=position.offset,
                partition_max_bytes=position.max_bytes,
            )
        )
    return topics


def forgotten_rows(plan: SessionRequest, *, by_name: bool = False) -> list[ForgottenTopic]:
    """Build the `forgotten_topics_data` field of a Fetch request.

    A request that identifies topics `by_name` must not forget a recreated one, or the broker would drop its successor.
    """
    kept = dict(plan.positions) if by_name else {}
    topics: dict[tuple[str, TopicId], ForgottenTopic] = {}
    for partition, topic_id in plan.forgotten:
        if partition in kept:
            continue
        topic = topics.setdefault(
            (partition.topic, topic_id), ForgottenTopic(topic=partition.topic, topic_id=topic_id, partitions=[])
        )
        topic.partitions.append(partition.partition)
    return list(topics.values())
