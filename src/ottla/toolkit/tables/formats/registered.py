"""Finds the reader for a key or value that names its schema in a registry."""

from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import Any, cast

import pyarrow as pa

from ottla.client.registry.client import RegistryClient, load_schema, unless_missing
from ottla.client.registry.decoder import NO_SCHEMA_ID, named_schema
from ottla.client.registry.serializers import subject_of
from ottla.client.runtime.loop_thread import shared_loop
from ottla.common.records.record import Headers
from ottla.common.schemas.model import InvalidSchema, SchemaType
from ottla.toolkit.tables.columns import merged
from ottla.toolkit.tables.errors import Unfit
from ottla.toolkit.tables.extra import require_extra
from ottla.toolkit.tables.formats.json_defaults import added_defaults, with_defaults
from ottla.toolkit.tables.formats.readers import FormatReader, PlainReader, TypedReader
lazy from ottla.common.schemas.protobuf.indexes import read_indexes
lazy from ottla.toolkit.tables.formats.avro import AvroReader
lazy from ottla.toolkit.tables.formats.protobuf import ProtobufReader

type Finder = Callable[[bytes], tuple[FormatReader, bytes]]
"""Takes what follows the schema id, and returns its reader and the payload for that."""


class RegisteredReaders:
    """The readers of a topic's keys or values. An outage of the registry raises, since no record is at fault.

    Attributes:
        latest_type: The type of the latest Avro versions of the subjects so far, or null. A Protobuf file does not say
            which of its messages a topic holds, so those and JSON values get their types from the records.
        json_schemas: The roots of the JSON Schemas that the records so far have named, and of their latest versions.
    """

    def __init__(self, registry: RegistryClient, topic: str, part: str, json_reader: FormatReader) -> None:
        self._registry, self._topic, self._is_key = registry, topic, part == "key"
        self._finders: dict[int | str, Finder | str] = {}
        self._by_prefix: dict[bytes, Finder] = {}
        self._json = json_reader
        self.json_schemas: list[Any] = []
        self.latest_type = pa.null()
        self._latest_of = cache(self._load_latest)
        self._latest_of(f"{topic}-{part}")  # so that an empty topic has columns

    def _load_latest(self, subject: str) -> Any:
        """Return a subject's latest version, as an Avro reader or the root of a JSON Schema, or else None."""
        found = shared_loop().run(unless_missing(self._registry.version(subject)))
        if found is not None and found.schema.type is SchemaType.AVRO:
            reader = self._avro(shared_loop().run(self._registry.parse(found.schema)), None)
            self.latest_type = merged(self.latest_type, reader.learn([]))
            return reader
        if found is not None and found.schema.type is SchemaType.JSON:
            with suppress(InvalidSchema):  # another registry may accept it, and older records can be read without it
                self.json_schemas.append(cast(Any, shared_loop().run(self._registry.parse(found.schema))).root)
                return self.json_schemas[-1]
        return None

    def find(self, data: bytes, headers: Headers) -> tuple[FormatReader, bytes]:
        """Return a reader and its payload. Raises `ValueError`."""
        if not headers and (known := self._by_prefix.get(data[:5])):
            return known(data[5:])
        if (named := named_schema(data, headers, self._is_key)) is None:
            raise Unfit(NO_SCHEMA_ID)
        schema_id, payload = named
        if schema_id not in self._finders:
            self._finders[schema_id] = self._load(schema_id)
        if isinstance(finder := self._finders[schema_id], str):
            raise Unfit(finder)
        if not headers and isinstance(schema_id, int):
            self._by_prefix[data[:5]] = finder
        return finder(payload)

    def _load(self, schema_id: int | str) -> Finder | str:
        try:
            if (found := shared_loop().run(unless_missing(load_schema(self._registry, schema_id, None)))) is None:
                return f"the registry has no schema {schema_id} (for other binary data, choose the format bytes)"
            schema, parsed = found
            if schema.type is SchemaType.PROTOBUF:
                return partial(_find_message, parsed, {})
            latest = self._latest_of(shared_loop().run(subject_of(self._registry, schema, self._topic, self._is_key)))
            if schema.type is SchemaType.JSON:
                self.json_schemas.append(cast(Any, parsed).root)
                if defaults := list(added_defaults(self.json_schemas[-1], latest)):
                    return lambda payload: (self._json, with_defaults(payload, defaults))
            reader = self._avro(parsed, latest) if schema.type is SchemaType.AVRO else self._json
        except InvalidSchema as error:
            return f"schema {schema_id} cannot be used: {error}"
        return lambda payload: (reader, payload)

    def _avro(self, schema: Any, latest: object) -> TypedReader:
        require_extra("fastavro")
        if schema.root.type == "bytes":  # Confluent's format has no length before such a value
            return PlainReader(pa.binary())
        return AvroReader(schema, latest if isinstance(latest, AvroReader) else None)


def _find_message(
    schema: Any, readers: dict[tuple[int, ...], FormatReader], payload: bytes
) -> tuple[FormatReader, bytes]:
    indexes, rest = read_indexes(payload)
    if indexes not in readers:
        try:
            readers[indexes] = ProtobufReader(schema.descriptor(schema.message_of(payload)))
        except KeyError:
            raise Unfit(f"its schema has no message with the indexes {list(indexes)}") from None
    return readers[indexes], rest
