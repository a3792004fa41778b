"""Decides which records a worker starts next, and how far each partition is finished. No I/O.

Records that must run in order form a *lane*: those with one key, or all of a partition. Only the first record of a lane
is ready, and the ready record that was read first starts first. So one handler gets records in the order of the log.
Retries take turns with those records. They are older, so a few that keep failing could otherwise occupy every handler.

A batch takes ready records together with those that follow them in their lanes. A lane stays blocked until its records
in that batch are finished, so no two running batches share one. A batch that is split or retried waits among the
retries. When its turn comes, it gives up the records that may not start then, which join later batches.

For `transform`, a finished record stays in its window with its outputs, until a transaction releases it.

The runner's threads call `take` and `end` themselves, since a trip to the loop would cost more than a short handler.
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
from ottla.client.consumer.records import RecordFields
from ottla.client.worker.jobs import KEY, OFFSET, TIMESTAMP, Batch, Intake, Job, JobWindow, Work, size_of
from ottla.model import TopicPartition

_RUN_KEY: Final = attrgetter("is_finished", "intake.leader_epoch")
_NUMBER: Final = attrgetter("number")


class Schedule:
    """The pending records of one call of `process`.

    `notify` is called, on any thread, when the reader has something to do: read on, or stop waiting for handlers.
    No record starts while `is_owner` returns False. With a `batch_size`, records start in batches.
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
        batch_size: int = 0,
        batch_wait_seconds: float = 0.0,
    ) -> None:
        self.batch_size = batch_size
        self._batch_wait_seconds = batch_wait_seconds
        self.capacity = concurrency * max(1, batch_size)
        """The most records that run at once."""
        self._finished: deque[Job] | None = None
        self._running_batches = 0
        self._now = 0.0
        """The loop time at which `next_due_at` was last called."""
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
        self._retries: deque[Work] = deque()
        self._was_retry = False
        self._count = self._unfinished = self._size = self._output_size = 0
        self._is_halted = False
        self._is_reader_waiting = self._is_stage_waiting = False

    @property
    def active(self) -> int:
        """The number of records or batches that are running or could start."""
        running = self._running_batches if self.batch_size else len(self.running)
        if self._is_halted or not self._is_owner():
            return running
        if not self.batch_size:
            return running + len(self._retries) + len(self._ready)
        with self._lock:
            most_batches = min(len(self._ready), self._unfinished // self.batch_size + 1)
            return running + len(self._retries) + (most_batches if self._is_batch_due() else 0)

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
        """Return whether the runner could run out of records. If not, `notify` is called when that changes."""
        with self._lock:
            self._is_reader_waiting = self._is_halted or not self._is_short()
            return not self._is_reader_waiting

    def _is_short(self) -> bool:
        if self._retries and not self._ready:
            return True
        if not self.batch_size:
            return self._unfinished < 2 * self.concurrency or len(self.running) + len(self._ready) < self.concurrency
        is_starving = self._running_batches < self.concurrency and not self._can_fill_batch()
        return is_starving or self._unfinished < 2 * self.capacity

    def next_due_at(self, now: float) -> float | None:
        """Note the loop time, and return the later one at which a batch must start although it is not full."""
        with self._lock:
            now = self._now = max(now, self._now)
            due_at = self._ready[0][1].intake.read_at + self._batch_wait_seconds if self._ready else now
            return due_at if due_at > now else None

    def room(self, window: JobWindow) -> int:
        """Return how many more records the window may take."""
        return self._max_records - len(window.jobs)

    def add(self, window: JobWindow, records: Iterable[RecordFields], intake: Intake) -> list[Job]:
        """Append raw records to a window, and note if that fills it. Those that it has inherited are finished."""
        added = []
        lanes, by_key, lane = window.lanes, self._order == "key", True if self._order == "partition" else None
        inheritance = window.inheritance
        with self._lock:
            for fields in records:
                self._count += 1
                job = Job(window, self._count, fields, fields[KEY] if by_key else lane, intake)
                added.append(job)
                window.jobs.append(job)
                window.size += job.size
                self._size += job.size
                if inheritance.runs and inheritance.claim(fields[OFFSET], intake.leader_epoch, fields[TIMESTAMP]):
                    job.is_finished = True
                    self._trim(window)
                    continue
                if window.kept and self._finish_with_kept_outputs(job):
                    continue
                self._unfinished += 1
                window.unfinished += 1
                if job.lane is not None and (last := lanes.get(job.lane)) is not None:
                    last.next, job.is_blocked = job, True
                elif self.batch_size and intake.is_suspect:
                    self._retries.append(Batch([job]))
                else:
                    heappush(self._ready, (job.number, job))
                if job.lane is not None:
                    lanes[job.lane] = job
            window.is_full = self._exceeds(window, 1)
        return added

    def _finish_with_kept_outputs(self, job: Job) -> bool:
        """If another record has replaced a kept one, as after a truncation, all later ones run again too."""
        kept = job.window.kept
        earlier = kept.pop(job.record.offset, None)
        if earlier is None:
            return False
        if earlier.fields != job.fields:
            kept.clear()
            return False
        job.outputs, job.is_dead_letter, job.is_finished = earlier.outputs, earlier.is_dead_letter, True
        self._keep(job)
        return True

    def finished_jobs(self, window: JobWindow) -> dict[int, Job]:
        """For `transform`, return the records that have outputs and are not committed, by offset."""
        with self._lock:
            return window.kept | {job.record.offset: job for job in window.jobs if job.is_finished}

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

    def retry(self, work: Work) -> None:
        """Make work ready again that `end` has left unfinished. Among batches, a single record joins a new one."""
        with self._lock:
            if self.batch_size and isinstance(work, Job):
                self._leave_batch(work)
            elif _is_open(work):
                self._retries.append(work)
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
                if job.window.partition in partitions and job.lane is not None and job.next not in self.running:
                    job.window.lanes[job.lane], job.next = job, None
            self._ready = [entry for entry in self._ready if entry[1].window.is_open]
            heapify(self._ready)
            self._retries = deque(work for work in self._retries if _is_open(work))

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

    # ---- called by a queue

    def report_finished(self) -> deque[Job]:
        """Return a queue that gets each record as it finishes. From now on, `notify` is called whenever one ends."""
        self._finished = deque()
        return self._finished

    def count_vacancies(self) -> int:
        """Return how many more records could start at once, if each had a lane of its own."""
        with self._lock:
            occupied = (self._running_batches if self.batch_size else len(self.running)) + len(self._retries)
            return 0 if self._is_halted else self.capacity - occupied * max(1, self.batch_size) - len(self._ready)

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
        is_large = self._output_size >= self.max_bytes and window.output_size * self.partitions >= self.max_bytes
        return is_large and job is not window.jobs[0]

    def _resume_deferred(self, window: JobWindow) -> None:
        while window.deferred:
            job = window.deferred.pop()
            heappush(self._ready, (job.number, job))

    # ---- called by the runner

    def halt(self) -> None:
        """Start no further record."""
        self._is_halted = True

    def take(self) -> Work | None:
        """Return the next record or batch to run, if any is ready."""
        if self.batch_size:
            return self._take_batch()
        with self._lock:
            while (self._ready or self._retries) and not self._is_halted and self._is_owner():
                self._was_retry = bool(self._retries) and not (self._was_retry and self._ready)
                job = self._retries.popleft().jobs[0] if self._was_retry else heappop(self._ready)[1]
                if not self._set_aside(job):
                    job.attempts += 1
                    self.running.add(job)
                    return job
            self._notify_if_short()
            return None

    def _set_aside(self, job: Job) -> bool:
        """Keep a ready record for later if its partition is paused, or has too many outputs."""
        if job.window.parked is not None:
            job.window.parked.append(job)
        elif self._output_size >= self.max_bytes and self._must_defer(job):
            job.window.deferred.append(job)
        else:
            return False
        return True

    def end(self, work: Work, *, is_finished: bool) -> None:
        """Note that a record or batch no longer runs. An unfinished record goes on blocking its lane."""
        with self._lock:
            if isinstance(work, Job):
                self._end(work, is_finished)
            else:
                self._end_batch(work, is_finished)
            self._notify_if_short()

    def _end(self, job: Job, is_finished: bool) -> None:
        window = job.window
        self.running.remove(job)
        if is_finished or not window.is_open:  # the lane may go on in a later window of the partition
            if (follower := job.next) is not None:
                job.next, follower.is_blocked = None, False
                if follower.batch is None:
                    heappush(self._ready, (follower.number, follower))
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
            if self._finished is not None:
                self._finished.append(job)
        if not window.is_open or self._finished is not None:
            self._notify()
        elif window.is_full and not self._exceeds(window, 0.5):
            window.is_full = False
            self._notify()

    def _notify_if_short(self) -> None:
        if self._is_reader_waiting and self._is_short():
            self._is_reader_waiting = False
            self._notify()

    # ---- batches

    def _can_fill_batch(self) -> bool:
        if self._unfinished < self.batch_size:
            return False
        count = 0
        for entry in self._ready:
            job: Job | None = entry[1]
            while job is not None and job.batch is None:
                count += 1
                if count == self.batch_size:
                    return True
                job = job.next
        return False

    def _is_batch_due(self) -> bool:
        """A batch does not wait for more records while the window of its first is full."""
        if not self._ready:
            return False
        first = self._ready[0][1]
        has_waited = first.intake.read_at + self._batch_wait_seconds <= self._now
        return has_waited or first.window.is_full or self._can_fill_batch()

    def _take_batch(self) -> Batch | None:
        with self._lock:
            batch = self._next_batch()
            if batch is not None:
                self._running_batches += 1
                for job in batch.jobs:
                    job.attempts += 1
                    job.outputs = ()  # of an earlier call that has not counted
                    self.running.add(job)
            self._notify_if_short()
            return batch

    def _next_batch(self) -> Batch | None:
        while not self._is_halted and self._is_owner():
            is_due = self._is_batch_due()
            self._was_retry = bool(self._retries) and not (self._was_retry and is_due)
            if self._was_retry:
                waiting = self._retries.popleft()
                assert isinstance(waiting, Batch)
                batch = Batch(self._keep_startable(waiting.jobs), waiting.rest)
            elif is_due:
                batch = Batch(self._gather())
            else:
                break
            if batch.jobs:
                return batch
            self._continue_with_rest(batch)
        return None

    def _gather(self) -> list[Job]:
        """Take the records of a new batch from the ready ones and their lanes.

        A single handler gets the oldest records. With several, a batch empties one lane before it takes from the next,
        since it would otherwise hold every key and leave nothing to the other handlers.
        """
        ready, is_by_lane = self._ready, self.concurrency > 1
        jobs: list[Job] = []
        followers: list[tuple[int, Job]] = []
        while len(jobs) < self.batch_size and (ready or followers):
            if followers and (is_by_lane or not ready or followers[0][0] < ready[0][0]):
                job = heappop(followers)[1]
            elif self._set_aside(job := heappop(ready)[1]):
                continue
            jobs.append(job)
            if (follower := job.next) is not None and follower.batch is None and not self._must_defer(follower):
                heappush(followers, (follower.number, follower))
        if is_by_lane:
            jobs.sort(key=_NUMBER)
        return jobs

    def _keep_startable(self, jobs: list[Job]) -> list[Job]:
        """Return the records of a waiting batch that may start now. The others leave it."""
        startable: list[Job] = []
        followers: set[Job | None] = set()
        for job in jobs:
            if job.window.is_open and job.window.parked is None and (not job.is_blocked or job in followers):
                startable.append(job)
                followers.add(job.next)
            else:
                self._leave_batch(job)
        return startable

    def _leave_batch(self, job: Job) -> None:
        job.batch = None
        if job.window.is_open and not job.is_blocked:
            heappush(self._ready, (job.number, job))

    def _end_batch(self, batch: Batch, is_finished: bool) -> None:
        """A record with a refused output does not finish with its batch, nor do the later records of its lane."""
        unfinished: list[Job] = []
        followers: set[Job | None] = set()
        for job in batch.jobs:
            if is_finished and (job.refusal is not None or job in followers):
                unfinished.append(job)
                followers.add(job.next)
                self._end(job, False)
            else:
                if is_finished:
                    job.batch = None  # a reference cycle would keep the records in memory
                self._end(job, is_finished)
        batch.repeat_in([unfinished])
        self._running_batches -= 1
        self._continue_with_rest(batch)
        self._notify()  # its lanes may fill several batches

    def _continue_with_rest(self, batch: Batch) -> None:
        """Make the next part of a split batch the next to start."""
        if batch.rest is not None:
            self._retries.appendleft(batch.rest)
            batch.rest, self._was_retry = None, False


def _is_open(work: Work) -> bool:
    """A batch may have records of other windows too, so it is checked only when its turn comes."""
    return isinstance(work, Batch) or work.window.is_open
