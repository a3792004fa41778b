"""Avro's logical types: conversions between stored values, Python's types and readable text."""

from __future__ import annotations

import re
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal, InvalidOperation
from typing import Any, Final
from uuid import UUID

from ottla.schemas.avro.mismatch import Mismatch
from ottla.schemas.avro.types import Fixed, Type
from ottla.schemas.json_text import shown

_STORED_AS: Final = {
    "decimal": ("bytes", "fixed"),
    "uuid": ("string", "fixed"),
    "date": ("int",),
    "time-millis": ("int",),
    "time-micros": ("long",),
    "timestamp-millis": ("long",),
    "timestamp-micros": ("long",),
    "local-timestamp-millis": ("long",),
    "local-timestamp-micros": ("long",),
}
_MAX_PRECISION: Final = 1000  # PostgreSQL's; converting longer numbers takes quadratic time
_MAX_DECIMAL_BYTES: Final = 512
_EPOCH: Final = datetime(1970, 1, 1)
_UTC_EPOCH: Final = _EPOCH.replace(tzinfo=UTC)
_BINARY: Final = re.compile(r"[\x00-\x08\x0e-\x1f\x7f-\x9f\xa1-\xff]")


def logical_type(type_: Type) -> str | None:
    """Return the type's logical type. Unknown and invalid ones are ignored, as the specification demands."""
    name = type_.properties.get("logicalType")
    if not isinstance(name, str) or type_.kind not in _STORED_AS.get(name, ()):
        return None
    if name == "decimal":
        precision, scale = type_.properties.get("precision"), type_.properties.get("scale", 0)
        if not (type(precision) is type(scale) is int and 0 <= scale <= precision and 0 < precision <= _MAX_PRECISION):
            return None
    if name == "uuid" and isinstance(type_, Fixed) and type_.size != 16:
        return None
    return name


def from_stored(type_: Type, name: str, stored: Any, *, as_json: bool) -> Any:
    """Return a Python value or its text. What Python's types cannot hold is returned as it is stored."""
    try:
        if name == "decimal":
            if len(stored) > _MAX_DECIMAL_BYTES:
                return stored
            number = Decimal(f"{int.from_bytes(stored, signed=True)}E-{type_.properties.get('scale', 0)}")
            return f"{number:f}" if as_json else number
        if name == "uuid":
            if isinstance(stored, str):
                return stored if as_json else UUID(stored)
            return str(UUID(bytes=stored)) if as_json else UUID(bytes=stored)
        moment = _moment(name, stored)
    except (ValueError, OverflowError):
        return stored
    if not as_json:
        return moment
    if not isinstance(moment, datetime | time):
        return moment.isoformat()
    return moment.isoformat(timespec="milliseconds" if name.endswith("millis") else "microseconds").replace(
        "+00:00", "Z"
    )


def _moment(name: str, count: int) -> date | time:
    if name == "date":
        return _EPOCH.date() + timedelta(days=count)
    elapsed = count * _unit(name)
    if name.startswith("time-"):
        if elapsed.days:
            raise ValueError("not a time of day")
        return (_EPOCH + elapsed).time()
    return (_EPOCH if name.startswith("local") else _UTC_EPOCH) + elapsed


def _unit(name: str) -> timedelta:
    return timedelta(microseconds=1000 if name.endswith("millis") else 1)


def to_stored(type_: Type, name: str, value: Any) -> Any:
    """Invert `from_stored`. Any other value is returned as it is, to be checked against the underlying type."""
    if name == "decimal":
        return _stored_decimal(type_, value)
    if name == "uuid":
        return _stored_uuid(type_, value)
    if isinstance(value, str):
        kind = date if name == "date" else time if name.startswith("time-") else datetime
        try:
            value = kind.fromisoformat(value)
        except ValueError:
            raise Mismatch(f"expected a {name} in ISO 8601 format, got {shown(value)}") from None
    if isinstance(value, datetime):
        return _stored_timestamp(name, value) if "timestamp" in name else value
    if isinstance(value, date) and name == "date":
        return (value - _EPOCH.date()).days
    if isinstance(value, time) and name.startswith("time-") and value.tzinfo is None:
        return (datetime.combine(_EPOCH, value) - _EPOCH) // _unit(name)
    return value


def _stored_timestamp(name: str, value: datetime) -> int:
    if name.startswith("local"):
        return (value.replace(tzinfo=None) - _EPOCH) // _unit(name)
    if value.utcoffset() is None:
        raise Mismatch(f"the timestamp {value.isoformat()} needs a time zone, such as Z or +01:00")
    return (value - _UTC_EPOCH) // _unit(name)


def _stored_uuid(type_: Type, value: Any) -> Any:
    if not isinstance(type_, Fixed):
        return str(value) if isinstance(value, UUID) else value
    if isinstance(value, str) and len(value) != type_.size:
        try:
            value = UUID(value)
        except ValueError:
            raise Mismatch(f"expected a UUID, got {shown(value)}") from None
    return value.bytes if isinstance(value, UUID) else value


def _stored_decimal(type_: Type, value: Any) -> Any:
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
    precision, scale = type_.properties["precision"], type_.properties.get("scale", 0)
    # Decimal's arithmetic would round to the precision of the caller's context.
    significant = "".join(map(str, digits)).rstrip("0")
    zeros = exponent + scale + len(digits) - len(significant)
    if significant and (zeros < 0 or len(significant) + zeros > precision):
        raise Mismatch(f"{shown(value)} does not fit a decimal of precision {precision} and scale {scale}")
    unscaled = int("-" * sign + significant + "0" * zeros) if significant else 0
    needed = (~unscaled if sign and unscaled else unscaled).bit_length() // 8 + 1
    size = type_.size if isinstance(type_, Fixed) else needed
    if not needed <= size <= _MAX_DECIMAL_BYTES:
        raise Mismatch(f"{shown(value)} cannot be stored in {size} bytes")
    return unscaled.to_bytes(size, signed=True)
