"""The types of an Avro schema. A named type is one object wherever it is used, so recursion makes a cycle."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final

PRIMITIVES: Final = frozenset({"null", "boolean", "int", "long", "float", "double", "bytes", "string"})
NO_DEFAULT: Final = object()


@dataclass(eq=False, slots=True, repr=False)
class Type:
    """A primitive type, and the base of the others. `properties` has the attributes that Avro does not reserve."""

    kind: str
    properties: dict[str, Any]

    @property
    def label(self) -> str:
        """The name that tells this type from the other branches of a union."""
        return self.kind


@dataclass(eq=False, slots=True, repr=False)
class Collection(Type):
    """An array or a map."""

    element: Type


@dataclass(eq=False, slots=True, repr=False)
class Union(Type):
    branches: list[Type]


@dataclass(eq=False, slots=True, repr=False)
class Named(Type):
    """A type with a name. `aliases` are full names."""

    name: str
    namespace: str
    doc: str | None
    aliases: list[str]

    @property
    def label(self) -> str:
        return f"{self.namespace}.{self.name}" if self.namespace else self.name


@dataclass(eq=False, slots=True, repr=False)
class Fixed(Named):
    size: int


@dataclass(eq=False, slots=True, repr=False)
class Enum(Named):
    symbols: list[str]
    indexes: dict[str, int]
    default: str | None


@dataclass(eq=False, slots=True, repr=False)
class Field:
    name: str
    type: Type
    doc: str | None
    default: Any
    order: str
    aliases: list[str]
    properties: dict[str, Any]


@dataclass(eq=False, slots=True, repr=False)
class Record(Named):
    fields: dict[str, Field] = field(default_factory=dict)
    is_error: bool = False
