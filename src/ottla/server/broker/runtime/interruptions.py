"""`Interruptions`: the periods in which a coordinator could not serve its clients."""

import math
from typing import Final, NamedTuple

MIN_INTERRUPTION_SECONDS: Final = 1.0
"""A shorter wait is no interruption."""


class _Interruption(NamedTuple):
    seconds: float
    ended_at: float


class Interruptions:
    """Remembers when the last interruption of any given length ended. Times are in seconds on any one clock."""

    __slots__ = ("_ended",)

    def __init__(self) -> None:
        self._ended: list[_Interruption] = []
        """Oldest and longest first. An interruption is forgotten once a longer one has followed it."""

    def add(self, began_at: float, ended_at: float) -> None:
        seconds = ended_at - began_at
        if seconds >= MIN_INTERRUPTION_SECONDS:
            longer = [one for one in self._ended if one.seconds > seconds]
            self._ended = [*longer, _Interruption(seconds, ended_at)]

    def last_end(self, min_seconds: float) -> float:
        """Return when the last interruption of at least this length ended, or minus infinity."""
        return max((one.ended_at for one in self._ended if one.seconds >= min_seconds), default=-math.inf)
