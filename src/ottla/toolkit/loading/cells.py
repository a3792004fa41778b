"""Convert text, such as a cell of a spreadsheet, to the type that a schema gives its field.

A field that is declared as a string keeps its cell as it is. But a consumer's model may read that string as a date or a
`Decimal`, so a cell that such a model could not read is a likely mistake.
"""

import json
import math
import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from functools import cache
from typing import Any, Final, NamedTuple

lazy from pydantic_core import SchemaValidator

from ottla.common.inputs.doubts import Doubt
from ottla.common.inputs.times import ExactTime, is_plausible_field
from ottla.common.schemas.iso_times import parse_iso
from ottla.common.schemas.json_text import bounded_number, exact, is_numeral, load_value, shown
from ottla.common.schemas.numerals import plain_numeral
from ottla.common.schemas.shapes import Kind, Shape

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
_AMBIGUOUS: Final = re.compile(r"[-+−]?[1-9]\d{0,2}([.,])\d{3}")
_DECIMAL_POINT: Final = re.compile(r"[+-]?\d*\.\d+([eE][+-]?\d+)?", re.ASCII)
_USUAL_ID: Final = re.compile(r"[1-9][0-9]*")
_MAX_EXPONENT: Final = 1000
_FORMATS: Final = {
    "date": ("date", "2026-03-04"),
    "date-time": ("datetime", "2026-03-04T10:15:00Z"),
    "time": ("time", "10:15:00"),
    "duration": ("timedelta", "PT1H30M"),
    "uuid": ("uuid", "123e4567-e89b-12d3-a456-426614174000"),
}
"""For each format that a model parses, Pydantic's type and an example."""
_ONE_NAME: Final = re.compile(r'\{\s*"([^"]*)"\s*:')
_PER_MS: Final = {Kind.MILLISECONDS: 1, Kind.MICROSECONDS: 10**3, Kind.NANOSECONDS: 10**6}
_TIMESTAMPS: Final = Kind.MILLISECONDS | Kind.MICROSECONDS | Kind.NANOSECONDS


class Numbers(NamedTuple):
    """How numbers are read. `decimal_mark` is the user's choice; without one, the CSV separator is a hint."""

    decimal_mark: str | None
    separator: str = ","


class CellReader:
    """Converts the cells of one field. What depends only on the field is decided once, here.

    `is_json` says that the field belongs to a JSON schema, which stores a number as it is spelled. `has_model` says
    that the schema has a title, as one that is derived from a Pydantic model does. `knows_decimals` says that the
    user has named that model, so that a field which `shape` declares as text is not a `Decimal`.
    """

    def __init__(
        self,
        shape: Shape,
        numbers: Numbers,
        *,
        is_json: bool = False,
        has_model: bool = False,
        knows_decimals: bool = False,
    ) -> None:
        kinds = shape.kinds
        self.shape = shape
        self._numbers = numbers
        self._is_json, self._has_model = is_json, has_model
        self._text_may_be_decimal = is_json and not knows_decimals
        self._is_only_text = kinds in _ONLY_TEXT
        self.takes_text = Kind.TEXT in kinds or not kinds
        self.takes_null = Kind.NULL in kinds
        self._takes_structure = Kind.STRUCTURE in kinds
        self._takes_integer = Kind.INTEGER in kinds
        self._takes_number = Kind.NUMBER in kinds
        self._takes_decimal = Kind.DECIMAL in kinds
        self._takes_boolean = Kind.BOOLEAN in kinds
        self._takes_symbol = Kind.SYMBOL in kinds
        self._takes_timestamp = bool(kinds & _TIMESTAMPS)
        self._is_numeric = bool(kinds & _NUMERIC)
        self._may_contest_point = numbers.decimal_mark == "," and Kind.TEXT in kinds and self._takes_number
        self._plain_characters = b""
        """What a cell may consist of, if JSON's reading of it is to be the right one."""
        if not shape.branches and kinds & ~Kind.NULL == Kind.INTEGER:
            self._plain_characters = b"0123456789-"
        elif not shape.branches and kinds & ~Kind.NULL == Kind.NUMBER and not is_json and numbers.decimal_mark != ",":
            self._plain_characters = b"0123456789-."

    def plain_column(self, cells: Sequence[str]) -> Sequence[Any] | None:
        """Return what `convert` makes of these cells, if that is just their text or their value as JSON."""
        if self._is_only_text and not (self.shape.branches or self.shape.format):
            return None if self._text_may_be_decimal and "," in "".join(cells) else cells
        if not self._plain_characters or (self._numbers == (None, ";") and any(map(_AMBIGUOUS.fullmatch, cells))):
            return None
        text = ",".join(cells)
        if len(text.encode().translate(None, self._plain_characters)) != len(cells) - 1:  # only the commas may remain
            return None
        with suppress(ValueError, OverflowError):
            values: list[Any] = json.loads(f"[{text}]")
            if len(values) == len(cells) and math.isfinite(sum(values)):
                return values
        return None

    def convert(self, text: str) -> Any:
        """Return a cell as a value of the field's type. Raises `ValueError` or `Doubt`."""
        value = self._typed(text)
        if not isinstance(value, str):
            return value
        if self.shape.format in _FORMATS:
            _check_format(value, self.shape.format)
        return self._decimal_text(value) if self._text_may_be_decimal else value

    def has_contested_point(self, text: str) -> bool:
        """Whether a cell has a point that marks thousands for the user, in a field that also takes JSON's spelling."""
        return self._may_contest_point and "." in text

    def key_text(self, text: str) -> str:
        """Return the one spelling of all cells that give the field the same value, such as `7` for `7.0` and `007`."""
        if self._is_only_text or (self._takes_integer and _USUAL_ID.fullmatch(text)):
            return text
        try:
            value = self.convert(text)
        except Doubt as found:  # it is reported for the value
            value = found.value
        except ValueError:
            return text
        if isinstance(value, bool):
            return json.dumps(value)
        if isinstance(value, int | float):
            return usual_number(exact(value))
        if not isinstance(value, str):
            return text
        if self._takes_timestamp:
            return _usual_timestamp(value)
        is_decimal = self._takes_decimal or (self._takes_number and self._is_json)
        return usual_number(Decimal(value)) if is_decimal and _PLAIN_NUMBER.fullmatch(value) else value

    def _typed(self, text: str) -> Any:
        shape, bare = self.shape, text.strip()
        if shape.branches and (found := _ONE_NAME.match(bare)) and found[1] in shape.branches:
            return load_value(bare)
        if self._is_only_text:
            return text
        if self.takes_text:
            if self.has_contested_point(bare) and _AMBIGUOUS.fullmatch(bare):
                return self._number(bare)  # as JSON or as text, `1.234` would be a thousandth of its value
            return _unless_text(text, shape.kinds)
        if self._takes_structure and bare.startswith(("{", "[")):
            return load_value(bare)
        if self._is_numeric and (number := self._number(bare)) is not None:
            return number
        if self._takes_boolean and bare.lower() in _BOOLEANS:
            return _BOOLEANS[bare.lower()]
        if self._takes_timestamp and is_numeral(bare):
            return _stored_timestamp(bare, shape.kinds)
        if self._takes_symbol:
            return bare
        raise ValueError(f"expected {' or '.join(_NAMES[kind] for kind in shape.kinds)}, got {shown(text)}")

    def _number(self, text: str) -> Any:
        if self._takes_integer and text.isascii() and text.isdecimal() and len(text) < 20:
            return int(text)
        plain, mark = text.replace("−", "-"), self._numbers.decimal_mark
        if mark is None:
            found = _AMBIGUOUS.fullmatch(plain)
            takes_fraction = self._takes_number or self._takes_decimal
            if found and (found[1] == "," or self._numbers.separator == ";" or not takes_fraction):
                raise ValueError(f"{found[1]!r} in {shown(text)} may mark decimals or thousands; set --decimal-mark")
            is_comma = plain.rfind(",") > plain.rfind(".") and plain.count(",") == 1
            mark = "," if is_comma or plain.count(".") > 1 else "."
        plain = plain_numeral(plain, mark) or ""
        whole = _INTEGER.fullmatch(plain)
        if whole and (self._takes_integer or (self._takes_number and not whole[2])):
            return int(whole[1])
        if not _PLAIN_NUMBER.fullmatch(plain):
            return None
        if self._takes_decimal:
            return plain
        return bounded_number(str(Decimal(plain))) if self._takes_number else None  # `+.5` is not JSON

    def _decimal_text(self, text: str) -> str:
        """Return the string for a field of a JSON schema, which may stand for a Pydantic `Decimal`.

        The schema accepts `9,90`, but a `Decimal` reads only `9.90`. Pydantic declares a `Decimal` as a number or a
        string. Ottla's serializer declares it as a string, so it cannot be told from a `str`.
        """
        mark = self._numbers.decimal_mark
        may_be_decimal = self._takes_number or ("," in text and (self._has_model or mark == ","))
        if not may_be_decimal or is_numeral(text):
            return text
        plain = _respelled(text, mark) if mark else _respelled(text, ",") or _respelled(text, ".")
        if plain is None and not (self._takes_number and self._has_model):
            return text
        if plain and self._takes_number and mark and mark in text:
            return plain
        if plain and self._takes_number and not mark:
            remedy = "set --decimal-mark"
        else:
            remedy = f"write it as {shown(plain)}" if plain and mark else "write it like 1234.50"
        if not self._takes_number:
            remedy += " (the schema declares a string, which is never rewritten)"
        problem = f"{shown(text)} would be stored as text, which a Decimal cannot read; if it is a number, {remedy}"
        raise Doubt(problem, value=text)


class PointUsage(NamedTuple):
    """A cell of a column whose point was read as a separator of thousands, and one whose point marked decimals.

    Both can occur in a field for numbers or text. One for numbers alone refuses a cell that contradicts the mark.
    """

    thousands: str = ""
    decimals: str = ""

    def after(self, text: str) -> PointUsage:
        """Return the usage after a further cell, for which `has_contested_point` holds."""
        if _AMBIGUOUS.fullmatch(text):
            return self._replace(thousands=self.thousands or text)
        plain = plain_numeral(text, ".") or ""
        is_decimal = _DECIMAL_POINT.fullmatch(plain) and not _AMBIGUOUS.fullmatch(plain)
        return self._replace(decimals=text) if is_decimal else self

    @property
    def problem(self) -> str | None:
        """The doubt, once both readings have occurred."""
        if not (self.thousands and self.decimals):
            return None
        return (
            f"--decimal-mark reads {shown(self.thousands)} as {self.thousands.replace('.', '')}, "
            f"but {shown(self.decimals)} has a decimal point; use one decimal mark in all cells"
        )


def usual_number(number: Decimal) -> str:
    """Return a number without an exponent or needless zeros. An extreme one stays as it is."""
    if not number.is_finite() or abs(number.adjusted()) > _MAX_EXPONENT:
        return str(number)
    text = f"{number:f}" if number else "0"
    return text.rstrip("0").removesuffix(".") if "." in text else text


def _usual_timestamp(text: str) -> str:
    """Return a timestamp in ISO 8601's usual form, in UTC if it has a zone."""
    try:
        moment, decimals = parse_iso(datetime, text)
        zone = "" if moment.utcoffset() is None else "Z"
        moment = moment.astimezone(UTC) if zone else moment
    except ValueError, OverflowError:
        return text
    fraction = f".{decimals}".rstrip("0").removesuffix(".")
    return moment.replace(tzinfo=None).isoformat(timespec="seconds") + fraction + zone


def _respelled(text: str, mark: str) -> str | None:
    """Return `1234.50` for a cell such as `1.234,50`. Return None if the cell is no number, or is already plain."""
    bare = text.strip()
    plain = plain_numeral(bare, mark)
    return plain if plain and plain != bare and _PLAIN_NUMBER.fullmatch(plain) else None


def _check_format(text: str, format_: str) -> None:
    """The schema's validation ignores formats, but a model does not. It would take a number for a time in 1970."""
    kind, example = _FORMATS[format_]
    with suppress(ValueError):
        if kind == "uuid" or not is_numeral(text):
            _model_reader(kind).validate_python(text)
            return
    raise Doubt(f"{shown(text)} is not a {format_} that a consumer can read; write it like {example}", value=text)


@cache
def _model_reader(kind: str) -> Any:
    schema: Any = {"type": kind}
    return SchemaValidator(schema)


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
