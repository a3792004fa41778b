"""The outline of the values that a schema takes: the record's name, and what each of its fields may hold."""

from __future__ import annotations

import base64
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import Flag, auto
from typing import Any, Final

from ottla.schemas.json_text import load
from ottla.schemas.model import InvalidValue, ParsedSchema, SchemaType, Source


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


@dataclass(frozen=True, slots=True)
class Shape:
    """A value or one of its fields. Only the outermost shape has a `name` and `fields`.

    Attributes:
        kinds: What it may be.
        is_optional: Whether the field may be left out.
        name: The record's full name, or a JSON schema's title.
        fields: The record's declared fields.
        is_open: Whether it may have further fields.
    """

    kinds: Kind
    is_optional: bool = False
    name: str | None = None
    fields: Mapping[str, Shape] = field(default_factory=dict)
    is_open: bool = False


_AVRO_KINDS: Final = {
    "null": Kind.NULL,
    "boolean": Kind.BOOLEAN,
    **dict.fromkeys(("int", "long"), Kind.INTEGER),
    **dict.fromkeys(("float", "double"), Kind.NUMBER),
    **dict.fromkeys(("string", "bytes", "fixed"), Kind.TEXT),
    **dict.fromkeys(("enum", "date", "uuid"), Kind.SYMBOL),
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
    if source.type is SchemaType.JSON:
        return _json_shape(source)
    schema: Any = parsed
    return _avro_shape(schema.root) if source.type is SchemaType.AVRO else _protobuf_shape(schema.serialized(), message)


def _avro_shape(root: Any) -> Shape:
    records = [branch for branch in _branches(root) if branch.type in ("record", "error")]
    fields = {
        each.name: Shape(_avro_kinds(each.type), each.has_default)
        for each in (records[0].fields if len(records) == 1 else ())
    }
    name = root.fullname if "name" in root.props else None
    return Shape(_avro_kinds(root), name=name, fields=fields, is_open=len(records) != 1)


def _branches(type_: Any) -> list[Any]:
    return type_.schemas if type_.type == "union" else [type_]


def _avro_kinds(type_: Any) -> Kind:
    from ottla.schemas.avro.logical import logical_type  # CSV input uses this module without the extra

    time = Kind.SYMBOL | Kind.INTEGER
    return _union(_AVRO_KINDS.get(logical_type(branch) or branch.type, time) for branch in _branches(type_))


def _union(kinds: Iterable[Kind]) -> Kind:
    combined = Kind(0)
    for kind in kinds:
        combined |= kind
    return combined


def _json_shape(source: Source) -> Shape:
    documents: dict[int, Any] = {}

    def document(of: Source) -> Any:
        if id(of) not in documents:
            documents[id(of)] = load(of.text, comments=True)
        return documents[id(of)]

    def parts(node: Any, within: Source) -> Iterator[tuple[dict[str, Any], Source]]:
        """Yield a subschema and those that it combines or refers to."""
        pending, seen = [(node, within)], set()
        while pending:
            node, within = pending.pop()
            if isinstance(node, dict) and id(node) not in seen:
                seen.add(id(node))
                yield node, within
                for keyword in ("allOf", "anyOf", "oneOf"):
                    pending += [(each, within) for each in _listed(node.get(keyword))]
                name, _, pointer = str(node.get("$ref", "?")).partition("#")
                if target := dict(within.references).get(name) if name else within:
                    pending.append((_pointed(document(target), pointer), target))

    def kinds(node: Any, within: Source) -> Kind:
        return _union(_JSON_KINDS.get(name, Kind(0)) for part, _ in parts(node, within) for name in _json_types(part))

    root = document(source)
    found = list(parts(root, source))
    required = {name for part, _ in found for name in _listed(part.get("required")) if isinstance(name, str)}
    fields: dict[str, Shape] = {}
    for part, within in found:
        for name, node in part["properties"].items() if isinstance(part.get("properties"), dict) else ():
            earlier = fields[name].kinds if name in fields else Kind(0)
            fields[name] = Shape(earlier | kinds(node, within), name not in required)
    title = root.get("title") if isinstance(root, dict) else None
    return Shape(kinds(root, source), name=title if isinstance(title, str) else None, fields=fields, is_open=True)


def _listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [] if value is None else [value]


def _json_types(node: dict[str, Any]) -> Iterator[str]:
    yield from map(str, _listed(node.get("type")))
    for constant in [*_listed(node.get("enum")), *([node["const"]] if "const" in node else [])]:
        yield next((name for kind, name in _CONSTANT_KINDS if isinstance(constant, kind)), "object")


def _pointed(node: Any, pointer: str) -> Any:
    for step in pointer.split("/")[1:] if pointer.startswith("/") or not pointer else [None]:
        node = node.get(step.replace("~1", "/").replace("~0", "~")) if step and isinstance(node, dict) else None
    return node


def _protobuf_shape(serialized: str, message: str | None) -> Shape:
    from google.protobuf.descriptor_pb2 import FileDescriptorProto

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
