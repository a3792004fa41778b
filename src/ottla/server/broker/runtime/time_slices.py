"""Cooperative scheduling of long work, so that one client cannot block the event loop.

Long work is a generator (`Steps`) that may be suspended at each yield. All such work shares one time slice per
event-loop iteration and resumes in FIFO order. Slices measure time instead of counting items, because the cost of an
item varies tenfold between builds and machines. Work runs to completion even if its client disconnects.

The cyclic garbage collector is paused while work spans several slices, since it would repeatedly scan a large live
request. New objects are collected between slices instead, once each, so that no long collection builds up. Under
continuous load the collector is re-enabled periodically.
"""

import gc
from collections.abc import Callable, Generator
from typing import Any, Final, cast

from ottla.common.clock import Clock, Timers
from ottla.server.broker.runtime.stalls import Stalls

SLICE_SECONDS: Final = 0.01
"""Long enough that yielding costs little, and too short for clients to notice."""
UNCHARGED_SECONDS: Final = 0.002

PAUSE_SECONDS: Final = 10.0
"""The longest garbage collector pause. Closed connections accumulate a few megabytes in that time."""
COLLECT_SECONDS: Final = 1.0
"""How long the collector then stays enabled."""
MAX_NEW_OBJECTS: Final = 40_000
"""How many objects may await collection during a pause. Scanning them takes about as long as a slice."""

type Steps[T] = Generator[Any, None, T]
"""Work with a result of type T. State must be consistent at each yield, where other work may run.

A bare `yield` offers to end the time slice. The helpers in `waiting` yield a function instead, which registers the
callback that resumes the steps. (The yield type is `Any` because mypy allows no bare `yield` for an optional type.)
"""


def run_to_completion[T](steps: Steps[T]) -> T:
    """Run steps to completion now. Only for work that is known to be short and never waits."""
    while True:
        try:
            subscribe = next(steps)
        except StopIteration as end:
            return cast(T, end.value)
        assert subscribe is None, "steps that wait must be run by TimeSlices"


class TimeSlices:
    """The current time slice and the work waiting for the next. One per event loop."""

    __slots__ = (
        "_clock",
        "_ends_at",
        "_is_begun",
        "_is_collector_paused",
        "_long_count",
        "_may_pause_at",
        "_pause_ends_at",
        "_timers",
        "_waiting",
        "stalls",
    )

    def __init__(self, timers: Timers, clock: Clock, stalls: Stalls | None = None) -> None:
        self.stalls = Stalls() if stalls is None else stalls
        self._timers = timers
        self._clock = clock
        self._is_begun = False
        self._ends_at = 0.0
        self._waiting: dict[Callable[[], None], None] = {}  # a dict as an ordered set
        self._long_count = 0  # work that spans several slices
        self._is_collector_paused = False
        self._may_pause_at = 0.0
        self._pause_ends_at = 0.0

    def is_over(self) -> bool:
        """Return whether the slice is used up. The first call in a loop iteration starts the slice."""
        now = self._clock.monotonic()
        if not self._is_begun:
            self._begin(now)
        return now >= self._ends_at

    def is_spent(self) -> bool:
        """Like `is_over`, but does not start a slice, which costs a timer."""
        return self._is_begun and self._clock.monotonic() >= self._ends_at

    def charge(self, started_at: float) -> bool:
        """Count the work since `started_at` towards the slice. Returns False if it was too short to matter."""
        if self._clock.monotonic() - started_at < UNCHARGED_SECONDS:
            return False
        if not self._is_begun:
            self._begin(started_at)
        return True

    def wait(self, resume: Callable[[], None]) -> None:
        """Call `resume` once in a later slice. A callback that is already queued keeps its position."""
        if not self._is_begun:
            self._begin(self._clock.monotonic())
        self._waiting.setdefault(resume)

    def run[T](
        self,
        steps: Steps[T],
        done: Callable[[T], None],
        failed: Callable[[Exception], None],
        report_stall: Callable[[float], None] | None = None,
    ) -> LongWork:
        """Start `steps` now, and call `done` or `failed` when they end, possibly before returning.

        `report_stall` gets the start of a stall. Without it, the stall is reported under the name of the steps.
        """
        work = LongWork(self, steps, done, failed, report_stall)
        work.resume()
        return work

    def begin_long(self) -> None:
        """Note that a `LongWork` needs more than one slice."""
        self._long_count += 1
        now = self._clock.monotonic()
        if gc.isenabled():
            if now >= self._may_pause_at:
                gc.disable()
                self._is_collector_paused = True
                self._pause_ends_at = now + PAUSE_SECONDS
        elif self._is_collector_paused and now >= self._pause_ends_at:
            self.close()
            self._may_pause_at = now + COLLECT_SECONDS

    def end_long(self) -> None:
        """Note that it has ended; its objects are freed by the next loop iteration."""
        self._long_count -= 1
        if not self._long_count and self._is_collector_paused:
            self._timers.call_at(self._clock.monotonic(), self._collect_again)

    def _collect_again(self) -> None:
        if not self._long_count:
            self.close()

    def close(self) -> None:
        """Re-enable the garbage collector if it was paused."""
        if self._is_collector_paused:
            self._is_collector_paused = False
            gc.enable()

    def _begin(self, now: float) -> None:
        self._is_begun = True
        self._ends_at = now + SLICE_SECONDS
        self._timers.call_at(now, self._next)

    def _next(self) -> None:
        """Start a new slice and resume waiting work."""
        self._is_begun = False
        if self._is_collector_paused and gc.get_count()[0] > MAX_NEW_OBJECTS:
            self._begin(self._clock.monotonic())
            gc.collect(1)
        if not self._waiting:
            return
        try:
            for _ in range(len(self._waiting)):
                if self.is_over():
                    break
                resume = next(iter(self._waiting))
                del self._waiting[resume]
                resume()
        finally:
            if self._waiting and not self._is_begun:
                self._begin(self._clock.monotonic())


class LongWork:
    """Steps in progress, created by `TimeSlices.run`."""

    __slots__ = ("_done", "_failed", "_is_long", "_report_stall", "_steps", "_time_slices", "is_over")

    def __init__(
        self,
        time_slices: TimeSlices,
        steps: Steps[Any],
        done: Callable[[Any], None],
        failed: Callable[[Exception], None],
        report_stall: Callable[[float], None] | None,
    ) -> None:
        self._report_stall = report_stall
        self._time_slices = time_slices
        self._steps = steps
        self._done = done
        self._failed = failed
        self._is_long = False
        self.is_over = False

    def resume(self) -> None:
        """Run at least one step, and more until the slice ends or the steps wait."""
        stalls = self._time_slices.stalls
        started_at = stalls.begin()
        self._run()
        if stalls.is_stall(started_at):
            if self._report_stall is None:
                stalls.report_callback(started_at, self._steps)
            else:
                self._report_stall(started_at)

    def _run(self) -> None:
        try:
            while True:
                subscribe = next(self._steps)
                if subscribe is not None or self._time_slices.is_over():
                    break
        except StopIteration as end:
            self._end()
            self._done(end.value)
        except Exception as error:
            self._end()
            self._failed(error)
        else:
            if subscribe is not None:
                self._end_long()  # a wait may be long, and must not keep the collector paused
                subscribe(self.resume)
                return
            if not self._is_long:
                self._is_long = True
                self._time_slices.begin_long()
            self._time_slices.wait(self.resume)

    def _end(self) -> None:
        self.is_over = True
        self._end_long()

    def _end_long(self) -> None:
        if self._is_long:
            self._is_long = False
            self._time_slices.end_long()
