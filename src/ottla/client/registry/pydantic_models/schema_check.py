"""Checks a payload against the JSON Schema of its model.

Pydantic writes an instance without validating it, so an assignment or a subclass can break the schema. The jsonschema
library is optional, and too slow to run for every record. So the keywords that Pydantic generates are translated for
Pydantic's own validator, and none of the program's code runs. Other keywords are ignored, and `oneOf` counts as
`anyOf`: the check may miss a fault, but must not refuse a valid record.
"""

import json
from typing import Any, Final

from pydantic_core import SchemaError, SchemaValidator, ValidationError, core_schema

from ottla.schemas.mismatch import Mismatch

_ANY: Final = core_schema.any_schema()
_BOUNDS: Final = {"minimum": "ge", "maximum": "le", "exclusiveMinimum": "gt", "exclusiveMaximum": "lt"}
_INCONCLUSIVE: Final = ("json_invalid", "recursion_loop", "union_tag_not_found")
"""The errors for a payload that is nested too deeply for Pydantic, or that leaves out an optional tag."""


class SchemaCheck:
    """The check for one schema.

    Attributes:
        rules: The core schema by which a payload is validated.
    """

    def __init__(self, text: str) -> None:
        try:
            self.rules = _Translation(json.loads(text)).schema()
            self._validator = SchemaValidator(self.rules, {"cache_strings": "keys"})
        except SchemaError, TypeError, AttributeError:  # `json_schema_extra` can put any value under a keyword
            self.rules = _ANY
            self._validator = SchemaValidator(_ANY)

    def fault_in(self, payload: bytes) -> Mismatch | None:
        """Return how a payload breaks the schema, or None. The description quotes no value."""
        try:
            self._validator.validate_json(payload, strict=True)
        except ValidationError as error:
            faults = error.errors(include_input=False)
            if not any(fault["type"] in _INCONCLUSIVE for fault in faults):
                deepest = max(faults, key=lambda fault: len(fault["loc"]))
                return Mismatch(deepest["msg"], tuple(step for step in deepest["loc"] if step != ""))
        return None


class _Translation:
    """Translates a JSON Schema to a core schema."""

    def __init__(self, document: dict[str, Any]) -> None:
        self._document = document
        self._targets = {f"#/$defs/{name}": node for name, node in document.get("$defs", {}).items()}
        self._definitions: dict[str, Any] = {}
        self._recursions: list[Any] = []
        self._has_untagged_models = False

    def schema(self) -> Any:
        """Return the core schema of the whole document."""
        root = self._node(self._document)
        if self._has_untagged_models:  # trying several models at each level of a tree would take exponential time
            for reference in self._recursions:
                reference.clear()
                reference.update(_ANY)
        return core_schema.definitions_schema(root, list(self._definitions.values()))

    def _node(self, node: Any) -> Any:
        """Translate one schema of the document."""
        match node:
            case {"$ref": name} if name in self._targets:
                return self._reference(name)
            case {"anyOf": [_, *_]} | {"oneOf": [_, *_]}:
                return self._union(self._alternatives(node))
            case dict() if constants := _constants(node):
                return core_schema.literal_schema(constants)
            case {"type": "object"}:
                return self._object(node)
            case {"type": "array", "prefixItems": [*items]}:
                is_fixed = node.get("minItems") == node.get("maxItems") == len(items)
                return core_schema.tuple_schema([self._node(item) for item in items]) if is_fixed else _ANY
            case {"type": "array"}:
                items = self._node(node.get("items"))
                return core_schema.list_schema(items, min_length=node.get("minItems"), max_length=node.get("maxItems"))
            case {"type": "string"}:
                return _string(node)
            case {"type": "integer" | "number"}:
                return _number(node)
            case {"type": "boolean"}:
                return core_schema.bool_schema()
            case {"type": "null"}:
                return core_schema.none_schema()
        return _ANY

    def _reference(self, name: str) -> Any:
        """Return a reference to a definition, which is translated on first use."""
        reference = core_schema.definition_reference_schema(name)
        if name not in self._definitions:
            self._definitions[name] = None
            self._definitions[name] = {**self._node(self._targets[name]), "ref": name}
        elif self._definitions[name] is None:
            self._recursions.append(reference)
        return reference

    def _alternatives(self, node: dict[str, Any]) -> list[Any]:
        """Return the members of a union, with those of the unions that are directly in it."""
        members = node.get("anyOf") or node.get("oneOf")
        return [each for member in members for each in self._alternatives(member)] if members else [node]

    def _union(self, members: list[Any]) -> Any:
        """Translate a union. If its members have a tag, only the member with the value's tag is tried."""
        if len(members) > 1 and {"type": "null"} in members:
            members.remove({"type": "null"})
            return core_schema.nullable_schema(self._union(members))
        choices = [self._node(member) for member in members]
        if len(choices) == 1:
            return choices[0]
        fields = [self._targets.get(member.get("$ref"), member).get("properties", {}) for member in members]
        for name in fields[0]:
            tags = [_constants(each.get(name, {})) for each in fields]
            by_tag = {tag: choice for own, choice in zip(tags, choices, strict=True) for tag in own}
            if all(tags) and len(by_tag) == sum(map(len, tags)):
                return core_schema.tagged_union_schema(by_tag, name)
        self._has_untagged_models |= sum("$ref" in json.dumps(member) for member in members) > 1
        return _first_that_fits(choices)

    def _object(self, node: dict[str, Any]) -> Any:
        """Translate a map, or an object with fields."""
        others = True if "patternProperties" in node else node.get("additionalProperties", True)
        if "properties" not in node:
            least, most = node.get("minProperties"), node.get("maxProperties")
            return core_schema.dict_schema(values_schema=self._node(others), min_length=least, max_length=most)
        fields = {
            name: core_schema.typed_dict_field(self._node(field), required=name in node.get("required", ()))
            for name, field in node["properties"].items()
        }
        return core_schema.typed_dict_schema(fields, extra_behavior="forbid" if others is False else "ignore")


def _constants(node: dict[str, Any]) -> list[Any]:
    """Return the values that `const` or `enum` allows, if all are strings or integers."""
    values = [node["const"]] if "const" in node else node.get("enum", [])
    if node.get("type") == "number":  # a float field writes the constant 1 as 1.0
        return []
    return values if all(type(value) in (str, int) for value in values) else []


def _string(node: dict[str, Any]) -> Any:
    """Translate a string. A pattern that Pydantic's regex engine cannot compile is left out."""
    schema = core_schema.str_schema(min_length=node.get("minLength"), max_length=node.get("maxLength"))
    if "pattern" in node:
        schema["pattern"] = node["pattern"]
        try:
            SchemaValidator(schema)
        except SchemaError:
            del schema["pattern"]
    return schema


def _number(node: dict[str, Any]) -> Any:
    """Translate a number or an integer. As in JSON Schema, 5.0 is an integer."""
    bounds = {name: node[keyword] for keyword, name in _BOUNDS.items() if keyword in node}
    bounds |= {name: int(bound) for name, bound in bounds.items() if bound % 1 == 0}  # as in `lt=1e18`
    is_integer = node["type"] == "integer"
    step = node.get("multipleOf", 1) if is_integer else None
    as_float = core_schema.float_schema(multiple_of=step, **bounds)
    if any(type(limit) is float for limit in (step, *bounds.values())):
        return as_float
    as_integer = core_schema.int_schema(multiple_of=step, **bounds)  # Pydantic 2.11 takes no long integer as a float
    return _first_that_fits([as_integer, as_float] if is_integer else [as_float, as_integer])


def _first_that_fits(choices: list[Any]) -> Any:
    """Return a union whose members have an empty label, which `fault_in` removes from a path."""
    return core_schema.union_schema([(choice, "") for choice in choices], mode="left_to_right")
