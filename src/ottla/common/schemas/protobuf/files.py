"""A compiled schema with its imports, and the names that they declare."""

from collections.abc import Iterable, Sequence
from enum import Enum, auto
from typing import Final

from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    EnumDescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
)
from google.protobuf.descriptor_pool import DescriptorPool

from ottla.common.schemas.model import InvalidSchema

MAX_NAME_LENGTH: Final = 1000
"""The length of a full name. Each member repeats its parent's name, so long names would multiply the memory used."""


class _Symbol(Enum):
    TYPE = auto()
    NAMESPACE = auto()
    MEMBER = auto()


def qualified(scope: str, name: str) -> str:
    """Return the full name, without a leading dot, of what `scope` declares as `name`."""
    return f"{scope}.{name}" if scope else name


def type_keyword(field: FieldDescriptorProto) -> str:
    """Return a scalar field's type as a schema spells it, or else `enum`, `message` or `group`."""
    return FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()


def oneof_of(message: DescriptorProto, field: FieldDescriptorProto) -> str | None:
    """Return the name of a field's oneof, ignoring those that protoc makes up for proto3's `optional`."""
    if field.HasField("oneof_index") and not field.proto3_optional:
        return message.oneof_decl[field.oneof_index].name
    return None


class Files:
    """The result of a compilation: `root` is the schema, and `messages` and `pool` also cover its imports."""

    def __init__(self, files: Sequence[FileDescriptorProto]) -> None:
        self.root = files[-1]
        self.syntaxes = {file.name: file.syntax or "proto2" for file in files}
        self.messages: dict[str, DescriptorProto] = {}
        self.pool = DescriptorPool()
        self._symbols: dict[str, _Symbol] = {}
        for file in files:
            self._declare_file(file)
            try:
                self.pool.AddSerializedFile(file.SerializeToString())
            except TypeError as error:
                raise InvalidSchema(f"the protobuf library cannot load the schema: {error}") from None

    def map_entry(self, field: FieldDescriptorProto) -> DescriptorProto | None:
        """Return the message that holds the key and value, if `field` is a map."""
        message = self.messages.get(field.type_name[1:])
        return message if message is not None and message.options.map_entry else None

    def relative_name(self, full_name: str, scope: str, *, of_field_type: bool = False) -> str:
        """Return the shortest name that means `full_name` in `scope`. Other packages are spelled out."""
        package = self.root.package
        if full_name.startswith(qualified(package, "")):
            parts = full_name.removeprefix(package).lstrip(".").split(".")
            outermost = qualified(package, parts[0])
            if len(parts) == 1 or self._symbols[outermost] is _Symbol.TYPE:
                for start in reversed(range(len(parts))):
                    name = ".".join(parts[start:])
                    if self._resolve(name, scope, of_field_type) == full_name:
                        return name
        return full_name if self._resolve(full_name, scope, of_field_type) == full_name else f".{full_name}"

    def _resolve(self, name: str, scope: str, of_field_type: bool) -> str | None:
        """Follow protoc, which searches outwards for the first part of a name and never backtracks."""
        first, dot, _ = name.partition(".")
        while True:
            symbol = self._symbols.get(qualified(scope, first))
            if dot:
                found = symbol in (_Symbol.TYPE, _Symbol.NAMESPACE)
            else:
                found = symbol is _Symbol.TYPE if of_field_type else symbol is not None
            if found:
                return qualified(scope, name)
            if not scope:
                return None
            scope = scope.rpartition(".")[0]

    def _declare_file(self, file: FileDescriptorProto) -> None:
        scope = ""
        for part in file.package.split(".") if file.package else ():
            scope = self._declare(scope, part, _Symbol.NAMESPACE)
        self._declare_types(scope, file.message_type, file.enum_type)
        for extension in file.extension:
            self._declare(scope, extension.name, _Symbol.MEMBER)
        for service in file.service:
            name = self._declare(scope, service.name, _Symbol.NAMESPACE)
            for method in service.method:
                self._declare(name, method.name, _Symbol.MEMBER)

    def _declare_types(
        self, scope: str, messages: Iterable[DescriptorProto], enums: Iterable[EnumDescriptorProto]
    ) -> None:
        for message in messages:
            name = self._declare(scope, message.name, _Symbol.TYPE)
            self.messages[name] = message
            for members in (message.field, message.extension, message.oneof_decl):
                for member in members:
                    self._declare(name, member.name, _Symbol.MEMBER)
            self._declare_types(name, message.nested_type, message.enum_type)
        for enum in enums:
            self._declare(scope, enum.name, _Symbol.TYPE)
            for value in enum.value:
                self._declare(scope, value.name, _Symbol.MEMBER)

    def _declare(self, scope: str, name: str, symbol: _Symbol) -> str:
        full_name = qualified(scope, name)
        if len(full_name) > MAX_NAME_LENGTH:
            raise InvalidSchema(
                f"the name {full_name[:40]}... has {len(full_name)} characters; the limit is {MAX_NAME_LENGTH}"
            )
        self._symbols[full_name] = symbol
        return full_name
