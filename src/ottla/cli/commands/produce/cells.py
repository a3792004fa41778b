"""Convert text, such as a cell of a spreadsheet, to the type that a schema gives its field.

A field that is declared as a string keeps its cell as it is, even if the consumer reads it as a `Decimal`. A cell such
as `9,90` then gets a warning, unless `--decimal-mark .` says that it is text. In an Avro union such as `["double",
"string"]`, that cell stays a string without a warning.
"""

from __future__ import annotations

import json
import re
from decimal import Decimal
from typing import Any, Final, NamedTuple

from ottla.inputs.doubts import Doubt
from ottla.inputs.times import ExactTime, is_plausible_field
from ottla.schemas.json_text import bounded_number, is_numeral, load_value, shown
from ottla.schemas.numerals import plain_numeral
from ottla.schemas.shapes import Kind, Shape

_BOOLEANS: Final = {"true": True, "yes": True, "1": True, "false": False, "no": False, "0": False}
_ONLY_TEXT: Final[list[Kind]] = [Kind.TEXT, Kind.TEXT | Kind.NULL, Kind(0)]
_NUMERIC: Final = Kind.INTEGER | Kind.NUMBER | Kind.DECIMAL
_NAMES: Final = {
    Kind.BOOLEAN: "true or false",
    Kind.INTEGER: "an integer",
    Kind.NUMBER: "a number",
    Kind.DECIMAL: "a decimal number",
    Kind.NANOSECONDS: "nanoseconds since 1970",
    Kind.STRUCTURE: "a JSON object or array",
    Kind.NULL: "an empty cell",
}
_PLAIN_NUMBER: Final = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d{1,3})?", re.ASCII)
_INTEGER: Final = re.compile(r"([+-]?\d{1,1000})(\.0*)?", re.ASCII)
_AMBIGUOUS: Final = re.compile(r"[+-]?[1-9]\d{0,2}([.,])\d{3}")
_DECIMAL_POINT: Final = re.compile(r"[+-]?\d*\.\d+([eE][+-]?\d+)?", re.ASCII)
_ONE_NAME: Final = re.compile(r'\{\s*"([^"]*)"\s*:')
_PER_MS: Final = {Kind.MILLISECONDS: 1, Kind.MICROSECONDS: 10**3, Kind.NANOSECONDS: 10**6}
_TIMESTAMPS: Final = Kind.MILLISECONDS | Kind.MICROSECONDS | Kind.NANOSECONDS


class Numbers(NamedTuple):
    """How numbers are read. `decimal_mark` is the user's choice; without one, the CSV separator is a hint."""

    decimal_mark: str | None
    separator: str = ","


class PointUsage:
    """Notices a column whose points are read both as separators of thousands and as decimal points.

    That takes a field for numbers or text. One for numbers alone refuses a cell that contradicts the decimal mark.
    """

    def __init__(self) -> None:
        self._thousands = self._decimals = ""

    def add(self, text: str) -> str | None:
        """Take a cell for which `has_contested_point` holds. Return the problem once both readings have occurred."""
        plain = plain_numeral(text, ".") or ""
        if _AMBIGUOUS.fullmatch(text):
            self._thousands = self._thousands or text
        elif _DECIMAL_POINT.fullmatch(plain) and not _AMBIGUOUS.fullmatch(plain):
            self._decimals = text
        if not (self._thousands and self._decimals):
            return None
        return (
            f"--decimal-mark reads {shown(self._thousands)} as {self._thousands.replace('.', '')}, "
            f"but {shown(self._decimals)} has a decimal point; use one decimal mark in all cells, "
            "and check any numbers that were already sent"
        )


def has_contested_point(text: str, kinds: Kind, numbers: Numbers) -> bool:
    """Whether a cell has a point that marks thousands for the user, in a field that also takes JSON's spelling."""
    return numbers.decimal_mark == "," and "." in text and Kind.TEXT in kinds and Kind.NUMBER in kinds


def respelled_number(text: str, mark: str) -> str | None:
    """Return `1234.50` for a cell such as `1.234,50`. Return None if the cell is no number, or is already plain."""
    bare = text.strip()
    plain = plain_numeral(bare, mark)
    return plain if plain and plain != bare and _PLAIN_NUMBER.fullmatch(plain) else None


def convert(text: str, shape: Shape, numbers: Numbers) -> Any:
    """Return text as a value of that shape. Raises `ValueError` or `Doubt`."""
    kinds, bare = shape.kinds, text.strip()
    if shape.branches and (found := _ONE_NAME.match(bare)) and found[1] in shape.branches:
        return load_value(bare)
    if kinds in _ONLY_TEXT:
        return text
    if Kind.TEXT in kinds:
        if has_contested_point(bare, kinds, numbers) and _AMBIGUOUS.fullmatch(bare):
            return _number(bare, kinds, numbers)  # as JSON or as text, `1.234` would be a thousandth of its value
        return _unless_text(text, kinds)
    if Kind.STRUCTURE in kinds and bare.startswith(("{", "[")):
        return load_value(bare)
    if kinds & _NUMERIC and (number := _number(bare, kinds, numbers)) is not None:
        return number
    if Kind.BOOLEAN in kinds and bare.lower() in _BOOLEANS:
        return _BOOLEANS[bare.lower()]
    if kinds & _TIMESTAMPS and is_numeral(bare):
        return _stored_timestamp(bare, kinds)
    if Kind.SYMBOL in kinds:
        return bare
    raise ValueError(f"expected {' or '.join(_NAMES[kind] for kind in kinds)}, got {shown(text)}")


def _stored_timestamp(text: str, kinds: Kind) -> int:
    unit = kinds & _TIMESTAMPS
    whole = _INTEGER.fullmatch(text)
    hint = "; use ISO 8601, such as 2026-03-04T10:15:00Z" * (Kind.SYMBOL in kinds)
    problem = f"{shown(text)} does not look like {str(unit.name).lower()} since 1970"
    if whole is None:
        raise ValueError(problem + hint)
    if unit not in _PER_MS or not is_plausible_field(int(whole[1]), _PER_MS[unit]):
        raise Doubt(problem + (hint or "; convert it"), value=ExactTime(whole[1]))  # so that it is reported once
    return int(whole[1])


def _unless_text(text: str, kinds: Kind) -> Any:
    """A field that may also be a string takes another type only in JSON's spelling, so that `007` stays text."""
    try:
        value = load_value(text)
    except ValueError:
        return text
    if isinstance(value, bool):
        return value if Kind.BOOLEAN in kinds else text
    if isinstance(value, int) and kinds & _TIMESTAMPS and not kinds & (Kind.INTEGER | Kind.NUMBER):
        raise Doubt(f'{shown(text)} counts as text; write a timestamp as {{"long": {shown(value)}}}', value=text)
    if isinstance(value, int | float):
        wanted = Kind.NUMBER | (Kind.INTEGER if isinstance(value, int) else Kind(0))
        return value if kinds & wanted and json.dumps(value) == text and text[-1].isdigit() else text
    return value if isinstance(value, dict | list) and Kind.STRUCTURE in kinds else text


def _number(text: str, kinds: Kind, numbers: Numbers) -> Any:
    if Kind.INTEGER in kinds and text.isascii() and text.isdecimal() and len(text) < 20:
        return int(text)
    plain, mark = text.replace("−", "-"), numbers.decimal_mark
    if mark is None:
        found = _AMBIGUOUS.fullmatch(plain)
        if found and (found[1] == "," or numbers.separator == ";" or not kinds & (Kind.NUMBER | Kind.DECIMAL)):
            raise ValueError(f"{found[1]!r} in {shown(text)} may mark decimals or thousands; set --decimal-mark")
        is_comma = plain.rfind(",") > plain.rfind(".") and plain.count(",") == 1
        mark = "," if is_comma or plain.count(".") > 1 else "."
    plain = plain_numeral(plain, mark) or ""
    whole = _INTEGER.fullmatch(plain)
    if whole and (Kind.INTEGER in kinds or (Kind.NUMBER in kinds and not whole[2])):
        return int(whole[1])
    if not _PLAIN_NUMBER.fullmatch(plain):
        return None
    if Kind.DECIMAL in kinds:
        return plain
    return bounded_number(str(Decimal(plain))) if Kind.NUMBER in kinds else None  # `+.5` is not JSON
