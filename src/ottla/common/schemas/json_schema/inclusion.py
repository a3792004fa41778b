"""Decides whether one JSON schema accepts what another allows, by comparing them keyword by keyword.

Three changes that can break a reader therefore pass:

* A `format` changes.
* A value comes to match two alternatives of a `oneOf`.
* A property is removed from an object that combines `unevaluatedProperties` with alternatives, conditions or patterns.
"""

from collections.abc import Iterator
from typing import Final

from ottla.common.schemas.comparison import Comparison, SchemaFinding
from ottla.common.schemas.json_schema.bounds import (
    bound_findings,
    count_findings,
    rule_name,
    type_findings,
    written_types,
)
from ottla.common.schemas.json_schema.nodes import Node, Schema
from ottla.common.schemas.json_schema.parts import ANYTHING, Parts, branches_of, has_default
from ottla.common.schemas.json_schema.patterns import UnsupportedPattern, matches
from ottla.common.schemas.json_text import shown

_TYPE_RULES: Final = ("TYPE_CHANGED", "TYPE_NARROWED")


class Inclusion(Comparison[Schema]):
    """With `lenient`, an open object is taken to hold only the properties that it declares."""

    def __init__(self, *, lenient: bool) -> None:
        super().__init__()
        self._lenient = lenient
        self._parts = Parts(self.spend)
        self._last_match: dict[int, int] = {}

    def compare(self, reader: Schema, writer: Schema, step: str | int | None = None) -> list[SchemaFinding]:
        return super().compare(self._parts.simplest(reader), self._parts.simplest(writer), step)

    def differences(self, reader: Schema, writer: Schema) -> list[SchemaFinding]:
        demands, promises = self._parts.of(reader), self._parts.of(writer)
        if promises is None or demands == []:
            return []
        if demands is None:
            return [SchemaFinding("SCHEMA_REMOVED", "the reader allows no value here")]
        if len(demands) > 1:
            return [finding for demand in demands for finding in self.compare(demand, writer)]
        if len(promises) > 1:
            return self._any_promise(demands[0], writer)
        promise = promises[0] if promises else ANYTHING
        if _becomes_one_of(demands[0], promise):
            return [SchemaFinding("COMBINED_TYPE_CHANGED", "the reader has oneOf where the writer has none; use anyOf")]
        return self._single_parts(demands[0], promise)

    def _single_parts(self, reader: Node, writer: Node) -> list[SchemaFinding]:
        written = branches_of(writer)
        if branches_of(reader) is not None:
            alternatives = [writer] if written is None else written
            return [finding for each in alternatives for finding in self._alternative(reader, each)]
        if written is not None:
            return [finding for branch in written for finding in self.compare(reader, branch)]
        try:
            return list(self._keywords(reader, writer))
        except UnsupportedPattern as error:
            return [SchemaFinding("PATTERN_UNSUPPORTED", str(error))]

    def _alternative(self, reader: Node, writer: Schema) -> list[SchemaFinding]:
        """Find one of the reader's branches that accepts `writer`, or one for each of its types or branches."""
        findings = self._any_branch(reader, writer)
        promises = self._parts.of(writer)
        if promises is None or not findings:
            return []
        if len(promises) > 1 or (promises and branches_of(promises[0]) is not None):
            return self.compare(reader, writer)
        by_type = self._parts.by_type(promises[0] if promises else ANYTHING)
        return [finding for each in by_type for finding in self._any_branch(reader, each)]

    def _any_promise(self, reader: Node, writer: Schema) -> list[SchemaFinding]:
        """A writer's values satisfy all of its parts, so one part that the reader accepts is enough."""
        is_union = branches_of(reader) is not None
        promises = self._parts.pooled(writer)
        alike = [each for each in promises if (branches_of(each) is not None) == is_union]
        # Under the lenient policy, a part that says nothing about a property would hide a change to it.
        unlike = [each for each in promises if (branches_of(each) is not None) != is_union]
        others = [] if self._lenient and alike else unlike
        self.spend(len(promises) // 20)
        failures = []
        for promise in alike + others:
            failures.append(self.compare(reader, promise))
            if not failures[-1]:
                return []
        if is_union and not (self._lenient and alike) and not self._any_branch(reader, writer):
            return []
        return min(failures[: len(alike) or None], key=_distance)

    def _any_branch(self, reader: Node, writer: Schema) -> list[SchemaFinding]:
        branches = branches_of(reader) or []
        start = self._last_match.get(id(reader), 0)  # versions mostly keep their order, which makes this linear
        closest: list[SchemaFinding] = []
        for offset in range(len(branches)):
            index = (start + offset) % len(branches)
            findings = self.compare(branches[index], writer)
            if not findings:
                self._last_match[id(reader)] = index
                return []
            closest = min(closest or findings, findings, key=_distance)
        if closest and not _distance(closest)[0]:
            return closest
        return [
            SchemaFinding("SUM_TYPE_NARROWED", "none of the reader's alternatives accepts one of the writer's types")
        ]

    def _keywords(self, reader: Node, writer: Node) -> Iterator[SchemaFinding]:
        self.spend(len(writer.get("enum", ())) // 20)
        types = written_types(writer)
        if findings := type_findings(reader, types):
            yield from findings
            return
        yield from bound_findings(reader, writer, types)
        if "object" in types:
            yield from self._properties(reader, writer)
            yield from self._undeclared_properties(reader, writer)
            yield from self._requirements(reader, writer)
            yield from self._subschemas(reader, writer, "propertyNames", "unevaluatedProperties")
        if "array" in types:
            yield from self._items(reader, writer)
        yield from self._conditions(reader, writer)

    def _properties(self, reader: Node, writer: Node) -> Iterator[SchemaFinding]:
        read, written = reader.get("properties", {}), writer.get("properties", {})
        self.spend(len(read) + len(written))
        for name, schema in written.items():
            if name in read:
                yield from self.compare(read[name], schema, name)
                continue
            for cover in self._covers(reader, name):
                if not self.compare(cover, schema):
                    continue
                if cover is False:
                    message = "the reader lacks this property and allows no others"
                    yield SchemaFinding("PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL", message, (name,))
                else:
                    message = "the reader lacks this property, and its schema for other properties does not accept it"
                    yield SchemaFinding(
                        "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL", message, (name,)
                    )
        for name, schema in read.items():
            if name in written:
                continue
            covers = self._covers(writer, name)
            if not all(self.compare(schema, cover) for cover in covers):
                continue
            if any(self._parts.of(cover) for cover in covers):
                message = "the writer's schema for other properties allows values that the reader's property does not"
                yield SchemaFinding("PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL", message, (name,))
            elif not self._lenient:
                message = (
                    "the writer lacks this property but allows any others, so its data may hold any value here; "
                    'use "additionalProperties": false from the first version, or the LENIENT compatibility policy'
                )
                yield SchemaFinding("PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", message, (name,))

    def _covers(self, node: Node, name: str) -> list[Schema]:
        """Return the schemas that apply to a property which `node` does not declare."""
        patterns = node.get("patternProperties", {})
        matching = [schema for pattern, schema in patterns.items() if matches(pattern, name, self.spend)]
        return matching or [node.get("additionalProperties", True)]

    def _undeclared_properties(self, reader: Node, writer: Node) -> Iterator[SchemaFinding]:
        read, written = reader.get("patternProperties", {}), writer.get("patternProperties", {})
        read_rest, written_rest = reader.get("additionalProperties", True), writer.get("additionalProperties", True)
        for pattern, schema in written.items():
            yield from self.compare(read.get(pattern, read_rest), schema, f"/{pattern}/")
        for pattern, schema in read.items():
            if pattern in written:
                continue
            if not (self._lenient and self._parts.of(written_rest) == []):
                yield from self.compare(schema, written_rest, f"/{pattern}/")
            self.spend(len(writer.get("properties", ())) // 20)
            for name, declared in writer.get("properties", {}).items():
                if name in reader.get("properties", ()) and matches(pattern, name, self.spend):
                    yield from self.compare(schema, declared, name)
        if self.compare(read_rest, written_rest):
            if read_rest is False:
                yield SchemaFinding("ADDITIONAL_PROPERTIES_REMOVED", "only the writer allows undeclared properties")
            else:
                yield SchemaFinding("ADDITIONAL_PROPERTIES_NARROWED", "the reader allows fewer undeclared properties")

    def _requirements(self, reader: Node, writer: Node) -> Iterator[SchemaFinding]:
        present = set(writer.get("required", ()))
        self.spend((len(present) + len(reader.get("required", ()))) // 20)
        for name in reader.get("required", ()):
            if name not in present and not has_default(reader.get("properties", {}).get(name, True)):
                message = "only the reader requires this property, and it has no default"
                yield SchemaFinding("REQUIRED_ATTRIBUTE_ADDED", message, (name,))
        for name, needed in reader.get("dependentRequired", {}).items():
            promised = writer.get("dependentRequired", {}).get(name, ())
            self.spend(1 + (len(needed) + len(promised)) // 20)
            if missing := sorted(set(needed).difference(promised) - present):
                message = f"only the reader requires {shown(missing[0])} with this property"
                yield SchemaFinding("DEPENDENCY_ARRAY_EXTENDED", message, (name,))
        for name, schema in reader.get("dependentSchemas", {}).items():
            if self.compare(schema, writer.get("dependentSchemas", {}).get(name, True)):
                message = "the reader demands more of an object with this property"
                yield SchemaFinding("DEPENDENCY_SCHEMA_NARROWED", message, (name,))

    def _items(self, reader: Node, writer: Node) -> Iterator[SchemaFinding]:
        read, written = reader.get("prefixItems", ()), writer.get("prefixItems", ())
        read_rest, written_rest = reader.get("items", True), writer.get("items", True)
        longest = max(len(read), len(written))
        for index in range(int(min(longest, writer.get("maxItems", longest)))):
            yield from self.compare(
                read[index] if index < len(read) else read_rest,
                written[index] if index < len(written) else written_rest,
                index,
            )
        if writer.get("maxItems", longest + 1) > longest:
            yield from self.compare(read_rest, written_rest, "[]")
        yield from self._subschemas(reader, writer, "unevaluatedItems")
        if "contains" in reader and "contains" not in writer:
            yield SchemaFinding("CONTAINS_ADDED", "only the reader has contains")
        elif "contains" in reader:
            yield from self._subschemas(reader, writer, "contains")
            yield from count_findings(reader, writer, "Contains", least=1)

    def _conditions(self, reader: Node, writer: Node) -> Iterator[SchemaFinding]:
        if "not" in reader and self.compare(writer.get("not", False), reader["not"]):
            yield SchemaFinding("NOT_TYPE_EXTENDED", 'the reader excludes more with "not"')
        if "if" not in reader:
            return
        if "if" in writer and not (
            self.compare(reader["if"], writer["if"]) or self.compare(writer["if"], reader["if"])
        ):
            for keyword in ("then", "else"):
                yield from self.compare(reader.get(keyword, True), writer.get(keyword, True))
        elif any(self.compare(reader.get(keyword, True), writer) for keyword in ("then", "else")):
            yield SchemaFinding("CONDITION_CHANGED", 'the reader has an "if" that the writer lacks')

    def _subschemas(self, reader: Node, writer: Node, *keywords: str) -> Iterator[SchemaFinding]:
        for keyword in keywords:
            if keyword in reader and self.compare(reader[keyword], writer.get(keyword, True)):
                yield SchemaFinding(rule_name(keyword, "NARROWED"), f"the reader's {keyword} allows less")


def _becomes_one_of(reader: Node, writer: Node) -> bool:
    """Confluent's registry lets no other combination become oneOf, and counts `type` with `enum` as a combination."""
    is_combined = "anyOf" in writer or len(writer.get("type", ())) > 1 or ("type" in writer and "enum" in writer)
    return is_combined and "oneOf" in reader


def _distance(findings: list[SchemaFinding]) -> tuple[bool, int, int]:
    """Rank failed alternatives, so that the message is about the one that was probably meant.

    An alternative that allows none of the writer's values for a property has another tag. It is another kind of
    object, however few its other differences are.
    """
    has_other_type = any(each.rule in _TYPE_RULES and not each.path for each in findings)
    other_tags = sum(each.excludes_all and len(each.path) == 1 for each in findings)
    return has_other_type, other_tags, len(findings)
