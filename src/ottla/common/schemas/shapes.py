"""The outline of the values that a schema takes: the record's name, and what each of its fields may hold."""

import base64
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import Flag, auto
from typing import Any, Final

lazy from google.protobuf.descriptor_pb2 import FileDescriptorProto

from ottla.common.schemas.model import InvalidValue, ParsedSchema, SchemaType, Source
lazy from ottla.common.schemas.avro.logical import logical_type


class Kind(Flag):
    """What a value may be in JSON. No kind at all means that the schema does not say."""

    NULL = auto()
    BOOLEAN = auto()
    INTEGER = auto()
    NUMBER = auto()
    DECIMAL = auto()
    """A number that is given as a string, to keep its digits."""
    TEXT = auto()
    SYMBOL = auto()
    """A string that cannot be empty or padded, such as a date or the member of an enum."""
    STRUCTURE = auto()
    MILLISECONDS = auto()
    """An Avro timestamp, which a cell may also give as the stored number."""
    MICROSECONDS = auto()
    NANOSECONDS = auto()


@dataclass(frozen=True, slots=True)
class Shape:
    """A value or one of its fields. Only the outermost shape has a `name` and `fields`.

    Attributes:
        kinds: What it may be.
        is_optional: Whether the field may be left out.
        name: The record's full name, or a JSON schema's title.
        fields: The record's declared fields.
        is_open: Whether it may have further fields.
        branches: The names by which JSON may select a branch of an Avro union, if it has several besides null.
        format: What the schema says about a field's text without checking it, such as "date" or "uuid".
    """

    kinds: Kind
    is_optional: bool = False
    name: str | None = None
    fields: Mapping[str, Shape] = field(default_factory=dict)
    is_open: bool = False
    branches: frozenset[str] = frozenset()
    format: str | None = None


_AVRO_KINDS: Final = {
    "null": Kind.NULL,
    "boolean": Kind.BOOLEAN,
    **dict.fromkeys(("int", "long"), Kind.INTEGER),
    **dict.fromkeys(("float", "double"), Kind.NUMBER),
    **dict.fromkeys(("string", "bytes", "fixed"), Kind.TEXT),
    **dict.fromkeys(("enum", "date", "time-millis", "time-micros", "uuid"), Kind.SYMBOL),
    **dict.fromkeys(("timestamp-millis", "local-timestamp-millis"), Kind.SYMBOL | Kind.MILLISECONDS),
    **dict.fromkeys(("timestamp-micros", "local-timestamp-micros"), Kind.SYMBOL | Kind.MICROSECONDS),
    **dict.fromkeys(("record", "error", "array", "map"), Kind.STRUCTURE),
    "decimal": Kind.DECIMAL,
}
_JSON_KINDS: Final = {
    "null": Kind.NULL,
    "boolean": Kind.BOOLEAN,
    "integer": Kind.INTEGER,
    "number": Kind.NUMBER,
    "string": Kind.TEXT,
    **dict.fromkeys(("array", "object"), Kind.STRUCTURE),
}
_CONSTANT_KINDS: Final = ((type(None), "null"), (bool, "boolean"), (int, "integer"), (float, "number"), (str, "string"))
_PROTOBUF_KINDS: Final = {
    "bool": Kind.BOOLEAN,
    **dict.fromkeys(("float", "double"), Kind.NUMBER),
    **dict.fromkeys(("string", "bytes"), Kind.TEXT),
    **dict.fromkeys(("timestamp", "duration", "fieldmask"), Kind.SYMBOL),
    **dict.fromkeys(("message", "group", "struct", "list", "any", "empty"), Kind.STRUCTURE),
    "enum": Kind.SYMBOL | Kind.INTEGER,
    "": Kind(0),  # google.protobuf.Value
}


def shape_of(source: Source, parsed: ParsedSchema, message: str | None = None) -> Shape:
    """Return a schema's outline. `message` selects a Protobuf message; `InvalidValue` is raised if there is none."""
    schema: Any = parsed
    if source.type is SchemaType.JSON:
        return _json_shape(schema.root, schema.title)
    return _avro_shape(schema.root) if source.type is SchemaType.AVRO else _protobuf_shape(schema.serialized(), message)


def _avro_shape(root: Any) -> Shape:
    records = [branch for branch in _branches(root) if branch.type in ("record", "error")]
    fields = {
        each.name: Shape(
            _avro_kinds(each.type), each.has_default, branches=_branch_names(each.type), format=_avro_format(each.type)
        )
        for each in (records[0].fields if len(records) == 1 else ())
    }
    name = root.fullname if "name" in root.props else None
    return Shape(_avro_kinds(root), name=name, fields=fields, is_open=len(records) != 1, branches=_branch_names(root))


def _branches(type_: Any) -> list[Any]:
    return type_.schemas if type_.type == "union" else [type_]


def _avro_kinds(type_: Any) -> Kind:
    def kind(branch: Any) -> Kind:
        if branch.type == "long" and branch.props.get("logicalType") in ("timestamp-nanos", "local-timestamp-nanos"):
            return Kind.NANOSECONDS  # only ever a number, since Python's types cannot hold it
        return _AVRO_KINDS[logical_type(branch) or branch.type]

    return _union(map(kind, _branches(type_)))


def _avro_format(type_: Any) -> str | None:
    branches = [(each.type, each.props.get("logicalType")) for each in _branches(type_) if each.type != "null"]
    return "uuid" if branches == [("string", "uuid")] else None


def _branch_names(type_: Any) -> frozenset[str]:
    branches = [branch for branch in _branches(type_) if branch.type != "null"]
    names = (getattr(branch, name, branch.type) for branch in branches for name in ("fullname", "name"))
    return frozenset(names if len(branches) > 1 else ())


def _union(kinds: Iterable[Kind]) -> Kind:
    combined = Kind(0)
    for kind in kinds:
        combined |= kind
    return combined


def _json_shape(root: Any, title: str | None) -> Shape:
    found = list(json_parts(root))
    required = {name for part in found for name in part.get("required", ())}
    fields: dict[str, Shape] = {}
    for part in found:
        for name, node in part.get("properties", {}).items():
            earlier = fields[name].kinds if name in fields else Kind(0)
            format_ = None if name in fields else _json_format(node)
            fields[name] = Shape(earlier | json_kinds(node), name not in required, format=format_)
    return Shape(json_kinds(root), name=title, fields=fields, is_open=True)


def _json_format(node: Any) -> str | None:
    """Return the format, if every string that the node allows has the same."""
    formats = {getattr(part, "format", None) for part in json_parts(node) if "string" in _json_types(part)}
    return formats.pop() if len(formats) == 1 else None


def json_parts(node: Any) -> Iterator[dict[str, Any]]:
    """Yield a node of the linker's graph and those that it combines, which include the target of a `$ref`."""
    pending, seen = [node], set()
    while pending:
        node = pending.pop()
        if isinstance(node, dict) and id(node) not in seen:
            seen.add(id(node))
            yield node
            for keyword in ("allOf", "anyOf", "oneOf"):
                pending += node.get(keyword, ())


def json_kinds(node: Any) -> Kind:
    """Return what a node of a JSON schema allows."""
    return _union(_JSON_KINDS[name] for part in json_parts(node) for name in _json_types(part))


def _json_types(node: dict[str, Any]) -> Iterator[str]:
    yield from node.get("type", ())
    for constant in node.get("enum", {}).values():
        yield next((name for kind, name in _CONSTANT_KINDS if isinstance(constant, kind)), "object")


def _protobuf_shape(serialized: str, message: str | None) -> Shape:
    def walk(messages: Iterable[Any], scope: str) -> Iterator[tuple[str, Any]]:
        for each in messages:
            yield scope + each.name, each
            yield from walk(each.nested_type, f"{scope}{each.name}.")

    file = FileDescriptorProto.FromString(base64.b64decode(serialized))
    package = f"{file.package}." if file.package else ""
    declared = dict(walk(file.message_type, package))
    candidates = list(declared)[:1] if message is None else [package + message, message.removeprefix(".")]
    name = next((name for name in candidates if name in declared), None)
    if name is None:
        listed = ", ".join(list(declared)[:20]) or "none"
        raise InvalidValue(f"the schema has no message{f' {message!r}' if message else ''}; it declares {listed}")
    fields = {
        each.name: Shape(_protobuf_kinds(each), each.label != each.LABEL_REQUIRED) for each in declared[name].field
    }
    return Shape(Kind.STRUCTURE, name=name, fields=fields)


def _protobuf_kinds(descriptor: Any) -> Kind:
    if descriptor.label == descriptor.LABEL_REPEATED:
        return Kind.STRUCTURE
    name = descriptor.Type.Name(descriptor.type).removeprefix("TYPE_").lower()
    if name == "message" and descriptor.type_name.startswith(".google.protobuf."):
        name = descriptor.type_name.rpartition(".")[2].removesuffix("Value").lower()
    return _PROTOBUF_KINDS.get(name, Kind.INTEGER)
