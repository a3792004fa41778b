"""Compatibility of the JSON Schema keywords that have no subschemas: the reader's may not be stricter."""

import math
import re
from collections.abc import Iterator
from typing import Any, Final

from ottla.common.inputs.wording import shortened
from ottla.common.schemas.comparison import SchemaFinding
from ottla.common.schemas.json_schema.nodes import Node, is_multiple
from ottla.common.schemas.json_text import shown

ALL_TYPES: Final = frozenset({"null", "boolean", "integer", "number", "string", "array", "object"})
_TYPE_NAMES: Final = {type(None): "null", bool: "boolean", int: "integer", str: "string", list: "array", dict: "object"}
_COUNTED: Final = {"string": "Length", "array": "Items", "object": "Properties"}


def type_of(value: Any) -> str:
    """Return the narrowest JSON type of a value."""
    return _TYPE_NAMES.get(type(value)) or ("integer" if value.is_integer() else "number")


def types_of(node: Node) -> frozenset[str]:
    """Return the types that a node's `type` allows. `number` brings `integer` with it."""
    types = frozenset(node.get("type", ALL_TYPES))
    return types | {"integer"} if "number" in types else types


def written_types(writer: Node) -> frozenset[str]:
    """Return the types that a writer's values can have."""
    types = types_of(writer)
    return types.intersection(map(type_of, writer["enum"].values())) if "enum" in writer else types


def rule_name(keyword: str, change: str) -> str:
    """Return a name such as MAX_LENGTH_ADDED."""
    return f"{re.sub('(?=[A-Z])', '_', keyword).upper()}_{change}"


def type_findings(reader: Node, types: frozenset[str]) -> list[SchemaFinding]:
    """Check that the reader allows all of a writer's types."""
    lost = types - types_of(reader)
    if not lost:
        return []
    names = "any type" if types == ALL_TYPES else " or ".join(sorted(lost - {"integer"} if "number" in lost else lost))
    rule = "TYPE_NARROWED" if types & types_of(reader) else "TYPE_CHANGED"
    return [SchemaFinding(rule, f"{names} cannot be read as {' or '.join(reader['type'])}")]


def bound_findings(reader: Node, writer: Node, types: frozenset[str]) -> Iterator[SchemaFinding]:
    """Check the keywords that restrict values of the writer's `types`."""
    if "enum" in reader:
        yield from _enum(reader["enum"], writer, types)
    for kind, counted in _COUNTED.items():
        if kind in types:
            yield from count_findings(reader, writer, counted)
    if "string" in types and reader.get("pattern") not in (None, writer.get("pattern")):
        change = "CHANGED" if "pattern" in writer else "ADDED"
        yield SchemaFinding(f"PATTERN_{change}", f"only the reader has the pattern {shown(reader['pattern'])}")
    if "array" in types and reader.get("uniqueItems") and not writer.get("uniqueItems"):
        yield SchemaFinding("UNIQUE_ITEMS_ADDED", "only the reader demands unique items")
    if "integer" in types or "number" in types:
        yield from _range(reader, writer, "minimum", "exclusiveMinimum", 1)
        yield from _range(reader, writer, "maximum", "exclusiveMaximum", -1)
        step = writer.get("multipleOf", None if "number" in types else 1)
        if "multipleOf" in reader and (step is None or not is_multiple(step, reader["multipleOf"])):
            yield _stricter(reader, writer, "multipleOf", "CHANGED")


def count_findings(reader: Node, writer: Node, counted: str, least: int = 0) -> Iterator[SchemaFinding]:
    """Check a pair of keywords such as minItems and maxItems. `least` is the minimum's default."""
    low, high = f"min{counted}", f"max{counted}"
    if reader.get(low, least) > writer.get(low, least):
        yield _stricter(Node({low: least} | reader), writer, low, "INCREASED")
    if reader.get(high, math.inf) < writer.get(high, math.inf):
        yield _stricter(reader, writer, high, "DECREASED")


def _enum(allowed: dict[str, Any], writer: Node, types: frozenset[str]) -> Iterator[SchemaFinding]:
    if "enum" in writer:
        written = [text for text, value in writer["enum"].items() if type_of(value) in types]
    elif types <= {"null", "boolean"}:
        written = ["null"] * ("null" in types) + ["true", "false"] * ("boolean" in types)
    else:
        yield SchemaFinding("ENUM_ADDED", "only the reader is limited to listed values")
        return
    if missing := ", ".join(text for text in written if text not in allowed):
        message = f"the reader does not allow {shortened(missing)}"
        yield SchemaFinding("ENUM_ARRAY_NARROWED", message, excludes_all=not any(text in allowed for text in written))


def _range(reader: Node, writer: Node, inclusive: str, exclusive: str, sign: int) -> Iterator[SchemaFinding]:
    def strictness(node: Node, keyword: str) -> tuple[float, bool]:
        return (sign * node[keyword], keyword == exclusive) if keyword in node else (-math.inf, False)

    written = max(strictness(writer, inclusive), strictness(writer, exclusive))
    for keyword in (inclusive, exclusive):
        if strictness(reader, keyword) > written:
            yield _stricter(reader, writer, keyword, "INCREASED" if sign > 0 else "DECREASED")


def _stricter(reader: Node, writer: Node, keyword: str, change: str) -> SchemaFinding:
    if keyword not in writer:
        return SchemaFinding(rule_name(keyword, "ADDED"), f"only the reader has {keyword} {shown(reader[keyword])}")
    message = f"{keyword} is {shown(reader[keyword])} for the reader, but {shown(writer[keyword])} for the writer"
    return SchemaFinding(rule_name(keyword, change), message)
