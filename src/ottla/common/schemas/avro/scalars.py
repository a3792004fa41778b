"""Makes the functions that check and write Avro's single values."""

import enum
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

from ottla.common.inputs.doubts import Doubt
from ottla.common.inputs.wording import shortened
from ottla.common.schemas.avro.logical import converter, logical_type
from ottla.common.schemas.floats import DOUBLE, FLOAT, NOT_FINITE, loses_digits
from ottla.common.schemas.json_text import exact, shown
from ottla.common.schemas.limits import MAX_EXPANSION
from ottla.common.schemas.mismatch import Mismatch

_REAL: Final = (float, int, Decimal)


class ValueForm(enum.Enum):
    """How a value is given."""

    PYTHON = enum.auto()
    JSON = enum.auto()
    DEFAULT = enum.auto()
    """A field's default: JSON without logical types or named union branches."""


class Output(bytearray):
    """The bytes of one value, and the state of writing it.

    Attributes:
        allowance: The values that defaults may still add.
        choices: What each union made of each object or array. Without it, every level of nested unions of records
            would double the attempts.
        doubts: The warnings about parts that may not mean what is stored, by their kind.
    """

    allowance = MAX_EXPANSION
    choices: dict[tuple[int, int], Any] | None = None
    doubts: dict[str, str] | None = None


type Writer = Callable[[Output, Any, int], None]
"""Appends a value that is nested so many levels deep. Raises `Mismatch`, or `InvalidValue` past a limit."""


class WrongType(Mismatch):
    """The value is of another kind altogether, so this says little about a union's branch."""


def label(type_: Any) -> str:
    """Return the name by which a union's branch is selected."""
    return str(getattr(type_, "fullname", type_.type))


def expected(type_: Any, value: Any) -> WrongType:
    options = type_.schemas[:20] if type_.type == "union" else [type_]
    names = " or ".join(logical_type(each) or label(each) for each in options)
    return WrongType(f"expected {shortened(names) or 'nothing'}, got {shown(value)}")


def write_long(out: bytearray, value: int) -> None:
    value = (value << 1) ^ (value >> 63)
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)


def long_bytes(value: int) -> bytes:
    write_long(out := bytearray(), value)
    return bytes(out)


def scalar_writer(type_: Any, form: ValueForm) -> Writer:
    """Return the writer of a type that is neither a union nor holds other values."""
    write = _MAKERS[type_.type](type_, form)
    name = None if form is ValueForm.DEFAULT else logical_type(type_)
    if name is None:
        return write
    convert = converter(type_, name, from_json=form is ValueForm.JSON)

    def write_logical(out: Output, value: Any, depth: int) -> None:
        try:
            value = convert(value)
        except Doubt as doubt:
            value, out.doubts = doubt.value, {doubt.kind: str(doubt), **(out.doubts or {})}
        write(out, value, depth)

    return write_logical


def _null(type_: Any, form: ValueForm) -> Writer:
    def write(out: Output, value: Any, depth: int) -> None:
        if value is not None:
            raise expected(type_, value)

    return write


def _boolean(type_: Any, form: ValueForm) -> Writer:
    def write(out: Output, value: Any, depth: int) -> None:
        if type(value) is not bool:
            raise expected(type_, value)
        out.append(value)

    return write


def _integer(type_: Any, form: ValueForm) -> Writer:
    highest = 2**31 - 1 if type_.type == "int" else 2**63 - 1
    lowest = ~highest

    def converted(value: Any) -> int:
        if isinstance(value, int) and not isinstance(value, bool):
            return int(value)
        if form is ValueForm.JSON and isinstance(value, float) and value.is_integer() and abs(value) < 2**53:
            return int(exact(value))  # data frames export 3 as 3.0, and have rounded what is larger
        raise expected(type_, value)

    def write(out: Output, value: Any, depth: int) -> None:
        if type(value) is not int:
            value = converted(value)
        if 0 <= value < 0x40:
            out.append(value << 1)
        elif lowest <= value <= highest:
            write_long(out, value)
        else:
            raise Mismatch(f"{shown(value)} is out of range for {type_.type}")

    return write


def _floating(type_: Any, form: ValueForm) -> Writer:
    layout = FLOAT if type_.type == "float" else DOUBLE
    pack = layout.pack

    def write(out: Output, value: Any, depth: int) -> None:
        if type(value) is bool or not (isinstance(value, _REAL) or value in NOT_FINITE.values()):
            raise expected(type_, value)
        try:
            out += pack(float(value))
        except OverflowError, ValueError:
            raise Mismatch(f"{shown(value)} is out of range for {type_.type}") from None
        if type(value) is int and form is ValueForm.PYTHON and loses_digits(value, layout):
            raise Mismatch(f"a {type_.type} cannot hold all digits of {shown(value)}; pass a float to round it")

    return write


def _string(type_: Any, form: ValueForm) -> Writer:
    def write(out: Output, value: Any, depth: int) -> None:
        if not isinstance(value, str):
            raise expected(type_, value)
        try:
            data = value.encode()
        except UnicodeEncodeError:
            raise Mismatch(f"{shown(value)} is not valid Unicode") from None
        if (size := len(data)) < 0x40:
            out.append(size << 1)
        else:
            write_long(out, size)
        out += data

    return write


def _bytes(type_: Any, form: ValueForm) -> Writer:
    size = type_.size if type_.type == "fixed" else None

    def write(out: Output, value: Any, depth: int) -> None:
        if isinstance(value, str) and form is not ValueForm.PYTHON:
            try:
                value = value.encode("latin-1")
            except UnicodeEncodeError:
                raise Mismatch(f"{shown(value)} is not bytes: use characters up to U+00FF") from None
        elif not isinstance(value, bytes | bytearray):
            raise expected(type_, value)
        if size is None:
            write_long(out, len(value))
        elif len(value) != size:
            raise Mismatch(f"expected {size} bytes, got {len(value)}")
        out += value

    return write


def _enum(type_: Any, form: ValueForm) -> Writer:
    indexes = {symbol: long_bytes(index) for index, symbol in enumerate(type_.symbols)}

    def write(out: Output, value: Any, depth: int) -> None:
        if not isinstance(value, str):
            raise expected(type_, value)
        if value not in indexes:
            listed = shortened(", ".join(map(shortened, type_.symbols[:20])))
            raise Mismatch(f"expected one of {listed}, got {shown(value)}")
        out += indexes[value]

    return write


_MAKERS: Final[dict[str, Callable[[Any, ValueForm], Writer]]] = {
    "null": _null,
    "boolean": _boolean,
    **dict.fromkeys(("int", "long"), _integer),
    **dict.fromkeys(("float", "double"), _floating),
    "string": _string,
    **dict.fromkeys(("bytes", "fixed"), _bytes),
    "enum": _enum,
}
