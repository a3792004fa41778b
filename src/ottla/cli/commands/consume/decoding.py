"""`ottla consume --decode`: replace keys and values that name a schema with JSON."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from ottla.cli.common.formats import Explained, json_field
from ottla.cli.common.output import warn
from ottla.client.registry.client import RegistryClient
from ottla.client.registry.decoder import Decoded, RecordDecoder, json_text
from ottla.model import TopicPartition
from ottla.records.record import Record

MAX_WARNINGS: Final = 100
RECORDS_PER_YIELD: Final = 200


class BatchDecoder:
    """Decodes records. One that cannot be decoded keeps its bytes, and a warning gives the reason."""

    def __init__(self, registry: RegistryClient, context: str | None) -> None:
        self._decoder = RecordDecoder(registry, context=context)
        self._failures = 0

    async def __call__(self, partition: TopicPartition, records: Sequence[Record]) -> Sequence[Record]:
        decoded = []
        for index, record in enumerate(records, 1):
            key = await self._decode(partition, record, "key", record.key)
            value = await self._decode(partition, record, "value", record.value)
            decoded.append(Record(record.offset, record.timestamp, key, value, record.headers))
            if index % RECORDS_PER_YIELD == 0:
                await asyncio.sleep(0)  # for heartbeats and signals
        return decoded

    async def _decode(self, partition: TopicPartition, record: Record, name: str, data: bytes | None) -> bytes | None:
        if data is None:
            return None
        result = await self._decoder.decode(data, record.headers, is_key=name == "key")
        if isinstance(result, Decoded):
            text = json_text(result, data, record.headers, is_key=name == "key")
            schema = {"id": result.schema_id, "type": result.schema_type.value}
            return Explained(text, len(data), {name: text, f"{name}_schema": schema})
        if name == "key" and result.is_plain:  # usual beside an encoded value
            return data
        self._failures += 1
        if self._failures <= MAX_WARNINGS:
            warn(f"{partition} at {record.offset}: the {name} is shown raw: {result.reason}")
        if self._failures == MAX_WARNINGS:
            warn("further records that are shown raw get no warning; --json gives the reason for each")
        return Explained(data, len(data), {**json_field(name, data), f"{name}_error": result.reason})
