"""Validators for setting values. They print like Kafka's, such as `[0,...]`, for errors and the reference.

They are plain classes because dataclasses would add more startup time than all the settings tables.
"""

import re
from functools import cache
from typing import Protocol

from ottla.common.config.values import ConfigError, Value

PLAUSIBLE_LIMIT_BYTES = 2**20  # not `Final`: the simulation lowers it
"""A lower limit on stored bytes is smaller than one large record, so it was meant as "off" or in another unit."""


class Validator(Protocol):
    """A rule for one setting's values."""

    def check(self, name: str, value: Value) -> Value:
        """Return the normalized value. Raises `ConfigError` naming the setting and the rule."""

    def __str__(self) -> str:
        """The rule as Kafka prints it."""


def _number(name: str, value: Value) -> float:
    if isinstance(value, int | float):
        return value
    raise ConfigError(f"{name}: expected a number")


def _text(name: str, value: Value) -> str:
    if isinstance(value, str):
        return value
    raise ConfigError(f"{name}: expected a string")


def _items(name: str, value: Value) -> tuple[str, ...]:
    if isinstance(value, tuple):
        return value
    raise ConfigError(f"{name}: expected a list")


class Range:
    """A number from `lowest` to `highest`, both included; None is no limit."""

    __slots__ = ("highest", "lowest")

    def __init__(self, lowest: float, highest: float | None = None) -> None:
        self.lowest = lowest
        self.highest = highest

    def check(self, name: str, value: Value) -> Value:
        number = _number(name, value)
        # Test for the valid case, so that NaN fails.
        if number >= self.lowest and (self.highest is None or number <= self.highest):
            return value
        raise ConfigError(f"{name}: {value} is outside the range {self}")

    def __str__(self) -> str:
        return f"[{self.lowest},...]" if self.highest is None else f"[{self.lowest},...,{self.highest}]"


class CapRange:
    """The bytes of a size cap, or -1 for none."""

    def check(self, name: str, value: Value) -> Value:
        if isinstance(value, int) and (value == -1 or value >= PLAUSIBLE_LIMIT_BYTES):
            return value
        raise ConfigError(f"{name}: {value} is less than 1 MiB; give the cap in bytes, or -1 for no cap")

    def __str__(self) -> str:
        return f"-1 or [{PLAUSIBLE_LIMIT_BYTES},...]"


class RangeOr:
    """A number from `lowest` to `highest`, or the one special value outside."""

    __slots__ = ("highest", "lowest", "special")

    def __init__(self, lowest: int, highest: int, special: int) -> None:
        self.lowest = lowest
        self.highest = highest
        self.special = special

    def check(self, name: str, value: Value) -> Value:
        if value == self.special or self.lowest <= _number(name, value) <= self.highest:
            return value
        raise ConfigError(f"{name}: {value} is outside the range {self}")

    def __str__(self) -> str:
        return f"[{self.lowest},...,{self.highest}] or {self.special}"


class OneOf:
    """One of the listed strings, case-sensitive."""

    __slots__ = ("choices",)

    def __init__(self, choices: tuple[str, ...]) -> None:
        self.choices = choices

    def check(self, name: str, value: Value) -> Value:
        if value in self.choices:
            return value
        raise ConfigError(f"{name}: {value!r} is not one of {self}")

    def __str__(self) -> str:
        return f"[{', '.join(self.choices)}]"


class OneOfIgnoringCase:
    """One of the listed strings, case-insensitive."""

    __slots__ = ("choices",)

    def __init__(self, choices: tuple[str, ...]) -> None:
        self.choices = choices

    def check(self, name: str, value: Value) -> Value:
        wanted = _text(name, value).lower()
        if any(choice.lower() == wanted for choice in self.choices):
            return value
        raise ConfigError(f"{name}: {value!r} is not one of {self}")

    def __str__(self) -> str:
        return f"(case insensitive) [{', '.join(self.choices)}]"


class ListOf:
    """A deduplicated list. Without `choices`, any non-empty item is valid."""

    __slots__ = ("choices", "may_be_empty")

    def __init__(self, choices: tuple[str, ...] | None = None, may_be_empty: bool = False) -> None:
        self.choices = choices
        self.may_be_empty = may_be_empty

    def check(self, name: str, value: Value) -> Value:
        items = _items(name, value)
        if not items and not self.may_be_empty:
            raise ConfigError(f"{name}: the list must not be empty")
        for item in items:
            if not item:
                raise ConfigError(f"{name}: the list has an empty item")
            if self.choices is not None and item not in self.choices:
                raise ConfigError(f"{name}: {item!r} is not one of {self}")
        return tuple(dict.fromkeys(items))

    def __str__(self) -> str:
        return "" if self.choices is None else f"[{', '.join(self.choices)}]"


class Text:
    """A non-null and optionally non-empty string."""

    __slots__ = ("non_empty",)

    def __init__(self, non_empty: bool = False) -> None:
        self.non_empty = non_empty

    def check(self, name: str, value: Value) -> Value:
        if self.non_empty and not _text(name, value):
            raise ConfigError(f"{name}: must not be empty")
        return value

    def __str__(self) -> str:
        return "non-empty string" if self.non_empty else "non-null string"


@cache
def _pattern(expression: str) -> re.Pattern[str]:
    """Compile on first use: most processes never need one of these."""
    return re.compile(expression)


class Items:
    """A list whose items match `expression`, or the single item `whole`. It prints as `form`."""

    __slots__ = ("expression", "form", "whole")

    def __init__(self, expression: str, form: str, whole: str | None = None) -> None:
        self.expression = expression
        self.form = form
        self.whole = whole

    def check(self, name: str, value: Value) -> Value:
        items = _items(name, value)
        if items == (self.whole,) or all(_pattern(self.expression).fullmatch(item) for item in items):
            return value
        raise ConfigError(f"{name}: {','.join(items)!r} is not of the form {self.form}")

    def __str__(self) -> str:
        return self.form


class OneOfOr:
    """One of the listed texts, or one that matches `expression`, shown as `form`."""

    __slots__ = ("choices", "expression", "form")

    def __init__(self, choices: tuple[str, ...], expression: str, form: str) -> None:
        self.choices = choices
        self.expression = expression
        self.form = form

    def check(self, name: str, value: Value) -> Value:
        text = _text(name, value)
        if text in self.choices or _pattern(self.expression).fullmatch(text):
            return value
        raise ConfigError(f"{name}: {value!r} is not one of {self}")

    def __str__(self) -> str:
        return f"[{', '.join((*self.choices, self.form))}]"


def at_least(lowest: float) -> Range:
    return Range(lowest)


def between(lowest: float, highest: float) -> Range:
    return Range(lowest, highest)


def one_of(*choices: str) -> OneOf:
    return OneOf(choices)


def list_of(*choices: str, may_be_empty: bool = False) -> ListOf:
    return ListOf(choices, may_be_empty)
