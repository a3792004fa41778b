"""Prints a compiled schema in the layout of Confluent's registry, without comments.

The text has shortened type names and sorted options. It can therefore differ from Confluent's, and so can the schema's
GUID, which is a hash of the text.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import Final

from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    Edition,
    EnumDescriptorProto,
    EnumValueDescriptorProto,
    FieldDescriptorProto,
    MethodDescriptorProto,
    ServiceDescriptorProto,
)
from google.protobuf.message import Message

from ottla.common.schemas.protobuf.files import Files, oneof_of, qualified, type_keyword
from ottla.common.schemas.protobuf.options import print_options, quoted

_MAX_FIELD_NUMBER: Final = (1 << 29) - 1
_MAX_INT32: Final = (1 << 31) - 1
_VISIBILITY: Final = {1: "local ", 2: "export "}
# A type with one of these names would be read as the keyword.
_KEYWORDS: Final = frozenset(
    {name.removeprefix("TYPE_").lower() for name in FieldDescriptorProto.Type.keys()}  # noqa: SIM118
    | {"export", "extend", "extensions", "local", "map", "oneof", "option"}
    | {"optional", "repeated", "required", "reserved", "stream"}
)


def print_file(files: Files, *, normalize: bool = False) -> str:
    """Return the text of `files.root`.

    With `normalize`, type names are fully qualified, and what has no meaningful order is sorted. Messages keep their
    order, because records name them by index.
    """
    return "\n".join(_Printer(files, normalize).file()) + "\n"


def _sections(*sections: Sequence[str]) -> list[str]:
    """Join groups of lines with an empty line between them."""
    return [line for section in sections if section for line in ("", *section)][1:]


def _indented(lines: Iterable[str]) -> list[str]:
    return [f"  {line}" if line else "" for line in lines]


def _block(head: str, *sections: Sequence[str]) -> list[str]:
    body = _sections(*sections)
    return [f"{head} {{", *_indented(body), "}"] if body else [f"{head} {{}}"]


def _bracketed(head: str, options: Sequence[str], end: str = ";") -> list[str]:
    if len(options) > 1:
        return [f"{head} [", *(f"  {option}," for option in options[:-1]), f"  {options[-1]}", f"]{end}"]
    return [f"{head} [{options[0]}]{end}" if options else f"{head}{end}"]


def _range(first: int, last: int, highest: int) -> str:
    return str(first) if first == last else f"{first} to {'max' if last == highest else last}"


def _merged(ranges: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    merged: list[tuple[int, int]] = []
    for first, last in sorted(ranges):
        merged.append((merged.pop()[0] if merged and merged[-1][1] + 1 == first else first, last))
    return merged


def _default_json_name(name: str) -> str:
    first, *rest = name.split("_")
    return first + "".join(part[:1].upper() + part[1:] for part in rest)


def _visibility(declaration: DescriptorProto | EnumDescriptorProto) -> str:
    return _VISIBILITY.get(getattr(declaration, "visibility", 0), "")  # older libraries lack the field


class _Printer:
    """Each method returns lines. A `scope` is the full name of the enclosing package, message or service."""

    def __init__(self, files: Files, normalize: bool) -> None:
        self._files = files
        self._normalize = normalize
        self._syntax = files.syntaxes[files.root.name]

    def file(self) -> list[str]:
        file = self._files.root
        scope = file.package
        if self._syntax == "editions":
            head = [f'edition = "{Edition.Name(file.edition).removeprefix("EDITION_")}";']
        else:
            head = [f'syntax = "{self._syntax}";']
        if scope:
            head.append(f"package {scope};")
        inline = self._inline_types(file.extension)
        messages = [message for message in file.message_type if qualified(scope, message.name) not in inline]
        return _sections(
            head,
            self._imports(),
            self._option_statements(file.options, scope),
            self._types(messages, file.enum_type, scope),
            self._extensions(file.extension, scope),
            [line for service in file.service for line in self._service(service, scope)],
        )

    def _imports(self) -> list[str]:
        file = self._files.root
        modifiers = dict.fromkeys(file.weak_dependency, "weak ") | dict.fromkeys(file.public_dependency, "public ")
        imports = [(modifiers.get(index, ""), name) for index, name in enumerate(file.dependency)]
        for_options = [("option ", name) for name in getattr(file, "option_dependency", ())]
        if self._normalize:
            imports.sort()
            for_options.sort()
        return [f"import {modifier}{quoted(name)};" for modifier, name in imports + for_options]

    def _types(
        self, messages: Iterable[DescriptorProto], enums: Iterable[EnumDescriptorProto], scope: str
    ) -> list[str]:
        lines = []
        for message in messages:
            lines += _block(f"{_visibility(message)}message {message.name}", self._body(message, scope))
        for enum in sorted(enums, key=lambda enum: enum.name) if self._normalize else enums:
            lines += self._enum(enum, scope)
        return lines

    def _body(self, message: DescriptorProto, outer: str) -> list[str]:
        scope = qualified(outer, message.name)
        plain: list[FieldDescriptorProto] = []
        oneofs: dict[int, list[FieldDescriptorProto]] = {}
        for field in self._ordered(message.field):
            (plain if oneof_of(message, field) is None else oneofs.setdefault(field.oneof_index, [])).append(field)
        fields, remaining = self._fields_among_messages(message, plain, scope)
        highest = _MAX_INT32 - 1 if message.options.message_set_wire_format else _MAX_FIELD_NUMBER
        return _sections(
            self._reserved([(r.start, r.end - 1) for r in message.reserved_range], message.reserved_name, highest),
            self._option_statements(message.options, outer),
            fields,
            [line for index, members in oneofs.items() for line in self._oneof(message, index, members, scope)],
            self._extension_ranges(message.extension_range, highest, outer),
            self._types(remaining, message.enum_type, scope),
            self._extensions(message.extension, scope),
        )

    def _fields_among_messages(
        self, message: DescriptorProto, fields: Iterable[FieldDescriptorProto], scope: str
    ) -> tuple[list[str], list[DescriptorProto]]:
        """Return the lines of `fields`, and the nested messages that are still to be printed.

        A map or group declares a nested message too. Those before it must stay there, or their indexes would change.
        """
        inline = self._inline_types([*message.field, *message.extension])
        nested = deque(message.nested_type)
        lines: list[str] = []
        for field in fields:
            if field.type_name[1:] in inline:
                while qualified(scope, nested[0].name) not in inline:
                    lines += self._types([nested.popleft()], (), scope)
                nested.popleft()
            lines += self._field(field, scope)
        return lines, [each for each in nested if qualified(scope, each.name) not in inline]

    def _inline_types(self, fields: Iterable[FieldDescriptorProto]) -> set[str]:
        """Return the full names of the messages that maps and groups declare."""
        return {field.type_name[1:] for field in fields if self._is_group(field) or self._files.map_entry(field)}

    def _is_group(self, field: FieldDescriptorProto) -> bool:
        return field.type == FieldDescriptorProto.TYPE_GROUP and self._syntax == "proto2"

    def _oneof(
        self, message: DescriptorProto, index: int, fields: Iterable[FieldDescriptorProto], scope: str
    ) -> list[str]:
        oneof = message.oneof_decl[index]
        members = [line for field in fields for line in self._field(field, scope)]
        return _block(f"oneof {oneof.name}", self._option_statements(oneof.options, scope), members)

    def _field(self, field: FieldDescriptorProto, scope: str) -> list[str]:
        options = self._field_options(field, scope)
        if self._is_group(field):
            group = self._files.messages[field.type_name[1:]]
            *head, last = _bracketed(f"{self._label(field)}group {group.name} = {field.number}", options, end="")
            return [*head, *_block(last, self._body(group, scope))]
        if entry := self._files.map_entry(field):
            key, value = (self._field_type(part, field.type_name[1:]) for part in entry.field)
            kind = f"map<{key}, {value}>"
        else:
            kind = self._label(field) + self._field_type(field, scope)
        return _bracketed(f"{kind} {field.name} = {field.number}", options)

    def _label(self, field: FieldDescriptorProto) -> str:
        if field.label == FieldDescriptorProto.LABEL_REPEATED:
            return "repeated "
        if field.proto3_optional:
            return "optional "
        if self._syntax != "proto2" or field.HasField("oneof_index"):
            return ""
        return "required " if field.label == FieldDescriptorProto.LABEL_REQUIRED else "optional "

    def _field_type(self, field: FieldDescriptorProto, scope: str) -> str:
        return self._type_name(field.type_name, scope, of_field_type=True) if field.type_name else type_keyword(field)

    def _type_name(self, absolute: str, scope: str, *, of_field_type: bool = False) -> str:
        if self._normalize:
            return absolute
        name = self._files.relative_name(absolute[1:], scope, of_field_type=of_field_type)
        return absolute if name.partition(".")[0] in _KEYWORDS else name

    def _field_options(self, field: FieldDescriptorProto, scope: str) -> list[str]:
        options = []
        if field.HasField("default_value"):
            value = field.default_value
            if field.type == FieldDescriptorProto.TYPE_STRING:
                value = quoted(value)
            elif field.type == FieldDescriptorProto.TYPE_BYTES:
                value = f'"{value}"'  # the descriptor holds it escaped
            options.append(f"default = {value}")
        if field.HasField("json_name") and field.json_name != _default_json_name(field.name):
            options.append(f"json_name = {quoted(field.json_name)}")
        return options + print_options(self._files, field.options, scope)

    def _extension_ranges(
        self, ranges: Iterable[DescriptorProto.ExtensionRange], highest: int, scope: str
    ) -> list[str]:
        lines = []
        for each in sorted(ranges, key=lambda each: each.start) if self._normalize else ranges:
            options = print_options(self._files, each.options, scope)
            lines += _bracketed(f"extensions {_range(each.start, each.end - 1, highest)}", options)
        return lines

    def _extensions(self, fields: Iterable[FieldDescriptorProto], scope: str) -> list[str]:
        if self._normalize:
            fields = sorted(fields, key=lambda field: (field.extendee, field.number))
        lines = []
        for extendee, group in groupby(fields, key=lambda field: field.extendee):
            members = [line for field in group for line in self._field(field, scope)]
            lines += _block(f"extend {self._type_name(extendee, scope)}", members)
        return lines

    def _enum(self, enum: EnumDescriptorProto, scope: str) -> list[str]:
        values = []
        for value in (enum.value[0], *self._ordered(enum.value[1:])):  # the first is the default
            values += _bracketed(f"{value.name} = {value.number}", print_options(self._files, value.options, scope))
        reserved = self._reserved([(r.start, r.end) for r in enum.reserved_range], enum.reserved_name, _MAX_INT32)
        options = self._option_statements(enum.options, scope)
        return _block(f"{_visibility(enum)}enum {enum.name}", reserved, options + values)

    def _reserved(self, ranges: list[tuple[int, int]], names: Iterable[str], highest: int) -> list[str]:
        if self._normalize:
            ranges, names = _merged(ranges), sorted(names)
        items = [_range(first, last, highest) for first, last in ranges]
        items += (name if self._syntax == "editions" else quoted(name) for name in names)
        return [f"reserved {item};" for item in items]

    def _service(self, service: ServiceDescriptorProto, outer: str) -> list[str]:
        scope = qualified(outer, service.name)
        methods = [line for method in service.method for line in self._method(method, scope)]
        return _block(f"service {service.name}", self._option_statements(service.options, outer), methods)

    def _method(self, method: MethodDescriptorProto, scope: str) -> list[str]:
        request = "stream " * method.client_streaming + self._type_name(method.input_type, scope)
        response = "stream " * method.server_streaming + self._type_name(method.output_type, scope)
        head = f"rpc {method.name} ({request}) returns ({response})"
        options = self._option_statements(method.options, scope)
        return _block(head, options) if options else [f"{head};"]

    def _option_statements(self, options: Message, scope: str) -> list[str]:
        return [f"option {option};" for option in print_options(self._files, options, scope)]

    def _ordered[Numbered: (FieldDescriptorProto, EnumValueDescriptorProto)](
        self, members: Iterable[Numbered]
    ) -> Iterable[Numbered]:
        return sorted(members, key=lambda member: member.number) if self._normalize else members
