"""JSON values as columns. Arrow's parser reads them in bulk, and Python reads those that it would refuse or round."""

import base64
import json
import re
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.json
from pyarrow import types

from ottla.common.schemas.iso_times import parse_iso
from ottla.common.schemas.json_text import Number, bounded_number, compact, exact, is_numeral, load_value, shown
from ottla.toolkit.tables.columns import JSON, NO_COLUMN, NUMERAL, ReadAs, array_of, replaced
from ottla.toolkit.tables.errors import Path, TableError, Unfit
from ottla.toolkit.tables.formats.json_types import (
    EXACT_INTEGERS,
    MAX_LEAVES,
    NOT_FINITE_NAMES,
    Inference,
    bounded,
    is_double,
)
from ottla.toolkit.tables.formats.readers import FormatReader
from ottla.toolkit.tables.strings import BOOLEANS, MISSING

_MAX_REVISIONS: Final = 5
"""After this many passes no payload is skipped. Skipped ones are not counted, so the majority could change for ever."""
_LONG_NUMERAL: Final = r"[0-9.]{17}|[0-9][eE]-[0-9]{3}"
"""Occurs in every number that a double may not hold, except for some integers."""
_FRACTION: Final = re.compile(rb"(?<![\d.])\d++(?:\.\d++(?:[eE][+-]?\d{1,5})?|[eE][+-]?\d{1,5})")
_EPOCH: Final = datetime(1970, 1, 1)
_DIGITS_OF_UNIT: Final = {"s": 0, "ms": 3, "us": 6, "ns": 9}

type Converter = Callable[[Any], Any]


def parse(payload: bytes) -> Any:
    """Parse one value, with the digits of its numbers. A blank line is null. Raises `ValueError`."""
    text = payload.decode("utf-8-sig")
    return load_value(text) if text.strip(" \t\r\n") else None


def outlines_of(payloads: list[bytes]) -> list[Any]:
    """Parse values quickly, for a caller that needs no exact numbers. Those that Python refuses are left out."""
    with suppress(ValueError, RecursionError):  # such as a blank line
        return list(json.loads(b"[" + b",".join(payloads) + b"]"))
    values = []
    for payload in payloads:
        with suppress(ValueError, RecursionError):
            values.append(parse(payload))
    return values


def python_value(text: str | None) -> Any:
    """Parse JSON text. A number that a float would round is a `Decimal`."""
    if text is None:
        return None
    return json.loads(text, parse_float=lambda digits: float(digits) if is_double(Number(digits)) else Decimal(digits))


class JsonReader(FormatReader):
    """Reads JSON, whose type is inferred from the values.

    Attributes:
        has_seen_text: Whether `learn` has met a payload that is not JSON.
    """

    def __init__(self, maps: frozenset[str] = frozenset()) -> None:
        self.has_seen_text = False
        self._inference = Inference(maps=maps)
        self._type = pa.null()
        self._skipped_for: list[pa.DataType] = []
        self._payloads = self._bytes = self._objects = self._revisions = 0

    def learn(self, payloads: list[bytes]) -> pa.DataType:
        may_skip = self._payloads and self._revisions < _MAX_REVISIONS
        if may_skip and _read_in_bulk(payloads, ReadAs(self._type)) is not None:
            self._skipped_for = self._skipped_for or [self._type]  # inference takes ten times as long
            return self._type
        values = []
        for payload in payloads:
            try:
                values.append(parse(payload))
            except ValueError:  # reported when the record is read
                self.has_seen_text = True
        self._inference.add(values)
        self._payloads += sum(value is not None for value in values)
        self._objects += sum(type(value) is dict for value in values)
        self._bytes += sum(map(len, payloads))
        # A stray number must not take away all columns. Large records may have more, since they fill them.
        kind = self._inference.type(only_objects=2 * self._objects > self._payloads)
        self._type = bounded(kind, max(MAX_LEAVES, self._bytes // max(1, self._payloads)))
        return self._type

    def take_revision(self) -> bool:
        """Integers may not fit a column that has since become a double, nor doubles one that has become a decimal."""
        earlier, self._skipped_for = self._skipped_for, []
        is_revised = any(kind != self._type for kind in earlier)
        self._revisions += is_revised
        return is_revised

    def read(self, payloads: list[bytes], target: ReadAs) -> pa.Array:
        array = _read_in_bulk(payloads, target)
        return array_of(convert_all(payloads, target), target.type) if array is None else array

    def problem_of(self, payload: bytes, target: ReadAs) -> str | None:
        try:
            convert_all([payload], target)
        except Unfit as error:
            return str(error)
        return None


def _read_in_bulk(payloads: list[bytes], target: ReadAs) -> pa.Array | None:
    """Return None unless Arrow reads each payload as exactly one unchanged value."""
    plain = replaced(target.type, {JSON: pa.null()})  # such fields are often always null
    if target.is_lenient or not _is_plain(plain):
        return None
    # Arrow cannot ignore further fields at the top level alone.
    further = "ignore" if target.is_partial and not any(types.is_nested(one.type) for one in plain) else "error"
    # A line break between braces is valid only between documents. So each payload gives at least one row, and the
    # count shows whether one gave more.
    text = b'{"v":' + b'}\n{"v":'.join(payloads) + b"}"
    try:
        column = pyarrow.json.read_json(
            pa.BufferReader(text),
            pyarrow.json.ReadOptions(use_threads=False, block_size=len(text) + 1),
            pyarrow.json.ParseOptions(explicit_schema=pa.schema({"v": plain}), unexpected_field_behavior=further),
        )["v"]
        array = column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()
        array.validate(full=True)
    except pa.ArrowInvalid:
        return None
    if len(array) != len(payloads) or _may_be_rounded(array, payloads):
        return None
    return array.cast(replaced(target.type, {JSON: pa.string()})).cast(target.type)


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
    if any((pc.max(pc.abs(column)).as_py() or 0) >= EXACT_INTEGERS for column in columns):
        return True
    texts = pa.array(payloads, pa.binary())
    suspects = b" ".join(texts.filter(pc.match_substring_regex(texts, _LONG_NUMERAL)).to_pylist())
    numerals = map(bytes.decode, _FRACTION.findall(suspects))
    return not all(repr(float(numeral)) == numeral or is_double(Number(numeral)) for numeral in numerals)


def convert_all(payloads: list[bytes], target: ReadAs) -> list[Any]:
    """Parse payloads into values for `array_of`. Raises `Unfit`."""
    convert = _converter(target, ())
    try:
        return [convert(parse(payload)) for payload in payloads]
    except (ValueError, RecursionError) as error:
        raise Unfit(error) from None


@lru_cache(maxsize=64)
def _converter(target: ReadAs, path: Path) -> Converter:
    accepted, convert = _conversion(target, path)
    name = "an object" if dict in accepted else "an array" if list in accepted else target.type

    is_given = path in target.given and target.type not in (pa.string(), pa.binary(), JSON)
    has_notation = is_given and target.notation.applies_to(target.type)
    # `array_of` checks the range of these types, but for whole rows.
    checks_range = target.is_lenient and (types.is_decimal(target.type) or types.is_timestamp(target.type))

    def checked(value: Any) -> Any:
        if value is None or (is_given and type(value) is str and value.strip(" ").lower() in MISSING):
            return None
        try:
            if type(value) in accepted:
                is_rewritten = has_notation and type(value) is str
                result = convert(target.notation.usual(value.strip(" "), target.type) if is_rewritten else value)
                if checks_range:
                    pa.scalar(result, target.type)
                return result
        except Unfit:
            raise
        except ValueError, OverflowError, KeyError:
            pass
        if target.is_lenient:
            return None
        raise Unfit(f"expected {name}, got {shown(value)}", path)

    return checked


def _conversion(target: ReadAs, path: Path) -> tuple[set[type], Converter]:
    """Return the Python types that a column accepts, and a function that raises `ValueError` if it would change one."""
    kind = target.type

    def inner(inner_kind: pa.DataType, *name: str) -> Converter:
        return _converter(target.inside(inner_kind), (*path, *name))

    if kind == JSON:
        return {dict, list, str, bool, int, float, Number}, compact
    if types.is_struct(kind):
        return {dict}, partial(_struct, {one.name: inner(one.type, one.name) for one in kind}, path, target.is_partial)
    if types.is_map(kind) and kind.key_type == pa.string():
        item = inner(kind.item_type)
        return {dict}, lambda value: {name: item(each) for name, each in value.items()}
    if types.is_list(kind):
        item = inner(kind.value_type)
        return {list}, lambda value: list(map(item, value))
    if path in target.given and kind == pa.string():
        return {str, bool, int, float, Number}, lambda value: (value if type(value) is str else compact(value)).encode()
    if path in target.given and kind == pa.bool_():
        return {bool, str}, lambda value: BOOLEANS[str(value).strip(" ").lower()]
    if path in target.given and (types.is_integer(kind) or kind == pa.float64()):
        convert = float if kind == pa.float64() else _conversion(ReadAs(kind), path)[1]
        return {int, float, Number, str}, lambda value: convert(_number(value) if type(value) is str else value)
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
        pa.float64(): ({int, float, Number, str}, _double),
        NUMERAL: ({int, Number}, lambda value: f"{exact(value):f}"),
        pa.null(): (set(), bool),
        pa.binary(): ({str}, partial(base64.b64decode, validate=True)),
        pa.date32(): ({str}, date.fromisoformat),
    }
    if kind not in conversions:
        raise TableError(f"JSON cannot be read as {kind}; choose another type for {'.'.join(path) or 'the value'}")
    return conversions[kind]


def _struct(fields: dict[str, Converter], path: Path, is_partial: bool, value: dict[str, Any]) -> dict[str, Any]:
    if not (is_partial or value.keys() <= fields.keys()):
        for name, item in value.items():
            if item is not None and name not in fields:
                raise Unfit(NO_COLUMN, (*path, name))
    return {name: fields[name](item) for name, item in value.items() if item is not None and name in fields}


def _number(text: str) -> float:
    if not is_numeral(text):
        raise ValueError
    return bounded_number(text) if any(map(str.isdigit, text)) else float(text)  # NaN or Infinity


def _integer(allowed: range, value: int | float) -> int:
    number = value if isinstance(value, int) else int(exact(value))
    if number not in allowed or (not isinstance(value, int) and not value.is_integer()):
        raise ValueError
    return number


def _double(value: float | str) -> float:
    if not (value in NOT_FINITE_NAMES if isinstance(value, str) else is_double(value)):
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
    moment, decimals = parse_iso(datetime, value)
    fraction = (decimals or f"{moment.microsecond:06}").rstrip("0")
    if len(fraction) > digits or (moment.tzinfo is not None) != has_zone:
        raise ValueError
    seconds = (moment - _EPOCH.replace(tzinfo=UTC if has_zone else None)) // timedelta(seconds=1)
    return int(seconds * 10**digits + int(fraction.ljust(digits, "0") or 0))
