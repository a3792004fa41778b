"""Runs a worker's attempts: on tasks for the asyncio consumers, and on threads for the blocking ones.

Each task or thread handles one ready record after another, which is several times cheaper than a new task or a thread
switch for each.

Each attempt still starts with the context variables of the call to `process`, whatever earlier handlers have set.
"""

import asyncio
import inspect
import math
import sys
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from contextvars import Context, ContextVar, copy_context
from queue import SimpleQueue
from types import CoroutineType
from typing import Any, Final

from ottla.client.consumer import poller
from ottla.client.runtime.logs import client_logger
from ottla.client.worker.attempts import CURRENT, Attempt, Attempts, is_undone
from ottla.client.worker.jobs import Job, Work, describe
from ottla.client.worker.retries import raise_if_retry
from ottla.client.worker.schedule import Schedule
from ottla.common.clock import real_monotonic

_log = client_logger(__name__)

CLEANUP_SECONDS: Final = 5.0
"""How long the end of `process` waits for handlers that it has cancelled."""
_RUNNER: Final[ContextVar[Runner | None]] = ContextVar("runner", default=None)
"""Set in handlers. The tasks that they create inherit it, as do their calls of a blocking client."""


class Runner(ABC):
    """Keeps as many tasks or threads awake as the schedule has work for. `fail` gets an error that ends the call."""

    def __init__(self, schedule: Schedule, attempts: Attempts, fail: Callable[[BaseException], None]) -> None:
        self._schedule = schedule
        self._attempts = attempts
        self._fail = fail
        self._loop = asyncio.get_running_loop()
        self._context = copy_context()
        self._context.run(_RUNNER.set, self)
        self._context.run(CURRENT.set, Attempt(None))
        self._awake = 0
        """How many tasks or threads are taking records."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = math.inf
        """When the next batch is due."""

    @property
    def is_caller(self) -> bool:
        """Whether the caller is one of the handlers."""
        return _RUNNER.get() is self

    @property
    def work_of_caller(self) -> Work | None:
        """The record or batch of the handler that is calling, if one is."""
        return CURRENT.get().work if self.is_caller else None

    def dispatch(self) -> None:
        """Wake as many tasks or threads as there are records or batches to run."""
        if self._schedule.is_batched:
            self._set_timer(self._loop.time())
        while self._awake < min(self._schedule.concurrency, self._schedule.active):
            self._awake += 1
            self._wake_one()

    def dispatch_gradually(self) -> None:
        """Like `dispatch`, but if all tasks or threads are idle, wake one now and the rest in the loop's next turn.

        A queue's fetch brings a record for every free handler. If the handlers never wait, the first task finishes all
        those records, and no other task has to be created.
        """
        if self._awake or not self._schedule.active:
            self.dispatch()
        else:
            self._awake += 1
            self._wake_one()
            self._loop.call_soon(self.dispatch)

    def _set_timer(self, now: float) -> None:
        """Have `dispatch` called when a batch has waited long enough."""
        due_at = self._schedule.next_due_at(now)
        if due_at is not None and due_at < self._timer_at:
            if self._timer is not None:
                self._timer.cancel()
            self._timer, self._timer_at = self._loop.call_at(due_at, self._on_timer), due_at

    def _on_timer(self) -> None:
        now, self._timer_at = max(self._timer_at, self._loop.time()), math.inf  # a timer may fire a little early
        self._set_timer(now)
        self.dispatch()

    def _rest(self, _: object = None) -> None:
        """Note that a task or thread has become idle, and wake it again if a record has become ready meanwhile."""
        self._awake -= 1
        self.dispatch()

    @abstractmethod
    def _wake_one(self) -> None:
        """Have one more task or thread take records. It calls `_rest` on the loop when none is ready."""

    @abstractmethod
    def interrupt(self, jobs: Collection[Job]) -> None:
        """Cancel the handlers of abandoned records, if that is possible."""

    @abstractmethod
    def close(self) -> None:
        """End the idle tasks or threads. The schedule has been halted."""

    @abstractmethod
    async def wait_closed(self) -> None:
        """Give cancelled handlers some time to clean up."""


class TaskRunner(Runner):
    """Runs handlers on the event loop."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._owner = asyncio.current_task()
        self._cancellations = self._owner.cancelling() if self._owner else 0
        """The task that has called `process`, and how often it had been cancelled before that call."""
        self._tasks: dict[asyncio.Task[Any], Work | None] = {}
        """Each task and its latest record or batch."""
        self._yield_at = 0.0
        """When the current time slice ends, or 0 if none has begun in this iteration of the loop."""
        self._has_reported_exit = False
        self._variables = [(variable, value) for variable, value in self._context.items() if variable is not CURRENT]

    def _wake_one(self) -> None:
        context = self._context.copy()
        task = self._loop.create_task(self._work(context), context=context)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        task.add_done_callback(self._rest)

    async def _work(self, context: Context) -> None:
        """Run records or batches until none is ready, the task is cancelled, or a handler has changed its context."""
        task = asyncio.current_task()
        assert task is not None
        if task not in self._tasks:  # started by an eager task factory; let `_wake_one` and its caller finish first
            await asyncio.sleep(0)
        await self._pace()
        while (work := self._schedule.take()) is not None:
            self._tasks[task] = work
            await self._run(work, task)
            if task.cancelling():
                self._report_exit(work)
                return
            if self._is_changed(context):
                return
            if real_monotonic() >= self._yield_at:  # also if no slice has begun
                await self._pace()

    def _report_exit(self, work: Work) -> None:
        """Log once if a handler was cancelled because a `SystemExit` has ended the loop.

        If a handler's child task calls `sys.exit`, as under `asyncio.gather`, the handler sees only a cancellation.
        `asyncio.run` cancels it while handling the `SystemExit`, so `sys.exception` returns that error here.
        """
        error = sys.exception()
        if isinstance(error, SystemExit) and not self._has_reported_exit:
            self._has_reported_exit = True
            message = "%r has ended the event loop, and leaves the running records unfinished, such as %s"
            _log.warning(message, error, describe(work), exc_info=error)

    def _is_changed(self, context: Context) -> bool:
        """Return whether a handler has left a context variable set. The next record then gets a new task."""
        for variable, value in self._variables:  # comparing the contexts would call the values' `__eq__`
            if context.get(variable) is not value:
                return True
        return len(context) != len(self._context)

    async def _pace(self) -> None:
        """Yield to the loop once the tasks' shared time slice is used up, so that heartbeats can run."""
        while self._yield_at and real_monotonic() >= self._yield_at:
            await asyncio.sleep(0)
        if not self._yield_at:
            self._yield_at = real_monotonic() + poller.YIELD_SECONDS
            self._loop.call_soon(self._end_slice)

    def _end_slice(self) -> None:
        self._yield_at = 0.0

    async def _run(self, work: Work, task: asyncio.Task[Any]) -> None:
        """Make one attempt. The inner `try` catches the errors for `on_error`, and the outer one all others."""
        attempts = self._attempts
        try:
            try:
                result = attempts.call(work)
                if type(result) is CoroutineType or inspect.isawaitable(result):
                    result = await result
                if result is not None:
                    raise_if_retry(result)
            except Exception as error:
                decision = attempts.consult(work, error)
                attempts.end_failed(work, error, await decision if inspect.isawaitable(decision) else decision)
                return
        except asyncio.CancelledError as error:
            self._end_cancelled(work, error)
        except GeneratorExit:  # the task is being collected
            raise
        except BaseException as error:
            attempts.end_failed(work, error)
        else:
            if task.cancelling() and self._is_given_up(work):  # the handler has swallowed its cancellation
                attempts.end_interrupted(work)
            elif result is not None and is_undone(result):
                attempts.end_undone(work, result)
            else:
                attempts.finish(work)

    def _is_given_up(self, work: Work) -> bool:
        """Return whether a record is abandoned, or `process` is cancelled too, as when a program cancels all tasks."""
        return work.is_abandoned or (self._owner is not None and self._owner.cancelling() > self._cancellations)

    def _end_cancelled(self, work: Work, error: asyncio.CancelledError) -> None:
        """End an attempt whose handler was cancelled. If the worker has not caused that, it stops with an error.

        The error is a `RuntimeError`, since a `CancelledError` would look as if the caller of `process` was cancelled.
        """
        if self._is_given_up(work):
            self._attempts.end_interrupted(work)
        else:
            failure = RuntimeError("the handler was cancelled, or awaited a cancelled task or future")
            failure.__cause__ = error
            self._attempts.end_failed(work, failure)

    def interrupt(self, jobs: Collection[Job]) -> None:
        abandoned = set(jobs)
        for task, work in self._tasks.items():
            if work is not None and not abandoned.isdisjoint(work.jobs):
                task.cancel()

    def close(self) -> None:
        """Do nothing, since a task ends as soon as it is idle."""

    async def wait_closed(self) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=CLEANUP_SECONDS)


class ThreadRunner(Runner):
    """Runs handlers on threads, which start on demand and last until the end, so that thread-local state is kept.

    They are daemon threads, or an abandoned handler would keep the program from exiting.
    """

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
        """After each wakeup, run records until none is ready, each in a fresh copy of the caller's context."""
        while self._wakeups.get():
            while (work := self._schedule.take()) is not None:
                self._context.copy().run(self._run, work)
            self._loop.call_soon_threadsafe(self._rest)

    def _run(self, work: Work) -> None:
        """Make one attempt. The inner `try` catches the errors for `on_error`, and the outer one all others."""
        attempts = self._attempts
        try:
            try:
                result = attempts.call(work)
                if result is not None:
                    raise_if_retry(result)
            except Exception as error:
                attempts.end_failed(work, error, attempts.consult(work, error))
                return
        except BaseException as error:
            attempts.end_failed(work, error)
        else:
            if result is not None and (is_undone(result) or inspect.isawaitable(result)):
                attempts.end_undone(work, result)
            else:
                attempts.finish(work)

    def interrupt(self, jobs: Collection[Job]) -> None:
        """Do nothing, since a thread cannot be cancelled."""

    async def wait_closed(self) -> None:
        """Return at once, since no handler has been cancelled."""

    def close(self) -> None:
        for _ in range(self._threads):
            self._wakeups.put(False)
