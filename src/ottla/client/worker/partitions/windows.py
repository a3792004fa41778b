"""The windows of a consumer's partitions: how far each is finished, and which are not read because they are full.

A partition's position runs ahead of the handlers. So commits and the application get `finished_offset` instead. At the
end the positions move back to those offsets, and later polls and commits need not know of the worker.
"""

import asyncio
from collections.abc import Collection, Iterable
from typing import NamedTuple

from ottla.client.consumer.fetch_collector import FetchCollector
from ottla.client.consumer.fetcher import Fetcher
from ottla.client.consumer.poller import Poller
from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.runtime.logs import client_logger
from ottla.client.worker.jobs import JobWindow
from ottla.client.worker.worker import Worker
from ottla.model import NO_OFFSET, TopicPartition

_log = client_logger(__name__)


class ConsumerParts(NamedTuple):
    """The internals of a consumer on which its worker builds."""

    poller: Poller
    subscription: Subscription
    collector: FetchCollector
    fetcher: Fetcher


class Windows:
    """Keeps a window for each assigned partition. A partition that is assigned again gets a new one."""

    def __init__(self, worker: Worker, parts: ConsumerParts) -> None:
        self.by_state: dict[PartitionState, JobWindow] = {}
        self.held: set[PartitionState] = set()
        """The partitions that are paused because their windows are full, and not by the application."""
        self.given_up: dict[TopicPartition, int] = {}
        """For each partition that this call no longer works on, the offset below which its records were finished."""
        self._worker = worker
        self._schedule = worker.schedule
        self._ledger = worker.schedule.ledger
        self._parts = parts
        self._has_warned_of_position = False

    def of(self, state: PartitionState) -> JobWindow:
        if state not in self.by_state:
            self.by_state[state] = self._schedule.open(state.partition)
        return self.by_state[state]

    def drop(self, states: Collection[PartitionState]) -> None:
        """Forget partitions that are about to leave the assignment."""
        self.given_up |= {state.partition: self.finished_offset(state) for state in states}
        windows = [self.by_state.pop(state) for state in states if state in self.by_state]
        self.held.intersection_update(self.by_state)
        self._worker.abandon(windows)
        for window in windows:
            self._schedule.discard(window)

    # ---- progress

    def finished_offset(self, state: PartitionState) -> int:
        """Return the offset below which all of a partition's records are finished."""
        window = self.by_state.get(state)
        return finished_offset(state, None if window is None else self._ledger.lowest_unfinished(window))

    def first_running(self, state: PartitionState, *, only_own: bool) -> int:
        """Return the offset of the first unfinished record if it is running, and otherwise `NO_OFFSET`.

        A program may commit the offset after this one record, although it is unfinished, as for at-most-once delivery.

        The record does not count if a truncation has moved the position back to its offset or below.
        With `only_own`, the record counts only if the caller is its handler, and that handler takes no batches.
        """
        window = self.by_state.get(state)
        job = None if window is None or window.is_abandoned else self._schedule.first_running(window)
        if job is None or (only_own and job is not self._worker.work_of_caller):
            return NO_OFFSET
        return job.record.offset if job.record.offset < state.position else NO_OFFSET

    def position(self, state: PartitionState) -> int:
        """Return `finished_offset` as the application's position, since it is safe to resume from there.

        Warn once if the caller is a handler whose own record is not below that offset. It may expect the offset after
        its record, which is what a loop over the consumer would get.
        """
        position, work = self.finished_offset(state), self._worker.work_of_caller
        own_jobs = () if work is None else work.jobs
        is_before_own = any(
            job.window.partition == state.partition and position <= job.record.offset for job in own_jobs
        )
        if is_before_own and not self._has_warned_of_position:
            self._has_warned_of_position = True
            _log.warning(
                "in a handler, the position of %s is that of the first unfinished record, so it does not include the "
                "handler's own; for the offset after that record, use record.offset + 1",
                state.partition,
            )
        return position

    def pending(self, state: PartitionState) -> tuple[int, float]:
        """Return the number of a partition's pending records, and the seconds since the oldest was read."""
        window = self.by_state.get(state)
        if window is None or (job := self._ledger.oldest(window)) is None:
            return 0, 0.0
        return self._ledger.count_pending(window), asyncio.get_running_loop().time() - job.intake.read_at

    def is_busy(self) -> bool:
        """Return whether records are left to do, apart from those of partitions that the application has paused."""
        is_pending = any(window.jobs and window.parked is None for window in self.by_state.values())
        return is_pending or bool(self.held) or self._schedule.active > 0

    # ---- full windows

    def hold(self, state: PartitionState) -> None:
        """Stop reading a partition."""
        self.held.add(state)
        state.is_paused = True
        self._parts.collector.park(state)
        self._parts.fetcher.on_drained()

    def release_those_with_room(self) -> None:
        self.release([state for state in self.held if (one := self.by_state[state]).is_open and not one.is_full])

    def release(self, states: Iterable[PartitionState]) -> None:
        """Go on reading partitions that are held."""
        for state in states:
            self.held.remove(state)
            state.is_paused = False
            self._parts.fetcher.kick_soon()

    def look_for_room(self) -> None:
        """Check whether the full windows have got room, because other partitions have released memory."""
        for state in self.held:
            self._ledger.recheck_room(self.by_state[state])
            self._worker.notify()

    # ---- the application's seeks and pauses

    def check_seek(self, states: Iterable[PartitionState]) -> None:
        """Raise `RuntimeError` if one of these partitions has pending records, which a seek might skip or repeat."""
        for state in states:
            if (window := self.by_state.get(state)) is not None and window.jobs:
                raise RuntimeError(
                    f"cannot seek while `process` works on records of {state.partition}; seek before it or in "
                    "on_assigned, and use on_error to retry or skip a record"
                )

    def pause(self, state: PartitionState, *, is_at_end: bool) -> None:
        """Keep a paused partition's pending records from starting, and do not resume it when its window has room.

        `is_at_end` means that `until_end` has paused it after reading its last record. Its pending records still run.
        """
        self.held.discard(state)
        if not is_at_end and (window := self.by_state.get(state)) is not None:
            self._schedule.pause(window)

    def resume(self, state: PartitionState) -> None:
        self.held.discard(state)
        if (window := self.by_state.get(state)) is not None:
            self._schedule.resume(window)
            self._worker.dispatch()


def finished_offset(state: PartitionState, lowest_unfinished: int | None) -> int:
    """Return the offset below which all of a partition's records are finished."""
    if lowest_unfinished is None:
        return state.position
    if lowest_unfinished == state.committed_record:  # its handler has committed past it; do not undo that commit
        lowest_unfinished += 1
    if not state.has_position:  # an offset reset is under way
        return lowest_unfinished
    return min(lowest_unfinished, state.position)  # a truncation may move the position back under running handlers
