"""`Pacer`: limits the share of the event loop's time that background jobs take, together."""

from typing import Final

BURST_SECONDS: Final = 0.003
PAUSE_FACTOR: Final = 5
"""A pause is this many times as long as the burst before it."""
MAX_PAUSE_SECONDS: Final = 0.25


class Pacer:
    """Each job pauses after a burst of its own steps. The pauses of different jobs add up, so the jobs take turns."""

    def __init__(self) -> None:
        self._burst_seconds: dict[str, float] = {}
        self._resume_at = 0.0

    def pause_after(self, job: str, started_at: float, now: float) -> float:
        """Count a step that ends now, and return how many seconds its job should pause."""
        burst = self._burst_seconds.pop(job, 0.0) + now - started_at
        if burst < BURST_SECONDS:
            self._burst_seconds[job] = burst
            return 0.0
        pause = min(max(self._resume_at - now, 0.0) + PAUSE_FACTOR * burst, MAX_PAUSE_SECONDS)
        self._resume_at = now + pause
        return pause

    def skip_pause(self) -> None:
        """Note that the last pause is not needed, so that it does not lengthen the next."""
        self._resume_at = 0.0
