"""Decides which records a worker starts next. No I/O.

A worker runs many records at once, but some must run in order: those with one key, or all of a partition. Such records
form a *lane*. Only the first record of a lane is ready, and it blocks the lane until it is finished, even while it
waits for a retry. The ready record that was read first starts first, so one handler gets records in the order of the
log. Retries and ready records take turns. If the oldest always went first, a few failing records could occupy every
handler.

`Schedule` has the rules that all workers share. Two choices are made when a worker is assembled:

* What a handler gets. `RecordSchedule` starts single records, and `BatchSchedule` (`batch_schedule.py`) starts batches.
* What becomes of a finished record. The schedule hands it to a `Ledger` (`ledger.py`), which also limits the memory.

## The states of a record

Each pending record is a `Job` in its partition's window, and is in one of these states:

| State | Shown by | Lasts until |
|---|---|---|
| Blocked | `job.is_blocked` | The record before it in its lane finishes, or takes it into a batch |
| Ready | `_ready` | `take` starts it, or parks or defers it |
| Parked | `window.parked` | The application resumes its partition, which makes it ready |
| Deferred | `window.deferred` | Memory or a reserved lane becomes free, which makes it ready |
| Running | `running` | `end` finishes it, or leaves it delayed. The parts of a split batch become due |
| Delayed | A timer of `Attempts` | `retry` makes it due |
| Due | `_retries` | `take` starts it again |
| Finished | `job.is_finished` | The ledger removes it from its window |

## A finished record that runs again

In `transform`, the broker can refuse the output of a finished record, whose lane has gone on meanwhile. The record then
runs again, but must not run beside another one of its lane. So it *reserves* the lane: it is deferred until the lane's
running records have ended, and the lane's other records are deferred until it is committed.

## Giving a partition up

A stop or a revocation takes three steps. `close` lets no further record start, while the running ones may still finish
and be committed. `abandon` ends the wait for them: a handler that returns later finishes nothing. `discard` then
releases the window's memory.

A thread cannot be cancelled, so it may still run an abandoned record when the partition is assigned to this worker
again. The record is then read a second time, and must not run beside the thread. So `close` leaves the running records
in their lanes, and `open` gives those lanes to the partition's new window.

## Threads and the lock

The source calls the schedule on the event loop. The runner's threads call `take` and `end` themselves, since a trip to
the loop would cost more than a short handler. One lock, the ledger's, therefore guards the schedule, the ledger and the
windows. Public methods take the lock, and private methods expect their caller to hold it. The loop may wait for the
lock, because no handler runs under it and signals never interrupt the runner's threads.

The methods here run for every record, and a Python call is a noticeable part of their cost. That is why a few short
steps, such as pushing a job on the heap, are repeated instead of being methods.
"""

from abc import abstractmethod
from collections import deque
from collections.abc import Callable, Iterable
from heapq import heapify, heappop, heappush

from ottla.client.consumer.records import RecordFields
from ottla.client.worker.jobs import KEY, Batch, Intake, Job, JobWindow, Work
from ottla.client.worker.ledger import Ledger
from ottla.model import TopicPartition


class Schedule:
    """The order in which the pending records of one worker start.

    The *reader* is the source's task that adds records. `notify` is called when the source can go on: to read more
    records, to complete finished ones, or to stop waiting for handlers.

    No record starts while `may_start` returns False: in a consumer group, while another member may have got the
    partitions, and in a queue, while a job's last delivery is being stored.

    Both functions are called on any thread and with the lock held, so they must not call the schedule.
    """

    def __init__(
        self, ledger: Ledger, order: str, concurrency: int, notify: Callable[[], object], may_start: Callable[[], bool]
    ) -> None:
        self.ledger = ledger
        self.concurrency = concurrency
        self.capacity = concurrency
        """The most records that run at once."""
        self.is_batched = False
        """Tells the runner and the worker that a batch can become due while no handler is awake to take it."""
        self._order = order
        self._notify = notify
        self._may_start = may_start

        self._lock = ledger.lock
        self._ready: list[tuple[int, Job]] = []
        """A heap, ordered by the jobs' numbers."""
        self._retries: deque[Work] = deque()
        self.running: set[Job] = set()
        self._last_number = 0
        self._retry_had_last_turn = False
        self._is_halted = False
        self._is_reader_waiting = False
        """Whether to call `notify` when the runner needs records.

        `wants_records` tests the need and sets this flag under one lock. Otherwise the last handler could end between
        the two steps, see no waiting reader, and leave the reader asleep with nothing running.
        """

    # ---- what differs between single records and batches

    @property
    @abstractmethod
    def active(self) -> int:
        """The number of calls of the handler that are running or could start now."""

    @abstractmethod
    def count_vacancies(self) -> int:
        """Return how many more records could start at once, if each had a lane of its own."""

    @abstractmethod
    def next_due_at(self, now: float) -> float | None:
        """Note the loop time, and return when waiting alone will let more work start, or None if it will not."""

    @abstractmethod
    def take(self) -> Work | None:
        """Mark the next record or batch as running and return it, if any may start. Any thread may call this."""

    @abstractmethod
    def end(self, work: Work, *, is_finished: bool) -> None:
        """Note that work from `take` no longer runs. Any thread may call this."""

    @abstractmethod
    def retry(self, work: Work) -> None:
        """Let delayed work start again."""

    @abstractmethod
    def _needs_records(self) -> bool:
        """Return whether a handler has no new work to start, or fewer than twice `capacity` records are unfinished."""

    @abstractmethod
    def _add_suspect(self, job: Job) -> None:
        """Let a queue's job start that may have crashed earlier workers. It must have its handler's call to itself."""

    # ---- reading records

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
            is_wanted = not self._is_halted and self._needs_records()
            self._is_reader_waiting = not is_wanted
            return is_wanted

    def _wake_reader_if_needed(self) -> None:
        if self._is_reader_waiting and self._needs_records():
            self._is_reader_waiting = False
            self._notify()

    def add(self, window: JobWindow, records: Iterable[RecordFields], intake: Intake) -> list[Job]:
        """Append raw records to a window, and return their jobs.

        A job starts out ready, or blocked behind its lane. It is finished at once if the ledger knows that its record
        was handled before.
        """
        is_by_key = self._order == "key"
        common_lane = True if self._order == "partition" else None  # one lane for all records, or no lane
        jobs: list[Job] = []
        with self._lock:
            number = self._last_number
            for fields in records:
                number += 1
                lane = fields[KEY] if is_by_key else common_lane
                jobs.append(Job(window, number, fields, lane, intake))
            self._last_number = number
            if self.ledger.add(window, jobs):
                self._notify()
            self._line_up(jobs, window.lanes, is_suspect=intake.is_suspect)
        return jobs

    def _line_up(self, jobs: list[Job], lanes: dict[object, Job], *, is_suspect: bool) -> None:
        """Put each unfinished job at the end of its lane, and make it ready if no record is before it."""
        for job in jobs:
            if job.is_finished:
                continue
            if job.lane is not None:
                previous = lanes.get(job.lane)
                lanes[job.lane] = job
                if previous is not None:
                    previous.next = job
                    job.is_blocked = True
                    continue
            if is_suspect:
                self._add_suspect(job)
            else:
                heappush(self._ready, (job.number, job))

    def note_jump(self, window: JobWindow) -> None:
        """Note that the next records do not follow the earlier ones, as after a truncation or an offset reset."""
        window.last_before_jump = self._last_number

    # ---- starting and ending records

    def halt(self) -> None:
        """Start no further record. Any thread may call this.

        A thread that is already inside `take` may still start its record. The stop then finds that record in
        `running`, because `close` and `running_in` wait for the lock.
        """
        self._is_halted = True

    def _is_turn_of_retry(self, *, has_new_work: bool) -> bool:
        """Return whether a waiting retry starts next. While new work is waiting too, the two alternate."""
        return not has_new_work or not self._retry_had_last_turn

    def _set_aside(self, job: Job) -> bool:
        """Park a record if its partition is paused, or defer it. Return whether it must wait."""
        window = job.window
        if window.parked is not None:
            window.parked.append(job)
            return True
        ledger = self.ledger
        lacks_memory = ledger.output_size >= ledger.max_bytes and ledger.must_defer(job)  # the first test saves a call
        if lacks_memory or (window.reserved_lane is not None and self._waits_for_reserved_lane(job)):
            window.deferred.append(job)
            return True
        return False

    def _waits_for_reserved_lane(self, job: Job) -> bool:
        """Return whether another record has reserved this one's lane, or this one has reserved a lane that is busy."""
        window, lane = job.window, job.window.reserved_lane
        if lane is None or job.refusal is not None:  # a refusal goes to `on_error` without a call of the handler
            return False
        if job is window.jobs[0]:
            return any(one.window is window and one.lane == lane for one in self.running)
        return job.lane == lane

    def _end_job(self, job: Job, is_finished: bool) -> None:
        """End one running job: unblock the next record of its lane, tell the ledger, and notify who waits for it."""
        window = job.window
        self.running.remove(job)

        # An unfinished record goes on blocking its lane until its retry. A closed window retries nothing, so there a
        # failure frees the lane too. The partition's new window may be waiting in that lane.
        if is_finished or not window.is_open:
            follower = job.next
            if follower is not None:
                job.next = None
                follower.is_blocked = False
                if follower.batch is None:  # otherwise its batch starts it
                    heappush(self._ready, (follower.number, follower))
            elif job.lane is not None:
                del window.lanes[job.lane]
        if window.reserved_lane is not None and job.lane == window.reserved_lane:
            self._ready_deferred(window)  # the record that has reserved the lane may have waited for this one

        if is_finished and not window.is_abandoned:
            must_notify = self.ledger.finish(job)
        else:
            must_notify = self.ledger.must_notify_of_failure()

        if not window.is_open:
            must_notify = True  # a stop or a revocation may be waiting for this handler
        elif window.is_full and self.ledger.may_resume_reading(window):
            window.is_full = False
            must_notify = True
        if must_notify:
            self._notify()

    def first_running(self, window: JobWindow) -> Job | None:
        """Return the lowest unfinished record, if it is running."""
        with self._lock:
            offset = self.ledger.lowest_unfinished_locked(window)
            for job in self.running:
                if job.window is window and job.record.offset == offset:
                    return job
            return None

    # ---- parked and deferred records

    def pause(self, window: JobWindow) -> None:
        """Have `take` park the window's records instead of starting them."""
        with self._lock:
            if window.parked is None:
                window.parked = []

    def resume(self, window: JobWindow) -> None:
        """Make the window's parked records ready again."""
        with self._lock:
            for job in window.parked or ():
                heappush(self._ready, (job.number, job))
            window.parked = None

    def release(self, window: JobWindow, count: int) -> None:
        """Remove a window's first records, which are committed, free its reserved lane, and make deferred ones ready.

        All happens under one lock. Otherwise a thread could see the free memory, and start a later record first.
        """
        with self._lock:
            self.ledger.remove_first(window, count)
            window.reserved_lane = None
            self._ready_deferred(window)

    def _ready_deferred(self, window: JobWindow) -> None:
        while window.deferred:
            job = window.deferred.pop()
            heappush(self._ready, (job.number, job))

    # ---- giving partitions up

    def close(self, windows: Iterable[JobWindow]) -> None:
        """Start no further record of these windows."""
        with self._lock:
            closed = [window for window in windows if window.is_open]
            for window in closed:
                window.is_open = False
                window.parked = None
                window.deferred.clear()
                window.lanes.clear()
            self._keep_running_in_lanes({window.partition for window in closed})
            self._ready = [(number, job) for number, job in self._ready if job.window.is_open]
            heapify(self._ready)
            self._retries = deque(work for work in self._retries if _may_still_start(work))

    def _keep_running_in_lanes(self, partitions: set[TopicPartition]) -> None:
        """Rebuild the emptied lanes of these partitions, so that each ends with its last running record.

        This goes by partition, because a record of an even earlier window may still run in the same lanes.
        """
        for job in self.running:
            is_last_running_of_lane = job.lane is not None and job.next not in self.running
            if is_last_running_of_lane and job.window.partition in partitions:
                job.window.lanes[job.lane] = job
                job.next = None

    def running_in(self, windows: set[JobWindow]) -> list[Job]:
        """Return the running records of these windows, unless they are abandoned."""
        with self._lock:
            return [job for job in self.running if job.window in windows and not job.window.is_abandoned]

    def abandon(self, windows: set[JobWindow]) -> list[Job]:
        """Close windows, and return their running records, which can no longer finish.

        A thread may finish one of those records just before its window is marked. That does no harm, because the
        record's handler has returned.
        """
        self.close(windows)
        jobs = self.running_in(windows)
        for window in windows:
            window.is_abandoned = True
        return jobs

    def discard(self, window: JobWindow) -> None:
        """Release the memory of a window. It must be abandoned, or a late handler would subtract its record again."""
        with self._lock:
            self.ledger.discard(window)


class RecordSchedule(Schedule):
    """The schedule of a handler that takes one record at a time."""

    @property
    def active(self) -> int:
        # Without the lock, this can miss a record that a thread is just taking or making ready. That thread is awake
        # and goes on taking records, and the runner counts again whenever a thread becomes idle.
        running = len(self.running)
        if self._is_halted or not self._may_start():
            return running
        return running + len(self._retries) + len(self._ready)

    def count_vacancies(self) -> int:
        with self._lock:
            if self._is_halted:
                return 0
            return self.capacity - len(self.running) - len(self._retries) - len(self._ready)

    def next_due_at(self, now: float) -> float | None:
        return None  # a ready record waits for nothing but a handler

    def take(self) -> Job | None:
        with self._lock:
            while (self._ready or self._retries) and not self._is_halted and self._may_start():
                if self._retries and self._is_turn_of_retry(has_new_work=bool(self._ready)):
                    (job,) = self._retries.popleft().jobs
                    self._retry_had_last_turn = True
                else:
                    _, job = heappop(self._ready)
                    self._retry_had_last_turn = False
                if not self._set_aside(job):
                    job.attempts += 1
                    self.running.add(job)
                    return job
            self._wake_reader_if_needed()
            return None

    def end(self, work: Work, *, is_finished: bool) -> None:
        assert isinstance(work, Job)
        with self._lock:
            self._end_job(work, is_finished)
            self._wake_reader_if_needed()

    def retry(self, work: Work) -> None:
        with self._lock:
            if _may_still_start(work):
                self._retries.append(work)
            self._wake_reader_if_needed()

    def _needs_records(self) -> bool:
        if self._retries and not self._ready:  # without new records, the retries would get every turn
            return True
        if self.ledger.unfinished < 2 * self.capacity:
            return True
        return len(self.running) + len(self._ready) < self.concurrency

    def _add_suspect(self, job: Job) -> None:
        heappush(self._ready, (job.number, job))


def _may_still_start(work: Work) -> bool:
    """Return whether work may wait among the retries: a record of an open window, or any batch.

    A batch can span several windows, so it gives up the records of closed ones only when its turn comes.
    """
    return isinstance(work, Batch) or work.window.is_open
