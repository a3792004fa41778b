"""Compatibility levels: which earlier versions a new schema is compared with, and in which direction."""

from collections.abc import Sequence
from enum import StrEnum
from typing import Final

from ottla.common.schemas.model import ParsedSchema

MAX_MESSAGES: Final = 50


class Level(StrEnum):
    """A compatibility level, named as in the registry's API."""

    NONE = "NONE"
    BACKWARD = "BACKWARD"
    BACKWARD_TRANSITIVE = "BACKWARD_TRANSITIVE"
    FORWARD = "FORWARD"
    FORWARD_TRANSITIVE = "FORWARD_TRANSITIVE"
    FULL = "FULL"
    FULL_TRANSITIVE = "FULL_TRANSITIVE"

    @property
    def backward(self) -> bool:
        """Whether the new schema must read earlier data."""
        return self.startswith(("BACKWARD", "FULL"))

    @property
    def forward(self) -> bool:
        """Whether earlier schemas must read new data."""
        return self.startswith(("FORWARD", "FULL"))

    @property
    def transitive(self) -> bool:
        """Whether all earlier versions count, rather than the latest."""
        return self.endswith("TRANSITIVE")

    def select[T](self, versions: Sequence[T]) -> Sequence[T]:
        """Return those of `versions`, oldest first, that this level compares with. The rest need no parsing."""
        if self is Level.NONE:
            return ()
        return versions if self.transitive else versions[-1:]


def check(
    level: Level, new: ParsedSchema, earlier: Sequence[tuple[int, ParsedSchema]], *, lenient: bool = False
) -> list[str]:
    """Return why `new` may not follow `earlier`, which holds version numbers and schemas, oldest first.

    Each message names the field, the rule and the version. No messages means compatible.
    """
    messages: list[str] = []
    for version, old in reversed(level.select(earlier)):
        if type(old) is not type(new):
            messages.append(f"version {version} has another schema type (SCHEMA_TYPE_CHANGED)")
            continue
        if level.backward:
            messages += _explain(f"the new schema cannot read data of version {version}", new, old, lenient)
        if level.forward:
            messages += _explain(f"version {version} cannot read data of the new schema", old, new, lenient)
        if len(messages) >= MAX_MESSAGES:
            break
    return messages[:MAX_MESSAGES]


def _explain(direction: str, reader: ParsedSchema, writer: ParsedSchema, lenient: bool) -> list[str]:
    found = reader.incompatibilities(writer, lenient=lenient)
    return [f"{direction}: {each.path}: {each.message} ({each.rule})" for each in found]
