"""The types of arguments for which `checked_arguments` needs more than the plain annotation."""

import os
from collections.abc import Mapping
from enum import Enum
from functools import partial
from typing import Annotated, Any, Final

from ottla.client.arguments.forms import HeadersLike, as_headers
from ottla.client.arguments.validation import conform, unknown
from ottla.common.config.values import ConfigError
from ottla.errors import ERRORS, KafkaError

MAX_SECONDS: Final = 100 * 365 * 86_400
MAX_DELAY_SECONDS: Final = 86_400


def to_seconds(name: str, seconds: object, maximum: int = MAX_SECONDS) -> float:
    """Raise `ValueError` for a duration that is negative, too long or not a number."""
    if not isinstance(seconds, int | float) or not 0 <= seconds <= maximum:
        raise ValueError(f"{name} is {seconds!r}; expected 0 to {maximum} seconds")
    return seconds


def _at_least(minimum: int, name: str, value: object) -> int:
    if not isinstance(value, int) or value < minimum:
        raise ValueError(f"{name} is {value!r}; expected an integer of at least {minimum}")
    return value


def _to_error_code(name: str, error: object) -> int:
    for known in ERRORS.values():
        if error in (known, known.name, known.code):
            return known.code
    raise ValueError(unknown(name, error, (known.name for known in ERRORS.values())))


def to_settings(name: str, settings: Any) -> dict[str, object]:
    """Copy a mapping or pairs with names as keys. Raises `TypeError`."""
    try:
        pairs = list(settings.items() if hasattr(settings, "items") else settings or ())
        if all(not isinstance(pair, str) and isinstance(pair[0], str) for pair in pairs):
            return dict(pairs)
    except TypeError, ValueError, LookupError:
        pass
    raise TypeError(f"{name} must be a dict with strings as keys, not this {type(settings).__name__}")


def to_versions(name: str, versions: object) -> Any:
    return conform(name, versions or {}, Mapping[str, int | None])


def unchecked(name: str, value: object) -> object:
    """Leave an argument to the function that takes it."""
    return value


def to_bytes(name: str, value: object) -> bytes | None:
    """Convert part of a record. Raises `TypeError` if it is neither text nor bytes."""
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if value is not None:
        raise TypeError(f"{name} has type {type(value).__name__}; serialize it to bytes or str")
    return None


def to_headers(name: str, headers: HeadersLike | None) -> tuple[tuple[str, bytes | None], ...]:
    return tuple((key, to_bytes(name, content)) for key, content in as_headers(headers or ()))


def to_properties(settings: Mapping[str, object]) -> dict[str, str]:
    """Convert Python values to the text of a properties file, omitting None. Raises `ConfigError`."""
    return {name: _to_text(name, value) for name, value in settings.items() if value is not None}


def _to_text(name: str, value: object) -> str:
    if isinstance(value, Enum):
        return _to_text(name, value.value)
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    if isinstance(value, str | int | float):
        return str(value)
    if isinstance(value, os.PathLike):
        return os.fsdecode(value)
    if isinstance(value, list | tuple):
        return ",".join(_to_text(name, item) for item in value)
    raise ConfigError(f"{name}: expected a string, number, boolean, path or list, not {type(value).__name__}")


type Seconds = Annotated[float, to_seconds]
type DelaySeconds = Annotated[float, partial(to_seconds, maximum=MAX_DELAY_SECONDS)]
type NonNegativeInt = Annotated[int, partial(_at_least, 0)]
type PositiveInt = Annotated[int, partial(_at_least, 1)]
type Settings = Annotated[Mapping[str, object], to_settings]
type ErrorLike = Annotated[str | int | type[KafkaError], _to_error_code]
