"""Offset lookup by timestamp, for ListOffsets.

The segment is chosen by its largest timestamp. Its time index gives a starting offset and its offset index a position.
Batch headers are scanned from there. Only a batch that can contain the result is read, and its records are not built.

The time index only knows the largest timestamp so far. If a record with a late timestamp has been deleted from the
start of a segment, the index says nothing about the older ones behind it, and all of them must be scanned. Such a scan
runs in steps: it notes its progress in the segment and raises `SearchPaused`, and the caller repeats the search.
"""

from bisect import bisect_left
from collections.abc import Iterator
from typing import Final

from ottla.common.records.batch import RecordBatch
from ottla.common.records.cursor import RecordCursor
from ottla.common.records.legacy import LegacyBatch
from ottla.model import (
    EARLIEST_LOCAL_TIMESTAMP,
    EARLIEST_PENDING_UPLOAD_TIMESTAMP,
    EARLIEST_TIMESTAMP,
    LATEST_TIERED_TIMESTAMP,
    LATEST_TIMESTAMP,
    MAX_TIMESTAMP,
    NO_LEADER_EPOCH,
    NO_OFFSET,
    NO_TIMESTAMP_MS,
)
from ottla.server.storage.log.index_cache import StaleIndex
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.segment import CURRENT_MAGIC, BatchSpan, ScanProgress, Segment
from ottla.server.storage_interface import TimestampOffset

SEGMENTS_PER_STEP: Final = 100
SEGMENT_BYTES_PER_STEP: Final = 1 << 30
"""The indexes of this much data take up to 5 MB."""
COST_PER_STEP: Final = 2000
"""A header costs 1. Reading a batch costs `_READ_COST` more, and 1 for each KiB."""
_READ_COST: Final = 10
_MAX_SCANS_PER_SEGMENT: Final = 256


class SearchPaused(Exception):
    """The search has done one step's work. Repeat it after other requests have had their turn."""


class _Scan:
    """One step of a scan of a segment's batches. It begins where the same search paused, or else at `position`."""

    def __init__(self, segment: Segment, timestamp_ms: int, from_offset: int, position: int) -> None:
        self._segment = segment
        self._search = (timestamp_ms, from_offset)
        self._cost = 0
        progress = segment.scans.get(self._search, ScanProgress(position, None))
        self._position = progress.position
        self.newest = progress.newest

    def batches(self) -> Iterator[BatchSpan]:
        for span in self._segment.batches_from(self._position):
            if self._cost >= COST_PER_STEP:
                self._note_progress(span.position)
                raise SearchPaused
            self._cost += 1
            yield span

    def read(self, span: BatchSpan) -> RecordBatch | LegacyBatch:
        self._cost += _READ_COST + span.size_bytes // 1024
        return _read_batch(self._segment, span)

    def _note_progress(self, position: int) -> None:
        """The note outlives the search, since it stays true while the segment grows. The least recent one gives way."""
        scans = self._segment.scans
        scans.pop(self._search, None)
        scans[self._search] = ScanProgress(position, self.newest)
        if len(scans) > _MAX_SCANS_PER_SEGMENT:
            del scans[next(iter(scans))]


def find_timestamp(segment: Segment, timestamp_ms: int, from_offset: int) -> TimestampOffset | None:
    """Return the first record at or above `from_offset` that reaches `timestamp_ms`. Raises `SearchPaused`."""
    segment.load_indexes()
    position = segment.offset_index.lookup(max(_offset_before(segment, timestamp_ms), from_offset)).position
    scan = _Scan(segment, timestamp_ms, from_offset, position)
    for span in scan.batches():
        if span.max_timestamp_ms >= timestamp_ms and span.last_offset >= from_offset:
            found = _find_in_batch(scan.read(span), timestamp_ms, from_offset)
            if found is not None:
                return found
    return None


def _offset_before(segment: Segment, timestamp_ms: int) -> int:
    """Return an offset whose offset index entry is at or before the first record that reaches a time.

    The time index gets an entry with each of the offset index's, if the largest timestamp has grown. The search can
    therefore start at the offset index entry before the first time index entry that reaches the time. Starting at the
    previous time index entry would scan the whole segment if timestamps stand still.
    """
    if timestamp_ms <= NO_TIMESTAMP_MS:
        return segment.base_offset
    index = segment.time_index
    slot = bisect_left(range(len(index)), timestamp_ms, key=lambda slot: index[slot].timestamp_ms)
    if slot >= len(index) - 1 and len(segment.offset_index) <= 2 * (len(index) + 1):  # it may have been full
        return index.lookup(timestamp_ms).offset
    return (index[slot].offset if slot < len(index) else segment.offset_of_max_timestamp) - 1


def _find_in_batch(batch: RecordBatch | LegacyBatch, timestamp_ms: int, from_offset: int) -> TimestampOffset | None:
    if isinstance(batch, RecordBatch):
        cursor = RecordCursor(batch, batch.payload())
        is_found = cursor.seek(from_offset, timestamp_ms)
        return TimestampOffset(cursor.timestamp, cursor.offset, _epoch_of(batch)) if is_found else None
    for record in batch.records():
        if record.timestamp >= timestamp_ms and record.offset >= from_offset:
            return TimestampOffset(record.timestamp, record.offset, NO_LEADER_EPOCH)
    return None


def find_max_timestamp(segment: Segment, from_offset: int = 0) -> TimestampOffset | None:
    """Return the first record with the largest timestamp at or above `from_offset`.

    If the segment's largest timestamp is below `from_offset`, all later batches are scanned. Raises `SearchPaused`.
    """
    segment.load_indexes()
    for span in segment.batches_from(segment.offset_index.lookup(segment.offset_of_max_timestamp).position):
        if span.max_timestamp_ms == segment.max_timestamp_ms:
            found = _find_newest(_read_batch(segment, span), from_offset)
            if found is not None and found.timestamp_ms == segment.max_timestamp_ms:
                return found
            break  # the record is deleted, and a later batch may be newer than the rest of this one
    return _find_newest_above(segment, from_offset)


def _find_newest_above(segment: Segment, from_offset: int) -> TimestampOffset | None:
    scan = _Scan(segment, MAX_TIMESTAMP, from_offset, segment.offset_index.lookup(from_offset).position)
    for span in scan.batches():
        newest = scan.newest
        if span.last_offset < from_offset or (newest is not None and span.max_timestamp_ms <= newest.timestamp_ms):
            continue
        found = _find_newest(scan.read(span), from_offset)
        if newest is None or (found is not None and found.timestamp_ms > newest.timestamp_ms):
            scan.newest = found
    return scan.newest


def _find_newest(batch: RecordBatch | LegacyBatch, from_offset: int) -> TimestampOffset | None:
    """Return the batch's first record with the largest timestamp at or above an offset."""
    if isinstance(batch, RecordBatch):
        found = RecordCursor(batch, batch.payload()).find_newest(from_offset)
        return None if found is None else TimestampOffset(*found, _epoch_of(batch))
    records = [record for record in batch.records() if record.offset >= from_offset]
    newest = max(records, key=lambda record: record.timestamp, default=None)
    return None if newest is None else TimestampOffset(newest.timestamp, newest.offset, NO_LEADER_EPOCH)


def _read_batch(segment: Segment, span: BatchSpan) -> RecordBatch | LegacyBatch:
    data = segment.file.get().pread(span.size_bytes, span.position)
    return RecordBatch(data) if span.magic >= CURRENT_MAGIC else LegacyBatch(data)


def _epoch_of(batch: RecordBatch) -> int:
    return max(batch.partition_leader_epoch, NO_LEADER_EPOCH)


def _segments_with_timestamps(log: PartitionLog) -> Iterator[Segment]:
    """Yield the segments, each with its largest timestamp loaded. After a restart, only the indexes have it."""
    count = size_bytes = 0
    for segment in log.segments:
        if segment.max_timestamp_ms == NO_TIMESTAMP_MS:
            if count >= SEGMENTS_PER_STEP or size_bytes >= SEGMENT_BYTES_PER_STEP:
                raise SearchPaused
            segment.load_timestamps()
            if segment.max_timestamp_ms != NO_TIMESTAMP_MS:  # otherwise the next call would get no further
                count += 1
                size_bytes += segment.size_bytes
        yield segment


def offset_for_timestamp(log: PartitionLog, timestamp_ms: int) -> TimestampOffset | None:
    """See `RecordLog.offset_for_timestamp`. Raises `OSError` and `SearchPaused`."""
    if timestamp_ms in (EARLIEST_TIMESTAMP, EARLIEST_LOCAL_TIMESTAMP):
        return TimestampOffset(NO_TIMESTAMP_MS, log.log_start_offset, _earliest_epoch(log))
    if timestamp_ms == LATEST_TIMESTAMP:
        return TimestampOffset(NO_TIMESTAMP_MS, log.log_end_offset, log.epochs.latest_epoch)
    if timestamp_ms in (LATEST_TIERED_TIMESTAMP, EARLIEST_PENDING_UPLOAD_TIMESTAMP):
        return TimestampOffset(NO_TIMESTAMP_MS, NO_OFFSET, NO_LEADER_EPOCH)
    try:
        return _search(log, timestamp_ms)
    except StaleIndex:
        return _search(log, timestamp_ms)


def _search(log: PartitionLog, timestamp_ms: int) -> TimestampOffset | None:
    return _find_newest_in_log(log) if timestamp_ms == MAX_TIMESTAMP else _find_first(log, timestamp_ms)


def _earliest_epoch(log: PartitionLog) -> int:
    entries = log.epochs.entries
    if not entries or entries[0].start_offset > log.log_start_offset:
        return NO_LEADER_EPOCH
    return entries[0].epoch


def is_newer(timestamp_ms: int, offset: int, *, than: TimestampOffset | None) -> bool:
    """Return whether a record wins the search for the largest timestamp. Of two with the same, the first one does."""
    return than is None or (timestamp_ms, -offset) > (than.timestamp_ms, -than.offset)


def _find_newest_in_log(log: PartitionLog) -> TimestampOffset | None:
    """Return the log's first record with the largest timestamp."""
    newest: TimestampOffset | None = None
    for segment in sorted(_segments_with_timestamps(log), key=lambda segment: -segment.max_timestamp_ms):
        if not is_newer(segment.max_timestamp_ms, segment.base_offset, than=newest):
            break
        if segment.next_offset > log.log_start_offset:
            log.open_indexes(segment)
            found = find_max_timestamp(segment, log.log_start_offset)
            if found is not None and is_newer(found.timestamp_ms, found.offset, than=newest):
                newest = found
    return newest


def _find_first(log: PartitionLog, timestamp_ms: int) -> TimestampOffset | None:
    """Return the log's first record with a timestamp of at least `timestamp_ms`."""
    for segment in _segments_with_timestamps(log):
        if segment.max_timestamp_ms >= timestamp_ms:
            log.open_indexes(segment)
            found = find_timestamp(segment, timestamp_ms, log.log_start_offset)
            if found is not None:
                return found
    return None
