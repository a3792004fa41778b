"""The assigned partitions, their positions and the offset reset policy. No I/O.

`fetch_offset`, the next offset to request, runs ahead of `position`, the next offset to return. A seek sets both and
increments `seek_count`, which invalidates earlier responses. `reset_timestamp_ms` marks a pending offset lookup.
`position_epoch` is the leader epoch of the last consumed record; `leader_epoch` is the epoch in which the position was
last validated.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from ottla.client.errors import NotAssigned
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, NO_LEADER_EPOCH, NO_OFFSET, TopicPartition

NO_RESET: Final = "none"
BY_DURATION: Final = "by_duration:"
WORDS: Final = {"earliest": EARLIEST_TIMESTAMP, "latest": LATEST_TIMESTAMP}

_DURATION: Final = re.compile(
    r"P(?=.)(?:(?P<days>\d+)D)?(?:T(?=.)(?:(?P<hours>\d+)H)?(?:(?P<minutes>\d+)M)?(?:(?P<seconds>\d+(?:\.\d{1,9})?)S)?)?",
    re.IGNORECASE,
)
_UNITS_MS: Final = {"days": 86_400_000, "hours": 3_600_000, "minutes": 60_000, "seconds": 1_000}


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
    )

    def __init__(self, partition: TopicPartition) -> None:
        self.partition = partition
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
        return max(0, self.high_watermark - max(self.position, self.log_start_offset))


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

    def chosen(self, partitions: Iterable[TopicPartition]) -> list[PartitionState]:
        """Return the states of these partitions, of all when none is named. Raises `NotAssigned`."""
        named = list(partitions)
        return [self.state(partition) for partition in named] if named else list(self._states.values())

    def without_position(self) -> list[PartitionState]:
        return [state for state in self._states.values() if state.reset_timestamp_ms is not None]


class OffsetReset:
    """A parsed auto.offset.reset policy: earliest, latest, none or by_duration (KIP-1106)."""

    __slots__ = ("_duration_ms", "_policy", "_wall_ms")

    def __init__(self, text: str, wall_ms: Callable[[], int]) -> None:
        """`wall_ms` returns Unix time in milliseconds. Raises `ValueError` for an invalid policy."""
        self._policy = text
        self._wall_ms = wall_ms
        self._duration_ms: int | None = None
        if text.startswith(BY_DURATION):
            self._duration_ms = parse_duration_ms(text.removeprefix(BY_DURATION))
        elif text not in WORDS and text != NO_RESET:
            raise ValueError(
                f"auto_offset_reset {text!r} is invalid; expected earliest, latest, none or by_duration:P7D"
            )

    def timestamp_ms(self) -> int | None:
        """Return the timestamp for ListOffsets, or None if the policy is `none`."""
        if self._duration_ms is not None:
            return max(0, self._wall_ms() - self._duration_ms)
        return WORDS.get(self._policy)


def parse_duration_ms(text: str) -> int:
    """Return the milliseconds of an ISO 8601 duration in days, hours, minutes and seconds. Raises `ValueError`."""
    found = _DURATION.fullmatch(text)
    if found is None:
        raise ValueError(f"{text!r} is not an ISO 8601 duration such as P7D, PT1H30M or P1DT0.5S")
    return round(sum(float(found[unit] or 0) * unit_ms for unit, unit_ms in _UNITS_MS.items()))
