"""`Pacer`: limits the share of the event loop's time that background jobs take, together."""

from __future__ import annotations

from typing import Final

BURST_SECONDS: Final = 0.003
PAUSE_FACTOR: Final = 5
"""A pause is this many times as long as the burst before it."""
MAX_PAUSE_SECONDS: Final = 0.25


class Pacer:
    """Counts the time of steps. Each burst of them earns a pause for all jobs, which stays due if a job skips it."""

    def __init__(self) -> None:
        self._burst_seconds = 0.0
        self._resume_at = 0.0

    def pause_after(self, started_at: float, now: float) -> float:
        """Count a step that ends now, and return how many seconds its job should pause."""
        pause = max(self._resume_at - now, 0.0)
        self._burst_seconds += now - started_at
        if self._burst_seconds >= BURST_SECONDS:
            pause = min(pause + PAUSE_FACTOR * self._burst_seconds, MAX_PAUSE_SECONDS)
            self._burst_seconds, self._resume_at = 0.0, now + pause
        return pause
