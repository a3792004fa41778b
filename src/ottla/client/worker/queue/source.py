"""A share group as the source of a worker.

A *job* here is a record of the queue. The broker may deliver it several times, and each delivery gets its own `Job`.

The source acquires a job only for a free handler, and keeps the job's lock until the job is finished. A job that fails
is retried here, and so an outage uses up none of its delivery attempts. Those count only crashes, stops and lost locks.

Each job has a window of its own, since none waits for another. If its lock is lost and the job is delivered here again,
the new delivery joins that window's lane, and so starts only after the old one has ended.

A job with many deliveries is a *suspect*: it may have crashed its earlier workers. Another crash would cost each job in
this worker a delivery. So the worker acquires no more jobs until the suspect's handler has returned or raised.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from typing import Final, cast

from ottla.client.consumer.deserializing import Deserializers, Preparations
from ottla.client.registry.errors import RegistryError
from ottla.client.runtime.outage import is_outage
from ottla.client.share.locks import RecordLock
from ottla.client.share.member import ShareGroupMember
from ottla.client.share.records import ShareRecord
from ottla.client.worker.jobs import Intake, Job, JobWindow
from ottla.client.worker.queue.acknowledgements import STOP_SECONDS, Acknowledgements, warn_of_redelivery
from ottla.client.worker.queue.releases import Releases
from ottla.client.worker.queue.watch import QueueWatch
from ottla.client.worker.registry_wait import RegistryWait
from ottla.client.worker.worker import Worker
from ottla.errors import KafkaError
from ottla.model import NO_LEADER_EPOCH, AcknowledgeType, TopicPartition

WAITING_JOBS: Final = 100
"""How many jobs may wait for a retry while all handlers are busy, unless the handlers take more than this at once."""
SUSPECT_DELIVERIES: Final = 4
"""From this delivery on, a job is a suspect. By default, the fifth delivery is the last."""
SUSPECT_SECONDS: Final = 10.0
"""How long a job in its fourth delivery keeps the worker from acquiring others. After that, it counts as merely slow.

In a later delivery, a job remains a suspect until its first attempt ends, and is logged after this time.
"""


class QueueSource:
    """Moves acquired jobs to the schedule, and acknowledges them. The worker stops when `wait_for_end` returns."""

    def __init__(
        self,
        worker: Worker,
        member: ShareGroupMember,
        acknowledgements: Acknowledgements,
        releases: Releases,
        deserializers: Deserializers | Preparations,
        wait_for_end: Callable[[], Awaitable[None]] | None,
    ) -> None:
        self.worker = worker
        self._schedule = worker.schedule
        self._member = member
        self._locks = member.locks
        self._deserializers = deserializers
        self._wait_for_end = wait_for_end
        self._loop = asyncio.get_running_loop()
        preparations = deserializers if isinstance(deserializers, Preparations) else None
        self._registry = RegistryWait(worker, preparations, self._locks.changed.set)
        self._acknowledgements = acknowledgements
        self._releases = releases
        self._watch = QueueWatch(worker)
        self._unprepared: deque[RecordLock] = deque()
        """The jobs that wait for their deserializers."""
        self._windows: dict[tuple[str, int, int], JobWindow] = {}
        """The window of each unfinished job. The key is `record[:3]`: the topic, partition and offset."""
        self._lock_of: dict[Job, RecordLock] = {}
        """The lock of each unfinished delivery, until its loss is reported."""
        self._suspects: list[Job] = []
        self._finished = self._schedule.finished
        self._end: asyncio.Task[None] | None = None

    # ---- called by the worker

    def start(self) -> asyncio.Task[None]:
        self._locks.start_worker()
        if self._wait_for_end is not None:
            self._end = asyncio.create_task(self._stop_at_end(self._wait_for_end))
        return asyncio.create_task(self._read())

    def on_progress(self) -> None:
        self._accept_finished()
        self._ask_for_jobs()

    def check(self) -> None:
        """Log lost locks, stuck jobs and a full worker, and ask for jobs in case a suspect's time is over."""
        self._take_held([job for job, lock in self._lock_of.items() if not self._locks.is_held(lock)])
        self._ask_for_jobs()
        unfinished = self._unfinished_jobs()
        self._watch.check_jobs(unfinished)
        if self._room() <= 0:
            self._watch.check_full(unfinished)

    async def drain(self) -> None:
        """Release the waiting jobs, and then wait for the running ones."""
        self._ask_for_jobs()
        windows = set(self._windows.values())
        running = set(self._schedule.running_in(windows))
        self._release([job for job in self._lock_of if job not in running and not job.is_finished])
        await self.worker.drain(windows)

    def abandon(self) -> None:
        self.worker.abandon(self._windows.values())

    def give_back(self) -> None:
        self._accept_finished()
        self._release(list(self._lock_of))
        self._windows.clear()

    async def complete(self) -> None:
        """Release the jobs that a fetch in flight still acquires, and wait for all letters and acknowledgements."""
        await self._member.wait_for_fetches()
        self._release_unscheduled()
        deadline = self._loop.time() + STOP_SECONDS
        await self._releases.wait()
        await self._acknowledgements.wait(deadline)

    def close(self) -> None:
        self._locks.end_worker()
        self._releases.close()
        self._acknowledgements.close()
        if self._end is not None:
            self._end.cancel()

    # ---- acquiring jobs

    async def _stop_at_end(self, wait_for_end: Callable[[], Awaitable[None]]) -> None:
        try:
            await wait_for_end()
        except Exception as error:
            self.worker.fail(error)
        self.worker.request_stop()

    async def _read(self) -> None:
        """Schedule the jobs of each fetch, or release them during the stop, until cancelled."""
        while True:
            self._locks.changed.clear()
            if self.worker.is_stopping:
                self._release_unscheduled()  # a fetch may have been in flight
            else:
                self._read_acquired()
            await self._locks.changed.wait()

    def _read_acquired(self) -> None:
        """Schedule the new jobs and ask for more. A fetch's error is raised, unless it is an outage to wait for."""
        self._member.check()
        try:
            self._take_acquired()
            self._schedule_prepared()
            self._locks.raise_error()
        except KafkaError as error:
            if self.worker.options.until_end or not is_outage(error):
                raise
            self.worker.report_outage(error)
        except RegistryError as error:
            self._registry.rest_or_raise(error)
        self._ask_for_jobs()

    def _take_acquired(self) -> None:
        """Move the new locks to `_unprepared`, and have the member renew them."""
        for lock in self._locks.take_all():
            self._locks.start_processing(lock, self)
            self._unprepared.append(lock)

    def _schedule_prepared(self) -> None:
        """Schedule the acquired jobs in order, up to the first that waits for its schema."""
        while self._unprepared and (functions := self._deserializers_of(self._unprepared[0])) is not None:
            self._add(self._unprepared.popleft(), functions)
            self._registry.end_outage()
        self.worker.dispatch_gradually()

    def _deserializers_of(self, lock: RecordLock) -> Deserializers | None:
        """Return a job's deserializers, or None while they wait for the registry."""
        if isinstance(self._deserializers, Deserializers):
            return self._deserializers
        if self._registry.is_resting or self._deserializers.is_waiting():
            return None
        return self._deserializers.for_record(lock.record.key, lock.record.value, lock.record.headers)

    def _add(self, lock: RecordLock, functions: Deserializers) -> None:
        """Add a delivery to the schedule, behind any earlier delivery of the same job."""
        record = lock.record
        if (window := self._windows.get(record[:3])) is None:
            window = self._windows[record[:3]] = JobWindow(TopicPartition(record.topic, record.partition))
        is_suspect = _is_suspect(lock)
        intake = Intake(
            None if functions == (None, None) else functions, NO_LEADER_EPOCH, self._loop.time(), is_suspect
        )
        (job,) = self._schedule.add(window, [record], intake)
        self._lock_of[job] = lock
        if is_suspect:
            self._suspects.append(job)

    def _room(self) -> int:
        """Return how many more jobs the worker may hold, whether they run or wait for a retry."""
        capacity = self._schedule.capacity
        return capacity + max(WAITING_JOBS, capacity) - len(self._windows)

    def _ask_for_jobs(self) -> None:
        """Tell the sessions how many jobs to fetch: enough for the free handlers, but none beside a suspect."""
        wanted = min(self._schedule.count_vacancies(), self._room()) - len(self._unprepared)
        self._suspects = [job for job in self._suspects if self._is_still_suspect(job)]
        has_suspect = bool(self._suspects) or any(map(_is_suspect, self._unprepared))
        self._locks.demand = 0 if has_suspect else max(0, wanted)
        self._member.wake_sessions()

    def _is_still_suspect(self, job: Job) -> bool:
        """Return whether a job with many deliveries must still run alone, and log it if that takes long."""
        if job.is_finished or job.outage is not None:  # an attempt has ended without crashing the worker
            return False
        if self._loop.time() - job.intake.read_at < SUSPECT_SECONDS:
            return True
        deliveries = cast(ShareRecord, job.record).delivery_count
        if deliveries == SUSPECT_DELIVERIES:
            return False
        self._watch.report_suspect(job, deliveries)
        return True

    # ---- finishing jobs

    def _accept_finished(self) -> None:
        """Accept the jobs that have finished since the last call, and drop their empty windows."""
        jobs = [self._finished.popleft() for _ in range(len(self._finished))]  # threads may be adding more
        self._acknowledgements.send(AcknowledgeType.ACCEPT, self._take_held(jobs))
        for job in jobs:
            place = job.record[:3]
            if self._windows.get(place) is job.window and self._schedule.oldest(job.window) is None:
                del self._windows[place]

    def _release_unscheduled(self) -> None:
        """Release the acquired jobs that have not reached the schedule."""
        self._release([])

    def _release(self, jobs: list[Job]) -> None:
        """Release these jobs, and all that have not reached the schedule."""
        self._take_acquired()
        job_of = {self._lock_of[job]: job for job in jobs}
        locks = [*self._take_held(jobs), *filter(self._locks.is_held, self._unprepared)]
        self._unprepared.clear()
        self._releases.give_back({lock: job_of.get(lock) for lock in locks})

    def _take_held(self, jobs: Iterable[Job]) -> list[RecordLock]:
        """Forget the locks of these jobs. Return those that are still held, and report the lost ones."""
        held: list[RecordLock] = []
        lost: list[RecordLock] = []
        for job in jobs:
            lock = self._lock_of.pop(job, None)
            if lock is None:  # an earlier call has taken it
                continue
            if lock.block is not self:  # the handler has acknowledged the job itself, which undoes `start_processing`
                continue
            (held if self._locks.is_held(lock) else lost).append(lock)
        if lost:
            reason = "it has expired, or the connection to its broker was lost"
            if (error := lost[0].renewal_error) is not None:
                reason = f"it could not be renewed: {error}"
            warn_of_redelivery(lost, "lost the lock of", reason)
        return held

    def _unfinished_jobs(self) -> list[Job]:
        """Return the oldest unfinished delivery of each job, in the order in which they were acquired."""
        return [job for window in self._windows.values() if (job := self._schedule.oldest(window)) is not None]

    # ---- called by the consumer

    def pending(self) -> dict[TopicPartition, list[float]]:
        """Return the loop times at which the unfinished jobs of each partition were acquired."""
        times: dict[TopicPartition, list[float]] = {}
        for job in self._unfinished_jobs():
            times.setdefault(job.window.partition, []).append(job.intake.read_at)
        return times

    def problems(self) -> dict[str, str | None]:
        """Return a sentence, or None, for each kind of problem that only a worker can have."""
        return {
            "registry": self._registry.describe_outage(),
            "handler": self.worker.describe_failing(self._windows.values()),
        }


def _is_suspect(lock: RecordLock) -> bool:
    return lock.record.delivery_count >= SUSPECT_DELIVERIES
