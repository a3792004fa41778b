"""Setting types, parsed and formatted as by Kafka's `ConfigDef`.

Surrounding whitespace is ignored, numbers are decimal and must fit their type, and lists are split at commas.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum
from math import isinf, isnan
from typing import Final

from ottla.common.config.redaction import hide_private_keys

type Value = bool | int | float | str | tuple[str, ...] | None
"""A typed value: lists are tuples; classes and passwords are strings."""

INT32_MAX: Final = 2**31 - 1
INT64_MAX: Final = 2**63 - 1
FLOAT64_MAX: Final = 1.7976931348623157e308

JAVA_BLANKS: Final = "".join(map(chr, range(0x21)))
"""The characters that Java's `String.trim` removes."""
UNRESOLVED_PLACEHOLDER: Final = r"\$\{[\w.-]+:.+\}"
"""Matches a reference to a config provider."""


class ConfigError(ValueError):
    """An invalid setting. The message is one line that names it."""

    def __str__(self) -> str:
        return hide_private_keys(super().__str__())


@contextmanager
def collecting(errors: list[ConfigError]) -> Iterator[None]:
    """If the block raises a `ConfigError`, add it to `errors`, and go on after the block."""
    try:
        yield
    except ConfigError as error:
        errors.append(error)


class ConfigType(IntEnum):
    """A setting's type, by wire code."""

    BOOLEAN = 1
    STRING = 2
    INT = 3
    SHORT = 4
    LONG = 5
    DOUBLE = 6
    LIST = 7
    CLASS = 8
    PASSWORD = 9


INTEGER_BITS: Final = {ConfigType.SHORT: 16, ConfigType.INT: 32, ConfigType.LONG: 64}


def parse_value(name: str, config_type: ConfigType, text: str) -> Value:
    """Parse `text` as a value of this type. Raises `ConfigError`."""
    text = text.strip(JAVA_BLANKS)
    if config_type is ConfigType.BOOLEAN:
        return _parse_boolean(name, text)
    if config_type in INTEGER_BITS:
        return _parse_integer(name, text, INTEGER_BITS[config_type])
    if config_type is ConfigType.DOUBLE:
        return _parse_double(name, text)
    if config_type is ConfigType.LIST:
        return tuple(part.strip(JAVA_BLANKS) for part in text.split(",")) if text else ()
    return text


def format_value(config_type: ConfigType, value: Value) -> str | None:
    """Return Kafka's text form: `true`, `a,b`, `1.7976931348623157E308`."""
    if value is None or isinstance(value, str):
        return value
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, tuple):
        return ",".join(value)
    return format_double(float(value)) if config_type is ConfigType.DOUBLE else str(value)


def format_double(value: float) -> str:
    """Return a double as Java prints it: plain between 0.001 and 10,000,000, else `1.5E9`."""
    if isnan(value):
        return "NaN"
    if isinf(value):
        return "Infinity" if value > 0 else "-Infinity"
    if value == 0 or 1e-3 <= abs(value) < 1e7:
        return repr(value)
    digits = repr(value).partition("e")[0].lstrip("-").replace(".", "").strip("0")
    mantissa, _, exponent = f"{value:.{max(len(digits) - 1, 1)}e}".partition("e")
    return f"{mantissa}E{int(exponent)}"


def _parse_boolean(name: str, text: str) -> bool:
    lowered = text.lower()
    if lowered not in ("true", "false"):
        raise ConfigError(f"{name}: {text!r} is neither true nor false")
    return lowered == "true"


def _parse_integer(name: str, text: str, bits: int) -> int:
    digits = text[1:] if text[:1] in ("+", "-") else text
    # int() accepts more than Java does, such as underscores.
    if not digits.isdecimal():
        raise ConfigError(f"{name}: {text!r} is not an integer")
    value = int(text)
    limit = 1 << (bits - 1)
    if not -limit <= value < limit:
        raise ConfigError(f"{name}: {text} does not fit into {bits} bits")
    return value


def _parse_double(name: str, text: str) -> float:
    if "_" not in text:
        try:
            return float(text)
        except ValueError:
            pass
    raise ConfigError(f"{name}: {text!r} is not a number")
