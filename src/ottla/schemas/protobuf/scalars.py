"""Converts the values of fields that are not messages. JSON follows Protobuf's JSON mapping."""

from __future__ import annotations

import base64
import contextlib
import math
from decimal import Decimal, InvalidOperation
from typing import Any, Final

from google.protobuf.descriptor import EnumDescriptor, FieldDescriptor

from ottla.schemas.floats import FLOAT, json_float, shortest_float

_INTEGER_RANGES: Final = {
    FieldDescriptor.CPPTYPE_INT32: (-(1 << 31), (1 << 31) - 1),
    FieldDescriptor.CPPTYPE_ENUM: (-(1 << 31), (1 << 31) - 1),
    FieldDescriptor.CPPTYPE_UINT32: (0, (1 << 32) - 1),
    FieldDescriptor.CPPTYPE_INT64: (-(1 << 63), (1 << 63) - 1),
    FieldDescriptor.CPPTYPE_UINT64: (0, (1 << 64) - 1),
}


def is_repeated(field: Any) -> bool:
    """Return whether a `FieldDescriptor` is a list or a map. protobuf 7 replaced `label`."""
    return bool(field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED)


def read_scalar(field: FieldDescriptor, value: Any, as_json: bool) -> Any:
    """Convert what a message holds."""
    if field.enum_type is not None:
        if as_json and field.enum_type.full_name == "google.protobuf.NullValue":
            return None
        known = field.enum_type.values_by_number.get(value)
        return value if known is None else known.name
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


def write_scalar(field: FieldDescriptor, value: Any, from_json: bool) -> Any:
    """Return what a message should hold. Raises `ValueError` with a description of what was expected."""
    if field.enum_type is not None:
        return _enum(field.enum_type, value)
    if field.cpp_type in _INTEGER_RANGES:
        return _integer(value, *_INTEGER_RANGES[field.cpp_type], from_json)
    if field.type == FieldDescriptor.TYPE_BOOL:
        return _boolean(value, from_json)
    if field.type == FieldDescriptor.TYPE_BYTES:
        return _bytes(value, from_json)
    if field.type == FieldDescriptor.TYPE_STRING:
        return _string(value)
    return _float(value, field.type == FieldDescriptor.TYPE_FLOAT, from_json)


def _enum(enum: EnumDescriptor, value: Any) -> int:
    if isinstance(value, str) and value in enum.values_by_name:
        return int(enum.values_by_name[value].number)
    if value is None and enum.full_name == "google.protobuf.NullValue":
        return 0
    if isinstance(value, int) and not isinstance(value, bool):
        if value in enum.values_by_number:
            return value
        if not enum.is_closed:
            return _integer(value, *_INTEGER_RANGES[FieldDescriptor.CPPTYPE_ENUM], from_json=False)
    names = [each.name for each in enum.values]
    raise ValueError(f"one of {', '.join(names[:20])}{', ...' if len(names) > 20 else ''}")


def _integer(value: Any, lowest: int, highest: int, from_json: bool) -> int:
    if not isinstance(value, bool) and isinstance(value, int | float | str if from_json else int):
        with contextlib.suppress(InvalidOperation):
            number = Decimal(value)
            if lowest <= number <= highest and number == int(number):
                return int(number)
    raise ValueError(f"an integer from {lowest} to {highest}")


def _float(value: Any, is_single: bool, from_json: bool) -> float:
    if not isinstance(value, bool) and isinstance(value, int | float | str if from_json else int | float):
        with contextlib.suppress(ValueError, OverflowError):
            number = float(value)
            if is_single:
                FLOAT.pack(number)  # the library would turn an overflow into infinity
            if not math.isinf(number) or "inf" in str(value).lower():
                return number
    raise ValueError(f"a number that fits a {'float' if is_single else 'double'}")


def _boolean(value: Any, from_json: bool) -> bool:
    if isinstance(value, bool):
        return value
    if from_json and isinstance(value, str) and value.lower() in ("true", "false"):  # map keys are strings
        return value.lower() == "true"
    raise ValueError("true or false")


def _bytes(value: Any, from_json: bool) -> bytes:
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if from_json and isinstance(value, str):
        with contextlib.suppress(ValueError):
            standard = value.replace("-", "+").replace("_", "/")
            return base64.b64decode(standard + "=" * (-len(value) % 4), validate=True)
    raise ValueError("base64 text" if from_json else "bytes")


def _string(value: Any) -> str:
    if isinstance(value, str):
        with contextlib.suppress(UnicodeEncodeError):
            value.encode()
            return value
    raise ValueError("a string")
