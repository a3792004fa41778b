"""The assigned partitions, their positions and the offset reset policy. No I/O.

`fetch_offset`, the next offset to request, runs ahead of `position`, the next offset to return. A seek sets both and
increments `seek_count`, which invalidates earlier responses. `reset_timestamp_ms` marks a pending offset lookup.
`position_epoch` is the leader epoch of the last consumed record; `leader_epoch` is the epoch in which the position was
last validated.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from ottla.client.arguments import Partitions, flatten_partitions
from ottla.client.errors import NotAssigned
from ottla.lag import partition_lag
from ottla.model import NO_LEADER_EPOCH, NO_OFFSET, ZERO_TOPIC_ID, TopicId, TopicPartition


class PartitionState:
    """One assigned partition. Watermarks are -1 until the first response."""

    __slots__ = (
        "buffered_bytes",
        "failing_since",
        "failures",
        "fetch_offset",
        "high_watermark",
        "initial_offset",
        "is_paused",
        "is_pinned",
        "last_stable_offset",
        "leader_epoch",
        "log_start_offset",
        "partition",
        "position",
        "position_epoch",
        "preferred_replica",
        "preferred_until",
        "reset_timestamp_ms",
        "retry_at",
        "seek_count",
        "topic_id",
    )

    def __init__(self, partition: TopicPartition) -> None:
        self.partition = partition
        self.topic_id: TopicId = ZERO_TOPIC_ID
        """The topic that the position belongs to, once known. One that is recreated under its name has another id."""
        self.is_pinned = False
        """Whether a group has assigned this very topic. It assigns a recreated one again, perhaps to another member."""
        self.position = NO_OFFSET
        self.fetch_offset = NO_OFFSET
        self.reset_timestamp_ms: int | None = None
        self.initial_offset: int | None = None
        """The first position after the partition was assigned."""
        self.seek_count = 0
        self.is_paused = False
        self.leader_epoch = NO_LEADER_EPOCH
        self.position_epoch = NO_LEADER_EPOCH
        self.preferred_replica: int | None = None
        """The follower to read from (KIP-392) until the loop time `preferred_until`."""
        self.preferred_until = 0.0
        self.high_watermark = -1
        self.last_stable_offset = -1
        self.log_start_offset = -1
        self.buffered_bytes = 0
        self.failures = 0
        """Consecutive failures since the loop time `failing_since`."""
        self.failing_since = 0.0
        self.retry_at = 0.0

    def seek(self, offset: int, leader_epoch: int = NO_LEADER_EPOCH) -> None:
        """Set the position and invalidate fetched data. `leader_epoch` is that of the preceding record."""
        self.position = self.fetch_offset = offset
        if self.initial_offset is None and offset != NO_OFFSET:
            self.initial_offset = offset
        self.position_epoch = leader_epoch
        self.leader_epoch = NO_LEADER_EPOCH
        self.reset_timestamp_ms = None
        self.seek_count += 1
        self.buffered_bytes = 0
        self.failures = 0
        self.retry_at = 0.0

    def seek_to_time(self, timestamp_ms: int) -> None:
        """Clear the position until the leader has resolved this timestamp."""
        self.seek(NO_OFFSET)
        self.reset_timestamp_ms = timestamp_ms

    @property
    def has_position(self) -> bool:
        return self.position != NO_OFFSET

    @property
    def is_drained(self) -> bool:
        """True when the application has everything that was fetched."""
        return self.position == self.fetch_offset

    def must_validate(self, leader_epoch: int) -> bool:
        """Return whether the position must be validated with the current leader (KIP-320)."""
        return self.position_epoch >= 0 and leader_epoch >= 0 and self.leader_epoch != leader_epoch

    def forget_replica(self) -> bool:
        """Read from the leader again. Return whether a follower was in use."""
        had_one, self.preferred_replica = self.preferred_replica is not None, None
        return had_one

    @property
    def lag(self) -> int | None:
        """Records between the position and the high watermark; never negative, None while either is unknown.

        Counted from the log's start when retention overtook the position.
        """
        if not self.has_position or self.high_watermark < 0:
            return None
        return partition_lag(self.position, self.log_start_offset, self.high_watermark)

    @property
    def stable_lag(self) -> int | None:
        """Like `lag`, but up to the last stable offset if the broker reports one."""
        if not self.has_position or self.last_stable_offset < 0:
            return self.lag
        return partition_lag(self.position, self.log_start_offset, self.last_stable_offset)


class Subscription:
    """The assigned partitions, in the order given."""

    __slots__ = ("_states",)

    def __init__(self) -> None:
        self._states: dict[TopicPartition, PartitionState] = {}

    @property
    def states(self) -> Mapping[TopicPartition, PartitionState]:
        return self._states

    def assign(self, partitions: Iterable[TopicPartition]) -> Sequence[PartitionState]:
        """Replace the assignment, keeping existing positions. Return the new partitions."""
        old = self._states
        self._states = {partition: old.get(partition) or PartitionState(partition) for partition in partitions}
        for partition in old.keys() - self._states.keys():
            old[partition].seek(NO_OFFSET)  # invalidates buffered and in-flight fetches
        return [state for partition, state in self._states.items() if partition not in old]

    def state(self, partition: TopicPartition) -> PartitionState:
        """Raises `NotAssigned`."""
        try:
            return self._states[partition]
        except KeyError:
            raise NotAssigned(f"{partition} is not assigned to this consumer") from None

    def chosen(self, partitions: Sequence[Partitions]) -> list[PartitionState]:
        """Return the states of these partitions, or of all without an argument. Raises `NotAssigned`."""
        named = flatten_partitions(partitions)
        return [self.state(partition) for partition in named] if partitions else list(self._states.values())

    def without_position(self) -> list[PartitionState]:
        return [state for state in self._states.values() if state.reset_timestamp_ms is not None]
