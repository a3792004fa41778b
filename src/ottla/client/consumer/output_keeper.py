"""Turns a handler of `Consumer.transform` into one of `process`, which leaves its serialized outputs with its record.

They are serialized as a part of the attempt, so `on_error` gets a serializer's error like one of the handler.
"""

from __future__ import annotations

import asyncio
import inspect
import math
from collections.abc import Callable, Iterable, Sequence
from types import AsyncGeneratorType, CoroutineType
from typing import Any, Final, Protocol

from ottla.client.consumer.outside_failures import causes, is_outside_failure
from ottla.client.consumer.records import ConsumerRecord
from ottla.client.consumer.workers import current_job
from ottla.client.errors import ClientClosed
from ottla.client.logs import client_logger
from ottla.client.outage import Outage
from ottla.client.producer.new_record import NewRecord
from ottla.client.producer.outputs import OutputWriter
from ottla.client.registry.errors import RegistryUnavailable
from ottla.errors import KafkaError, UnknownTopicOrPartition
from ottla.records.record import Headers

_log = client_logger(__name__)

RETRY_SECONDS: Final = 1.0
QUIET_SECONDS: Final = 60.0


class Receipts(Protocol):
    """How a replay notes that a dead letter is finished. Both methods take the raw letter."""

    def receipt_of(self, letter: ConsumerRecord) -> NewRecord[bytes, bytes]:
        """Return the record to write with the letter's outputs. Any thread may call this."""

    def note_stored(self, letter: ConsumerRecord) -> None:
        """Note that their transaction has committed."""


class OutputKeeper:
    """`patience_seconds` is how long a record waits for the cluster or the registry before that is its error."""

    def __init__(
        self,
        handler: Callable[[ConsumerRecord], Any],
        writer: OutputWriter,
        patience_seconds: float,
        receipts: Receipts | None,
    ) -> None:
        self.outage: Outage | None = None
        """The failures of the registry since it last prepared a serializer."""
        self._handler = handler
        self._writer = writer
        self._patience_seconds = patience_seconds
        self._receipts = receipts
        self._loop = asyncio.get_running_loop()
        self._warned_at = -math.inf

    async def handle(self, record: ConsumerRecord) -> object:
        """The handler for the asyncio consumer."""
        result = self._call(record)
        if type(result) is CoroutineType or inspect.isawaitable(result):
            result = await result
        if (outputs := result if type(result) is list else _listed(result)) is None:
            return result
        if not self._writer.is_prepared(outputs):
            await self._prepare(outputs)
        self._keep(outputs)
        return None

    def handle_on_thread(self, record: ConsumerRecord) -> object:
        """The handler for the blocking consumer."""
        result = self._call(record)
        if (outputs := result if type(result) is list else _listed(result)) is None:
            return result
        if not self._writer.is_prepared(outputs):
            asyncio.run_coroutine_threadsafe(self._prepare(outputs), self._loop).result()
        self._keep(outputs)
        return None

    async def keep_letter(self, topic: str, record: ConsumerRecord, headers: Headers) -> None:
        """Make a dead letter the only output of the record that has just failed."""
        await self._writer.look_up(topic)
        job = current_job()
        job.outputs = [self._writer.raw(NewRecord(topic, record.value, record.key, headers=headers))]
        job.is_dead_letter = True

    def _call(self, record: ConsumerRecord) -> Any:
        job = current_job()
        if (refusal := job.refusal) is not None:  # the workers pass it to `on_error`
            job.refusal = None
            raise refusal
        return self._handler(record)

    def _keep(self, outputs: Sequence[NewRecord]) -> None:
        job = current_job()
        try:
            records = self._writer.serialize(outputs)
        except Exception as error:
            mark_as_of_output(error)
            raise
        if self._receipts is not None:
            records.append(self._writer.raw(self._receipts.receipt_of(job.record)))
        job.outputs = records

    async def _prepare(self, outputs: Sequence[NewRecord]) -> None:
        """Outlast an outage of the cluster or the registry, which says nothing about the record."""
        began_at, window = self._loop.time(), current_job().window
        while True:
            try:
                await self._writer.prepare(outputs)
            except (KafkaError, RegistryUnavailable) as error:
                now = self._loop.time()
                if isinstance(error, RegistryUnavailable):
                    self.outage = Outage(now, now, str(error)).after(self.outage)
                elif not error.retriable or isinstance(error, UnknownTopicOrPartition | ClientClosed):
                    mark_as_of_output(error)
                    raise
                if now - began_at >= self._patience_seconds or window.is_abandoned:
                    raise
                if now - self._warned_at >= QUIET_SECONDS:
                    self._warned_at = now
                    _log.warning("the producer cannot prepare an output, and keeps trying: %s", error)
            else:
                self.outage = None
                return
            await asyncio.sleep(RETRY_SECONDS)


def mark_as_of_output(error: Exception) -> Exception:
    """Note that an output has caused this error, and no outage. A run with `until_end` does not retry it for ever."""
    vars(error)["is_of_output"] = isinstance(error, KafkaError) or not any(map(is_outside_failure, causes(error)))
    return error


def _listed(result: object) -> list[Any] | None:
    """Return a handler's outputs, or None if its body has not run, which the workers refuse."""
    if result is None:
        return []
    if isinstance(result, NewRecord):
        return [result]
    if isinstance(result, AsyncGeneratorType) or inspect.isawaitable(result):
        return None
    if not isinstance(result, Iterable) or isinstance(result, str | bytes | dict):
        raise TypeError(f"the handler has returned a {type(result).__name__}; expected a list of NewRecord, or None")
    return list(result)
