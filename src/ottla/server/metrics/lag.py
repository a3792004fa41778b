"""Consumer lag in records, and in seconds from the timestamp of the next unconsumed record that is not aborted."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from time import monotonic
from typing import Final, NamedTuple

from ottla.common.health.lag import partition_lag
from ottla.common.records.reading import Aborted, RecordReader, split_readable
from ottla.errors import KafkaError
from ottla.model import NO_TIMESTAMP_MS, IsolationLevel, TopicPartition
from ottla.server.broker.broker import Broker
from ottla.server.broker.partition import Partition
lazy from ottla.server.metrics.remote_logs import RemoteLogs

LOOKUP_SECONDS: Final = 3.0
"""After this time a scrape uses only cached timestamps, so that it ends within Prometheus' default timeout."""
MAX_READS: Final = 16
"""Reads that one lookup may spend on skipping markers and aborted records. The next scrape continues from there."""
READ_BYTES: Final = 256
"""The first read, enough for a few markers; each further one doubles. A read always returns its first batch."""
MAX_READ_BYTES: Final = 256 * 1024


class Lag(NamedTuple):
    """`seconds` is None if the record has no timestamp or could not be read in time."""

    records: int
    seconds: float | None


@dataclass(slots=True)
class _Search:
    """The search for the next record. It holds only what is final, since an open transaction may still abort."""

    offset: int
    timestamp_ms: int | None = None


class LagReader:
    """Keeps its searches from one scrape to the next, so that a stalled group causes no repeated reads."""

    def __init__(self, broker: Broker, remote: RemoteLogs | None) -> None:
        self._broker = broker
        self._remote = remote
        self._deadline = 0.0
        self._searches: dict[tuple[Partition, int], _Search] = {}
        self._previous = self._searches

    def begin_scrape(self) -> None:
        self._previous, self._searches = self._searches, {}
        self._deadline = monotonic() + LOOKUP_SECONDS
        if self._remote is not None:
            self._remote.begin_scrape()

    async def read(self, name: TopicPartition, committed: int, unfinished: int | None = None) -> Lag | None:
        """Return the lag at a committed offset, or None if the partition is unavailable. See `partition_lag`."""
        topic = self._broker.find_topic(name.topic)
        if topic is None:
            return None
        try:
            partition = topic.any_partition(name.partition)
            start, end = await self._offsets(partition)
        except KafkaError:
            return None
        records = partition_lag(committed, start, end, unfinished)
        if not records:
            return Lag(0, 0.0)
        position = max(committed, start)
        key = (partition, position)
        search = self._searches.setdefault(key, self._previous.get(key) or _Search(position))
        try:
            timestamp_ms = await self._next_timestamp(partition, search, end)
        except KafkaError, OSError:
            timestamp_ms = NO_TIMESTAMP_MS
        if timestamp_ms is None:
            return Lag(records, 0.0)
        if timestamp_ms == NO_TIMESTAMP_MS:
            return Lag(records, None)
        return Lag(records, max(0, self._broker.clock.wall_ms() - timestamp_ms) / 1000)

    async def _offsets(self, partition: Partition) -> tuple[int, int]:
        if self._remote is not None and not partition.is_led:
            return await self._remote.offsets(partition)
        offsets = partition.offsets()
        return offsets.log_start_offset, offsets.high_watermark

    async def _next_timestamp(self, partition: Partition, search: _Search, end: int) -> int | None:
        """Return the first record's timestamp, -1 if it is unknown, or None if no record is left."""
        isolation = IsolationLevel.READ_COMMITTED
        reads = 0
        while search.timestamp_ms is None and search.offset < end:
            if reads == MAX_READS or monotonic() > self._deadline:
                return NO_TIMESTAMP_MS
            max_bytes = min(READ_BYTES << reads, MAX_READ_BYTES)
            reads += 1
            data, aborted, stable_offset = await self._batches(partition, search.offset, max_bytes, isolation)
            batches, problem = split_readable(data, with_legacy=False)
            reader = RecordReader(
                batches, search.offset, end=problem, limit=end, aborted=Aborted(aborted), piece_bytes=0
            )
            if records := reader.next_records():
                search.timestamp_ms = records[0].timestamp
            elif reader.next_fetch_offset > search.offset:
                search.offset = reader.next_fetch_offset
            elif isolation is IsolationLevel.READ_COMMITTED and search.offset >= stable_offset:
                isolation, search = IsolationLevel.READ_UNCOMMITTED, _Search(search.offset)  # a copy that is not kept
            else:  # corrupt, or still being downloaded
                return NO_TIMESTAMP_MS
        return search.timestamp_ms

    async def _batches(
        self, partition: Partition, offset: int, max_bytes: int, isolation: IsolationLevel
    ) -> tuple[bytes, Sequence[tuple[int, int]], int]:
        """Return batches, their aborted transactions and the last stable offset."""
        if self._remote is not None and not partition.is_led:
            return await self._remote.batches(partition, offset, max_bytes, isolation)
        stable_offset = partition.offsets().last_stable_offset
        read = partition.read(offset, max_bytes, isolation, at_least_one_batch=True)
        parts = []
        try:
            for span in read.spans:
                if isinstance(span, (bytes, memoryview)):
                    parts.append(span)
                else:
                    parts.append(span.read() if span.is_resident else await asyncio.to_thread(span.read))
        finally:
            read.release()
        return b"".join(parts), read.aborted_transactions or (), stable_offset
