"""The background event loop behind `ottla.client.sync`, shared by all its clients in a process."""

from __future__ import annotations

import _thread
import asyncio
import inspect
import os
import selectors
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Final, TypeVar, cast

from ottla.client.logs import relay_logs
from ottla.clock import real_monotonic
from ottla.system import new_selector

T = TypeVar("T")

RECHECK_SECONDS: Final = 0.5
"""Limits the delay of a signal that does not interrupt the wait, such as one delivered to another thread."""
_getpid: Final = os.getpid
"""Bound early: a test that mocks it would look like a fork, in which closing a client does nothing."""


def _start_thread(function: Callable[[], object]) -> int:
    """Start a daemon thread and return its id. `threading.Thread` is bypassed, because applications' tests mock it."""

    def run() -> None:
        sys.settrace(threading.gettrace())  # for debuggers and coverage
        sys.setprofile(threading.getprofile())
        function()

    return _thread.start_new_thread(run, ())


class _GreenSelector:
    """Hides the loop while it waits, for when its thread is a greenlet.

    asyncio records one running loop per real thread, so `asyncio.run` and Django's ORM would fail in other greenlets.
    """

    def __init__(self) -> None:
        self._selector = new_selector()
        self._other_loop = asyncio._get_running_loop()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._selector, name)

    def select(self, timeout: float | None) -> Any:
        own_loop = asyncio._get_running_loop()
        asyncio._set_running_loop(self._other_loop)
        try:
            return self._selector.select(timeout)
        finally:
            self._other_loop = asyncio._get_running_loop()
            asyncio._set_running_loop(own_loop)


class _Loop(asyncio.SelectorEventLoop):
    """Keeps running while the application's tests freeze time or mock threads."""

    def time(self) -> float:
        return real_monotonic()

    def run_in_executor(self, executor: Any, func: Callable[..., T], *args: Any) -> asyncio.Future[T]:  # type: ignore[override]
        """Use a thread per call, since only name lookups and logins need one."""
        if executor is not None:
            return super().run_in_executor(executor, func, *args)
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()

        def work() -> None:
            try:
                future.set_result(func(*args))
            except BaseException as error:
                future.set_exception(error)

        try:
            _start_thread(work)
        except RuntimeError:  # no thread starts once the interpreter runs its exit handlers
            work()
        return asyncio.wrap_future(future, loop=self)


class LoopThread:
    """An event loop on a daemon thread."""

    def __init__(self) -> None:
        is_green = not inspect.isbuiltin(_thread.start_new_thread)  # patched by gevent or eventlet
        self._loop = _Loop(cast("selectors.BaseSelector", _GreenSelector()) if is_green else new_selector())
        self._is_green = is_green
        self._pid = _getpid()
        self.is_inherited = False
        """True in a forked child. Cheaper than `is_alive`, for checks that run for every record."""
        self._tasks: set[asyncio.Task[object]] = set()
        self._thread_id = _start_thread(self._serve)

    def _serve(self) -> None:
        threading.current_thread().name = "ottla-client"
        asyncio._set_running_loop(None)  # a greenlet sees that of its creator
        if not self._is_green:  # other greenlets would see this loop while it waits for a handler
            relay_logs(_start_thread)
        while True:
            with suppress(SystemExit, KeyboardInterrupt):  # raised by user code; its task passes it to the caller
                self._loop.run_forever()

    @property
    def is_alive(self) -> bool:
        """False in a forked child and during interpreter shutdown."""
        return not sys.is_finalizing() and self._pid == _getpid()

    @property
    def is_current(self) -> bool:
        """Whether the caller runs on the loop's thread."""
        return threading.get_ident() == self._thread_id and self.is_alive

    def check_usable(self) -> None:
        """Raise `RuntimeError` if waiting for the loop would hang."""
        if not self.is_alive:
            raise RuntimeError("this client's thread does not run in this process; create a new client after a fork")
        if self.is_current:
            raise RuntimeError(
                "a blocking call on the client's own event loop would deadlock; in a rebalance listener use a plain "
                "`def` method instead of `async def`, and in `call` use the asyncio client"
            )

    def submit(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        """Start a coroutine on the loop and return its future. Raises as `check_usable`."""
        try:
            self.check_usable()
        except RuntimeError:
            work.close()
            raise
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    def start(self, work: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Start a coroutine without waiting for it. Safe in a finalizer, which may run on any thread."""
        if self.is_alive:
            self._loop.call_soon_threadsafe(self._keep, work)

    def _keep(self, work: Callable[[], Coroutine[Any, Any, object]]) -> None:
        task = self._loop.create_task(work())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def run(self, work: Coroutine[Any, Any, T], callbacks: CallbackQueue | None = None) -> T:
        """Run a coroutine and return its result, serving `callbacks` meanwhile. Ctrl-C cancels it."""
        future = self.submit(work)
        try:
            if callbacks is not None:
                callbacks.serve_until(future)
            return future.result()
        except BaseException:
            future.cancel()
            raise


class CallbackQueue:
    """Passes user callbacks from the loop to a waiting application thread, where they may block and use the client."""

    def __init__(self) -> None:
        self._waiters: set[SimpleQueue[object]] = set()
        self._pending: deque[tuple[Callable[[], object], Future[object]]] = deque()
        self._serving: set[int] = set()

    @property
    def is_in_callback(self) -> bool:
        """Whether the calling thread is inside one of the callbacks."""
        return threading.get_ident() in self._serving

    async def call(self, callback: Callable[[], object]) -> object:
        """Have an application thread run `callback`, and return its result."""
        future: Future[object] = Future()
        self._pending.append((callback, future))
        for wakeups in self._waiters.copy():
            wakeups.put(None)
        return await asyncio.wrap_future(future)

    def serve_until(self, done: Future[Any]) -> None:
        """Run queued callbacks on the calling thread until `done` completes."""
        wakeups: SimpleQueue[object] = SimpleQueue()  # one per call, since a signal handler may use the client too
        done.add_done_callback(wakeups.put)
        try:
            self._waiters.add(wakeups)
            while True:
                while self._pending and not done.done():
                    self._run_next()
                try:
                    if wakeups.get(timeout=RECHECK_SECONDS) is done:
                        return
                except Empty:
                    continue
        finally:
            self._waiters.discard(wakeups)

    def _run_next(self) -> None:
        try:
            callback, future = self._pending.popleft()
        except IndexError:  # another thread took it
            return
        if not future.set_running_or_notify_cancel():
            return
        self._serving.add(threading.get_ident())
        try:
            future.set_result(callback())
        except StopIteration as error:  # asyncio futures cannot carry it
            future.set_exception(RuntimeError(f"the callback raised {error!r}"))
        except Exception as error:
            future.set_exception(error)
        except BaseException:
            future.set_result(None)
            raise
        finally:
            self._serving.discard(threading.get_ident())


_loops: list[LoopThread] = []
"""Inherited loops stay referenced: finalizing one would modify the epoll instance shared with the parent process."""
_lock = threading.Lock()


def _after_fork() -> None:
    for loop in _loops:
        loop.is_inherited = True
    _lock.release()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_after_fork)


def shared_loop() -> LoopThread:
    """Return this process's loop, starting it on first use."""
    with _lock:
        if not _loops or not _loops[-1].is_alive:
            _loops.append(LoopThread())
        return _loops[-1]
