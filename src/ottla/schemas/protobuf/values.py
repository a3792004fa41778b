"""Converts between messages and dicts.

The library's `json_format` handles only the well-known types here. It has no form with Python's own types, and one
`Any` of an unknown type would make it refuse a whole record.
"""

from __future__ import annotations

import contextlib
import reprlib
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from google.protobuf import json_format
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import DecodeError, Message

from ottla.schemas.model import InvalidValue
from ottla.schemas.protobuf.scalars import is_repeated, read_scalar, write_scalar

MAX_MESSAGE_DEPTH: Final = 100
"""The nesting that Protobuf's parsers accept."""

MAX_FIELDS: Final = 2_000_000
"""The fields of one decoded record. Two bytes make a message with all its defaults, so its size is no bound."""

_ANY: Final = "google/protobuf/any.proto"
_DURATION: Final = "google/protobuf/duration.proto"
_STRUCT: Final = "google/protobuf/struct.proto"
_TIMESTAMP: Final = "google/protobuf/timestamp.proto"
_WRAPPERS: Final = "google/protobuf/wrappers.proto"
_WELL_KNOWN: Final = frozenset({_ANY, _DURATION, _STRUCT, _TIMESTAMP, "google/protobuf/field_mask.proto"})
_CONVERSION_ERRORS: Final = (json_format.Error, DecodeError, ValueError, TypeError, OverflowError, RecursionError)


def read_message(message: Message, as_json: bool) -> Any:
    """Return a message's fields by name. Unset ones are left out, unless they cannot be told from their default."""
    return _Reader(as_json).message(message)


class _Reader:
    def __init__(self, as_json: bool) -> None:
        self._as_json = as_json
        self._fields = 0

    def message(self, message: Any) -> Any:
        descriptor = message.DESCRIPTOR
        if descriptor.file.name == _WRAPPERS:
            return read_scalar(descriptor.fields[0], message.value, self._as_json)
        if descriptor.file.name in _WELL_KNOWN:
            with contextlib.suppress(*_CONVERSION_ERRORS):  # one without a special form is shown as a plain message
                return self._well_known(message)
        self._fields += len(descriptor.fields)
        if self._fields > MAX_FIELDS:
            raise InvalidValue(f"it has more than {MAX_FIELDS} fields, counting unset ones")
        result = {
            field.name: self._field(field, getattr(message, field.name))
            for field in descriptor.fields
            if not field.has_presence or message.HasField(field.name)
        }
        if descriptor.extension_ranges:
            for field, content in message.ListFields():
                if field.is_extension:
                    result[f"[{field.full_name}]"] = self._field(field, content)
        return result

    def _well_known(self, message: Any) -> Any:
        file = message.DESCRIPTOR.file
        if file.name == _TIMESTAMP and not self._as_json:
            return message.ToDatetime(UTC)
        if file.name == _DURATION and not self._as_json:
            return message.ToTimedelta()
        return json_format.MessageToDict(message, preserving_proto_field_name=True, descriptor_pool=file.pool)

    def _field(self, field: FieldDescriptor, content: Any) -> Any:
        if entry := _map_entry(field):
            return {
                _json_key(key) if self._as_json else key: self._value(entry.fields[1], content[key])
                for key in sorted(content)
            }
        if is_repeated(field):
            return [self._value(field, item) for item in content]
        return self._value(field, content)

    def _value(self, field: FieldDescriptor, value: Any) -> Any:
        return read_scalar(field, value, self._as_json) if field.message_type is None else self.message(value)


def _json_key(key: str | int) -> str:
    return str(key).lower() if isinstance(key, bool) else str(key)


def _map_entry(field: FieldDescriptor) -> Descriptor | None:
    entry: Descriptor | None = field.message_type
    return entry if entry is not None and entry.GetOptions().map_entry else None


def write_message(message: Message, value: Any, from_json: bool) -> None:
    """Fill an empty message from what `read_message` returns. Raises `InvalidValue`, which names the field."""
    _Writer(from_json).message(message, value, message.DESCRIPTOR.name, 1)


def _mismatch(path: str, expected: object, value: Any) -> InvalidValue:
    huge = isinstance(value, int) and value.bit_length() > 1000  # Python refuses to print thousands of digits
    return InvalidValue(f"{path}: expected {expected}, got {'a huge integer' if huge else reprlib.repr(value)}")


def _find_field(descriptor: Descriptor, name: Any) -> FieldDescriptor | None:
    """Accept a field's name, its JSON name, or an extension's full name in brackets."""
    if not isinstance(name, str) or not name.isprintable():
        return None
    if name in descriptor.fields_by_name:
        return descriptor.fields_by_name[name]
    extensions = descriptor.file.pool.FindAllExtensions(descriptor) if name.startswith("[") else ()
    return next((field for field in descriptor.fields if field.json_name == name), None) or next(
        (field for field in extensions if f"[{field.full_name}]" == name), None
    )


def _holds_null(field: FieldDescriptor) -> bool:
    kind = field.message_type or field.enum_type
    names = ("google.protobuf.Value", "google.protobuf.NullValue")
    return kind is not None and kind.full_name in names and not is_repeated(field)


class _Writer:
    def __init__(self, from_json: bool) -> None:
        self._from_json = from_json

    def message(self, message: Any, value: Any, path: str, depth: int) -> None:
        if depth > MAX_MESSAGE_DEPTH:
            raise InvalidValue(f"the value is nested more than {MAX_MESSAGE_DEPTH} deep")
        message.SetInParent()
        descriptor = message.DESCRIPTOR
        file = descriptor.file.name
        is_plain = isinstance(value, Mapping) and file != _STRUCT and "@type" not in value
        if file == _WRAPPERS and not is_plain:
            message.value = self._scalar(descriptor.fields[0], value, path)
        elif file in _WELL_KNOWN and not is_plain:
            self._well_known(message, value, path)
        elif isinstance(value, Mapping):
            self._fields(message, value, path, depth)
        else:
            raise _mismatch(path, f"an object with the fields of {descriptor.full_name}", value)

    def _well_known(self, message: Any, value: Any, path: str) -> None:
        file = message.DESCRIPTOR.file
        try:
            if file.name == _TIMESTAMP and isinstance(value, datetime):
                message.FromDatetime(value)
            elif file.name == _DURATION and isinstance(value, timedelta):
                message.FromTimedelta(value)
            else:
                json_format.ParseDict(value, message, descriptor_pool=file.pool)
        except (*_CONVERSION_ERRORS, AttributeError, KeyError) as error:
            raise _mismatch(path, f"a {message.DESCRIPTOR.full_name} ({str(error)[:200]})", value) from None

    def _fields(self, message: Any, values: Mapping[Any, Any], path: str, depth: int) -> None:
        given: dict[object, str] = {}  # by field, or by oneof for its members
        for name, value in values.items():
            field = _find_field(message.DESCRIPTOR, name)
            if field is None:
                raise InvalidValue(f"{path}: {message.DESCRIPTOR.full_name} has no field {reprlib.repr(name)}")
            if value is None and not _holds_null(field):
                continue
            earlier = given.setdefault(field.containing_oneof or field, name)
            if earlier != name:
                raise InvalidValue(f"{path}: only one of {earlier} and {name} may be set")
            self._field(message, field, value, f"{path}.{name}", depth + 1)

    def _field(self, message: Any, field: FieldDescriptor, value: Any, path: str, depth: int) -> None:
        if field.message_type is None and not is_repeated(field):
            if field.is_extension:
                message.Extensions[field] = self._scalar(field, value, path)
            else:
                setattr(message, field.name, self._scalar(field, value, path))
            return
        target = message.Extensions[field] if field.is_extension else getattr(message, field.name)
        if entry := _map_entry(field):
            self._map(target, entry, value, path, depth + 1)
        elif is_repeated(field):
            self._list(target, field, value, path, depth)
        else:
            self.message(target, value, path, depth)

    def _map(self, target: Any, entry: Descriptor, values: Any, path: str, depth: int) -> None:
        if not isinstance(values, Mapping):
            raise _mismatch(path, "an object", values)
        key_field, value_field = entry.fields
        for given, value in values.items():
            key = self._scalar(key_field, given, f"a key of {path}")
            place = f"{path}[{reprlib.repr(key)}]"
            if value_field.message_type is None:
                target[key] = self._scalar(value_field, value, place)
            else:
                self.message(target[key], value, place, depth)

    def _list(self, target: Any, field: FieldDescriptor, values: Any, path: str, depth: int) -> None:
        if not isinstance(values, list | tuple):
            raise _mismatch(path, "a list", values)
        for index, value in enumerate(values):
            if field.message_type is None:
                target.append(self._scalar(field, value, f"{path}[{index}]"))
            else:
                self.message(target.add(), value, f"{path}[{index}]", depth)

    def _scalar(self, field: FieldDescriptor, value: Any, path: str) -> Any:
        try:
            return write_scalar(field, value, self._from_json)
        except ValueError as expected:
            raise _mismatch(path, expected, value) from None
