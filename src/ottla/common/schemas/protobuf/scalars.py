"""Converts the values of fields that are not messages. JSON follows Protobuf's JSON mapping."""

import base64
import contextlib
import math
import re
import reprlib
import sys
from collections.abc import Callable
from decimal import Decimal, InvalidOperation
from functools import partial
from typing import Any, Final

from google.protobuf.descriptor import EnumDescriptor, FieldDescriptor

from ottla.common.schemas.floats import DOUBLE, FLOAT, json_float, loses_digits, shortest_float
from ottla.common.schemas.json_text import exact, is_numeral, shown
from ottla.common.schemas.mismatch import Mismatch

_INTEGER_RANGES: Final = {
    FieldDescriptor.CPPTYPE_INT32: (-(1 << 31), (1 << 31) - 1),
    FieldDescriptor.CPPTYPE_ENUM: (-(1 << 31), (1 << 31) - 1),
    FieldDescriptor.CPPTYPE_UINT32: (0, (1 << 32) - 1),
    FieldDescriptor.CPPTYPE_INT64: (-(1 << 63), (1 << 63) - 1),
    FieldDescriptor.CPPTYPE_UINT64: (0, (1 << 64) - 1),
}


def read_scalar(field: FieldDescriptor, value: Any, as_json: bool) -> Any:
    """Convert what a message holds."""
    if field.enum_type is not None:
        if as_json and field.enum_type.full_name == "google.protobuf.NullValue":
            return None
        known = field.enum_type.values_by_number.get(value)
        return value if known is None else sys.intern(known.name)
    if field.type == FieldDescriptor.TYPE_FLOAT:
        value = shortest_float(value)
    if field.type == FieldDescriptor.TYPE_STRING and isinstance(value, bytes):  # proto2 does not validate strings
        raise ValueError(f"the string {field.full_name} is not valid UTF-8")
    if not as_json:
        return value
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, float):
        return json_float(value)
    if field.cpp_type in (FieldDescriptor.CPPTYPE_INT64, FieldDescriptor.CPPTYPE_UINT64):
        return str(value)
    return value


def scalar_converter(field: FieldDescriptor, from_json: bool) -> Callable[[Any, int], Any]:
    """Return a function from a value, and its depth, to what a message should hold. It raises `Mismatch`."""
    check = _checker(field, from_json)

    def convert(value: Any, depth: int) -> Any:
        try:
            return check(value)
        except ValueError as expected:
            raise unexpected(expected, value) from None

    return convert


def unexpected(expected: object, value: Any) -> Mismatch:
    huge = isinstance(value, int) and value.bit_length() > 1000  # Python refuses to print thousands of digits
    return Mismatch(
        f"expected {expected}, got {shown(value) if huge or isinstance(value, float) else reprlib.repr(value)}"
    )


def _checker(field: FieldDescriptor, from_json: bool) -> Callable[[Any], Any]:
    """Return a function that raises `ValueError` with a description of what was expected."""
    if field.enum_type is not None:
        return partial(_enum, field.enum_type)
    if field.cpp_type in _INTEGER_RANGES:
        return partial(_integer, *_INTEGER_RANGES[field.cpp_type], from_json)
    if field.type == FieldDescriptor.TYPE_BOOL:
        return partial(_boolean, from_json)
    if field.type == FieldDescriptor.TYPE_BYTES:
        return partial(_bytes, from_json)
    if field.type == FieldDescriptor.TYPE_STRING:
        return _string
    return partial(_float, field.type == FieldDescriptor.TYPE_FLOAT, from_json)


def _enum(enum: EnumDescriptor, value: Any) -> int:
    if isinstance(value, str) and value in enum.values_by_name:
        return int(enum.values_by_name[value].number)
    if isinstance(value, str) and re.fullmatch(r"-?[0-9]{1,10}", value):  # as the library's JSON parser takes it
        value = int(value)
    if value is None and enum.full_name == "google.protobuf.NullValue":
        return 0
    if isinstance(value, int) and not isinstance(value, bool):
        if value in enum.values_by_number:
            return value
        if not enum.is_closed:
            return _integer(*_INTEGER_RANGES[FieldDescriptor.CPPTYPE_ENUM], False, value)
    names = [each.name for each in enum.values]
    raise ValueError(f"one of {', '.join(names[:20])}{', ...' if len(names) > 20 else ''}")


def _is_number(value: Any, from_json: bool) -> bool:
    if isinstance(value, str):
        return from_json and is_numeral(value)
    return isinstance(value, int | float) and not isinstance(value, bool)


def _integer(lowest: int, highest: int, from_json: bool, value: Any) -> int:
    if type(value) is int and lowest <= value <= highest:
        return value
    if _is_number(value, from_json) and (from_json or isinstance(value, int)):
        with contextlib.suppress(InvalidOperation):
            number = Decimal(value) if isinstance(value, str) else exact(value)
            if lowest <= number <= highest and number == int(number):
                return int(number)
    raise ValueError(f"an integer from {lowest} to {highest}")


def _float(is_single: bool, from_json: bool, value: Any) -> float:
    if isinstance(value, float) and abs(value) < 1e38:
        return float(value)
    if _is_number(value, from_json):
        with contextlib.suppress(ValueError, OverflowError):
            number = float(value)
            if is_single:
                FLOAT.pack(number)  # the library would turn an overflow into infinity
            if type(value) is int and not from_json and loses_digits(value, FLOAT if is_single else DOUBLE):
                raise OverflowError
            if not math.isinf(number) or "inf" in str(value).lower():
                return number
    raise ValueError(f"a number that fits a {'float' if is_single else 'double'}")


def _boolean(from_json: bool, value: Any) -> bool:
    if isinstance(value, bool):
        return value
    if from_json and isinstance(value, str) and value.lower() in ("true", "false"):  # map keys are strings
        return value.lower() == "true"
    raise ValueError("true or false")


def _bytes(from_json: bool, value: Any) -> bytes:
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if from_json and isinstance(value, str):
        with contextlib.suppress(ValueError):
            standard = value.replace("-", "+").replace("_", "/")
            return base64.b64decode(standard + "=" * (-len(value) % 4), validate=True)
    raise ValueError("base64 text" if from_json else "bytes")


def _string(value: Any) -> str:
    if isinstance(value, str):
        if value.isascii():
            return value
        with contextlib.suppress(UnicodeEncodeError):
            value.encode()
            return value
    raise ValueError("a string")
