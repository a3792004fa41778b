"""Counts a consumer's dead letters, for its status. No I/O."""

from dataclasses import dataclass
from typing import Final

LONG_RUN: Final = 20
"""This many dead letters in a row suggest that the fault is the worker's or the registry's, and not the records'."""
RUN_SECONDS: Final = 300.0
"""A run is no problem any more this long after its last letter. On a quiet topic, no good record may come to end it."""


@dataclass(slots=True)
class LetterTally:
    """The dead letters that one consumer has stored, in all its calls of `process`."""

    total: int = 0
    run: int = 0
    """Those since a handler last returned."""
    last_error: str = ""
    last_at: float = 0.0
    """The loop time of the last letter."""

    def add(self, error: Exception, now: float, *, is_stored: bool = True) -> None:
        """Count a letter in the current run, and in the total unless it still waits for its transaction."""
        if is_stored:
            self.total += 1
        self.run += 1
        self.last_at = now
        self.last_error = type(error).__name__  # its text may quote the record

    def describe_run(self, now: float) -> str | None:
        """Return the problem `dead_letters`, if the consumer has it."""
        if self.run < LONG_RUN or now - self.last_at >= RUN_SECONDS:
            return None
        return f"the last {self.run} records became dead letters, last with {self.last_error}"
