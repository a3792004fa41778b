"""Event-loop implementations of blocking work and timers.

`LoopOffload` runs blocking work on threads and reports completion on the loop. `LoopTimers` drives the timer heap with
at most one loop timer.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ottla.common.clock import Clock, Timer, Timers
from ottla.common.health.waits import AwaitedWork, OutsideWait, Waits
from ottla.server.broker.runtime.async_fsync import AsyncFsync
from ottla.server.broker.runtime.stalls import Stalls, callback_name
from ottla.server.broker.runtime.threads import Threads
from ottla.server.broker.runtime.time_slices import Steps, TimeSlices
from ottla.server.storage_interface import Sync

SYNCED_BY_THREADS: Final = 64
"""The number of fsyncs run on threads before switching to asynchronous I/O."""
SHORTEST_SECONDS: Final = 0.001
"""The resolution of loop timers; a shorter delay would fire early and be armed again."""


class LoopOffload:
    """The `Offload` of an event loop. Threads start on demand."""

    __slots__ = (
        "_is_closed",
        "_is_opening_kernel",
        "_kernel",
        "_loop",
        "_synced_by_threads",
        "_threads",
        "stalls",
        "waits",
    )

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._is_closed = False
        self.stalls = Stalls()
        self.waits = Waits()
        self._kernel = AsyncFsync(loop)
        self._is_opening_kernel = False
        self._synced_by_threads = 0
        self._threads = Threads(loop)

    def submit(self, work: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        """Run `work` on a thread, then `done` on the loop with what it raised. Neither is run after `close`."""
        if self._is_closed:
            return
        if isinstance(work, AwaitedWork):
            wait = self.waits.begin(work.what, is_awaited=True)
            self._threads.submit(work, partial(self._complete, done, wait), work.what)
        else:
            self._threads.submit(partial(self._run_in_background, work), partial(self._complete, done, None))

    def sync(self, syncs: Sequence[Sync]) -> None:
        """Sync open files, then run each callback on the loop. Does nothing after `close`.

        The caller tracks the wait, because it knows the disk. Threads run the first fsyncs, because setting up
        asynchronous I/O would delay startup.
        """
        if self._is_closed:
            return
        begun = 0
        if self._kernel.is_open:
            begun = self._kernel.begin(syncs)
        elif not (self._is_opening_kernel or self._kernel.is_unavailable):
            self._synced_by_threads += len(syncs)
            if self._synced_by_threads >= SYNCED_BY_THREADS:
                self._is_opening_kernel = True
                self._threads.submit(self._kernel.load, self._open_kernel)
        for file, done in syncs[begun:]:
            self._threads.submit(file.sync, partial(self._complete, done, None))

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Run `callback` on the loop after the current callbacks."""
        self._loop.call_soon(callback)

    def call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        self._loop.call_later(seconds, callback)

    def close(self) -> None:
        """Wait for submitted work; its callbacks still run on the loop."""
        self._is_closed = True
        self._kernel.close()
        self._threads.close()

    def _open_kernel(self, _load_error: BaseException | None) -> None:
        """`open` repeats a failed import, and decides whether another attempt is worthwhile."""
        self._is_opening_kernel = False
        self._synced_by_threads = 0
        if not self._is_closed:
            self._kernel.open()

    def _run_in_background(self, work: Callable[[], None]) -> None:
        with self.waits.begin_on_thread(f"background work ({callback_name(work)})"):
            work()

    def _complete(
        self, done: Callable[[BaseException | None], None], wait: OutsideWait | None, error: BaseException | None
    ) -> None:
        if wait is not None:
            wait.end()
        started_at = self.stalls.begin()
        done(error)
        if self.stalls.is_stall(started_at):
            self.stalls.report_callback(started_at, done)


class LoopTimers(Timers):
    """The timer heap, driven by the loop using the given clock."""

    __slots__ = ("_armed_for", "_clock", "_due_at", "_handle", "_loop", "stalls")

    def __init__(self, loop: asyncio.AbstractEventLoop, clock: Clock) -> None:
        super().__init__()
        self._loop = loop
        self._clock = clock
        self._handle: asyncio.TimerHandle | None = None
        self.stalls = Stalls()
        self._armed_for = 0.0
        self._due_at = 0.0  # on the loop's clock, which tests do not move

    def call_at(self, deadline: float, callback: Callable[[], None]) -> Timer:
        timer = super().call_at(deadline, callback)
        if self._handle is None or deadline < self._armed_for:
            self._arm(deadline)
        return timer

    def run(self, callback: Callable[[], None]) -> None:
        started_at = self.stalls.begin()
        callback()
        if self.stalls.is_stall(started_at):
            self.stalls.report_callback(started_at, callback)

    def close(self) -> None:
        """Cancel the loop timer."""
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def _arm(self, deadline: float) -> None:
        if self._handle is not None:
            self._handle.cancel()
        seconds = max(deadline - self._clock.monotonic(), SHORTEST_SECONDS)
        self._armed_for = deadline
        self._due_at = self._loop.time() + seconds
        self._handle = self._loop.call_later(seconds, self._run_due)

    def _run_due(self) -> None:
        self._handle = None
        self.lag_seconds = self._loop.time() - self._due_at
        try:
            self.run_due(self._clock.monotonic())
        finally:  # if a callback raises, the others run in the next iteration
            self.lag_seconds = 0.0
            deadline = self.next_deadline()
            if deadline is not None:
                self._arm(deadline)


def run_steps[T](time_slices: TimeSlices, steps: Steps[T]) -> asyncio.Future[T]:
    """Start steps for a coroutine to await. They run to completion even if it is cancelled."""
    future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
    time_slices.run(steps, future.set_result, future.set_exception)
    return asyncio.shield(future)
