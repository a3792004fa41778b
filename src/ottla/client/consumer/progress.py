"""Tells how far the application has got in a partition, whether it polls or runs a worker.

A partition's state has one position: the offset of the next record to take from the fetch buffer.

* An application that polls takes the records itself, so that position is also its progress.
* A worker (`process` or `transform`) takes records long before its handlers have finished them. For example, it may
  have taken offsets 0 to 999 while the handler of offset 10 still runs. A program that stored the position 1,000 and
  resumed from it after a crash would lose record 10, so the application must see the position 10.

The consumer therefore asks its `ProgressTracker`, and need not know whether a worker is running. The tracker is a
`PollTracker`, except during a worker's call, when it is that worker's `PartitionSource`.
"""

from collections.abc import Collection, Container, Iterable, Mapping
from typing import Protocol

from ottla.client.consumer.subscription import PartitionState


class ProgressTracker(Protocol):
    """Knows a consumer's *pending* records: those that have been taken from the buffer, and cannot be committed yet."""

    @property
    def is_in_handler(self) -> bool:
        """Whether the caller is a handler of a worker."""

    @property
    def held(self) -> Container[PartitionState]:
        """The partitions that are paused because they have too many pending records, and not by the application."""

    def position(self, state: PartitionState) -> int:
        """Return the offset from which the application can resume without losing a record."""

    def pending(self, state: PartitionState) -> tuple[int, float]:
        """Return the number of a partition's pending records, and the seconds since the oldest was read."""

    def check_seek(self, states: Iterable[PartitionState]) -> None:
        """Raise `RuntimeError` if a seek in one of these partitions might skip or repeat pending records."""

    def pause(self, state: PartitionState) -> None:
        """Keep the pending records of a partition from starting, because the application has paused it."""

    def resume(self, state: PartitionState) -> None:
        """Let the pending records of a partition start again."""

    def drop(self, states: Collection[PartitionState]) -> None:
        """Forget partitions that are about to leave the assignment."""

    def problems(self) -> Mapping[str, str | None]:
        """Return a sentence, or None, for each kind of problem that keeps pending records from finishing."""


class PollTracker:
    """The `ProgressTracker` of an application that polls. Each record goes straight to it, so none is pending."""

    is_in_handler = False
    held = ()

    def position(self, state: PartitionState) -> int:
        return state.position

    def pending(self, state: PartitionState) -> tuple[int, float]:
        return 0, 0.0

    def check_seek(self, states: Iterable[PartitionState]) -> None:
        pass

    def pause(self, state: PartitionState) -> None:
        pass

    def resume(self, state: PartitionState) -> None:
        pass

    def drop(self, states: Collection[PartitionState]) -> None:
        pass

    def problems(self) -> Mapping[str, str | None]:
        return {}
