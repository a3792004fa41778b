"""Compaction of sealed segments: download them, run the single broker's pass, upload the result and swap the rows."""

import asyncio
import logging
import os
from collections.abc import Collection, Sequence
from typing import Final

from ottla.common.config.broker_config import BrokerConfig
from ottla.errors import KafkaError
from ottla.server.cluster.data.cache_directory import CacheDirectory
from ottla.server.cluster.data.pager import Pager
from ottla.server.cluster.data.partition import LedPartition
from ottla.server.cluster.data.segments import (
    delete_segments,
    download_segment,
    insert_segment,
    upload_segment,
)
from ottla.server.cluster.data.writer import LeaseWriter
from ottla.server.cluster.database.sessions import Connection
from ottla.server.cluster.errors import CorruptData, StoreError
from ottla.server.cluster.store.interface import Store, StoredObject
from ottla.server.storage.remote import (
    Eligible,
    LogContext,
    SealedSegment,
    Segment,
    SegmentCompaction,
    Worker,
    adopt_cleaned,
    assess,
)

MAX_DIRTY_SEGMENTS: Final = 256
"""Per pass, because a pass keeps its input files open."""
SCAN_POLL_SECONDS: Final = 0.1
RETRY_SECONDS: Final = 600
STORE_RETRY_SECONDS: Final = 30
"""After a first failure that the store caused. Each pass downloads all its segments again."""
RECHECK_SECONDS_PER_ROW: Final = 1
MAX_RECHECK_SECONDS: Final = 3600
"""Assessing a partition reads all rows of its history, so a long one is assessed less often."""

_log = logging.getLogger(__name__)


class Compactor:
    """Compacts one partition at a time, which must fit on the local disk."""

    def __init__(
        self, writer: LeaseWriter, store: Store, pager: Pager, context: LogContext, cache: CacheDirectory
    ) -> None:
        self._writer = writer
        self._store = store
        self._pager = pager
        self._context = context
        self._cache = cache
        self._worker = Worker(context.filesystem)

    async def compact(self, partitions: Collection[LedPartition], settings: BrokerConfig, *, is_urgent: bool) -> None:
        """Run one pass over each eligible partition, the dirtiest first. If `is_urgent`, over each dirty one."""
        for partition in partitions:
            if partition.is_serving and partition.log.config.is_compacted_eagerly:
                partition.log.roll()  # a later pass finds the segment sealed
        now = self._context.clock.monotonic()
        ratios: dict[LedPartition, float] = {}
        for partition in [one for one in partitions if _is_due(one, now, is_urgent=is_urgent)]:
            has_history = bool(partition.history.end_offset)
            async with self._pager.all_resident(partition):
                if eligible := self._assess(partition, is_urgent=is_urgent):
                    ratios[partition] = eligible.ratio
                    continue
                partition.compaction_failure = None
                if has_history:
                    delay = min(len(partition.sealed) * RECHECK_SECONDS_PER_ROW, MAX_RECHECK_SECONDS)
                    partition.next_compaction_at = now + delay
        try:
            for partition in sorted(ratios, key=ratios.__getitem__, reverse=True):
                async with self._pager.all_resident(partition):
                    if eligible := self._assess(partition, is_urgent=is_urgent):
                        await self._try_pass(partition, eligible, settings)
        finally:
            if self._worker.process_id is not None:
                # Without the shield, a cancellation would drop a call that waits for a thread, and leave the child.
                await asyncio.shield(asyncio.get_running_loop().run_in_executor(None, self._worker.close))

    async def _try_pass(self, partition: LedPartition, eligible: Eligible, settings: BrokerConfig) -> None:
        directory = self._cache.new_path("compaction")
        try:
            await self._run_pass(partition, eligible, directory, settings)
            partition.compaction_failure = None
        except (CorruptData, KafkaError, OSError, StoreError) as error:
            may_be_brief = isinstance(error, StoreError) and partition.compaction_failure is None
            seconds = STORE_RETRY_SECONDS if may_be_brief else RETRY_SECONDS
            partition.compaction_failure = f"{partition.log.partition} cannot be compacted: {error}"
            partition.next_compaction_at = self._context.clock.monotonic() + seconds
            _log.error("%s; retrying in %d s", partition.compaction_failure, seconds)
        finally:
            self._cache.remove_later(directory)

    def _assess(self, partition: LedPartition, *, is_urgent: bool) -> Eligible | None:
        if not _may_compact(partition):
            return None
        now_ms, horizon_ms = self._context.clock.wall_ms(), partition.delete_horizon_ms
        return assess(partition.log, partition.sealed, partition.cleaned_to, horizon_ms, now_ms, is_urgent=is_urgent)

    async def _run_pass(
        self, partition: LedPartition, eligible: Eligible, directory: str, settings: BrokerConfig
    ) -> None:
        plan = eligible.plan
        clean_count = sum(sealed.end_offset <= plan.first_dirty_offset for sealed in partition.sealed)
        inputs = [
            one for one in partition.sealed[: clean_count + MAX_DIRTY_SEGMENTS] if one.end_offset <= plan.end_offset
        ]
        for sealed in inputs:
            if not _may_compact(partition) or sealed.end_offset <= partition.log.log_start_offset:
                return
            await download_segment(self._store, sealed, directory)
        compaction = SegmentCompaction(
            self._context,
            partition.log,
            eligible,
            directory=directory,
            inputs=inputs,
            later=[sealed for sealed in partition.sealed if sealed.base_offset >= inputs[-1].end_offset],
            memory_bytes=settings.integer("log.cleaner.dedupe.buffer.size"),
            worker=self._worker,
        )
        try:
            # The pass has seen producer state that a failover could still take back.
            await partition.wait_committed(partition.log.log_end_offset)
            if await self._rewrite(partition, compaction, settings):
                await self._record_progress(partition, compaction)
        finally:
            compaction.close()

    async def _rewrite(self, partition: LedPartition, compaction: SegmentCompaction, settings: BrokerConfig) -> bool:
        """Swap in each rewritten group, oldest first. Returns False if the pass was abandoned."""
        loop = asyncio.get_running_loop()
        began, rate = loop.time(), settings.get("log.cleaner.io.max.bytes.per.second")
        assert isinstance(rate, float)
        while _may_compact(partition):
            group = await _step(compaction, self._worker)
            if compaction.is_finished:
                return True
            if group is not None:
                replaced, cleaned = group
                try:
                    if not await self._swap(partition, replaced, cleaned):
                        break
                finally:
                    cleaned.retire()
            await asyncio.sleep(began + compaction.io_bytes / rate - loop.time())
        return False

    async def _swap(self, partition: LedPartition, replaced: Sequence[SealedSegment], cleaned: Segment) -> bool:
        async def statements(connection: Connection) -> None:
            await delete_segments(connection, replaced)
            await insert_segment(connection, partition.key, sealed)

        with self._writer.new_object() as key:
            sealed = await upload_segment(self._store, key, cleaned, replaced[-1].modified_ms)
            # Retention may have deleted the oldest inputs meanwhile.
            if not await self._writer.change(
                statements,
                lambda: partition.is_serving and replaced[0] in partition.sealed,
                upload=StoredObject(key, sealed.object_bytes),
            ):
                return False
        first = partition.sealed.index(replaced[0])
        partition.sealed[first : first + len(replaced)] = [sealed]
        if partition.is_internal:
            await self._replace_cached(partition, sealed, cleaned)
        else:
            partition.evict(sealed.end_offset)
        return True

    async def _replace_cached(self, partition: LedPartition, sealed: SealedSegment, cleaned: Segment) -> None:
        while partition.scans and partition.is_serving:
            await asyncio.sleep(SCAN_POLL_SECONDS)
        if not partition.is_serving:
            return
        log = partition.log
        # A directory of its own keeps the originals, whose names are the same, intact if a rename fails.
        directory = f"{log.directory}/{os.path.basename(sealed.object_key)}"
        old = [segment for segment in log.segments if sealed.base_offset <= segment.base_offset < sealed.end_offset]
        partition.replace_cached(old, [adopt_cleaned(self._context, log, cleaned, sealed, directory)])
        for emptied in {os.path.dirname(segment.path) for segment in old} - {log.directory}:
            self._cache.remove_later(emptied)

    async def _record_progress(self, partition: LedPartition, compaction: SegmentCompaction) -> None:
        progress = compaction.progress

        async def statements(connection: Connection) -> None:
            update = "update partition set cleaned_to = $3, delete_horizon = $4 where topic_id = $1 and number = $2"
            await connection.execute(update, *partition.key, *progress)

        if await self._writer.change(statements, lambda: partition.is_serving):
            partition.cleaned_to, partition.delete_horizon_ms = progress
            _log.info("%s: compacted up to offset %d", partition.log.partition, partition.cleaned_to)


def _is_due(partition: LedPartition, now: float, *, is_urgent: bool) -> bool:
    may_gain = partition.cleaned_to < partition.sealed_end and partition.compaction_failure is None
    config = partition.log.config
    # An erasure sets both, and must not wait for the next assessment of a long history.
    is_urgent = is_urgent or (config.min_cleanable_dirty_ratio == 0 and config.min_compaction_lag_ms == 0)
    return _may_compact(partition) and (partition.next_compaction_at <= now or (is_urgent and may_gain))


def _may_compact(partition: LedPartition) -> bool:
    return partition.is_serving and partition.log.config.is_compacted


async def _step(compaction: SegmentCompaction, worker: Worker) -> tuple[list[SealedSegment], Segment] | None:
    running = asyncio.get_running_loop().run_in_executor(None, compaction.step)
    try:
        return await asyncio.shield(running)
    except asyncio.CancelledError:
        worker.interrupt()
        await asyncio.wait([running])  # the thread's files must stay open until it ends
        running.exception()  # so that the interruption is not logged
        raise
