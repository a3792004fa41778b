"""Reads a record in time and memory that are proportional to its size. The avro library reads the single values."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from io import BytesIO
from typing import Any, Final

from avro.errors import InvalidAvroBinaryEncoding
from avro.io import BinaryDecoder

from ottla.schemas.avro.encoder import AvroEncoder
from ottla.schemas.avro.logical import logical_type, read_logical
from ottla.schemas.avro.scalars import Output, label
from ottla.schemas.avro.unions import RECORDS
from ottla.schemas.floats import json_float, shortest_float
from ottla.schemas.limits import MAX_EXPANSION, MAX_VALUE_DEPTH
from ottla.schemas.mismatch import Mismatch
from ottla.schemas.model import InvalidValue
from ottla.schemas.named import branch_record

_VALUES_PER_BYTE: Final = 4
_TRIALS_PER_BYTE: Final = 32
_PRIMITIVES: Final[dict[str, Callable[[BinaryDecoder], Any]]] = {
    "null": BinaryDecoder.read_null,
    "int": BinaryDecoder.read_int,
    "long": BinaryDecoder.read_long,
    "float": BinaryDecoder.read_float,
    "double": BinaryDecoder.read_double,
    "bytes": BinaryDecoder.read_bytes,
    "string": BinaryDecoder.read_utf8,
}


def decode(root: Any, payload: bytes, encoder: AvroEncoder, *, as_json: bool, names_records: bool = False) -> Any:
    """Return the value that is all of `payload`, so that `encoder` writes it back. Raises `InvalidValue`."""
    decoder = _Decoder(payload, encoder, as_json, names_records)
    try:
        value = decoder.value(root, 0, None)
        if extra := decoder.bytes_remaining():
            raise Mismatch(f"{extra} of {len(payload)} bytes are left over after the value")
    except Mismatch as error:
        raise error.public() from None
    return value


class _Decoder(BinaryDecoder):
    def __init__(self, payload: bytes, encoder: AvroEncoder, as_json: bool, names_records: bool) -> None:
        super().__init__(BytesIO(payload))
        self._encoder = encoder
        self._trials = Output()
        self._trials_left = _TRIALS_PER_BYTE * (MAX_EXPANSION + len(payload))
        self._as_json = as_json
        self._names_records = names_records
        self._allowance = MAX_EXPANSION + _VALUES_PER_BYTE * len(payload)  # nulls and records take no bytes

    def value(self, type_: Any, depth: int, step: str | int | None) -> Any:
        """Read the value that is at `step` in the enclosing one."""
        try:
            if type_.type == "union":
                branch = self._choice(type_.schemas, "union branch")
                return None if branch.type == "null" else self._marked(type_, branch, self.value(branch, depth, None))
            if type_.type in RECORDS:
                self._admit(len(type_.fields), depth)
                fields = {field.name: self.value(field.type, depth + 1, field.name) for field in type_.fields}
                return branch_record(label(type_), fields) if self._names_records else fields
            if type_.type == "array":
                return [self.value(type_.items, depth + 1, index) for index, _ in enumerate(self._entries(depth))]
            if type_.type == "map":
                keys = (self.read_utf8() for _ in self._entries(depth))
                return {key: self.value(type_.values, depth + 1, key) for key in keys}
            name = logical_type(type_)
            value = read_logical(type_, name, self, as_json=self._as_json) if name else None
            if value is None:
                value = self._scalar(type_)
            return _readable(value, type_.type) if self._as_json else value
        except Mismatch as error:
            raise error.inside(step) from None
        except UnicodeDecodeError:
            raise Mismatch("the string is not valid UTF-8").inside(step) from None
        except InvalidAvroBinaryEncoding as error:
            raise Mismatch(f"the data is truncated or corrupt: {error}").inside(step) from None

    def _marked(self, type_: Any, branch: Any, value: Any) -> Any:
        """Name a value's branch where the plain value would not select it."""
        union = self._encoder.union(type_)
        if not self._as_json:
            is_needed = branch.type in RECORDS and union.has_several_objects
            return branch_record(label(branch), value, options=union.record_names) if is_needed else value
        self._trials_left -= len(type_.schemas)
        with suppress(InvalidValue, RecursionError):  # past a limit, a needless name does no harm
            if self._trials_left > 0 and union.selects(self._trials, value, branch):
                return value
        return {label(branch): value}

    def _scalar(self, type_: Any) -> Any:
        if type_.type == "enum":
            return self._choice(type_.symbols, "enum symbol")
        if type_.type == "fixed":
            return self.read(type_.size)
        if type_.type == "boolean":
            if (byte := ord(self.read(1))) > 1:
                raise Mismatch(f"expected a boolean, got the byte {byte}")
            return byte == 1
        value = _PRIMITIVES[type_.type](self)
        if type_.type == "int" and not -(2**31) <= value < 2**31:
            raise Mismatch(f"{value} is out of range for an int")
        return value

    def _entries(self, depth: int) -> Iterator[int]:
        self._admit(0, depth)
        while count := self.read_long():
            if count < 0:
                self.skip_long()  # the block's size in bytes
            self._admit(abs(count), depth)
            yield from range(abs(count))

    def _admit(self, values: int, depth: int) -> None:
        self._allowance -= values
        if self._allowance < 0:
            raise Mismatch("the data declares too many values for its size")
        if depth >= MAX_VALUE_DEPTH:
            raise Mismatch(f"the value is nested more than {MAX_VALUE_DEPTH} levels deep")

    def _choice(self, options: list[Any], what: str) -> Any:
        index = self.read_long()
        if not 0 <= index < len(options):
            raise Mismatch(f"there is no {what} {index}; the schema has {len(options)}")
        return options[index]


def _readable(value: Any, kind: str) -> Any:
    if isinstance(value, float):
        return json_float(shortest_float(value) if kind == "float" else value)
    return value.decode("latin-1") if isinstance(value, bytes) else value
