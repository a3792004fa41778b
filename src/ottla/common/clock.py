"""The injectable clock and the timer heap.

Tests substitute `ottla.testing.clock.ManualClock`. `Timers` only orders deadlines: the server drives it with one
`loop.call_at`, and tests call `run_due` directly.
"""

import heapq
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from mypy_extensions import mypyc_attr

from ottla.common.system.pacer import Pacer

_monotonic: Final = time.monotonic
_time_ns: Final = time.time_ns
_real_monotonic: Final[Callable[[], float]] = (
    partial(time.clock_gettime, time.CLOCK_MONOTONIC) if hasattr(time, "clock_gettime") else partial(time.monotonic)
)
"""Windows lacks `clock_gettime`. `partial` hides a function from freezegun, which searches modules' attributes."""

COMPACT_ABOVE: Final = 64
"""Below this many entries a heap with cancelled timers is not worth rebuilding."""


def real_monotonic() -> float:
    """Monotonic seconds that advance even if the application's tests freeze or mock `time.monotonic`."""
    return _real_monotonic()


class Clock(Protocol):
    """A source of wall-clock and monotonic time."""

    def wall_ms(self) -> int:
        """Milliseconds since 1970, as records are stamped; may jump when the system's clock is set."""

    def monotonic(self) -> float:
        """Seconds from an arbitrary start, never going back; deadlines are points on this scale."""


class SystemClock:
    """The system's clocks."""

    __slots__ = ()

    def wall_ms(self) -> int:
        return _time_ns() // 1_000_000

    def monotonic(self) -> float:
        return _monotonic()


class Timer:
    """A scheduled callback, created by `Timers.call_at`."""

    __slots__ = ("_callback", "_sequence", "_timers", "deadline", "is_queued")

    def __init__(self, timers: Timers, deadline: float, sequence: int, callback: Callable[[], None]) -> None:
        self._timers = timers
        self._sequence = sequence
        self._callback: Callable[[], None] | None = callback
        self.deadline = deadline
        self.is_queued = True

    def __lt__(self, other: Timer) -> bool:
        """Earlier deadlines first; among equals the one that was set first."""
        if self.deadline != other.deadline:
            return self.deadline < other.deadline
        return self._sequence < other._sequence

    @property
    def is_pending(self) -> bool:
        """True until the timer has run or was cancelled."""
        return self._callback is not None

    def take(self) -> Callable[[], None] | None:
        """Return the callback, once; None when it was taken or cancelled before."""
        callback, self._callback = self._callback, None
        return callback

    def cancel(self) -> None:
        """Never run the callback, which is dropped at once. Does nothing when it has run or was cancelled."""
        if self.take() is not None and self.is_queued:
            self._timers.note_cancelled()


@mypyc_attr(allow_interpreted_subclasses=True)
class Timers:
    """All deadlines of a process in one heap.

    Cancelling is O(1): the entry stays until it reaches the top, or until most entries are cancelled and the heap is
    rebuilt. This makes it cheap to reschedule a session timer on every heartbeat.
    """

    __slots__ = ("_cancelled", "_heap", "_sequence", "lag_seconds", "pacer")

    def __init__(self) -> None:
        self.lag_seconds = 0.0
        """How late the current callbacks run because the event loop stalled; set by the driver."""
        self.pacer = Pacer()
        """Shared by the background jobs on this event loop."""
        self._heap: list[Timer] = []
        self._sequence = 0
        self._cancelled = 0

    def __len__(self) -> int:
        """Timers that are still to run."""
        return len(self._heap) - self._cancelled

    def call_at(self, deadline: float, callback: Callable[[], None]) -> Timer:
        """Schedule `callback` for the monotonic time `deadline`, in seconds."""
        self._sequence += 1
        timer = Timer(self, deadline, self._sequence, callback)
        heapq.heappush(self._heap, timer)
        return timer

    def next_deadline(self) -> float | None:
        """The earliest deadline, None when nothing waits."""
        heap = self._heap
        while heap and not heap[0].is_pending:
            heapq.heappop(heap)
            self._cancelled -= 1
        return heap[0].deadline if heap else None

    def run_due(self, now: float) -> int:
        """Run the timers due at `now`, in order of deadline, and return how many ran.

        Timers scheduled by a callback wait for the next call, so that they cannot block the loop. If a callback raises,
        it counts as run and the remaining timers stay scheduled.
        """
        due: deque[Timer] = deque()
        while (deadline := self.next_deadline()) is not None and deadline <= now:
            timer = heapq.heappop(self._heap)
            timer.is_queued = False
            due.append(timer)
        ran = 0
        try:
            while due:
                callback = due.popleft().take()
                if callback is not None:
                    ran += 1
                    self.run(callback)
        finally:
            for timer in due:
                if timer.is_pending:
                    timer.is_queued = True
                    heapq.heappush(self._heap, timer)
        return ran

    def run(self, callback: Callable[[], None]) -> None:
        """Run one due callback. The driver overrides this to measure it."""
        callback()

    def note_cancelled(self) -> None:
        """Count a cancelled entry of the heap (called by `Timer.cancel`); rebuild the heap when most are cancelled."""
        self._cancelled += 1
        if len(self._heap) > COMPACT_ABOVE and self._cancelled * 2 > len(self._heap):
            self._heap = [timer for timer in self._heap if timer.is_pending]
            heapq.heapify(self._heap)
            self._cancelled = 0
