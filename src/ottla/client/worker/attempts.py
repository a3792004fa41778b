"""One attempt at a record or batch: calls the handler, asks `on_error` after a failure, and tells the schedule.

A runner calls these methods on its tasks or threads, and awaits what they return if necessary.

`on_error` decides only about single records. A batch that fails is split until the record at fault is alone, except
where `DeadLetters` takes the error for an outage: splitting would then only multiply the calls.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Final, NamedTuple

from ottla.client.consumer.decoding import is_undecoded
from ottla.client.consumer.deserializing import Preparations
from ottla.client.consumer.records import ConsumerRecord
from ottla.client.producer.new_record import NewRecord
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import Outage
from ottla.client.worker.failures import FailedRecord, Retry, Skip
from ottla.client.worker.jobs import HEADERS, Batch, Job, Work, describe
from ottla.client.worker.letters.letter_format import is_no_receipt
from ottla.client.worker.letters.policy import DeadLetters
from ottla.client.worker.letters.tally import LetterTally
from ottla.client.worker.letters.writer import DeadLetterWriter
from ottla.client.worker.options import ProcessOptions
from ottla.client.worker.schedule import Schedule

_log = client_logger("ottla.client.consumer.workers")

CURRENT: Final[ContextVar[Work | None]] = ContextVar("work", default=None)
"""The handler's record or batch. The tasks that a handler creates inherit it, as do its calls of a blocking client."""
_NOT_RUN: Final = (CoroutineType, GeneratorType, AsyncGeneratorType)
"""A function that returns one of these has not run its body."""


class _Split(NamedTuple):
    """The decision to run a batch again in parts."""

    parts: list[list[Job]]


class _MustRunAlone(Exception):
    """A record of a batch has failed before the call of the handler."""

    def __init__(self, index: int) -> None:
        self.index = index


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
        self._handler = options.function
        self._admits_without_headers = options.admits is None
        self._decode = options.decode
        self._uses_threads = options.uses_threads
        self._schedule = schedule
        self._dead_letters = dead_letters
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

    def call(self, work: Work) -> object:
        """Return what the handler returns."""
        CURRENT.set(work)
        if isinstance(work, Batch):
            records = self._records_of(work)
            return self._handler(work.lend(records)) if records else None
        return self._handler(self._record_of(work)) if self._is_admitted(work) else None

    def _is_admitted(self, job: Job) -> bool:
        """The usual check looks only at headers, so it is skipped for a record that has none."""
        return (self._admits_without_headers and not job.fields[HEADERS]) or self._admits(job.record)

    def _record_of(self, job: Job) -> Any:
        """Return the record for the handler, or raise the error that `on_error` gets instead."""
        if (refusal := job.refusal) is not None:
            job.refusal = None
            raise refusal
        functions = job.intake.deserializers
        if functions is None:
            return job.record
        try:
            return self._decode(job.fields, functions)
        except Exception as error:
            vars(error)["consumer_record"] = job.record
            raise

    def _records_of(self, batch: Batch) -> list[ConsumerRecord]:
        records = []
        batch.handled = [job for job in batch.jobs if self._is_admitted(job)]
        for job in batch.handled:
            if job.refusal is not None and len(batch.jobs) > 1:
                raise _MustRunAlone(batch.jobs.index(job))
            try:
                records.append(self._record_of(job))
            except Exception:
                if len(batch.jobs) > 1:
                    raise _MustRunAlone(batch.jobs.index(job)) from None
                raise
        return records

    def consult(self, work: Work, error: Exception) -> object:
        """Return the decision about a handler's error, which may be awaitable, or None if the error ends the call."""
        jobs = work.jobs
        if isinstance(error, _MustRunAlone):
            return _Split([jobs[: error.index], [jobs[error.index]], jobs[error.index + 1 :]])
        if self._on_error is None or work.is_abandoned or any(job.is_blameless for job in jobs):
            return None
        failed = FailedRecord(jobs[0].record, error, jobs[0].attempts)
        if len(jobs) == 1:
            return self._on_error(failed)
        if self._dead_letters is None or self._dead_letters.is_bad(failed):
            return _Split([jobs[: len(jobs) // 2], jobs[len(jobs) // 2 :]])
        return self._dead_letters.retry_or_give_up(failed, len(jobs))

    # ---- the ways in which an attempt ends

    def finish(self, work: Work) -> None:
        self._letters.run = 0
        self._schedule.end(work, is_finished=True)

    def end_interrupted(self, work: Work) -> None:
        """End an attempt that does not count, because one of its records or the whole call is given up."""
        self._repeat(work, [work.jobs])

    def _repeat(self, work: Work, parts: list[list[Job]]) -> None:
        """The schedule leaves out the records that are given up, as a single record here always is."""
        if isinstance(work, Batch):
            work.repeat_in(parts)
        self._schedule.end(work, is_finished=False)

    def end_failed(self, work: Work, error: BaseException, decision: object = None) -> None:
        """Carry out what `consult` has returned. What is no decision ends the call with `error`."""
        if isinstance(decision, _Split):
            self._repeat(work, decision.parts)
        elif work.is_abandoned:
            if not isinstance(error, asyncio.CancelledError):
                _log.warning("the abandoned handler of %s has failed: %r", describe(work), error)
            self.end_interrupted(work)
        elif isinstance(decision, Skip):
            self._schedule.end(work, is_finished=True)
        elif isinstance(decision, Retry):
            self._schedule.end(work, is_finished=False)
            self.retry_later(work, error, decision)
        else:
            with suppress(AttributeError):  # a frozen dataclass
                error.add_note(f"while processing {describe(work)}, which is not committed")
                if decision is not None:
                    error.add_note(f"on_error returned {decision!r}; expected Retry(...), Skip() or None")
            self._fail(error)
            self._schedule.end(work, is_finished=False)

    def end_undone(self, work: Work, result: object) -> None:
        """Refuse a result for which `is_undone` holds. No `on_error` may skip that, since it affects every record."""
        if isinstance(result, CoroutineType):
            result.close()
        kind = "plain" if self._uses_threads else "`async def` or plain"
        message = f"the handler returned a {type(result).__name__}; expected a {kind} function without `yield`"
        if _has_outputs(result):
            message = "the handler has returned outputs; to write them, use `transform`, or give `replay` a producer"
        self.end_failed(work, TypeError(message))

    # ---- retries

    def retry_later(self, work: Work, error: BaseException, decision: Retry) -> None:
        """Run a record or batch again that has failed and is not running."""
        now, first = self._loop.time(), work.jobs[0]
        outage = Outage(now, now, type(error).__name__).after(first.outage)  # the error's text may quote the record
        for job in work.jobs:
            job.outage = outage
        self._post(
            self._loop.call_later, decision.delay_ms / 1000, self._retry, work, is_undecoded(first.record, error)
        )

    def _retry(self, work: Work, was_undecoded: bool) -> None:
        if was_undecoded:  # it has not failed in the handler, so it need not stay in a batch of its own
            (work,) = work.jobs
            self._renew_deserializers(work)
        self._schedule.retry(work)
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
    """The handler of a batch may return a list of outputs for each record."""
    if isinstance(result, list | tuple) and isinstance(current_work(), Batch):
        return _is_or_holds_output(result) or any(_is_or_holds_output(entry) for entry in result)
    return _is_or_holds_output(result)


def _is_or_holds_output(result: object) -> bool:
    if isinstance(result, NewRecord):
        return True
    return isinstance(result, list | tuple) and any(isinstance(one, NewRecord) for one in result)


def current_work() -> Work:
    """Return the record or batch whose handler or `on_error` is calling."""
    work = CURRENT.get()
    assert work is not None
    return work
