"""The schemas with which keys and values are written."""

import json
from collections import Counter
from dataclasses import dataclass

from ottla.client.registry.client import RegistryClient, load_schema, unless_missing
from ottla.client.registry.decoder import named_schema
from ottla.common.records.record import Headers
from ottla.common.schemas.json_text import load_value
from ottla.common.schemas.model import ParsedSchema
from ottla.toolkit.search.decoding import schema_id_of
from ottla.toolkit.search.parts import schema_format
lazy from ottla.common.schemas.examples import example_of


@dataclass(frozen=True)
class ChosenSchema:
    """A schema by its id or GUID, and for Protobuf the full name of one of its messages."""

    id: int | str
    label: str
    parsed: ParsedSchema
    message: str | None = None

    def payload(self, text: str) -> bytes:
        """Encode a JSON document, without the schema's id. Raises `InvalidValue` or `Doubt`."""
        return self.parsed.encode(load_value(text), from_json=True, message=self._selector)

    def example(self) -> str:
        """Return JSON to start from. Raises `InvalidValue` for a Protobuf schema without a message."""
        return json.dumps(example_of(self.parsed, self._selector), indent=2, ensure_ascii=False)

    @property
    def _selector(self) -> str | None:
        return self.message and f".{self.message}"  # without the dot, it could be relative to the package


async def subject_schema(registry: RegistryClient, topic: str, part: str) -> ChosenSchema | None:
    """Return the latest schema for a topic's "key" or "value". Raises `RegistryError` or `InvalidSchema`."""
    found = await unless_missing(registry.version(f"{topic}-{part}"))
    if found is None:
        return None
    label = f"{found.subject}, version {found.version} ({schema_format(found.schema.type)})"
    return ChosenSchema(found.id, label, await registry.parse(found.schema, subject=found.subject))


class UsedSchemas:
    """Counts the keys and the values of some records by the id or GUID of their schema, which is None for raw ones."""

    def __init__(self) -> None:
        self._counts: dict[str, Counter[int | str | None]] = {"key": Counter(), "value": Counter()}

    def add(self, key: bytes | None, value: bytes | None, headers: Headers) -> None:
        for part, data in (("key", key), ("value", value)):
            if data is not None:
                self._counts[part][schema_id_of(data, headers, part == "key")] += 1

    async def count_misfits(self, registry: RegistryClient, topic: str, part: str) -> int:
        """Count the keys or values that do not fit the topic's subject, if it has one. Raises `RegistryError`."""
        left, subject = self._counts[part].copy(), f"{topic}-{part}"
        if not left or not await unless_missing(registry.versions(subject)):
            return 0
        raw = left.pop(None, 0)
        versions = await registry.versions(subject, deleted=True)  # readers can still load a soft-deleted version
        while left and versions:
            found = await registry.version(subject, versions.pop(), deleted=True)
            del left[found.id], left[found.guid]
        return raw + left.total()


async def stored_schema(registry: RegistryClient, data: bytes, headers: Headers, part: str) -> ChosenSchema | None:
    """Return the schema that a key or value was written with. Raises `RegistryError` or `ValueError`."""
    named = named_schema(data, headers, part == "key")
    found = None if named is None else await unless_missing(load_schema(registry, named[0], None))
    if named is None or found is None:
        return None
    (schema_id, payload), (schema, parsed) = named, found
    parsed.decode(payload)  # binary data may only look as if it had a schema id
    label = f"schema {schema_id} ({schema_format(schema.type)})"
    return ChosenSchema(
        schema_id, label, parsed, parsed.message_of(payload) or next(iter(parsed.message_names()), None)
    )
