"""Protobuf messages as columns. An unset field is null, unless it cannot be told from its default."""

from collections.abc import Callable
from operator import attrgetter
from typing import Any, Final

import pyarrow as pa
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError, EncodeError
from google.protobuf.message_factory import GetMessageClass

from ottla.common.schemas.json_text import compact
from ottla.common.schemas.model import InvalidSchema
from ottla.common.schemas.protobuf.values import DURATION, TIMESTAMP, WELL_KNOWN, WRAPPERS, map_entry, read_message
from ottla.toolkit.tables.columns import JSON, array_of
from ottla.toolkit.tables.errors import Unfit
from ottla.toolkit.tables.formats.json_types import MAX_DEPTH
from ottla.toolkit.tables.formats.readers import MAX_SCHEMA_FIELDS, TypedReader

_TYPES: Final = {
    FieldDescriptor.CPPTYPE_BOOL: pa.bool_(),
    FieldDescriptor.CPPTYPE_INT32: pa.int32(),
    FieldDescriptor.CPPTYPE_INT64: pa.int64(),
    FieldDescriptor.CPPTYPE_UINT32: pa.uint32(),
    FieldDescriptor.CPPTYPE_UINT64: pa.uint64(),
    FieldDescriptor.CPPTYPE_FLOAT: pa.float32(),
    FieldDescriptor.CPPTYPE_DOUBLE: pa.float64(),
    FieldDescriptor.CPPTYPE_STRING: pa.string(),
}
_TIMES: Final = {TIMESTAMP: pa.timestamp("ns", "UTC"), DURATION: pa.duration("ns")}

type Column = tuple[pa.DataType, Callable[[Any], Any]]
"""A type, and the function that converts what a message holds for it."""


class ProtobufReader(TypedReader):
    """Reads one message of one version of a schema. Raises `InvalidSchema` if it is too large."""

    def __init__(self, descriptor: Any) -> None:
        self._class = GetMessageClass(descriptor)
        self._fields = 0
        self.type, self._convert = self._message(descriptor, ())

    def decode(self, payloads: list[bytes]) -> pa.Array:
        kind, values = self._class, []  # on a message, a field hides the method of the same name
        try:
            for message in map(kind.FromString, payloads):
                size = kind.ByteSize(message)
                kind.DiscardUnknownFields(message)
                if kind.ByteSize(message) < size:
                    raise ValueError("it has fields that its schema lacks")
                values.append(self._convert(message))
        except (DecodeError, EncodeError, ValueError, RecursionError) as error:
            raise Unfit(f"it is not a valid {kind.DESCRIPTOR.full_name}: {error}") from None
        return array_of(values, self.type)

    def _message(self, descriptor: Any, outer: tuple[str, ...]) -> Column:
        file, name = descriptor.file.name, descriptor.full_name
        if file in _TIMES:
            return _TIMES[file], lambda time: time.seconds * 10**9 + time.nanos
        if file == WRAPPERS:
            return self._value(descriptor.fields[0], outer)[0], attrgetter("value")
        if file in WELL_KNOWN or name in outer or len(outer) > MAX_DEPTH // 2:
            return JSON, lambda message: compact(read_message(message, True))
        extensions = sorted(descriptor.file.pool.FindAllExtensions(descriptor), key=attrgetter("number"))
        self._fields += len(descriptor.fields) + len(extensions)
        if self._fields > MAX_SCHEMA_FIELDS:
            raise InvalidSchema(f"it expands to more than {MAX_SCHEMA_FIELDS:,} fields")
        if not descriptor.fields and not extensions:
            return JSON, lambda _: "{}"
        columns = {field: self._field(field, (*outer, name)) for field in (*descriptor.fields, *extensions)}
        plan = [(field.name, field.has_presence, columns[field][1]) for field in descriptor.fields]
        kind = GetMessageClass(descriptor)
        has_field = kind.HasField

        def row(message: Any) -> dict[str, Any]:
            found = {
                field: convert(getattr(message, field))
                for field, is_optional, convert in plan
                if not is_optional or has_field(message, field)
            }
            for field, content in kind.ListFields(message) if extensions else ():
                if field.is_extension:
                    found[_name_of(field)] = columns[field][1](content)
            return found

        return pa.struct({_name_of(field): column[0] for field, column in columns.items()}), row

    def _field(self, field: Any, outer: tuple[str, ...]) -> Column:
        if entry := map_entry(field):
            (key, _), (kind, convert) = (self._value(part, outer) for part in entry.fields)
            return pa.map_(key, kind), lambda items: [(name, convert(items[name])) for name in sorted(items)]
        kind, convert = self._value(field, outer)
        return (pa.list_(kind), lambda items: list(map(convert, items))) if field.is_repeated else (kind, convert)

    def _value(self, field: Any, outer: tuple[str, ...]) -> Column:
        if field.message_type is not None:
            return self._message(field.message_type, outer)
        if field.enum_type is not None:
            names = {value.number: value.name for value in reversed(field.enum_type.values)}
            return pa.string(), lambda number: names.get(number) or str(number)
        return pa.binary() if field.type == FieldDescriptor.TYPE_BYTES else _TYPES[field.cpp_type], lambda value: value


def _name_of(field: Any) -> str:
    """Name an extension as Protobuf's JSON does."""
    return f"[{field.full_name}]" if field.is_extension else str(field.name)
