"""Counts, lists and quoted input in messages."""

from collections.abc import Iterable
from typing import Final

MAX_NAMED: Final = 5
SHOWN_LENGTH: Final = 60


def count_text(count: int, one: str, many: str | None = None) -> str:
    """Return a count with its noun: `1 partition`, `3 partitions`."""
    return f"{count:,} {one if count == 1 else many or one + 's'}"


def some(items: Iterable[object], separator: str = ", ") -> str:
    """List the first few items, and count the others."""
    texts = [str(item) for item in items]
    others = len(texts) - MAX_NAMED
    return separator.join(texts[:MAX_NAMED]) + (f" and {others:,} more" if others > 0 else "")


def shortened(text: str, length: int = SHOWN_LENGTH) -> str:
    """Return `text` with its middle left out if it is long, and with control characters escaped."""
    if len(text) > length:
        text = f"{text[: length // 2]}…{text[-(length // 2) :]}"
    return text if text.isprintable() else repr(text)[1:-1]
