"""Moves complete segments from the WAL into objects of their own, which keeps the tails short enough to restore."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Collection
from typing import Final
from weakref import ref

from ottla.clock import Clock
from ottla.cluster.data.partition import LedPartition
from ottla.cluster.data.segments import corrupt_cache, file_checksum, insert_segment, upload_segment
from ottla.cluster.data.tasks import for_each
from ottla.cluster.data.writer import LeaseWriter
from ottla.cluster.database import Connection
from ottla.cluster.errors import StoreError
from ottla.cluster.store import Store, StoredObject

MAX_TAIL_MS: Final = 3_600_000
MAX_TAIL_BYTES: Final = 1 << 30
"""For all of a broker's active segments together."""
MAX_BACKLOG_BYTES: Final = 1 << 30
"""For all rolled segments. Without it, fast producers could outrun sealing until the disk is full."""
MAX_RECENT_SEGMENTS: Final = 10_000
CONCURRENT_SEALS: Final = 2


class Sealer:
    """The last `recent_capacity_bytes` of sealed segments stay cached, so that consumers near the end make no GET."""

    def __init__(self, writer: LeaseWriter, store: Store, clock: Clock, recent_capacity_bytes: int) -> None:
        self.recent_capacity_bytes = recent_capacity_bytes
        self._writer = writer
        self._store = store
        self._clock = clock
        self._recent: deque[tuple[ref[LedPartition], int, int]] = deque()
        """The partition, end offset and size of cached sealed segments, oldest first."""
        self._recent_bytes = 0
        self._is_failing = False

    def is_behind(self, partitions: Collection[LedPartition]) -> bool:
        """Return whether producers must wait. In an outage they need not: their failing uploads end the lease."""
        backlog_bytes = sum(rolled.segment.size_bytes for partition in partitions for rolled in partition.rolled)
        return backlog_bytes > MAX_BACKLOG_BYTES and not self._is_failing

    async def seal(self, partitions: Collection[LedPartition]) -> None:
        """Roll the segments that are due, and seal all rolled ones that are committed."""
        self._roll(partitions)
        if waiting := [partition for partition in partitions if partition.rolled]:
            await for_each(waiting, self._seal_partition, CONCURRENT_SEALS)

    def _roll(self, partitions: Collection[LedPartition]) -> None:
        oldest_ms = self._clock.wall_ms() - MAX_TAIL_MS
        for partition in partitions:
            if partition.first_append_ms is not None and partition.first_append_ms <= oldest_ms:
                partition.log.roll()
        excess_bytes = sum(partition.log.active.size_bytes for partition in partitions) - MAX_TAIL_BYTES
        if excess_bytes > 0:
            by_size = sorted((partition.log for partition in partitions), key=lambda log: log.active.size_bytes)
            while excess_bytes > 0:
                excess_bytes -= by_size[-1].active.size_bytes
                by_size.pop().roll()

    async def _seal_partition(self, partition: LedPartition) -> None:
        for rolled in list(partition.rolled):
            if not partition.is_serving or rolled.segment.next_offset > partition.log.high_watermark:
                return
            try:
                await self._seal_oldest(partition)
                self._is_failing = False
            except StoreError:
                self._is_failing = True
                raise
            except OSError:
                if partition.is_serving:  # otherwise its files were removed during the upload
                    raise

    async def _seal_oldest(self, partition: LedPartition) -> None:
        segment, checkpoint, modified_ms = partition.rolled[0]
        end_offset = segment.next_offset

        async def statements(connection: Connection) -> None:
            update = "update partition set sealed_end = $3, checkpoint = $4 where topic_id = $1 and number = $2"
            await connection.execute(update, *partition.key, end_offset, checkpoint)
            if sealed is not None:
                await insert_segment(connection, partition.key, sealed)

        checksum = await asyncio.to_thread(file_checksum, segment.file.path, segment.size_bytes)
        if not partition.is_serving:
            return
        if checksum != partition.checksums[segment.base_offset]:
            raise corrupt_cache(segment.file.path)
        with self._writer.new_object() as key:
            is_deleted = end_offset <= partition.log.log_start_offset
            sealed = None if is_deleted else await upload_segment(self._store, key, segment, modified_ms)
            upload = None if sealed is None else StoredObject(key, sealed.object_bytes)
            if not await self._writer.change(statements, lambda: partition.is_serving, upload=upload):
                return
        del partition.rolled[0], partition.checksums[segment.base_offset]
        partition.sealed_end = end_offset
        if sealed is None:
            partition.evict(end_offset)
            return
        partition.sealed.append(sealed)
        if not partition.is_internal:
            self._keep_cached(partition, end_offset, sealed.object_bytes)

    def _keep_cached(self, partition: LedPartition, end_offset: int, size_bytes: int) -> None:
        self._recent.append((ref(partition), end_offset, size_bytes))
        self._recent_bytes += size_bytes
        while self._recent_bytes > self.recent_capacity_bytes or len(self._recent) > MAX_RECENT_SEGMENTS:
            reference, end_offset, size_bytes = self._recent.popleft()
            self._recent_bytes -= size_bytes
            if (oldest := reference()) is not None:
                oldest.evict(end_offset)
