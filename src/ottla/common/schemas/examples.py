"""Makes up a value for a schema, as a starting point for a person. It ignores constraints such as patterns."""

import math
from typing import Any, Final

from ottla.common.schemas.avro.logical import logical_type
from ottla.common.schemas.avro.schema import AvroSchema
from ottla.common.schemas.json_schema.nodes import Node
from ottla.common.schemas.json_schema.schema import JsonSchema
from ottla.common.schemas.model import ParsedSchema
from ottla.common.schemas.protobuf.schema import ProtobufSchema

MAX_VALUES: Final = 500
MAX_DEPTH: Final = 20
_MAX_LENGTH: Final = 100

_DATE: Final = "2026-01-31"
_TIME: Final = "12:00:00"
_TIMESTAMP: Final = f"{_DATE}T{_TIME}Z"
_UUID: Final = "00000000-0000-4000-8000-000000000000"
_AVRO: Final = {
    "null": None,
    "boolean": False,
    **dict.fromkeys(("string", "bytes"), "text"),
    **dict.fromkeys(("float", "double"), 0.5),
    "decimal": "0",
    "uuid": _UUID,
    "date": _DATE,
    **dict.fromkeys(("time-millis", "time-micros"), _TIME),
    **dict.fromkeys(("timestamp-millis", "timestamp-micros"), _TIMESTAMP),
    **dict.fromkeys(("local-timestamp-millis", "local-timestamp-micros"), f"{_DATE}T{_TIME}"),
}
_JSON_FORMATS: Final = {"date": _DATE, "date-time": _TIMESTAMP, "email": "name@example.com", "uuid": _UUID}
_WELL_KNOWN: Final[dict[str, Any]] = {
    "google.protobuf.Timestamp": _TIMESTAMP,
    "google.protobuf.Duration": "1s",
    "google.protobuf.FieldMask": "name",
    "google.protobuf.Value": "text",
    "google.protobuf.ListValue": [],
    "google.protobuf.Struct": {},
    "google.protobuf.Any": {},
}


def example_of(schema: ParsedSchema, message: str | None = None) -> Any:
    """Return a value for `encode` with `from_json`. Recursive and very large schemas are cut short."""
    if isinstance(schema, AvroSchema):
        return _Example().avro(schema.root)
    if isinstance(schema, JsonSchema):
        return _Example().json(schema.root)
    assert isinstance(schema, ProtobufSchema)
    return _Example().protobuf(schema.descriptor(message))


class _Example:
    def __init__(self) -> None:
        self._open: list[object] = []
        self._left = MAX_VALUES

    def _can_enter(self, type_: object) -> bool:
        self._left -= 1
        return self._left >= 0 and len(self._open) < MAX_DEPTH and not any(type_ is each for each in self._open)

    def avro(self, type_: Any) -> Any:
        if not self._can_enter(type_):
            return None
        self._open.append(type_)
        value = self._avro_value(type_, logical_type(type_) or type_.type)
        self._open.pop()
        return value

    def _avro_value(self, type_: Any, kind: str) -> Any:
        if kind in ("record", "error"):
            return {field.name: self.avro(field.type) for field in type_.fields}
        if kind in ("array", "map"):
            item = self.avro(type_.items if kind == "array" else type_.values)
            items = {} if item is None else {"key": item}
            return items if kind == "map" else list(items.values())
        if kind == "union":
            branches = [branch for branch in type_.schemas if branch.type != "null"]
            value = self.avro(branches[0]) if branches else None
            if value is None or len(branches) == 1:
                return value
            return {branches[0].fullname if "name" in branches[0].props else branches[0].type: value}
        if kind == "enum":
            return next(iter(type_.symbols), None)
        return "0" * min(type_.size, _MAX_LENGTH) if kind == "fixed" else _AVRO.get(kind, 0)

    def json(self, node: Node | bool) -> Any:
        if not isinstance(node, Node) or not self._can_enter(node):
            return None
        if node.get("enum"):
            return next(iter(node["enum"].values()))
        self._open.append(node)
        value = self._json_value(node)
        for part in [*node.get("allOf", ()), *node.get("anyOf", ())[:1], *node.get("oneOf", ())[:1]]:
            other = self.json(part)
            if isinstance(value, dict) and isinstance(other, dict):
                value |= other
            elif value is None:
                value = other
        self._open.pop()
        return value

    def _json_value(self, node: Node) -> Any:
        kind = next((kind for kind in node.get("type", ()) if kind != "null"), "object" * ("properties" in node))
        if kind == "object":
            values = {name: self.json(each) for name, each in node.get("properties", {}).items()}
            return {name: each for name, each in values.items() if each is not None or name in node.get("required", ())}
        if kind == "array":
            items = [self.json(each) for each in node.get("prefixItems") or [node.get("items", False)]]
            return [item for item in items if item is not None]
        if kind == "string":
            length = min(max(node.get("minLength", 0), 4), node.get("maxLength", _MAX_LENGTH), _MAX_LENGTH)
            return _JSON_FORMATS.get(node.get("format", ""), ("text" * _MAX_LENGTH)[: int(length)])
        if kind in ("integer", "number"):
            return max(math.ceil(node.get("minimum", 0)), math.floor(node.get("exclusiveMinimum", -1)) + 1)
        return False if kind == "boolean" else None

    def protobuf(self, message: Any) -> Any:
        if message.full_name in _WELL_KNOWN:
            return _WELL_KNOWN[message.full_name]
        if not self._can_enter(message):
            return None
        self._open.append(message)
        first_choices = [
            field
            for field in message.fields[:MAX_VALUES]
            if field.containing_oneof is None or field is field.containing_oneof.fields[0]
        ]
        values = {field.name: self._protobuf_field(field) for field in first_choices}
        self._open.pop()
        if message.file.name == "google/protobuf/wrappers.proto":
            return values["value"]
        return {name: value for name, value in values.items() if value is not None}

    def _protobuf_field(self, field: Any) -> Any:
        self._left -= 1
        if self._left < 0:
            return None
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            return {}
        if field.message_type is not None:
            value = self.protobuf(field.message_type)
        elif field.enum_type is not None:
            value = field.enum_type.values[0].name
        else:
            value = {field.TYPE_STRING: "text", field.TYPE_BYTES: "dGV4dA==", field.TYPE_BOOL: False}.get(field.type, 0)
        return [value] if field.is_repeated and value is not None else value
