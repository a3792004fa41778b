"""Moves complete segments from the WAL into objects of their own, which keeps the tails short enough to restore.

If the database is the store, the copy in the WAL costs as much as the segment, and as much again if it is deleted after
PostgreSQL's next checkpoint. So busy partitions are sealed early, and large flushes are sealed without a WAL row.

Sealing never pauses for commits. Work that is put off only becomes more expensive, and under a lasting load it would
come due all at once.
"""

import asyncio
from collections import deque
from collections.abc import Collection
from typing import Final
from weakref import ref

from ottla.common.clock import Clock
from ottla.server.cluster.data.partition import SEAL_BYTES, LedPartition
from ottla.server.cluster.data.segments import corrupt_cache, file_checksum, insert_segment, upload_segment
from ottla.server.cluster.data.tasks import for_each
from ottla.server.cluster.data.writer import LeaseWriter
from ottla.server.cluster.database.sessions import Connection
from ottla.server.cluster.errors import StoreError
from ottla.server.cluster.store.interface import Store, StoredObject

MAX_TAIL_MS: Final = 3_600_000
MAX_TAIL_BYTES: Final = 1 << 30
"""For all of a broker's active segments together."""
MAX_BACKLOG_BYTES: Final = 1 << 30
"""For all rolled segments. Above it, producers wait, or they could outrun sealing until the disk is full."""
MAX_RECENT_SEGMENTS: Final = 10_000
CONCURRENT_SEALS: Final = 2
EARLY_SEAL_BYTES: Final = 4 << 20
DIRECT_SEAL_BYTES: Final = 768 << 10
"""A little less than the largest batch that clients send by default. A flush of this size needs no WAL row."""
BUSY_DIRECT_SEAL_BYTES: Final = 2 << 20
"""Each seal is a commit of its own, whereas a WAL row covers many partitions and so shortens a queue faster."""
MAX_DIRECT_SEGMENTS: Final = 4
"""The producer waits for one upload and one commit for each rolled segment of its partition."""
BYTES_PER_PRODUCER: Final = 4 << 10
"""Each seal stores the state of all the partition's producers, which must stay small beside the segment."""


class Sealer:
    """The last `recent_capacity_bytes` of sealed segments stay cached, so that consumers near the end make no GET."""

    def __init__(self, writer: LeaseWriter, store: Store, clock: Clock, recent_capacity_bytes: int) -> None:
        self.recent_capacity_bytes = recent_capacity_bytes
        self.sealed_bytes = 0
        self.has_old_snapshot = False
        """If so, each seal leaves a version of the lease row that every later commit must visit."""
        self._writer = writer
        self._store = store
        self._clock = clock
        self._recent: deque[tuple[ref[LedPartition], int, int]] = deque()
        """The partition, end offset and size of cached sealed segments, oldest first."""
        self._recent_bytes = 0
        self._is_failing = False

    def check_backlog(self, partitions: Collection[LedPartition]) -> bool:
        """Return whether producers must wait. In an outage they need not: their failing uploads are discarded."""
        backlog_bytes = sum(rolled.segment.size_bytes for partition in partitions for rolled in partition.rolled)
        return backlog_bytes > MAX_BACKLOG_BYTES and not self._is_failing

    async def seal(self, partitions: Collection[LedPartition]) -> None:
        """Roll the segments that are due, and seal all rolled ones that are committed."""

        async def seal_committed(partition: LedPartition) -> None:
            for end_offset in [rolled.segment.next_offset for rolled in partition.rolled]:
                if end_offset <= partition.log.high_watermark:
                    await self.seal_up_to(partition, end_offset)

        self._roll(partitions)
        if waiting := [partition for partition in partitions if partition.rolled]:
            # Deleted segments come first. They need no space in a full database, where the others fail.
            waiting.sort(key=lambda one: one.rolled[0].segment.next_offset > one.log.log_start_offset)
            await for_each(waiting, seal_committed, CONCURRENT_SEALS)

    def should_seal_directly(self, partition: LedPartition, size_bytes: int, *, is_busy: bool) -> bool:
        """Return whether to commit so many new bytes by sealing them. That seals the rest of the tail too."""
        return (
            size_bytes >= (BUSY_DIRECT_SEAL_BYTES if is_busy else DIRECT_SEAL_BYTES)
            and self._may_roll_early(partition)
            and partition.tail_bytes - size_bytes <= SEAL_BYTES
            and len(partition.rolled) <= MAX_DIRECT_SEGMENTS
        )

    async def seal_up_to(self, partition: LedPartition, end_offset: int) -> None:
        """Seal rolled segments, which commits their records. Stops if the partition moves. Raises `StoreError`."""
        async with partition.seal_lock:
            while partition.is_serving and partition.rolled and partition.rolled[0].segment.next_offset <= end_offset:
                try:
                    await self._seal_oldest(partition)
                    self._is_failing = False
                except StoreError:
                    self._is_failing = True
                    raise
                except OSError:
                    if partition.is_serving:  # otherwise its files were removed during the upload
                        raise

    def _may_roll_early(self, partition: LedPartition) -> bool:
        """Compaction is left with whole segments, because each new one can start a pass."""
        log = partition.log
        return (
            self._store.is_in_database
            and not self.has_old_snapshot
            and not log.config.is_compacted
            and len(log.producers) * BYTES_PER_PRODUCER <= log.active.size_bytes
        )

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
        # All at once, because a WAL row has runs of many partitions, and can be deleted only when all are sealed.
        for partition in partitions:
            is_large = partition.log.active.size_bytes >= EARLY_SEAL_BYTES
            if is_large and not partition.rolled and self._may_roll_early(partition):
                partition.log.roll()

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
        partition.mark_committed(end_offset)
        self.sealed_bytes += segment.size_bytes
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
