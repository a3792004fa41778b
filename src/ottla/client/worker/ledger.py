"""Keeps each record from when it is read until the worker may forget it, and counts the memory that it takes. No I/O.

Handlers finish records in any order, but a committed offset says that *all* records before it are done. If offset 7
finishes while offset 5 still runs, a commit of 8 would lose record 5 in a crash. So each partition has a *window*: its
records in the order in which they were read. Records leave a window only at the front, and no commit passes a record
that is still in its window.

One slow record thus keeps all later ones in memory. A window that reaches its limit on records or bytes is *full*, and
the source stops reading that partition until the window has fallen below half of its limits.

What becomes of a finished record depends on how the worker completes it:

| Ledger | Used by | A finished record |
|---|---|---|
| `OffsetLedger` | `Consumer.process` | Leaves its window once all records before it are finished |
| `TransactionLedger` | `Consumer.transform` | Stays, with its outputs, until a transaction has committed it |
| `QueueLedger` | `ShareConsumer.process` | Leaves its window at once, and waits in `finished` to be accepted |

Handlers' threads finish records while the event loop reads the windows, so `lock` guards the ledger. The schedule uses
the same lock for its own state, so that a record stops running and becomes finished in one step. Only the schedule
adds, finishes and removes records, and it calls those methods with the lock held. The methods for the source and the
transactions take the lock themselves if they need it.
"""

import threading
from abc import abstractmethod
from collections import deque
from itertools import groupby, islice
from operator import attrgetter
from typing import Final

from ottla.client.consumer.finished_list import FinishedRun
from ottla.client.worker.jobs import OFFSET, TIMESTAMP, Job, JobWindow, size_of

_STATE_AND_EPOCH: Final = attrgetter("is_finished", "intake.leader_epoch")
_RESUME_FRACTION: Final = 0.5
"""A full window takes records again when it has fallen below this part of its limits."""


class Ledger:
    """The limits and totals of all windows of one worker. A subclass decides what becomes of a finished record.

    `max_records` is the limit of each window, and `max_bytes` is shared by all windows.
    """

    def __init__(self, max_records: int, max_bytes: int) -> None:
        self.lock = threading.Lock()
        self._max_records = max_records
        self.max_bytes = max_bytes
        self.partition_count = 1
        """How many partitions share `max_bytes`."""
        self.unfinished = 0
        """The number of unfinished records in all windows."""
        self._size = 0
        """The bytes of all records and outputs."""
        self.output_size = 0
        """The bytes of the outputs alone. Only `transform` has outputs."""

    # ---- called by the source, on the event loop

    def room(self, window: JobWindow) -> int:
        """Return how many more records the window may take."""
        return self._max_records - len(window.jobs)

    def recheck_room(self, window: JobWindow) -> None:
        """Note if a full window has got room because other partitions have released memory."""
        with self.lock:
            if window.is_full and self.may_resume_reading(window):
                window.is_full = False

    def oldest(self, window: JobWindow) -> Job | None:
        """Return the record at the front of a window, if it has any."""
        with self.lock:  # a thread could otherwise remove the last record between the test and the lookup
            return window.jobs[0] if window.jobs else None

    def lowest_unfinished(self, window: JobWindow) -> int | None:
        """Return the offset that no commit may pass, or None if the window holds back no commit."""
        with self.lock:
            return self.lowest_unfinished_locked(window)

    def count_pending(self, window: JobWindow) -> int:
        """Return the number of records that the worker's status shows as pending."""
        return window.unfinished

    # ---- called by the schedule, which holds the lock

    def add(self, window: JobWindow, jobs: list[Job]) -> bool:
        """Append jobs to a window, and finish those that have run before. Return whether to notify the source."""
        size = 0
        for job in jobs:
            size += job.size
        window.jobs.extend(jobs)
        window.size += size
        self._size += size
        window.unfinished += len(jobs)
        self.unfinished += len(jobs)
        must_notify = False
        if window.inheritance.runs or window.kept:  # only after a rebalance or a restart
            must_notify = self._finish_repeated(window, jobs)
        window.is_full = self._has_reached(window, 1.0)
        return must_notify

    def _finish_repeated(self, window: JobWindow, jobs: list[Job]) -> bool:
        """Finish the new jobs that were handled before this window was opened. Return whether to notify the source."""
        return False

    @abstractmethod
    def finish(self, job: Job) -> bool:
        """Mark a job as finished, and return whether to notify the source.

        Each subclass lowers the counts of unfinished records itself, which saves a call for every record.
        """

    def must_notify_of_failure(self) -> bool:
        """Return whether to notify the source when an attempt ends and leaves its record unfinished."""
        return False

    def remove_first(self, window: JobWindow, count: int) -> None:
        """Remove finished records from the front of a window, together with their outputs."""
        size = 0
        output_size = 0
        for _ in range(count):
            job = window.jobs.popleft()
            size += job.size
            output_size += job.output_size
        window.size -= size
        self._size -= size
        self._count_outputs(window, -output_size)
        if window.is_full and self.may_resume_reading(window):
            window.is_full = False

    def discard(self, window: JobWindow) -> None:
        """Remove all records of an abandoned window from the totals."""
        self.unfinished -= window.unfinished
        self._size -= window.size
        self.output_size -= window.output_size
        window.jobs.clear()

    def lowest_unfinished_locked(self, window: JobWindow) -> int | None:
        """Like `lowest_unfinished`, for a caller that holds the lock."""
        if not window.jobs:
            return None
        first = window.jobs[0]
        if first.number > window.last_before_jump:
            return first.record.offset
        # The position has jumped, as after a truncation, so the window may hold the offsets 10, 11, 4 and 5.
        return min(self._offsets_that_hold_back(window), default=None)

    def _offsets_that_hold_back(self, window: JobWindow) -> list[int]:
        """Return the offsets of all records that a commit must not pass."""
        return [job.record.offset for job in window.jobs if not job.is_finished]

    def may_resume_reading(self, window: JobWindow) -> bool:
        """Return whether a full window has fallen far enough below its limits to take records again."""
        return not self._has_reached(window, _RESUME_FRACTION)

    def must_defer(self, job: Job) -> bool:
        """Return whether a job may not start, because uncommitted outputs fill the memory limit.

        The window's oldest record is exempt. The commit that frees the memory waits for that record.
        """
        if self.output_size < self.max_bytes:
            return False
        window = job.window
        has_used_its_share = window.output_size * self.partition_count >= self.max_bytes
        return has_used_its_share and job is not window.jobs[0]

    def _has_reached(self, window: JobWindow, fraction: float) -> bool:
        """Return whether a window has reached this fraction of its limit on records or on bytes.

        A partition may use more than its share of the bytes while the others leave theirs unused.
        """
        if len(window.jobs) >= self._max_records * fraction:
            return True
        max_bytes = self.max_bytes * fraction
        return self._size >= max_bytes and window.size * self.partition_count >= max_bytes

    def _count_outputs(self, window: JobWindow, size: int) -> None:
        """Add bytes of outputs to the memory in use, or subtract them if `size` is negative."""
        window.output_size += size
        window.size += size
        self.output_size += size
        self._size += size


class OffsetLedger(Ledger):
    """For a worker that commits offsets. The first record of a window is always unfinished."""

    def finish(self, job: Job) -> bool:
        window = job.window
        job.is_finished = True
        window.unfinished -= 1
        self.unfinished -= 1

        jobs = window.jobs
        while jobs and jobs[0].is_finished:
            size = jobs.popleft().size
            window.size -= size
            self._size -= size
        return False  # the next commit asks for `progress`

    def _finish_repeated(self, window: JobWindow, jobs: list[Job]) -> bool:
        """Finish the records that the partition's previous owner has listed as finished in its last commit."""
        inheritance = window.inheritance
        for job in jobs:
            if inheritance.claim(job.fields[OFFSET], job.intake.leader_epoch, job.fields[TIMESTAMP]):
                self.finish(job)
        return False

    def progress(self, window: JobWindow, position: int) -> tuple[int | None, list[FinishedRun]]:
        """Return the lowest unfinished offset, and the finished records after it.

        A commit stores the list relative to the offset, so both are read under one lock. Otherwise a thread could
        finish the first record in between, and the list would belong to another offset.
        """
        with self.lock:
            jobs = window.jobs
            offset = self.lowest_unfinished_locked(window)
            if jobs and jobs[0].number <= window.last_before_jump:
                return offset, []  # the offsets may be out of order, and one offset may name two records
            runs: list[FinishedRun] = []
            for (is_finished, leader_epoch), group in groupby(jobs, _STATE_AND_EPOCH):
                if leader_epoch < 0:  # an old record format, in which the next owner could not recognize a record
                    return offset, runs
                if is_finished:
                    records = [job.record for job in group]
                    newest_ms = max(record.timestamp_ms for record in records)
                    runs.append(FinishedRun(records[0].offset, records[-1].offset + 1, leader_epoch, newest_ms))
            return offset, runs + window.inheritance.after(position)


class TransactionLedger(Ledger):
    """For a *stage*: a worker that commits its records' outputs and offsets in transactions.

    A transaction can abort, so a finished record holds back the commit like an unfinished one, until
    `Schedule.release` removes it.
    """

    def __init__(self, max_records: int, max_bytes: int) -> None:
        super().__init__(max_records, max_bytes)
        self._is_stage_waiting = False
        """Whether to notify the source when there is a record to commit."""

    def finish(self, job: Job) -> bool:
        window = job.window
        job.is_finished = True
        window.unfinished -= 1
        self.unfinished -= 1

        size = 0
        for output in job.outputs:
            size += size_of(output.key, output.value, output.headers)
        job.output_size = size
        self._count_outputs(window, size)
        if self._size >= self.max_bytes and self._has_reached(window, 1.0):
            window.is_full = True

        if self._is_stage_waiting and window.jobs[0].is_finished:
            self._is_stage_waiting = False
            return True
        return False

    def _finish_repeated(self, window: JobWindow, jobs: list[Job]) -> bool:
        """Finish the records whose outputs this worker has kept through a rebalance."""
        must_notify = False
        for job in jobs:
            if not window.kept:
                break
            earlier = window.kept.pop(job.record.offset, None)
            if earlier is None:
                continue
            if earlier.fields != job.fields:
                # Another record now has this offset, as after a truncation, so no kept output can be trusted.
                window.kept.clear()
                break
            job.outputs = earlier.outputs
            job.log_letter = earlier.log_letter
            if self.finish(job):
                must_notify = True
        return must_notify

    def _offsets_that_hold_back(self, window: JobWindow) -> list[int]:
        return [job.record.offset for job in window.jobs]

    def count_pending(self, window: JobWindow) -> int:
        return len(window.jobs)

    # ---- called by the transactions, on the event loop

    def notify_when_finished(self) -> None:
        """Have the source notified once, when the first record of any window has finished.

        Call this before `finished_run`. In the other order, a thread could finish a record between the two calls, and
        the stage would neither see that record nor be woken for it.
        """
        self._is_stage_waiting = True

    def finished_run(self, window: JobWindow, limit: int) -> tuple[list[Job], int | None]:
        """Return up to `limit` finished records from the front, and the lowest offset of the others, if any."""
        with self.lock:
            run: list[Job] = []
            for job in window.jobs:
                if job.is_finished and len(run) != limit:
                    run.append(job)
                elif job.number > window.last_before_jump:
                    return run, job.record.offset
                else:  # the position has jumped since this record was read, so a later one may have a lower offset
                    others = islice(window.jobs, len(run), None)
                    return run, min(other.record.offset for other in others)
            return run, None

    def finished_by_offset(self, window: JobWindow) -> dict[int, Job]:
        """Return the records that are finished and not committed, to keep their outputs through a rebalance."""
        with self.lock:
            finished = {job.record.offset: job for job in window.jobs if job.is_finished}
            return window.kept | finished

    def reopen(self, job: Job) -> None:
        """Make a window's first record unfinished again, without its outputs, so that `Schedule.retry` can run it."""
        with self.lock:
            self._count_outputs(job.window, -job.output_size)
            job.outputs = ()
            job.output_size = 0
            job.log_letter = None
            if job.lane is not None:  # its lane has gone on without it, so it reserves the lane instead
                job.window.reserved_lane, job.lane = job.lane, None
            job.is_finished = False
            job.window.unfinished += 1
            self.unfinished += 1


class QueueLedger(Ledger):
    """For a worker that accepts each job of a queue by itself. Each job has a window of its own.

    The source fetches a job for each free handler, so it is notified whenever an attempt ends.
    """

    def __init__(self, max_records: int, max_bytes: int) -> None:
        super().__init__(max_records, max_bytes)
        self.finished: deque[Job] = deque()
        """The jobs that the source has yet to accept. It takes them from the left without the lock, as deques allow."""

    def finish(self, job: Job) -> bool:
        window = job.window
        job.is_finished = True
        window.unfinished -= 1
        self.unfinished -= 1

        window.jobs.clear()
        window.size -= job.size
        self._size -= job.size
        self.finished.append(job)
        return True

    def must_notify_of_failure(self) -> bool:
        return True
