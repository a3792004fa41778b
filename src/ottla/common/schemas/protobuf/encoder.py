"""Builds messages from dicts.

Each message type is turned into a function once. It checks a value and returns the arguments for the message's
constructor, so that the library sets all fields in one call.
"""

import reprlib
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from google.protobuf import json_format, message_factory
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from ottla.common.schemas.floats import DOUBLE, loses_digits
from ottla.common.schemas.iso_times import parse_iso
from ottla.common.schemas.json_text import shown
from ottla.common.schemas.mismatch import Mismatch
from ottla.common.schemas.model import InvalidValue
from ottla.common.schemas.named import ModelRecord
from ottla.common.schemas.protobuf.scalars import scalar_converter, unexpected
from ottla.common.schemas.protobuf.values import (
    CONVERSION_ERRORS,
    DURATION,
    STRUCT,
    TIMESTAMP,
    WELL_KNOWN,
    WRAPPERS,
    map_entry,
)

MAX_MESSAGE_DEPTH: Final = 100
"""The nesting that Protobuf's parsers accept."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_USUAL_TYPES: Final[dict[int, type]] = {  # not a 32-bit float, whose overflow the library turns into infinity
    FieldDescriptor.CPPTYPE_BOOL: bool,
    FieldDescriptor.CPPTYPE_DOUBLE: float,
    FieldDescriptor.CPPTYPE_STRING: str,
    **dict.fromkeys((FieldDescriptor.CPPTYPE_INT32, FieldDescriptor.CPPTYPE_UINT32), int),
    **dict.fromkeys((FieldDescriptor.CPPTYPE_INT64, FieldDescriptor.CPPTYPE_UINT64), int),
}

type _Converter = Callable[[Any, int], Any]
"""Checks a value that is nested so many messages deep, and returns what the library takes. Raises `Mismatch`."""


class _EncodedField(NamedTuple):
    name: str
    convert: _Converter
    rivals: tuple[str, ...]
    """The other spellings of its name, and the names of the other members of its oneof."""
    holds_null: bool
    has_presence: bool
    """Whether a reader can tell that the field was not set. Otherwise it reads zero, or an empty string or list."""


class ProtobufEncoder:
    """The converters of one schema's messages, for Python's values or for JSON's. Threads may share it.

    A value of its field's usual type is left to the library's checks. Those name no field, so after a failure an
    encoder that `checks_all` repeats the work.
    """

    def __init__(self, *, from_json: bool, checks_all: bool = False) -> None:
        self._from_json = from_json
        self._thorough = None if checks_all else ProtobufEncoder(from_json=from_json, checks_all=True)
        self._builders: dict[Descriptor, _Converter] = {}
        self._converters: dict[Descriptor, _Converter] = {}

    def build(self, descriptor: Any, value: Any) -> Message:
        """Invert `read_message`. Raises `InvalidValue`, which names the field."""
        try:
            message: Message = self._builder(descriptor)(value, 1)
        except Mismatch as error:
            raise error.public(descriptor.name) from None
        except InvalidValue:
            raise
        except CONVERSION_ERRORS as error:
            if self._thorough is not None:
                return self._thorough.build(descriptor, value)
            raise InvalidValue(f"the value is nested too deeply: {error}") from None  # the library copies by parsing
        return message

    def _builder(self, descriptor: Descriptor) -> _Converter:
        """Return a converter whose result is always a message."""
        if descriptor not in self._builders:
            kind, convert = message_factory.GetMessageClass(descriptor), self._converter(descriptor)
            self._builders[descriptor] = lambda value, depth: (
                kind(**made) if type(made := convert(value, depth)) is dict else made
            )
        return self._builders[descriptor]

    def _converter(self, descriptor: Descriptor) -> _Converter:
        """Return a converter whose result is a message, or the arguments for one."""
        if descriptor not in self._converters:
            convert = self._plain(descriptor)
            if descriptor.extension_ranges:
                convert = _with_extensions(descriptor, convert)
            elif descriptor.file.name == WRAPPERS:
                convert = _wrapper(scalar_converter(descriptor.fields[0], self._from_json), convert)
            elif descriptor.file.name in WELL_KNOWN:
                convert = _well_known(descriptor, convert)
            self._converters[descriptor] = convert
        return self._converters[descriptor]

    def _plain(self, descriptor: Descriptor) -> _Converter:
        fields: dict[str, _EncodedField] = {}  # filled on first use, since a message may contain itself
        usual_type = {field.name: self._usual_type(field) for field in descriptor.fields if _stands_alone(field)}.get

        def convert(values: Any, depth: int) -> dict[str, Any]:
            if depth > MAX_MESSAGE_DEPTH:
                raise InvalidValue(f"the value is nested more than {MAX_MESSAGE_DEPTH} deep")
            if type(values) is not dict:
                if not isinstance(values, Mapping):
                    raise unexpected(f"an object with the fields of {descriptor.full_name}", values)
                if isinstance(values, ModelRecord):
                    values.check_type(descriptor.full_name)
            if not fields:
                fields.update(self._fields(descriptor))
            arguments = {}
            depth += 1
            for given, value in values.items():
                if type(value) is usual_type(given):
                    arguments[given] = value
                    continue
                try:
                    name, convert_field, rivals, holds_null, has_presence = fields[given]
                except KeyError:
                    raise Mismatch(f"{descriptor.full_name} has no field {reprlib.repr(given)}") from None
                if value is None and not holds_null:
                    if not self._from_json:  # in Protobuf's JSON, null means the default
                        _check_absence(values, given, has_presence)
                    continue
                for rival in rivals:
                    if rival in values and (values[rival] is not None or fields[rival].holds_null):
                        first, second = (each for each in values if each in (given, rival))
                        raise Mismatch(f"only one of {first} and {second} may be set")
                try:
                    arguments[name] = convert_field(value, depth)
                except Mismatch as error:
                    raise error.inside(given) from None
            return arguments

        return convert

    def _usual_type(self, field: FieldDescriptor) -> type | None:
        if self._thorough is None:
            return None
        return bytes if field.type == FieldDescriptor.TYPE_BYTES else _USUAL_TYPES.get(field.cpp_type)

    def _fields(self, descriptor: Descriptor) -> dict[str, _EncodedField]:
        """Accept a field's name, its JSON name, or an extension's full name in brackets."""
        found = {field.json_name: field for field in descriptor.fields} | dict(descriptor.fields_by_name)
        found |= _extensions(descriptor)
        groups: dict[object, list[str]] = {}
        for given, field in found.items():
            groups.setdefault(field.containing_oneof or field, []).append(given)
        return {
            given: _EncodedField(
                given if field.is_extension else field.name,
                self._field(field),
                tuple(other for other in groups[field.containing_oneof or field] if other != given),
                _holds_null(field),
                field.has_presence,
            )
            for given, field in found.items()
        }

    def _field(self, field: FieldDescriptor) -> _Converter:
        if entry := map_entry(field):
            key, value = entry.fields
            convert = self._builder(value.message_type) if value.message_type else self._single(value)
            return _map(self._single(key), convert)
        return _list(self._single(field), self._usual_type(field)) if field.is_repeated else self._single(field)

    def _single(self, field: FieldDescriptor) -> _Converter:
        if field.message_type is None:
            return scalar_converter(field, self._from_json)
        return (self._builder if field.is_extension else self._converter)(field.message_type)


def _check_absence(values: Mapping[str, Any], name: str, has_presence: bool) -> None:
    """Protobuf has no null, so None leaves a field unset. Raise `Mismatch` if a reader would then get another value."""
    if not has_presence:
        raise Mismatch("None would be read as zero or empty; pass that value, or declare the field optional", (name,))
    if isinstance(values, ModelRecord) and name in values.preset:
        raise Mismatch("None would be read as the default of the model's field; make None its default", (name,))


def _extensions(descriptor: Descriptor) -> dict[str, FieldDescriptor]:
    return {f"[{field.full_name}]": field for field in descriptor.file.pool.FindAllExtensions(descriptor)}


def _stands_alone(field: FieldDescriptor) -> bool:
    return not field.is_repeated and (field.containing_oneof is None or len(field.containing_oneof.fields) == 1)


def _holds_null(field: FieldDescriptor) -> bool:
    kind = field.message_type or field.enum_type
    names = ("google.protobuf.Value", "google.protobuf.NullValue")
    return kind is not None and kind.full_name in names and not field.is_repeated


def _list(convert_item: _Converter, usual_type: type | None) -> _Converter:
    def convert(values: Any, depth: int) -> list[Any]:
        if not isinstance(values, list | tuple):
            raise unexpected("a list", values)
        items: list[Any] = []
        try:
            for value in values:
                items.append(value if type(value) is usual_type else convert_item(value, depth))
        except Mismatch as error:
            raise error.inside(len(items)) from None
        return items

    return convert


def _map(convert_key: _Converter, convert_value: _Converter) -> _Converter:
    def convert(values: Any, depth: int) -> dict[Any, Any]:
        if type(values) is not dict and not isinstance(values, Mapping):
            raise unexpected("an object", values)
        entries = {}
        for given, value in values.items():
            try:
                key = convert_key(given, depth)
            except Mismatch as error:
                raise Mismatch(f"for a key, {error.problem}") from None
            if key in entries:
                raise Mismatch(f"the key {reprlib.repr(key)} is given in two spellings")
            try:
                entries[key] = convert_value(value, depth + 1)
            except Mismatch as error:
                raise error.inside(str(given)) from None
        return entries

    return convert


def _with_extensions(descriptor: Descriptor, plain: _Converter) -> _Converter:
    """A constructor takes no extensions."""
    kind, extensions = message_factory.GetMessageClass(descriptor), _extensions(descriptor)

    def convert(values: Any, depth: int) -> Any:
        arguments = plain(values, depth)
        extended = [(field, arguments.pop(name)) for name, field in extensions.items() if name in arguments]
        message: Any = kind(**arguments)
        for field, value in extended:
            by_field = object.__getattribute__(message, "Extensions")  # a field of that name would hide them
            if field.is_repeated:
                by_field[field].extend(value)
            elif field.message_type is None:
                by_field[field] = value
            else:
                type(value).SetInParent(by_field[field])
                type(value).MergeFrom(by_field[field], value)
        return message

    return convert


def _wrapper(scalar: _Converter, plain: _Converter) -> _Converter:
    return lambda value, depth: plain(value, depth) if isinstance(value, Mapping) else {"value": scalar(value, depth)}


def _well_known(descriptor: Descriptor, plain: _Converter) -> _Converter:
    kind, file, pool = message_factory.GetMessageClass(descriptor), descriptor.file.name, descriptor.file.pool

    def convert(value: Any, depth: int) -> Any:
        if file == TIMESTAMP and isinstance(value, datetime):
            if value.utcoffset() is None:
                raise Mismatch(f"the timestamp {value.isoformat()} needs a time zone, such as Z or +01:00")
            return _timestamp(value)
        if isinstance(value, Mapping) and file != STRUCT and "@type" not in value:
            return plain(value, depth)
        if file == STRUCT:
            value = _for_struct(value, descriptor.full_name)
        message: Any = kind()
        try:
            if file == DURATION and isinstance(value, timedelta):
                message.FromTimedelta(value)
            else:
                json_format.ParseDict(value, message, descriptor_pool=pool)
        except (*CONVERSION_ERRORS, AttributeError, KeyError) as error:
            if file == TIMESTAMP and isinstance(value, str):
                return _parse_timestamp(value)
            raise unexpected(f"a {descriptor.full_name} ({str(error)[:200]})", value) from None
        return message

    return convert


def _for_struct(value: Any, type_name: str) -> Any:
    """Return nested values with each mapping as a dict. Raise `Mismatch` for an integer that a double would round."""
    if isinstance(value, Mapping):
        return {key: _for_struct(item, type_name) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_for_struct(item, type_name) for item in value]
    if type(value) is int and loses_digits(value, DOUBLE):
        raise Mismatch(f"a {type_name} cannot hold all digits of {shown(value)}; pass it as a string")
    return value


def _parse_timestamp(text: str) -> dict[str, int]:
    """Accept the spellings of Avro's timestamps that Protobuf's JSON mapping lacks."""
    try:
        moment, decimals = parse_iso(datetime, text)
        if moment.utcoffset() is None or len(decimals) > 9:
            raise ValueError(text)
        moment = moment.astimezone(UTC)
    except ValueError, OverflowError:
        raise unexpected("a google.protobuf.Timestamp with a time zone, such as 2026-03-04T10:15:00Z", text) from None
    return _timestamp(moment) | ({"nanos": int(decimals.ljust(9, "0"))} if decimals else {})


def _timestamp(moment: datetime) -> dict[str, int]:
    elapsed = moment - _EPOCH
    return {"seconds": elapsed.days * 86_400 + elapsed.seconds, "nanos": elapsed.microseconds * 1000}
