"""Applies `DeadLetters` during one call of `Consumer.process`: stores bad records, and delays the retries of others."""

from __future__ import annotations

import asyncio
import math
import random
import sys
import traceback
from collections.abc import Callable
from dataclasses import replace
from typing import Final, Protocol

from ottla.client.consumer.dead_letters import DeadLetters, ErrorTypes
from ottla.client.consumer.failures import FailedRecord, Retry, Skip
from ottla.client.consumer.outside_failures import causes, is_outside_failure
from ottla.client.consumer.records import ConsumerRecord
from ottla.client.errors import ClientClosed
from ottla.client.logs import client_logger
from ottla.client.producer.producer import Producer, ProducerSettings
from ottla.client.retry import Backoff
from ottla.config.values import INT32_MAX
from ottla.errors import KafkaError, MessageTooLarge, RecordListTooLarge
from ottla.records.record import Headers

_log = client_logger(__name__)

HEADER_PREFIX: Final = "ottla.dead."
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
    """Connects at the first bad record. `on_stored` is called for each record that the topic has acknowledged."""

    def __init__(
        self, policy: DeadLetters, new_producer: ProducerFactory, group_id: str | None, on_stored: Callable[[], object]
    ) -> None:
        self._policy = policy
        self._new_producer = new_producer
        self._group_id = group_id
        self._on_stored = on_stored
        self._loop = asyncio.get_running_loop()
        self._producers: dict[ProducerSettings, Producer] = {}
        self._warned_at: dict[tuple[str, type], float] = {}
        self._is_closed = False
        self._earlier_errors = {id(error): error for error in causes(sys.exception())}
        """If the program runs in an `except ImportError:` block, Python makes that error the context of all others."""

    async def decide(self, failed: FailedRecord) -> Retry | Skip:
        """The `on_error` of the asyncio consumer."""
        topic, origin, reason = self._policy.topic, _origin_of(failed.record), _describe(failed.error)
        if not self._is_bad(failed):
            self._warn(failed.error, "record %s has failed and is retried: %r", origin, reason, has_traceback=True)
            return _retry(failed)
        if failed.record.topic == topic:  # storing it again would make this consumer read it for ever
            self._warn(failed.error, "dead letter %s is still bad, and is skipped: %r", origin, reason)
            return Skip()
        try:
            await self._store(failed.record, self._headers(failed.record, reason))
        except KafkaError as error:
            is_large = isinstance(error, MessageTooLarge | RecordListTooLarge)
            remedy = "; raise that topic's max.message.bytes" if is_large else ""
            self._warn(error, "cannot store bad record %s in %s, so it is retried: %s%s", origin, topic, error, remedy)
            return _retry(failed)
        self._on_stored()
        self._warn(failed.error, "bad record %s is stored in %s: %r", origin, topic, reason)
        return Skip()

    def decide_on_thread(self, failed: FailedRecord) -> Retry | Skip:
        """The `on_error` of the blocking consumer. No signal interrupts its threads, so they may wait for a future."""
        return asyncio.run_coroutine_threadsafe(self.decide(failed), self._loop).result()

    @staticmethod
    def delay_seconds(failures: int) -> float:
        """Return the delay before the next attempt."""
        return RETRY_BACKOFF.delay_seconds(failures, random.random)

    async def close(self) -> None:
        """Disconnect. Only abandoned records can still be on their way, and those are read again."""
        self._is_closed = True
        await asyncio.gather(*(producer.abandon() for producer in self._producers.values()))

    def _is_bad(self, failed: FailedRecord) -> bool:
        """Return whether the record itself is at fault."""
        is_from_deserializer = getattr(failed.error, "consumer_record", None) is failed.record
        if not is_from_deserializer:
            return _consists_of(failed.error, self._policy.bad)
        errors = [error for error in causes(failed.error) if id(error) not in self._earlier_errors]
        return not any(map(is_outside_failure, errors))

    def _headers(self, record: ConsumerRecord, reason: str) -> Headers:
        """A replayed record that fails again has the headers of its first failure, which are replaced."""
        own = [(name, value) for name, value in record.headers if not name.startswith(HEADER_PREFIX)]
        facts = {"origin": _origin_of(record), "timestamp": record.timestamp_ms, "group": self._group_id}
        added = [
            (HEADER_PREFIX + name, str(value).encode(errors="backslashreplace"))
            for name, value in (*facts.items(), ("error", reason))
            if value is not None
        ]
        return (*own, *added)

    async def _store(self, record: ConsumerRecord, headers: Headers) -> None:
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
        await self._producers[settings].send_and_wait(self._policy.topic, record.value, key=record.key, headers=headers)

    def _warn(self, error: Exception, message: str, *arguments: object, has_traceback: bool = False) -> None:
        kind, now = (message, type(error)), self._loop.time()
        if not self._is_closed and now - self._warned_at.get(kind, -math.inf) >= QUIET_SECONDS:
            self._warned_at[kind] = now
            _log.warning(message, *arguments, exc_info=error if has_traceback else None)


def _consists_of(error: BaseException, types: ErrorTypes) -> bool:
    """A handler's `TaskGroup` wraps its errors in a group. If one of them may pass, the record is retried."""
    if isinstance(error, types):
        return True
    return isinstance(error, ExceptionGroup) and all(_consists_of(one, types) for one in error.exceptions)


def _retry(failed: FailedRecord) -> Retry:
    return Retry(round(1000 * DeadLetterWriter.delay_seconds(failed.attempts)))


def _origin_of(record: ConsumerRecord) -> str:
    return f"{record.topic}-{record.partition}@{record.offset}"


def _describe(error: Exception) -> str:
    """Return an error's type and text. Unlike `str`, this cannot fail."""
    return "".join(traceback.format_exception_only(error)).strip()[:MAX_ERROR_CHARACTERS]
