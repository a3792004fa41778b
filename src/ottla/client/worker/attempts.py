"""One attempt at a record: calls the handler, asks `on_error` if that fails, and tells the schedule the outcome.

A runner calls these methods on its tasks or threads, and awaits what they return if necessary.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Final

from ottla.client.consumer.deserializing import Preparations
from ottla.client.consumer.records import ConsumerRecord, deserialized, is_undecoded
from ottla.client.producer.new_record import NewRecord
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import Outage
from ottla.client.worker.failures import FailedRecord, Retry, Skip
from ottla.client.worker.jobs import Job, describe
from ottla.client.worker.letters.letter_format import is_no_receipt
from ottla.client.worker.letters.policy import DeadLetters
from ottla.client.worker.letters.tally import LetterTally
from ottla.client.worker.letters.writer import DeadLetterWriter
from ottla.client.worker.options import ProcessOptions
from ottla.client.worker.schedule import Schedule

_log = client_logger("ottla.client.consumer.workers")

CURRENT: Final[ContextVar[Job | None]] = ContextVar("job", default=None)
"""The handler's record. The tasks that a handler creates inherit it, as do its calls of a blocking client."""
_NOT_RUN: Final = (CoroutineType, GeneratorType, AsyncGeneratorType)
"""A function that returns one of these has not run its body."""


class Attempts:
    """`fail` gets each error that ends the work, and `post` schedules a callback on the loop, both on any thread.

    `dispatch` has the runner start a record whose retry is due.
    """

    def __init__(
        self,
        options: ProcessOptions,
        schedule: Schedule,
        dead_letters: DeadLetterWriter | None,
        letters: LetterTally,
        preparations: Preparations | None,
        *,
        fail: Callable[[BaseException], None],
        post: Callable[..., object],
        dispatch: Callable[[], None],
    ) -> None:
        self._handler = options.handler
        self._uses_threads = options.uses_threads
        self._schedule = schedule
        self._letters = letters
        self._preparations = preparations
        self._fail = fail
        self._post = post
        self._dispatch = dispatch
        self._loop = asyncio.get_running_loop()
        self._on_error: Callable[[FailedRecord], Any] | None
        self._admits: Callable[[ConsumerRecord], bool]
        """A raw record that this refuses is finished without a handler."""
        if dead_letters is None:
            assert not isinstance(options.on_error, DeadLetters)
            self._on_error, self._admits = options.on_error, options.admits or is_no_receipt
        else:
            self._on_error = dead_letters.decide_on_thread if options.uses_threads else dead_letters.decide
            self._admits = options.admits or dead_letters.admits

    def call(self, job: Job) -> object:
        """Return what the handler returns."""
        CURRENT.set(job)
        if not self._admits(job.record):
            return None
        functions = job.intake.deserializers
        return self._handler(job.record if functions is None else deserialized(job.record, *functions, is_poll=False))

    def consult(self, job: Job, error: BaseException) -> object:
        """Return what `on_error` returns for a handler's error, or None if it does not apply."""
        if self._on_error is None or not isinstance(error, Exception) or job.window.is_abandoned or job.is_blameless:
            return None
        return self._on_error(FailedRecord(job.record, error, job.attempts))

    # ---- the ways in which an attempt ends

    def finish(self, job: Job) -> None:
        self._letters.run = 0
        self._schedule.end(job, is_finished=True)

    def end_interrupted(self, job: Job) -> None:
        """End an attempt whose handler was cancelled because the record or the whole call is given up."""
        self._schedule.end(job, is_finished=False)

    def end_failed(self, job: Job, error: BaseException, decision: object = None) -> None:
        """Any decision but `Skip` and `Retry` ends the call with `error`."""
        if job.window.is_abandoned:
            if not isinstance(error, asyncio.CancelledError):
                _log.warning("the abandoned handler of %s has failed: %r", describe(job), error)
        elif not isinstance(decision, Retry | Skip):
            with suppress(AttributeError):  # a frozen dataclass
                error.add_note(f"while processing {describe(job)}, which is not committed")
                if decision is not None:
                    error.add_note(f"on_error returned {decision!r}; expected Retry(...), Skip() or None")
            self._fail(error)
        self._schedule.end(job, is_finished=isinstance(decision, Skip))
        if isinstance(decision, Retry):
            self.retry_later(job, error, decision)

    def end_undone(self, job: Job, result: object) -> None:
        """Refuse a result for which `is_undone` holds. No `on_error` may skip that, since it affects every record."""
        if isinstance(result, CoroutineType):
            result.close()
        kind = "plain" if self._uses_threads else "`async def` or plain"
        message = f"the handler returned a {type(result).__name__}; expected a {kind} function without `yield`"
        if _has_outputs(result):
            message = "the handler has returned outputs; to write them, use `transform`, or give `replay` a producer"
        self.end_failed(job, TypeError(message))

    # ---- retries

    def retry_later(self, job: Job, error: BaseException, decision: Retry) -> None:
        """Run a record again that has failed and is not running."""
        now = self._loop.time()
        job.outage = Outage(now, now, type(error).__name__).after(job.outage)  # its text may quote the record
        self._post(self._loop.call_later, decision.delay_ms / 1000, self._retry, job, is_undecoded(job.record, error))

    def _retry(self, job: Job, was_undecoded: bool) -> None:
        if was_undecoded:
            self._renew_deserializers(job)
        self._schedule.retry(job)
        self._dispatch()

    def _renew_deserializers(self, job: Job) -> None:
        """Choose a record's deserializers again, because the registry may have got its schema since."""
        record = job.record
        if self._preparations is None or not job.window.is_open:
            return
        if (functions := self._preparations.renew(record.key, record.value, record.headers)) is not None:
            job.intake = job.intake._replace(deserializers=functions)


def is_undone(result: object) -> bool:
    """Return whether a handler's result is work that nobody will do: its own body, or outputs to write."""
    return isinstance(result, _NOT_RUN) or _has_outputs(result)


def _has_outputs(result: object) -> bool:
    if isinstance(result, NewRecord):
        return True
    return isinstance(result, list | tuple) and any(isinstance(one, NewRecord) for one in result)


def current_job() -> Job:
    """Return the record whose handler or `on_error` is calling."""
    job = CURRENT.get()
    assert job is not None
    return job
