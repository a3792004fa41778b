"""A clock that only the test moves."""

import math
from typing import Final

from ottla.client.arguments.validation import conform
from ottla.common.clock import SystemClock

__all__ = ["START_WALL_MS", "ManualClock"]

START_WALL_MS: Final = 1_750_000_000_000
"""A fixed time for reproducible tests, 2025-06-15."""


class ManualClock:
    """A `Clock` that stands still between calls of `advance`.

    Args:
        wall_ms: The start time in epoch milliseconds; by default the present, so that clients' timestamps are valid.
        monotonic: The first value of the monotonic clock, in seconds.
    """

    __slots__ = ("_monotonic", "_wall_ms")

    def __init__(self, wall_ms: int | None = None, monotonic: float = 0.0) -> None:
        self._wall_ms = float(SystemClock().wall_ms() if wall_ms is None else _finite("wall_ms", wall_ms))
        self._monotonic = _finite("monotonic", monotonic)

    def wall_ms(self) -> int:
        """Return the time in epoch milliseconds."""
        return int(self._wall_ms)

    def monotonic(self) -> float:
        """Return the monotonic time in seconds."""
        return self._monotonic

    def advance(self, seconds: float) -> None:
        """Move the wall clock and the monotonic clock forward.

        Args:
            seconds: How far to move them.

        Raises:
            ValueError: `seconds` is negative.
        """
        if (seconds := _finite("seconds", seconds)) < 0:
            raise ValueError(f"time does not go back: advance({seconds})")
        self._monotonic += seconds
        self._wall_ms += seconds * 1000

    def set_wall_ms(self, wall_ms: int) -> None:
        """Set only the wall clock, as NTP does.

        Args:
            wall_ms: The new time in epoch milliseconds, which may be earlier.
        """
        self._wall_ms = _finite("wall_ms", wall_ms)


def _finite(name: str, value: float) -> float:
    if not math.isfinite(conform(name, value, float)):
        raise ValueError(f"{name} is {value}; expected a finite number")
    return float(value)
