"""Applies `DeadLetters` during one call of `process`. After a failed attempt, the first row that fits decides:

| The failure | Decision |
|---|---|
| The record is bad, by the type of its error or because this was the last of `max_attempts` | Store it, then `Skip` |
| With `until_end`, a bug or a refusal of the letter has lasted for `api_timeout_ms` | Stop the worker |
| Any other, including a failure to store the letter | `Retry` |
"""

import asyncio
import math
import random
import sys
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final, NamedTuple

from ottla.client.consumer.decoding import is_undecoded
from ottla.client.consumer.records import ConsumerRecord
from ottla.client.network.cluster import Cluster
from ottla.client.network.retry import Backoff
from ottla.client.runtime.foreign_errors import add_note
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import is_outage
from ottla.client.worker.failures import FailedRecord, Retry, Skip
from ottla.client.worker.jobs import Job
from ottla.client.worker.letters import letter_format
from ottla.client.worker.letters.outside_failures import (
    causes,
    is_bad_output,
    is_bug,
    is_cluster_outage,
    is_outside_failure,
    is_serializer_outage,
)
from ottla.client.worker.letters.policy import DeadLetters, ErrorTypes
from ottla.client.worker.letters.sender import LetterSender, ProducerFactory
from ottla.client.worker.letters.tally import LetterTally
from ottla.client.worker.letters.topic import LetterTopic, lift_default_limits
from ottla.client.worker.reasons import Reason, reason_of
from ottla.client.worker.retries import RetryRequested
from ottla.client.worker.throttle import Throttle, subject_of
from ottla.common.records.record import Headers
from ottla.errors import KafkaError, MessageTooLarge, RecordListTooLarge

_log = client_logger(__name__)

RETRY_BACKOFF: Final = Backoff(initial_ms=100, maximum_ms=30_000)
MAX_RETRY_SECONDS: Final = 2.0
"""The longest delay before the next try of a request for which all records may be waiting."""
PROVISIONAL_REASON: Final = "Unfinished: stored before the job's last delivery; a receipt follows if the job succeeds"


class StoredLetter(NamedTuple):
    """What a letter's receipt needs."""

    letter_id: bytes
    partition: int


class DeadLetterWriter:
    """Decides about failed records, and stores the bad ones. `tally` counts the stored letters.

    `is_input` returns whether the worker reads a topic.
    A failure that waiting does not cure, such as a bug, is retried for `patience_seconds`.
    """

    def __init__(
        self,
        policy: DeadLetters,
        cluster: Cluster,
        is_input: Callable[[str], bool],
        new_producer: ProducerFactory,
        group_id: str | None,
        tally: LetterTally,
        throttle: Throttle,
        patience_seconds: float,
    ) -> None:
        self.keep: Callable[[LetterTopic, ConsumerRecord, Headers], Awaitable[None]] | None = None
        """For `transform`, takes a letter's topic, record and headers, to write it in the record's transaction."""
        self.is_subscribed_to: Callable[[str], bool] = lambda _: False
        self._policy = policy
        self._cluster = cluster
        self._topic = LetterTopic(policy.topic, cluster, is_input)
        self._sender = LetterSender(self._topic, new_producer)
        self._group_id = group_id
        self._tally = tally
        self._throttle = throttle
        self._patience_seconds = patience_seconds
        self._loop = asyncio.get_running_loop()
        self._earlier_errors = {id(error): error for error in causes(sys.exception())}
        """The errors that the caller of `process` is handling, by id. Python makes them the context of all others."""

    def admits(self, record: ConsumerRecord) -> bool:
        """Return whether the handler gets a record, and warn if that is another group's letter in our topic."""
        if record.topic == self._policy.topic:
            group_id = letter_format.header_text(record, letter_format.GROUP)
            if group_id not in (None, self._group_id):
                message = "dead letter %s is handled, although it belongs to group %r; `replay` would leave it out"
                self._throttle.warn(_log, message, letter_format.place_of(record), group_id)
        return letter_format.is_no_receipt(record)

    async def prepare_topic(self) -> None:
        """Create the topic or lift its default retention. Raises a refusal, or with `until_end` a long outage."""
        failures = 0
        while True:
            try:
                await self._topic.create_if_missing()
                await lift_default_limits(self._cluster, self._policy.topic)
                return
            except KafkaError as error:
                if not is_outage(error) or math.isfinite(self._patience_seconds):
                    raise
                message = "the worker cannot check its dead-letter topic %s yet, and keeps trying: %s"
                self._throttle.remind(_log, message, self._policy.topic, error)
            failures += 1
            await asyncio.sleep(min(retry_delay_seconds(failures), MAX_RETRY_SECONDS))

    async def keep_letters(self) -> None:
        """Lift the default retention of a topic that was not prepared. The worker is running, so only warn."""
        try:
            await lift_default_limits(self._cluster, self._policy.topic)
        except KafkaError as error:
            self._throttle.remind(_log, "dead letters may expire: %s", error)

    async def close(self) -> None:
        await self._sender.close()

    # ---- decisions

    async def decide(self, failed: FailedRecord, job: Job) -> Retry | Skip | None:
        """Store a record if it is bad, and return what happens to it next. None stops the worker."""
        if not self.is_bad(failed, [job]):
            return self.retry_or_give_up(failed, [job])
        origin = letter_format.place_of(failed.record)
        if self._would_circulate(failed.record):
            self._warn(failed, "dead letter %s is still bad, and stays where it is: %r", origin)
            return Skip()
        job.last_failure = self._reason_of(failed).text
        try:
            await self.store(failed.record, job.last_failure)
        except KafkaError as error:
            if (retry := self.retry_unstored(job, error)) is None:
                raise
            return retry
        self._tally.add(failed.error, self._loop.time(), is_stored=self.keep is None)
        log_letter = self._prepare_warning(failed, "bad record %s is stored in %s: %r", origin, self._policy.topic)
        if self.keep is None:
            log_letter()
        else:  # the transaction may yet fail
            job.log_letter = log_letter
        return Skip()

    def decide_on_thread(self, failed: FailedRecord, job: Job) -> Retry | Skip | None:
        """Run `decide` on the loop, and wait for it. That is safe because no signal interrupts a handler's thread."""
        return asyncio.run_coroutine_threadsafe(self.decide(failed, job), self._loop).result()

    def retry_or_give_up(self, failed: FailedRecord, jobs: list[Job]) -> Retry | None:
        """Count a failure of records that are not bad, and return their retry, or None to stop the worker.

        `failed` describes the first of `jobs`. Any thread may call this.
        """
        error, is_counted = failed.error, self._uses_up_attempt(failed)
        reason = self._reason_of(failed).text
        for job in jobs:
            job.last_failure = reason
            if isinstance(error, RetryRequested):
                job.requested_waits += 1
            if is_counted:
                job.counted_failures += 1
        # A counted failure needs no time limit, since it ends in a dead letter.
        retry = self._next_retry(jobs[0], is_incurable=not is_counted and self._shows_bug(error))
        if isinstance(error, RetryRequested):
            return error.retry
        if retry is None:
            add_note(error, f"retried for {self._patience_seconds:.0f} s; no outage causes this error, so the run ends")
            return None
        origin = letter_format.place_of(failed.record)
        what = f"record {origin}" if len(jobs) == 1 else f"the batch of {len(jobs)} records that begins with {origin}"
        self._warn(failed, "%s has failed and is retried: %r", what)
        return retry

    def retry_unstored(self, job: Job, error: Exception) -> Retry | None:
        """Return the retry of a record whose letter has failed with `error`, or None if that error stops the worker."""
        origin, topic, remedy = letter_format.place_of(job.record), self._policy.topic, ""
        if isinstance(error, MessageTooLarge | RecordListTooLarge):
            remedy = "; raise that topic's max.message.bytes"
            if self.keep is not None:
                remedy += " and the producer's max_request_size"
        details = f"{remedy}; the record has failed with {job.last_failure!r}"
        retry = self._next_retry(job, is_incurable=not is_cluster_outage(error))
        if retry is None:
            seconds = self._patience_seconds
            add_note(error, f"{topic} has refused bad record {origin} for {seconds:.0f} s, so the run ends{details}")
        else:
            message = "cannot store bad record %s in %s, so it is retried: %s%s"
            subject = subject_of(job.record, job.attempts)
            self._throttle.warn(_log, message, origin, topic, str(error), details, kind=type(error), subject=subject)
        return retry

    def _next_retry(self, job: Job, *, is_incurable: bool) -> Retry | None:
        """Return a retry with a growing delay, or None if the job's deadline has passed.

        The first failure that waiting cannot cure sets a deadline of `patience_seconds`. Any other failure clears it.
        """
        now = self._loop.time()
        job.give_up_at = min(job.give_up_at, now + self._patience_seconds) if is_incurable else math.inf
        if now >= job.give_up_at:
            return None
        errors = max(1, job.attempts - job.requested_waits)
        seconds = min(retry_delay_seconds(errors), job.give_up_at - now)
        return Retry(math.ceil(1000 * seconds))

    def _warn(self, failed: FailedRecord, message: str, *arguments: object) -> None:
        self._prepare_warning(failed, message, *arguments)()

    def _prepare_warning(self, failed: FailedRecord, message: str, *arguments: object) -> Callable[[], None]:
        """Return a function that logs `message` with `arguments`, followed by the failure's reason.

        It adds a traceback unless the handler has asked for a retry, or the error's type makes the record bad.
        """
        reason = self._reason_of(failed)
        is_expected = isinstance(failed.error, RetryRequested) or self._is_bad_by_type(failed)
        return partial(
            self._throttle.warn,
            _log,
            message,
            *arguments,
            reason.text,
            kind=reason.types,
            subject=subject_of(failed.record, failed.attempts),
            traceback_of=None if is_expected else failed.error,
        )

    def _reason_of(self, failed: FailedRecord) -> Reason:
        """Describe a failure. An error that makes a record bad gets only the causes that the program has named.

        A handler may catch an error that quotes a card number, and raise `BadOrder("invalid card")` to hide the number.
        """
        return reason_of(failed.error, self._earlier_errors, with_context=not self._is_bad_by_type(failed))

    # ---- judging a failure

    def is_bad(self, failed: FailedRecord, jobs: list[Job]) -> bool:
        """Return whether one of the records that have failed together should become a dead letter."""
        attempt = max(job.counted_failures for job in jobs) + 1
        is_last_attempt = attempt == self._policy.max_attempts and self._uses_up_attempt(failed)
        return is_last_attempt or self._is_bad_by_type(failed)

    def _is_bad_by_type(self, failed: FailedRecord) -> bool:
        """Return whether a deserializer has rejected the record, or the error is one of the policy's `bad`."""
        if isinstance(failed.error, RetryRequested):  # even with `bad=Exception`
            return False
        retries_undecodable = self._policy.retry_undecodable and failed.record.topic != self._policy.topic
        if is_undecoded(failed.record, failed.error) and not retries_undecodable:
            return not any(map(is_outside_failure, self._causes(failed.error)))
        return _consists_of(failed.error, self._policy.bad)

    def _uses_up_attempt(self, failed: FailedRecord) -> bool:
        """Return whether a failure counts toward `max_attempts`. An outage of the brokers or the registry does not.

        Any service that a serializer or deserializer cannot reach is taken for a registry.
        """
        if self._policy.max_attempts is None:
            return False
        if is_undecoded(failed.record, failed.error):
            return not any(map(is_outside_failure, self._causes(failed.error)))
        return not is_serializer_outage(failed.error) and not any(map(is_cluster_outage, self._causes(failed.error)))

    def _shows_bug(self, error: BaseException) -> bool:
        """Return whether the program is at fault: an output is bad, or the error and all its causes are bugs.

        So a `KeyError` that follows from a refused connection does not count. In a group, one such error is enough.
        """
        if isinstance(error, BaseExceptionGroup):
            return any(map(self._shows_bug, error.exceptions))
        return is_bad_output(error) or all(map(is_bug, self._causes(error)))

    def _causes(self, error: BaseException) -> list[BaseException]:
        return [one for one in causes(error) if id(one) not in self._earlier_errors]

    # ---- storing letters

    def can_store(self, record: ConsumerRecord) -> bool:
        """Return False for a receipt, or a letter that would circulate. A queue may itself read a dead-letter topic."""
        return letter_format.is_no_receipt(record) and not self._would_circulate(record)

    async def store_provisional(self, record: ConsumerRecord, delivery_count: int) -> StoredLetter:
        """Store a queue's job before its last delivery runs. The letter is neither counted nor logged yet."""
        headers = letter_format.letter_headers(record, self._policy.topic, self._group_id, PROVISIONAL_REASON)
        headers = (*headers, (letter_format.PROVISIONAL, b"%d" % delivery_count))
        partition = await self._sender.send(record, headers)
        return StoredLetter(letter_format.letter_id(record._replace(headers=headers)), partition)

    async def store_receipt(self, letter: StoredLetter) -> None:
        """Finish a provisional letter, because its job has succeeded."""
        await self._sender.send_receipt(letter.letter_id, letter.partition)

    def note_unfinished(self, record: ConsumerRecord, attempts: int, reason: str) -> None:
        """Count and log a provisional letter, because its job has not finished."""
        self._tally.total += 1
        origin, subject = letter_format.place_of(record), subject_of(record, attempts)
        self._throttle.warn(_log, "job %s is stored in %s: %r", origin, self._policy.topic, reason, subject=subject)

    def note_committed(self, jobs: Iterable[Job]) -> None:
        """Count and log the letters among the records that a transaction has committed."""
        for job in jobs:
            if job.log_letter is not None:
                self._tally.total += 1
                job.log_letter()
                job.log_letter = None  # through a traceback, it refers back to the job

    def _would_circulate(self, record: ConsumerRecord) -> bool:
        """Return whether a record is a letter already, and storing it again could send it round in a circle.

        A letter's path lists the dead-letter topics that it has been in, and it never enters one of them again.
        That is not enough if several services subscribe to all such topics, as with a pattern: each would forward what
        the others have forwarded. So a consumer that reads its own dead-letter topic forwards no letter a second time.
        """
        path, topic = letter_format.path_of(record), self._policy.topic
        return topic in path or (len(path) > 1 and self.is_subscribed_to(topic))

    async def store(self, record: ConsumerRecord, reason: str) -> None:
        """Store a record's letter, or in a stage add it to the record's transaction."""
        headers = letter_format.letter_headers(record, self._policy.topic, self._group_id, reason)
        if self.keep is None:
            await self._sender.send(record, headers)
        else:
            await self.keep(self._topic, record, headers)


def retry_delay_seconds(failures: int) -> float:
    """Return the delay before the next attempt."""
    return RETRY_BACKOFF.delay_seconds(failures, random.random)


def _consists_of(error: BaseException, types: ErrorTypes) -> bool:
    """Return whether an error has one of these types, or is a group of only such errors, as from a `TaskGroup`."""
    if isinstance(error, types):
        return True
    return isinstance(error, ExceptionGroup) and all(_consists_of(one, types) for one in error.exceptions)
