"""The schedule of a `Batched` handler. `schedule.py` explains lanes, the states of a record and the lock. No I/O.

Only the first record of a lane is ready. If a batch took nothing else, a topic with three keys would never get batches
of more than three records. So a batch takes ready records together with the *followers* behind them in their lanes.
The rest of each lane stays blocked until those records are finished, so no two running batches share a lane.

A new batch is *due* when it is full, when its first record has waited long enough, or when that record's window is
full, since no more could be read for it.

A batch that has failed waits in `_retries`, whole or split into parts. The parts run one after another: each points to
the next (`Batch.rest`), which joins `_retries` only when the part before it has ended.

Things change while a batch waits, so it is checked again when its turn comes. For example, records 1 and 2 have the
same key, and a split puts them in different parts. Record 1 fails again and waits for a retry. If the second part ran
as it is, record 2 would overtake record 1. So a waiting batch gives up its records that are blocked, paused, revoked or
in a reserved lane. All but the revoked ones join new batches later.
"""

from collections.abc import Callable
from heapq import heappop, heappush
from operator import attrgetter
from typing import Final

from ottla.client.worker.jobs import Batch, Job, Work
from ottla.client.worker.ledger import Ledger
from ottla.client.worker.schedule import Schedule

_NUMBER: Final = attrgetter("number")


class BatchSchedule(Schedule):
    """Starts batches of up to `batch_size` records. A record waits up to `wait_seconds` for its batch to fill."""

    def __init__(
        self,
        ledger: Ledger,
        order: str,
        concurrency: int,
        notify: Callable[[], object],
        may_start: Callable[[], bool],
        *,
        batch_size: int,
        wait_seconds: float,
    ) -> None:
        super().__init__(ledger, order, concurrency, notify, may_start)
        self.capacity = concurrency * batch_size
        self.is_batched = True
        self._batch_size = batch_size
        self._wait_seconds = wait_seconds
        self._running_batches = 0
        self._now = 0.0
        """The latest loop time that `next_due_at` was given.

        It never goes back. The runner's timer may fire a little early, and then passes the time for which it was set.
        If the next call's earlier time replaced that, the batch would stop being due before a handler had taken it.
        """

    # ---- how much work there is

    @property
    def active(self) -> int:
        """An estimate, since only gathering the batches would show how many there are."""
        running = self._running_batches
        if self._is_halted or not self._may_start():
            return running
        with self._lock:
            new_batches = 0
            if self._is_batch_due():
                # Each new batch begins with a ready record, and only the last one is not full.
                new_batches = min(len(self._ready), self.ledger.unfinished // self._batch_size + 1)
            return running + len(self._retries) + new_batches

    def count_vacancies(self) -> int:
        with self._lock:
            if self._is_halted:
                return 0
            free_handlers = self.concurrency - self._running_batches - len(self._retries)
            return free_handlers * self._batch_size - len(self._ready)

    def _needs_records(self) -> bool:
        if self._retries and not self._ready:  # without new records, the retries would get every turn
            return True
        if self.ledger.unfinished < 2 * self.capacity:
            return True
        return self._running_batches < self.concurrency and not self._can_fill_batch()

    # ---- when a new batch is due

    def next_due_at(self, now: float) -> float | None:
        with self._lock:
            self._now = max(now, self._now)
            if not self._ready:
                return None
            _, first = self._ready[0]
            due_at = first.intake.read_at + self._wait_seconds
            return due_at if due_at > self._now else None

    def _is_batch_due(self) -> bool:
        if not self._ready:
            return False
        _, first = self._ready[0]
        has_waited = first.intake.read_at + self._wait_seconds <= self._now
        return has_waited or first.window.is_full or self._can_fill_batch()

    def _can_fill_batch(self) -> bool:
        """Return whether the ready records and their followers make a full batch."""
        if self.ledger.unfinished < self._batch_size:
            return False
        count = 0
        for _, first_of_lane in self._ready:
            job: Job | None = first_of_lane
            while job is not None and job.batch is None:
                count += 1
                if count == self._batch_size:
                    return True
                job = job.next
        return False

    # ---- starting a batch

    def take(self) -> Batch | None:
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
        while not self._is_halted and self._may_start():
            is_due = self._is_batch_due()
            is_retry = bool(self._retries) and self._is_turn_of_retry(has_new_work=is_due)
            self._retry_had_last_turn = is_retry
            if is_retry:
                waiting = self._retries.popleft()
                assert isinstance(waiting, Batch)
                batch = Batch(self._keep_startable(waiting.jobs), waiting.rest)
            elif is_due:
                batch = Batch(self._gather())
            else:
                return None
            if batch.jobs:
                return batch
            self._queue_next_part(batch)  # none of its records may start, but those of a later part might
        return None

    def _gather(self) -> list[Job]:
        """Take the records of a new batch from the ready ones and their followers.

        A single handler gets the oldest records. With several, a batch empties one lane before it takes from the next,
        since it would otherwise hold every key and leave nothing to the other handlers.
        """
        ready = self._ready
        is_by_lane = self.concurrency > 1
        jobs: list[Job] = []
        followers: list[tuple[int, Job]] = []  # a heap of the next record in each lane that the batch has begun
        while len(jobs) < self._batch_size and (ready or followers):
            if not followers:
                takes_follower = False
            elif is_by_lane or not ready:
                takes_follower = True
            else:
                takes_follower = followers[0] < ready[0]  # whichever was read first

            if takes_follower:
                _, job = heappop(followers)
            else:
                _, job = heappop(ready)
                if self._set_aside(job):
                    continue
            jobs.append(job)

            follower = job.next
            if follower is not None and follower.batch is None and not self.ledger.must_defer(follower):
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
            is_partition_active = job.window.is_open and job.window.parked is None
            is_next_in_lane = not job.is_blocked or job in followers
            if is_partition_active and is_next_in_lane and not self._waits_for_reserved_lane(job):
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

    def _add_suspect(self, job: Job) -> None:
        self._retries.append(Batch([job]))  # no record joins a batch that waits among the retries

    # ---- ending a batch

    def end(self, work: Work, *, is_finished: bool) -> None:
        assert isinstance(work, Batch)
        with self._lock:
            if is_finished:
                self._finish_jobs(work)
            else:
                for job in work.jobs:
                    self._end_job(job, False)
            self._running_batches -= 1
            self._queue_next_part(work)
            self._notify()  # its lanes may fill several batches, for which the worker must wake more handlers
            self._wake_reader_if_needed()

    def _finish_jobs(self, batch: Batch) -> None:
        """Finish the records of a batch whose handler has succeeded, or which `on_error` has skipped.

        In `transform`, the handler may succeed although one record's output cannot be written (`job.refusal`). That
        record stays unfinished, together with the later records of its lane, and they form the batch's next part.
        """
        unfinished: list[Job] = []
        followers: set[Job | None] = set()  # the next record in the lane of each unfinished one
        for job in batch.jobs:
            if job.refusal is not None or job in followers:
                unfinished.append(job)
                followers.add(job.next)
                self._end_job(job, False)
            else:
                job.batch = None  # a reference cycle would keep the records in memory
                self._end_job(job, True)
        batch.repeat_in([unfinished])

    def _queue_next_part(self, batch: Batch) -> None:
        """Make the next part of a split batch the next to start."""
        if batch.rest is not None:
            self._retries.appendleft(batch.rest)
            batch.rest = None
            self._retry_had_last_turn = False

    def retry(self, work: Work) -> None:
        """Make a delayed batch due. A single `Job` becomes ready to join a new batch instead."""
        with self._lock:
            if isinstance(work, Job):
                self._leave_batch(work)
            else:
                self._retries.append(work)
            self._wake_reader_if_needed()
