"""Turns a handler of `Consumer.transform` into one of `process`, which leaves its serialized outputs with its record.

They are serialized as a part of the attempt, so `on_error` gets a serializer's error like one of the handler.
"""

from __future__ import annotations

import asyncio
import inspect
import math
from collections.abc import Awaitable, Callable, Iterable, Sequence
from types import AsyncGeneratorType, CoroutineType
from typing import Any, Final, Protocol

from ottla.client.consumer.records import ConsumerRecord
from ottla.client.producer.new_record import NewRecord
from ottla.client.producer.outputs import OutputWriter
from ottla.client.registry.errors import RegistryError, RegistryUnavailable
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import Outage
from ottla.client.worker.attempts import current_job
from ottla.client.worker.letters.outside_failures import causes, is_outside_failure
from ottla.client.worker.stage.transaction_failures import Remedy, remedy_for
from ottla.errors import KafkaError
from ottla.records.record import Headers

_log = client_logger("ottla.client.consumer.output_keeper")

RETRY_SECONDS: Final = 1.0
QUIET_SECONDS: Final = 60.0


class Receipts(Protocol):
    """How a replay notes that a dead letter is finished. Both methods take the raw letter."""

    def receipts_of(self, letter: ConsumerRecord) -> list[NewRecord[bytes, bytes]]:
        """Return the records to write with the letter's outputs. Any thread may call this."""

    def note_stored(self, letter: ConsumerRecord) -> None:
        """Note that their transaction has committed."""


class OutputKeeper:
    """`patience_seconds` is how long a record waits for the cluster or the registry before that ends the call."""

    def __init__(
        self,
        handler: Callable[[ConsumerRecord], Any],
        writer: OutputWriter,
        patience_seconds: float,
        receipts: Receipts | None,
    ) -> None:
        self.outage: Outage | None = None
        """The failures of the registry, while a record waits for it."""
        self._handler = handler
        self.writer = writer
        self.patience_seconds = patience_seconds
        self.receipts = receipts
        self._loop = asyncio.get_running_loop()
        self._warned_at = -math.inf

    async def handle(self, record: ConsumerRecord) -> object:
        """The handler for the asyncio consumer."""
        result = self._call(record)
        if type(result) is CoroutineType or inspect.isawaitable(result):
            result = await result
        if (outputs := result if type(result) is list else _listed(result)) is None:
            return result
        if not self.writer.is_prepared(outputs):
            await self._prepare(outputs)
        self._keep(outputs)
        return None

    def handle_on_thread(self, record: ConsumerRecord) -> object:
        """The handler for the blocking consumer."""
        result = self._call(record)
        if (outputs := result if type(result) is list else _listed(result)) is None:
            return result
        if not self.writer.is_prepared(outputs):
            asyncio.run_coroutine_threadsafe(self._prepare(outputs), self._loop).result()
        self._keep(outputs)
        return None

    async def keep_letter(self, topic: str, record: ConsumerRecord, headers: Headers) -> None:
        """Make a dead letter the only output of the record that has just failed."""
        await self.writer.look_up(topic)
        job = current_job()
        job.outputs = [self.writer.raw(NewRecord(topic, record.value, record.key, headers=headers))]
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
            records = self.writer.serialize(outputs)
        except Exception as error:
            mark_as_of_output(error)
            raise
        if self.receipts is not None:
            records += map(self.writer.raw, self.receipts.receipts_of(job.record))
        job.outputs = records

    async def _prepare(self, outputs: Sequence[NewRecord]) -> None:
        """Outlast an outage of the cluster or the registry. Only an error of the outputs may reach `on_error`."""
        began_at, job = self._loop.time(), current_job()
        try:
            while True:
                try:
                    return await self.writer.prepare(outputs)
                except Exception as error:
                    is_registry_down, now = isinstance(error, RegistryUnavailable), self._loop.time()
                    remedy = Remedy.RETRY if is_registry_down else remedy_for(error, is_from_outputs=True)
                    if remedy is Remedy.FIND_RECORD:
                        mark_as_of_output(error)
                        raise
                    if remedy is Remedy.STOP or now - began_at >= self.patience_seconds or job.window.is_abandoned:
                        job.is_blameless = True
                        raise
                    self._note_outage(error, now)
                await asyncio.sleep(RETRY_SECONDS)
        finally:
            self.outage = None

    def _note_outage(self, error: Exception, now: float) -> None:
        if isinstance(error, RegistryUnavailable):
            self.outage = Outage(now, now, str(error)).after(self.outage)
        if now - self._warned_at >= QUIET_SECONDS:
            self._warned_at = now
            _log.warning("the producer cannot prepare an output, and keeps trying: %s", error)


def mark_as_of_output(error: Exception) -> Exception:
    """Note that an output has caused this error, and no outage. A run with `until_end` does not retry it for ever."""
    is_refusal = isinstance(error, KafkaError | RegistryError)
    vars(error)["is_of_output"] = is_refusal or not any(map(is_outside_failure, causes(error)))
    return error


def _listed(result: object) -> list[Any] | None:
    """Return a handler's outputs, or None if its body has not run, which the workers refuse."""
    if result is None:
        return []
    if isinstance(result, NewRecord):
        return [result]
    if isinstance(result, AsyncGeneratorType | CoroutineType):
        return None
    if isinstance(result, Iterable) and not isinstance(result, str | bytes | dict | Awaitable):  # a future is iterable
        outputs = list(result)
        if all(isinstance(output, NewRecord) for output in outputs):  # a model is iterable too
            return outputs
    raise TypeError(f"the handler has returned a {type(result).__name__}; expected a list of NewRecord, or None")
