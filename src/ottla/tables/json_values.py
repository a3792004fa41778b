"""JSON values as columns. Arrow's parser reads them in bulk, and Python reads those that it would refuse or round."""

from __future__ import annotations

import base64
import re
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import lru_cache, partial
from itertools import chain
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.json
from pyarrow import types

from ottla.schemas.iso_times import parse_iso
from ottla.schemas.json_text import Number, compact, exact, is_numeral, load_value, shown
from ottla.tables.columns import DECIMAL_DIGITS, JSON, MAX_FIELDS, NO_COLUMN, array_of, replaced
from ottla.tables.errors import Path, TableError, Unfit
from ottla.tables.readers import FormatReader

MAX_DEPTH: Final = 16
"""Deeper objects and arrays are kept as JSON text. Arrow's interfaces refuse deeply nested types."""

_EXACT_INTEGERS: Final = 2**53
_LONG_NUMERAL: Final = r"[0-9.]{17}|[0-9][eE]-[0-9]{3}"
"""Occurs in every number that a double may not hold, except for some integers."""
_FRACTION: Final = re.compile(rb"(?<![\d.])\d++(?:\.\d++(?:[eE][+-]?\d{1,5})?|[eE][+-]?\d{1,5})")
_EPOCH: Final = datetime(1970, 1, 1)
_DIGITS_OF_UNIT: Final = {"s": 0, "ms": 3, "us": 6, "ns": 9}

Converter = Callable[[Any], Any]


def parse(payload: bytes) -> Any:
    """Parse one value, with the digits of its numbers. Raises `ValueError`."""
    return load_value(payload.decode("utf-8-sig"))


class JsonReader(FormatReader):
    """Reads JSON, whose type is inferred from the values."""

    def type_of(self, payloads: list[bytes]) -> pa.DataType:
        values = []
        for payload in payloads:
            with suppress(ValueError):  # reported when the record is read
                values.append(parse(payload))
        objects = [value for value in values if type(value) is dict]  # a stray number must not take away all columns
        return _inferred(objects if 2 * len(objects) > len(values) else values, 0)

    def read(self, payloads: list[bytes], target: pa.DataType) -> pa.Array:
        array = _read_in_bulk(payloads, target)
        return array_of(convert_all(payloads, target), target) if array is None else array

    def problem_of(self, payload: bytes, target: pa.DataType) -> str | None:
        try:
            convert_all([payload], target)
        except Unfit as error:
            return str(error)
        return None


def _inferred(values: list[Any], depth: int) -> pa.DataType:
    values = [value for value in values if value is not None]
    kinds = set(map(type, values))
    if not kinds:
        return pa.null()
    if kinds <= {int, float, Number}:
        return _number_type(values, is_whole=kinds == {int})
    if kinds == {list} and depth < MAX_DEPTH:
        return pa.list_(_inferred(list(chain.from_iterable(values)), depth + 1))
    if kinds == {dict} and depth < MAX_DEPTH:
        fields = defaultdict(list)
        for name, item in chain.from_iterable(value.items() for value in values):
            fields[name].append(item)
        if len(fields) <= MAX_FIELDS and all(name and name.isprintable() for name in fields):
            return pa.struct({name: _inferred(items, depth + 1) for name, items in fields.items()})
    return pa.string() if kinds == {str} else pa.bool_() if kinds == {bool} else JSON


def _number_type(numbers: list[Any], *, is_whole: bool) -> pa.DataType:
    if is_whole and min(numbers) >= -(2**63) and max(numbers) < 2**63:
        return pa.int64()
    if not is_whole and all(map(_is_double, numbers)):
        return pa.float64()
    decimals = list(map(exact, numbers))
    if not all(number.is_finite() for number in decimals):
        return JSON
    scale = max(0, *(-int(number.as_tuple().exponent) for number in decimals))
    digits = max(1, *(number.adjusted() + 1 for number in decimals))
    return pa.decimal128(DECIMAL_DIGITS, scale) if digits + scale <= DECIMAL_DIGITS else JSON


def _is_double(number: int | float) -> bool:
    """Return whether a double keeps a number. Programs print a double with up to 17 digits."""
    if not isinstance(number, Number):
        return type(number) is not int or abs(number) <= _EXACT_INTEGERS
    written = Decimal(number.text)
    digits = min(len(written.as_tuple().digits), 17)
    return written in (Decimal(float.__repr__(number)), Decimal(f"{number:.{digits}g}"))


def _read_in_bulk(payloads: list[bytes], target: pa.DataType) -> pa.Array | None:
    """Return None unless Arrow reads each payload as exactly one unchanged value."""
    plain = replaced(target, {JSON: pa.null()})  # such fields are often always null
    if not _is_plain(plain):
        return None
    # A line break between braces is valid only between documents. So each payload gives at least one row, and the
    # count shows whether one gave more.
    text = b'{"v":' + b'}\n{"v":'.join(payloads) + b"}"
    try:
        column = pyarrow.json.read_json(
            pa.BufferReader(text),
            pyarrow.json.ReadOptions(use_threads=False, block_size=len(text) + 1),
            pyarrow.json.ParseOptions(explicit_schema=pa.schema({"v": plain}), unexpected_field_behavior="error"),
        )["v"]
        array = column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()
        array.validate(full=True)
    except pa.ArrowInvalid:
        return None
    if len(array) != len(payloads) or _may_be_rounded(array, payloads):
        return None
    return array.cast(replaced(target, {JSON: pa.string()})).cast(target)


def _is_plain(kind: pa.DataType) -> bool:
    if types.is_struct(kind) or types.is_list(kind):
        return all(_is_plain(kind.field(index).type) for index in range(kind.num_fields))
    return bool(types.is_integer(kind)) or kind in (pa.float64(), pa.string(), pa.bool_(), pa.null())


def _doubles_in(array: pa.Array) -> list[pa.Array]:
    if types.is_struct(array.type):
        return [found for child in array.flatten() for found in _doubles_in(child)]
    return _doubles_in(array.values) if types.is_list(array.type) else [array] * (array.type == pa.float64())


def _may_be_rounded(array: pa.Array, payloads: list[bytes]) -> bool:
    if not (columns := _doubles_in(array)):
        return False
    if any((pc.max(pc.abs(column)).as_py() or 0) >= _EXACT_INTEGERS for column in columns):
        return True
    texts = pa.array(payloads, pa.binary())
    suspects = b" ".join(texts.filter(pc.match_substring_regex(texts, _LONG_NUMERAL)).to_pylist())
    numerals = map(bytes.decode, _FRACTION.findall(suspects))
    return not all(repr(float(numeral)) == numeral or _is_double(Number(numeral)) for numeral in numerals)


def convert_all(payloads: list[bytes], target: pa.DataType) -> list[Any]:
    """Parse payloads into values for `array_of`. Raises `Unfit`."""
    convert = _converter(target, ())
    try:
        return [convert(parse(payload)) for payload in payloads]
    except (ValueError, RecursionError) as error:
        raise Unfit(error) from None


@lru_cache(maxsize=64)
def _converter(kind: pa.DataType, path: Path) -> Converter:
    accepted, convert = _conversion(kind, path)
    name = "an object" if dict in accepted else "an array" if list in accepted else kind

    def checked(value: Any) -> Any:
        try:
            if type(value) in accepted:
                return convert(value)
            if value is None:
                return None
        except Unfit:
            raise
        except (ValueError, OverflowError):
            pass
        raise Unfit(f"expected {name}, got {shown(value)}", path)

    return checked


def _conversion(kind: pa.DataType, path: Path) -> tuple[set[type], Converter]:
    """Return the Python types that a column accepts, and a function that raises `ValueError` if it would change one."""
    if kind == JSON:
        return {dict, list, str, bool, int, float, Number}, compact
    if types.is_struct(kind):
        return {dict}, partial(_struct, {one.name: _converter(one.type, (*path, one.name)) for one in kind}, path)
    if types.is_map(kind) and kind.key_type == pa.string():
        item = _converter(kind.item_type, path)
        return {dict}, lambda value: {name: item(each) for name, each in value.items()}
    if types.is_list(kind):
        item = _converter(kind.value_type, path)
        return {list}, lambda value: list(map(item, value))
    if types.is_integer(kind):
        lowest = -(2 ** (kind.bit_width - 1)) if types.is_signed_integer(kind) else 0
        return {int, Number}, partial(_integer, range(lowest, lowest + 2**kind.bit_width))
    if types.is_decimal(kind):
        return {int, Number, str}, _decimal
    if types.is_timestamp(kind):
        return {int, str}, partial(_timestamp, _DIGITS_OF_UNIT[kind.unit], kind.tz is not None)
    conversions: dict[pa.DataType, tuple[set[type], Converter]] = {
        pa.string(): ({str}, str.encode),
        pa.bool_(): ({bool}, bool),
        pa.float64(): ({int, float, Number}, _double),
        pa.binary(): ({str}, partial(base64.b64decode, validate=True)),
        pa.date32(): ({str}, date.fromisoformat),
    }
    if kind not in conversions:
        raise TableError(f"JSON cannot be read as {kind}; choose another type for {'.'.join(path) or 'the value'}")
    return conversions[kind]


def _struct(fields: dict[str, Converter], path: Path, value: dict[str, Any]) -> dict[str, Any]:
    if not value.keys() <= fields.keys():
        for name, item in value.items():
            if item is not None and name not in fields:
                raise Unfit(NO_COLUMN, (*path, name))
    return {name: fields[name](item) for name, item in value.items() if item is not None}


def _integer(allowed: range, value: int | Number) -> int:
    number = value if isinstance(value, int) else int(exact(value))
    if number not in allowed or (isinstance(value, Number) and not value.is_integer()):
        raise ValueError
    return number


def _double(value: float) -> float:
    if not _is_double(value):
        raise ValueError
    return float(value)


def _decimal(value: float | str) -> Decimal:
    if isinstance(value, str) and not (is_numeral(value) and len(value) < 100 and value.strip()[-1].isdigit()):
        raise ValueError
    return Decimal(value) if isinstance(value, str) else exact(value)


def _timestamp(digits: int, has_zone: bool, value: int | str) -> int:
    """Return the count of the column's unit since 1970, which a number is taken to be."""
    if isinstance(value, int):
        return value
    moment, decimals, _ = parse_iso(datetime, value)
    fraction = (decimals or f"{moment.microsecond:06}").rstrip("0")
    if len(fraction) > digits or (moment.tzinfo is not None) != has_zone:
        raise ValueError
    seconds = (moment - _EPOCH.replace(tzinfo=UTC if has_zone else None)) // timedelta(seconds=1)
    return int(seconds * 10**digits + int(fraction.ljust(digits, "0") or 0))
