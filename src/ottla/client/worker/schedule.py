"""Decides which record `Consumer.process` starts next, and how far each partition is finished. No I/O.

Records that must run in order form a *lane*: those with one key, or all of a partition. Only the first record of a lane
is ready, and the ready record that was read first starts first. So one worker handles records in the order of the log.
Retries take turns with those records. They are older, so a few that keep failing could otherwise occupy every worker.

For `transform`, a finished record stays in its window with its outputs, until a transaction releases it.

Worker threads call `take` and `end` themselves, since a trip to the event loop would cost more than a short handler.
A lock therefore guards the state. Signals never interrupt those threads, so the loop may wait for it.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterable
from heapq import heapify, heappop, heappush
from itertools import groupby, islice
from operator import attrgetter
from typing import Final

from ottla.client.consumer.finished_list import FinishedRun
from ottla.client.consumer.records import ConsumerRecord
from ottla.client.worker.jobs import Intake, Job, JobWindow, size_of
from ottla.model import TopicPartition

_RUN_KEY: Final = attrgetter("is_finished", "intake.leader_epoch")


class Schedule:
    """The pending records of one call of `process`.

    `notify` is called, on any thread, when the reader has something to do: read on, or stop waiting for handlers.
    No record starts while `is_owner` returns False.
    """

    def __init__(
        self,
        order: str,
        concurrency: int,
        max_records: int,
        max_bytes: int,
        notify: Callable[[], object],
        is_owner: Callable[[], bool],
        keeps_finished: bool = False,
    ) -> None:
        self._keeps_finished = keeps_finished
        self.concurrency = concurrency
        self.running: set[Job] = set()
        self.partitions = 1
        """How many partitions share `max_bytes`."""
        self._order = order
        self._max_records = max_records
        self.max_bytes = max_bytes
        self._notify = notify
        self._is_owner = is_owner
        self._lock = threading.Lock()
        self._ready: list[tuple[int, Job]] = []
        self._retries: deque[Job] = deque()
        self._was_retry = False
        self._count = self._unfinished = self._size = self._output_size = 0
        self._is_halted = False
        self._is_reader_waiting = self._is_stage_waiting = False

    @property
    def active(self) -> int:
        """The number of records that are running or could start."""
        return len(self.running) + (
            0 if self._is_halted or not self._is_owner() else len(self._ready) + len(self._retries)
        )

    # ---- called on the event loop

    def open(self, partition: TopicPartition) -> JobWindow:
        """Return a new window. If the partition was regained, its lanes wait for the handlers that still run."""
        window = JobWindow(partition)
        with self._lock:
            for job in self.running:
                if job.window.partition == partition:
                    window.lanes = job.window.lanes
        return window

    def wants_records(self) -> bool:
        """Return whether workers could run out of records. If not, `notify` is called when that changes."""
        with self._lock:
            self._is_reader_waiting = self._is_halted or not self._is_short()
            return not self._is_reader_waiting

    def _is_short(self) -> bool:
        if self._retries and not self._ready:
            return True
        return self._unfinished < 2 * self.concurrency or len(self.running) + len(self._ready) < self.concurrency

    def room(self, window: JobWindow) -> int:
        """Return how many more records the window may take."""
        return self._max_records - len(window.jobs)

    def add(self, window: JobWindow, records: Iterable[ConsumerRecord], intake: Intake) -> None:
        """Append raw records to a window, and note if that fills it. Those that it has inherited are finished."""
        lanes, by_key, lane = window.lanes, self._order == "key", True if self._order == "partition" else None
        inheritance = window.inheritance
        with self._lock:
            for record in records:
                self._count += 1
                job = Job(window, self._count, record, record.key if by_key else lane, intake)
                window.jobs.append(job)
                window.size += job.size
                self._size += job.size
                if inheritance.runs and inheritance.claim(record.offset, intake.leader_epoch, record.timestamp_ms):
                    job.is_finished = True
                    self._trim(window)
                    continue
                self._unfinished += 1
                window.unfinished += 1
                if job.lane is None or (last := lanes.get(job.lane)) is None:
                    heappush(self._ready, (job.number, job))
                else:
                    last.next = job
                if job.lane is not None:
                    lanes[job.lane] = job
            window.is_full = self._exceeds(window, 1)

    def note_jump(self, window: JobWindow) -> None:
        """Note that the next records do not follow the earlier ones, as after a truncation or an offset reset."""
        window.last_before_jump = self._count

    def _trim(self, window: JobWindow) -> None:
        jobs = window.jobs
        while jobs and jobs[0].is_finished:
            size = jobs.popleft().size
            window.size -= size
            self._size -= size

    def _exceeds(self, window: JobWindow, fraction: float) -> bool:
        """A partition may use more than its share of the bytes while the others leave them unused."""
        max_bytes = self.max_bytes * fraction
        is_large = self._size >= max_bytes and window.size * self.partitions >= max_bytes
        return is_large or len(window.jobs) >= self._max_records * fraction

    def recheck(self, window: JobWindow) -> None:
        """Note if a full window has got room because other partitions have released memory."""
        with self._lock:
            window.is_full = window.is_full and self._exceeds(window, 0.5)

    def progress(self, window: JobWindow, position: int) -> tuple[int | None, list[FinishedRun]]:
        """Return the lowest unfinished offset, and the finished records after it, both as of the same moment.

        While the window spans a jump, that offset need not be the oldest record's, and no records are listed.
        """
        with self._lock:
            jobs = window.jobs
            offset = self._lowest_unfinished(window)
            if jobs and jobs[0].number <= window.last_before_jump:
                return offset, []
            runs: list[FinishedRun] = []
            for (is_finished, leader_epoch), group in groupby(jobs, _RUN_KEY):
                if leader_epoch < 0:  # an old record format
                    return offset, runs
                if is_finished:
                    records = [job.record for job in group]
                    newest_ms = max(record.timestamp_ms for record in records)
                    runs.append(FinishedRun(records[0].offset, records[-1].offset + 1, leader_epoch, newest_ms))
            return offset, runs + window.inheritance.after(position)

    def lowest_unfinished(self, window: JobWindow) -> int | None:
        """Return the offset that `progress` returns, usually without visiting every record."""
        with self._lock:
            return self._lowest_unfinished(window)

    def _lowest_unfinished(self, window: JobWindow) -> int | None:
        """For `transform`, a record counts as unfinished until it is released."""
        jobs = window.jobs
        if jobs and jobs[0].number > window.last_before_jump:
            return jobs[0].record.offset
        return min((job.record.offset for job in jobs if self._keeps_finished or not job.is_finished), default=None)

    def count_pending(self, window: JobWindow) -> int:
        """For `transform`, a finished record is pending until it is released."""
        return len(window.jobs) if self._keeps_finished else window.unfinished

    def first_running(self, window: JobWindow) -> Job | None:
        """Return the lowest unfinished record, if it is running."""
        with self._lock:
            offset = self._lowest_unfinished(window)
            return next((job for job in self.running if job.window is window and job.record.offset == offset), None)

    def oldest(self, window: JobWindow) -> Job | None:
        with self._lock:
            return window.jobs[0] if window.jobs else None

    def running_in(self, windows: set[JobWindow]) -> list[Job]:
        """Return the running records of these windows, unless they are abandoned."""
        with self._lock:
            return [job for job in self.running if job.window in windows and not job.window.is_abandoned]

    def retry(self, job: Job) -> None:
        """Make a record ready again that `end` has left unfinished."""
        with self._lock:
            if job.window.is_open:
                self._retries.append(job)
                self._notify_if_short()

    def pause(self, window: JobWindow) -> None:
        with self._lock:
            window.parked = window.parked or []

    def resume(self, window: JobWindow) -> None:
        with self._lock:
            for job in window.parked or ():
                heappush(self._ready, (job.number, job))
            window.parked = None

    def close(self, windows: Iterable[JobWindow]) -> None:
        """Start no further record of these windows. Only their running records stay in the lanes."""
        with self._lock:
            closed = [window for window in windows if window.is_open]
            for window in closed:
                window.is_open, window.parked = False, None
                window.lanes.clear()
                window.deferred.clear()
            partitions = {window.partition for window in closed}
            for job in self.running:
                if job.window.partition in partitions and job.lane is not None:
                    job.window.lanes[job.lane], job.next = job, None
            self._ready = [entry for entry in self._ready if entry[1].window.is_open]
            heapify(self._ready)
            self._retries = deque(job for job in self._retries if job.window.is_open)

    def abandon(self, windows: set[JobWindow]) -> list[Job]:
        """Close windows, and return their running records, which can no longer finish."""
        self.close(windows)
        jobs = self.running_in(windows)
        for window in windows:
            window.is_abandoned = True
        return jobs

    def discard(self, window: JobWindow) -> None:
        """Release the memory of an abandoned window."""
        with self._lock:
            self._unfinished -= window.unfinished
            self._size -= window.size
            self._output_size -= window.output_size
            window.jobs.clear()

    # ---- called by the transactions of `transform`

    def notify_when_finished(self) -> None:
        """Have `notify` called once when the first record of any window has finished."""
        self._is_stage_waiting = True

    def finished_run(self, window: JobWindow, limit: int) -> tuple[list[Job], int | None]:
        """Return up to `limit` finished records from the front, and the lowest offset of the others, if any."""
        with self._lock:
            run: list[Job] = []
            for job in window.jobs:
                if not job.is_finished or len(run) == limit:
                    if job.number > window.last_before_jump:
                        return run, job.record.offset
                    return run, min(later.record.offset for later in islice(window.jobs, len(run), None))
                run.append(job)
            return run, None

    def release(self, window: JobWindow, count: int) -> None:
        """Remove the first records of a window, which a transaction has committed."""
        with self._lock:
            size = output_size = 0
            for _ in range(count):
                job = window.jobs.popleft()
                size += job.size
                output_size += job.output_size
            window.size -= size
            self._size -= size
            self._count_outputs(window, -output_size)
            window.is_full = window.is_full and self._exceeds(window, 0.5)
            self._resume_deferred(window)

    def reopen(self, job: Job) -> None:
        """Make a window's first record unfinished again, without its outputs, so that `retry` can run it."""
        with self._lock:
            self._count_outputs(job.window, -job.output_size)
            job.outputs, job.output_size, job.is_dead_letter = (), 0, False
            job.is_finished, job.lane = False, None  # its lane has gone on without it
            self._unfinished += 1
            job.window.unfinished += 1

    def _count_outputs(self, window: JobWindow, size: int) -> None:
        window.output_size += size
        window.size += size
        self._output_size += size
        self._size += size

    def _keep(self, job: Job) -> None:
        """Count the outputs of a record that has just finished."""
        window, size = job.window, 0
        for record in job.outputs:
            size += size_of(record.key, record.value, record.headers)
        job.output_size = size
        self._count_outputs(window, size)
        if self._size >= self.max_bytes and self._exceeds(window, 1):
            window.is_full = True
        if self._is_stage_waiting and window.jobs[0].is_finished:
            self._is_stage_waiting = False
            self._notify()

    def _must_defer(self, job: Job) -> bool:
        """Records that are read already may have far larger outputs. The first always starts, since all wait for it."""
        window = job.window
        return window.output_size * self.partitions >= self.max_bytes and job is not window.jobs[0]

    def _resume_deferred(self, window: JobWindow) -> None:
        while window.deferred:
            job = window.deferred.pop()
            heappush(self._ready, (job.number, job))

    # ---- called by workers

    def halt(self) -> None:
        """Start no further record."""
        self._is_halted = True

    def take(self) -> Job | None:
        """Return the next record to run, if any is ready."""
        with self._lock:
            while (self._ready or self._retries) and not self._is_halted and self._is_owner():
                self._was_retry = bool(self._retries) and not (self._was_retry and self._ready)
                job = self._retries.popleft() if self._was_retry else heappop(self._ready)[1]
                if job.window.parked is not None:
                    job.window.parked.append(job)
                elif self._output_size >= self.max_bytes and self._must_defer(job):
                    job.window.deferred.append(job)
                else:
                    job.attempts += 1
                    self.running.add(job)
                    return job
            self._notify_if_short()
            return None

    def end(self, job: Job, *, is_finished: bool) -> None:
        """Note that a record no longer runs. If it is unfinished, it goes on blocking its lane."""
        window = job.window
        with self._lock:
            self.running.remove(job)
            if is_finished or not window.is_open:  # the lane may go on in a later window of the partition
                if job.next is not None:
                    heappush(self._ready, (job.next.number, job.next))
                    job.next = None
                elif job.lane is not None:
                    del window.lanes[job.lane]
            if is_finished and not window.is_abandoned:
                job.is_finished = True
                self._unfinished -= 1
                window.unfinished -= 1
                if self._keeps_finished:
                    self._keep(job)
                else:
                    self._trim(window)
            if not window.is_open:
                self._notify()
            elif window.is_full and not self._exceeds(window, 0.5):
                window.is_full = False
                self._notify()
            self._notify_if_short()

    def _notify_if_short(self) -> None:
        if self._is_reader_waiting and self._is_short():
            self._is_reader_waiting = False
            self._notify()
