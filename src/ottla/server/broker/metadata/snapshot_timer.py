"""Schedules a snapshot `metadata.log.max.snapshot.interval.ms` after the first record that no snapshot covers."""

from collections.abc import Callable

from ottla.common.clock import Clock, Timer, Timers


class SnapshotTimer:
    """Calls `write` at each interval until `note_snapshot` reports success."""

    __slots__ = ("_clock", "_interval_s", "_timer", "_timers", "_write")

    def __init__(self, timers: Timers, clock: Clock, interval_ms: int, write: Callable[[], None]) -> None:
        self._timers = timers
        self._clock = clock
        self._interval_s = interval_ms / 1000
        self._write = write
        self._timer: Timer | None = None

    def note_append(self) -> None:
        """Start the timer unless it is running."""
        if self._timer is None:
            self._timer = self._timers.call_at(self._clock.monotonic() + self._interval_s, self._run)

    def note_snapshot(self) -> None:
        """Stop the timer, because a snapshot covers all records."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _run(self) -> None:
        self._timer = None
        self.note_append()
        self._write()
