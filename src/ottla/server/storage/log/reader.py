"""Fetch reads: from an offset to file spans and the aborted transactions that overlap them."""

from collections.abc import Sequence
from typing import Final

from ottla.server.storage.fs.file_cache import SegmentFile, SegmentSpan
from ottla.server.storage.log.segment import SPAN_FROM_BYTES, Segment, SegmentSlice
from ottla.server.storage.log.segment_list import SegmentList
from ottla.server.storage_interface import (
    AbortedTransaction,
    ReadLimit,
    ReadResult,
)

_EMPTY_READ: Final = ReadResult((), 0)
_SPAN_OBJECT_BYTES: Final = 128


def read_segments(segments: SegmentList, offset: int, limit: ReadLimit) -> ReadResult:
    """Read from the first segment with a batch at or above `offset`, which must be within the log."""
    active = segments.active
    if offset >= limit.up_to_offset:
        return _EMPTY_READ
    if offset >= active.base_offset:
        return _read_from(segments, active, offset, limit) or _EMPTY_READ
    for segment in segments.holding(offset):
        result = _read_from(segments, segment, offset, limit)
        if result is not None:
            result.is_behind = segment.next_offset < limit.up_to_offset
            return result
        if offset < segment.next_offset:  # compaction has removed the rest, unless the file is cut short
            segment.check_end()
    return _EMPTY_READ


def _read_from(segments: SegmentList, segment: Segment, offset: int, limit: ReadLimit) -> ReadResult | None:
    """Read from one segment. Returns None if it has no batch at or above `offset`."""
    found = segment.read(offset, limit)
    if found is None:
        return None
    if found.is_first_batch_partial or not found.size_bytes:
        return ReadResult((), 0, None if found.is_first_batch_partial else (), found.available_bytes)
    aborted = _aborted_in(segments, segment, offset, found) if limit.lists_aborted else ()
    span = _span(segment.file, found, limit.prefers_span)  # last, because nothing may fail after its lease
    return ReadResult((span,), found.size_bytes, aborted, found.available_bytes)


def _span(file: SegmentFile, found: SegmentSlice, prefers_span: bool) -> bytes | SegmentSpan:
    position, size_bytes = found.position, found.size_bytes
    if prefers_span and size_bytes > _SPAN_OBJECT_BYTES and file.can_stay_open:
        return SegmentSpan(file, position, size_bytes)
    if size_bytes <= len(found.data):
        return found.data if size_bytes == len(found.data) else found.data[:size_bytes]  # a compiled slice copies
    if size_bytes < SPAN_FROM_BYTES:
        return file.get().pread(size_bytes, position)
    return SegmentSpan(file, position, size_bytes)


def _aborted_in(
    segments: SegmentList, segment: Segment, offset: int, found: SegmentSlice
) -> Sequence[AbortedTransaction]:
    """Return the aborted transactions that may overlap a read."""
    if not segments.has_aborted_from(offset):
        return ()
    bound = segment.upper_bound_offset(found.position + found.size_bytes)
    return segments.aborted_transactions(offset, segment.next_offset if bound is None else bound)
