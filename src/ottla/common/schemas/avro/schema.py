"""An Avro schema with its references resolved."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Self

from avro.schema import NamedSchema, RecordSchema, Schema

from ottla.common.schemas.avro.columns import encode_columns
from ottla.common.schemas.avro.decoder import AvroDecoder
from ottla.common.schemas.avro.encoder import AvroEncoder
from ottla.common.schemas.avro.parser import Parser
from ottla.common.schemas.avro.printer import print_type
from ottla.common.schemas.avro.resolution import Resolution
from ottla.common.schemas.avro.scalars import Output, ValueForm, long_bytes
from ottla.common.schemas.json_text import shown
from ottla.common.schemas.mismatch import Mismatch
from ottla.common.schemas.model import Incompatibility, InvalidSchema, InvalidValue, ParsedSchema, Source
from ottla.common.schemas.paths import path_of
from ottla.common.schemas.references import dependencies


class AvroSchema(ParsedSchema):
    def __init__(self, root: Schema, referenced: frozenset[str]) -> None:
        self.root = root
        self._referenced = referenced
        self._is_bare = root.type == "bytes"  # Confluent's format has no length before such a value
        self._python, self._json = AvroEncoder(ValueForm.PYTHON), AvroEncoder(ValueForm.JSON)
        self._to_python = AvroDecoder(root, self._python, as_json=False)
        self._to_named = AvroDecoder(root, self._python, as_json=False, names_records=True)
        self._to_json = AvroDecoder(root, self._json, as_json=True)

    def printed(self, *, normalize: bool = False) -> str:
        return print_type(self.root, self._referenced, normalize=normalize)

    def incompatibilities(self, writer: Self, *, lenient: bool = False) -> list[Incompatibility]:
        return Resolution().run(self.root, writer.root)

    def decode(self, payload: bytes, *, as_json: bool = False) -> Any:
        if self._is_bare:
            payload = long_bytes(len(payload)) + payload
        return (self._to_json if as_json else self._to_python).decode(payload)

    def decode_named(self, payload: bytes) -> Any:
        if self._is_bare:
            return self.decode(payload)
        return self._to_named.decode(payload)

    def encode(self, value: Any, *, from_json: bool = False, message: str | None = None) -> bytes:
        payload = (self._json if from_json else self._python).encode(self.root, value)
        return self.without_length(payload) if self._is_bare else payload

    def encode_columns(self, columns: Mapping[str, Sequence[Any]]) -> list[bytes] | None:
        return encode_columns(self._json, self.root, columns) if self.root.type == "record" else None

    def without_length(self, payload: bytes) -> bytes:
        if self._is_bare:
            for size in range(1, min(len(payload), 5) + 1):
                if payload[:size] == long_bytes(len(payload) - size):
                    return payload[size:]
        return payload


def parse(source: Source, *, registered: bool = False) -> AvroSchema:
    """Parse an Avro schema. A `registered` one may have the invalid names and defaults that older registries took."""
    parser = Parser()
    seen: set[str] = set()
    for name, dependency in dependencies(source):
        if name in seen:
            continue  # two versions of one reference: a name can mean only one type
        seen.add(name)
        try:
            parser.parse(dependency.text, check_names=False)
        except InvalidSchema as error:
            raise InvalidSchema(f"in the reference {shown(name)}: {error}") from None
    root = parser.parse(source.text, check_names=not registered)
    if not registered:
        _check_defaults(parser.defined.values())
    return AvroSchema(root, frozenset(parser.known.names.keys() - parser.defined.keys()))


def _check_defaults(types: Iterable[NamedSchema]) -> None:
    encoder, out = AvroEncoder(ValueForm.DEFAULT), Output()
    for record in types:
        for field in record.fields if isinstance(record, RecordSchema) else ():
            if not field.has_default:
                continue
            try:
                encoder.writer(field.type)(out, field.default, 0)
            except Mismatch as error:
                path = path_of((record.name, field.name, *error.path))
                raise InvalidSchema(f"{path}: invalid default: {error.problem}") from None
            except InvalidValue as error:
                raise InvalidSchema(f"{path_of((record.name, field.name))}: invalid default: {error}") from None
