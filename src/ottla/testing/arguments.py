"""Validation of a test's arguments, so that a mistake fails at the call that made it."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from difflib import get_close_matches
from typing import Final

from ottla.config.broker_config import BrokerConfig, is_known_setting
from ottla.config.broker_settings import BROKER_SETTINGS
from ottla.config.values import ConfigError

MAX_SECONDS: Final = 100 * 365 * 86_400
TYPO_SIMILARITY: Final = 0.8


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


def check_seconds(name: str, seconds: object, maximum: int = MAX_SECONDS) -> None:
    """Raise `ValueError` for a duration that is negative, too long or not a number."""
    if not isinstance(seconds, int | float) or not 0 <= seconds <= maximum:
        raise ValueError(f"{name} is {seconds!r}; expected 0 to {maximum} seconds")


def check_integer(name: str, value: object, minimum: int) -> None:
    """Raise `ValueError` unless `value` is None or an integer of at least `minimum`."""
    if value is not None and (not isinstance(value, int) or value < minimum):
        raise ValueError(f"{name} is {value!r}; expected an integer of at least {minimum}")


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


def parse_config(properties: Mapping[str, str], *, allows_foreign: bool = False) -> BrokerConfig:
    """Parse broker settings, and raise `ConfigError` for unknown ones too.

    With `allows_foreign`, a name that resembles no setting is taken for another vendor's and ignored.
    """
    config = BrokerConfig.from_properties(properties)
    for name in config.raw:
        if not is_known_setting(name) and (not allows_foreign or nearest(name, BROKER_SETTINGS, TYPO_SIMILARITY)):
            raise ConfigError(unknown("broker setting", name, BROKER_SETTINGS))
    return config
