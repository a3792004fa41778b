"""Prints options, custom ones included."""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from google.protobuf import message_factory, text_encoding, text_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError, Message

from ottla.common.schemas.floats import shortest_float
from ottla.common.schemas.model import InvalidSchema
from ottla.common.schemas.protobuf.files import Files

_ESCAPES: Final = {code: f"\\{code:03o}" for code in (*range(32), 127)} | str.maketrans(
    {"\n": "\\n", "\r": "\\r", "\t": "\\t", '"': '\\"', "\\": "\\\\"}
)


def quoted(value: str | bytes) -> str:
    """Return a string literal."""
    if isinstance(value, bytes):
        return f'"{text_encoding.CEscape(value, as_utf8=False)}"'
    return f'"{value.translate(_ESCAPES)}"'


def print_options(files: Files, options: Message, scope: str) -> list[str]:
    """Return `name = value` for each option: the standard ones and then the custom ones, both by name."""
    if not options.ByteSize():
        return []
    pairs = _assignments(files, _with_extensions(files, options), scope)
    return [f"{name} = {value}" for name, value in sorted(pairs, key=lambda pair: (pair[0][0] == "(", pair[0]))]


def _with_extensions(files: Files, options: Message) -> Message:
    """Parse options again with the schema's own descriptors, which include its custom options."""
    try:
        declared = files.pool.FindFileByName("google/protobuf/descriptor.proto").message_types_by_name
    except KeyError:
        return options
    try:
        return message_factory.GetMessageClass(declared[options.DESCRIPTOR.name]).FromString(
            options.SerializeToString()
        )
    except DecodeError:
        raise InvalidSchema("a custom option is malformed or nested too deeply") from None


def _assignments(files: Files, options: Message, scope: str) -> Iterator[tuple[str, str]]:
    for field, content in options.ListFields():
        name = f"({files.relative_name(field.full_name, scope)})" if field.is_extension else field.name
        if field.message_type is not None and field.message_type.full_name == "google.protobuf.FeatureSet":
            yield from ((f"{name}.{feature}", value) for feature, value in _assignments(files, content, scope))
            continue
        values: Sequence[Any] = content if field.is_repeated else [content]
        yield from ((name, _literal(files, field, value)) for value in values)


def _literal(files: Files, field: FieldDescriptor, value: Any) -> str:
    if isinstance(value, Message):
        fields = text_format.MessageToString(value, as_one_line=True, as_utf8=True, descriptor_pool=files.pool)
        return f"{{ {fields} }}" if fields else "{}"
    if field.enum_type is not None and value in field.enum_type.values_by_number:
        return str(field.enum_type.values_by_number[value].name)
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, str | bytes):
        return quoted(value)
    return repr(shortest_float(value) if field.type == FieldDescriptor.TYPE_FLOAT else value)
