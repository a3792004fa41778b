"""Avro's logical types, as Python's types and as readable text.

The avro library reads dates and times. It has no local timestamps, and ignores the scale when it writes a decimal.
"""

import re
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta
from decimal import Context, Decimal, DecimalException, Inexact, InvalidOperation
from functools import partial
from typing import Any, Final, NamedTuple
from uuid import UUID

from avro.io import BinaryDecoder

from ottla.common.inputs.doubts import Doubt, is_in_command
from ottla.common.inputs.times import IMPLAUSIBLE, ExactTime, is_in_another_unit, is_plausible, is_plausible_field
from ottla.common.schemas.iso_times import parse_iso
from ottla.common.schemas.json_text import exact, is_numeral, shown
from ottla.common.schemas.mismatch import Mismatch


class _Moment(NamedTuple):
    stored_as: str
    kind: type[date | time]
    unit: timedelta
    read: Callable[[BinaryDecoder], Any]


_MILLISECOND: Final = timedelta(milliseconds=1)
_MICROSECOND: Final = timedelta(microseconds=1)
_MILLIS: Final = _Moment("long", datetime, _MILLISECOND, BinaryDecoder.read_timestamp_millis_from_long)
_MICROS: Final = _Moment("long", datetime, _MICROSECOND, BinaryDecoder.read_timestamp_micros_from_long)
_MOMENTS: Final = {
    "date": _Moment("int", date, timedelta(days=1), BinaryDecoder.read_date_from_int),
    "time-millis": _Moment("int", time, _MILLISECOND, BinaryDecoder.read_time_millis_from_int),
    "time-micros": _Moment("long", time, _MICROSECOND, BinaryDecoder.read_time_micros_from_long),
    **dict.fromkeys(("timestamp-millis", "local-timestamp-millis"), _MILLIS),
    **dict.fromkeys(("timestamp-micros", "local-timestamp-micros"), _MICROS),
}
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MAX_PRECISION: Final = 1000  # PostgreSQL's; converting longer numbers takes quadratic time
_MAX_DECIMAL_BYTES: Final = 512
_CONTROL: Final = re.compile(r"[\x00-\x08\x0e-\x1f]")
_DIGIT: Final = re.compile(r"[0-9]")
TRUNCATED: Final = "truncated times"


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
    """Read a Python value or its text. If Python's types cannot hold it, read nothing and return None.

    A timestamp beyond Python's years becomes an `ExactTime` instead, so that it can be written again.
    """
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
    except ValueError, OverflowError:
        pass
    decoder.reader.seek(start)
    return ExactTime(decoder.read_long()) if name.endswith(("stamp-millis", "stamp-micros")) and not as_json else None


def _moment(name: str, value: Any, as_json: bool) -> Any:
    if isinstance(value, datetime):
        value = value.replace(tzinfo=None if name.startswith("local") else UTC)
    if not as_json or name == "date":
        return value.isoformat() if as_json else value
    return value.isoformat(timespec="milliseconds" if "millis" in name else "microseconds").replace("+00:00", "Z")


def converter(type_: Any, name: str, *, from_json: bool) -> Callable[[Any], Any]:
    """Return a function from a logical value, or its text, to the stored one. It raises `Mismatch` or `Doubt`.

    Other values pass unchanged, to be checked against the underlying type.
    """
    if name == "decimal":
        return _Decimals(type_).stored
    return partial(_stored_uuid, type_) if name == "uuid" else _Moments(name, from_json).stored


class _Moments:
    def __init__(self, name: str, from_json: bool) -> None:
        self._name = name
        self._from_json = from_json
        _, self._kind, self._unit, _ = _MOMENTS[name]
        self._is_local = name.startswith("local")

    def stored(self, value: Any) -> Any:
        if isinstance(value, str):
            value = self._parsed(value)
        if isinstance(value, datetime):
            if self._kind is not datetime:
                return value
            if self._is_local:
                if value.utcoffset():
                    raise Mismatch(f"a {self._name} cannot keep the time zone of {value.isoformat()}; leave it out")
                value = value.replace(tzinfo=UTC)
            elif value.utcoffset() is None:
                raise Mismatch(f"the timestamp {value.isoformat()} needs a time zone, such as Z or +01:00")
            return (value - _EPOCH) // self._unit
        if self._kind is date and isinstance(value, date):
            return value.toordinal() - _EPOCH.toordinal()
        if self._kind is time and isinstance(value, time) and value.tzinfo is None:
            return (datetime.combine(_EPOCH, value, UTC) - _EPOCH) // self._unit
        if self._kind is not time and isinstance(value, int | float) and abs(value) < 2**63 - 1:
            if self._from_json and is_in_command():
                self._check_number(value)
            elif not isinstance(value, ExactTime):
                self._refuse_other_unit(int(value))
        return value

    def _refuse_other_unit(self, number: int) -> None:
        """Check a program's number. Nobody is there to confirm a doubt, so only a certain mistake counts."""
        if self._kind is date:
            is_mistake = date.max.toordinal() < number < 2**31 - 1
        else:
            is_mistake = is_in_another_unit(number, _MILLISECOND // self._unit)
        if is_mistake:
            remedy = f"pass a {self._kind.__name__}, or an ottla.times.ExactTime if you mean this number"
            raise Mismatch(f"{shown(number)} is not in the unit of a {self._name}; {remedy}")

    def _parsed(self, text: str) -> date | time:
        try:
            moment, decimals = parse_iso(self._kind, text)
        except ValueError:
            raise Mismatch(f"expected a {self._name} in ISO 8601 format, got {shown(text)}") from None
        if self._is_local and isinstance(moment, datetime) and moment.utcoffset():
            problem = f"{shown(text)} has a time zone, which a {self._name} cannot keep; leave it out"
            raise Doubt(problem, "dropped time zones", self.stored(moment.replace(tzinfo=None)))
        digits = 3 if self._unit == _MILLISECOND else 6
        if decimals[digits:].strip("0"):
            problem = f"a {self._name} keeps only {digits} decimals of {shown(text)}; leave the others out"
            raise Doubt(problem, TRUNCATED, self.stored(moment))
        return moment

    def _check_number(self, number: float) -> None:
        if self._kind is date:
            if abs(number) > 365 and not is_plausible(int(number) * 86_400_000):
                problem = f"{shown(number)} does not look like days since 1970; write a date as 2026-03-04"
                raise Doubt(problem, IMPLAUSIBLE, number)
        elif not (isinstance(number, ExactTime) or is_plausible_field(int(number), _MILLISECOND // self._unit)):
            is_early = 10**7 <= number < timedelta(seconds=10**7) // self._unit  # YYYYMMDD, or a coarser unit
            problem = (
                f"as a {self._name}, {shown(number)} is {'in 1970' if is_early else 'implausible'}; if it has another "
                "unit, use ISO 8601, such as 2026-03-04T10:15:00Z"
            )
            raise Doubt(problem, "times in 1970" if is_early else IMPLAUSIBLE, number)


def _stored_uuid(type_: Any, value: Any) -> Any:
    if type_.type == "string":
        return str(value) if isinstance(value, UUID) else value
    if isinstance(value, str) and (len(value) != type_.size or (value.isascii() and value.isprintable())):
        try:
            value = UUID(value)
        except ValueError:
            raise Mismatch(f"expected a UUID, got {shown(value)}") from None
    return value.bytes if isinstance(value, UUID) else value


class _Decimals:
    def __init__(self, type_: Any) -> None:
        self._precision, self._scale = type_.props["precision"], type_.props.get("scale", 0)
        self._size = type_.size if type_.type == "fixed" else None
        self._context = Context(prec=self._precision, traps=[Inexact, InvalidOperation])
        self._quantum = Decimal(f"1E-{self._scale}")

    def stored(self, value: Any) -> Any:
        if isinstance(value, bool) or not isinstance(value, Decimal | int | float | str):
            return value
        if isinstance(value, str) and not is_numeral(value):
            return self._stored_bytes(value)
        try:
            number = Decimal(value) if isinstance(value, str) else exact(value)
            if not number.is_finite():
                raise Mismatch(f"expected a finite number, got {shown(value)}")
            unscaled = int(self._context.scaleb(self._context.quantize(number, self._quantum), self._scale))
        except DecimalException:
            raise Mismatch(
                f"{shown(value)} does not fit a decimal of precision {self._precision} and scale {self._scale}"
            ) from None
        needed = (~unscaled if unscaled < 0 else unscaled).bit_length() // 8 + 1
        size = needed if self._size is None else self._size
        if not needed <= size <= _MAX_DECIMAL_BYTES:
            raise Mismatch(f"{shown(value)} cannot be stored in {size} bytes")
        return unscaled.to_bytes(size, signed=True)

    def _stored_bytes(self, text: str) -> str:
        """Accept the stored bytes, as Avro's JSON encoding has them, unless they read as text such as "£"."""
        unscaled = int.from_bytes(text.encode("latin-1", "replace"), signed=True)
        if not _CONTROL.search(text) or max(text) > "\xff" or abs(unscaled) >= 10**self._precision:
            raise Mismatch(f"expected a decimal number, got {shown(text)}")
        if _DIGIT.search(text):
            problem = f'{shown(text)} is not a number, so it counts as the bytes of a decimal; write one as "19.90"'
            raise Doubt(problem, "decimals in bytes", text)
        return text
