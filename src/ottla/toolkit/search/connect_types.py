"""Show the decimals, dates and times of Kafka Connect and Debezium, which their JSON holds as base64 and as counts."""

import base64
import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any, Final

from ottla.common.schemas.json_text import Number, compact, load_value
from ottla.toolkit.search.errors import TOO_DEEP, Unexaminable
from ottla.toolkit.search.parts import check_values

MAX_DIGITS: Final = 1000
"""For a decimal's scale and its base64. A few bytes could otherwise stand for a number with billions of digits."""

MAX_VALUES: Final = 100_000
"""In one payload. Converting takes about 300 bytes for each."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
type _Converter = Callable[[Any], Any]


def _date(days: Number) -> str:
    return (_EPOCH + timedelta(days=int(days.text))).date().isoformat()


def _timestamp(digits: int, zone: str, count: Number) -> str:
    seconds, fraction = divmod(int(count.text), 10**digits)
    return f"{(_EPOCH + timedelta(seconds=seconds)).replace(tzinfo=None).isoformat()}.{fraction:0{digits}}{zone}"


def _time(digits: int, count: Number) -> str:
    """MySQL's times are also durations, so they may be negative or exceed 24 hours."""
    seconds, fraction = divmod(abs(int(count.text)), 10**digits)
    return f"{'-' * (count < 0)}{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}.{fraction:0{digits}}"


def _decimal(scale: str | Number, encoded: object) -> Number:
    text = scale.text if isinstance(scale, Number) else scale
    if not isinstance(encoded, str) or not encoded:
        raise ValueError("it is not base64")
    if max(len(text), len(encoded)) > MAX_DIGITS or abs(places := int(text)) > MAX_DIGITS:
        raise Unexaminable(f"it has a decimal of more than {MAX_DIGITS:,} digits")
    unscaled = int.from_bytes(base64.b64decode(encoded, validate=True), signed=True)
    return Number(f"{Decimal(f'{unscaled}e{-places}'):f}")


_DECIMAL: Final = "org.apache.kafka.connect.data.Decimal"
_BY_NAME: Final[dict[str, _Converter]] = {
    "org.apache.kafka.connect.data.Date": _date,
    "org.apache.kafka.connect.data.Time": partial(_time, 3),
    "org.apache.kafka.connect.data.Timestamp": partial(_timestamp, 3, "Z"),
    "io.debezium.data.VariableScaleDecimal": lambda parts: _decimal(parts["scale"], parts["value"]),
    "io.debezium.time.Date": _date,
    "io.debezium.time.Time": partial(_time, 3),
    "io.debezium.time.MicroTime": partial(_time, 6),
    "io.debezium.time.NanoTime": partial(_time, 9),
    "io.debezium.time.Timestamp": partial(_timestamp, 3, ""),  # the database's column has no zone
    "io.debezium.time.MicroTimestamp": partial(_timestamp, 6, ""),
    "io.debezium.time.NanoTimestamp": partial(_timestamp, 9, ""),
}
_ANY_NAME: Final = re.compile("|".join(map(re.escape, [_DECIMAL, *_BY_NAME])))


def readable_payload(schema: str, payload: str, *, is_bounded: bool = True) -> bytes | None:
    """Return an envelope's payload with such values converted, or None if its schema has none.

    Raises `Unexaminable` if it is too deep, has too long a decimal or, with `is_bounded`, has too many values.
    """
    try:
        if convert := _converter_for(schema, is_bounded):
            return compact(convert(_load(payload, is_bounded))).encode(errors="backslashreplace")
    except RecursionError:
        raise Unexaminable(TOO_DEEP) from None
    except ValueError as error:
        raise Unexaminable(f"it cannot be parsed: {error}") from None
    return None


@lru_cache(maxsize=8)  # each record repeats its schema, which is most of its size
def _converter_for(schema: str, is_bounded: bool) -> _Converter | None:
    return _converter(_load(schema, is_bounded)) if _ANY_NAME.search(schema) else None


def _load(text: str, is_bounded: bool) -> Any:
    if is_bounded:
        check_values(text, MAX_VALUES)
    return load_value(text, verbatim=True)


def _converter(schema: Any) -> _Converter | None:
    """Return a function for the values of a schema, or None if they need none. The schema is walked only once."""
    match schema:
        case {"name": name, "parameters": {"scale": scale}} if name == _DECIMAL:
            return partial(_if_valid, partial(_decimal, scale))
        case {"name": str(name)} if name in _BY_NAME:
            return partial(_if_valid, _BY_NAME[name])
        case {"type": "struct", "fields": list(fields)}:
            found = {str(one["field"]): _converter(one) for one in fields if isinstance(one, dict) and "field" in one}
            return partial(_if_valid, partial(_struct, found)) if any(found.values()) else None
        case {"type": "array", "items": items} if convert := _converter(items):
            return partial(_array, convert)
        case {"type": "map", "values": values} if convert := _converter(values):
            return partial(_if_valid, partial(_map, convert))
    return None


def _struct(converters: dict[str, _Converter | None], value: Any) -> Any:
    return {name: convert(item) if (convert := converters.get(name)) else item for name, item in value.items()}


def _array(convert: _Converter, value: Any) -> Any:
    return list(map(convert, value)) if isinstance(value, list) else value


def _map(convert: _Converter, value: Any) -> Any:
    """A map whose keys are not strings is written as an array of pairs."""
    if isinstance(value, list):
        return [[key, convert(item)] for key, item in value]
    return {name: convert(item) for name, item in value.items()}


def _if_valid(convert: _Converter, value: Any) -> Any:
    """Leave a value as it is if it is null, out of range, or not of the type that its schema declares."""
    try:
        return convert(value)
    except ValueError, TypeError, AttributeError, KeyError, OverflowError:
        return value
