"""Applies `DeadLetters` during one call of `process`: stores bad records, and delays the retries of others."""

from __future__ import annotations

import asyncio
import math
import random
import sys
import traceback
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final, Protocol

from ottla.client.consumer.decoding import is_undecoded
from ottla.client.consumer.records import ConsumerRecord
from ottla.client.errors import ClientClosed
from ottla.client.group.membership import race
from ottla.client.network.retry import Backoff
from ottla.client.producer.producer import Producer, ProducerSettings
from ottla.client.runtime.logs import client_logger
from ottla.client.worker.failures import FailedRecord, Retry, Skip
from ottla.client.worker.letters import letter_format
from ottla.client.worker.letters.outside_failures import causes, is_bug, is_outside_failure
from ottla.client.worker.letters.policy import DeadLetters, ErrorTypes
from ottla.client.worker.letters.tally import LetterTally
from ottla.config.values import INT32_MAX
from ottla.errors import KafkaError, MessageTooLarge, RecordListTooLarge, UnknownTopicOrPartition
from ottla.records.record import Headers

_log = client_logger("ottla.client.consumer.dead_letter_writer")

MAX_ERROR_CHARACTERS: Final = 1000
"""An error may quote the whole record, which would double its size."""
RETRY_BACKOFF: Final = Backoff(initial_ms=100, maximum_ms=30_000)
QUIET_SECONDS: Final = 60.0
"""Each warning is logged once in this time for each type of error, since a fault may affect every record."""

PLAIN: Final = ProducerSettings(linger_ms=0, max_block_ms=5000)
"""A handler's place is occupied while its record is stored, so a missing topic is not awaited for long."""
COMPRESSED: Final = replace(PLAIN, compression_type="zstd", max_request_size=INT32_MAX)
"""For large records, where only the topic's limit counts. The source topic may have taken them only compressed."""


class ProducerFactory(Protocol):
    """Makes a producer with the consumer's connection settings."""

    def __call__(self, *, settings: ProducerSettings) -> Producer: ...


class DeadLetterWriter:
    """Connects at the first bad record. `tally` counts the records that the topic has acknowledged.

    A record is retried for at most `bug_seconds` while its errors show a bug.
    """

    def __init__(
        self,
        policy: DeadLetters,
        new_producer: ProducerFactory,
        group_id: str | None,
        tally: LetterTally,
        bug_seconds: float,
    ) -> None:
        self.keep: Callable[[str, ConsumerRecord, Headers], Awaitable[None]] | None = None
        """For `transform`, takes a letter's topic, record and headers, to write it in the record's transaction."""
        self.is_subscribed_to: Callable[[str], bool] = lambda _: False
        self._policy = policy
        self._new_producer = new_producer
        self._group_id = group_id
        self._tally = tally
        self._bug_seconds = bug_seconds
        self._bugs_since: dict[str, float] = {}
        """For the place of each such record, the loop time of the first of those errors."""
        self._is_topic_missing = False
        self._loop = asyncio.get_running_loop()
        self._producers: dict[ProducerSettings, Producer] = {}
        self._warned_at: dict[tuple[str, type], float] = {}
        self._is_closed = False
        self._earlier_errors = {id(error): error for error in causes(sys.exception())}
        """If the program runs in an `except ImportError:` block, Python makes that error the context of all others."""

    def admits(self, record: ConsumerRecord) -> bool:
        """Return whether the handler gets a record, and warn if that is another group's letter in our topic."""
        if record.topic == self._policy.topic:
            group_id = letter_format.header_text(record, letter_format.GROUP)
            if group_id not in (None, self._group_id):
                message = "dead letter %s is handled, although it belongs to group %r; `replay` would leave it out"
                self._warn(None, message, letter_format.place_of(record), group_id)
        return letter_format.is_no_receipt(record)

    async def decide(self, failed: FailedRecord) -> Retry | Skip | None:
        """The `on_error` of the asyncio consumer."""
        record, topic = failed.record, self._policy.topic
        if not self.is_bad(failed):
            return self.retry_or_give_up(failed)
        origin, reason = letter_format.place_of(record), _describe(failed.error)
        if self._would_circulate(record):
            self._warn(failed.error, "dead letter %s is still bad, and stays where it is: %r", origin, reason)
            return Skip()
        try:
            await self._store(record, letter_format.letter_headers(record, topic, self._group_id, reason))
        except KafkaError as error:
            return self.note_unstored(record, error, failed.attempts)
        self._tally.add(failed.error, self._loop.time(), is_stored=self.keep is None)
        self._warn(failed.error, "bad record %s is stored in %s: %r", origin, topic, reason)
        return Skip()

    def note_unstored(self, record: ConsumerRecord, error: Exception, attempts: int) -> Retry:
        """Warn that a record's letter cannot be stored, and return when to try the record again."""
        origin, topic, remedy = letter_format.place_of(record), self._policy.topic, ""
        if isinstance(error, MessageTooLarge | RecordListTooLarge):
            remedy = "; raise that topic's max.message.bytes"
            if self.keep is not None:
                remedy += " and the producer's max_request_size"
        self._warn(error, "cannot store bad record %s in %s, so it is retried: %s%s", origin, topic, error, remedy)
        return Retry(round(1000 * retry_delay_seconds(attempts)))

    def count_stored(self, count: int) -> None:
        """Count the letters that a transaction has committed."""
        self._tally.total += count

    def retry_or_give_up(self, failed: FailedRecord, batch_size: int = 1) -> Retry | None:
        """Decide about a record that is not bad, or about the batch that begins with it. Any thread may call this.

        It gives up once every attempt for `bug_seconds` has shown a bug. Any other error starts that time again.
        """
        now, origin = self._loop.time(), letter_format.place_of(failed.record)
        since = self._bugs_since.pop(origin, now)
        seconds_left = math.inf
        if math.isfinite(self._bug_seconds) and self._shows_bug(failed.error):
            self._bugs_since[origin] = since
            seconds_left = since + self._bug_seconds - now
        if seconds_left <= 0:
            failed.error.add_note(f"retried for {now - since:.0f} s; no outage causes this error, so the run ends")
            return None
        what = f"record {origin}" if batch_size == 1 else f"the batch of {batch_size} records that begins with {origin}"
        self._warn(failed.error, "%s has failed and is retried: %r", what, _describe(failed.error), has_traceback=True)
        return Retry(math.ceil(1000 * min(retry_delay_seconds(failed.attempts), seconds_left)))

    def decide_on_thread(self, failed: FailedRecord) -> Retry | Skip | None:
        """The `on_error` of the blocking consumer. No signal interrupts its threads, so they may wait for a future."""
        return asyncio.run_coroutine_threadsafe(self.decide(failed), self._loop).result()

    async def close(self) -> None:
        """Disconnect. Only abandoned records can still be on their way, and those are read again."""
        self._is_closed = True
        await asyncio.gather(*(producer.abandon() for producer in self._producers.values()))

    def is_bad(self, failed: FailedRecord) -> bool:
        """Return whether the record itself is at fault."""
        is_retried = self._policy.retry_undecodable and failed.record.topic != self._policy.topic
        if not is_undecoded(failed.record, failed.error) or is_retried:
            return _consists_of(failed.error, self._policy.bad)
        return not any(map(is_outside_failure, self._causes(failed.error)))

    def _would_circulate(self, record: ConsumerRecord) -> bool:
        """A letter may pass down a chain of topics, but never returns to one.

        If services read each other's dead letters, a record is stored along every route. So a consumer that reads its
        own dead-letter topic never forwards a letter twice.
        """
        path, topic = letter_format.path_of(record), self._policy.topic
        return topic in path or (len(path) > 1 and self.is_subscribed_to(topic))

    def _shows_bug(self, error: BaseException) -> bool:
        """An error that follows from another kind, such as a refused connection, may pass with that."""
        if isinstance(error, BaseExceptionGroup):
            return any(map(self._shows_bug, error.exceptions))
        return getattr(error, "is_of_output", False) or all(map(is_bug, self._causes(error)))

    def _causes(self, error: BaseException) -> list[BaseException]:
        return [one for one in causes(error) if id(one) not in self._earlier_errors]

    async def _store(self, record: ConsumerRecord, headers: Headers) -> None:
        if self.keep is not None:
            await self.keep(self._policy.topic, record, headers)
            return
        try:
            await self._send(PLAIN, record, headers)
        except (MessageTooLarge, RecordListTooLarge):
            await self._send(COMPRESSED, record, headers)

    async def _send(self, settings: ProducerSettings, record: ConsumerRecord, headers: Headers) -> None:
        """The copy gets the current time. With the record's own, retention could delete it at once."""
        if self._is_closed:
            raise ClientClosed
        if settings not in self._producers:
            self._producers[settings] = self._new_producer(settings=settings)
        producer, topic = self._producers[settings], self._policy.topic
        if self._is_topic_missing:  # each attempt would occupy a handler's place for `max_block_ms`
            await producer.partitions_of(topic, patience_ms=0)
            self._is_topic_missing = False
        try:
            sending = producer.send_and_wait(topic, record.value, key=record.key, headers=headers)
            await race(sending, self._raise_once_deleted(producer))
        except UnknownTopicOrPartition:
            self._is_topic_missing = True
            raise

    async def _raise_once_deleted(self, producer: Producer) -> None:
        """A producer that has known the topic would wait for it during the whole `delivery_timeout_ms`."""
        while True:
            await asyncio.sleep(PLAIN.max_block_ms / 1000)
            try:
                await producer.partitions_of(self._policy.topic, patience_ms=0)
            except UnknownTopicOrPartition:
                raise
            except KafkaError:  # an outage is left to the send
                continue

    def _warn(self, error: Exception | None, message: str, *arguments: object, has_traceback: bool = False) -> None:
        kind, now = (message, type(error)), self._loop.time()
        if not self._is_closed and now - self._warned_at.get(kind, -math.inf) >= QUIET_SECONDS:
            self._warned_at[kind] = now
            _log.warning(message, *arguments, exc_info=error if has_traceback else None)


def retry_delay_seconds(failures: int) -> float:
    """Return the delay before the next attempt."""
    return RETRY_BACKOFF.delay_seconds(failures, random.random)


def _consists_of(error: BaseException, types: ErrorTypes) -> bool:
    """A handler's `TaskGroup` wraps its errors in a group. If one of them may pass, the record is retried."""
    if isinstance(error, types):
        return True
    return isinstance(error, ExceptionGroup) and all(_consists_of(one, types) for one in error.exceptions)


def _describe(error: Exception) -> str:
    """Return an error's type and text. Unlike `str`, this cannot fail."""
    return "".join(traceback.format_exception_only(error)).strip()[:MAX_ERROR_CHARACTERS]
