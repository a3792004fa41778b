"""Reads Avro's binary encoding in time and memory that are proportional to the payload's size."""

from __future__ import annotations

import math
from collections.abc import Iterator
from struct import Struct
from typing import Any, Final

from ottla.schemas.avro.logical import from_stored, logical_type
from ottla.schemas.avro.mismatch import Mismatch
from ottla.schemas.avro.types import Collection, Enum, Fixed, Record, Type, Union
from ottla.schemas.limits import MAX_EXPANSION, MAX_VALUE_DEPTH

FLOATS: Final = {"float": Struct("<f"), "double": Struct("<d")}
_VALUES_PER_BYTE: Final = 4
_ENDS_EARLY: Final = "the data ends too early"


def decode(root: Type, payload: bytes, *, as_json: bool) -> Any:
    """Return the value that is all of `payload`. Raises `InvalidValue`."""
    decoder = _Decoder(bytes(payload), as_json)
    try:
        value = decoder.read(root, 0)
        if extra := len(payload) - decoder.position:
            raise Mismatch(f"{extra} of {len(payload)} bytes are left over after the value")
    except Mismatch as error:
        raise error.public() from None
    return value


class _Decoder:
    def __init__(self, data: bytes, as_json: bool) -> None:
        self.position = 0
        self._data = data
        self._as_json = as_json
        self._allowance = MAX_EXPANSION + _VALUES_PER_BYTE * len(data)  # nulls and records take no bytes

    def read(self, type_: Type, depth: int) -> Any:
        if isinstance(type_, Union):
            type_ = type_.branches[self._index(len(type_.branches), "union branch")]
        if isinstance(type_, Record):
            return self._record(type_, depth + 1)
        if isinstance(type_, Collection):
            return (self._array if type_.kind == "array" else self._map)(type_.element, depth + 1)
        value = self._scalar(type_)
        if type_.properties and (logical := logical_type(type_)):
            value = from_stored(type_, logical, value, as_json=self._as_json)
        return value.decode("latin-1") if self._as_json and isinstance(value, bytes) else value

    def _scalar(self, type_: Type) -> Any:
        kind = type_.kind
        if kind == "string":
            return self._string()
        if kind == "null":
            return None
        if kind in ("long", "int"):
            number = self._long()
            if kind == "int" and not -(2**31) <= number < 2**31:
                raise Mismatch(f"{number} is out of range for an int")
            return number
        if kind in FLOATS:
            (fraction,) = FLOATS[kind].unpack(self._take(FLOATS[kind].size))
            return _readable(fraction, kind) if self._as_json else fraction
        if kind == "boolean":
            (byte,) = self._take(1)
            if byte > 1:
                raise Mismatch(f"expected a boolean, got the byte {byte}")
            return byte == 1
        if isinstance(type_, Enum):
            return type_.symbols[self._index(len(type_.symbols), "enum symbol")]
        return self._take(type_.size if isinstance(type_, Fixed) else self._long())

    def _record(self, record: Record, depth: int) -> dict[str, Any]:
        self._admit(len(record.fields), depth)
        values = {}
        for name, field in record.fields.items():
            try:
                values[name] = self.read(field.type, depth)
            except Mismatch as error:
                raise error.inside(name) from None
        return values

    def _array(self, element: Type, depth: int) -> list[Any]:
        items: list[Any] = []
        for _ in self._entries(depth):
            try:
                items.append(self.read(element, depth))
            except Mismatch as error:
                raise error.inside(len(items)) from None
        return items

    def _map(self, element: Type, depth: int) -> dict[str, Any]:
        values = {}
        for _ in self._entries(depth):
            key = self._string()
            try:
                values[key] = self.read(element, depth)
            except Mismatch as error:
                raise error.inside(key) from None
        return values

    def _entries(self, depth: int) -> Iterator[int]:
        self._admit(0, depth)
        while count := self._long():
            if count < 0:
                self._long()  # the block's size in bytes
            self._admit(abs(count), depth)
            yield from range(abs(count))

    def _admit(self, values: int, depth: int) -> None:
        self._allowance -= values
        if self._allowance < 0:
            raise Mismatch(f"the data declares too many values for its {len(self._data)} bytes")
        if depth > MAX_VALUE_DEPTH:
            raise Mismatch(f"the value is nested more than {MAX_VALUE_DEPTH} levels deep")

    def _index(self, count: int, what: str) -> int:
        index = self._long()
        if not 0 <= index < count:
            raise Mismatch(f"there is no {what} {index}; the schema has {count}")
        return index

    def _string(self) -> str:
        try:
            return self._take(self._long()).decode()
        except UnicodeDecodeError:
            raise Mismatch("the string is not valid UTF-8") from None

    def _take(self, size: int) -> bytes:
        if size < 0:
            raise Mismatch(f"the length {size} is negative")
        start = self.position
        self.position += size
        if self.position > len(self._data):
            raise Mismatch(_ENDS_EARLY)
        return self._data[start : self.position]

    def _long(self) -> int:
        zigzag = shift = 0
        for byte in self._data[self.position : self.position + 10]:
            self.position += 1
            zigzag |= (byte & 0x7F) << shift
            if byte < 0x80 and zigzag < 2**64:
                return (zigzag >> 1) ^ -(zigzag & 1)
            shift += 7
        raise Mismatch(_ENDS_EARLY if shift < 70 else "a number has more than 64 bits")


def _readable(number: float, kind: str) -> float | str:
    """Return what JSON can hold. A float gets the fewest digits that identify it: 0.1, not 0.10000000149."""
    if not math.isfinite(number):
        return "NaN" if math.isnan(number) else "Infinity" if number > 0 else "-Infinity"
    if kind == "float" and abs(number) < 3.4e38:  # rounding up the largest would overflow
        pack = FLOATS[kind].pack
        for digits in range(6, 10):
            if pack(short := float(f"{number:.{digits}g}")) == pack(number):
                return short
    return number
