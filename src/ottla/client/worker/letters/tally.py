"""Counts a consumer's dead letters, for its status. No I/O."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

LONG_RUN: Final = 20
"""This many dead letters in a row suggest that the fault is the worker's or the registry's, and not the records'."""


@dataclass(slots=True)
class LetterTally:
    """The dead letters that one consumer has stored, in all its calls of `process`."""

    total: int = 0
    run: int = 0
    """Those since a handler last returned."""
    last_error: str = ""

    def add(self, error: Exception, *, is_stored: bool = True) -> None:
        """A letter that waits for a transaction is not stored yet."""
        if is_stored:
            self.total += 1
        self.run += 1
        self.last_error = type(error).__name__  # its text may quote the record

    def describe_run(self) -> str | None:
        """Return the problem `dead_letters`, if the consumer has it."""
        if self.run < LONG_RUN:
            return None
        return f"the last {self.run} records became dead letters, last with {self.last_error}"
