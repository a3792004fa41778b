"""A share group as the source of a worker.

A *job* here is a record of the queue. The broker may deliver it several times, and each delivery gets its own `Job`.

The source acquires a job only for a free handler, and keeps the job's lock until the job is finished. A job that fails
is retried here, and so an outage uses up none of its delivery attempts. Those count only crashes, stops and lost locks.

Each job has a window of its own, since none waits for another. If a job's lock is lost, the broker may deliver the job
here again while its handler still runs. The new delivery then waits until the old one has ended. If the old one has
finished the job, the new one is accepted without running; see `unconfirmed.py`.

The source tells `last_deliveries.py` when each delivery arrives and how it ends, and starts no job while that module
stores one.

A job with many deliveries is a *suspect*: it may have crashed its earlier workers. Another crash would cost each job in
this worker a delivery. So the worker acquires no more jobs until the suspect's handler has returned or raised.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Final, cast

from ottla.client.consumer.deserializing import Deserializers, Preparations
from ottla.client.registry.errors import RegistryError
from ottla.client.runtime.outage import is_outage
from ottla.client.share.locks import RecordLock
from ottla.client.share.member import ShareGroupMember
from ottla.client.share.records import ShareRecord
from ottla.client.worker.jobs import Ending, Intake, Job, JobWindow
from ottla.client.worker.ledger import QueueLedger
from ottla.client.worker.queue.acknowledgements import STOP_SECONDS, Acknowledgements, warn_of_redelivery
from ottla.client.worker.queue.last_deliveries import LastDeliveries
from ottla.client.worker.queue.unconfirmed import UnconfirmedJobs
from ottla.client.worker.queue.watch import QueueWatch
from ottla.client.worker.registry_wait import RegistryWait
from ottla.client.worker.worker import Worker
from ottla.errors import InvalidRecordState, KafkaError
from ottla.model import NO_LEADER_EPOCH, AcknowledgeType, TopicPartition

WAITING_JOBS: Final = 100
"""How many jobs may wait for a retry while all handlers are busy, unless the handlers take more than this at once."""
SUSPECT_DELIVERIES: Final = 4
"""From this delivery on, a job is a suspect. So is a job in its last delivery, under a lower limit than five."""
SUSPECT_SECONDS: Final = 10.0
"""How long a suspect keeps the worker from acquiring other jobs. After that, it counts as merely slow.

From the fifth delivery on, a job remains a suspect until its first attempt ends, and is logged after this time.
"""


class QueueSource:
    """Moves acquired jobs to the schedule, and acknowledges them. The worker stops when `wait_for_end` returns."""

    def __init__(
        self,
        worker: Worker,
        ledger: QueueLedger,
        member: ShareGroupMember,
        acknowledgements: Acknowledgements,
        last_deliveries: LastDeliveries,
        deserializers: Deserializers | Preparations,
        wait_for_end: Callable[[], Awaitable[None]] | None,
    ) -> None:
        self.worker = worker
        self._schedule = worker.schedule
        self._ledger = ledger
        self._member = member
        self._locks = member.locks
        self._deserializers = deserializers
        self._wait_for_end = wait_for_end
        self._loop = asyncio.get_running_loop()
        preparations = deserializers if isinstance(deserializers, Preparations) else None
        self._registry = RegistryWait(worker, preparations, self._locks.changed.set)
        self._acknowledgements = acknowledgements
        self._last_deliveries = last_deliveries
        self._unconfirmed = UnconfirmedJobs()
        self._watch = QueueWatch(worker)
        self._unprepared: deque[RecordLock] = deque()
        """The jobs that wait for their deserializers."""
        self._repeated: list[RecordLock] = []
        """The deliveries that wait for an earlier delivery of the same job to end."""
        self._windows: dict[tuple[str, int, int], JobWindow] = {}
        """The window of each unfinished job. The key is `record[:3]`: the topic, partition and offset."""
        self._lock_of: dict[Job, RecordLock] = {}
        """The lock of each unfinished delivery, even if that lock is lost."""
        self._suspects: list[Job] = []
        self._finished = ledger.finished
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
        self._report_lost(self._lock_of.values())
        self._unconfirmed.forget_old()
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
        self._windows.clear()
        self._resume_repeated()
        self._release(list(self._lock_of))

    async def complete(self) -> None:
        """Release the jobs that a fetch in flight still acquires, and wait for all letters and acknowledgements."""
        await self._member.wait_for_fetches()
        self._release_unscheduled()
        deadline = self._loop.time() + STOP_SECONDS
        await self._last_deliveries.wait()
        await self._acknowledgements.wait(deadline)

    async def close(self) -> None:
        self._locks.end_worker()
        self._acknowledgements.close()
        if self._end is not None:
            self._end.cancel()
        await self._last_deliveries.close()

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
        self._take_acquired()
        self._member.check()
        try:
            self._schedule_prepared()
            self._locks.raise_error()
        except KafkaError as error:
            if self.worker.options.until_end or not is_outage(error):
                # The stop begins only when this task has ended. A fetch before then would acquire a job that was just
                # released, and use up another of its deliveries.
                self._locks.demand = 0
                raise
            self.worker.report_outage(error)
        except RegistryError as error:
            self._registry.rest_or_raise(error)
        self._ask_for_jobs()

    def _take_acquired(self) -> None:
        """Move the new locks to `_unprepared`, and have the member renew them."""
        for lock in self._locks.take_all():
            self._locks.start_processing(lock, self)
            self._last_deliveries.add(lock)
            self._unprepared.append(lock)

    def _schedule_prepared(self) -> None:
        """Schedule the acquired jobs in order, up to the first that waits for its schema."""
        if not self._last_deliveries.may_start_jobs():
            return
        while self._unprepared and (functions := self._deserializers_of(self._unprepared[0])) is not None:
            lock = self._unprepared.popleft()
            if self._must_run(lock):
                self._add(lock, functions)
            self._registry.end_outage()
        self.worker.dispatch_gradually()

    def _deserializers_of(self, lock: RecordLock) -> Deserializers | None:
        """Return a job's deserializers, or None while they wait for the registry."""
        if isinstance(self._deserializers, Deserializers):
            return self._deserializers
        if self._registry.is_resting or self._deserializers.is_waiting():
            return None
        return self._deserializers.for_record(lock.record.key, lock.record.value, lock.record.headers)

    def _must_run(self, lock: RecordLock) -> bool:
        """Return whether a delivery needs the handler. If this worker knows its job, keep or accept it instead."""
        if lock.record[:3] in self._windows:
            self._repeated.append(lock)
            return False
        if (ending := self._unconfirmed.take(lock)) is not None:
            self._last_deliveries.end(lock, ending, None)
            self._accept({lock: ending})
            return False
        return True

    def _add(self, lock: RecordLock, functions: Deserializers) -> None:
        """Add a delivery to the schedule."""
        record = lock.record
        window = self._windows[record[:3]] = JobWindow(TopicPartition(record.topic, record.partition))
        deserializers = None if functions == (None, None) else functions
        runs_unbatched = record.delivery_count >= SUSPECT_DELIVERIES
        intake = Intake(deserializers, NO_LEADER_EPOCH, self._loop.time(), runs_unbatched)
        (job,) = self._schedule.add(window, [record], intake)
        self._lock_of[job] = lock
        if self._is_suspect(lock):
            self._suspects.append(job)

    def _room(self) -> int:
        """Return how many more jobs the worker may hold, whether they run or wait for a retry."""
        capacity = self._schedule.capacity
        return capacity + max(WAITING_JOBS, capacity) - len(self._windows)

    def _ask_for_jobs(self) -> None:
        """Tell the sessions how many jobs to fetch: enough for the free handlers, but none beside a suspect."""
        wanted = min(self._schedule.count_vacancies(), self._room()) - len(self._unprepared)
        self._suspects = [job for job in self._suspects if self._is_still_suspect(job)]
        has_suspect = bool(self._suspects) or any(map(self._is_suspect, self._unprepared))
        may_fetch = self._last_deliveries.may_start_jobs() and not has_suspect
        self._locks.demand = max(0, wanted) if may_fetch else 0
        self._member.wake_sessions()

    def _is_suspect(self, lock: RecordLock) -> bool:
        count = lock.record.delivery_count
        return count >= SUSPECT_DELIVERIES or (count > 1 and self._last_deliveries.is_followed(lock))

    def _is_still_suspect(self, job: Job) -> bool:
        """Return whether a job with many deliveries must still run alone, and log it if that takes long."""
        if job.is_finished or job.outage is not None:  # an attempt has ended without crashing the worker
            return False
        if self._loop.time() - job.intake.read_at < SUSPECT_SECONDS:
            return True
        deliveries = cast(ShareRecord, job.record).delivery_count
        if deliveries <= SUSPECT_DELIVERIES:
            return False
        self._watch.report_suspect(job, deliveries)
        return True

    # ---- finishing jobs

    def _accept_finished(self) -> None:
        """Accept the jobs that have left the schedule since the last call."""
        endings: dict[RecordLock, Ending] = {}
        for _ in range(len(self._finished)):  # threads may be adding more
            job = self._finished.popleft()
            lock = self._lock_of.pop(job, None)
            if lock is None:  # a thread has finished the job just as a stop gave it back
                continue
            del self._windows[lock.record[:3]]
            endings[lock] = ending = _ending_of(job, lock)
            self._last_deliveries.end(lock, ending, job)
        self._accept(endings)
        if endings and self._repeated:
            self._resume_repeated()

    def _accept(self, endings: dict[RecordLock, Ending]) -> None:
        """Accept the jobs whose locks are held. If a finished job cannot be accepted, expect it to come again."""

        def expect_again(locks: Collection[RecordLock]) -> None:
            for lock in locks:
                if endings[lock] is not Ending.UNFINISHED:
                    self._unconfirmed.add(lock, endings[lock])

        def on_failure(errors: Mapping[RecordLock, KafkaError]) -> None:
            refused = {lock for lock, error in errors.items() if isinstance(error, InvalidRecordState)}
            # `unconfirmed.py` explains why a refused success is forgotten. A skipped job must not get a second letter.
            expect_again([lock for lock in errors if lock not in refused or endings[lock] is Ending.SKIPPED])

        held: list[RecordLock] = []
        lost: list[RecordLock] = []
        for lock in endings:
            if lock.acknowledged_as is None:  # a handler may acknowledge its job itself
                (held if self._locks.is_held(lock) else lost).append(lock)
        self._acknowledgements.send(AcknowledgeType.ACCEPT, held, on_failure)
        if lost:
            self._report_lost(lost)
            expect_again(lost)

    def _resume_repeated(self) -> None:
        """Have the reader look again at the deliveries that wait for an earlier one."""
        self._unprepared.extendleft(reversed(self._repeated))
        self._repeated.clear()
        self._locks.changed.set()

    def _release_unscheduled(self) -> None:
        """Release the acquired jobs that have not reached the schedule."""
        self._release([])

    def _release(self, jobs: list[Job]) -> None:
        """Release these jobs, and all that have not reached the schedule."""
        self._take_acquired()
        unfinished: dict[RecordLock, Job | None] = {self._lock_of.pop(job): job for job in jobs}
        for job in jobs:
            self._windows.pop(job.record[:3], None)
        self._report_lost(unfinished)
        unfinished |= dict.fromkeys(filter(self._must_run, self._unprepared))
        self._unprepared.clear()
        self._last_deliveries.give_back(unfinished)

    def _report_lost(self, locks: Collection[RecordLock]) -> None:
        """Log those of the locks that are lost, each only once."""
        lost = [lock for lock in locks if lock.block is self and not self._locks.is_held(lock)]
        if lost:
            reason = "it has expired, or the connection to its broker was lost"
            if (error := lost[0].renewal_error) is not None:
                reason = f"it could not be renewed: {error}"
            warn_of_redelivery(lost, "lost the lock of", reason)
        for lock in lost:
            self._locks.remove(lock)

    def _unfinished_jobs(self) -> list[Job]:
        """Return the unfinished jobs, in the order in which they were acquired."""
        return [job for window in self._windows.values() if (job := self._ledger.oldest(window)) is not None]

    # ---- called by the consumer

    def note_lock_lost(self, records: Collection[ShareRecord]) -> None:
        """Note that a call such as `renew` is about to raise `LockLost` for these jobs.

        A handler may catch that error and return at once, because it expects the job to be delivered again. If that
        return counted as a success, the next delivery would be accepted although the job has never been done.
        """
        places = {record[:3] for record in records}
        for lock in self._lock_of.values():
            if lock.record[:3] in places:
                lock.has_raised_lock_lost = True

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
            "dead_letters": self._last_deliveries.describe_problem(),
        }


def _ending_of(job: Job, lock: RecordLock) -> Ending:
    """Return what has become of a delivery that has left the schedule."""
    if job.is_skipped:
        return Ending.SKIPPED
    if lock.has_raised_lock_lost:
        return Ending.UNFINISHED
    if lock.acknowledged_as is not None:  # by the handler itself
        return Ending.UNFINISHED if lock.acknowledged_as is AcknowledgeType.RELEASE else Ending.SUCCEEDED
    return Ending.UNFINISHED if job.is_left_out else Ending.SUCCEEDED
