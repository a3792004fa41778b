"""The background event loop behind `ottla.client.sync`, shared by all its clients in a process."""

from __future__ import annotations

import asyncio
import os
import socket
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Final, TypeVar

T = TypeVar("T")

RECHECK_SECONDS: Final = 0.5
"""Limits the delay of a signal that does not interrupt the wait, such as one delivered to another thread."""


class _Loop(asyncio.SelectorEventLoop):
    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        try:
            return await super().getaddrinfo(host, port, **options)
        except RuntimeError:  # executors stop with the main thread, while other threads and atexit handlers still run
            return socket.getaddrinfo(host, port, **options)


class LoopThread:
    """An event loop on a daemon thread."""

    def __init__(self) -> None:
        self._loop = _Loop()
        self._pid = os.getpid()
        self._thread = threading.Thread(target=self._serve, name="ottla-client", daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        while True:
            with suppress(SystemExit, KeyboardInterrupt):  # raised by user code; its task passes it to the caller
                self._loop.run_forever()

    @property
    def is_alive(self) -> bool:
        """False in a forked child and during interpreter shutdown."""
        return not sys.is_finalizing() and self._pid == os.getpid()

    @property
    def is_current(self) -> bool:
        """Whether the caller runs on the loop's thread."""
        return threading.current_thread() is self._thread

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
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_lock.release)


def shared_loop() -> LoopThread:
    """Return this process's loop, starting it on first use."""
    with _lock:
        if not _loops or not _loops[-1].is_alive:
            _loops.append(LoopThread())
        return _loops[-1]
