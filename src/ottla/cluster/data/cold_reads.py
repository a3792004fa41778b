"""Reads and searches that reach below a partition's cached segments.

A sealed segment is read through the block cache. A miss raises `Pending` through the storage code, and the caller
repeats the operation after the download.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from ottla.cluster.data.block_cache import BlockCache
from ottla.cluster.data.partition import LedPartition
from ottla.cluster.data.segments import BLOCK_BYTES
from ottla.engine import AbortedTransaction, ReadLimit, ReadResult, TimestampOffset
from ottla.model import MAX_TIMESTAMP
from ottla.storage.remote import RemoteSegment, SealedSegment, find_aborted, offset_for_timestamp

INDEX_MEMORY_BYTES: Final = 32 << 20
_SEGMENT_OVERHEAD_BYTES: Final = 4096


class ColdReader:
    """Every method may raise `Pending` or `OSError`."""

    def __init__(self, blocks: BlockCache) -> None:
        self._blocks = blocks
        self._opened: OrderedDict[SealedSegment, RemoteSegment] = OrderedDict()
        self._memory_bytes = 0

    def read(self, partition: LedPartition, offset: int, limit: ReadLimit) -> ReadResult:
        """Read from the first segment with a batch at or above `offset`; see `RecordLog.read`."""
        # These reads are copied through memory, so they are kept short.
        short = ReadLimit(min(limit.max_bytes, BLOCK_BYTES), limit.up_to_offset, limit.at_least_one_batch)
        if not limit.max_bytes and not limit.at_least_one_batch:
            return ReadResult((), 0, is_behind=True)
        for sealed in partition.remote_segments(offset):
            segment = self._open(sealed)
            found = segment.locate(offset, short)
            if found is None:
                continue
            if found.is_first_batch_partial or not found.size_bytes:
                return ReadResult((), 0, None if found.is_first_batch_partial else (), found.available_bytes)
            data = self._blocks.read(sealed, found.position, found.size_bytes)
            end = found.position + found.size_bytes
            self._blocks.read_ahead(sealed, end + BLOCK_BYTES // 2)
            aborted = aborted_transactions(partition, offset, segment.offset_after(end))
            is_behind = sealed.end_offset < limit.up_to_offset or found.size_bytes < found.available_bytes
            return ReadResult((data,), len(data), aborted, found.available_bytes, is_behind)
        return partition.log.read(partition.local_start, limit)

    def offset_for_timestamp(self, partition: LedPartition, timestamp_ms: int) -> TimestampOffset | None:
        """See `RecordLog.offset_for_timestamp`."""
        if timestamp_ms == MAX_TIMESTAMP:
            return self._find_newest(partition)
        start = partition.log.log_start_offset
        for sealed in partition.remote_segments(start) if timestamp_ms >= 0 else ():
            if sealed.max_timestamp_ms >= timestamp_ms:
                found = self._open(sealed).find_timestamp(timestamp_ms, start)
                if found is not None:
                    return found
        return offset_for_timestamp(partition.log, timestamp_ms)

    def _find_newest(self, partition: LedPartition) -> TimestampOffset | None:
        """Return the first record with the largest timestamp, opening only segments that could hold it."""
        start = partition.log.log_start_offset
        best = offset_for_timestamp(partition.log, MAX_TIMESTAMP)

        def is_better(timestamp_ms: int, offset: int) -> bool:
            return best is None or (timestamp_ms, -offset) > (best.timestamp_ms, -best.offset)

        for sealed in sorted(partition.remote_segments(start), key=lambda sealed: -sealed.max_timestamp_ms):
            if not is_better(sealed.max_timestamp_ms, sealed.base_offset):
                break
            found = self._open(sealed).find_max_timestamp(start)
            if found is not None and is_better(found.timestamp_ms, found.offset):
                best = found
        return best

    def _open(self, sealed: SealedSegment) -> RemoteSegment:
        segment = self._opened.get(sealed)
        if segment is not None:
            self._opened.move_to_end(sealed)
            return segment
        segment = RemoteSegment(sealed, self._blocks.read)
        while self._memory_bytes > INDEX_MEMORY_BYTES:
            evicted, closed = self._opened.popitem(last=False)
            closed.close()
            self._memory_bytes -= _memory_bytes(evicted)
        self._opened[sealed] = segment
        self._memory_bytes += _memory_bytes(sealed)
        return segment


def aborted_transactions(partition: LedPartition, first_offset: int, up_to_offset: int) -> list[AbortedTransaction]:
    """See `RecordLog.aborted_transactions`. A marker may be many segments later, so the rows hold the indexes."""
    return find_aborted(partition.remote_segments(first_offset), partition.log, first_offset, up_to_offset)


def _memory_bytes(sealed: SealedSegment) -> int:
    return sealed.index_bytes + sealed.time_index_bytes + _SEGMENT_OVERHEAD_BYTES
