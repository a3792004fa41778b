"""How the user says that strings spell numbers and times. They are rewritten to the usual spelling, and then parsed.

Only strings are rewritten. A record whose whole value is `1.234` is a JSON number, so `--decimal-mark` applies to it
only with `--value-format text`. A time format understands English names of days and months, and up to six decimals of a
second.
"""

import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from ottla.common.schemas.numerals import plain_numeral

_DIRECTIVE: Final = re.compile(r"%(.)")
_YEAR: Final = frozenset("YyGcx")
_WITHIN_YEAR: Final = frozenset("mbBdjUWV")
_HOUR: Final = frozenset("HIcX")
_PORTABLE: Final = frozenset("aAbBcdfGHIjmMpSuUVwWxXyYz%")
"""The directives that the sets above account for. Python has further ones, such as `%T`."""
_MONTH: Final = "mbB"
_WEEKDAY: Final = "aAuw"
_DAY: Final = _WEEKDAY + "dj"
_PARTNERS: Final = {
    "p": ("I", "%I for the hour"),
    "I": ("p", "%p for AM and PM"),
    "M": ("HI", "an hour, since it is the minute; the month is %m"),
    "S": ("M", "%M"),
    "f": ("ScX", "%S"),
    "d": (_MONTH, "a month"),
    "U": (_DAY, "a day"),
    "W": (_DAY, "a day"),
    **dict.fromkeys(_WEEKDAY, ("djUWVcx", "a week or a day of the month, since it is the weekday; the day is %d")),
}
"""`strptime` ignores or misreads each of these unless the format also has one of its partners."""
_NO_NUMBER: Final = "?"


class Notation(NamedTuple):
    """A decimal mark, and formats for `strptime` that `checked_formats` has accepted."""

    decimal_mark: str | None = None
    time_formats: tuple[str, ...] = ()

    def applies_to(self, kind: pa.DataType) -> bool:
        """Return whether the strings for a column of this type may need to be rewritten."""
        if types.is_integer(kind) or types.is_floating(kind) or types.is_decimal(kind):
            return self.decimal_mark is not None
        return bool(self.time_formats) and types.is_temporal(kind)

    def usual(self, text: str, kind: pa.DataType) -> str:
        """Rewrite one string for a type to which the notation applies."""
        return self._iso_time(text) if types.is_temporal(kind) else self._numeral(text)

    def all_usual(self, texts: pa.Array, kind: pa.DataType) -> pa.Array:
        """Rewrite strings for a column of any type."""
        if not self.applies_to(kind):
            return texts
        return _rewritten(texts, self._iso_time if types.is_temporal(kind) else self._numeral)

    def _numeral(self, text: str) -> str:
        """`1.5` must not stay as it is beside decimal commas, since it would then be taken for a number."""
        plain = plain_numeral(text, self.decimal_mark or ".")
        return _NO_NUMBER if plain is None else plain

    def _iso_time(self, text: str) -> str:
        """Text stays as it is if no format fits, or if two disagree."""
        found = {iso_time(text, one) for one in self.time_formats} - {None}
        return str(found.pop()) if len(found) == 1 else text


def iso_time(text: str, time_format: str) -> str | None:
    """Return a date, a time of day or both in ISO 8601, or None if the text does not have the format."""
    try:
        moment = datetime.strptime(text, time_format)
    except ValueError:
        return None
    has_date, has_time = _parts_of(time_format)
    if not has_date:
        return moment.timetz().isoformat()
    return moment.isoformat() if has_time or moment.tzinfo else moment.date().isoformat()


def checked_formats(formats: Iterable[str]) -> tuple[str, ...]:
    """Return the formats as Python spells them. It reads `8` with `%H`, and refuses `%-H`. Raises `ValueError`."""
    checked = tuple(_DIRECTIVE.sub(lambda found: "%" if found[1] == "-" else found[0], one) for one in formats)
    for one in checked:
        directives = set(_DIRECTIVE.findall(one))
        if "Z" in directives:
            raise ValueError(f"%Z in {one!r} would drop the zone; use %z for an offset, or the letters UTC")
        is_time_of_day = directives & _HOUR and not directives & _WITHIN_YEAR
        if unknown := directives - _PORTABLE:
            raise ValueError(f"%{min(unknown)} in {one!r} is not supported; spell it out, as in %Y-%m-%d %H:%M:%S")
        if not ((directives & _YEAR or is_time_of_day) and _is_valid(one)):
            raise ValueError(f"expected a format of strptime with a year or just a time, such as %d.%m.%Y, got {one!r}")
        for directive, (partners, needed) in _PARTNERS.items():
            if directive in directives and directives.isdisjoint(partners):
                raise ValueError(f"%{directive} in {one!r} needs {needed}")
        if "j" in directives and "d" not in directives and directives.intersection(_MONTH):  # it overrides the month
            raise ValueError(f"%j in {one!r} is not the day of the month; use %d")
    return checked


def _is_valid(time_format: str) -> bool:
    with suppress(ValueError, re.error):  # the latter for a repeated directive
        datetime.strptime(datetime(2001, 2, 3, tzinfo=UTC).strftime(time_format), time_format)
        return True
    return False


@lru_cache
def _parts_of(time_format: str) -> tuple[bool, bool]:
    """Return whether a format has a date, and whether it has a time."""
    directives = set(_DIRECTIVE.findall(time_format))
    return bool(directives & _YEAR), bool(directives & _HOUR)


def _rewritten(texts: pa.Array, rewrite: Callable[[str], str]) -> pa.Array:
    """Call the function once for each distinct string."""
    distinct = pc.unique(texts).drop_null()
    return pa.array(map(rewrite, distinct.to_pylist()), pa.string()).take(pc.index_in(texts, distinct))
