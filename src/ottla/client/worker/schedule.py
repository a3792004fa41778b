"""Decides which records a worker starts next, and how far each partition is finished. No I/O.

Records that must run in order form a *lane*: those with one key, or all of a partition. Only the first record of a lane
is ready, and the ready record that was read first starts first. So one handler gets records in the order of the log.
Retries and ready records take turns. If the oldest always went first, a few failing records could occupy every handler.

Each pending record is a `Job` in its partition's window, and is in one of these states:

| State | Shown by | Lasts until |
|---|---|---|
| Blocked | `job.is_blocked` | The record before it in its lane finishes, or takes it into a batch |
| Ready | `_ready` | `take` starts it, or parks or defers it |
| Parked | `window.parked` | The application resumes its partition, which makes it ready |
| Deferred | `window.deferred` | A transaction frees the memory of outputs, which makes it ready |
| Running | `running` | `end` finishes it, or leaves it delayed. The parts of a split batch become due |
| Delayed | A timer of `Attempts` | `retry` makes it due |
| Due | `_retries` | `take` starts it again |
| Finished | `job.is_finished` | It leaves the window, as the schedule's `Purpose` says |

A batch takes ready records together with those that follow them in their lanes. A lane stays blocked until its records
in that batch are finished, so no two running batches share a lane. A batch that is split or retried waits in
`_retries`. Some of its records may be paused or blocked when its turn comes. They leave it, and join later batches.

A partition can be revoked and assigned again while a thread still runs one of its records. Its new window then shares
the old one's `lanes`, so that the next record of that key waits for the thread.

The runner's threads call `take` and `end` themselves, since a trip to the loop would cost more than a short handler.
A lock therefore guards the state. Signals never interrupt those threads, so the loop may wait for it.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterable
from enum import Enum, auto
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
_RESUME_FRACTION: Final = 0.5
"""A full window takes records again when it has fallen below this part of its limits."""


class Purpose(Enum):
    """The kind of worker, which decides what becomes of a finished record. Each kind can have batches."""

    PROCESS = auto()
    """The record leaves its window once all records before it are finished."""
    STAGE = auto()
    """The record stays in its window with its outputs, until `release` says that a transaction has committed it."""
    QUEUE = auto()
    """The record leaves its window and is added to `finished`, so that the source can accept it."""


class Schedule:
    """The pending records of one call of `process`.

    The *reader* is the source's task that adds records. `notify` is called, on any thread, when the source can go on:
    to read more records, to complete finished ones, or to stop waiting for handlers.

    No record starts while `is_owner` returns False: in a consumer group, while another member may have got the
    partitions, and in a queue, while a job's last delivery is being stored.
    With a `batch_size`, records start in batches.
    """

    def __init__(
        self,
        order: str,
        concurrency: int,
        max_records: int,
        max_bytes: int,
        notify: Callable[[], object],
        is_owner: Callable[[], bool],
        *,
        purpose: Purpose = Purpose.PROCESS,
        batch_size: int = 0,
        batch_wait_seconds: float = 0.0,
    ) -> None:
        self.concurrency = concurrency
        self.batch_size = batch_size
        self.is_batched = batch_size > 0
        self.capacity = concurrency * max(1, batch_size)
        """The most records that run at once."""
        self.max_bytes = max_bytes
        self.partitions = 1
        """How many partitions share `max_bytes`."""
        self._is_stage = purpose is Purpose.STAGE
        self._is_queue = purpose is Purpose.QUEUE
        self._order = order
        self._max_records = max_records
        self._batch_wait_seconds = batch_wait_seconds
        self._notify = notify
        self._is_owner = is_owner

        self._lock = threading.Lock()
        self._ready: list[tuple[int, Job]] = []
        """A heap, ordered by the jobs' numbers."""
        self._retries: deque[Work] = deque()
        self.running: set[Job] = set()
        self.finished: deque[Job] = deque()
        """In a queue, the finished jobs that the source has not taken yet."""
        self._running_batches = 0
        self._last_number = 0
        self._unfinished = self._size = self._output_size = 0
        """The sums of the windows' counters."""
        self._was_retry = False
        """Whether a retry has had the last turn."""
        self._now = 0.0
        """The loop time at which `next_due_at` was last called."""
        self._is_halted = False
        self._is_reader_waiting = False
        """Whether to call `notify` when the runner needs records."""
        self._is_stage_waiting = False
        """Whether to call `notify` when there is a record to commit."""

    @property
    def active(self) -> int:
        """The number of records or batches that are running or could start. For batches, this is an estimate."""
        running = self._running_batches if self.is_batched else len(self.running)
        if self._is_halted or not self._is_owner():
            return running
        if not self.is_batched:
            return running + len(self._retries) + len(self._ready)
        with self._lock:
            # Each new batch begins with a ready record, and only the last one is not full.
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
            self._is_reader_waiting = self._is_halted or not self._needs_records()
            return not self._is_reader_waiting

    def _needs_records(self) -> bool:
        """Return whether a handler has no new work to start, or fewer than twice `capacity` records are pending."""
        if self._retries and not self._ready:  # without new records, the retries would get every turn
            return True
        if not self.is_batched:
            return self._unfinished < 2 * self.concurrency or len(self.running) + len(self._ready) < self.concurrency
        is_starving = self._running_batches < self.concurrency and not self._can_fill_batch()
        return is_starving or self._unfinished < 2 * self.capacity

    def next_due_at(self, now: float) -> float | None:
        """Note the loop time, and return when the next batch must start even if it is not full, or None."""
        with self._lock:
            now = self._now = max(now, self._now)
            due_at = self._ready[0][1].intake.read_at + self._batch_wait_seconds if self._ready else now
            return due_at if due_at > now else None

    def room(self, window: JobWindow) -> int:
        """Return how many more records the window may take."""
        return self._max_records - len(window.jobs)

    def add(self, window: JobWindow, records: Iterable[RecordFields], intake: Intake) -> list[Job]:
        """Append raw records to a window, and return their jobs.

        A job starts out ready, or blocked behind its lane. It is finished at once if the partition's previous owner has
        finished the record, or if this worker has kept its outputs through a rebalance.

        A queue's suspect job must not share a batch. It waits in `_retries`, because no record joins a batch there.
        """
        added = []
        lanes, by_key = window.lanes, self._order == "key"
        lane = True if self._order == "partition" else None  # one lane for all records, or no lane
        inheritance = window.inheritance
        with self._lock:
            for fields in records:
                self._last_number += 1
                job = Job(window, self._last_number, fields, fields[KEY] if by_key else lane, intake)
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
                elif self.is_batched and intake.is_suspect:
                    self._retries.append(Batch([job]))
                else:
                    heappush(self._ready, (job.number, job))
                if job.lane is not None:
                    lanes[job.lane] = job
            window.is_full = self._exceeds(window, 1)
        return added

    def _finish_with_kept_outputs(self, job: Job) -> bool:
        """Finish a job with the outputs that its record had before a rebalance, and return whether there were any.

        If another record now has the offset, as after a truncation, all kept outputs are dropped.
        """
        kept = job.window.kept
        earlier = kept.pop(job.record.offset, None)
        if earlier is None:
            return False
        if earlier.fields != job.fields:
            kept.clear()
            return False
        job.outputs, job.log_letter, job.is_finished = earlier.outputs, earlier.log_letter, True
        self._hold_for_commit(job)
        return True

    def finished_jobs(self, window: JobWindow) -> dict[int, Job]:
        """For `transform`, return the records that have outputs and are not committed, by offset."""
        with self._lock:
            return window.kept | {job.record.offset: job for job in window.jobs if job.is_finished}

    def note_jump(self, window: JobWindow) -> None:
        """Note that the next records do not follow the earlier ones, as after a truncation or an offset reset."""
        window.last_before_jump = self._last_number

    def _trim(self, window: JobWindow) -> None:
        """Remove the finished records at the front of a window."""
        jobs = window.jobs
        while jobs and jobs[0].is_finished:
            size = jobs.popleft().size
            window.size -= size
            self._size -= size

    def _exceeds(self, window: JobWindow, fraction: float) -> bool:
        """Return whether a window has reached this fraction of its limit on records or on bytes.

        A partition may use more than its share of the bytes while the others leave theirs unused.
        """
        max_bytes = self.max_bytes * fraction
        is_large = self._size >= max_bytes and window.size * self.partitions >= max_bytes
        return is_large or len(window.jobs) >= self._max_records * fraction

    def recheck(self, window: JobWindow) -> None:
        """Note if a full window has got room because other partitions have released memory."""
        with self._lock:
            window.is_full = window.is_full and self._exceeds(window, _RESUME_FRACTION)

    def progress(self, window: JobWindow, position: int) -> tuple[int | None, list[FinishedRun]]:
        """Return the lowest unfinished offset, and the finished records after it, both as of the same moment.

        A truncation or an offset reset makes the position jump, so that a window's offsets may be out of order. While
        the window still has a record from before the jump, the list of finished records is empty.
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
        """Return the lowest unfinished offset. In a stage, a record counts as unfinished until it is committed."""
        jobs = window.jobs
        if jobs and jobs[0].number > window.last_before_jump:
            return jobs[0].record.offset
        return min((job.record.offset for job in jobs if self._is_stage or not job.is_finished), default=None)

    def count_pending(self, window: JobWindow) -> int:
        """Return the number of unfinished records, and in a stage also of the finished ones that are not committed."""
        return len(window.jobs) if self._is_stage else window.unfinished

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
        """Make delayed work due. If the handler takes batches, a `Job` becomes ready to join a new batch instead."""
        with self._lock:
            if self.is_batched and isinstance(work, Job):
                self._leave_batch(work)
            elif _may_retry(work):
                self._retries.append(work)
            self._wake_reader_if_needed()

    def pause(self, window: JobWindow) -> None:
        """Have `take` park the window's records instead of starting them."""
        with self._lock:
            window.parked = window.parked or []

    def resume(self, window: JobWindow) -> None:
        """Make the window's parked records ready again."""
        with self._lock:
            for job in window.parked or ():
                heappush(self._ready, (job.number, job))
            window.parked = None

    def close(self, windows: Iterable[JobWindow]) -> None:
        """Start no further record of these windows.

        Each lane is cut after its last running record, or removed if none runs. If the partition is assigned again, its
        new window takes over these lanes, so that new records wait for the handlers that still run.
        """
        with self._lock:
            closed = [window for window in windows if window.is_open]
            for window in closed:
                window.is_open, window.parked = False, None
                window.lanes.clear()
                window.deferred.clear()
            partitions = {window.partition for window in closed}
            for job in self.running:
                is_last_running_of_lane = job.lane is not None and job.next not in self.running
                if is_last_running_of_lane and job.window.partition in partitions:
                    job.window.lanes[job.lane], job.next = job, None
            self._ready = [entry for entry in self._ready if entry[1].window.is_open]
            heapify(self._ready)
            self._retries = deque(work for work in self._retries if _may_retry(work))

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

    def count_vacancies(self) -> int:
        """Return how many more records could start at once, if each had a lane of its own."""
        with self._lock:
            occupied = (self._running_batches if self.is_batched else len(self.running)) + len(self._retries)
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
            window.is_full = window.is_full and self._exceeds(window, _RESUME_FRACTION)
            self._resume_deferred(window)

    def reopen(self, job: Job) -> None:
        """Make a window's first record unfinished again, without its outputs, so that `retry` can run it."""
        with self._lock:
            self._count_outputs(job.window, -job.output_size)
            job.outputs, job.output_size, job.log_letter = (), 0, None
            job.is_finished, job.lane = False, None  # its lane has gone on without it
            self._unfinished += 1
            job.window.unfinished += 1

    def _count_outputs(self, window: JobWindow, size: int) -> None:
        """Add bytes of outputs to the memory in use, or subtract them if `size` is negative."""
        window.output_size += size
        window.size += size
        self._output_size += size
        self._size += size

    def _hold_for_commit(self, job: Job) -> None:
        """Count the outputs of a record that has just finished, and wake the stage if it can now commit."""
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
        """Return whether uncommitted outputs fill the memory limit.

        The window's oldest record is exempt, because the commit waits for it.
        """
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
        if self.is_batched:
            return self._take_batch()
        with self._lock:
            while (self._ready or self._retries) and not self._is_halted and self._is_owner():
                is_retry = self._choose_retry(has_new_work=bool(self._ready))
                job = self._retries.popleft().jobs[0] if is_retry else heappop(self._ready)[1]
                if not self._set_aside(job):
                    job.attempts += 1
                    self.running.add(job)
                    return job
            self._wake_reader_if_needed()
            return None

    def _choose_retry(self, *, has_new_work: bool) -> bool:
        """Return whether a retry starts next. While both retries and new work are waiting, they alternate."""
        if self._retries and has_new_work:
            self._was_retry = not self._was_retry
        else:
            self._was_retry = bool(self._retries)
        return self._was_retry

    def _set_aside(self, job: Job) -> bool:
        """Park a record if its partition is paused, or defer it if memory is full. Return whether it must wait."""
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
            self._wake_reader_if_needed()

    def _end(self, job: Job, is_finished: bool) -> None:
        """End one running job: unblock the next of its lane, finish it, and notify its waiters."""
        window = job.window
        self.running.remove(job)
        if is_finished or not window.is_open:  # a closed window retries nothing, so a failure frees the lane too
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
            if self._is_stage:
                self._hold_for_commit(job)
            else:
                self._trim(window)
            if self._is_queue:
                self.finished.append(job)
        if not window.is_open or self._is_queue:
            self._notify()
        elif window.is_full and not self._exceeds(window, _RESUME_FRACTION):
            window.is_full = False
            self._notify()

    def _wake_reader_if_needed(self) -> None:
        if self._is_reader_waiting and self._needs_records():
            self._is_reader_waiting = False
            self._notify()

    # ---- batches

    def _can_fill_batch(self) -> bool:
        """Return whether the ready records and those behind them in their lanes make a full batch."""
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
        """Return whether a new batch may start: it has waited long enough, no more can be read, or it is full."""
        if not self._ready:
            return False
        first = self._ready[0][1]
        has_waited = first.intake.read_at + self._batch_wait_seconds <= self._now
        return has_waited or first.window.is_full or self._can_fill_batch()

    def _take_batch(self) -> Batch | None:
        """Mark the next batch and its records as running, and return it."""
        with self._lock:
            batch = self._next_batch()
            if batch is not None:
                self._running_batches += 1
                for job in batch.jobs:
                    job.attempts += 1
                    job.outputs = ()  # drop what an earlier call of the handler has left
                    self.running.add(job)
            self._wake_reader_if_needed()
            return batch

    def _next_batch(self) -> Batch | None:
        """Choose a batch that waits among the retries or a new one, in turns. Return None if neither may start."""
        while not self._is_halted and self._is_owner():
            is_due = self._is_batch_due()
            if self._choose_retry(has_new_work=is_due):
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
        """Return the records of a waiting batch that may start now. The others leave it.

        A blocked record may start only if the record before it in its lane starts in this batch too.
        """
        startable: list[Job] = []
        followers: set[Job | None] = set()  # the next record in the lane of each startable one
        for job in jobs:
            if job.window.is_open and job.window.parked is None and (not job.is_blocked or job in followers):
                startable.append(job)
                followers.add(job.next)
            else:
                self._leave_batch(job)
        return startable

    def _leave_batch(self, job: Job) -> None:
        """Take a job out of its batch, and make it ready unless it is blocked or its window is closed."""
        job.batch = None
        if job.window.is_open and not job.is_blocked:
            heappush(self._ready, (job.number, job))

    def _end_batch(self, batch: Batch, is_finished: bool) -> None:
        """End each job of a batch, and queue the part that runs next.

        In a stage, the handler may succeed although one record's output cannot be written (`job.refusal`). That record
        stays unfinished, together with the later records of its lane, and they form the next batch.
        """
        unfinished: list[Job] = []
        followers: set[Job | None] = set()  # the next record in the lane of each unfinished one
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


def _may_retry(work: Work) -> bool:
    """Return whether work may wait among the retries: a record of an open window, or any batch.

    A batch can span several windows. `_keep_startable` removes the records of closed ones when its turn comes.
    """
    return isinstance(work, Batch) or work.window.is_open
