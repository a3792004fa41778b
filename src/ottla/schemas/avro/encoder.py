"""Matches a value to an Avro type, naming the field at fault. The avro library checks and writes the single values."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from decimal import Decimal
from io import BytesIO
from typing import Any, Final

from avro.io import BinaryEncoder, DatumWriter
from avro.schema import Field, RecordSchema, Schema, UnionSchema, make_avsc_object

from ottla.schemas.avro.logical import logical_type, to_stored, write_moment
from ottla.schemas.floats import NOT_FINITE
from ottla.schemas.json_text import shortened, shown
from ottla.schemas.limits import MAX_EXPANSION, MAX_VALUE_BYTES, MAX_VALUE_DEPTH
from ottla.schemas.mismatch import Mismatch
from ottla.schemas.model import InvalidValue

_STRING: Final = make_avsc_object("string")
_WRITER: Final = DatumWriter()
_CONTAINERS: Final[dict[str, Any]] = {"record": Mapping, "error": Mapping, "map": Mapping, "array": (list, tuple)}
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
    dict: ("record", "error", "map"),
}


class Form(enum.Enum):
    """How a value is given."""

    PYTHON = enum.auto()
    JSON = enum.auto()
    DEFAULT = enum.auto()
    """A field's default: JSON without logical types or named union branches."""


class _WrongType(Mismatch):
    """The value is of another kind altogether, so this says little about a union's branch."""


def encode(root: Schema, value: Any, form: Form) -> bytes:
    """Return the encoding of `value`. Raises `InvalidValue`."""
    encoder = Encoder()
    try:
        encoder.write(root, value, form, 0)
    except Mismatch as error:
        raise error.public() from None
    return encoder.out.getvalue()


class Encoder:
    """Raises `Mismatch` for a value that does not fit, and `InvalidValue` past a limit, which ends all attempts."""

    def __init__(self) -> None:
        self.out = BytesIO()
        self._encoder = BinaryEncoder(self.out)
        self._allowance = MAX_EXPANSION
        # Without these, each level of nested unions of records would double the attempts.
        self._attempts: dict[tuple[int, int], tuple[Any, bytes | Mismatch]] = {}

    def write(self, type_: Any, value: Any, form: Form, depth: int) -> None:
        self._spend(form, 1)
        if type_.type == "union":
            self._union(type_, value, form, depth)
        elif type_.type not in _CONTAINERS:
            name = None if form is Form.DEFAULT else logical_type(type_)
            if not (name and write_moment(name, value, self._encoder)):
                self._scalar(type_, to_stored(type_, name, value) if name else value, form)
        elif not isinstance(value, _CONTAINERS[type_.type]):
            raise _expected(type_, value)
        elif depth >= MAX_VALUE_DEPTH:
            raise InvalidValue(f"the value is nested more than {MAX_VALUE_DEPTH} levels deep")
        elif type_.type in ("array", "map"):
            self._collection(type_, value, form, depth + 1)
        else:
            self._record(type_, value, form, depth + 1)

    def _spend(self, form: Form, values: int) -> None:
        """A default can use the defaults of other fields, and so grow exponentially."""
        if form is Form.DEFAULT:
            self._allowance -= values
            if self._allowance < 0 or self.out.tell() > MAX_VALUE_BYTES:
                raise InvalidValue(f"defaults expand to more than {MAX_EXPANSION} values or {MAX_VALUE_BYTES} bytes")

    def _scalar(self, type_: Any, value: Any, form: Form) -> None:
        if type_.type == "enum":
            self._spend(form, len(type_.symbols) // 200)
        try:
            stored = _native(type_.type, value, form)
            if isinstance(stored, bool) != (type_.type == "boolean") or not type_.validate(stored):
                raise _unfit(type_, stored)
            _WRITER.write_data(type_, stored, self._encoder)
        except UnicodeEncodeError:
            problem = "is not valid Unicode" if type_.type == "string" else "is not bytes: use characters up to U+00FF"
            raise Mismatch(f"{shown(value)} {problem}") from None
        except (OverflowError, ValueError):
            raise Mismatch(f"{shown(value)} is out of range for {type_.type}") from None

    def _record(self, record: RecordSchema, value: Mapping[Any, Any], form: Form, depth: int) -> None:
        if form is not Form.DEFAULT and (unknown := value.keys() - record.fields_dict.keys()):
            raise Mismatch(f"the record {shortened(record.name)} has no field {min(map(shown, unknown))}")
        for field in record.fields:
            try:
                if field.name in value:
                    self.write(field.type, value[field.name], form, depth)
                else:
                    self._omitted(field, form, depth)
            except Mismatch as error:
                raise error.inside(field.name) from None

    def _omitted(self, field: Field, form: Form, depth: int) -> None:
        if field.has_default:
            if form is not Form.DEFAULT:
                self._allowance += _DEFAULT_CREDIT
            self.write(field.type, field.default, Form.DEFAULT, depth)
        elif field.type.type == "union" and any(branch.type == "null" for branch in field.type.schemas):
            self.write(field.type, None, form, depth)
        else:
            raise Mismatch("the field is missing and has no default")

    def _collection(self, collection: Any, value: Any, form: Form, depth: int) -> None:
        is_map = collection.type == "map"
        if value:
            self._encoder.write_long(len(value))
        for step, item in value.items() if is_map else enumerate(value):
            if is_map and not isinstance(step, str):
                raise Mismatch(f"a map's keys must be strings, got {shown(step)}")
            try:
                if is_map:
                    self._scalar(_STRING, step, form)
                self.write(collection.values if is_map else collection.items, item, form, depth)
            except Mismatch as error:
                raise error.inside(step) from None
        self._encoder.write_long(0)

    def _union(self, union: UnionSchema, value: Any, form: Form, depth: int) -> None:
        key = id(union), id(value)
        if key in self._attempts:
            _, result = self._attempts[key]
            if isinstance(result, Mismatch):
                raise result
            self.out.write(result)
            self._spend(form, len(result))
            return
        candidates = _candidates(union, value, form)
        self._spend(form, len(union.schemas) // 8)
        remember = len(candidates) > 1 and isinstance(value, Mapping | list | tuple)
        start = self.out.tell()
        closest: Mismatch | None = None
        for index, content in candidates:
            try:
                self._encoder.write_long(index)
                self.write(union.schemas[index], content, form, depth)
            except Mismatch as error:
                self.out.truncate(self.out.seek(start))
                if not isinstance(error, _WrongType) and (closest is None or len(error.path) >= len(closest.path)):
                    closest = error
            else:
                if remember:
                    self.out.seek(start)
                    self._attempts[key] = value, self.out.read()  # keeping the value keeps its id unique
                return
        closest = closest or _expected(union, value)
        if remember:
            self._attempts[key] = value, closest
        raise closest


def _native(kind: str, value: Any, form: Form) -> Any:
    """Convert other spellings of a value to the type that the library takes."""
    if kind in ("bytes", "fixed") and isinstance(value, str) and form is not Form.PYTHON:
        return value.encode("latin-1")
    if kind in ("int", "long") and isinstance(value, float) and form is Form.JSON:
        return int(value) if value % 1 == 0 and abs(value) < 2**53 else value  # data frames export 3 as 3.0
    if kind in ("float", "double") and (type(value) in (int, Decimal) or value in NOT_FINITE.values()):
        return float(value)
    return bytes(value) if isinstance(value, bytearray) else value


def _candidates(union: UnionSchema, value: Any, form: Form) -> list[tuple[int, Any]]:
    """Return the indexes of the branches to try in turn, each with the value to write."""
    branches = list(enumerate(union.schemas))
    exact = _EXACT.get(type(value), ())
    if type(value) in (dict, list, type(None)):
        plain = [(index, value) for index, branch in branches if branch.type in exact]
    else:
        ranked = sorted((_conversion(branch, exact), index) for index, branch in branches if branch.type != "null")
        plain = [(index, value) for _, index in ranked]
    if form is Form.JSON and isinstance(value, dict) and len(value) == 1:
        return plain + _named(branches, *next(iter(value.items())))
    if form is Form.PYTHON and isinstance(value, tuple) and len(value) == 2:
        return _named(branches, *value) + plain
    return plain


def _conversion(branch: Schema, exact: tuple[str, ...]) -> int:
    """Rank a branch by how much it would change a value."""
    if "logicalType" in branch.props:
        return 1
    return 0 if branch.type in exact else 3 if branch.type == "float" else 2


def _named(branches: list[tuple[int, Schema]], name: Any, content: Any) -> list[tuple[int, Any]]:
    found = [index for index, branch in branches if _label(branch) == name]
    found = found or [index for index, branch in branches if branch.props.get("name", branch.type) == name]
    return [(index, content) for index in found]


def _label(type_: Any) -> str:
    return str(getattr(type_, "fullname", type_.type))


def _unfit(type_: Any, value: Any) -> Mismatch:
    if type_.type in ("int", "long") and type(value) is int:
        return Mismatch(f"{shown(value)} is out of range for {type_.type}")
    if type_.type == "enum" and isinstance(value, str):
        return Mismatch(
            f"expected one of {shortened(', '.join(map(shortened, type_.symbols[:20])))}, got {shown(value)}"
        )
    if type_.type == "fixed" and isinstance(value, bytes):
        return Mismatch(f"expected {type_.size} bytes, got {len(value)}")
    return _expected(type_, value)


def _expected(type_: Any, value: Any) -> Mismatch:
    options = type_.schemas[:20] if type_.type == "union" else [type_]
    names = " or ".join(logical_type(each) or _label(each) for each in options)
    return _WrongType(f"expected {shortened(names) or 'nothing'}, got {shown(value)}")
