"""Turns a handler of `Consumer.transform` into one of `process`, which leaves its serialized outputs with its record.

They are serialized as a part of the attempt, so `on_error` gets a serializer's error like one of the handler. Each
output is serialized before the next is taken, because a generator may yield one object again with other content.
"""

from __future__ import annotations

import asyncio
import inspect
import math
from collections.abc import Awaitable, Iterable
from types import AsyncGeneratorType, CoroutineType
from typing import Final, Protocol, TypeGuard

from ottla.client.consumer.records import ConsumerRecord
from ottla.client.producer.new_record import NewRecord
from ottla.client.producer.outputs import OutputWriter
from ottla.client.producer.router import OutgoingRecord
from ottla.client.registry.errors import RegistryError, RegistryUnavailable
from ottla.client.runtime.logs import client_logger, records_text
from ottla.client.runtime.outage import Outage
from ottla.client.worker.attempts import current_work
from ottla.client.worker.jobs import Batch, Job
from ottla.client.worker.letters.outside_failures import causes, is_outside_failure
from ottla.client.worker.options import ProcessOptions
from ottla.client.worker.stage.transaction_failures import Remedy, remedy_for
from ottla.errors import KafkaError
from ottla.records.record import Headers

_log = client_logger("ottla.client.consumer.output_keeper")

RETRY_SECONDS: Final = 1.0
QUIET_SECONDS: Final = 60.0
_NOT_RUN: Final = (AsyncGeneratorType, CoroutineType)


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
        options: ProcessOptions,
        writer: OutputWriter,
        patience_seconds: float,
        receipts: Receipts | None,
    ) -> None:
        self.outage: Outage | None = None
        """The failures of the registry, while a record waits for it."""
        self._handler = options.function
        self._uses_threads = options.uses_threads
        self.writer = writer
        self.patience_seconds = patience_seconds
        self.receipts = receipts
        self._loop = asyncio.get_running_loop()
        self._warned_at = -math.inf

    async def handle(self, given: object) -> object:
        """The handler for the asyncio consumer, of a record or a batch."""
        result = self._handler(given)
        if type(result) is CoroutineType or inspect.isawaitable(result):
            result = await result
        return await self._keep(result)

    def handle_on_thread(self, given: object) -> object:
        """The handler for the blocking consumer. On a thread `_keep` blocks instead of waiting, so one step ends it."""
        keeping = self._keep(self._handler(given))
        try:
            keeping.send(None)
        except StopIteration as end:
            return end.value
        raise AssertionError("a coroutine has waited on a thread")

    async def keep_letter(self, topic: str, record: ConsumerRecord, headers: Headers) -> None:
        """Make a dead letter the only output of the record that has just failed."""
        await self.writer.look_up(topic)
        (job,) = current_work().jobs
        job.outputs = [self.writer.raw(NewRecord(topic, record.value, record.key, headers=headers))]
        job.is_dead_letter = True

    async def _keep(self, result: object) -> object:
        """Leave a handler's outputs with its records. A body that has not run is returned, for the runner to refuse."""
        if isinstance(result, _NOT_RUN):
            return result
        work = current_work()
        if isinstance(work, Batch):
            await self._keep_entries(work.handled, result)
        else:
            work.outputs = await self._serialize(work, result)
        return None

    async def _keep_entries(self, jobs: list[Job], result: object) -> None:
        """The error of one entry becomes the refusal of its record, so that the other records need no further call."""
        if isinstance(result, NewRecord) or not _is_listing(result):
            raise _wrong_entries("None" if result is None else f"a {type(result).__name__}", len(jobs))
        outcomes: list[list[OutgoingRecord] | Exception] = []
        entries = iter(result)
        for job, entry in zip(jobs, entries, strict=False):
            try:
                outcomes.append(await self._serialize(job, entry))
            except Exception as error:
                if job.is_blameless:
                    raise
                outcomes.append(error)
        if len(outcomes) < len(jobs):
            raise _wrong_entries(f"{len(outcomes)} entries", len(jobs))
        for _ in entries:
            raise _wrong_entries(f"more than {len(jobs)} entries", len(jobs))
        for job, outcome in zip(jobs, outcomes, strict=True):
            if isinstance(outcome, Exception):
                job.refusal = outcome
            else:
                job.outputs = outcome

    async def _serialize(self, job: Job, result: object) -> list[OutgoingRecord]:
        """Return what the transaction of one record writes."""
        writer, records = self.writer, []
        for output in result if type(result) is list else _outputs_of(result):
            if not isinstance(output, NewRecord):
                raise _wrong_output(result, output)
            if not writer.is_prepared(output):
                await self._prepare_from_any_thread(job, output)
            try:
                records.append(writer.serialize(output))
            except Exception as error:
                mark_as_of_output(error)
                raise
        if self.receipts is not None:
            records += map(writer.raw, self.receipts.receipts_of(job.record))
        return records

    async def _prepare_from_any_thread(self, job: Job, output: NewRecord) -> None:
        if self._uses_threads:
            asyncio.run_coroutine_threadsafe(self._prepare(job, output), self._loop).result()
        else:
            await self._prepare(job, output)

    async def _prepare(self, job: Job, output: NewRecord) -> None:
        """Outlast an outage of the cluster or the registry. Only an error of the output may reach `on_error`."""
        began_at = self._loop.time()
        try:
            while True:
                try:
                    return await self.writer.prepare(output)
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


def _is_listing(result: object) -> TypeGuard[Iterable[object]]:
    """A future is iterable too."""
    return isinstance(result, Iterable) and not isinstance(result, str | bytes | dict | Awaitable)


def _outputs_of(result: object) -> Iterable[object]:
    if result is None:
        return ()
    if isinstance(result, NewRecord):
        return (result,)
    if _is_listing(result):
        return result
    raise _wrong_output(result, result)


def _wrong_output(result: object, output: object) -> TypeError:
    """Only a list is blamed for its item. Any other result may be iterable by chance, as a model is."""
    if type(result) is list:
        return TypeError(f"the handler has returned a {type(output).__name__} as an output; expected NewRecord")
    return TypeError(f"the handler has returned a {type(result).__name__}; expected a list of NewRecord, or None")


def _wrong_entries(actual: str, count: int) -> ValueError:
    return ValueError(
        f"the handler has returned {actual} for a batch of {records_text(count)}; expected a list with one entry for "
        "each record, which is a NewRecord, a list of them, or None"
    )
