"""Prints an Avro schema as Avro's Java library does, so that a schema gets the same GUID in every registry."""

from __future__ import annotations

from collections.abc import Container
from decimal import Decimal
from typing import Any

from ottla.schemas.avro.types import NO_DEFAULT, PRIMITIVES, Collection, Enum, Field, Fixed, Named, Record, Type, Union
from ottla.schemas.json_text import dump


def print_type(root: Type, referenced: Container[str], *, normalize: bool) -> str:
    """Return the text of `root`, in which the `referenced` types appear only by name."""
    return dump(_Printer(referenced, normalize).type(root, ""), _java_double)


class _Printer:
    def __init__(self, referenced: Container[str], normalize: bool) -> None:
        self._referenced = referenced
        self._normalize = normalize
        self._printed: set[str] = set()

    def type(self, type_: Type, namespace: str) -> Any:
        if isinstance(type_, Union):
            return [self.type(branch, namespace) for branch in type_.branches]
        if isinstance(type_, Named):
            if type_.label in self._referenced or type_.label in self._printed:
                return _relative(type_.label, namespace) if type_.namespace else type_.name
            return self._definition(type_, namespace)
        node = {"type": type_.kind}
        if isinstance(type_, Collection):
            node["items" if type_.kind == "array" else "values"] = self.type(type_.element, namespace)
        elif not type_.properties:
            return type_.kind
        return node | self._ordered(type_.properties)

    def _definition(self, named: Named, namespace: str) -> dict[str, Any]:
        self._printed.add(named.label)
        is_error = isinstance(named, Record) and named.is_error
        node: dict[str, Any] = {"type": "error" if is_error else named.kind, "name": named.name}
        if named.namespace != namespace:
            node["namespace"] = named.namespace
        if named.doc is not None:
            node["doc"] = named.doc
        if isinstance(named, Record):
            node["fields"] = [self._field(field, named.namespace) for field in named.fields.values()]
        elif isinstance(named, Fixed):
            node["size"] = named.size
        elif isinstance(named, Enum):
            node["symbols"] = named.symbols
            if named.default is not None:
                node["default"] = named.default
        node |= self._ordered(named.properties)
        if named.aliases:
            node["aliases"] = [_relative(alias, named.namespace) for alias in self._aliases(named.aliases)]
        return node

    def _field(self, field: Field, namespace: str) -> dict[str, Any]:
        node = {"name": field.name, "type": self.type(field.type, namespace)}
        if field.doc is not None:
            node["doc"] = field.doc
        if field.default is not NO_DEFAULT:
            node["default"] = self._ordered(field.default)
        if field.order != "ascending":
            node["order"] = field.order
        if field.aliases:
            node["aliases"] = self._aliases(field.aliases)
        node |= self._ordered(field.properties)
        return node

    def _aliases(self, aliases: list[str]) -> list[str]:
        return sorted(aliases) if self._normalize else aliases

    def _ordered(self, node: Any) -> Any:
        if self._normalize and isinstance(node, dict):
            return {key: self._ordered(node[key]) for key in sorted(node)}
        if self._normalize and isinstance(node, list):
            return [self._ordered(each) for each in node]
        return node


def _relative(full_name: str, namespace: str) -> str:
    space, _, name = full_name.rpartition(".")
    return name if space == namespace and not (space and name in PRIMITIVES) else f"{space}.{name}"


def _java_double(number: float) -> str:
    if number == 0 or 1e-3 <= abs(number) < 1e7:
        return repr(number)
    digits, _, exponent = f"{Decimal(repr(number)):E}".partition("E")
    whole, _, fraction = digits.partition(".")
    return f"{whole}.{fraction.rstrip('0') or 0}E{int(exponent)}"
