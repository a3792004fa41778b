"""Takes JSON schemas apart into the simple pieces that the compatibility rules are written for."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ottla.schemas.json_schema.bounds import type_of, written_types
from ottla.schemas.json_schema.nodes import Node, Schema, in_place

ANYTHING: Final = Node()

_UNIONS: Final = ("anyOf", "oneOf")
_NOT_PLAIN: Final = frozenset({"allOf", "default", *_UNIONS})
_UNEVALUATED: Final = {"unevaluatedProperties": "additionalProperties", "unevaluatedItems": "items"}


class Parts:
    """Keeps the pieces that it makes, since a comparison tells nodes apart by identity."""

    def __init__(self, spend: Callable[[int], None]) -> None:
        self._spend = spend
        self._parts: dict[int, list[Node] | None] = {}
        self._pooled: dict[int, list[Node]] = {}
        self._by_type: dict[int, list[Node]] = {}

    def of(self, schema: Schema) -> list[Node] | None:
        """Return what a value must all satisfy: unions, and nodes without combinations. None if no value can."""
        if isinstance(schema, bool):
            return [] if schema else None
        if id(schema) not in self._parts:
            self._parts[id(schema)] = self._split(schema)
        return self._parts[id(schema)]

    def _split(self, node: Node) -> list[Node] | None:
        plain = Node({keyword: value for keyword, value in node.items() if keyword not in _NOT_PLAIN})
        if next(in_place(node), None) is None:
            for keyword, simpler in _UNEVALUATED.items():
                if keyword in plain and "contains" not in plain:
                    plain.setdefault(simpler, plain.pop(keyword))
        members: list[Schema] = list(node.get("allOf", ()))
        parts = [plain] if plain else []
        for keyword in _UNIONS:
            if len(node.get(keyword, ())) == 1:
                members += node[keyword]
            elif keyword in node:
                parts.append(Node({keyword: node[keyword]}))
        for part in parts:
            self._parts[id(part)] = [part]
        for member in members:
            inner = self.of(member)
            if inner is None:
                return None
            self._spend(1 + len(inner))
            parts += inner
        return list({id(part): part for part in parts}.values())

    def pooled(self, schema: Schema) -> list[Node]:
        """Return a writer's parts, each open one with the type and the properties that the others give its values."""
        if id(schema) not in self._pooled:
            parts = self.of(schema) or []
            properties = {name: each for part in parts for name, each in part.get("properties", {}).items()}
            shared = next(({"type": part["type"]} for part in parts if "type" in part), {})
            required = [name for part in parts for name in part.get("required", ())]
            self._spend(len(parts) * (len(properties) + len(required)) // 20)
            self._pooled[id(schema)] = [
                Node(shared | part, required=required, properties=properties | part.get("properties", {}))
                if branches_of(part) is None and "additionalProperties" not in part and "patternProperties" not in part
                else part
                for part in parts
            ]
        return self._pooled[id(schema)]

    def by_type(self, part: Node) -> list[Node]:
        """Return a part as one alternative for each type of its values."""
        if id(part) not in self._by_type:
            self._spend(len(part.get("enum", ())) // 4)
            alternatives = self._by_type[id(part)] = [Node(part, type=[kind]) for kind in sorted(written_types(part))]
            for each in alternatives if "enum" in part else ():
                each["enum"] = {text: value for text, value in part["enum"].items() if [type_of(value)] == each["type"]}
        return self._by_type[id(part)]


def branches_of(part: Node) -> list[Schema] | None:
    """Return a union's alternatives, or None for another part."""
    branches: list[Schema] | None = part.get("anyOf", part.get("oneOf"))
    return branches


def has_default(schema: Schema) -> bool:
    """Return whether a schema, or the one that it refers to, has a default."""
    while isinstance(schema, Node) and "default" not in schema:
        schema = schema["allOf"][-1] if schema.get("allOf") else False
    return isinstance(schema, Node)
