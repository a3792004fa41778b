"""Find the notations that fit all strings of a field. A query uses the notation if there is only one."""

import calendar
import re
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from ottla.common.schemas.numerals import DECIMAL_MARKS
from ottla.toolkit.tables.notation import Notation, iso_time
from ottla.toolkit.tables.string_types import ISO_TIMES, are_numbers, fitting

MAX_FORMATS: Final = 4
"""For one field, in which some times may lack their seconds, for example."""

_MAX_LENGTH: Final = 60
_ORDERS: Final = ("dmY", "mdY", "Ymd")
_ISO: Final = r"^(\d{4}-\d\d-\d\d([T ]\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d(:?\d\d)?)?)?|\d\d:\d\d(:\d\d(\.\d+)?)?)$"
"""Needs no format, and is common, so Python does not look at it."""
_WORDS: Final = {
    **{name.lower(): "%B" for name in calendar.month_name[1:]},
    **{name.lower(): "%b" for name in calendar.month_abbr[1:]},
    **{name.lower(): "%A" for name in calendar.day_name},
    **{name.lower(): "%a" for name in calendar.day_abbr},
    **{word.lower(): word for word in ("T", "at", "UTC", "GMT")},
}
_TIME: Final = re.compile(
    r"(?<!\d)\d?\d:\d\d(?!\d)(?P<seconds>:\d\d(?P<fraction>[.,]\d+)?)?(?P<half> ?[AP]M)?"
    r"(?:(?P<gap> ?(?:GMT|UTC)?)(?P<zone>Z|[+-]\d\d:?\d\d))?(?![\d:])",
    re.IGNORECASE,
)
_SEPARATORS: Final = " -/.,:_"
_PIECE: Final = re.compile(r"%.|\d+|[a-z]+|.", re.IGNORECASE | re.DOTALL)
_VERSION: Final = re.compile(r"(?!\d\d\.\d\d\.\d\d$)\d\d?\.\d\d?\.\d\d?")
"""Such as 1.2.10, which could also be a date."""


class NotationSearch:
    """The notations that all strings so far have had. Each further string can only rule some out."""

    def __init__(self) -> None:
        self._marks = list(DECIMAL_MARKS)
        self._times = [_TimeFormats(order) for order in _ORDERS]
        self._has_values = False

    @property
    def is_over(self) -> bool:
        """Whether no notation is left."""
        return not (self._marks or self._times)

    def add(self, values: pa.Array) -> None:
        """Take distinct strings, without those for missing values."""
        self._has_values = self._has_values or len(values) > 0
        unusual = values.filter(pc.invert(pc.match_substring_regex(values, r"^-?(0|[1-9]\d*)$")))
        self._marks = [mark for mark in self._marks if _are_numbers(unusual, mark)]
        self._times = [formats for formats in self._times if formats.extend_to(values)]

    @property
    def found(self) -> list[Notation]:
        """Several mean that the values are ambiguous, as `1,234` and `04/05/2026` are."""
        numbers = [Notation(decimal_mark=mark) for mark in self._marks]
        times = [Notation(time_formats=tuple(one.formats)) for one in self._times if one.formats]
        return list(dict.fromkeys(numbers + times)) if self._has_values else []


def _are_numbers(values: pa.Array, mark: str) -> bool:
    """The first value rules out most fields, without a call of Python for each of the others."""
    return all(are_numbers(Notation(mark).all_usual(some, pa.float64())) for some in (values[:1], values))


class _TimeFormats:
    """The formats of a field if its dates have one order of day, month and year."""

    def __init__(self, order: str) -> None:
        self.formats: list[str] = []
        self._order = order
        self._readings = ISO_TIMES

    def extend_to(self, values: pa.Array) -> bool:
        """Add the formats that these values need, and return whether all of them are still times of one type."""
        is_iso = pc.match_substring_regex(values, _ISO)
        # May is both a short name and a long one, so the other months decide first.
        others = sorted(values.filter(pc.invert(is_iso)).to_pylist(), key=lambda text: "may" in text.lower())
        rewritten = []
        for text in others:
            if (iso := self._read(text)) is None:
                return False
            rewritten.append(iso)
        times = pa.concat_arrays([values.filter(is_iso), pa.array(rewritten, pa.string())])
        self._readings = fitting(self._readings, times)
        return bool(self._readings)

    def _read(self, text: str) -> str | None:
        for known in self.formats:
            if iso := iso_time(text, known):
                return iso
        if len(self.formats) == MAX_FORMATS or (new := _format_of(text, self._order)) is None:
            return None
        self.formats.append(new)
        return iso_time(text, new)


def _format_of(text: str, order: str) -> str | None:
    """Return the format that has the shape of the text, such as `%m/%d/%Y %H:%M` for `12/25/2025 8:26`."""
    if len(text) > _MAX_LENGTH or "%" in text or _VERSION.fullmatch(text):
        return None
    if re.fullmatch(r"\d\d?/\d{4}", text):
        return "%m/%Y"
    pieces = _PIECE.findall(_TIME.sub(_time_format, text, count=1))
    for at, piece in enumerate(pieces):
        if piece.isalpha():
            if piece.lower() not in _WORDS:
                return None
            pieces[at] = _WORDS[piece.lower()]
        elif not (piece.isdecimal() or piece.startswith("%") or piece in _SEPARATORS):
            return None
    numbers = [at for at, piece in enumerate(pieces) if piece.isdecimal()]
    names = _names_of_numbers([pieces[at] for at in numbers], order, has_month=bool({"%b", "%B"} & set(pieces)))
    if names is None:
        return None
    for at, name in zip(numbers, names, strict=True):
        pieces[at] = "%y" if name == "Y" and len(pieces[at]) == 2 else f"%{name}"
    directives = [piece for piece in pieces if piece.startswith("%")]
    is_valid = directives and len(set(directives)) == len(directives) and (numbers or _TIME.match(text))
    return "".join(pieces) if is_valid else None


def _names_of_numbers(numbers: list[str], order: str, *, has_month: bool) -> str | None:
    """Return the directive of each number outside the time, or None if they are no date."""
    if not has_month:
        return {0: "", 3: order}.get(len(numbers))
    if len(numbers) == 1 and len(numbers[0]) in (2, 4):
        return "Y"
    if len(numbers) != 2:
        return None
    return "Yd" if len(numbers[0]) == 4 else "dY"


def _time_format(found: re.Match[str]) -> str:
    parts = ["%I:%M" if found["half"] else "%H:%M"]
    if found["seconds"]:
        parts.append(":%S")
    if found["fraction"]:
        parts.append(f"{found['fraction'][0]}%f")
    if found["half"]:
        parts.append(f"{found['half'][:-2]}%p")
    if found["zone"]:
        parts.append(f"{found['gap']}%z")
    return "".join(parts)
