"""`BackgroundWork`: long work on the event loop that most clients do not need, such as loading a shard.

Time slices limit the longest pause, but work that fills every slice would still take most of the loop from the clients.
So background tasks run one after another, with the pauses that the `Pacer` asks for.
"""

import logging
from functools import partial

from ottla.common.clock import Clock, Timers
from ottla.server.broker.runtime.time_slices import Steps, TimeSlices
from ottla.server.broker.runtime.waiting import Promise

_log = logging.getLogger(__name__)


class BackgroundWork:
    """A queue of tasks. A task is `Steps` that never wait. Its exceptions are logged."""

    def __init__(self, time_slices: TimeSlices, timers: Timers, clock: Clock) -> None:
        self._time_slices = time_slices
        self._timers = timers
        self._clock = clock
        self._queued: dict[Steps[None], None] = {}  # dicts as ordered sets
        self._hurried: dict[Steps[None], None] = {}
        self._finishing: list[Promise[None]] = []
        self._pause: Promise[None] = Promise()
        self._is_running = False
        self.has_producers = False
        """Set whenever records arrive, and cleared after each burst."""

    def add(self, task: Steps[None]) -> None:
        """Queue a task. If there is no other, it starts before this returns."""
        self._queued[task] = None
        if not self._is_running:
            self._is_running = True
            self._time_slices.run(self._run(), lambda _: None, _log_failure)

    def cancel(self, task: Steps[None]) -> None:
        self._queued.pop(task, None)
        self._hurried.pop(task, None)

    def hurry(self, task: Steps[None]) -> None:
        """Run a task first, because a client now waits for it. It pauses only while records keep arriving."""
        if task in self._queued:
            self._hurried[task] = self._queued.pop(task)
            self.has_producers = False
            self.wake(self._pause)

    def finish(self) -> Steps[None]:
        """Run all tasks without pauses, and wait until none is left."""
        if self._is_running:
            self._finishing.append(finished := Promise[None]())
            self.wake(self._pause)
            yield from finished.wait()

    def wake(self, waiter: Promise[None]) -> None:
        """Resume a waiter in a later time slice, so that it does not run in the middle of the caller's work."""
        self._time_slices.wait(partial(waiter.resolve, None))

    def _run(self) -> Steps[None]:
        while self._hurried or self._queued:
            started_at = self._clock.monotonic()
            self._step()
            if seconds := self._pause_after(started_at):
                self._pause = Promise()
                yield from self._pause.wait_until(self._timers, self._clock.monotonic() + seconds, None)
            else:
                yield
        self._is_running = False
        while self._finishing:
            self.wake(self._finishing.pop())

    def _pause_after(self, started_at: float) -> float:
        seconds = self._timers.pacer.pause_after("coordinators", started_at, self._clock.monotonic())
        if seconds:
            had_producers, self.has_producers = self.has_producers, False
            if self._finishing or (self._hurried and not had_producers):
                self._timers.pacer.skip_pause()
                return 0.0
        return seconds

    def _step(self) -> None:
        task = next(iter(self._hurried or self._queued))
        if task in self._hurried:  # they take turns, so that a short one does not wait for a long one
            self._hurried[task] = self._hurried.pop(task)
        try:
            wait = next(task)
            assert wait is None, "a background task must not wait"
        except StopIteration:
            self.cancel(task)
        except Exception as error:
            self.cancel(task)
            _log_failure(error)


def paced(job: str, steps: Steps[None], timers: Timers, clock: Clock) -> Steps[None]:
    """Add the pacer's pauses to background work that waits for calls, and so cannot be a task of `BackgroundWork`.

    It pauses at its bare yields. Its waits count as work, because this broker may be serving the call itself.
    """
    started_at = clock.monotonic()
    for wait in steps:
        if wait is not None:
            yield wait
            continue
        if seconds := timers.pacer.pause_after(job, started_at, clock.monotonic()):
            yield from Promise[None]().wait_until(timers, clock.monotonic() + seconds, None)
        else:
            yield
        started_at = clock.monotonic()


def _log_failure(error: Exception) -> None:
    _log.error("a background task failed", exc_info=error)
