"""Converts messages to dicts.

The library's `json_format` handles only the well-known types here. It has no form with Python's own types, and one
`Any` of an unknown type would make it refuse a whole record.

The less common parts of a message have these forms, which the encoder accepts too:

* An `Any` that holds a message of the schema is a dict with the key `@type` and the message's fields, written as in
  JSON. Any other `Any` is a dict with `type_url` and `value`.
* An extension is stored under the key `[full.name]`.
* An enum value that the schema does not know is its number.

A field that the schema does not declare is left out. So is a field that is not set, if Protobuf can tell that.
"""

import sys
from datetime import UTC
from typing import Any, Final

from google.protobuf import json_format
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import DecodeError, Message

from ottla.common.schemas.model import InvalidValue
from ottla.common.schemas.named import branch_record
from ottla.common.schemas.protobuf.scalars import read_scalar

MAX_FIELDS: Final = 2_000_000
"""The fields of one decoded record. Two bytes make a message with all its defaults, so its size is no bound."""

_ANY: Final = "google/protobuf/any.proto"
DURATION: Final = "google/protobuf/duration.proto"
_FIELD_MASK: Final = "google/protobuf/field_mask.proto"
STRUCT: Final = "google/protobuf/struct.proto"
TIMESTAMP: Final = "google/protobuf/timestamp.proto"
WRAPPERS: Final = "google/protobuf/wrappers.proto"
WELL_KNOWN: Final = frozenset({_ANY, DURATION, STRUCT, TIMESTAMP, _FIELD_MASK})
CONVERSION_ERRORS: Final = (json_format.Error, DecodeError, ValueError, TypeError, OverflowError, RecursionError)


def read_message(message: Message, as_json: bool, *, names_records: bool = False) -> Any:
    """Return a message's fields by name. Unset ones are left out, unless they cannot be told from their default."""
    return _Reader(as_json, names_records).message(message)


class _Reader:
    def __init__(self, as_json: bool, names_records: bool) -> None:
        self._names_records = names_records
        self._as_json = as_json
        self._fields = 0

    def message(self, message: Any) -> Any:
        kind = type(message)  # on the message, a field hides the method of the same name
        descriptor = kind.DESCRIPTOR
        if descriptor.file.name == WRAPPERS:
            return read_scalar(descriptor.fields[0], message.value, self._as_json)
        if descriptor.file.name in WELL_KNOWN:
            try:
                return self._well_known(message)
            except CONVERSION_ERRORS as error:  # one without a special form is shown as a plain message
                if descriptor.file.name == STRUCT and self._as_json:  # whose fields would read as another Struct
                    raise InvalidValue(f"a {descriptor.full_name} has no JSON form: {error}") from None
        self._fields += len(descriptor.fields)
        if self._fields > MAX_FIELDS:
            raise InvalidValue(f"it has more than {MAX_FIELDS} fields, counting unset ones")
        result = {  # the library makes a new string for each use of a name
            sys.intern(field.name): self._field(field, getattr(message, field.name))
            for field in descriptor.fields
            if not field.has_presence or kind.HasField(message, field.name)
        }
        if descriptor.extension_ranges:
            for field, content in kind.ListFields(message):
                if field.is_extension:
                    result[sys.intern(f"[{field.full_name}]")] = self._field(field, content)
        return branch_record(descriptor.full_name, result) if self._names_records else result

    def _well_known(self, message: Any) -> Any:
        file = message.DESCRIPTOR.file
        if file.name == TIMESTAMP and not self._as_json:
            return message.ToDatetime(UTC)
        if file.name == DURATION and not self._as_json:
            return message.ToTimedelta()
        shown = json_format.MessageToDict(message, preserving_proto_field_name=True, descriptor_pool=file.pool)
        if file.name == _FIELD_MASK and json_format.ParseDict(shown, type(message)()) != message:
            raise ValueError("a path is empty or has a comma")
        return shown

    def _field(self, field: FieldDescriptor, content: Any) -> Any:
        if entry := map_entry(field):
            return {
                _json_key(key) if self._as_json else key: self._value(entry.fields[1], content[key])
                for key in sorted(content)
            }
        if field.is_repeated:
            return [self._value(field, item) for item in content]
        return self._value(field, content)

    def _value(self, field: FieldDescriptor, value: Any) -> Any:
        return read_scalar(field, value, self._as_json) if field.message_type is None else self.message(value)


def _json_key(key: str | int) -> str:
    return str(key).lower() if isinstance(key, bool) else str(key)


def map_entry(field: FieldDescriptor) -> Descriptor | None:
    entry: Descriptor | None = field.message_type
    return entry if entry is not None and entry.GetOptions().map_entry else None
