"""Consumer lag in records, and in seconds from the timestamp of the next unconsumed record."""

from __future__ import annotations

import asyncio
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple

from ottla.broker.broker import Broker
from ottla.broker.partition import Partition
from ottla.errors import KafkaError
from ottla.model import NO_TIMESTAMP_MS, IsolationLevel, TopicPartition
from ottla.records.reading import decode

if TYPE_CHECKING:
    from ottla.metrics.remote_logs import RemoteLogs

LOOKUP_SECONDS: Final = 3.0
"""After this time a scrape uses only cached timestamps, so that it ends within Prometheus' default timeout."""
MAX_READS: Final = 16
"""Reads that one lookup may spend on skipping transaction markers."""
READ_BYTES: Final = 256
"""Enough for a few markers. A read always returns its first batch."""


class Lag(NamedTuple):
    """`seconds` is None if the record has no timestamp or could not be read in time."""

    records: int
    seconds: float | None


class LagReader:
    """Caches timestamps from one scrape to the next, so that a stalled group causes no repeated reads."""

    def __init__(self, broker: Broker, remote: RemoteLogs | None) -> None:
        self._broker = broker
        self._remote = remote
        self._deadline = 0.0
        self._timestamps: dict[tuple[Partition, int], int] = {}
        self._previous = self._timestamps

    def begin_scrape(self) -> None:
        self._previous, self._timestamps = self._timestamps, {}
        self._deadline = monotonic() + LOOKUP_SECONDS
        if self._remote is not None:
            self._remote.begin_scrape()

    async def read(self, name: TopicPartition, committed: int) -> Lag | None:
        """Return the lag at a committed offset, or None if the partition is unavailable."""
        topic = self._broker.find_topic(name.topic)
        if topic is None:
            return None
        try:
            partition = topic.any_partition(name.partition)
            start, end = await self._offsets(partition)
        except KafkaError:
            return None
        position = max(committed, start)
        if position >= end:
            return Lag(0, 0.0)
        key = (partition, position)
        timestamp_ms = self._timestamps.get(key, self._previous.get(key))
        if timestamp_ms is None:
            timestamp_ms = await self._next_timestamp(partition, position, end)
        if timestamp_ms is None:
            return Lag(end - position, 0.0)
        if timestamp_ms == NO_TIMESTAMP_MS:
            return Lag(end - position, None)
        self._timestamps[key] = timestamp_ms
        return Lag(end - position, max(0, self._broker.clock.wall_ms() - timestamp_ms) / 1000)

    async def _offsets(self, partition: Partition) -> tuple[int, int]:
        if self._remote is not None and not partition.is_led:
            return await self._remote.offsets(partition)
        offsets = partition.offsets()
        return offsets.log_start_offset, offsets.high_watermark

    async def _next_timestamp(self, partition: Partition, position: int, end: int) -> int | None:
        """Return the first record's timestamp, -1 if it is unknown, or None if only markers are left."""
        for _ in range(MAX_READS):
            if monotonic() > self._deadline:
                break
            try:
                decoded = decode(await self._batches(partition, position), position, end)
            except (KafkaError, OSError):
                break
            if decoded.records:
                return decoded.records[0].timestamp
            if decoded.next_fetch_offset >= end:
                return None
            if decoded.next_fetch_offset == position:  # corrupt, or still being downloaded
                break
            position = decoded.next_fetch_offset
        return NO_TIMESTAMP_MS

    async def _batches(self, partition: Partition, offset: int) -> bytes:
        if self._remote is not None and not partition.is_led:
            return await self._remote.batches(partition, offset, READ_BYTES)
        read = partition.read(offset, READ_BYTES, IsolationLevel.READ_UNCOMMITTED, at_least_one_batch=True)
        parts = []
        try:
            for span in read.spans:
                if isinstance(span, (bytes, memoryview)):
                    parts.append(span)
                else:
                    parts.append(span.read() if span.is_resident else await asyncio.to_thread(span.read))
        finally:
            read.release()
        return b"".join(parts)
