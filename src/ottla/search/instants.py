"""Read ISO 8601 times, so that filters compare them whatever their zone and precision."""

from __future__ import annotations

import re
from datetime import date
from decimal import Decimal
from typing import Final

Instant = tuple[int, Decimal]
"""Seconds in UTC, and their fraction. `datetime` would cut off nanoseconds."""

_TIME: Final = re.compile(
    r"""(?P<date>\d{4}-\d\d-\d\d|\d{8}(?=T))
    (?:[T\ ](?P<hour>[01]\d|2[0-4])(?::?(?P<minute>[0-5]\d)(?::?(?P<second>[0-5]\d|60)(?:[.,](?P<fraction>\d+))?)?)?
    \ ?(?:Z|UTC|(?P<sign>[-+])(?P<zone_hour>[01]\d|2[0-3])(?::?(?P<zone_minute>[0-5]\d))?)?
    (?:\[[\w/+-]+\])?)?  # Java adds the zone's name""",
    re.VERBOSE | re.ASCII | re.IGNORECASE,
)


def as_instant(text: str) -> Instant | None:
    """Return None if `text` is not a date or a date with a time. The defaults are midnight and UTC."""
    if (found := _TIME.fullmatch(text)) is None:
        return None
    try:
        day = date.fromisoformat(found["date"]).toordinal()
    except ValueError:
        return None
    hour, minute, second, zone_hour, zone_minute = (
        int(found[name] or 0) for name in ("hour", "minute", "second", "zone_hour", "zone_minute")
    )
    zone = (zone_hour * 60 + zone_minute) * (-1 if found["sign"] == "-" else 1)
    return ((day * 24 + hour) * 60 + minute - zone) * 60 + second, Decimal(f"0.{found['fraction'] or 0}")
