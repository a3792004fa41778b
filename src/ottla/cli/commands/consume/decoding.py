"""`ottla consume --decode` and `--proto`: replace keys and values that have a schema with JSON."""

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from ottla.cli.common.output import warn
from ottla.client.registry.client import RegistryClient, context_prefix
from ottla.client.registry.decoder import NO_SCHEMA_ID, RecordDecoder, explain, explain_at_once
from ottla.client.registry.errors import RegistryError
from ottla.common.inputs.json_lines import Explained, json_field
from ottla.common.records.record import Headers, Record
from ottla.common.schemas.model import InvalidValue, SchemaType
from ottla.model import TopicPartition
from ottla.toolkit.search.decoding import may_name_schema
from ottla.toolkit.search.parts import Part
lazy from ottla.toolkit.loading.local_proto import LocalMessage

MAX_WARNINGS: Final = 100


class Registry:
    """The registry's side of decoding."""

    def __init__(self, client: RegistryClient, *, context: str | None, prefixed_bytes: bool) -> None:
        self.decoder = RecordDecoder(client, context=context, prefixed_bytes=prefixed_bytes)
        self._client = client
        self._context = context_prefix(context) or ""
        self._has_schema: dict[str, bool] = {}

    async def has_schema(self, topic: str) -> bool:
        """Return whether the topic's values are known to have a subject."""
        if topic not in self._has_schema:
            self._has_schema[topic] = False
            with suppress(RegistryError):
                self._has_schema[topic] = bool(await self._client.versions(f"{self._context}{topic}-value"))
        return self._has_schema[topic]


class SchemaDecoder:
    """Decodes records. One that cannot be decoded keeps its bytes, and a warning gives the reason.

    `local` has the messages for a "key" or "value" that names no schema in the registry. Without such a message, a
    value that names no schema counts as undecodable only if its topic has a schema.
    """

    def __init__(self, registry: Registry | None, local: Mapping[str, LocalMessage]) -> None:
        self._registry = registry
        self._local = local
        self._warnings = 0

    @property
    def has_outage(self) -> bool:
        """Whether the registry has been unreachable or has refused the login."""
        return self._registry is not None and self._registry.decoder.outage is not None

    def decode_at_once(self, records: Sequence[Record]) -> list[Record]:
        """Decode the first records, as far as their schemas are known and they have no problem."""
        return [] if self._registry is None or self._local else explain_at_once(self._registry.decoder, records)

    async def decode(self, partition: TopicPartition, record: Record) -> tuple[Record, list[str]]:
        """Return the record with a key and value that may be `Explained`, and the problems for `warn`."""
        problems: list[str] = []
        shown = await self._decode(record, problems.append)
        others = [problem for problem in problems if not problem.endswith(NO_SCHEMA_ID)]
        if others != problems and self._registry is not None and not await self._registry.has_schema(partition.topic):
            return shown, others
        return shown, problems

    async def _decode(self, record: Record, report: Callable[[str], None]) -> Record:
        stored, decoded = {"key": record.key, "value": record.value}, {}
        for name, message in self._local.items():
            is_left = self._registry is not None and may_name_schema(stored[name], record.headers, is_key=name == "key")
            if not is_left and (data := stored.pop(name)) is not None:
                decoded[name] = _explain_local(message, name, data, record.headers, report)
        if self._registry is not None:
            rest = Record(record.offset, record.timestamp, stored.get("key"), stored.get("value"), record.headers)
            record = await explain(self._registry.decoder, rest, report)
        key, value = decoded.get("key", record.key), decoded.get("value", record.value)
        return Record(record.offset, record.timestamp, key, value, record.headers)

    def note_problem(self, part: Part, name: str, shown: bytes | None) -> None:
        """Tell a filter why `decode` left the "key" or "value" raw, unless it simply has no schema."""
        problem = shown.fields.get(f"{name}_error", NO_SCHEMA_ID) if isinstance(shown, Explained) else NO_SCHEMA_ID
        if problem != NO_SCHEMA_ID:
            part.problem, part.is_mismatch = str(problem), not self.has_outage

    def warn(self, partition: TopicPartition, offset: int, problem: str) -> None:
        """Warn of a record that is printed."""
        self._warnings += 1
        if self._warnings <= MAX_WARNINGS:
            warn(f"{partition} at {offset}: {problem}")
        if self._warnings == MAX_WARNINGS:
            warn("further records get no warning; --json gives the reason for each one that is shown raw")


def _explain_local(
    message: LocalMessage, name: str, data: bytes, headers: Headers, report: Callable[[str], None]
) -> Explained:
    try:
        if may_name_schema(data, headers, is_key=name == "key"):
            raise InvalidValue("it names a schema in a registry; add --decode")
        value = message.decode(data)
    except InvalidValue as error:
        report(f"the {name} is shown raw: {error}")
        return Explained(data, len(data), {**json_field(name, data), f"{name}_error": str(error)})
    schema = {"id": None, "type": SchemaType.PROTOBUF.value, "message": message.name, "file": message.file}
    lacks_fields = {"incomplete": True} if message.has_unknown_fields(data) else {}
    if lacks_fields:
        report(f"the {name} has fields that {message.name} lacks, which are left out; is it another message?")
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode("utf-8", "backslashreplace")
    return Explained(text, len(data), {name: text, f"{name}_schema": {**schema, **lacks_fields}})
