"""Runs the handlers of `Consumer.process`: in tasks for the asyncio consumer, and in threads for the blocking one.

A worker handles one ready record after another, which is several times cheaper than a task or a thread switch for each.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from contextlib import suppress
from contextvars import Context, ContextVar, copy_context
from queue import SimpleQueue
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Final

from ottla.client.consumer import poller
from ottla.client.consumer.failures import FailedRecord, Retry, Skip
from ottla.client.consumer.letter_tally import LetterTally
from ottla.client.consumer.records import ConsumerRecord, deserialized, is_undecoded
from ottla.client.consumer.schedule import Job, Schedule
from ottla.client.producer.new_record import NewRecord
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import Outage
from ottla.clock import real_monotonic

_log = client_logger(__name__)

CLEANUP_SECONDS: Final = 5.0
"""How long the end of `process` waits for handlers that it has cancelled."""
_WORKERS: Final[ContextVar[Workers | None]] = ContextVar("workers", default=None)
"""Set in handlers. The tasks that they create inherit it, as do their calls of a blocking client."""
_JOB: Final[ContextVar[Job | None]] = ContextVar("job", default=None)
"""The handler's record, which is inherited in the same way."""
_NOT_RUN: Final = (CoroutineType, GeneratorType, AsyncGeneratorType)
"""A function that returns one of these has not run its body."""


class Workers(ABC):
    """Calls `handler` for the schedule's ready records. `fail`, on any thread, gets each error that ends the work.

    A raw record that `admits` refuses is finished without a handler. `renew` runs on the loop, before the retry of a
    record that a deserializer has rejected.
    """

    can_interrupt: bool

    def __init__(
        self,
        schedule: Schedule,
        handler: Callable[[ConsumerRecord], Any],
        on_error: Callable[[FailedRecord], Any] | None,
        fail: Callable[[BaseException], None],
        admits: Callable[[ConsumerRecord], bool],
        renew: Callable[[Job], None],
        letters: LetterTally,
    ) -> None:
        self._schedule = schedule
        self._handler = handler
        self._on_error = on_error
        self._fail = fail
        self._admits = admits
        self._renew = renew
        self._letters = letters
        self._loop = asyncio.get_running_loop()
        self.post = self._loop.call_soon if self.can_interrupt else self._loop.call_soon_threadsafe
        """Lets a worker schedule a callback on the loop."""
        self._context = copy_context()
        self._context.run(_WORKERS.set, self)
        self._context.run(_JOB.set, None)
        self._awake = 0

    @property
    def is_caller(self) -> bool:
        """Whether the caller is one of the handlers."""
        return _WORKERS.get() is self

    @property
    def job_of_caller(self) -> Job | None:
        """The record of the handler that is calling, if one is."""
        return _JOB.get() if self.is_caller else None

    def dispatch(self) -> None:
        """Wake as many workers as there are records to run."""
        while self._awake < min(self._schedule.concurrency, self._schedule.active):
            self._awake += 1
            self._wake_one()

    def _rest(self, _: object = None) -> None:
        self._awake -= 1
        self.dispatch()

    @abstractmethod
    def _wake_one(self) -> None:
        """Have one more worker take records. It calls `_rest` on the loop when none is ready."""

    @abstractmethod
    def interrupt(self, jobs: Collection[Job]) -> None:
        """Cancel the handlers of abandoned records, if that is possible."""

    @abstractmethod
    def close(self) -> None:
        """End the idle workers. The schedule has been halted."""

    @abstractmethod
    async def wait_closed(self) -> None:
        """Give cancelled handlers some time to clean up."""

    def _call(self, job: Job) -> object:
        _JOB.set(job)
        if not self._admits(job.record):
            return None
        functions = job.intake.deserializers
        return self._handler(job.record if functions is None else deserialized(job.record, *functions, is_poll=False))

    def _consult(self, job: Job, error: BaseException) -> object:
        """Return what `on_error` returns for a handler's error, or None if it does not apply."""
        if self._on_error is None or not isinstance(error, Exception) or job.window.is_abandoned or job.is_blameless:
            return None
        return self._on_error(FailedRecord(job.record, error, job.attempts))

    def _end_failed(self, job: Job, error: BaseException, decision: object = None) -> None:
        """End a record that has failed. Any decision but `Skip` and `Retry` ends the processing with `error`."""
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

    def retry_later(self, job: Job, error: BaseException, decision: Retry) -> None:
        """Run a record again that has failed and is not running."""
        now = self._loop.time()
        job.outage = Outage(now, now, type(error).__name__).after(job.outage)  # its text may quote the record
        self.post(self._loop.call_later, decision.delay_ms / 1000, self._retry, job, is_undecoded(job.record, error))

    def _end_undone(self, job: Job, result: object) -> None:
        """Refuse a result for which `is_undone` holds. No `on_error` may skip that, since it affects every record."""
        if isinstance(result, CoroutineType):
            result.close()
        kind = "`async def` or plain" if self.can_interrupt else "plain"
        message = f"the handler returned a {type(result).__name__}; expected a {kind} function without `yield`"
        if _has_outputs(result):
            message = "the handler has returned outputs; to write them, use `transform`, or give `replay` a producer"
        self._end_failed(job, TypeError(message))

    def _retry(self, job: Job, needs_renewal: bool) -> None:
        if needs_renewal:
            self._renew(job)
        self._schedule.retry(job)
        self.dispatch()


class TaskWorkers(Workers):
    """Runs handlers on the event loop."""

    can_interrupt = True

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._owner = asyncio.current_task()
        self._cancellations = self._owner.cancelling() if self._owner else 0
        self._tasks: dict[asyncio.Task[Any], Job | None] = {}
        """Each worker and its latest record."""
        self._yield_at = 0.0
        self._variables = [(variable, value) for variable, value in self._context.items() if variable is not _JOB]

    def _wake_one(self) -> None:
        context = self._context.copy()
        task = self._loop.create_task(self._work(context), context=context)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        task.add_done_callback(self._rest)

    async def _work(self, context: Context) -> None:
        task = asyncio.current_task()
        assert task is not None
        if task not in self._tasks:  # an eager task must not run handlers in the middle of its creator's work
            await asyncio.sleep(0)
        await self._pace()
        while (job := self._schedule.take()) is not None:
            self._tasks[task] = job
            await self._run(job, task)
            if task.cancelling() or self._is_changed(context):
                return
            if real_monotonic() >= self._yield_at:  # also if no slice has begun
                await self._pace()

    def _is_changed(self, context: Context) -> bool:
        """Return whether a handler has left a context variable set. The next record then gets a new task."""
        for variable, value in self._variables:  # comparing the contexts would call the values' `__eq__`
            if context.get(variable) is not value:
                return True
        return len(context) != len(self._context)

    async def _pace(self) -> None:
        """Let heartbeats run, even if handlers never wait. All workers share one time slice per loop iteration."""
        while self._yield_at and real_monotonic() >= self._yield_at:
            await asyncio.sleep(0)
        if not self._yield_at:
            self._yield_at = real_monotonic() + poller.YIELD_SECONDS
            self._loop.call_soon(self._end_slice)

    def _end_slice(self) -> None:
        self._yield_at = 0.0

    async def _run(self, job: Job, task: asyncio.Task[Any]) -> None:
        try:
            try:
                result = self._call(job)
                if type(result) is CoroutineType or inspect.isawaitable(result):
                    result = await result
            except Exception as error:
                decision = self._consult(job, error)
                self._end_failed(job, error, await decision if inspect.isawaitable(decision) else decision)
                return
        except asyncio.CancelledError as error:
            self._end_cancelled(job, error)
        except GeneratorExit:  # the task is being collected
            raise
        except BaseException as error:
            self._end_failed(job, error)
        else:
            if task.cancelling() and self._is_owner_cancelled():  # the handler has swallowed its cancellation
                self._schedule.end(job, is_finished=False)
            elif result is not None and is_undone(result):
                self._end_undone(job, result)
            else:
                self._letters.run = 0
                self._schedule.end(job, is_finished=True)

    def _is_owner_cancelled(self) -> bool:
        """Return whether `process` is cancelled too, as when a program cancels all its tasks."""
        return self._owner is not None and self._owner.cancelling() > self._cancellations

    def _end_cancelled(self, job: Job, error: asyncio.CancelledError) -> None:
        """Raising `CancelledError` from `process` would look as if its caller had been cancelled."""
        if job.window.is_abandoned or self._is_owner_cancelled():
            self._schedule.end(job, is_finished=False)
        else:
            failure = RuntimeError("the handler was cancelled, or awaited a cancelled task or future")
            failure.__cause__ = error
            self._end_failed(job, failure)

    def interrupt(self, jobs: Collection[Job]) -> None:
        abandoned = set(jobs)
        for task, job in self._tasks.items():
            if job in abandoned:
                task.cancel()

    def close(self) -> None:
        """A task ends as soon as it is idle."""

    async def wait_closed(self) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=CLEANUP_SECONDS)


class ThreadWorkers(Workers):
    """Runs handlers on threads, which start on demand and last until the end, so that thread-local state is kept.

    They are daemon threads, or an abandoned handler would keep the program from exiting.
    """

    can_interrupt = False

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._threads = 0
        self._wakeups: SimpleQueue[bool] = SimpleQueue()
        """True makes one thread take records, and False ends one."""

    def _wake_one(self) -> None:
        self._wakeups.put(True)
        if self._threads < self._awake:
            self._threads += 1
            try:
                threading.Thread(target=self._work, name=f"ottla-handler-{self._threads}", daemon=True).start()
            except RuntimeError as error:
                self._fail(error)

    def _work(self) -> None:
        while self._wakeups.get():
            while (job := self._schedule.take()) is not None:
                self._context.copy().run(self._run, job)
            self.post(self._rest)

    def _run(self, job: Job) -> None:
        try:
            try:
                result = self._call(job)
            except Exception as error:
                self._end_failed(job, error, self._consult(job, error))
                return
        except BaseException as error:
            self._end_failed(job, error)
        else:
            if result is not None and (is_undone(result) or inspect.isawaitable(result)):
                self._end_undone(job, result)
            else:
                self._letters.run = 0
                self._schedule.end(job, is_finished=True)

    def interrupt(self, jobs: Collection[Job]) -> None:
        """A thread cannot be cancelled."""

    async def wait_closed(self) -> None:
        """No handler has been cancelled."""

    def close(self) -> None:
        for _ in range(self._threads):
            self._wakeups.put(False)


def is_undone(result: object) -> bool:
    """Return whether a handler's result is work that nobody will do: its own body, or outputs to write."""
    return isinstance(result, _NOT_RUN) or _has_outputs(result)


def _has_outputs(result: object) -> bool:
    if isinstance(result, NewRecord):
        return True
    return isinstance(result, list | tuple) and any(isinstance(one, NewRecord) for one in result)


def current_job() -> Job:
    """Return the record whose handler or `on_error` is calling."""
    job = _JOB.get()
    assert job is not None
    return job


def describe(job: Job) -> str:
    return f"offset {job.record.offset} of {job.window.partition}"
