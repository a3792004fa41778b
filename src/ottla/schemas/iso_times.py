"""The spellings of dates and times that Avro's logical types and Protobuf's Timestamp accept."""

from __future__ import annotations

import re
from datetime import date, datetime, time
from typing import Final, TypeVar

from ottla.schemas.json_text import is_numeral

# Python also reads "1230" as a time, "12.5" as half a second past noon, and any character as the T.
_DAY: Final = r"\d{4}-?(?:\d\d-?\d\d|W\d\d-?\d)"
_SECONDS: Final = r"(?:[.,](\d+))?"
_ZONE: Final = r" ?(?:Z|[+-][\d:]+)?"
_ISO: Final[dict[type, re.Pattern[str]]] = {
    date: re.compile(_DAY),
    time: re.compile(rf"(?:T?\d\d:\d\d|T?\d\d:\d\d:\d\d{_SECONDS}|T\d+)"),
    datetime: re.compile(rf"{_DAY}(?:[Tt _]\d\d(?::?\d\d(?::?\d\d{_SECONDS})?)?{_ZONE})?"),
}
_BASIC_TIME: Final = re.compile(r"\d{4}|\d{6}(?:\.\d+)?")

T = TypeVar("T", bound=date | time)


def parse_iso(kind: type[T], text: str) -> tuple[T, str | None]:
    """Return the value and its second's decimals, which are None for an unusual spelling. Raises `ValueError`."""
    found = _ISO[kind].fullmatch(text)
    if found is None and is_numeral(text) and not (kind is time and _BASIC_TIME.fullmatch(text)):
        raise ValueError(text)
    moment: T = kind.fromisoformat(text)  # type: ignore[assignment]
    return moment, None if found is None else found[1] if found.lastindex else ""
