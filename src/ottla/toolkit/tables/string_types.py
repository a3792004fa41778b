"""Infer the type that all strings of a column have, as DuckDB's `read_csv` does, except that no value may change."""

import re
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from ottla.common.schemas.json_text import Number
from ottla.toolkit.tables.columns import DECIMAL_DIGITS, JSON, with_room
from ottla.toolkit.tables.formats.json_types import Inference
from ottla.toolkit.tables.notation import Notation
from ottla.toolkit.tables.printing import matching
from ottla.toolkit.tables.strings import (
    AMOUNT_DIGITS,
    AMOUNT_SCALE,
    AMOUNT_WHOLE_DIGITS,
    BOOLEANS,
    DAY_FIRST,
    MISSING_OR_NAN,
    MONTH_FIRST,
    YEAR_LAST,
    Reading,
    nulled,
)

_NUMBER: Final = r"-?((0|[1-9]\d{0,99})(\.\d{0,99})?|\.\d{1,99})(e[+-]?\d{1,3})?|-?inf(inity)?"
"""No leading zero or plus sign, which postal codes and telephone numbers would lose."""
_PLAIN_NUMBER: Final = r"^-?(0|[1-9]\d{0,37})(\.\d{1,99})?$"
"""Most numbers match this, and need no further pattern."""
_CODE: Final = r"^\d+[eE]\d+$"
"""Such as `2E5`. A program that prints an exponent gives it a sign, or the number a point."""
_GROUPED_OR_FRACTION: Final = r"^-?[1-9]\d{0,2}\.\d{3}$"
"""Such as `1.234`, which is more than a thousand where a comma is the decimal mark."""
_MAX_AMOUNT_DIGITS: Final = 18
"""On each side of the point. A number such as `1e-30` is a measurement, whose products would overflow a decimal."""
_PRINTED_DOUBLE: Final = re.compile(r"-?(?=[\d.]{17})\d+\.\d{9,}")
_DATE: Final = r"\d{4}[-/]\d\d?[-/]\d\d?"
_TIME: Final = r"\d?\d:\d\d(:\d\d(\.\d+)?)?"
_TIMESTAMP: Final = rf"{_DATE}([T ]{_TIME}( ?Z| UTC| ?[+-]\d\d(:?\d\d)?)?)?"
"""The time is optional, because a plain date among timestamps counts as midnight, without a zone."""
_BOOLEAN: Final = Reading(pa.bool_())
_PATTERNS: Final = {
    _BOOLEAN: "|".join(BOOLEANS),
    Reading(pa.date32()): _DATE,
    DAY_FIRST: YEAR_LAST,
    MONTH_FIRST: YEAR_LAST,
    Reading(pa.time64("us")): _TIME,
    **{Reading(pa.timestamp(unit, zone)): _TIMESTAMP for unit in ("us", "ns") for zone in (None, "UTC")},
}
"""The types other than numbers, in the order of preference. Arrow's parser then checks the calendar and the zone."""
ISO_TIMES: Final = [reading for reading in _PATTERNS if pa.types.is_temporal(reading.type) and not reading.iso_order]


class Rules(NamedTuple):
    """How types are inferred.

    Attributes:
        notation: How the user says that numbers and times are spelled.
        is_careful: Whether the user has not asked for types. What may be a code then stays text.
        is_for_analysis: Whether the table is for a query or a workbook, so that no program relies on its columns.
        prefers_decimals: Whether amounts are decimals although doubles would hold them.
        keeps_versions: Whether a careful inference also leaves what may be a version as text.
    """

    notation: Notation = Notation()
    is_careful: bool = False
    is_for_analysis: bool = False
    prefers_decimals: bool = True
    keeps_versions: bool = False


class StringInference:
    """The types that all strings of one field have had so far. Each further string can only rule some out.

    Attributes:
        version: A string such as `1.10`, if the field may hold versions.
    """

    def __init__(self, rules: Rules) -> None:
        self.version: str | None = None
        self._rules = rules
        self._candidates = list(_PATTERNS)
        self._numbers: Inference | None = Inference()
        self._has_values = self._has_printed_double = self._has_doubtful_point = False
        self._knows_mark = rules.notation.decimal_mark is not None
        self._fractions = pa.array([], pa.string())
        """A number for each whole part and length of a fraction, with and without a zero at its end."""

    @property
    def is_text(self) -> bool:
        """Whether no further string can give the field another type."""
        return not self._candidates and self._numbers is None

    def add(self, texts: pa.Array) -> None:
        if self.is_text or len(values := distinct_values(texts)) == 0:
            return
        self._has_values = True
        for some in (values[:1], values):  # the first rules out most fields, and trying a time format is slow
            if self._candidates:
                self._candidates = fitting(self._candidates, self._rules.notation.all_usual(some, pa.date32()))
        if self._rules.is_careful and _BOOLEAN in self._candidates and not _match_all(values, "true|false"):
            self._candidates.remove(_BOOLEAN)  # F and NO are often codes
        if self._numbers is not None and not self._add_numbers(self._numbers, values):
            self._numbers = None

    def _add_numbers(self, numbers: Inference, values: pa.Array) -> bool:
        """Return whether the field may still hold numbers."""
        numerals = self._rules.notation.all_usual(values, pa.float64())
        is_plain = matching(numerals, _PLAIN_NUMBER)
        unusual = numerals.filter(pc.invert(is_plain))
        if not are_numbers(unusual):
            return False
        is_integer = pc.and_not(is_plain, pc.greater_equal(pc.find_substring(numerals, "."), 0))
        integers, others = numerals.filter(is_integer), numerals.filter(pc.invert(is_integer))
        if self._rules.is_careful and len(others) > 0:
            self.version = self.version or self._find_version(values)
            if (self.version and self._rules.keeps_versions) or matching(unusual, _CODE).true_count:
                return False
        extremes = pc.min_max(integers.cast(pa.decimal128(DECIMAL_DIGITS))).as_py().values()
        representatives = _representatives(others)
        numbers.add([*(int(one) for one in extremes if one is not None), *map(_number, representatives)])
        self._has_printed_double = self._has_printed_double or any(map(_is_printed_double, representatives))
        if not self._knows_mark:
            doubtful = matching(others, _GROUPED_OR_FRACTION).true_count
            self._has_doubtful_point = self._has_doubtful_point or doubtful > 0
            self._knows_mark = pc.match_substring(others, ".").true_count > doubtful  # as `0.125` and `12.5` show
        return True

    def _find_version(self, values: pa.Array) -> str | None:
        """A program pads all fractions with zeros, or none. So `1.10` beside `1.9` is probably no number."""
        numerals = pa.concat_arrays([self._fractions, values.filter(matching(values, r"^-?\d*\.\d+$"))])
        wholes = pc.list_element(pc.split_pattern(numerals, "."), 0)
        wholes = pc.utf8_slice_codeunits(wholes, 0, 0 if self._rules.keeps_versions else None)  # workbooks ignore them
        lengths = pc.subtract(pc.binary_length(numerals), pc.find_substring(numerals, "."))
        shapes = pc.if_else(pc.ends_with(numerals, "0"), pc.negate(lengths), lengths)
        kinds = pc.binary_join_element_wise(wholes, shapes.cast(pa.string()), " ")
        self._fractions = _one_of_each(numerals, kinds)[:10_000]  # this limits memory, and versions have far fewer
        for padded in (shape for shape in pc.unique(shapes).to_pylist() if shape < 0):
            has_shorter = pc.is_in(wholes, wholes.filter(pc.less(lengths, -padded)))
            if len(versions := numerals.filter(pc.and_(pc.equal(shapes, padded), has_shorter))):
                return str(versions[0])
        return None

    def _number_type(self) -> pa.DataType:
        """Return JSON unless the strings are numbers. Amounts are decimals, because a sum of doubles is not exact."""
        if self._numbers is None or (self._has_doubtful_point and not self._knows_mark):
            return JSON
        kind, decimal = self._numbers.type(), self._numbers.decimal_type()
        if kind != pa.float64() or decimal == JSON or self._has_printed_double or not self._rules.prefers_decimals:
            return kind
        is_amount = max(decimal.scale, decimal.precision - decimal.scale) <= _MAX_AMOUNT_DIGITS
        return decimal if is_amount else kind

    @property
    def reading(self) -> Reading:
        """The type of all values, which is string if they have no other.

        Values such as 20260504 are both numbers and dates only if the user has given that format, so dates come first.
        """
        notation = self._rules.notation
        is_ambiguous = self._candidates == [DAY_FIRST, MONTH_FIRST]  # 04/05/2026 is in April or in May
        if self._has_values and self._candidates and not is_ambiguous:
            return self._candidates[0]._replace(notation=notation)
        if self._has_values and (kind := self._number_type()) != JSON:
            kind = _narrow(kind) if self._rules.is_for_analysis else with_room(kind)
            return Reading(kind, notation=notation, version=self.version)
        return Reading(pa.string())


def _narrow(kind: pa.DataType) -> pa.DataType:
    """Return a type for SQL. A decimal leaves some of its 38 possible digits free.

    DuckDB needs those digits wherever it mixes decimals, as in `coalesce(price, 0.125)`. Without them, it rounds.
    """
    if not pa.types.is_decimal(kind):
        return kind
    whole_digits = kind.precision - kind.scale
    if kind.scale <= AMOUNT_SCALE and whole_digits <= AMOUNT_WHOLE_DIGITS:
        return pa.decimal128(AMOUNT_DIGITS, kind.scale)
    return pa.decimal128(min(max(whole_digits, _MAX_AMOUNT_DIGITS) + kind.scale, DECIMAL_DIGITS), kind.scale)


def distinct_values(texts: pa.Array) -> pa.Array:
    """Return the strings that do not stand for a missing value."""
    return nulled(pc.unique(texts), MISSING_OR_NAN).drop_null()


def are_numbers(values: pa.Array) -> bool:
    """Return whether all strings are numbers in the usual spelling."""
    return _match_all(values, _NUMBER)


def look_like_timestamps(values: pa.Array) -> bool:
    """Return whether all strings have the usual spelling of a date or a timestamp, even if the calendar lacks one."""
    return _match_all(values, _TIMESTAMP)


def fitting(readings: list[Reading], values: pa.Array) -> list[Reading]:
    """Return those readings of booleans and times that all strings have."""
    matched = {pattern for pattern in set(map(_PATTERNS.__getitem__, readings)) if _match_all(values, pattern)}
    return [reading for reading in readings if _PATTERNS[reading] in matched and _converts(reading, values)]


def _match_all(values: pa.Array, pattern: str) -> bool:
    return len(values) == 0 or matching(values, f"(?i)^({pattern})$").false_count == 0


def _converts(reading: Reading, values: pa.Array) -> bool:
    try:
        reading.parsed(values)
    except pa.ArrowInvalid:
        return False
    return True


def _representatives(numerals: pa.Array) -> list[str]:
    """Return the numerals that decide the type, since looking at each in Python is slow.

    A double holds any number of up to 15 digits, and any number that is the shortest form of a double. Among those,
    only the digits before and after the point count, so 12.5 stands for -99.9.
    """
    unsigned = pc.ascii_ltrim(numerals, "-")
    has_only_digits = pc.equal(pc.binary_length(pc.ascii_ltrim(unsigned, "0123456789.")), 0)
    is_short = pc.and_(has_only_digits, pc.less_equal(pc.binary_length(unsigned), 15))
    short, longer = unsigned.filter(is_short), unsigned.filter(pc.and_not(has_only_digits, is_short))
    is_shortest = pc.equal(longer.cast(pa.float64()).cast(pa.string()), longer)
    doubles = pa.concat_arrays([short, longer.filter(is_shortest)])
    shapes = pc.add(pc.multiply(pc.find_substring(doubles, "."), 100), pc.binary_length(doubles))
    others = [longer.filter(pc.invert(is_shortest)), numerals.filter(pc.invert(has_only_digits))]
    return list(pa.concat_arrays([_one_of_each(doubles, shapes), *others]).to_pylist())


def _one_of_each(values: pa.Array, kinds: pa.Array) -> pa.Array:
    return values.take(pc.index_in(pc.unique(kinds), kinds))


def _is_printed_double(numeral: str) -> bool:
    """Return whether a program has printed all digits of a double, as in `0.30000000000000004`."""
    return _PRINTED_DOUBLE.fullmatch(numeral) is not None and not numeral.endswith("0")


def _number(numeral: str) -> int | float:
    if numeral.lstrip("-").isdecimal():
        return int(numeral)
    return float(numeral) if "inf" in numeral.lower() else Number(numeral)
