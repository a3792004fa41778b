"""Checks a value against an Avro type and writes its binary encoding."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final

from ottla.schemas.avro.decoder import FLOATS
from ottla.schemas.avro.logical import logical_type, to_stored
from ottla.schemas.avro.mismatch import Mismatch
from ottla.schemas.avro.types import NO_DEFAULT, Collection, Enum, Field, Fixed, Named, Record, Type, Union
from ottla.schemas.json_text import shortened, shown
from ottla.schemas.limits import MAX_EXPANSION, MAX_VALUE_BYTES, MAX_VALUE_DEPTH
from ottla.schemas.model import InvalidValue

_BITS: Final = {"int": 31, "long": 63}
_NOT_FINITE: Final = ("NaN", "Infinity", "-Infinity")
_DEFAULT_CREDIT: Final = 8  # a large value may omit many fields with small defaults
# The branches of a union that hold a value without converting it. They are tried first.
_EXACT: Final[dict[type, tuple[str, ...]]] = {
    type(None): ("null",),
    bool: ("boolean",),
    int: ("int", "long"),
    float: ("double",),
    str: ("string", "enum"),
    bytes: ("bytes", "fixed"),
    list: ("array",),
    dict: ("record", "map"),
}


class Form(enum.Enum):
    """How a value is given."""

    PYTHON = enum.auto()
    JSON = enum.auto()
    DEFAULT = enum.auto()
    """A field's default: JSON without logical types or named union branches."""


class _WrongType(Mismatch):
    """The value is of another kind altogether, so this says little about a union's branch."""


def encode(root: Type, value: Any, form: Form) -> bytes:
    """Return the encoding of `value`. Raises `InvalidValue`."""
    encoder = Encoder()
    try:
        encoder.write(root, value, form, 0)
    except Mismatch as error:
        raise error.public() from None
    return bytes(encoder.out)


class Encoder:
    """Raises `Mismatch` for a value that does not fit, and `InvalidValue` past a limit, which ends all attempts."""

    def __init__(self) -> None:
        self.out = bytearray()
        self._allowance = MAX_EXPANSION
        # Without these, each level of nested unions of records would double the attempts.
        self._attempts: dict[tuple[Union, int], tuple[Any, bytes | Mismatch]] = {}

    def write(self, type_: Type, value: Any, form: Form, depth: int) -> None:
        self._spend(form, 1)
        if isinstance(type_, Union):
            self._union(type_, value, form, depth)
        elif not isinstance(type_, Record | Collection):
            if type_.properties and form is not Form.DEFAULT and (logical := logical_type(type_)):
                value = to_stored(type_, logical, value)
            self._scalar(type_, value, form)
        elif not _is_container(value, type_.kind):
            raise _expected(type_, value)
        elif depth >= MAX_VALUE_DEPTH:
            raise InvalidValue(f"the value is nested more than {MAX_VALUE_DEPTH} levels deep")
        elif isinstance(type_, Record):
            self._record(type_, value, form, depth + 1)
        else:
            self._collection(type_, value, form, depth + 1)

    def _spend(self, form: Form, values: int) -> None:
        """A default can use the defaults of other fields, and so grow exponentially."""
        if form is Form.DEFAULT:
            self._allowance -= values
            if self._allowance < 0 or len(self.out) > MAX_VALUE_BYTES:
                raise InvalidValue(f"defaults expand to more than {MAX_EXPANSION} values or {MAX_VALUE_BYTES} bytes")

    def _scalar(self, type_: Type, value: Any, form: Form) -> None:
        kind = type_.kind
        if form is Form.JSON and kind in _BITS and isinstance(value, float) and value % 1 == 0 and abs(value) < 2**53:
            value = int(value)  # data frames export 3 as 3.0
        if kind == "string" and isinstance(value, str):
            self._string(value)
        elif kind == "null" and value is None:
            pass
        elif isinstance(value, bool):
            if kind != "boolean":
                raise _expected(type_, value)
            self.out.append(value)
        elif kind in _BITS and isinstance(value, int):
            if not -(1 << _BITS[kind]) <= value < 1 << _BITS[kind]:
                raise Mismatch(f"{shown(value)} is out of range for {kind}")
            self._long(value)
        elif kind in FLOATS and (isinstance(value, int | float | Decimal) or value in _NOT_FINITE):
            try:
                self.out += FLOATS[kind].pack(float(value))
            except (OverflowError, ValueError):
                raise Mismatch(f"{shown(value)} is out of range for {kind}") from None
        elif isinstance(type_, Enum) and isinstance(value, str):
            if value not in type_.indexes:
                symbols = ", ".join(map(shortened, type_.symbols[:20]))
                raise Mismatch(f"expected one of {shortened(symbols)}, got {shown(value)}")
            self._long(type_.indexes[value])
        elif kind in ("bytes", "fixed"):
            self._bytes(type_, value, form)
        else:
            raise _expected(type_, value)

    def _bytes(self, type_: Type, value: Any, form: Form) -> None:
        if isinstance(value, str) and form is not Form.PYTHON:
            try:
                value = value.encode("latin-1")
            except UnicodeEncodeError:
                raise Mismatch(f"bytes are written as characters up to U+00FF, got {shown(value)}") from None
        if not isinstance(value, bytes | bytearray):
            raise _expected(type_, value)
        if not isinstance(type_, Fixed):
            self._long(len(value))
        elif len(value) != type_.size:
            raise Mismatch(f"expected {type_.size} bytes, got {len(value)}")
        self.out += value

    def _record(self, record: Record, value: Mapping[Any, Any], form: Form, depth: int) -> None:
        if form is not Form.DEFAULT:
            for key in value:
                if key not in record.fields:
                    raise Mismatch(f"the record {shortened(record.name)} has no field {shown(key)}")
        for name, field in record.fields.items():
            try:
                if name in value:
                    self.write(field.type, value[name], form, depth)
                else:
                    self._omitted(field, form, depth)
            except Mismatch as error:
                raise error.inside(name) from None

    def _omitted(self, field: Field, form: Form, depth: int) -> None:
        if field.default is not NO_DEFAULT:
            if form is not Form.DEFAULT:
                self._allowance += _DEFAULT_CREDIT
            self.write(field.type, field.default, Form.DEFAULT, depth)
        elif isinstance(field.type, Union) and any(branch.kind == "null" for branch in field.type.branches):
            self.write(field.type, None, form, depth)
        else:
            raise Mismatch("the field is missing and has no default")

    def _collection(self, collection: Collection, value: Any, form: Form, depth: int) -> None:
        is_map = collection.kind == "map"
        if value:
            self._long(len(value))
        for step, item in value.items() if is_map else enumerate(value):
            if is_map:
                if not isinstance(step, str):
                    raise Mismatch(f"a map's keys must be strings, got {shown(step)}")
                self._string(step)
            try:
                self.write(collection.element, item, form, depth)
            except Mismatch as error:
                raise error.inside(step) from None
        self.out.append(0)

    def _union(self, union: Union, value: Any, form: Form, depth: int) -> None:
        key = union, id(value)
        if key in self._attempts:
            _, result = self._attempts[key]
            if isinstance(result, Mismatch):
                raise result
            self.out += result
            self._spend(form, len(result))
            return
        candidates = _candidates(union, value, form)
        self._spend(form, len(union.branches) // 8)
        remember = len(candidates) > 1 and isinstance(value, Mapping | list | tuple)
        start = len(self.out)
        closest: Mismatch | None = None
        for index, content in candidates:
            try:
                self._long(index)
                self.write(union.branches[index], content, form, depth)
            except Mismatch as error:
                del self.out[start:]
                if not isinstance(error, _WrongType) and (closest is None or len(error.path) >= len(closest.path)):
                    closest = error
            else:
                if remember:
                    self._attempts[key] = value, bytes(self.out[start:])  # keeping the value keeps its id unique
                return
        closest = closest or _expected(union, value)
        if remember:
            self._attempts[key] = value, closest
        raise closest

    def _string(self, text: str) -> None:
        try:
            data = text.encode()
        except UnicodeEncodeError:
            raise Mismatch(f"{shown(text)} is not valid Unicode") from None
        self._long(len(data))
        self.out += data

    def _long(self, number: int) -> None:
        zigzag = (number << 1) ^ (number >> 63)
        while zigzag > 0x7F:
            self.out.append(zigzag & 0x7F | 0x80)
            zigzag >>= 7
        self.out.append(zigzag)


def _is_container(value: Any, kind: str) -> bool:
    return isinstance(value, list | tuple) if kind == "array" else isinstance(value, Mapping)


def _candidates(union: Union, value: Any, form: Form) -> list[tuple[int, Any]]:
    """Return the indexes of the branches to try in turn, each with the value to write."""
    branches = list(enumerate(union.branches))
    exact = _EXACT.get(type(value), ())
    if type(value) in (dict, list, type(None)):
        plain = [(index, value) for index, branch in branches if branch.kind in exact]
    else:
        ranked = sorted((_conversion(branch, exact), index) for index, branch in branches if branch.kind != "null")
        plain = [(index, value) for _, index in ranked]
    if form is Form.JSON and isinstance(value, dict) and len(value) == 1:
        return plain + _named(branches, *next(iter(value.items())))
    if form is Form.PYTHON and isinstance(value, tuple) and len(value) == 2:
        return _named(branches, *value) + plain
    return plain


def _conversion(branch: Type, exact: tuple[str, ...]) -> int:
    """Rank a branch by how much it would change a value."""
    if "logicalType" in branch.properties:
        return 1
    return 0 if branch.kind in exact else 3 if branch.kind == "float" else 2


def _named(branches: list[tuple[int, Type]], name: Any, content: Any) -> list[tuple[int, Any]]:
    found = [index for index, branch in branches if branch.label == name]
    found = found or [index for index, branch in branches if isinstance(branch, Named) and branch.name == name]
    return [(index, content) for index in found]


def _expected(type_: Type, value: Any) -> Mismatch:
    options = type_.branches[:20] if isinstance(type_, Union) else [type_]
    names = " or ".join(logical_type(each) or each.label for each in options)
    return _WrongType(f"expected {shortened(names) or 'nothing'}, got {shown(value)}")
