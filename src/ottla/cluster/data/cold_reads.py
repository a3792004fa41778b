"""Reads and searches that reach below a partition's cached segments.

A sealed segment is opened as an ordinary `Segment` on files that are backed by the block cache. A miss raises `Pending`
through the storage code, and the caller repeats the operation after the download.
"""

from __future__ import annotations

import os
from collections import OrderedDict
from typing import Final

from ottla.cluster.data.block_cache import BlockCache
from ottla.cluster.data.partition import LedPartition
from ottla.cluster.data.segments import BLOCK_BYTES, SealedSegment
from ottla.config.log_config import LogConfig
from ottla.engine import AbortedTransaction, ReadLimit, ReadResult, TimestampOffset
from ottla.model import MAX_TIMESTAMP
from ottla.storage.fs.file_cache import OpenFiles
from ottla.storage.fs.files import LocalFile, LocalFileSystem
from ottla.storage.log.segment import Segment
from ottla.storage.log.timestamp_search import find_max_timestamp, find_timestamp, offset_for_timestamp
from ottla.storage.log.txn_index import collect_aborted, decode_aborted

INDEX_MEMORY_BYTES: Final = 32 << 20
_SEGMENT_OVERHEAD_BYTES: Final = 4096


class ColdReader:
    """Every method may raise `Pending` or `OSError`."""

    def __init__(self, blocks: BlockCache) -> None:
        self._blocks = blocks
        self._opened: OrderedDict[SealedSegment, Segment] = OrderedDict()
        self._memory_bytes = 0

    def read(self, partition: LedPartition, offset: int, limit: ReadLimit) -> ReadResult:
        """Read from the first segment with a batch at or above `offset`; see `RecordLog.read`."""
        # These reads are copied through memory, so they are kept short.
        short = ReadLimit(min(limit.max_bytes, BLOCK_BYTES), limit.up_to_offset, limit.at_least_one_batch)
        if not limit.max_bytes and not limit.at_least_one_batch:
            return ReadResult((), 0, is_behind=True)
        for sealed in partition.remote_segments(offset):
            segment = self._open(sealed)
            found = segment.read(offset, short)
            if found is None:
                continue
            if found.is_first_batch_partial or not found.size_bytes:
                return ReadResult((), 0, None if found.is_first_batch_partial else (), found.available_bytes)
            data = self._blocks.read(sealed, found.position, found.size_bytes)
            end = found.position + found.size_bytes
            self._blocks.read_ahead(sealed, end + BLOCK_BYTES // 2)
            bound = segment.upper_bound_offset(end)
            aborted = aborted_transactions(partition, offset, sealed.end_offset if bound is None else bound)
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
                found = find_timestamp(self._open(sealed), timestamp_ms, start)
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
            found = find_max_timestamp(self._open(sealed), start)
            if found is not None and is_better(found.timestamp_ms, found.offset):
                best = found
        return best

    def _open(self, sealed: SealedSegment) -> Segment:
        segment = self._opened.get(sealed)
        if segment is not None:
            self._opened.move_to_end(sealed)
            return segment
        files = _RemoteFiles(self._blocks, sealed)
        segment = Segment(files, OpenFiles(files, 1), sealed.object_key, sealed.base_offset, LogConfig())
        segment.offset_index.load()
        segment.time_index.load()
        segment.size_bytes, segment.next_offset = sealed.log_bytes, sealed.end_offset
        segment.max_timestamp_ms, segment.offset_of_max_timestamp = segment.time_index.last_entry
        while self._memory_bytes > INDEX_MEMORY_BYTES:
            evicted, closed = self._opened.popitem(last=False)
            closed.retire()
            self._memory_bytes -= _memory_bytes(evicted)
        self._opened[sealed] = segment
        self._memory_bytes += _memory_bytes(sealed)
        return segment


def aborted_transactions(partition: LedPartition, first_offset: int, up_to_offset: int) -> list[AbortedTransaction]:
    """See `RecordLog.aborted_transactions`. A marker may be many segments later, so the rows hold the indexes."""
    entries = (
        txn for one in partition.remote_segments(first_offset) if one.aborted for txn in decode_aborted(one.aborted)
    )
    collected = collect_aborted(entries, first_offset, up_to_offset)
    aborted = [AbortedTransaction(txn.producer_id, txn.first_offset) for txn in collected.aborted]
    if not collected.is_complete:
        aborted += partition.log.aborted_transactions(first_offset, up_to_offset)
    return aborted


def _memory_bytes(sealed: SealedSegment) -> int:
    return sealed.index_bytes + sealed.time_index_bytes + _SEGMENT_OVERHEAD_BYTES


class _RemoteFiles(LocalFileSystem):
    """The files of one sealed segment, for reading only."""

    def __init__(self, blocks: BlockCache, sealed: SealedSegment) -> None:
        self._blocks = blocks
        self._sealed = sealed

    def open(self, path: str, *, create: bool = False) -> LocalFile:
        return _RemoteLog(self._blocks, self._sealed)

    def read(self, path: str) -> bytes:
        return self._blocks.read(self._sealed, *self._sealed.files()[os.path.splitext(path)[1]])


class _RemoteLog(LocalFile):
    def __init__(self, blocks: BlockCache, sealed: SealedSegment) -> None:
        super().__init__(-1)
        self._blocks = blocks
        self._sealed = sealed

    def pread(self, size_bytes: int, position: int) -> bytes:
        return self._blocks.read(self._sealed, position, min(size_bytes, self._sealed.log_bytes - position))

    def close(self) -> None:
        """There is no descriptor to close."""
