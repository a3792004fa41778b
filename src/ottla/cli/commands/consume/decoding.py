"""`ottla consume --decode`: replace keys and values that name a schema with JSON."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

from ottla.cli.common.output import warn
from ottla.client.registry.client import RegistryClient
from ottla.client.registry.decoder import RecordDecoder, explain
from ottla.model import TopicPartition
from ottla.records.record import Record

MAX_WARNINGS: Final = 100
RECORDS_PER_YIELD: Final = 200


class BatchDecoder:
    """Decodes records. One that cannot be decoded keeps its bytes, and a warning gives the reason."""

    def __init__(self, registry: RegistryClient, context: str | None, *, prefixed_bytes: bool) -> None:
        self._decoder = RecordDecoder(registry, context=context, prefixed_bytes=prefixed_bytes)
        self._warnings = 0

    async def __call__(self, partition: TopicPartition, records: Sequence[Record]) -> Sequence[Record]:
        decoded = []
        for index, record in enumerate(records, 1):
            decoded.append(await explain(self._decoder, record, partial(self._warn, partition, record.offset)))
            if index % RECORDS_PER_YIELD == 0:
                await asyncio.sleep(0)  # for heartbeats and signals
        return decoded

    def _warn(self, partition: TopicPartition, offset: int, problem: str) -> None:
        self._warnings += 1
        if self._warnings <= MAX_WARNINGS:
            warn(f"{partition} at {offset}: {problem}")
        if self._warnings == MAX_WARNINGS:
            warn("further records get no warning; --json gives the reason for each one that is shown raw")
