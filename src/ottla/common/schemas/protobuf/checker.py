"""Decides whether one Protobuf schema can read what another wrote. Fields are matched by number.

As in Confluent's registry, two changes that can break a reader pass:

* A field changes its type and, in the same version, moves into or out of a `oneof`.
* A repeated number becomes a proto3 field without a label, or the reverse.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Final

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.descriptor_pb2 import DescriptorProto, FeatureSet, FieldDescriptorProto

from ottla.common.schemas.model import Incompatibility
from ottla.common.schemas.protobuf.files import Files, oneof_of, qualified, type_keyword

# Types that map to the same value share their encoding. The others match only themselves.
_ENCODINGS: Final = {
    **dict.fromkeys(("int32", "int64", "uint32", "uint64", "bool", "enum"), "int64"),
    "sint32": "sint64",
    "sfixed32": "fixed32",
    "sfixed64": "fixed64",
    "string": "bytes",
}


@dataclass(frozen=True, slots=True)
class _Field:
    path: str
    kind: str  # scalar, message, group or map
    type: str  # a scalar's keyword, or a message's full name
    label: str | None  # None for proto3's fields without one
    oneof: str | None

    @property
    def description(self) -> str:
        return {"scalar": self.type, "map": "a map"}.get(self.kind, f"the {self.kind} {self.type}")


def incompatibilities(reader: Files, writer: Files) -> list[Incompatibility]:
    """Return why `reader` cannot read what `writer` wrote."""
    ours, theirs = reader.root.package, writer.root.package
    if ours != theirs:
        message = f"the reader's package is {ours!r}, but the writer's is {theirs!r}"
        return [Incompatibility("package", "PACKAGE_CHANGED", message)]
    return list(_Comparison(reader, writer).run())


def _declared(messages: Iterable[DescriptorProto], scope: str) -> Iterator[str]:
    for message in messages:
        if not message.options.map_entry:
            name = qualified(scope, message.name)
            yield name
            yield from _declared(message.nested_type, name)


def _fields(files: Files, name: str) -> dict[int, _Field]:
    message = files.messages[name]
    resolved = files.pool.FindMessageTypeByName(name)  # with the features of editions applied
    fields = {}
    for field in message.field:
        kind, type_name = "message", field.type_name[1:]
        if files.map_entry(field):
            kind = "map"
        elif resolved.fields_by_number[field.number].type == FieldDescriptor.TYPE_GROUP:
            kind = "group"
        elif field.type != FieldDescriptorProto.TYPE_MESSAGE:
            kind, type_name = "scalar", type_keyword(field)
        label = _label(field, files.syntaxes[resolved.file.name])
        fields[field.number] = _Field(f"{name}.{field.name}", kind, type_name, label, oneof_of(message, field))
    return fields


def _label(field: FieldDescriptorProto, syntax: str) -> str | None:
    if field.label == FieldDescriptorProto.LABEL_REPEATED:
        return "repeated"
    if (
        field.label == FieldDescriptorProto.LABEL_REQUIRED
        or field.options.features.field_presence == FeatureSet.LEGACY_REQUIRED
    ):
        return "required"
    return "optional" if field.proto3_optional or syntax != "proto3" else None


class _Comparison:
    """Compares the writer's messages, and the imported ones that their fields use, each once."""

    def __init__(self, reader: Files, writer: Files) -> None:
        self._reader = reader
        self._writer = writer
        self._pending: deque[str] = deque()
        self._seen: set[str] = set()

    def run(self) -> Iterator[Incompatibility]:
        kept = set(_declared(self._reader.root.message_type, self._reader.root.package))
        for name in _declared(self._writer.root.message_type, self._writer.root.package):
            if name in kept:
                self._schedule(name)
            else:
                yield Incompatibility(name, "MESSAGE_REMOVED", "the reader lacks this message")
        while self._pending:
            name = self._pending.popleft()
            ours, theirs = _fields(self._reader, name), _fields(self._writer, name)
            yield from self._compare_fields(ours, theirs)
            yield from _compare_oneofs(name, ours, theirs)

    def _schedule(self, name: str) -> None:
        if name not in self._seen:
            self._seen.add(name)
            self._pending.append(name)

    def _compare_fields(self, ours: dict[int, _Field], theirs: dict[int, _Field]) -> Iterator[Incompatibility]:
        for number, field in ours.items():
            written = theirs.get(number)
            # Like Confluent's registry, this treats a field that enters or leaves a oneof as a new field.
            if written is not None and written.oneof == field.oneof:
                yield from self._compare_field(number, field, written)
            elif field.label == "required":
                message = f"the reader requires field {number}, which the writer may omit"
                yield Incompatibility(field.path, "REQUIRED_FIELD_ADDED", message)
        for number, written in theirs.items():
            if written.label == "required" and number not in ours:
                message = f"the reader lacks field {number}, which the writer requires"
                yield Incompatibility(written.path, "REQUIRED_FIELD_REMOVED", message)

    def _compare_field(self, number: int, field: _Field, written: _Field) -> Iterator[Incompatibility]:
        def changed(rule: str, ours: str, theirs: str) -> Incompatibility:
            return Incompatibility(
                field.path, rule, f"field {number} is {ours} for the reader, but {theirs} for the writer"
            )

        encoding = _ENCODINGS.get(field.type, field.type)
        if field.kind != written.kind:
            yield changed("FIELD_KIND_CHANGED", field.description, written.description)
        elif field.kind == "map":
            entry, written_entry = _fields(self._reader, field.type), _fields(self._writer, written.type)
            for part, name in enumerate(("key", "value"), 1):
                member = replace(entry[part], path=f"{field.path}.{name}")
                yield from self._compare_field(part, member, written_entry[part])
        elif field.kind == "scalar":
            if encoding != _ENCODINGS.get(written.type, written.type):
                yield changed("FIELD_SCALAR_KIND_CHANGED", field.type, written.type)
        elif field.type != written.type:
            yield changed("FIELD_NAMED_TYPE_CHANGED", field.description, written.description)
        else:
            self._schedule(field.type)

        if field.label and written.label and field.label != written.label and field.kind == written.kind:
            if field.kind == "scalar" and encoding != "bytes":  # repeated numbers may be packed
                yield changed("FIELD_NUMERIC_LABEL_CHANGED", field.label, written.label)
            elif field.label == "required":
                yield changed("REQUIRED_FIELD_ADDED", field.label, written.label)


def _compare_oneofs(name: str, ours: dict[int, _Field], theirs: dict[int, _Field]) -> Iterator[Incompatibility]:
    """A reader keeps one field of a oneof, so it must not join fields that the writer can set together."""
    existing = {field.oneof for field in theirs.values()}
    members: dict[str, list[int]] = {}
    for number, field in ours.items():
        if field.oneof is not None:
            members.setdefault(field.oneof, []).append(number)

    for number, written in theirs.items():
        if written.oneof in members and (number not in ours or ours[number].oneof != written.oneof):
            message = f"the reader's oneof {written.oneof} lacks field {number}"
            yield Incompatibility(written.path, "ONEOF_FIELD_REMOVED", message)

    for oneof, numbers in members.items():
        moved = [number for number in numbers if number in theirs and theirs[number].oneof != oneof]
        if oneof in existing:
            for number in moved:
                message = f"the writer can set field {number} together with a field of the oneof {oneof}"
                yield Incompatibility(ours[number].path, "FIELD_MOVED_TO_EXISTING_ONEOF", message)
        elif len({theirs[number].oneof or number for number in moved}) > 1:
            fields = ", ".join(ours[number].path.rpartition(".")[2] for number in moved)
            message = f"the reader's oneof joins fields that the writer can set together: {fields}"
            yield Incompatibility(f"{name}.{oneof}", "MULTIPLE_FIELDS_MOVED_TO_ONEOF", message)
