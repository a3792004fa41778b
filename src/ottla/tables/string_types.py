"""Infer the type that all strings of a column have, as DuckDB's `read_csv` does, except that no value may change."""

import re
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
_GROUPED_OR_FRACTION: Final = r"^-?[1-9]\d{0,2}\.\d{3}$"
"""Such as `1.234`, which is more than a thousand where a comma is the decimal mark."""
_MAX_AMOUNT_DIGITS: Final = 18
"""On each side of the point. A number such as `1e-30` is a measurement, whose products would overflow a decimal."""
_PRINTED_DOUBLE: Final = re.compile(r"-?(?=[\d.]{17})\d+\.\d{9,}")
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
        self._has_values = self._has_printed_double = self._has_doubtful_point = False
        self._knows_mark = notation.decimal_mark is not None

    def add(self, batch: pa.RecordBatch) -> None:
        if not self._candidates and self._numbers is None:
            return
        values = distinct_values(batch, self.path)
        if len(values) == 0:
            return
        self._has_values = True
        for some in (values[:1], values):  # the first rules out most fields, and trying a time format is slow
            if self._candidates:
                self._candidates = fitting(self._candidates, self._notation.all_usual(some, pa.date32()))
        if self._numbers is not None:
            numerals = self._notation.all_usual(values, pa.float64())
            if are_numbers(numerals):
                self._add_numerals(self._numbers, numerals)
            else:
                self._numbers = None

    def _add_numerals(self, numbers: Inference, numerals: pa.Array) -> None:
        representatives = _representatives(numerals)
        numbers.add(list(map(_number, representatives)))
        self._has_printed_double = self._has_printed_double or any(map(_is_printed_double, representatives))
        if not self._knows_mark:
            doubtful = pc.match_substring_regex(numerals, _GROUPED_OR_FRACTION).true_count
            self._has_doubtful_point = self._has_doubtful_point or doubtful > 0
            self._knows_mark = pc.match_substring(numerals, ".").true_count > doubtful  # as `0.125` and `12.5` show

    def _number_type(self) -> pa.DataType:
        """Return JSON unless the strings are numbers. Amounts are decimals, because a sum of doubles is not exact."""
        if self._numbers is None or (self._has_doubtful_point and not self._knows_mark):
            return JSON
        kind, decimal = self._numbers.type(), self._numbers.decimal_type()
        if kind != pa.float64() or decimal == JSON or self._has_printed_double:
            return kind
        is_amount = max(decimal.scale, decimal.precision - decimal.scale) <= _MAX_AMOUNT_DIGITS
        return decimal if is_amount else kind

    @property
    def reading(self) -> Reading:
        """The type of all values, which is string if they have no other.

        Values such as 20260504 are both numbers and dates only if the user has given that format, so dates come first.
        """
        is_ambiguous = self._candidates == [DAY_FIRST, MONTH_FIRST]  # 04/05/2026 is in April or in May
        if self._has_values and self._candidates and not is_ambiguous:
            return self._candidates[0]._replace(notation=self._notation)
        if self._has_values and (kind := self._number_type()) != JSON:
            return Reading(with_room(kind), notation=self._notation)
        return Reading(pa.string())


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


def _is_printed_double(numeral: str) -> bool:
    """Return whether a program has printed all digits of a double, as in `0.30000000000000004`."""
    return _PRINTED_DOUBLE.fullmatch(numeral) is not None and not numeral.endswith("0")


def _number(numeral: str) -> int | float:
    if numeral.lstrip("-").isdecimal():
        return int(numeral)
    return float(numeral) if "inf" in numeral.lower() else Number(numeral)
