"""Takes JSON schemas apart into the simple pieces that the compatibility rules are written for."""

from collections.abc import Callable
from typing import Any, Final

from ottla.common.schemas.json_schema.bounds import type_of, written_types
from ottla.common.schemas.json_schema.nodes import Node, Schema

ANYTHING: Final = Node()

_UNIONS: Final = ("anyOf", "oneOf")
_NOT_PLAIN: Final = frozenset({"allOf", "default", *_UNIONS})
_EVALUATING: Final = frozenset(
    {"additionalProperties", "patternProperties", "unevaluatedProperties", "dependentSchemas", "if", *_UNIONS}
)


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

    def simplest(self, schema: Schema) -> Schema:
        """Return a schema's only part, if it has one. All references to a definition then give the same node."""
        parts = self.of(schema)
        return parts[0] if parts is not None and len(parts) == 1 else schema

    def _part(self, keywords: dict[str, Any]) -> Node:
        part = Node(keywords)
        self._parts[id(part)] = [part]
        return part

    def _split(self, node: Node) -> list[Node] | None:
        members: list[Schema] = list(node.get("allOf", ()))
        parts: list[Node] = []
        for keyword in _UNIONS:
            if len(node.get(keyword, ())) == 1:
                members += node[keyword]
            elif keyword in node:
                parts.append(self._part({keyword: node[keyword]}))
        for member in members:
            inner = self.of(member)
            if inner is None:
                return None
            self._spend(1 + len(inner))
            parts += inner
        if plain := {keyword: value for keyword, value in node.items() if keyword not in _NOT_PLAIN}:
            parts.insert(0, self._part(self._without_unevaluated(plain, parts)))
        return list({id(part): part for part in parts}.values())

    def _without_unevaluated(self, plain: dict[str, Any], others: list[Node]) -> dict[str, Any]:
        """Rewrite unevaluatedProperties as additionalProperties, if the same properties are always evaluated."""
        if "unevaluatedProperties" not in plain or "if" in plain or "dependentSchemas" in plain:
            return plain
        if any(not _EVALUATING.isdisjoint(part) for part in others):
            return plain
        plain["properties"] = self._properties(others) | plain.get("properties", {})
        plain.setdefault("additionalProperties", plain.pop("unevaluatedProperties"))
        return plain

    def _properties(self, parts: list[Node]) -> dict[str, Schema]:
        self._spend(sum(len(part.get("properties", ())) for part in parts) // 20)
        return {name: each for part in parts for name, each in part.get("properties", {}).items()}

    def pooled(self, schema: Schema) -> list[Node]:
        """Return a writer's parts, each with the type and the properties that the others give its values."""
        if id(schema) not in self._pooled:
            parts = self.of(schema) or []
            properties = self._properties(parts)
            typed = next(({"type": part["type"]} for part in parts if "type" in part), {})
            required = [name for part in parts for name in part.get("required", ())]
            self._spend(len(parts) * (len(properties) + len(required)) // 20)

            def enriched(part: Node) -> Node:
                keywords = typed | part | {"required": required}
                if "additionalProperties" not in part and "patternProperties" not in part:
                    keywords["properties"] = properties | part.get("properties", {})
                return self._part(keywords)

            self._pooled[id(schema)] = [enriched(part) if branches_of(part) is None else part for part in parts]
        return self._pooled[id(schema)]

    def by_type(self, part: Node) -> list[Node]:
        """Return a part as one alternative for each type of its values."""
        if id(part) not in self._by_type:
            self._spend(len(part.get("enum", ())) // 4)
            alternatives = self._by_type[id(part)] = [
                self._part(part | {"type": [kind]}) for kind in sorted(written_types(part))
            ]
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
