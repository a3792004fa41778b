"""Warn of records that `ottla produce` can send, but that the topic's consumers probably do not expect."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Collection
from contextlib import AsyncExitStack, suppress
from typing import Final

from ottla.acls import Operation
from ottla.cli.commands.produce.sending import InputRecord
from ottla.cli.common.client_config import client_properties
from ottla.cli.common.dry_runs import topic_denials
from ottla.cli.common.output import warn
from ottla.cli.common.schema_registry import registry_client, registry_url
from ottla.client.admin.admin import Admin
from ottla.client.metadata import TopicInfo
from ottla.client.registry.client import RegistryClient
from ottla.records.hashing import partition_for_key
from ottla.registry.storage.topic import TOPIC as SCHEMAS_TOPIC
from ottla.search.decoding import may_name_schema
from ottla.search.sampling import sample_topic

LOOKUP_SECONDS: Final = 1.0
"""The lookups only serve warnings, so a slow registry or partition must not hold the command up for longer."""

_FLAGS: Final = {"key": "--encode-key", "value": "--encode"}
_JSON_LINE: Final = re.compile(rb'\{"topic":"[^"]+","partition":\d+,"offset":\d+,"timestamp_ms":')


class Doubts:
    """Gives each warning once. `encoded` names which of "key" and "value" the options give a schema."""

    def __init__(self, encoded: Collection[str]) -> None:
        self._plain = [part for part in _FLAGS if part not in encoded]
        self._schemas: dict[str, str] = {}
        self._topic: TopicInfo | None = None
        self._has_other_partitioner = False
        self._is_first = True

    async def prepare(self, admin: Admin, name: str, topic: TopicInfo | None) -> None:
        """Find out how the topic is written, before any record is sent. `topic` is None if it is new."""
        self._topic = topic
        lookups = [] if topic is None else [self._read_sample(admin, topic)]
        async with AsyncExitStack() as stack:
            with suppress(Exception):  # such as a missing extra or certificate
                if self._plain and await _has_registry(admin):
                    registry = await stack.enter_async_context(registry_client(max_retries=0))
                    lookups.append(self._read_subjects(registry, name))
            await asyncio.gather(*map(_try_briefly, lookups))

    async def _read_subjects(self, registry: RegistryClient, topic: str) -> None:
        subjects = await registry.subjects(prefix=f"{topic}-")
        for part in self._plain:
            if f"{topic}-{part}" in subjects:
                self._schemas[part] = f"the registry has a schema for {topic}-{part}"

    async def _read_sample(self, admin: Admin, topic: TopicInfo) -> None:
        if await topic_denials(admin, [topic.name], Operation.READ):  # the broker would log each denied fetch
            return
        sample = await sample_topic(admin, topic)
        self._has_other_partitioner = sample.has_other_partitioner
        # Binary keys often look like a schema id, so only the registry counts for them.
        if "value" in self._plain and "value" in sample.with_schema:
            self._schemas.setdefault("value", f"the latest values in {topic.name} seem to have a schema")

    def check(self, record: InputRecord) -> None:
        if self._is_first:
            self._is_first = False
            if record.origin is None and _JSON_LINE.match(record.value or b""):
                warn(f"{record.where}: a whole line of `consume --json` is sent as the value; see --input json")
        if self._schemas:
            self._check_schemas(record)
        if self._topic is not None and record.key is not None and record.partition is None:
            self._check_partition(record, record.key, self._topic)

    def _check_schemas(self, record: InputRecord) -> None:
        for part, data in (("key", record.key), ("value", record.value)):
            is_plain = data is not None and not may_name_schema(data, record.headers, is_key=part == "key")
            if is_plain and (reason := self._schemas.pop(part, None)):
                warn(f"{record.where}: the {part} is sent without a schema, but {reason}; see {_FLAGS[part]}")

    def _check_partition(self, record: InputRecord, key: bytes, topic: TopicInfo) -> None:
        if (origin := record.origin) is not None and origin.topic == topic.name:
            if (partition := partition_for_key(key, len(topic.partitions))) != origin.partition:
                self._topic = None
                warn(
                    f"{record.where}: the record is from partition {origin.partition}, but its key sends it to "
                    f"partition {partition}, where it does not replace or delete the original; add --keep-partition "
                    "to prevent that"
                )
        elif self._has_other_partitioner:
            self._has_other_partitioner = False
            warn(
                f"{record.where}: {topic.name} has keys that were not placed with Java's hash, so this record may not "
                "replace or delete its key's earlier ones; see --partition"
            )


async def _try_briefly(lookup: Awaitable[None]) -> None:
    """No failure of a lookup, such as an unreadable batch, may prevent producing."""
    with suppress(Exception):
        async with asyncio.timeout(LOOKUP_SECONDS):
            await lookup


async def _has_registry(admin: Admin) -> bool:
    """The default address is tried only if the cluster has a registry's topic, since anything may listen there."""
    if client_properties().get("schema.registry.url"):
        return True
    return registry_url() is not None and isinstance(
        (await admin.describe_topics([SCHEMAS_TOPIC])).get(SCHEMAS_TOPIC), TopicInfo
    )
