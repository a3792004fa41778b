"""Decides when a program that sends record after record must let the event loop run.

`enqueue` rarely has to wait, so a loop over it would keep the sender and all other tasks from running. The time from
the first record until the event loop runs again is a *hold*. The next record first gives the event loop a turn if the
hold has filled `TURN_BATCHES` batches, which then share their requests, or if it has lasted `LONG_HOLD_SECONDS`. A
slow source gets a turn after each record. A quick one must not get one every few milliseconds: each turn sends the
batches that have lingered, and with thousands of partitions those would have one record each.

Reading the loop's clock for each record would cost a fifth of `enqueue`. But the wall clock has just been read for the
record's timestamp. So while the wall clock advances, the loop's clock is read only once in a millisecond. If the wall
clock has not advanced since the previous record, a test may have frozen it, and the loop's clock is read after all.
"""

from typing import Final, final

from ottla.client.producer.accumulator import Accumulator
from ottla.client.runtime.loop_guard import LoopGuard

LONG_HOLD_SECONDS: Final = 0.05
SLOW_RECORD_SECONDS: Final = 0.005
TURN_BATCHES: Final = 8
NS_PER_MS: Final = 1_000_000
NOT_READ: Final = 0
"""Stands for the wall clock's time if it has not just been read."""


@final
class Turns:
    """The current hold of one producer."""

    def __init__(self, loop_guard: LoopGuard, accumulator: Accumulator) -> None:
        self._loop_guard = loop_guard
        self._accumulator = accumulator
        self._held_since: float | None = None
        self._checked_at = 0.0
        self._due_at_count = 0
        self._is_due = False
        """Stays set until the loop has run, so that no task's record overtakes one that waits for the turn."""
        self._latest_ns = NOT_READ
        self._check_at_ns = NOT_READ

    def is_due(self, wall_ns: int) -> bool:
        """Return whether the event loop needs a turn. `wall_ns` is the wall clock's time, or `NOT_READ`.

        This also begins a hold and closes old batches, so call it before an append.
        """
        earlier_ns = self._latest_ns
        self._latest_ns = wall_ns
        if not earlier_ns < wall_ns < self._check_at_ns:
            self._check_at_ns = wall_ns + NS_PER_MS
            self._check_time()
        return self._is_due or self._accumulator.filled_count >= self._due_at_count

    def _check_time(self) -> None:
        now = self._loop_guard.now()
        self._accumulator.close_old_batches(now)
        if self._held_since is None:
            self._held_since = now
            self._due_at_count = self._accumulator.filled_count + TURN_BATCHES
            self._loop_guard.running_loop().call_soon(self._end_hold)
        elif now - self._held_since >= LONG_HOLD_SECONDS or now - self._checked_at >= SLOW_RECORD_SECONDS:
            self._is_due = True
        self._checked_at = now

    def begin_hold(self) -> None:
        """Start to measure the time until the event loop runs, unless that has already begun."""
        if self._held_since is None:
            self._check_time()

    def held_seconds(self) -> float:
        """Return how long the application has kept the event loop from running."""
        return 0.0 if self._held_since is None else self._loop_guard.now() - self._held_since

    def _end_hold(self) -> None:
        self._held_since = None
        self._is_due = False
        self._check_at_ns = NOT_READ
