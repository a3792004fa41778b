"""The background event loop behind `ottla.client.sync`, shared by all its clients in a process.

Ctrl-C, like any exception from a signal handler, can interrupt an application's thread at the start of every function
and after every call of a C function. If the thread then held a lock that the loop needs, all clients would hang. So
application threads share no lock with the loop, which rules out waiting on a `concurrent.futures.Future`. They only
schedule callbacks, and the loop keeps the state of each call.
"""

import _thread
import asyncio
import inspect
import os
import selectors
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from typing import Any, Final, cast

from ottla.client.runtime.logs import client_logger, holds_logging_lock, relay_logs, without_logging_lock
from ottla.client.runtime.threads import THREAD_PER_CALL, start_thread
from ottla.common.clock import real_monotonic
from ottla.common.system.system import mark_process, new_selector

RECHECK_SECONDS: Final = 0.5
"""Limits the delay of a signal that does not interrupt the wait, such as one delivered to another thread."""
SELECT_SECONDS: Final = 0.001

_log = client_logger(__name__)


class _ThreadSelector:
    """Checks for I/O at most once in `SELECT_SECONDS` while the loop has callbacks to run.

    Each check releases the GIL, and beside busy threads it takes many switch intervals to get the GIL back. A single
    call or response runs through several iterations of the loop, and would pay that price in each.
    """

    def __init__(self) -> None:
        self._selector = new_selector()
        self._skip_until = 0.0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._selector, name)

    def select(self, timeout: float | None) -> Any:
        if timeout == 0 and real_monotonic() < self._skip_until:
            return []
        events = self._selector.select(timeout)
        self._skip_until = real_monotonic() + SELECT_SECONDS
        return events


class _GreenSelector:
    """Unregisters the loop as the running one while it waits for I/O. Used if the loop's thread is a greenlet.

    asyncio records one running loop per real thread. Other greenlets would otherwise see this loop as their own, and
    `asyncio.run` and Django's ORM would refuse to work in them.

    Unlike a thread, a greenlet also lives on in a forked child. There it would send the parent's buffered records a
    second time and read the parent's responses, so the loop ends when it wakes up in a child.
    """

    def __init__(self) -> None:
        self._selector = new_selector()
        self._other_loop = asyncio._get_running_loop()
        self._process = mark_process()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._selector, name)

    def select(self, timeout: float | None) -> Any:
        own_loop = asyncio._get_running_loop()
        asyncio._set_running_loop(self._other_loop)
        try:
            events = self._selector.select(timeout)
        finally:
            self._other_loop = asyncio._get_running_loop()
            asyncio._set_running_loop(own_loop)
        if not self._process[0]:
            raise SystemExit  # ends `run_forever`
        return events


class _Loop(asyncio.SelectorEventLoop):
    """Keeps running while the application's tests freeze time or mock threads."""

    time = staticmethod(real_monotonic)

    def run_in_executor[T](self, executor: Any, func: Callable[..., T], *args: Any) -> asyncio.Future[T]:  # type: ignore[override]
        return super().run_in_executor(executor or THREAD_PER_CALL, func, *args)


class LoopThread:
    """An event loop on a daemon thread."""

    def __init__(self) -> None:
        is_green = not inspect.isbuiltin(_thread.start_new_thread)  # patched by gevent or eventlet
        self._loop = _Loop(cast("selectors.BaseSelector", _GreenSelector() if is_green else _ThreadSelector()))
        self._is_green = is_green
        self._process = mark_process()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._thread_id = start_thread(self._serve)

    def _serve(self) -> None:
        threading.current_thread().name = "ottla-client"
        asyncio._set_running_loop(None)  # a new greenlet inherits the running loop of its creator
        if not self._is_green:  # other greenlets would see this loop while it waits for a handler
            relay_logs(start_thread)
        while self._process[0]:  # cleared in a forked child
            with suppress(SystemExit, KeyboardInterrupt):  # raised by user code; its task passes it to the caller
                self._loop.run_forever()

    @property
    def is_alive(self) -> bool:
        """False in a forked child and during interpreter shutdown."""
        return not sys.is_finalizing() and bool(self._process[0])

    @property
    def is_current(self) -> bool:
        """Whether the caller runs on the loop's thread."""
        return threading.get_ident() == self._thread_id and self.is_alive

    def check_usable(self) -> None:
        """Raise `RuntimeError` if waiting for the loop would hang."""
        if sys.is_finalizing():
            raise RuntimeError("the interpreter is shutting down, so this client's thread has stopped")
        if not self._process[0]:
            raise RuntimeError("this client's thread does not run in this process; create a new client after a fork")
        if threading.get_ident() == self._thread_id:
            raise RuntimeError(
                "a blocking call on the client's own event loop would deadlock; in a rebalance listener use a plain "
                "`def` method instead of `async def`, and in `call` use the asyncio client"
            )

    def _check_usable_for(self, work: Coroutine[Any, Any, object]) -> None:
        try:
            self.check_usable()
        except RuntimeError:
            work.close()
            raise

    def submit[T](self, work: Coroutine[Any, Any, T]) -> Future[T]:
        """Start a coroutine on the loop and return its future. Raises as `check_usable`.

        To wait for the result use `run`, because Ctrl-C in a method of the future can block the loop for good.
        """
        self._check_usable_for(work)
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    def start(self, work: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Start a coroutine without waiting for it. Safe in a finalizer, which may run on any thread."""
        if self.is_alive:
            self._loop.call_soon_threadsafe(lambda: self._keep(work()))

    def _keep(self, work: Coroutine[Any, Any, object]) -> None:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def run[T](self, work: Coroutine[Any, Any, T], callbacks: CallbackQueue | None = None) -> T:
        """Run a coroutine and return its result, serving `callbacks` meanwhile. Ctrl-C cancels it."""
        self._check_usable_for(work)
        call = _Call(work, callbacks, self._tasks)
        try:
            self._loop.call_soon_threadsafe(call.start, self._loop)
            if holds_logging_lock():
                without_logging_lock(call.wait)
            else:
                call.wait()
        except BaseException:
            self._loop.call_soon_threadsafe(call.abandon)
            raise
        return call.result()


class _Call[T]:
    """A coroutine that runs on the loop while an application thread waits for it."""

    def __init__(
        self, work: Coroutine[Any, Any, T], callbacks: CallbackQueue | None, tasks: set[asyncio.Task[Any]]
    ) -> None:
        """`tasks` keeps the call's task alive, since the loop refers to it only weakly."""
        self._work = work
        self._tasks = tasks
        self._callbacks = callbacks
        self._task: asyncio.Task[None] | None = None
        self._result: T
        self._error: BaseException | None = None
        self._is_done = False
        self._is_abandoned = False
        self._no_news = threading.Lock()
        """Released by the loop to wake the thread. The loop never acquires it."""
        self._no_news.acquire()

    # ---- on the waiting thread

    def wait(self) -> None:
        while not self._is_done:
            if self._callbacks is None or not self._callbacks.run_next():
                self._no_news.acquire(timeout=RECHECK_SECONDS)

    def result(self) -> T:
        if self._error is None:
            return self._result
        try:
            raise self._error
        finally:
            self._error = None  # its traceback leads here, and such a cycle would keep a dropped client open

    # ---- on the loop

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        self._task = asyncio.Task(self._run(), loop=loop)
        self._task.add_done_callback(self._cancelled_early)
        self._tasks.add(self._task)
        if self._callbacks is not None:
            self._callbacks.add_waiter(self._wake)

    async def _run(self) -> None:
        """Wake the thread in the task's last step. A done callback would cost another turn of the loop."""
        assert self._task is not None
        self._task.remove_done_callback(self._cancelled_early)
        try:
            self._result = await self._work
        except asyncio.CancelledError:
            self._error = CancelledError()  # unlike asyncio's, this is an `Exception`
        except BaseException as error:
            self._error = error
        self._finish()

    def _cancelled_early(self, _: object) -> None:
        """End a call whose task was cancelled before its first step."""
        self._work.close()
        self._error = CancelledError()
        self._finish()

    def abandon(self) -> None:
        """Cancel the work of a thread that has stopped waiting, possibly before it could schedule `start`."""
        self._is_abandoned = True
        if self._task is None:
            self._work.close()
        elif self._is_done:
            self._log_unseen_error()
        else:
            self._task.cancel()

    def _finish(self) -> None:
        assert self._task is not None
        self._tasks.discard(self._task)
        if self._callbacks is not None:
            self._callbacks.remove_waiter(self._wake)
        if self._is_abandoned:
            self._log_unseen_error()
        self._is_done = True
        self._wake()

    def _log_unseen_error(self) -> None:
        """An error such as that of `flush` is raised only once, so it must not vanish with an interrupted call."""
        if isinstance(self._error, Exception) and not isinstance(self._error, CancelledError):
            _log.warning("a call that was interrupted has failed: %s", self._error)

    def _wake(self) -> None:
        if self._no_news.locked():
            self._no_news.release()


class _Callback:
    """A user's function, and its outcome once an application thread has run it."""

    def __init__(self, function: Callable[[], object]) -> None:
        self.function = function
        self.claims: list[object] = []
        """The first thread to append to this list runs the function."""
        self.result: object = None
        self.error: Exception | None = None
        self.loop = asyncio.get_running_loop()
        self.finished = asyncio.Event()


class CallbackQueue:
    """Passes user callbacks from the loop to a waiting application thread, where they may block and use the client."""

    def __init__(self) -> None:
        self._waiters: set[Callable[[], None]] = set()
        self._pending: list[_Callback] = []
        self._serving: set[int] = set()

    # ---- on the loop

    def add_waiter(self, wake: Callable[[], None]) -> None:
        """Have `wake` called whenever a callback is pending."""
        self._waiters.add(wake)
        if self._pending:
            wake()

    def remove_waiter(self, wake: Callable[[], None]) -> None:
        self._waiters.discard(wake)

    async def call(self, function: Callable[[], object]) -> object:
        """Have an application thread run `function`. Returns its result, or None if it was interrupted."""
        callback = _Callback(function)
        self._pending.append(callback)
        for wake in self._waiters:
            wake()
        try:
            await callback.finished.wait()
        finally:
            self._pending.remove(callback)
        if callback.error is not None:
            raise callback.error
        return callback.result

    # ---- on application threads

    @property
    def is_in_callback(self) -> bool:
        """Whether the calling thread is inside one of the callbacks."""
        return threading.get_ident() in self._serving

    def run_next(self) -> bool:
        """Run a pending callback, unless another thread is faster. Returns False if none was pending."""
        for callback in self._pending.copy():
            if not callback.claims:
                claim = object()
                try:
                    self._run(callback, claim)
                    self._finish(callback, claim)
                except BaseException:  # it may have interrupted `_finish`, and the loop must not wait for ever
                    self._finish(callback, claim)
                    raise
                return True
        return False

    def _run(self, callback: _Callback, claim: object) -> None:
        callback.claims.append(claim)
        if callback.claims[0] is claim:
            self._serving.add(threading.get_ident())
            try:
                callback.result = callback.function()
            except Exception as error:
                callback.error = error

    def _finish(self, callback: _Callback, claim: object) -> None:
        if callback.claims[:1] == [claim]:
            self._serving.discard(threading.get_ident())
            callback.loop.call_soon_threadsafe(callback.finished.set)


_loops: list[LoopThread] = []
"""Inherited loops stay referenced: finalizing one would modify the epoll instance shared with the parent process."""
_lock = threading.RLock()

if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_lock.release)


def shared_loop() -> LoopThread:
    """Return this process's loop, starting it on first use."""
    if not _loops or not _loops[-1].is_alive:
        try:
            _lock.acquire()  # unlike `with`, this releases the lock after Ctrl-C in every Python version
            if not _loops or not _loops[-1].is_alive:
                _loops.append(LoopThread())
        finally:
            _lock.release()
        _warn_in_uwsgi_master()  # only now, because a log handler may use a client
    return _loops[-1]


def _warn_in_uwsgi_master() -> None:
    """uWSGI forks without holding the GIL. If the loop's thread holds it just then, the worker waits for it forever."""
    uwsgi: Any = sys.modules.get("uwsgi")
    if hasattr(uwsgi, "masterpid") and uwsgi.masterpid() == os.getpid() and "py-call-uwsgi-fork-hooks" not in uwsgi.opt:
        _log.warning(
            "a blocking client has started a thread in uWSGI's master process, so a new worker may hang; "
            "run uWSGI with --lazy-apps, or create clients on first use instead of at import"
        )
