"""Times as users write and read them, on the command line, in the console and in the client's arguments.

A time in the wrong unit is still a valid number, and selects all records or none, or is stored as 1970. A number is
doubtful if its digits spell a date or it is not a plausible time; `is_plausible` is the only definition of that.
"""

import re
from datetime import UTC, date, datetime
from typing import Final
lazy from decimal import Decimal

from ottla.common.inputs.doubts import doubt

MAX_TIMESTAMP_MS: Final = 2**63 - 1
IMPLAUSIBLE: Final = "implausible times"
"""The kind of doubt about a number in a record's field that is no plausible time."""

type Instant = tuple[int, Decimal]
"""Seconds since the epoch, and their fraction. `datetime` would cut off nanoseconds."""

_UNITS_MS: Final = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
# The patterns are compiled on first use, because every client imports this module and few need them.
_AGO: Final = r"-(\d{1,100})(ms|s|m|h|d|w)"
_SPECIAL_MS: Final = (
    range(1),
    range(62_135_510_400_000, 62_135_683_200_000),  # the start of the year 1, in any time zone, which means always
    range(253_370_764_800_000, 253_402_387_200_000),  # the year 9999, which means never
    range(MAX_TIMESTAMP_MS, MAX_TIMESTAMP_MS + 2),
)
_DIGITS_OF_DATE: Final = (
    r"19\d\d{month}{day}(\d{{4}}|\d{{6}})|"
    r"{year}({month}({day}{time})?)?|({day}{month}|{month}{day})({year}{time}|{yy})|{yy}{month}{day}{time}".format(
        year=r"20(?!00)\d\d",
        yy=r"[23]\d",
        month="(0[1-9]|1[0-2])",
        day=r"(0[1-9]|[12]\d|3[01])",
        time=r"([0-2]\d([0-5]\d){1,2})?",
    )
)
"""Such as 2026, 20261226 and 26122026, which fall within the plausible ranges."""
_CENTURY_SECONDS: Final = range(946_684_800, 4_102_444_800)
"""The years 2000 to 2099."""
_ISO_TIME: Final = r"""(?aix)
    (?P<date>\d{4}-\d\d-\d\d|\d{8}(?=T))
    (?:[T\ ](?P<hour>[01]\d|2[0-4])(?::?(?P<minute>[0-5]\d)(?::?(?P<second>[0-5]\d|60)(?:[.,](?P<fraction>\d+))?)?)?
    \ ?(?:Z|UTC|(?P<sign>[-+])(?P<zone_hour>[01]\d|2[0-3])(?::?(?P<zone_minute>[0-5]\d))?)?
    (?:\[[\w/+-]+\])?)?  # Java adds the zone's name"""
_ONLY_ZONE_NAME: Final = r"[Tt ][\d:.,]+ ?\["
"""A name such as [Europe/Paris] without an offset before it. Zones are not looked up, so it would count as UTC."""
_EPOCH_DAY: Final = date(1970, 1, 1).toordinal()


class InvalidTime(ValueError):
    """The text is not a time, or is a doubtful number."""


class ExactTime(int):
    """Milliseconds since the epoch whose unit is beyond doubt, even if they look like seconds."""


def is_plausible(time_ms: int) -> bool:
    """Return whether a time may be meant: it is from four months to 316 years away from 1970, or a special one.

    The present in any other unit is not plausible as milliseconds.
    """
    distance = abs(time_ms)
    return 10**10 <= distance < 10**13 or any(distance in special for special in _SPECIAL_MS)


def is_in_another_unit(number: int, per_ms: int = 1) -> bool:
    """Return whether a program's number cannot be meant as a time that has `per_ms` units per millisecond.

    Small numbers pass, because tests use them. So does the largest one, which means never.
    """
    return 10**8 <= abs(number) < MAX_TIMESTAMP_MS and not is_plausible(number // per_ms)


def is_plausible_field(number: int, per_ms: int) -> bool:
    """Return whether a number may be meant as a time in a record's field, which has `per_ms` units per millisecond."""
    time_ms = number // per_ms
    return 10**12 <= time_ms < 10**13 or (is_plausible(time_ms) and not re.fullmatch(_DIGITS_OF_DATE, str(number)))


def doubt_about(digits: str) -> str | None:
    """Return why a number is doubtful as the timestamp of a record, or None if it is not."""
    number = int(digits)
    if re.fullmatch(_DIGITS_OF_DATE, digits):
        return "looks like a date"
    # Small timestamps are accepted, because tests use them. Larger ones before 1973 are probably seconds.
    if number < 10**8 or (number >= 10**11 and is_plausible(number)):
        return None
    for unit, per_second in (("seconds", 1), ("microseconds", 10**6), ("nanoseconds", 10**9)):  # only for the message
        if number // per_second in _CENTURY_SECONDS:
            return f"looks like {unit}; use milliseconds, {number * 1000 // per_second}"
    return "is implausible as milliseconds since 1970"


def parse_time(text: str, now_ms: int) -> int:
    """Parse a time into milliseconds since the epoch.

    Accepts ISO 8601 (UTC by default), epoch milliseconds, or a relative time such as -90s, -2h or -1d. Raises
    `InvalidTime` for a doubtful number, and reports an implausible year as a doubt.
    """
    ago = re.fullmatch(_AGO, text)
    if ago is not None:
        return ExactTime(max(now_ms - int(ago[1]) * _UNITS_MS[ago[2]], 0))
    if text.isdecimal():
        if len(text) > len(str(MAX_TIMESTAMP_MS)) or int(text) > MAX_TIMESTAMP_MS:
            raise InvalidTime(f"{text!r} exceeds the maximum timestamp, {MAX_TIMESTAMP_MS}")
        if problem := doubt_about(text):
            raise InvalidTime(f"{text!r} {problem}; write a date as 2026-05-04 or 2026-05-04T12:00")
        time_ms = int(text)
    else:
        time_ms = _iso_time_ms(text)
    is_bound = text[4:10] in ("-01-01", "-12-31")  # as in 3000-01-01, which means never
    if abs(time_ms) > 10**10 and not is_plausible(time_ms) and not is_bound:
        doubt(f"{text!r} is in the year {text[:4].lstrip('0')}; is that a typing error?")
    return ExactTime(max(time_ms, 0))  # negative ones have special meanings in ListOffsets


def _iso_time_ms(text: str) -> int:
    instant = as_instant(text)
    if instant is None or re.search(_ONLY_ZONE_NAME, text):
        raise InvalidTime(f"{text!r} is not a time; use a form like 2026-05-04T12:00, 1777896000000 (ms) or -2h")
    seconds, fraction = instant
    return seconds * 1000 + round(fraction * 1000)


def as_instant(text: str) -> Instant | None:
    """Read an ISO 8601 date, or a date with a time, or return None. The defaults are midnight and UTC."""
    if (found := re.fullmatch(_ISO_TIME, text)) is None:
        return None
    try:
        day = date.fromisoformat(found["date"]).toordinal() - _EPOCH_DAY
    except ValueError:
        return None
    hour, minute, second, zone_hour, zone_minute = (
        int(found[name] or 0) for name in ("hour", "minute", "second", "zone_hour", "zone_minute")
    )
    zone = (zone_hour * 60 + zone_minute) * (-1 if found["sign"] == "-" else 1)
    return ((day * 24 + hour) * 60 + minute - zone) * 60 + second, Decimal(f"0.{found['fraction'] or 0}")


def format_time(timestamp_ms: int) -> str:
    """Format a timestamp as ISO 8601 in UTC, or as a number if it is outside the calendar's range."""
    try:
        moment = datetime.fromtimestamp(timestamp_ms / 1000, UTC)
    except OverflowError, OSError, ValueError:
        return str(timestamp_ms)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
