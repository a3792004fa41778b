"""Validation of a test's arguments, so that a mistake fails at the call that made it."""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable, Iterable, Mapping
from difflib import get_close_matches
from enum import Enum
from functools import wraps
from typing import Any, Final, TypeVar

from ottla.config.values import ConfigError

ClassT = TypeVar("ClassT", bound=type)

MAX_SECONDS: Final = 100 * 365 * 86_400


def nearest(name: str, known: Iterable[str], similarity: float = 0.5) -> str | None:
    """Return the most similar known name, ignoring case and separators."""
    by_letters = {_letters(candidate): candidate for candidate in known}
    matches = get_close_matches(_letters(name), by_letters, n=1, cutoff=similarity)
    return by_letters[matches[0]] if matches else None


def _letters(name: str) -> str:
    return "".join(filter(str.isalnum, name.lower()))


def unknown(kind: str, name: object, known: Iterable[str]) -> str:
    """Return the error message for an unknown name."""
    match = nearest(str(name), known)
    return f"unknown {kind} {name!r}" + (f"; did you mean {match!r}?" if match else "")


def suggests_keywords(cls: ClassT) -> ClassT:
    """Make a class's constructor and methods name the nearest match for an unknown keyword argument."""
    for name, method in list(vars(cls).items()):
        is_public = name == "__init__" or not name.startswith("_")
        if is_public and inspect.isfunction(method):
            setattr(cls, name, _with_suggestions(method))
    return cls


def _with_suggestions(method: Callable[..., object]) -> Callable[..., object]:
    _, *known = inspect.signature(method).parameters

    @wraps(method)
    def call(*arguments: object, **options: object) -> Any:
        __tracebackhide__ = True
        for name in options:
            if name not in known:
                raise TypeError(f"{method.__qualname__}(): {unknown('option', name, known)}")
        return method(*arguments, **options)

    @wraps(method)
    async def call_async(*arguments: object, **options: object) -> object:
        __tracebackhide__ = True
        return await call(*arguments, **options)

    return call_async if inspect.iscoroutinefunction(method) else call


def check_seconds(name: str, seconds: object, maximum: int = MAX_SECONDS) -> None:
    """Raise `ValueError` for a duration that is negative, too long or not a number."""
    if not isinstance(seconds, int | float) or not 0 <= seconds <= maximum:
        raise ValueError(f"{name} is {seconds!r}; expected 0 to {maximum} seconds")


def check_integer(name: str, value: object, minimum: int) -> None:
    """Raise `ValueError` unless `value` is None or an integer of at least `minimum`."""
    if value is not None and (not isinstance(value, int) or value < minimum):
        raise ValueError(f"{name} is {value!r}; expected an integer of at least {minimum}")


def check_text(**arguments: object) -> None:
    """Raise `TypeError` for an argument that is not a string."""
    for name, value in arguments.items():
        if not isinstance(value, str):
            raise TypeError(f"{name} has type {type(value).__name__}; expected a string")


def check_filters(**arguments: object) -> None:
    """As `check_text`, but None is allowed."""
    check_text(**{name: value for name, value in arguments.items() if value is not None})


def to_settings(name: str, settings: Any) -> dict[str, object]:
    """Copy a mapping or pairs with names as keys. Raises `TypeError`."""
    try:
        pairs = list(settings.items() if hasattr(settings, "items") else settings or ())
        if all(not isinstance(pair, str) and isinstance(pair[0], str) for pair in pairs):
            return dict(pairs)
    except (TypeError, ValueError, LookupError):
        pass
    raise TypeError(f"{name} must be a dict with strings as keys, not this {type(settings).__name__}")


def to_bytes(name: str, value: object) -> bytes | None:
    """Convert part of a record. Raises `TypeError` if it is neither text nor bytes."""
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if value is not None:
        raise TypeError(f"{name} has type {type(value).__name__}; serialize it to bytes or str")
    return None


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
