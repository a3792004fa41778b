"""Counts and lists in the messages that the command line and the console share."""

from collections.abc import Iterable
from typing import Final

MAX_NAMED: Final = 5


def count_text(count: int, one: str, many: str | None = None) -> str:
    """Return a count with its noun: `1 partition`, `3 partitions`."""
    return f"{count:,} {one if count == 1 else many or one + 's'}"


def some(items: Iterable[object], separator: str = ", ") -> str:
    """List the first few items, and count the others."""
    texts = [str(item) for item in items]
    others = len(texts) - MAX_NAMED
    return separator.join(texts[:MAX_NAMED]) + (f" and {others:,} more" if others > 0 else "")
