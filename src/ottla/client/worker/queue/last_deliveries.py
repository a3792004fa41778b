"""Keeps the promise of a queue's worker: every job either finishes or is in the dead-letter topic.

The broker delivers a job only a limited number of times, five by default. If the last delivery ends without an
acceptance, the broker gives the job up. A crash, a lost lock and a stop all end a delivery in that way, and a worker
that has crashed can store nothing. So the worker stores the job first:

1. A job arrives that has been delivered before. The worker begins a *standstill*: it starts no job and no retry,
   because any of them might kill the process. It also stops fetching, since a fetch might bring another last delivery.
2. The worker reads the group's delivery limit. If the job has deliveries left, the standstill ends and nothing is
   stored. A delivery beyond the limit is a last one too, because an operator may have lowered the limit. If the limit
   cannot be read, it may be lower than the default, so this delivery is treated as the last.
3. The worker stores a *provisional letter*: a dead letter with a header that marks it. Then the standstill ends.
4. The job runs, and its delivery ends in one of the ways in this table.

| The job | The worker then | `replay` |
|---|---|---|
| Succeeds | Stores a receipt, during a second standstill | Leaves the job out |
| Is bad | Stores an ordinary letter, as for any bad job | Runs the job once, since both letters have one id |
| Is unfinished at a stop | Stores an ordinary letter, and accepts the job | Runs the job once |
| Is unfinished and loses its lock | Counts and logs the provisional letter | Runs the job |
| Dies with the worker | | Runs the job |

A stop stores the ordinary letter because a subscriber of the topic may skip provisional ones. It accepts the job only
if the delivery is known to be the last and the provisional letter is stored. Otherwise it releases the job, which the
broker may yet deliver again. For example, take a stop while the limit cannot be read. In a job's second delivery, the
worker only releases the job. From the fifth delivery on, which is the default limit, it also stores an ordinary letter.

Without `DeadLetters`, the topic is `GROUP.dead`, which the first letter creates. A job that such a worker's `on_error`
skips gets a receipt, like one that succeeds.

A receipt is stored only after the handler has returned, so a crash at any later step can only make a job run twice.

A lock that is lost during step 3 neither ends the standstill nor stops the write, because the worker may now have the
job's only copy. In step 4 the job then counts as unfinished: the handler does not get it, and it earns no receipt.

The time from the broker's delivery to step 3 remains unprotected, since a handler that is already running may kill the
worker. Only the broker's own dead-letter topic covers that gap.

If step 3 fails, the worker keeps trying until the letter is stored or the job has finished. `standstills.py` decides
how long the jobs wait meanwhile: for ever if the broker is unreachable or out of space, but only until the first error
if the topic is missing or forbidden. For a missing topic, that error takes five seconds (`letters/sender.py`). When the
standstill ends without a letter, the worker logs an error and runs the job, which a crash would now lose. A stop keeps
trying for `STOP_STORE_SECONDS`. It cannot save the job after that, because the protocol has no way to give a delivery
back. So it logs each job that has no letter, with the command that sends the job again, and `process` raises.
"""

import asyncio
import shlex
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from ottla.client.errors import JobNotSaved
from ottla.client.network.cluster import Cluster
from ottla.client.runtime.logs import client_logger
from ottla.client.share.locks import RecordLock
from ottla.client.share.member import ShareGroupMember
from ottla.client.worker.jobs import Ending, Job
from ottla.client.worker.letters.letter_format import place_of
from ottla.client.worker.letters.writer import MAX_RETRY_SECONDS, DeadLetterWriter, retry_delay_seconds
from ottla.client.worker.queue.acknowledgements import Acknowledgements
from ottla.client.worker.queue.delivery_limit import LOWEST_LIMIT, DeliveryLimit
from ottla.client.worker.queue.standstills import Delivery, Standstills
from ottla.client.worker.worker import Worker
from ottla.errors import KafkaError
from ottla.model import AcknowledgeType

_log = client_logger(__name__)

REVIEW_SECONDS: Final = 0.25
"""How often the standstills are reviewed, while there are any."""
STOP_STORE_SECONDS: Final = 13.0
"""How long a stop waits for letters and receipts. The rest of `STOP_SECONDS` is left for the acknowledgements."""
NO_FAILURE: Final = "Unfinished: no attempt has failed in this delivery"
"""The reason for a job without an error. It names only this delivery, since a worker knows no earlier ones."""
NO_ANSWER: Final = "the topic has not answered before the end of the stop"


class LastDeliveries:
    """Follows each delivery that may be the last with a task, from `add` until its letter or receipt is stored."""

    def __init__(
        self,
        worker: Worker,
        letters: DeadLetterWriter,
        member: ShareGroupMember,
        acknowledgements: Acknowledgements,
        limit: DeliveryLimit,
        cluster: Cluster,
    ) -> None:
        self._worker = worker
        self._letters = letters
        self._has_policy = worker.dead_letters is not None
        """Whether the worker has `DeadLetters`. If so, it has prepared the topic, and stores the jobs that it skips."""
        self._member = member
        self._acknowledgements = acknowledgements
        self._limit = limit
        self._cluster = cluster
        self._loop = asyncio.get_running_loop()
        self._deliveries: dict[RecordLock, Delivery] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._standstills = Standstills(patience_seconds=cluster.api_timeout_ms / 1000)
        self._review_timer: asyncio.TimerHandle | None = None

    # ---- called by the source

    def may_start_jobs(self) -> bool:
        """Return False while the worker must neither start nor fetch a job. Any thread may call this."""
        return self._standstills.is_empty

    def is_followed(self, lock: RecordLock) -> bool:
        """Return whether a delivery is the last, or may be."""
        return lock in self._deliveries

    def add(self, lock: RecordLock) -> None:
        """Take note of a job that has just arrived. The caller must later pass it to `end` or `give_back`."""
        if lock.record.delivery_count < LOWEST_LIMIT:
            return
        delivery = self._deliveries[lock] = Delivery(lock)
        self._standstills.begin_for_letter(delivery, self._loop.time())
        self._review_standstills_soon()
        task = asyncio.create_task(self._follow(delivery))
        self._tasks.add(task)
        task.add_done_callback(partial(self._forget, delivery))

    def end(self, lock: RecordLock, ending: Ending, job: Job | None) -> None:
        """Note how a delivery has ended. The caller acknowledges the job."""
        if (delivery := self._deliveries.get(lock)) is None:
            return
        if ending is Ending.SKIPPED and not self._has_policy:
            ending = Ending.SUCCEEDED
        delivery.ending, delivery.job = ending, job
        delivery.ended.set()
        if ending is Ending.SUCCEEDED and delivery.letter is not None:
            # The delivery's task could begin this only in a later turn of the loop, when the next job has started.
            self._standstills.begin_for_receipt(delivery, self._loop.time())
            self._review_standstills_soon()

    def give_back(self, jobs: dict[RecordLock, Job | None]) -> None:
        """Give unfinished jobs back at a stop. Those that may be in their last delivery are stored first."""
        for lock, job in jobs.items():
            if lock in self._deliveries:
                self._deliveries[lock].is_given_back = True
                self.end(lock, Ending.UNFINISHED, job)
        others = [lock for lock in jobs if lock not in self._deliveries]
        self._acknowledge_if_held(AcknowledgeType.RELEASE, others)

    async def wait(self) -> None:
        """Wait for the letters and receipts at a stop, and fail the worker if a job stays without its letter."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=STOP_STORE_SECONDS)
        late = list(self._deliveries.values())
        if self._tasks:
            self._cancel_tasks()
            await asyncio.wait(self._tasks)
        if unsaved := [place_of(one.record) for one in late if one.needs_letter and one.is_probably_last]:
            message = (
                f"the worker has stopped without a dead letter for the last delivery of {', '.join(unsaved)}; "
                "the log has the command that sends each such job again"
            )
            self._worker.fail(JobNotSaved(message))

    async def close(self) -> None:
        self._cancel_tasks()
        await self._letters.close()

    def _cancel_tasks(self) -> None:
        for task in self._tasks:
            task.cancel()

    def describe_problem(self) -> str | None:
        """Return a sentence for the status if the topic has failed to take a letter or a receipt."""
        for delivery in self._deliveries.values():
            if delivery.error is not None:
                cause = type(delivery.error).__name__
                return f"cannot write to the dead-letter topic for job {place_of(delivery.record)}: {cause}"
        return None

    # ---- the task of one delivery

    async def _follow(self, delivery: Delivery) -> None:
        limit = await self._limit.read()
        delivery_count = delivery.lock.record.delivery_count
        # The count can exceed the limit, because an operator can lower the limit while a job has deliveries behind it.
        has_deliveries_left = limit is not None and delivery_count < limit
        if has_deliveries_left or not self._letters.can_store(delivery.record):
            return
        delivery.is_known_last = limit is not None
        if delivery.is_probably_last and not delivery.is_known_last:
            self._limit.warn_of_unknown_limit()

        await self._store_letter(delivery)
        # A fetch that is in flight at another broker may bring a last delivery too, and this job may kill the worker.
        await self._member.wait_for_fetches()
        # If the job has already run and succeeded, `end` may have begun the standstill for its receipt, which must go
        # on. `_forget` ends any standstill that is left when this task returns.
        if not delivery.ended.is_set():
            self._end_standstill(delivery)
        if delivery.letter is not None and not self._has_policy:
            await self._letters.keep_letters()

        await delivery.ended.wait()
        if delivery.letter is None:  # the job has finished before the topic took its letter
            return
        if delivery.ending is Ending.SUCCEEDED:
            while not await self._try(delivery, partial(self._letters.store_receipt, delivery.letter)):
                await asyncio.sleep(MAX_RETRY_SECONDS)
        elif delivery.ending is Ending.UNFINISHED and delivery.is_probably_last:
            await self._leave_to_replay(delivery)

    async def _store_letter(self, delivery: Delivery) -> None:
        """Try until the letter is stored or the job has finished. After a lost lock, we may have its only copy."""

        async def store() -> None:
            delivery.letter = await self._letters.store_provisional(
                delivery.record, delivery.lock.record.delivery_count
            )

        failures = 0
        while delivery.needs_letter and not await self._try(delivery, store):
            self._review_standstills()  # this error may be one that is not worth a wait
            failures += 1
            await asyncio.sleep(min(retry_delay_seconds(failures), MAX_RETRY_SECONDS))

    async def _try(self, delivery: Delivery, store: Callable[[], Awaitable[None]]) -> bool:
        """Write to the dead-letter topic once, and return whether that has worked."""
        try:
            await store()
        except KafkaError as error:
            delivery.error = error
            message = "cannot write to the dead-letter topic for the last delivery of job %s, and keeps trying: %s"
            self._worker.throttle.remind(_log, message, place_of(delivery.record), str(error), kind=type(error))
            return False
        delivery.error = None
        self._standstills.note_topic_works()
        return True

    async def _leave_to_replay(self, delivery: Delivery) -> None:
        """Count and log the letter of a job that has not finished. At a stop, also store an ordinary letter."""
        if self._is_delivered_again(delivery):
            return
        job = delivery.job
        failure = None if job is None else job.last_failure
        is_stop = delivery.is_given_back and self._member.locks.is_held(delivery.lock)
        cause = "the worker stopped" if is_stop else "the worker lost or released the lock"
        reason = f"{failure or NO_FAILURE}; {cause} during the job's last delivery"
        self._letters.note_unfinished(delivery.record, 0 if job is None else job.attempts, reason)
        if not is_stop:
            # Without the lock, another worker may have finished the job. A letter after its receipt would repeat it.
            return
        try:
            # A subscriber of the topic skips provisional letters, since their jobs may succeed. It needs this letter.
            await self._letters.store(delivery.record, reason)
        except KafkaError as error:
            _report_only_provisional(delivery, error)
        except asyncio.CancelledError:
            _report_only_provisional(delivery, NO_ANSWER)
            raise

    def _is_delivered_again(self, delivery: Delivery) -> bool:
        """Return whether this worker has the job once more. A broker that crashes does not count a delivery."""
        open_deliveries = [other for other in self._deliveries.values() if not other.ended.is_set()]
        return any(place_of(other.record) == place_of(delivery.record) for other in open_deliveries)

    def _forget(self, delivery: Delivery, task: asyncio.Task[None]) -> None:
        """Clean up after a delivery's task, and acknowledge a job that a stop has given back."""
        self._tasks.remove(task)
        del self._deliveries[delivery.lock]
        self._end_standstill(delivery)
        if task.cancelled():
            _report_unstored(delivery, self._cluster.entrance)
        elif (error := task.exception()) is not None:
            self._worker.fail(error)
        if delivery.is_given_back:
            # After a release, the broker would report the job as given up, and might store a dead letter of its own.
            is_set_aside = delivery.is_known_last and delivery.letter is not None
            kind = AcknowledgeType.ACCEPT if is_set_aside else AcknowledgeType.RELEASE
            self._acknowledge_if_held(kind, [delivery.lock])

    def _acknowledge_if_held(self, kind: AcknowledgeType, locks: list[RecordLock]) -> None:
        self._acknowledgements.send(kind, list(filter(self._member.locks.is_held, locks)))

    # ---- standstills

    def _end_standstill(self, delivery: Delivery) -> None:
        self._standstills.end(delivery)
        self._wake_source_if_free()

    def _review_standstills_soon(self) -> None:
        if self._review_timer is None:
            self._review_timer = self._loop.call_later(REVIEW_SECONDS, self._on_review_timer)

    def _on_review_timer(self) -> None:
        self._review_timer = None
        self._review_standstills()
        if not self._standstills.is_empty:
            self._review_standstills_soon()

    def _review_standstills(self) -> None:
        """End the standstills that have lasted long enough, and log what an operator should know."""
        if self._standstills.is_empty:
            return
        review = self._standstills.review(self._loop.time())
        for delivery in review.overdue:
            message = (
                "no job runs until job %s is stored in the dead-letter topic, and stopping this worker may lose that "
                "job; check that the broker is reachable, and that neither its disk nor its size cap is full"
            )
            self._worker.throttle.remind(_log, message, place_of(delivery.record))
        for delivery in review.unprotected:
            message = "job %s is not stored as a dead letter yet; the worker goes on, but a crash may now lose the job"
            _log.error(message, place_of(delivery.record))
        self._wake_source_if_free()

    def _wake_source_if_free(self) -> None:
        """Have the source start and fetch jobs again, unless a standstill remains."""
        if self._standstills.is_empty:
            self._member.locks.changed.set()


def _report_only_provisional(delivery: Delivery, cause: object) -> None:
    message = "job %s has only a provisional dead letter, which a replay runs but a subscriber may skip: %s"
    _log.warning(message, place_of(delivery.record), cause)


def _report_unstored(delivery: Delivery, address: str) -> None:
    """Log what the end of a stop has cut short. This is never throttled, since it may be a job's only trace."""
    place, cause = place_of(delivery.record), delivery.error or NO_ANSWER
    if delivery.ending is Ending.SUCCEEDED:
        _log.warning("job %s has finished, but a replay may run it again, because it has no receipt: %s", place, cause)
    elif delivery.needs_letter:
        message = (
            "job %s %s its last delivery and cannot be stored as a dead letter, so the broker may give it up: %s; "
            "to send the job again, run `%s`"
        )
        command = _resending(delivery, address)
        _log.error(message, place, "is in" if delivery.is_known_last else "may be in", cause, command)


def _resending(delivery: Delivery, address: str) -> str:
    """Return the command that appends a copy of a job to its topic.

    It names the broker, because a topic of the same name on the default broker would hold another job.
    """
    topic, partition, offset = delivery.record[:3]
    where = f"{topic} -b {shlex.quote(address)}"
    read = f"ottla consume {where} --partition {partition} --from {offset} --count 1 --json"
    return f"{read} | ottla produce {where} --input json"
