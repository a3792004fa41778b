"""Warn of records that `ottla produce` can send, but that the topic's consumers probably do not expect."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from contextlib import suppress
from typing import Final

import click

from ottla.cli.commands.produce.sending import InputRecord
from ottla.cli.common.client_config import client_properties
from ottla.cli.common.output import warn
from ottla.cli.common.schema_registry import registry_client, registry_url
from ottla.client.admin.admin import Admin
from ottla.client.metadata import TopicInfo
from ottla.client.registry.errors import RegistryError
from ottla.config.values import ConfigError
from ottla.console.queries.decoding import may_name_schema
from ottla.console.queries.sampling import sample_topic
from ottla.records.hashing import partition_for_key
from ottla.registry.storage.topic import TOPIC as SCHEMAS_TOPIC

REGISTRY_SECONDS: Final = 3.0
"""The lookup only serves a warning, so a registry that is down must not hold the command up for long."""

_FLAGS: Final = {"key": "--encode-key", "value": "--encode"}


class Doubts:
    """Gives each warning once. `encoded` names which of "key" and "value" the options give a schema."""

    def __init__(self, encoded: Collection[str]) -> None:
        self._plain = [part for part in _FLAGS if part not in encoded]
        self._schemas: dict[str, str] = {}
        self._topic: TopicInfo | None = None

    async def prepare(self, admin: Admin, name: str, topic: TopicInfo | None) -> None:
        """Find out whether the topic has schemas, before any record is sent. `topic` is None if it is new."""
        self._topic = topic
        for part in await _with_subject(admin, name, self._plain):
            self._schemas[part] = f"the registry has a schema for {name}-{part}"
        # Binary keys often look like a schema id, so only the registry counts for them.
        is_open = "value" in self._plain and "value" not in self._schemas
        if is_open and topic is not None and "value" in (await sample_topic(admin, topic)).with_schema:
            self._schemas["value"] = f"the latest values in {name} seem to have a schema"

    def check(self, record: InputRecord) -> None:
        if self._schemas:
            self._check_schemas(record)
        if record.origin is not None and self._topic is not None:
            self._check_partition(record, self._topic)

    def _check_schemas(self, record: InputRecord) -> None:
        for part, data in (("key", record.key), ("value", record.value)):
            is_plain = data is not None and not may_name_schema(data, record.headers, is_key=part == "key")
            if is_plain and (reason := self._schemas.pop(part, None)):
                warn(f"{record.where}: the {part} is sent without a schema, but {reason}; see {_FLAGS[part]}")

    def _check_partition(self, record: InputRecord, topic: TopicInfo) -> None:
        origin = record.origin
        if origin is None or origin.topic != topic.name or record.key is None or record.partition is not None:
            return
        if (partition := partition_for_key(record.key, len(topic.partitions))) != origin.partition:
            self._topic = None
            warn(
                f"{record.where}: the record is from partition {origin.partition}, but its key sends it to partition "
                f"{partition}, where it does not replace or delete the original; add --keep-partition to prevent that"
            )


async def _with_subject(admin: Admin, topic: str, parts: Collection[str]) -> list[str]:
    """Return the parts that are known to have a subject."""
    found = []
    if parts and await _has_registry(admin):
        with suppress(click.ClickException, ConfigError, RegistryError, TimeoutError):
            async with registry_client(max_retries=0) as registry, asyncio.timeout(REGISTRY_SECONDS):
                subjects = await registry.subjects(prefix=f"{topic}-")
                found = [part for part in parts if f"{topic}-{part}" in subjects]
    return found


async def _has_registry(admin: Admin) -> bool:
    """The default address is tried only if the cluster has a registry's topic, since anything may listen there."""
    if client_properties().get("schema.registry.url"):
        return True
    return registry_url() is not None and isinstance(
        (await admin.describe_topics([SCHEMAS_TOPIC])).get(SCHEMAS_TOPIC), TopicInfo
    )
