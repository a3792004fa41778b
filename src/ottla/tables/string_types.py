"""Infer the type that all strings of a column have, as DuckDB's `read_csv` does, except that no value may change."""

from __future__ import annotations

from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from ottla.schemas.json_text import Number
from ottla.tables.columns import JSON, values_at, with_room
from ottla.tables.errors import Path
from ottla.tables.formats.json_types import Inference
from ottla.tables.notation import Notation
from ottla.tables.strings import BOOLEANS, DAY_FIRST, MISSING_OR_NAN, MONTH_FIRST, YEAR_LAST, Reading, nulled

_NUMBER: Final = r"-?((0|[1-9]\d{0,99})(\.\d{0,99})?|\.\d{1,99})(e[+-]?\d{1,3})?|-?inf(inity)?"
"""No leading zero or plus sign, which postal codes and telephone numbers would lose."""
_DATE: Final = r"\d{4}[-/]\d\d?[-/]\d\d?"
_TIME: Final = r"\d?\d:\d\d(:\d\d(\.\d+)?)?"
_TIMESTAMP: Final = rf"{_DATE}([T ]{_TIME}(Z| UTC|[+-]\d\d(:?\d\d)?)?)?"
"""The time is optional, because a plain date among timestamps counts as midnight, without a zone."""
_PATTERNS: Final = {
    Reading(pa.bool_()): "|".join(BOOLEANS),
    Reading(pa.date32()): _DATE,
    DAY_FIRST: YEAR_LAST,
    MONTH_FIRST: YEAR_LAST,
    Reading(pa.time64("us")): _TIME,
    **{Reading(pa.timestamp(unit, zone)): _TIMESTAMP for unit in ("us", "ns") for zone in (None, "UTC")},
}
"""The types other than numbers, in the order of preference. Arrow's parser then checks the calendar and the zone."""
ISO_TIMES: Final = [reading for reading in _PATTERNS if pa.types.is_temporal(reading.type) and not reading.iso_order]


class StringInference:
    """The types that all strings of one field have had so far. Each further string can only rule some out."""

    def __init__(self, path: Path, notation: Notation) -> None:
        self.path = path
        self._notation = notation
        self._candidates = list(_PATTERNS)
        self._numbers: Inference | None = Inference()
        self._has_values = self._has_empty = self._has_missing = False

    def add(self, batch: pa.RecordBatch) -> None:
        texts = values_at(batch[self.path[0]], self.path[1:])
        self._has_empty = self._has_empty or bool(pc.any(pc.equal(texts, "")).as_py())
        if not self._candidates and self._numbers is None:
            return
        distinct = pc.unique(texts).drop_null()
        values = nulled(distinct, MISSING_OR_NAN).drop_null()
        self._has_missing = self._has_missing or len(values) < len(distinct)
        if len(values) == 0:
            return
        self._has_values = True
        for some in (values[:1], values):  # the first rules out most fields, and trying a time format is slow
            if self._candidates:
                self._candidates = fitting(self._candidates, self._notation.all_usual(some, pa.date32()))
        if self._numbers is not None:
            numerals = self._notation.all_usual(values, pa.float64())
            if are_numbers(numerals):
                self._numbers.add(list(map(_number, _representatives(numerals))))
            else:
                self._numbers = None

    @property
    def reading(self) -> Reading:
        """The type of all values, which is string if they have no other.

        Values such as 20260504 are both numbers and dates only if the user has given that format, so dates come first.
        """
        is_ambiguous = self._candidates == [DAY_FIRST, MONTH_FIRST]  # 04/05/2026 is in April or in May
        if self._has_values and self._candidates and not is_ambiguous:
            return self._candidates[0]._replace(notation=self._notation)
        if self._has_values and self._numbers is not None and self._numbers.type() != JSON:
            return Reading(with_room(self._numbers.type()), notation=self._notation)
        return Reading(pa.string())

    @property
    def makes_nulls(self) -> bool:
        """Whether any string would become null."""
        return self._has_empty or (self._has_missing and self.reading.type != pa.string())


def distinct_values(batch: pa.RecordBatch, path: Path) -> pa.Array:
    """Return the strings of a field that do not stand for a missing value."""
    return nulled(pc.unique(values_at(batch[path[0]], path[1:])), MISSING_OR_NAN).drop_null()


def are_numbers(values: pa.Array) -> bool:
    """Return whether all strings are numbers in the usual spelling."""
    return _match_all(values, _NUMBER)


def fitting(readings: list[Reading], values: pa.Array) -> list[Reading]:
    """Return those readings of booleans and times that all strings have."""
    return [reading for reading in readings if _are_all(values, reading)]


def _match_all(values: pa.Array, pattern: str) -> bool:
    return bool(pc.match_substring_regex(values, f"^({pattern})$", ignore_case=True).false_count == 0)


def _are_all(values: pa.Array, reading: Reading) -> bool:
    if not _match_all(values, _PATTERNS[reading]):
        return False
    try:
        reading.of(values)
    except pa.ArrowInvalid:
        return False
    return True


def _representatives(numerals: pa.Array) -> list[str]:
    """Return the numerals that decide the type, since looking at each in Python is slow.

    A double holds any number of up to 15 digits. Among those, only the digits before and after the point count, so
    12.5 stands for -99.9.
    """
    is_short = pc.match_substring_regex(numerals, r"^-?[0-9.]{1,15}$")
    short = pc.ascii_ltrim(numerals.filter(is_short), "-")
    shapes = pc.add(pc.multiply(pc.find_substring(short, "."), 100), pc.binary_length(short))
    one_of_each = short.take(pc.index_in(pc.unique(shapes), shapes))
    return [*one_of_each.to_pylist(), *numerals.filter(pc.invert(is_short)).to_pylist()]


def _number(numeral: str) -> int | float:
    if numeral.lstrip("-").isdecimal():
        return int(numeral)
    return float(numeral) if "inf" in numeral.lower() else Number(numeral)
