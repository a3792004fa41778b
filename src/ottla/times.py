"""Times as users write and read them, on the command line and in the console."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Final

MAX_TIMESTAMP_MS: Final = 2**63 - 1

_UNITS_MS: Final = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
_AGO: Final = re.compile(r"-(\d{1,100})(ms|s|m|h|d|w)")


class InvalidTime(ValueError):
    """The text is not a time."""


def parse_time(text: str, now_ms: int) -> int:
    """Parse a time into milliseconds since the epoch.

    Accepts ISO 8601 (UTC by default), epoch milliseconds, or a relative time such as -90s, -2h or -1d. Raises
    `InvalidTime`.
    """
    ago = _AGO.fullmatch(text)
    if ago is not None:
        return max(now_ms - int(ago[1]) * _UNITS_MS[ago[2]], 0)
    if text.isdecimal():
        if len(text) > len(str(MAX_TIMESTAMP_MS)) or int(text) > MAX_TIMESTAMP_MS:
            raise InvalidTime(f"{text!r} exceeds the maximum timestamp, {MAX_TIMESTAMP_MS}")
        return int(text)
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise InvalidTime(
            f"{text!r} is not a time; use a form like 2026-05-04T12:00, 1777896000000 (ms) or -2h"
        ) from None
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    return max(round(moment.timestamp() * 1000), 0)  # negative timestamps have special meanings in ListOffsets


def format_time(timestamp_ms: int) -> str:
    """Format a timestamp as ISO 8601 in UTC, or as a number if it is outside the calendar's range."""
    try:
        moment = datetime.fromtimestamp(timestamp_ms / 1000, UTC)
    except (OverflowError, OSError, ValueError):
        return str(timestamp_ms)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
