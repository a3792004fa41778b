"""Times as users write and read them, on the command line, in the console and in the client's arguments.

A time in the wrong unit is still a valid number of milliseconds, and selects all records or none. One rule guards
against that: a number is doubtful if it is outside the plausible ranges or its digits spell a date. The command line
and the console refuse a doubtful number, and the client's lookups warn. ISO 8601 has no unit, so it is never refused.
"""

from __future__ import annotations

import logging
import re
from datetime import MAXYEAR, MINYEAR, UTC, datetime
from typing import Final

_log = logging.getLogger("ottla.client.times")  # commands print the warnings of the client's loggers

MAX_TIMESTAMP_MS: Final = 2**63 - 1

_UNITS_MS: Final = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
_AGO: Final = re.compile(r"-(\d{1,100})(ms|s|m|h|d|w)")
_PLAUSIBLE_MS: Final = (
    range(10**8),  # small numbers, which tests use as timestamps
    range(10**11, 10**13),  # the years 1973 to 2286
    range(253_370_764_800_000, 253_402_387_200_000),  # the year 9999, in any time zone, which means never
    range(MAX_TIMESTAMP_MS, MAX_TIMESTAMP_MS + 1),
)
_DIGITS_OF_DATE: Final = re.compile(
    r"{year}({month}({day}{time})?)?|({day}{month}|{month}{day})({year}{time}|{yy})|{yy}{month}{day}".format(
        year=r"20(?!00)\d\d",
        yy=r"[23]\d",
        month="(0[1-9]|1[0-2])",
        day=r"(0[1-9]|[12]\d|3[01])",
        time=r"([0-2]\d([0-5]\d){1,2})?",
    )
)
"""Such as 2026, 20261226 and 26122026, which fall within the plausible ranges. Refusing more would break scripts."""
_CENTURY_SECONDS: Final = range(946_684_800, 4_102_444_800)
"""The years 2000 to 2099."""
_PLAUSIBLE_YEARS: Final = range(1900, 2200)


class InvalidTime(ValueError):
    """The text is not a time, or is a doubtful number."""


class ExactTime(int):
    """Milliseconds since the epoch whose unit is beyond doubt, so that a lookup gives no warning."""


def looks_like_seconds(timestamp_ms: int) -> bool:
    """Return whether a record's timestamp is a time of this century in seconds."""
    return timestamp_ms in _CENTURY_SECONDS


def doubt_about(digits: str) -> str | None:
    """Return why a number of milliseconds is doubtful, or None if it is not."""
    number = int(digits)
    if _DIGITS_OF_DATE.fullmatch(digits):
        return "looks like a date"
    if any(number in plausible for plausible in _PLAUSIBLE_MS):
        return None
    for unit, per_second in (("seconds", 1), ("microseconds", 10**6), ("nanoseconds", 10**9)):  # only for the message
        if number // per_second in _CENTURY_SECONDS:
            return f"looks like {unit}; use milliseconds, {number * 1000 // per_second}"
    return "is implausible as milliseconds since 1970"


def parse_time(text: str, now_ms: int) -> int:
    """Parse a time into milliseconds since the epoch.

    Accepts ISO 8601 (UTC by default), epoch milliseconds, or a relative time such as -90s, -2h or -1d. Raises
    `InvalidTime`.
    """
    ago = _AGO.fullmatch(text)
    if ago is not None:
        return ExactTime(max(now_ms - int(ago[1]) * _UNITS_MS[ago[2]], 0))
    if text.isdecimal():
        if len(text) > len(str(MAX_TIMESTAMP_MS)) or int(text) > MAX_TIMESTAMP_MS:
            raise InvalidTime(f"{text!r} exceeds the maximum timestamp, {MAX_TIMESTAMP_MS}")
        if doubt := doubt_about(text):
            raise InvalidTime(f"{text!r} {doubt}; write a date as 2026-05-04 or 2026-05-04T12:00")
        return ExactTime(text)
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise InvalidTime(
            f"{text!r} is not a time; use a form like 2026-05-04T12:00, 1777896000000 (ms) or -2h"
        ) from None
    if moment.year not in _PLAUSIBLE_YEARS and moment.year not in (MINYEAR, MAXYEAR):  # these mean no limit
        _log.warning("%r is in the year %d; is that a typing error?", text, moment.year)
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    return ExactTime(max(round(moment.timestamp() * 1000), 0))  # negative ones have special meanings in ListOffsets


def format_time(timestamp_ms: int) -> str:
    """Format a timestamp as ISO 8601 in UTC, or as a number if it is outside the calendar's range."""
    try:
        moment = datetime.fromtimestamp(timestamp_ms / 1000, UTC)
    except (OverflowError, OSError, ValueError):
        return str(timestamp_ms)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
