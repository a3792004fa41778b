"""A parsed Protobuf schema."""

import base64
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Any, Self

from google.protobuf import message_factory
from google.protobuf.descriptor_pb2 import DescriptorProto
from google.protobuf.message import DecodeError, EncodeError, Message

from ottla.common.schemas.limits import MAX_SCHEMA_BYTES
from ottla.common.schemas.model import Incompatibility, InvalidSchema, InvalidValue, ParsedSchema, SchemaType, Source
from ottla.common.schemas.named import ModelRecord
from ottla.common.schemas.protobuf.built_in import built_in_texts
from ottla.common.schemas.protobuf.checker import incompatibilities
from ottla.common.schemas.protobuf.compiler import compile_source
from ottla.common.schemas.protobuf.encoder import ProtobufEncoder
from ottla.common.schemas.protobuf.files import Files, qualified
from ottla.common.schemas.protobuf.indexes import read_indexes, write_indexes
from ottla.common.schemas.protobuf.printer import print_file
from ottla.common.schemas.protobuf.values import read_message


def parse(source: Source) -> ProtobufSchema:
    """Compile a schema that is given as text or as a base64 `FileDescriptorProto`.

    Raises `InvalidSchema`, or `OSError` if protoc cannot be run, such as without a temporary directory.
    """
    return ProtobufSchema(compile_source(source))


def source_of(message: type[Message] | Message) -> Source:
    """Return the file that declares a generated message, with a reference for each import that is not built in."""
    sources: dict[str, Source] = {}

    def visit(file: Any) -> Source:
        if file.name not in sources:
            imports = [each for each in file.dependencies if each.name not in built_in_texts()]
            text = base64.b64encode(file.serialized_pb).decode()
            sources[file.name] = Source(SchemaType.PROTOBUF, text, tuple((each.name, visit(each)) for each in imports))
        return sources[file.name]

    return visit(message.DESCRIPTOR.file)


class ProtobufSchema(ParsedSchema):
    """One `.proto` file with its imports. A record holds any of its messages."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self._python, self._json = ProtobufEncoder(from_json=False), ProtobufEncoder(from_json=True)
        self._targets: dict[tuple[type | None, str | None], tuple[str, type[Message]]] = {}

    def printed(self, *, normalize: bool = False) -> str:
        """Return the same text whether the schema was given as text or as a descriptor."""
        text = print_file(self._files, normalize=normalize)
        if (size := len(text.encode())) > MAX_SCHEMA_BYTES:  # it could be stored but never parsed again
            raise InvalidSchema(f"the schema has {size} bytes once it is formatted; the limit is {MAX_SCHEMA_BYTES}")
        return text

    def serialized(self) -> str:
        """Return the schema as a base64 `FileDescriptorProto`."""
        return base64.b64encode(self._files.root.SerializeToString()).decode()

    def incompatibilities(self, writer: Self, *, lenient: bool = False) -> list[Incompatibility]:
        """Return why this schema cannot read what `writer` wrote. `lenient` has no effect."""
        return incompatibilities(self._files, writer._files)

    def decode(self, payload: bytes, *, as_json: bool = False) -> Any:
        """Decode message indexes and the message that they name into a dict. Raises `InvalidValue`."""
        return self._decode(payload, as_json=as_json, names_records=False)

    def decode_named(self, payload: bytes) -> Any:
        """See `ParsedSchema.decode_named`."""
        return self._decode(payload, as_json=False, names_records=True)

    def _decode(self, payload: bytes, *, as_json: bool, names_records: bool) -> Any:
        indexes, data = read_indexes(bytes(payload))
        name = self._names.get(indexes)
        if name is None:
            raise InvalidValue(f"the schema has no message with the indexes {list(indexes)}")
        try:
            return read_message(self._message_class(name).FromString(data), as_json, names_records=names_records)
        except (DecodeError, ValueError, RecursionError) as error:
            raise InvalidValue(f"the record is not a valid {name}: {error}") from None

    def encode(self, value: Any, *, from_json: bool = False, message: str | None = None) -> bytes:
        """Encode a dict or a generated message, with its message indexes. Raises `InvalidValue`.

        `message` is a message's name, with or without the package. A generated message selects its own.
        """
        if message is None and isinstance(value, ModelRecord):
            return self._encode_model(value)
        generated = type(value) if isinstance(value, Message) else None
        name, kind = self._targets.get((generated, message)) or self._target(generated, message)
        content: Any = value if generated else (self._json if from_json else self._python).build(kind.DESCRIPTOR, value)
        try:
            data: bytes = type(content).SerializeToString(content, deterministic=True)  # past any such field
            kind.FromString(data)  # serializing has no limit on depth, but parsing has
        except (EncodeError, DecodeError) as error:
            if missing := type(content).FindInitializationErrors(content):
                raise InvalidValue(f"{name} lacks required fields: {', '.join(missing)}") from None
            raise InvalidValue(f"the value is nested too deeply, or is not this schema's {name}: {error}") from None
        return self._prefixes[name] + data

    def _encode_model(self, model: ModelRecord) -> bytes:
        """Write the message with a model's name or tag. Without one, a model in a union must fit exactly one."""
        names = self.message_names(nested=False)
        meant = model.namesakes(names) or [name for name in names if model.has_tag_of(name, {})]
        candidates = meant or (names if model.rivals else []) or [self._select(None)]
        payloads, errors = {}, []
        for name in candidates:
            try:
                payloads[name] = self.encode(model, message=f".{name}")
            except InvalidValue as error:
                errors.append(error)
        complete = [name for name in payloads if len(self.descriptor(f".{name}").fields) == len(model)]
        fits = complete or list(payloads)
        if len(fits) > 1:
            raise model.ambiguity(fits).public()
        if not fits:
            raise errors[0]
        return payloads[fits[0]]

    def _target(self, generated: type[Message] | None, message: str | None) -> tuple[str, type[Message]]:
        """Find the message to write, and remember it."""
        name = self._select(message if generated is None else f".{generated.DESCRIPTOR.full_name}")
        if message is not None and self._select(message) != name:
            raise InvalidValue(f"expected a {message}, got a {name}")
        return self._targets.setdefault((generated, message), (name, self._message_class(name)))

    def descriptor(self, message: str | None = None) -> Any:
        """Return the descriptor of a message, by default the first. Raises `InvalidValue`."""
        return self._files.pool.FindMessageTypeByName(self._select(message))

    def indexes_of(self, message: str | None = None) -> bytes:
        """Return the message indexes with which `encode` begins. Raises `InvalidValue`."""
        return self._prefixes[self._select(message)]

    def message_names(self, *, nested: bool = True) -> list[str]:
        """Return the full names of the messages, in their order."""
        return [name for indexes, name in self._names.items() if nested or len(indexes) == 1]

    def message_of(self, payload: bytes) -> str | None:
        """Return the full name of a payload's message, unless that is the first."""
        indexes = read_indexes(bytes(payload))[0]
        return None if indexes == (0,) else self._names[indexes]

    def has_unknown_fields(self, payload: bytes) -> bool:
        """Return whether a payload has fields, or values of closed enums, that the schema lacks."""
        indexes, data = read_indexes(bytes(payload))
        kind = self._message_class(self._names[indexes])
        message = kind.FromString(data)
        size = kind.ByteSize(message)  # on the message, a field of that name would hide the method
        kind.DiscardUnknownFields(message)
        return kind.ByteSize(message) < size

    @cached_property
    def _names(self) -> dict[tuple[int, ...], str]:
        return dict(_indexed(self._files.root.message_type, self._files.root.package, ()))

    @cached_property
    def _prefixes(self) -> dict[str, bytes]:
        return {name: write_indexes(indexes) for indexes, name in self._names.items()}

    def _select(self, message: str | None) -> str:
        if not self._prefixes:
            raise InvalidValue("the schema declares no message")
        if message is None:
            return self._names[0,]
        for name in (qualified(self._files.root.package, message), message.removeprefix(".")):
            if name in self._prefixes:
                return name
        declared = ", ".join(list(self._prefixes)[:20])
        raise InvalidValue(f"the schema has no message {message.removeprefix('.')!r}; it declares {declared}")

    def _message_class(self, name: str) -> type[Message]:
        return message_factory.GetMessageClass(self._files.pool.FindMessageTypeByName(name))


def _indexed(
    messages: Iterable[DescriptorProto], scope: str, outer: tuple[int, ...]
) -> Iterator[tuple[tuple[int, ...], str]]:
    for index, message in enumerate(messages):
        if not message.options.map_entry:
            name = qualified(scope, message.name)
            yield (*outer, index), name
            yield from _indexed(message.nested_type, name, (*outer, index))
