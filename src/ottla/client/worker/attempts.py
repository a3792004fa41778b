"""One attempt at a record or batch: calls the handler, asks `on_error` after a failure, and tells the schedule.

A runner calls these methods on its tasks or threads, and awaits what they return if necessary.

`on_error` decides only about single records. A batch that fails is split until the record at fault is alone, except
where `DeadLetters` takes the error for an outage: splitting would then only multiply the calls.

Four cases leave the usual path:

* A record that is not *admitted*, such as a receipt in a dead-letter topic, is finished without the handler.
* A job has a *refusal* if a stage could not write its output. Its next attempt raises that error instead of calling the
  handler, so that `on_error` can decide about it.
* A job is *blameless* if the lookup of its output's topic or schema has failed through no fault of the record, as in a
  long outage. The worker stops without asking `on_error`.
* A result is *undone* if it is work that nobody will carry out, such as a generator under `process`. The worker stops.
"""

import asyncio
import time
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Final, NamedTuple

from ottla.client.consumer.decoding import is_undecoded
from ottla.client.consumer.deserializing import Preparations
from ottla.client.consumer.records import ConsumerRecord
from ottla.client.producer.new_record import NewRecord
from ottla.client.runtime.foreign_errors import add_note
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import Outage
from ottla.client.worker.failures import FailedRecord, Retry, Skip
from ottla.client.worker.jobs import HEADERS, Batch, Job, Work, describe
from ottla.client.worker.letters.letter_format import is_no_receipt
from ottla.client.worker.letters.policy import DeadLetters
from ottla.client.worker.letters.tally import LetterTally
from ottla.client.worker.letters.writer import DeadLetterWriter
from ottla.client.worker.meter import HandlerMeter
from ottla.client.worker.options import ProcessOptions
from ottla.client.worker.reasons import reason_of
from ottla.client.worker.retries import RetryRequested, explain_raised_retry
from ottla.client.worker.schedule import Schedule

_log = client_logger(__name__)
_now: Final[Callable[[], float]] = partial(time.perf_counter)
"""Like `real_monotonic`, without the cost of a Python function."""


class Attempt:
    """Names a handler's record or batch, until the attempt ends.

    Each timer and task that starts during the attempt copies the handler's context, and even a cancelled timer may keep
    that copy for minutes. If the context named the records directly, they would stay in memory for as long.
    """

    __slots__ = ("called_at", "work")

    def __init__(self, work: Work | None) -> None:
        self.work = work
        self.called_at = 0.0
        """When the handler was called. It is 0 before that, and once a failed call is measured."""


CURRENT: Final[ContextVar[Attempt]] = ContextVar("attempt")
"""Set in handlers. The tasks that a handler creates inherit it, as do its calls of a blocking client."""
_NOT_RUN: Final = (CoroutineType, GeneratorType, AsyncGeneratorType)
"""A function that returns one of these has not run its body."""


class _Split(NamedTuple):
    """The decision to run a batch again in parts."""

    parts: list[list[Job]]


def _halves(jobs: list[Job]) -> _Split:
    middle = len(jobs) // 2
    return _Split([jobs[:middle], jobs[middle:]])


class _MustRunAlone(Exception):
    """A record of a batch has failed before the call of the handler."""

    def __init__(self, index: int) -> None:
        self.index = index


class Attempts:
    """Runs the steps of each attempt: `call`, after an error `consult`, and then `finish` or one of `end_*`.

    `fail` stops the worker with an error, and `post` schedules a callback on the loop; any thread may call both.
    `dispatch` has the runner start a record whose retry is due.
    """

    def __init__(
        self,
        options: ProcessOptions,
        schedule: Schedule,
        dead_letters: DeadLetterWriter | None,
        letters: LetterTally,
        meter: HandlerMeter,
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
        self._meter = meter
        self._add_call: Callable[[float, int], None] = meter.add_call
        if options.uses_threads:
            self._add_call = meter.add_call_on_thread
        self._preparations = preparations
        self._fail = fail
        self._post = post
        self._dispatch = dispatch
        self._loop = asyncio.get_running_loop()
        self._on_error = None if isinstance(options.on_error, DeadLetters) else options.on_error
        usual_check = is_no_receipt if dead_letters is None else dead_letters.admits
        self._admits: Callable[[ConsumerRecord], bool] = options.admits or usual_check
        """Returns whether the handler gets a raw record. Any other record is finished at once."""

    def call(self, work: Work) -> object:
        """Decode the record or batch, call the handler, and return its result."""
        attempt = Attempt(work)
        CURRENT.set(attempt)
        given: object
        if isinstance(work, Batch):
            if not (records := self._records_of(work)):
                return None
            given = work.lend(records)
        elif self._is_admitted(work):
            given = self._record_of(work)
        else:
            return None
        attempt.called_at = _now()
        return self._handler(given)

    def _measure_failed_call(self) -> None:
        """Note how long the handler has run, unless it was not called or that is noted already."""
        attempt = CURRENT.get()
        if attempt.called_at:
            self._add_call(_now() - attempt.called_at, 0)
            attempt.called_at = 0.0

    def _is_admitted(self, job: Job) -> bool:
        """Return whether the handler gets a record. The default check is skipped for a record without headers."""
        if (self._admits_without_headers and not job.fields[HEADERS]) or self._admits(job.record):
            return True
        job.is_left_out = True
        return False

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
        """Decode a batch. If one of several records fails, raise `_MustRunAlone`, so that the others are not blamed."""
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
        """Decide about an error. Return a split, `Retry`, `Skip` or None to stop the worker, or an awaitable of one."""
        self._measure_failed_call()  # the time of `on_error` is not the handler's
        jobs = work.jobs
        if isinstance(error, _MustRunAlone):
            return _Split([jobs[: error.index], [jobs[error.index]], jobs[error.index + 1 :]])
        if work.is_abandoned or any(job.is_blameless for job in jobs):
            return None
        explain_raised_retry(error)
        failed = FailedRecord(jobs[0].record, error, jobs[0].attempts)
        if self._dead_letters is not None:
            return self._consult_dead_letters(self._dead_letters, failed, jobs)
        if isinstance(error, RetryRequested):
            return error.retry
        if self._on_error is None:
            return None
        return _halves(jobs) if len(jobs) > 1 else self._on_error(failed)

    def _consult_dead_letters(self, dead_letters: DeadLetterWriter, failed: FailedRecord, jobs: list[Job]) -> object:
        """Apply `DeadLetters`. Only a single record can become a letter, so a bad batch is split first."""
        if len(jobs) == 1:
            if self._uses_threads:
                return dead_letters.decide_on_thread(failed, jobs[0])
            return dead_letters.decide(failed, jobs[0])
        if dead_letters.is_bad(failed, jobs):
            return _halves(jobs)
        return dead_letters.retry_or_give_up(failed, jobs)

    # ---- the ways in which an attempt ends

    def finish(self, work: Work) -> None:
        """End an attempt that has succeeded. This repeats `_end`, to save a call for each record."""
        self._letters.run = 0  # a success ends the run of consecutive dead letters
        attempt = CURRENT.get()
        if attempt.called_at:
            # A stage may refuse the outputs of some of a batch's records.
            count = 1 if isinstance(work, Job) else sum(job.refusal is None for job in work.handled)
            self._add_call(_now() - attempt.called_at, count)
        attempt.work = None
        self._schedule.end(work, is_finished=True)

    def end_interrupted(self, work: Work) -> None:
        """End an attempt that does not count, because one of its records or the whole call is given up.

        The other records of a batch run again.
        """
        if isinstance(work, Batch):
            work.repeat_in([work.jobs])
        self._end(work, is_finished=False)

    def end_failed(self, work: Work, error: BaseException, decision: object = None) -> None:
        """Carry out the decision of `consult`. Any result other than a split, `Retry` or `Skip` stops the worker."""
        if not isinstance(error, _MustRunAlone):  # that record's failure counts when it runs alone
            self._meter.add_failure()
        if isinstance(decision, _Split):
            assert isinstance(work, Batch)
            work.repeat_in(decision.parts)
            self._end_part(work, error, is_finished=False)
        elif work.is_abandoned:
            if not isinstance(error, asyncio.CancelledError | RetryRequested):
                _log.warning("the abandoned handler of %s has failed: %r", describe(work), reason_of(error).text)
            self.end_interrupted(work)
        elif isinstance(decision, Skip):
            work.jobs[0].is_skipped = True
            self._end_part(work, error, is_finished=True)
        elif isinstance(decision, Retry):
            self._note_failure(work, error)  # first, because a queue looks for it when the attempt ends
            self._end(work, is_finished=False)
            self._start_retry_timer(work, error, decision)
        else:
            self._stop_worker(work, error, decision)
            self._end(work, is_finished=False)

    def _end_part(self, work: Work, error: BaseException, *, is_finished: bool) -> None:
        """End an attempt that is not retried. The next part of a split batch waits if the handler has asked for that.

        A handler may return `Retry(1000)` in a batch's last attempt, because a service limits its rate. The batch is
        then split. Without the wait, each of its parts would call that service at once.
        """
        if isinstance(error, RetryRequested) and isinstance(work, Batch) and work.rest is not None:
            next_part, work.rest = work.rest, None
            self._end(work, is_finished=is_finished)
            self._start_retry_timer(next_part, error, error.retry)
        else:
            self._end(work, is_finished=is_finished)

    def _stop_worker(self, work: Work, error: BaseException, decision: object) -> None:
        """Have `process` raise `error`, with a note that names the record."""
        explain_raised_retry(error)
        reason = reason_of(error).text
        for job in work.jobs:
            job.last_failure = reason
        if isinstance(error, SystemExit):  # Python prints neither its traceback nor its notes
            message = "the worker stops and leaves %s unfinished, because its handler has raised %r"
            _log.warning(message, describe(work), error, exc_info=error)
        add_note(error, f"while processing {describe(work)}, which is not committed")
        if decision is not None:
            add_note(error, f"on_error returned {decision!r}; expected Retry(...), Skip() or None")
        elif self._dead_letters is None and is_undecoded(work.jobs[0].record, error):
            add_note(error, "to set aside each record that cannot be deserialized, pass on_error=DeadLetters(TOPIC)")
        self._fail(error)

    def end_undone(self, work: Work, result: object) -> None:
        """Stop the worker because of a result that `is_undone`. Every record would fail, so `on_error` is not asked."""
        if isinstance(result, CoroutineType):
            result.close()
        kind = "plain" if self._uses_threads else "`async def` or plain"
        message = f"the handler returned a {type(result).__name__}; expected a {kind} function without `yield`"
        if _has_outputs(result):
            message = "the handler has returned outputs; to write them, use `transform`, or give `replay` a producer"
        self.end_failed(work, TypeError(message))

    def _end(self, work: Work, *, is_finished: bool) -> None:
        self._measure_failed_call()
        CURRENT.get().work = None
        self._schedule.end(work, is_finished=is_finished)

    # ---- retries

    def retry_later(self, job: Job, error: BaseException, decision: Retry) -> None:
        """Retry a record that has failed after its attempt had ended, as when a transaction's letter is refused."""
        self._note_failure(job, error)
        self._start_retry_timer(job, error, decision)

    def _note_failure(self, work: Work, error: BaseException) -> None:
        """Set each job's `outage` for the status. It names only the error's type, as the text may quote the record."""
        now = self._loop.time()
        outage = Outage(now, now, type(error).__name__).after(work.jobs[0].outage)
        for job in work.jobs:
            job.outage = outage

    def _start_retry_timer(self, work: Work, error: BaseException, decision: Retry) -> None:
        was_undecoded = is_undecoded(work.jobs[0].record, error)
        self._post(self._loop.call_later, decision.delay_ms / 1000, self._retry, work, was_undecoded)

    def _retry(self, work: Work, was_undecoded: bool) -> None:
        """Hand work back to the schedule when its delay is over."""
        if was_undecoded:  # only its deserializer has failed, so it may share a batch with others again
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
    """Return whether a result is a coroutine or generator that nobody runs, or outputs that nobody writes."""
    return isinstance(result, _NOT_RUN) or _has_outputs(result)


def _has_outputs(result: object) -> bool:
    """Return whether a result contains a `NewRecord`. That of a batch may have a list of them for each record."""
    if isinstance(result, list | tuple) and isinstance(current_work(), Batch):
        return _is_or_holds_output(result) or any(_is_or_holds_output(entry) for entry in result)
    return _is_or_holds_output(result)


def _is_or_holds_output(result: object) -> bool:
    if isinstance(result, NewRecord):
        return True
    return isinstance(result, list | tuple) and any(isinstance(one, NewRecord) for one in result)


def current_work() -> Work:
    """Return the record or batch whose handler or `on_error` is calling."""
    work = CURRENT.get().work
    assert work is not None
    return work
