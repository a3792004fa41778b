"""Turns a handler of `Consumer.transform` into one of `process`, which leaves its serialized outputs with its record.

They are serialized as a part of the attempt, so `on_error` gets a serializer's error like one of the handler.
"""

import asyncio
import inspect
from collections.abc import Callable
from types import AsyncGeneratorType, CoroutineType
from typing import Any, Final

from ottla.client.consumer.records import ConsumerRecord
from ottla.client.producer.new_record import NewRecord
from ottla.client.producer.outputs import OutputWriter
from ottla.client.registry.errors import RegistryUnavailable
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import Outage
from ottla.client.worker.attempts import current_work
from ottla.client.worker.letters.outside_failures import mark_as_of_output
from ottla.client.worker.letters.topic import LetterTopic
from ottla.client.worker.options import Receipts
from ottla.client.worker.stage.outputs import OutputSteps, Preparation
from ottla.client.worker.stage.transaction_failures import Remedy, remedy_for
from ottla.client.worker.throttle import Throttle
from ottla.common.records.record import Headers

_log = client_logger(__name__)

RETRY_SECONDS: Final = 1.0
_NOT_RUN: Final = (AsyncGeneratorType, CoroutineType)


class OutputKeeper:
    """Calls the handler and serializes its outputs. They wait for the cluster or registry for `patience_seconds`."""

    def __init__(
        self,
        handler: Callable[[Any], Any],
        writer: OutputWriter,
        patience_seconds: float,
        receipts: Receipts | None,
        throttle: Throttle,
    ) -> None:
        self.outage: Outage | None = None
        """The failures of the registry, while a record waits for it."""
        self._handler = handler
        self._steps = OutputSteps(writer.serializer, receipts)
        self.writer = writer
        self.patience_seconds = patience_seconds
        self.receipts = receipts
        self._loop = asyncio.get_running_loop()
        self._throttle = throttle

    async def handle(self, given: object) -> object:
        """The handler for the asyncio consumer, of a record or a batch."""
        result = self._handler(given)
        if type(result) is CoroutineType or inspect.isawaitable(result):
            result = await result
        if isinstance(result, _NOT_RUN):  # the runner refuses it
            return result
        for preparation in self._steps.keep(current_work(), result):
            await self._prepare(preparation)
        return None

    def handle_on_thread(self, given: object) -> object:
        """The handler for the blocking consumer."""
        result = self._handler(given)
        if isinstance(result, _NOT_RUN):
            return result
        for preparation in self._steps.keep(current_work(), result):
            asyncio.run_coroutine_threadsafe(self._prepare(preparation), self._loop).result()
        return None

    async def keep_letter(self, topic: LetterTopic, record: ConsumerRecord, headers: Headers) -> None:
        """Make a dead letter the only output of the record that has just failed."""
        topic.register(self.writer.cluster.auto_creation)
        await self.writer.look_up(topic.name)
        (job,) = current_work().jobs
        letter = NewRecord(topic.name, record.value, record.key, headers=headers)
        job.outputs = (self.writer.serializer.raw(letter),)

    async def _prepare(self, preparation: Preparation) -> None:
        """Look up an output's topic and schema, with retries in an outage. A failure is left in `preparation.error`.

        An outage of the registry is noted only when a lookup has failed, and the status shows it only after a second
        failure. With default settings, a lookup in a silent registry fails after four attempts of 30 seconds. So if
        nothing else uses the registry, the status shows its silence only after about four minutes.
        """
        began_at, job = self._loop.time(), preparation.job
        try:
            while (error := await self._try_to_prepare(preparation.output)) is not None:
                is_registry_down, now = isinstance(error, RegistryUnavailable), self._loop.time()
                remedy = Remedy.RETRY if is_registry_down else remedy_for(error, is_from_outputs=True)
                if remedy is Remedy.FIND_RECORD:
                    preparation.error = mark_as_of_output(error)
                    return
                if remedy is Remedy.STOP or now - began_at >= self.patience_seconds or job.is_abandoned:
                    preparation.error, job.is_blameless = error, True
                    return
                self._note_outage(error, now)
                await asyncio.sleep(RETRY_SECONDS)
        finally:
            self.outage = None

    async def _try_to_prepare(self, output: NewRecord) -> Exception | None:
        try:
            await self.writer.prepare(output)
        except Exception as error:
            return error
        return None

    def _note_outage(self, error: Exception, now: float) -> None:
        if isinstance(error, RegistryUnavailable):
            self.outage = Outage(now, now, str(error)).after(self.outage)
        self._throttle.remind(_log, "the producer cannot prepare an output, and keeps trying: %s", error)
