"""A log segment: one `.log` file and its three indexes.

Positions count bytes in the file; offsets count records. Recently appended batches are located from memory. For others,
headers are scanned from the position that the offset index gives.
"""

from bisect import bisect_left
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple, final

from librt.strings import read_i32_be, read_i64_be
from mypy_extensions import mypyc_attr

from ottla.common.config.log_config import LogConfig
from ottla.common.records.batch import BATCH_LENGTH_AT, LAST_OFFSET_DELTA_AT, MAGIC_AT, MAX_TIMESTAMP_AT
from ottla.errors import KafkaStorageError
from ottla.model import NO_TIMESTAMP_MS
from ottla.server.storage.fs.file_cache import OpenFiles, SegmentFile
from ottla.server.storage.fs.file_names import (
    LOG_SUFFIX,
    OFFSET_DIGITS,
    OFFSET_INDEX_SUFFIX,
    SNAPSHOT_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_INDEX_SUFFIX,
)
from ottla.server.storage.fs.files import File, FileSystem
from ottla.server.storage.log.index import MAX_RELATIVE_OFFSET, CorruptIndex, OffsetIndex, TimeIndex, is_relative_offset
from ottla.server.storage.log.index_cache import IndexCache
from ottla.server.storage.log.producer_state import BatchMetadata
from ottla.server.storage.log.txn_index import TransactionIndex
from ottla.server.storage_interface import ReadLimit, TimestampOffset

LOG_OVERHEAD_BYTES: Final = 12
CURRENT_MAGIC: Final = 2

SPAN_FROM_BYTES: Final = 32 * 1024
"""Smaller reads are copied: one read and one write cost less than sendfile."""

_HEAD_BYTES: Final = 43
"""The header of a v2 batch up to its max timestamp."""
_LEGACY_TIMESTAMP_AT: Final = 18
_MIN_LENGTH: Final = 14
_HEADER_TO_MAGIC_BYTES: Final = 17
_WALK_BYTES = 8 * 1024  # not `Final`: the simulation lowers it
_TAIL_BATCHES = 256  # not `Final`: the simulation lowers it


@final
@mypyc_attr(acyclic=True)
class BatchSpan:
    """The location of a batch. For magic 0 and 1, `last_offset` is the wrapper message's offset."""

    __slots__ = ("base_offset", "data", "last_offset", "magic", "max_timestamp_ms", "position", "size_bytes")

    def __init__(
        self, position: int, size_bytes: int, base_offset: int, last_offset: int, max_timestamp_ms: int, magic: int
    ) -> None:
        self.position = position
        self.size_bytes = size_bytes
        self.base_offset = base_offset
        self.last_offset = last_offset
        self.max_timestamp_ms = max_timestamp_ms
        self.magic = magic
        self.data = b""
        """The bytes from `position` on that were read to locate the batch, if any."""


@final
@mypyc_attr(acyclic=True)
class SegmentSlice:
    """A byte range that begins at a batch and may end inside one. `available_bytes` ignores the size limit."""

    __slots__ = ("available_bytes", "data", "is_first_batch_partial", "position", "size_bytes")

    def __init__(self, first: BatchSpan, size_bytes: int, available_bytes: int, is_first_batch_partial: bool) -> None:
        self.position = first.position
        self.data = first.data
        """The bytes from `position` on that are in memory already; fewer or more than `size_bytes`."""
        self.size_bytes = size_bytes
        self.available_bytes = available_bytes
        self.is_first_batch_partial = is_first_batch_partial


class SegmentPrefix(NamedTuple):
    """A segment's state after some batch, apart from its indexes."""

    size_bytes: int
    next_offset: int
    max_timestamp_ms: int
    offset_of_max_timestamp: int
    bytes_since_index_entry: int


class ScanProgress(NamedTuple):
    """Where a search by time continues, and the newest record before that position if it looks for the newest."""

    position: int
    newest: TimestampOffset | None


def format_offset(offset: int) -> str:
    """Format an offset for a file name: 20 digits."""
    return f"{offset:0{OFFSET_DIGITS}d}"


def walk_batches(file: File, position: int, end: int) -> Iterator[BatchSpan]:
    """Yield the batches from `position`, reading only headers. Stops before an incomplete batch.

    Raises `KafkaStorageError` for an invalid batch length.
    """
    window = b""
    window_position = position
    while position < end - _HEADER_TO_MAGIC_BYTES:
        at = position - window_position
        if at + _HEAD_BYTES > len(window):
            window = file.pread(min(_WALK_BYTES, end - position), position)
            window_position, at = position, 0
            if len(window) < _HEAD_BYTES:
                window = window.ljust(_HEAD_BYTES, b"\0")
        span = _read_span(window, at, position)
        length = span.size_bytes - LOG_OVERHEAD_BYTES
        if length < _MIN_LENGTH:
            raise KafkaStorageError(
                f"invalid batch at position {position}: {length} bytes long (minimum {_MIN_LENGTH})"
            )
        position += span.size_bytes
        if position > end:
            return
        yield span


def _read_span(window: bytes, at: int, position: int) -> BatchSpan:
    """Parse the batch header at `at`, which is `position` in the file."""
    base_offset = int(read_i64_be(window, at))
    size_bytes = int(read_i32_be(window, at + BATCH_LENGTH_AT)) + LOG_OVERHEAD_BYTES
    magic = (window[at + MAGIC_AT] ^ 0x80) - 0x80
    if magic >= CURRENT_MAGIC:
        last_offset = base_offset + int(read_i32_be(window, at + LAST_OFFSET_DELTA_AT))
        timestamp_ms = int(read_i64_be(window, at + MAX_TIMESTAMP_AT))
    else:  # the wrapper of a compressed set has the offset of its last message, and magic 0 has no timestamp
        last_offset = base_offset
        timestamp_ms = int(read_i64_be(window, at + _LEGACY_TIMESTAMP_AT)) if magic == 1 else NO_TIMESTAMP_MS
    return BatchSpan(position, size_bytes, base_offset, last_offset, timestamp_ms, magic)


class Segment:
    """One segment of a log. `next_offset` is one past the last record that it holds."""

    __slots__ = (
        "_bytes_since_index_entry",
        "_filesystem",
        "_has_indexes",
        "_index_interval_bytes",
        "_tail_offsets",
        "_tail_positions",
        "base_offset",
        "created_ms",
        "damaged_positions",
        "file",
        "has_torn_end",
        "is_full",
        "max_timestamp_ms",
        "next_offset",
        "offset_index",
        "offset_of_max_timestamp",
        "path",
        "rolling_timestamp_ms",
        "scans",
        "size_bytes",
        "time_index",
        "txn_index",
    )

    def __init__(
        self,
        filesystem: FileSystem,
        open_files: OpenFiles,
        directory: str,
        base_offset: int,
        config: LogConfig,
        ending: str = "",
    ) -> None:
        """`ending` is appended to all file names, for example `.cleaned`."""
        self._filesystem = filesystem
        self.base_offset = base_offset
        self.path = path = f"{directory}/{format_offset(base_offset)}"
        self.file = SegmentFile(open_files, path + LOG_SUFFIX + ending)
        index_bytes = config.segment_index_bytes
        self.offset_index = OffsetIndex(filesystem, path + OFFSET_INDEX_SUFFIX + ending, base_offset, index_bytes)
        self.time_index = TimeIndex(filesystem, path + TIME_INDEX_SUFFIX + ending, base_offset, index_bytes)
        self.txn_index = TransactionIndex(filesystem, path + TXN_INDEX_SUFFIX + ending, base_offset)
        self.size_bytes = 0
        self.next_offset = base_offset
        self.max_timestamp_ms = NO_TIMESTAMP_MS
        self.offset_of_max_timestamp = base_offset
        self.rolling_timestamp_ms: int | None = None
        """Largest timestamp of the first batch, from which `segment.ms` counts."""
        self.created_ms = 0
        self.is_full = self.offset_index.is_full or self.time_index.is_full
        """True if the log must roll before the next append: an index is full or the tail is torn."""
        self.has_torn_end = False
        """True if the file ends in an incomplete batch, which is kept until the next append."""
        self.scans: dict[tuple[int, int], ScanProgress] = {}
        """The progress of long searches by time, by their timestamp and first offset."""
        self.damaged_positions: dict[int, int] | None = None
        """Where each known damage begins, by its first offset. The headers there cannot tell that."""
        self._has_indexes = True
        self._index_interval_bytes = config.index_interval_bytes
        self._bytes_since_index_entry = 0
        self._tail_offsets: list[int] = []
        self._tail_positions: list[int] = []

    @property
    def roll_timestamp_ms(self) -> int:
        """The time from which `segment.ms` counts: the first batch's timestamp, or else the creation time."""
        timestamp_ms = self.rolling_timestamp_ms
        return self.created_ms if timestamp_ms is None or timestamp_ms < 0 else timestamp_ms

    def configure(self, config: LogConfig) -> None:
        self._index_interval_bytes = config.index_interval_bytes

    def can_hold(self, offset: int) -> bool:
        return is_relative_offset(offset, self.base_offset)

    # ---- writing

    def append(self, batch: bytes | bytearray | memoryview, last_offset: int, max_timestamp_ms: int) -> None:
        """Write one batch at the end and index it when the interval is due.

        Raises `OSError`, and `ValueError` for an offset that is too far from the base or an index that is full: a log
        rolls before either.
        """
        if last_offset - self.base_offset > MAX_RELATIVE_OFFSET:
            raise ValueError(f"offset {last_offset} is too far from segment {self.base_offset}")
        self.file.get().append(batch)
        self.note_batch(len(batch), last_offset, max_timestamp_ms)

    def append_all(self, batches: list[memoryview | bytearray], metadata: list[BatchMetadata]) -> None:
        """Append several batches with one write. The caller has checked that they fit.

        Raises `OSError`, in which case none is indexed.
        """
        self.file.get().append_all(batches)
        for at in range(len(batches)):
            self.note_batch(len(batches[at]), metadata[at].last_offset, metadata[at].max_timestamp_ms)

    def has_index_capacity(self, batches: int) -> bool:
        """True if both indexes can take an entry for each of `batches`."""
        return self.offset_index.free_entries >= batches and self.time_index.free_entries > batches

    def note_batch(
        self, size_bytes: int, last_offset: int, max_timestamp_ms: int, *, beyond_limit: bool = False
    ) -> None:
        """Update the size and indexes for a batch at the end of the file. Also used by recovery.

        `beyond_limit` lets the indexes exceed `segment.index.bytes`, which may have been larger at write time.
        """
        position = self.size_bytes
        self.size_bytes = position + size_bytes
        self.next_offset = last_offset + 1
        self._tail_offsets.append(last_offset)
        self._tail_positions.append(position)
        if len(self._tail_offsets) >= 2 * _TAIL_BATCHES:
            del self._tail_offsets[:_TAIL_BATCHES]
            del self._tail_positions[:_TAIL_BATCHES]
        if max_timestamp_ms > self.max_timestamp_ms:
            self.max_timestamp_ms = max_timestamp_ms
            self.offset_of_max_timestamp = last_offset
        if self.rolling_timestamp_ms is None:
            self.rolling_timestamp_ms = max_timestamp_ms
        if self._bytes_since_index_entry > self._index_interval_bytes:
            self.offset_index.append(last_offset, position, beyond_limit=beyond_limit)
            self.time_index.maybe_append(
                self.max_timestamp_ms, self.offset_of_max_timestamp, use_last_slot=beyond_limit
            )
            self._bytes_since_index_entry = 0
            self._note_fullness()
        self._bytes_since_index_entry += size_bytes

    def _note_fullness(self) -> None:
        self.is_full = self.has_torn_end or self.offset_index.is_full or self.time_index.is_full

    def end_time_index(self) -> None:
        """Add the final time index entry in its reserved slot. Raises `ValueError` if offsets decreased."""
        self.time_index.maybe_append(self.max_timestamp_ms, self.offset_of_max_timestamp, use_last_slot=True)
        self._note_fullness()

    def create(self, config: LogConfig) -> None:
        """Create the file, preallocated if configured. Raises `OSError` and leaves no file then."""
        file = self.file.create()
        if config.preallocate:
            try:
                file.preallocate(config.max_segment_bytes)
            except OSError:
                self.file.retire()
                self._filesystem.remove(self.file.path)
                raise

    def trim(self) -> None:
        """Release unused preallocated space and truncate a torn tail."""
        self.file.get().truncate(self.size_bytes)
        self.has_torn_end = False
        self._note_fullness()

    def become_inactive(self) -> None:
        """Finish and write the indexes, as no append will follow."""
        self.load_indexes()
        self.end_time_index()
        self.store_indexes()
        self.forget_tail()

    def store_indexes(self) -> None:
        self.txn_index.store()
        if self._has_indexes:
            self.offset_index.store()
            self.time_index.store()

    def take_unsynced_indexes(self) -> list[str]:
        """Return the index files that need a sync, which the caller must then perform."""
        return self.offset_index.take_unsynced() + self.time_index.take_unsynced()

    def set_suffix(self, ending: str = "") -> None:
        """Use file names with this suffix from now on. The caller renames the files."""
        self.file.path = self.path + LOG_SUFFIX + ending
        self.offset_index.path = self.path + OFFSET_INDEX_SUFFIX + ending
        self.time_index.path = self.path + TIME_INDEX_SUFFIX + ending
        self.txn_index.path = self.path + TXN_INDEX_SUFFIX + ending

    def set_directory(self, directory: str) -> None:
        """Use the files in another directory from now on."""
        self.path = f"{directory}/{format_offset(self.base_offset)}"
        self.set_suffix()

    def forget_tail(self) -> None:
        """Drop the in-memory positions of recent batches."""
        self._tail_offsets = []
        self._tail_positions = []

    # ---- opening and closing

    def attach(self, size_bytes: int) -> None:
        """Adopt an existing file. Its indexes are loaded on first use."""
        self.size_bytes = size_bytes
        self._has_indexes = False

    def reset(self) -> None:
        """Reset the in-memory state to empty, so that `note_batch` can rebuild the indexes."""
        self._has_indexes = True
        self.offset_index.clear()
        self.time_index.clear()
        self.size_bytes = self._bytes_since_index_entry = 0
        self.next_offset = self.offset_of_max_timestamp = self.base_offset
        self.max_timestamp_ms = NO_TIMESTAMP_MS
        self.rolling_timestamp_ms = None
        self.scans.clear()
        self.forget_tail()

    def prefix(self) -> SegmentPrefix:
        return SegmentPrefix(
            self.size_bytes,
            self.next_offset,
            self.max_timestamp_ms,
            self.offset_of_max_timestamp,
            self._bytes_since_index_entry,
        )

    def restore(self, prefix: SegmentPrefix) -> None:
        """After `reset`, continue from an earlier state. Raises `OSError`, `KafkaStorageError`."""
        self.size_bytes, self.next_offset = prefix.size_bytes, prefix.next_offset
        self.max_timestamp_ms, self.offset_of_max_timestamp = prefix.max_timestamp_ms, prefix.offset_of_max_timestamp
        self._bytes_since_index_entry = prefix.bytes_since_index_entry
        first = next(self.batches_from(0), None)
        self.rolling_timestamp_ms = None if first is None else first.max_timestamp_ms

    @property
    def has_indexes(self) -> bool:
        return self._has_indexes and not self.offset_index.is_stale and not self.time_index.is_stale

    def load_indexes(self) -> None:
        """Load the indexes, rebuilding missing or corrupt ones from the log. Raises `OSError`."""
        if self.has_indexes:
            return
        self._has_indexes = False
        try:
            self.offset_index.load()
            self.offset_index.check_order(self.size_bytes)
            self.time_index.load()
            self.time_index.check_order()
            self._check_against_log()
        except CorruptIndex, FileNotFoundError:
            self._rebuild_indexes()
            return
        last = self.time_index.last_entry
        if last.timestamp_ms > self.max_timestamp_ms:
            self.max_timestamp_ms, self.offset_of_max_timestamp = last
        self._note_fullness()
        self._has_indexes = True

    def _check_against_log(self) -> None:
        """Raise `CorruptIndex` for well-formed indexes that belong to another log or are wrongly empty.

        Only the batches that their last entries point to are examined.
        """
        first = next(self.batches_from(0), None)
        if first is None:
            if len(self.offset_index) or len(self.time_index):
                raise CorruptIndex(f"{self.offset_index.path} belongs to another log")
            return
        indexed = self.offset_index.lookup(self.offset_index.last_offset)
        if not len(self.offset_index) and self.size_bytes > max(first.size_bytes, 2 * self._index_interval_bytes):
            raise CorruptIndex(f"{self.offset_index.path} is empty")
        last = self.time_index.last_entry
        if not len(self.time_index):
            if first.max_timestamp_ms != NO_TIMESTAMP_MS:
                raise CorruptIndex(f"{self.time_index.path} is empty")
            last = last._replace(offset=self.base_offset)
        try:
            pointed_to = next(self.batches_from(indexed.position), None)
            near = self.offset_index.lookup(last.offset).position
            timed = next((span for span in self.batches_from(near) if span.last_offset >= last.offset), None)
        except KafkaStorageError as error:
            raise CorruptIndex(f"{self.offset_index.path} belongs to another log: {error}") from error
        if pointed_to is None or (len(self.offset_index) and pointed_to.base_offset > indexed.offset):
            raise CorruptIndex(f"{self.offset_index.path} belongs to another log")
        if len(self.time_index) and (timed is None or timed.max_timestamp_ms != last.timestamp_ms):
            raise CorruptIndex(f"{self.time_index.path} belongs to another log")

    def _rebuild_indexes(self) -> None:
        """Rebuild the indexes from the batch headers. After an error, the next use tries again."""
        size_bytes, next_offset = self.size_bytes, self.next_offset
        self.reset()
        try:
            for span in walk_batches(self.file.get(), 0, size_bytes):
                # Corruption that the CRC misses: index offsets must increase, and fit in 4 bytes.
                if span.last_offset < self.next_offset or not self.can_hold(span.last_offset):
                    self.size_bytes += span.size_bytes
                    continue
                self.note_batch(span.size_bytes, span.last_offset, span.max_timestamp_ms, beyond_limit=True)
        except OSError, KafkaStorageError:
            self._has_indexes, self.max_timestamp_ms = False, NO_TIMESTAMP_MS
            raise
        finally:
            self.size_bytes, self.next_offset = size_bytes, next_offset
            self.forget_tail()
        self.end_time_index()
        with suppress(OSError):  # reads must work on a full disk
            self.offset_index.store()
            self.time_index.store()

    def load_timestamps(self) -> None:
        """Make `max_timestamp_ms` valid, without keeping the indexes in memory for it."""
        if self.max_timestamp_ms == NO_TIMESTAMP_MS and not self._has_indexes:
            self.load_indexes()
            self.unload_indexes()

    def page_out_indexes(self, cache: IndexCache) -> None:
        """Read an inactive segment's loaded indexes through the cache from now on, unless they cannot be written."""
        try:
            self.store_indexes()
        except OSError:
            return
        self.offset_index.page_out(cache)
        self.time_index.page_out(cache)

    def unload_indexes(self) -> None:
        """Free the memory of an inactive segment's indexes, unless they cannot be written."""
        try:
            self.store_indexes()
        except OSError:
            return
        self._has_indexes = False
        self.offset_index.unload()
        self.time_index.unload()

    def retire(self) -> None:
        """Close the file once its last lease ends."""
        self.file.retire()

    def paths(self) -> list[str]:
        suffixes = (LOG_SUFFIX, OFFSET_INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX)
        return [self.path + suffix for suffix in suffixes]

    def all_paths(self) -> list[str]:
        """Return the segment's files and the producer snapshot at its base offset."""
        return [*self.paths(), self.path + SNAPSHOT_SUFFIX]

    def take_side_paths(self) -> list[str]:
        """Return the indexes and the end-offset producer snapshot, which the caller must sync."""
        snapshot = f"{self.path[:-OFFSET_DIGITS]}{format_offset(self.next_offset)}{SNAPSHOT_SUFFIX}"
        return [*self.take_unsynced_indexes(), self.path + TXN_INDEX_SUFFIX, snapshot]

    # ---- reading

    def batches_from(self, position: int) -> Iterator[BatchSpan]:
        return walk_batches(self.file.get(), position, self.size_bytes)

    def locate(self, offset: int, limit: ReadLimit | None = None) -> BatchSpan | None:
        """Return the first batch whose last offset is at or above `offset`, or None. `limit` announces a read."""
        if offset >= self.next_offset:
            return None
        if self._tail_offsets and offset > self._tail_offsets[0]:
            return self._locate_in_tail(offset)
        self.load_indexes()
        indexed = self._locate_indexed(offset, limit)
        if indexed is not None:
            return indexed
        for span in self.batches_from(self.offset_index.lookup(offset).position):
            if span.last_offset >= offset:
                return span
        return None

    def check_end(self) -> None:
        """Raise `KafkaStorageError` if the file ends in the middle of a batch."""
        self.load_indexes()
        end = self.offset_index.lookup(self.offset_index.last_offset).position
        for span in self.batches_from(end):
            end = span.position + span.size_bytes
        if end < self.size_bytes:
            raise KafkaStorageError(f"{self.file.path}, byte {end}: incomplete batch")

    def _locate_indexed(self, offset: int, limit: ReadLimit | None) -> BatchSpan | None:
        """Locate a batch that has its own index entry, as large batches do, with one read."""
        position, following = self.offset_index.range_at_or_above(offset, self.size_bytes)
        if not 0 <= position < self.size_bytes:
            return None
        read_bytes = min(self._read_ahead_bytes(following - position, limit), self.size_bytes - position)
        head = self.file.get().pread(read_bytes, position)
        if len(head) < _HEAD_BYTES:
            return None
        span = _read_span(head, 0, position)
        span.data = head
        is_intact = LOG_OVERHEAD_BYTES + _MIN_LENGTH <= span.size_bytes <= self.size_bytes - position
        has_offset = span.magic == CURRENT_MAGIC and span.base_offset <= offset <= span.last_offset
        return span if is_intact and has_offset else None

    def _read_ahead_bytes(self, entry_bytes: int, limit: ReadLimit | None) -> int:
        """Return how much to read at an index entry: the batch header, or all of a fetch that will be copied."""
        if limit is None or entry_bytes <= 2 * self._index_interval_bytes:  # most small batches lie between entries
            return _HEAD_BYTES
        fetch_bytes = max(limit.max_bytes, entry_bytes) if limit.at_least_one_batch else limit.max_bytes
        return fetch_bytes if max(entry_bytes, _HEAD_BYTES) <= fetch_bytes < SPAN_FROM_BYTES else _HEAD_BYTES

    def _locate_in_tail(self, offset: int) -> BatchSpan:
        """Locate a recent batch from memory. Its base offset assumes that no gap precedes it."""
        slot = bisect_left(self._tail_offsets, offset)
        position = self._tail_positions[slot]
        end = self._tail_positions[slot + 1] if slot + 1 < len(self._tail_positions) else self.size_bytes
        base_offset = self._tail_offsets[slot - 1] + 1
        last_offset = self._tail_offsets[slot]
        return BatchSpan(position, end - position, base_offset, last_offset, NO_TIMESTAMP_MS, CURRENT_MAGIC)

    def position_of(self, offset: int) -> int:
        """Return the position of the batch that contains `offset`, or the file size past the last batch."""
        if offset >= self.next_offset:
            return self.size_bytes
        if self.damaged_positions is not None and offset in self.damaged_positions:
            return self.damaged_positions[offset]
        span = self.locate(offset)
        return self.size_bytes if span is None else span.position

    def position_from(self, offset: int) -> int:
        """Like `position_of`, but loads no index for an offset at or below the segment's start."""
        return self.position_of(offset) if offset > self.base_offset else 0

    def read(self, offset: int, limit: ReadLimit) -> SegmentSlice | None:
        """Return the byte range from the batch that contains `offset`, or None past the last batch.

        As in Kafka, the range ends at `up_to_offset` or after `max_bytes`, even inside a batch. With
        `at_least_one_batch` the first batch is always complete.
        """
        max_bytes = limit.max_bytes
        first = self.locate(offset, limit)
        if first is None:
            return None
        available = max(self.position_of(limit.up_to_offset) - first.position, 0)
        if available <= max_bytes:
            return SegmentSlice(first, available, available, is_first_batch_partial=False)
        size_bytes = max(max_bytes, first.size_bytes) if limit.at_least_one_batch else max_bytes
        is_cut = 0 < size_bytes < first.size_bytes
        return SegmentSlice(first, min(size_bytes, available), available, is_first_batch_partial=is_cut)

    def upper_bound_offset(self, position: int) -> int | None:
        """Return an upper bound for the offsets before `position`, or None if the index has none."""
        self.load_indexes()
        entry = self.offset_index.find_upper_bound(position)
        return None if entry is None else entry.offset
