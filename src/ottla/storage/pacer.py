"""Spreads work that nobody waits for over event-loop iterations, so that most requests never queue behind it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ottla.clock import Clock
from ottla.engine import Offload

BURST_SECONDS: Final = 0.003
PAUSE_FACTOR: Final = 4
"""A pause is this many times as long as the burst before it."""
MAX_PAUSE_SECONDS: Final = 0.1


class Pacer:
    """Schedules the steps of one job."""

    def __init__(self, clock: Clock, offload: Offload) -> None:
        self._clock = clock
        self._offload = offload
        self._burst_seconds = 0.0

    def continue_with(self, step: Callable[[], None], started_at: float) -> None:
        """Schedule the next step after one that began at `started_at` and ends now."""
        self._burst_seconds += self._clock.monotonic() - started_at
        if self._burst_seconds < BURST_SECONDS:
            self._offload.call_soon(step)
        else:
            self._offload.call_later(min(PAUSE_FACTOR * self._burst_seconds, MAX_PAUSE_SECONDS), step)
            self._burst_seconds = 0.0
