"""Reads and searches that reach below a partition's cached segments.

A sealed segment is read through the block cache. A miss raises `Pending` through the storage code, and the caller
repeats the operation after the download.
"""

from collections import OrderedDict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from ottla.model import MAX_TIMESTAMP
from ottla.server.cluster.data.block_cache import BlockCache
from ottla.server.cluster.data.history import Page
from ottla.server.cluster.data.pager import Pager
from ottla.server.cluster.data.partition import LedPartition
from ottla.server.cluster.data.segments import BLOCK_BYTES, block_count
from ottla.server.storage.remote import RemoteSegment, SealedSegment, find_aborted, is_newer, offset_for_timestamp
from ottla.server.storage_interface import AbortedTransaction, Pending, ReadLimit, ReadResult, TimestampOffset

INDEX_MEMORY_BYTES: Final = 32 << 20
_SEGMENT_OVERHEAD_BYTES: Final = 4096


class ColdReader:
    """Every method may raise `Pending` or `OSError`."""

    def __init__(self, blocks: BlockCache, pager: Pager) -> None:
        self._pager = pager
        self._blocks = blocks
        self._opened: OrderedDict[SealedSegment, RemoteSegment] = OrderedDict()
        self._memory_bytes = 0

    def read(self, partition: LedPartition, offset: int, limit: ReadLimit) -> ReadResult:
        """Read from the first segment with a batch at or above `offset`; see `RecordLog.read`."""
        # These reads are copied through memory, so they are kept short.
        short = ReadLimit(min(limit.max_bytes, BLOCK_BYTES), limit.up_to_offset, limit.at_least_one_batch)
        if not limit.max_bytes and not limit.at_least_one_batch:
            return ReadResult((), 0, is_behind=True)
        for sealed in self._pager.remote_segments(partition, offset):
            segment = self._open(partition, sealed)
            found = segment.locate(offset, short)
            if found is None:
                continue
            if found.is_first_batch_partial or not found.size_bytes:
                return ReadResult((), 0, None if found.is_first_batch_partial else (), found.available_bytes)
            data = self._blocks.read(partition.log.partition, sealed, found.position, found.size_bytes)
            end = found.position + found.size_bytes
            number = (end - 1) // BLOCK_BYTES
            self._blocks.read_ahead(
                partition.log.partition, sealed, number, self._blocks_after(partition, sealed, number)
            )
            aborted = self.aborted_transactions(partition, offset, segment.offset_after(end))
            is_behind = sealed.end_offset < limit.up_to_offset or found.size_bytes < found.available_bytes
            spans = (memoryview(data),)  # as bytes, the records would be copied again to join the response's header
            return ReadResult(spans, len(data), aborted, found.available_bytes, is_behind)
        return partition.log.read(partition.local_start, limit)

    def _blocks_after(
        self, partition: LedPartition, sealed: SealedSegment, number: int
    ) -> Iterator[tuple[SealedSegment, int]]:
        """Yield the blocks that a consumer needs after this one, in order."""
        yield from ((sealed, later) for later in range(number + 1, block_count(sealed)))
        with suppress(Pending):  # the next page of rows is on its way
            for following in self._pager.remote_segments(partition, sealed.end_offset):
                indexes = following.log_bytes // BLOCK_BYTES
                yield from ((following, one) for one in (*range(indexes, block_count(following)), *range(indexes)))

    def aborted_transactions(
        self, partition: LedPartition, first_offset: int, up_to_offset: int
    ) -> list[AbortedTransaction]:
        """See `RecordLog.aborted_transactions`. A marker may be many segments later, so the rows hold the indexes."""
        remote = self._pager.remote_segments(partition, first_offset, lambda page: page.has_aborted)
        return find_aborted(remote, partition.log, first_offset, up_to_offset)

    def offset_for_timestamp(self, partition: LedPartition, timestamp_ms: int) -> TimestampOffset | None:
        """See `RecordLog.offset_for_timestamp`."""
        if timestamp_ms == MAX_TIMESTAMP:
            return self._find_newest(partition)
        start = partition.log.log_start_offset
        remote = self._pager.remote_segments(partition, start, lambda page: page.max_timestamp_ms >= timestamp_ms)
        for sealed in remote if timestamp_ms >= 0 else ():
            if sealed.max_timestamp_ms >= timestamp_ms:
                found = self._open(partition, sealed).find_timestamp(timestamp_ms, start)
                if found is not None:
                    return found
        return offset_for_timestamp(partition.log, timestamp_ms)

    def _find_newest(self, partition: LedPartition) -> TimestampOffset | None:
        """Return the first record with the largest timestamp, opening only segments that could hold it."""
        start = partition.log.log_start_offset
        best = offset_for_timestamp(partition.log, MAX_TIMESTAMP)

        def search(candidates: Iterable[Page | SealedSegment]) -> None:
            nonlocal best
            for one in sorted(candidates, key=lambda one: -one.max_timestamp_ms):
                if not is_newer(one.max_timestamp_ms, one.base_offset, than=best):
                    break
                if isinstance(one, Page):
                    search(self._pager.rows(partition, one))
                elif one.base_offset < partition.local_start:
                    found = self._open(partition, one).find_max_timestamp(start)
                    if found is not None and is_newer(found.timestamp_ms, found.offset, than=best):
                        best = found

        search([*self._pager.remote_pages(partition, start), *partition.sealed])
        return best

    def _open(self, partition: LedPartition, sealed: SealedSegment) -> RemoteSegment:
        segment = self._opened.get(sealed)
        if segment is not None:
            self._opened.move_to_end(sealed)
            return segment
        segment = RemoteSegment(sealed, partial(self._blocks.read, partition.log.partition))
        while self._memory_bytes > INDEX_MEMORY_BYTES:
            evicted, closed = self._opened.popitem(last=False)
            closed.close()
            self._memory_bytes -= _memory_bytes(evicted)
        self._opened[sealed] = segment
        self._memory_bytes += _memory_bytes(sealed)
        return segment


def _memory_bytes(sealed: SealedSegment) -> int:
    return sealed.index_bytes + sealed.time_index_bytes + _SEGMENT_OVERHEAD_BYTES
