"""The spellings of dates and times in typed data: Avro's logical types, Protobuf's Timestamp and a table's columns.

Times that people type in options and filters are read by `ottla.common.inputs.times`.
"""

import re
from datetime import date, datetime, time
from typing import Final

# Python also reads "1230" as a time, "12.5" as half a second past noon, and any character as the T.
_DAY: Final = r"\d{4}-?(?:\d\d-?\d\d|W\d\d-?\d)"
_HOUR: Final = r"(?:[01]\d|2[0-3])"  # Python would read 24:00, the end of a day, as the time 00:00
_SECONDS: Final = r"(?:[.,]\d+)?"
_ZONE: Final = r" ?(?:Z|[+-][\d:]+)?"
_ISO: Final[dict[type, re.Pattern[str]]] = {
    date: re.compile(_DAY),
    time: re.compile(rf"(?:T?{_HOUR}:\d\d|T?{_HOUR}:\d\d:\d\d{_SECONDS}|T{_HOUR}\d*)"),
    datetime: re.compile(rf"{_DAY}(?:[Tt _]{_HOUR}(?::?\d\d(?::?\d\d{_SECONDS})?)?{_ZONE})?"),
}
_DECIMALS: Final = re.compile(r"(?<=[:\d]\d\d)[.,](\d+)")  # Python stops at six of them


def parse_iso[T: date | time](kind: type[T], text: str) -> tuple[T, str]:
    """Return the value, and all decimals of its second. Raises `ValueError`."""
    if _ISO[kind].fullmatch(text) is None:
        raise ValueError(text)
    moment: T = kind.fromisoformat(text)  # type: ignore[assignment]
    return moment, found[1] if (found := _DECIMALS.search(text)) else ""
