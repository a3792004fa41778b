"""Avro's logical types, as Python's types and as readable text.

The avro library converts dates and times. It has no local timestamps, and ignores the scale when it writes a decimal.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC, date, datetime, time
from decimal import Decimal, InvalidOperation
from typing import Any, Final, NamedTuple
from uuid import UUID

from avro.io import BinaryDecoder, BinaryEncoder

from ottla.schemas.json_text import shown
from ottla.schemas.mismatch import Mismatch


class _Moment(NamedTuple):
    stored_as: str
    kind: type[date | time]
    read: Callable[[BinaryDecoder], Any]
    write: Callable[[BinaryEncoder, Any], None]


_MILLIS: Final = BinaryDecoder.read_timestamp_millis_from_long, BinaryEncoder.write_timestamp_millis_long
_MICROS: Final = BinaryDecoder.read_timestamp_micros_from_long, BinaryEncoder.write_timestamp_micros_long
_MOMENTS: Final = {
    "date": _Moment("int", date, BinaryDecoder.read_date_from_int, BinaryEncoder.write_date_int),
    "time-millis": _Moment("int", time, BinaryDecoder.read_time_millis_from_int, BinaryEncoder.write_time_millis_int),
    "time-micros": _Moment(
        "long", time, BinaryDecoder.read_time_micros_from_long, BinaryEncoder.write_time_micros_long
    ),
    **dict.fromkeys(("timestamp-millis", "local-timestamp-millis"), _Moment("long", datetime, *_MILLIS)),
    **dict.fromkeys(("timestamp-micros", "local-timestamp-micros"), _Moment("long", datetime, *_MICROS)),
}
_MAX_PRECISION: Final = 1000  # PostgreSQL's; converting longer numbers takes quadratic time
_MAX_DECIMAL_BYTES: Final = 512
_BINARY: Final = re.compile(r"[\x00-\x08\x0e-\x1f\x7f-\x9f\xa1-\xff]")


def logical_type(type_: Any) -> str | None:
    """Return the type's logical type. Unknown and invalid ones are ignored, as the specification demands."""
    name = type_.props.get("logicalType")
    if not isinstance(name, str):
        return None
    if name == "decimal" and type_.type in ("bytes", "fixed"):
        precision, scale = type_.props.get("precision"), type_.props.get("scale", 0)
        is_valid = type(precision) is type(scale) is int and 0 <= scale <= precision and 0 < precision <= _MAX_PRECISION
    elif name == "uuid":
        is_valid = type_.type == "string" or type_.props.get("size") == 16
    else:
        is_valid = name in _MOMENTS and _MOMENTS[name].stored_as == type_.type
    return name if is_valid else None


def read_logical(type_: Any, name: str, decoder: BinaryDecoder, *, as_json: bool) -> Any:
    """Read a Python value or its text. If Python's types cannot hold it, read nothing and return None."""
    start = decoder.reader.tell()
    try:
        if name in _MOMENTS:
            return _moment(name, _MOMENTS[name].read(decoder), as_json)
        stored = decoder.read(type_.size) if type_.type == "fixed" else decoder.read_bytes()
        if type_.type == "string":
            return stored.decode() if as_json else UUID(stored.decode())
        if name == "uuid":
            return str(UUID(bytes=stored)) if as_json else UUID(bytes=stored)
        if len(stored) <= _MAX_DECIMAL_BYTES:
            number = Decimal(f"{int.from_bytes(stored, signed=True)}E-{type_.props.get('scale', 0)}")
            return f"{number:f}" if as_json else number
    except (ValueError, OverflowError):
        pass
    decoder.reader.seek(start)
    return None


def _moment(name: str, value: Any, as_json: bool) -> Any:
    if isinstance(value, datetime):
        value = value.replace(tzinfo=None if name.startswith("local") else UTC)
    if not as_json or name == "date":
        return value.isoformat() if as_json else value
    return value.isoformat(timespec="milliseconds" if "millis" in name else "microseconds").replace("+00:00", "Z")


def write_moment(name: str, value: Any, encoder: BinaryEncoder) -> bool:
    """Write a date or time, or its text. Return whether `value` was one, of the kind that `name` needs."""
    if name not in _MOMENTS:
        return False
    _, kind, _, write = _MOMENTS[name]
    try:
        moment = kind.fromisoformat(value) if isinstance(value, str) else value
        if not isinstance(moment, kind) or isinstance(moment, datetime) != (kind is datetime):
            return False
        if isinstance(moment, time) and moment.tzinfo is not None:
            return False
        if isinstance(moment, datetime) and name.startswith("local"):
            moment = moment.replace(tzinfo=UTC)
        if isinstance(moment, datetime) and moment.utcoffset() is None:
            raise Mismatch(f"the timestamp {moment.isoformat()} needs a time zone, such as Z or +01:00")
        write(encoder, moment)
    except (ValueError, OverflowError):
        raise Mismatch(f"expected a {name} in ISO 8601 format, got {shown(value)}") from None
    return True


def to_stored(type_: Any, name: str, value: Any) -> Any:
    """Convert a decimal or a UUID. Any other value is returned as it is, to be checked against the underlying type."""
    return (
        _stored_decimal(type_, value) if name == "decimal" else _stored_uuid(type_, value) if name == "uuid" else value
    )


def _stored_uuid(type_: Any, value: Any) -> Any:
    if type_.type == "string":
        return str(value) if isinstance(value, UUID) else value
    if isinstance(value, str) and len(value) != type_.size:
        try:
            value = UUID(value)
        except ValueError:
            raise Mismatch(f"expected a UUID, got {shown(value)}") from None
    return value.bytes if isinstance(value, UUID) else value


def _stored_decimal(type_: Any, value: Any) -> Any:
    if isinstance(value, bool) or not isinstance(value, Decimal | int | float | str):
        return value
    if isinstance(value, str) and _BINARY.search(value):
        return value  # Avro's JSON encoding has the stored bytes
    try:
        sign, digits, exponent = Decimal(repr(value) if isinstance(value, float) else value).as_tuple()
    except InvalidOperation:
        raise Mismatch(f"expected a decimal number, got {shown(value)}") from None
    if not isinstance(exponent, int):
        raise Mismatch(f"expected a finite number, got {shown(value)}")
    precision, scale = type_.props["precision"], type_.props.get("scale", 0)
    # Decimal's arithmetic would round to the precision of the caller's context.
    significant = "".join(map(str, digits)).rstrip("0")
    zeros = exponent + scale + len(digits) - len(significant)
    if significant and (zeros < 0 or len(significant) + zeros > precision):
        raise Mismatch(f"{shown(value)} does not fit a decimal of precision {precision} and scale {scale}")
    unscaled = int("-" * sign + significant + "0" * zeros) if significant else 0
    needed = (~unscaled if sign and unscaled else unscaled).bit_length() // 8 + 1
    size = type_.size if type_.type == "fixed" else needed
    if not needed <= size <= _MAX_DECIMAL_BYTES:
        raise Mismatch(f"{shown(value)} cannot be stored in {size} bytes")
    return unscaled.to_bytes(size, signed=True)
