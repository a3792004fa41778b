"""Keeps the promise of a queue with `DeadLetters`: every job either finishes or is in the dead-letter topic.

The broker delivers a job only a limited number of times, five by default. If the last delivery ends without an
acceptance, the broker gives the job up. A crash, a lost lock and a stop all end a delivery in that way, and a worker
that has crashed can store nothing. So the worker stores the job first:

1. A job arrives that has been delivered before. The worker stops starting jobs, because any of them might kill the
   process. That includes retries. It also stops fetching, because a fetch might bring another last delivery.
2. The worker reads the group's delivery limit. If the job has deliveries left, the worker goes on as usual. If the
   limit cannot be read, this delivery may be the last, and is treated as such.
3. The worker stores a *provisional letter*: a dead letter with a header that marks it. Then jobs may start again.
4. The delivery ends, in one of the ways in this table.

| The job | The worker then | `replay` |
|---|---|---|
| Succeeds | Stores a receipt | Leaves the job out |
| Is bad | Has stored the usual letter, with the error | Runs the job once, since both letters have one id |
| Is unfinished at a stop, or loses its lock | Counts and logs the letter | Runs the job |
| Dies with the worker | | Runs the job |

A receipt is stored only after the handler has returned, so a crash at any later step can only make a job run twice.

The time from the broker's delivery to step 3 remains unprotected, since a handler that is already running may kill the
worker. Only the broker's own dead-letter topic covers that gap.

Step 3 waits as long as the broker is unreachable or out of space. The job may have killed its earlier workers, so
running it without a letter would lose it. Waiting does not cure other errors, such as a missing topic. After those, the
job runs without its letter, because the next stop would lose a job that only waits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final, cast

from ottla.client.consumer.records import ConsumerRecord
from ottla.client.runtime.logs import client_logger
from ottla.client.share.locks import RecordLock
from ottla.client.share.member import ShareGroupMember
from ottla.client.worker.jobs import Ending, Job
from ottla.client.worker.letters.letter_format import place_of
from ottla.client.worker.letters.outside_failures import is_cluster_outage
from ottla.client.worker.letters.writer import DeadLetterWriter, StoredLetter, retry_delay_seconds
from ottla.client.worker.queue.acknowledgements import Acknowledgements
from ottla.client.worker.queue.delivery_limit import DEFAULT_LIMIT, LOWEST_LIMIT, DeliveryLimit
from ottla.client.worker.worker import Worker
from ottla.errors import KafkaError
from ottla.model import AcknowledgeType

_log = client_logger("ottla.client.share.consumer")

MAX_RETRY_SECONDS: Final = 2.0
"""The longest delay before a letter or a receipt is sent again. It is short, because all jobs may be waiting."""
RECEIPT_SECONDS: Final = 1.0
"""How long other jobs wait for a receipt. If one of them killed the worker first, `replay` would repeat the job."""
STOP_STORE_SECONDS: Final = 13.0
"""How long a stop waits for letters and receipts. The rest of `STOP_SECONDS` is left for the acknowledgements."""


@dataclass(eq=False)
class _Delivery:
    """A delivery that is its job's last, or may be."""

    lock: RecordLock
    is_known_last: bool = False
    letter: StoredLetter | None = None
    error: KafkaError | None = None
    """Why the letter or the receipt is not stored yet."""
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    ending: Ending = Ending.UNFINISHED
    job: Job | None = None
    """Set at the end, if the delivery has reached the schedule."""
    is_given_back: bool = False
    """Whether a stop has left the job's acknowledgement to `LastDeliveries`."""

    @property
    def record(self) -> ConsumerRecord:
        return cast(ConsumerRecord, self.lock.record)

    @property
    def is_probably_last(self) -> bool:
        """Whether the job has reached the delivery limit, or the default limit if the real one is unknown."""
        # Each deployment makes the broker deliver healthy jobs again, so a second delivery is no sign of danger.
        return self.is_known_last or self.lock.record.delivery_count >= DEFAULT_LIMIT

    @property
    def needs_letter(self) -> bool:
        return self.letter is None and self.ending is Ending.UNFINISHED


class LastDeliveries:
    """Follows each delivery that may be the last with a task, from `add` until its letter or receipt is stored.

    If the topic refuses a letter for good, jobs wait for `patience_seconds`. Without `DeadLetters`, no delivery is
    followed.
    """

    def __init__(
        self,
        worker: Worker,
        member: ShareGroupMember,
        acknowledgements: Acknowledgements,
        limit: DeliveryLimit,
        patience_seconds: float,
    ) -> None:
        self._worker = worker
        self._member = member
        self._acknowledgements = acknowledgements
        self._limit = limit
        self._patience_seconds = patience_seconds
        self._loop = asyncio.get_running_loop()
        self._deliveries: dict[RecordLock, _Delivery] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._holds: dict[_Delivery, asyncio.TimerHandle] = {}
        """The deliveries for which all jobs wait, each with the timer that ends the wait."""
        self._is_topic_broken = False
        """Whether the topic has taken nothing since a wait ran out. Each later job would stop the worker as long."""

    # ---- called by the source

    def may_start_jobs(self) -> bool:
        """Return False while the worker must neither start nor fetch a job. Any thread may call this."""
        return not self._holds

    def is_followed(self, lock: RecordLock) -> bool:
        """Return whether a delivery is the last, or may be."""
        return lock in self._deliveries

    def add(self, lock: RecordLock) -> None:
        """Take note of a job that has just arrived. The caller must later pass it to `end` or `give_back`."""
        letters = self._worker.dead_letters
        if letters is None or lock.record.delivery_count < LOWEST_LIMIT:
            return
        delivery = self._deliveries[lock] = _Delivery(lock)
        self._hold_for_letter(delivery)
        task = asyncio.create_task(self._follow(letters, delivery))
        self._tasks.add(task)
        task.add_done_callback(partial(self._forget, delivery))

    def end(self, lock: RecordLock, ending: Ending, job: Job | None) -> None:
        """Note how a delivery has ended. The caller acknowledges the job."""
        if (delivery := self._deliveries.get(lock)) is None:
            return
        delivery.ending, delivery.job = ending, job
        delivery.ended.set()
        if ending is Ending.SUCCEEDED and delivery not in self._holds:
            self._holds[delivery] = self._loop.call_later(RECEIPT_SECONDS, self._end_hold, delivery)

    def give_back(self, jobs: dict[RecordLock, Job | None]) -> None:
        """Give unfinished jobs back at a stop. Those that may be in their last delivery are stored first."""
        for lock, job in jobs.items():
            if lock in self._deliveries:
                self._deliveries[lock].is_given_back = True
                self.end(lock, Ending.UNFINISHED, job)
        others = [lock for lock in jobs if lock not in self._deliveries]
        self._acknowledge_if_held(AcknowledgeType.RELEASE, others)

    async def wait(self) -> None:
        """Wait for the letters and receipts at a stop, and give up those that take too long."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=STOP_STORE_SECONDS)
        if self._tasks:
            self.close()
            await asyncio.wait(self._tasks)

    def close(self) -> None:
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

    async def _follow(self, letters: DeadLetterWriter, delivery: _Delivery) -> None:
        limit = await self._limit.read()
        delivery_count = delivery.lock.record.delivery_count
        has_deliveries_left = limit is not None and delivery_count < limit
        if has_deliveries_left or not letters.can_store(delivery.record):
            return
        delivery.is_known_last = limit is not None
        if delivery.is_probably_last and not delivery.is_known_last:
            self._limit.warn_of_unknown_limit()

        await self._store_letter(letters, delivery)
        # A fetch that is in flight at another broker may bring a last delivery too, and this job may kill the worker.
        await self._member.wait_for_fetches()
        if not delivery.ended.is_set():
            self._end_hold(delivery)

        await delivery.ended.wait()
        if delivery.letter is None:  # the job has finished before the topic took its letter
            return
        if delivery.ending is Ending.SUCCEEDED:
            while not await self._try(delivery, partial(letters.store_receipt, delivery.letter)):
                await asyncio.sleep(MAX_RETRY_SECONDS)
        elif delivery.ending is Ending.UNFINISHED and delivery.is_probably_last:
            await self._leave_to_replay(letters, delivery)

    async def _store_letter(self, letters: DeadLetterWriter, delivery: _Delivery) -> None:
        """Try until the letter is stored or the job has finished. After a lost lock, we may have its only copy."""

        async def store() -> None:
            delivery.letter = await letters.store_provisional(delivery.record, delivery.lock.record.delivery_count)

        failures = 0
        while delivery.ending is Ending.UNFINISHED and not await self._try(delivery, store):
            if self._is_topic_broken and not _is_worth_waiting_for(delivery):
                self._go_on_without_letter(delivery)
            failures += 1
            await asyncio.sleep(min(retry_delay_seconds(failures), MAX_RETRY_SECONDS))

    async def _try(self, delivery: _Delivery, store: Callable[[], Awaitable[None]]) -> bool:
        """Write to the dead-letter topic once, and return whether that has worked."""
        try:
            await store()
        except KafkaError as error:
            delivery.error = error
            message = "cannot write to the dead-letter topic for the last delivery of job %s, and keeps trying: %s"
            self._worker.throttle.remind(_log, message, place_of(delivery.record), str(error), kind=type(error))
            return False
        delivery.error = None
        self._is_topic_broken = False
        return True

    async def _leave_to_replay(self, letters: DeadLetterWriter, delivery: _Delivery) -> None:
        """Count and log the letter of a job that has not finished. At a stop, also store the job's last error."""
        if self._is_delivered_again(delivery):
            return
        job = delivery.job
        failure = None if job is None else job.last_failure
        is_stop = delivery.is_given_back and self._member.locks.is_held(delivery.lock)
        cause = "the worker stopped" if is_stop else "the worker lost or released the lock"
        reason = f"{failure or 'Unfinished: no attempt has failed'}; {cause} during the job's last delivery"
        letters.note_unfinished(delivery.record, 0 if job is None else job.attempts, reason)
        # Without the lock, another worker may have finished the job, and a letter after its receipt would repeat it.
        if is_stop and failure is not None:
            with suppress(KafkaError):  # the provisional letter has saved the job, and the log has its error
                await letters.store(delivery.record, reason)

    def _is_delivered_again(self, delivery: _Delivery) -> bool:
        """Return whether this worker has the job once more. A broker that crashes does not count a delivery."""
        place = delivery.record[:3]
        return any(other.record[:3] == place and not other.ended.is_set() for other in self._deliveries.values())

    def _forget(self, delivery: _Delivery, task: asyncio.Task[None]) -> None:
        """Clean up after a delivery's task, and acknowledge a job that a stop has given back."""
        self._tasks.remove(task)
        del self._deliveries[delivery.lock]
        self._end_hold(delivery)
        if task.cancelled():
            _report_unstored(delivery)
        elif (error := task.exception()) is not None:
            self._worker.fail(error)
        if delivery.is_given_back:
            # After a release, the broker would report the job as given up, and might store a dead letter of its own.
            is_set_aside = delivery.is_known_last and delivery.letter is not None
            kind = AcknowledgeType.ACCEPT if is_set_aside else AcknowledgeType.RELEASE
            self._acknowledge_if_held(kind, [delivery.lock])

    def _acknowledge_if_held(self, kind: AcknowledgeType, locks: list[RecordLock]) -> None:
        self._acknowledgements.send(kind, list(filter(self._member.locks.is_held, locks)))

    # ---- holding other jobs back

    def _hold_for_letter(self, delivery: _Delivery) -> None:
        self._holds[delivery] = self._loop.call_later(self._patience_seconds, self._review_hold, delivery)

    def _review_hold(self, delivery: _Delivery) -> None:
        """Decide whether the worker keeps waiting for a letter that is overdue."""
        if _is_worth_waiting_for(delivery):
            message = (
                "no job runs until job %s is stored in the dead-letter topic, and stopping this worker may lose that "
                "job; check that the broker is reachable, and that neither its disk nor its size cap is full"
            )
            self._worker.throttle.remind(_log, message, place_of(delivery.record))
            self._hold_for_letter(delivery)
        else:
            self._go_on_without_letter(delivery)

    def _go_on_without_letter(self, delivery: _Delivery) -> None:
        if delivery in self._holds and delivery.needs_letter:
            self._is_topic_broken = True
            message = "job %s is not stored as a dead letter yet; the worker goes on, but a crash may now lose the job"
            _log.error(message, place_of(delivery.record))
        self._end_hold(delivery)

    def _end_hold(self, delivery: _Delivery) -> None:
        if (timer := self._holds.pop(delivery, None)) is not None:
            timer.cancel()
            self._member.locks.changed.set()  # wakes the source, which starts and fetches jobs


def _is_worth_waiting_for(delivery: _Delivery) -> bool:
    """Return whether a job depends on a letter that the topic will take once the broker is back or has room."""
    # The producer retries such errors by itself, so the first of them arrives only after `delivery_timeout_ms`.
    is_temporary = delivery.error is None or is_cluster_outage(delivery.error)
    return delivery.needs_letter and delivery.is_probably_last and is_temporary


def _report_unstored(delivery: _Delivery) -> None:
    """Log what the end of a stop has cut short. This is never throttled, since it may be a job's only trace."""
    place, cause = place_of(delivery.record), delivery.error or "the topic has not answered before the end of the stop"
    if delivery.ending is Ending.SUCCEEDED:
        _log.warning("job %s has finished, but a replay may run it again, because it has no receipt: %s", place, cause)
    elif delivery.needs_letter:
        message = "job %s %s its last delivery and cannot be stored as a dead letter, so the broker may give it up: %s"
        _log.error(message, place, "is in" if delivery.is_known_last else "may be in", cause)
