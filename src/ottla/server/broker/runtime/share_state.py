"""The stored state of a share partition, and the calls that read and change it."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping, Sequence
from enum import Enum
from operator import attrgetter
from typing import Final, NamedTuple

from ottla.common.records.hashing import share_partition_key
from ottla.model import TopicId, format_uuid

UNSET: Final = -1

# Delivery states, as stored.
AVAILABLE: Final = 0
ACQUIRED: Final = 1
ACKNOWLEDGED: Final = 2
ARCHIVING: Final = 3
"""Waiting to be written to the dead letter topic."""
ARCHIVED: Final = 4

_FIRST: Final = attrgetter("first_offset")
_LAST: Final = attrgetter("last_offset")


class ShareKey(NamedTuple):
    """A share partition: one group's view of one partition."""

    group_id: str
    topic_id: TopicId
    partition: int

    @property
    def coordinator_key(self) -> str:
        return share_partition_key(self.group_id, format_uuid(self.topic_id), self.partition)


class StateRun(NamedTuple):
    """Consecutive offsets with the same state, which Kafka calls a state batch."""

    first_offset: int
    last_offset: int
    delivery_state: int
    delivery_count: int


class ShareState(NamedTuple):
    """A share partition's state, or a change to it. All records below `start_offset` are finished.

    The group coordinator fences with `state_epoch`, and the partition's leader with `leader_epoch`.
    """

    state_epoch: int = UNSET
    leader_epoch: int = UNSET
    start_offset: int = UNSET
    delivery_complete_count: int = UNSET
    """The number of finished records above `start_offset`."""
    runs: Sequence[StateRun] = ()

    @classmethod
    def of(cls, numbers: Mapping[str, int], runs: Iterable[Iterable[int]]) -> ShareState:
        return cls(runs=[StateRun(*run) for run in runs], **numbers)


class StateOperation(Enum):
    """The values are the API keys."""

    INITIALIZE = 83
    READ = 84
    WRITE = 85
    DELETE = 86
    SUMMARIZE = 87


class StateCall(NamedTuple):
    """One partition of a request to the share coordinator. `state` has the fields that the request carries."""

    operation: StateOperation
    key: ShareKey
    state: ShareState = ShareState()


def merge_runs(stored: Sequence[StateRun], changes: Iterable[StateRun], start_offset: int) -> list[StateRun]:
    """Apply changes to ordered, disjoint runs, and drop what lies below `start_offset`.

    The higher delivery count wins, then the higher state, so repeated and reordered writes have the same result.
    """
    runs = list(stored)
    for change in changes:
        if change.last_offset >= max(start_offset, change.first_offset):
            low = bisect_left(runs, change.first_offset - 1, key=_LAST)
            high = bisect_right(runs, change.last_offset + 1, key=_FIRST)
            runs[low:high] = _overlay(runs[low:high], change)
    del runs[: bisect_left(runs, start_offset, key=_LAST)]
    if runs and runs[0].first_offset < start_offset:
        runs[0] = runs[0]._replace(first_offset=start_offset)
    return runs


def _overlay(touched: Sequence[StateRun], change: StateRun) -> list[StateRun]:
    merged: list[StateRun] = []
    first, last, state, count = change
    for old_first, old_last, old_state, old_count in touched:
        if (old_count, old_state) > (count, state):
            append_run(merged, first, old_first - 1, state, count)
            append_run(merged, old_first, old_last, old_state, old_count)
        else:
            append_run(merged, old_first, first - 1, old_state, old_count)
            append_run(merged, first, min(last, old_last), state, count)
            append_run(merged, last + 1, old_last, old_state, old_count)
        first = old_last + 1
    append_run(merged, first, last, state, count)
    return merged


def append_run(runs: list[StateRun], first: int, last: int, state: int, count: int) -> None:
    """Append a run unless it is empty, extending the previous one if possible."""
    if first <= last:
        if runs and runs[-1][1:] == (first - 1, state, count):
            first = runs.pop().first_offset
        runs.append(StateRun(first, last, state, count))
