"""A segment's sparse offset and time indexes.

Both hold fixed-width big-endian entries in increasing order:

* `.index`: relative offset (4 bytes) and file position (4). As in Kafka, the offset is the batch's *last* offset.
* `.timeindex`: the largest timestamp so far (8) and the relative last offset of its batch (4).

Entries are kept in memory and written when the segment is rolled or closed, so appending needs no system call. Files
are not preallocated; recovery rebuilds them. They are trusted after a clean shutdown and must be synced before it
(`take_unsynced`). An inactive segment's entries are read through `index_cache`, so a lookup can raise `OSError`.

The active segment's entries thus take 20 bytes of memory for each `index.interval.bytes` of the segment, or for each
batch if batches are larger. With the defaults, that is 5 MiB for a full segment.
"""

from abc import ABC, abstractmethod
from typing import Final, NamedTuple

from librt.strings import BytesWriter, read_i32_be, read_i64_be, write_i32_be, write_i64_be
from mypy_extensions import i32, i64

from ottla.model import NO_TIMESTAMP_MS
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log.index_cache import IndexCache, PagedEntries

_OFFSET_ENTRY_BYTES: Final = 8
_TIME_ENTRY_BYTES: Final = 12
_WARM_ENTRIES = 8192 // _OFFSET_ENTRY_BYTES  # not `Final`: the simulation lowers it
"""The tail of an index that Kafka searches first, because it is most likely cached."""
MAX_RELATIVE_OFFSET: Final = 2**31 - 1
MAX_POSITION: Final = 2**31 - 1
_LOW_32_BITS: Final = 2**32 - 1


class CorruptIndex(ValueError):
    """An invalid index file. It can be rebuilt from the log."""


class OffsetPosition(NamedTuple):
    """The last offset of a batch and the file position where that batch begins."""

    offset: int
    position: int


class TimestampPosition(NamedTuple):
    """A timestamp and the last offset of the batch that contains it."""

    timestamp_ms: int
    offset: int


class _IndexFile(ABC):
    """Fixed-width entries that are loaded from a file, changed in memory and written back."""

    __slots__ = (
        "_added",
        "_base_offset",
        "_count",
        "_entry_bytes",
        "_filesystem",
        "_is_dirty",
        "_is_synced",
        "_last_offset",
        "_paged",
        "_stored",
        "max_entries",
        "path",
    )

    def __init__(
        self, filesystem: FileSystem, path: str, base_offset: int, max_size_bytes: int, entry_bytes: int
    ) -> None:
        self.path = path
        self.max_entries = max_size_bytes // entry_bytes
        self._is_synced = True
        self._filesystem = filesystem
        self._base_offset = base_offset
        self._entry_bytes = entry_bytes
        self._stored = b""
        self._added: BytesWriter | None = None  # entries after `_stored`; cheaper to append to
        self._paged: PagedEntries | None = None  # replaces both
        self._is_dirty = False
        self._count = 0
        self._last_offset = base_offset

    @property
    def free_entries(self) -> int:
        """The number of entries that can still be added."""
        return self.max_entries - self._count

    def __len__(self) -> int:
        return self._count

    @property
    def _entries(self) -> bytes:
        """All entries in file format. This may copy them, so lookups use `_int32_at`."""
        assert self._paged is None, "the entries are not in memory"
        if self._added is not None:
            self._stored += self._added.getvalue()
            self._added = None
        return self._stored

    def _int32_at(self, at: i64) -> i64:
        """Return the signed number at a position in the entries."""
        if self._paged is not None:
            return self._paged.int32_at(self.path, at)
        added = self._added
        if added is None or at < len(self._stored):
            return i64(read_i32_be(self._stored, at))
        at -= len(self._stored)
        high = (i64(added[at]) ^ 0x80) - 0x80
        return high << 24 | i64(added[at + 1]) << 16 | i64(added[at + 2]) << 8 | i64(added[at + 3])

    def _replace(self, entries: bytes) -> None:
        self._stored = entries
        self._added = None
        self._paged = None
        self._note_entries()

    def _relative(self, offset: int) -> int:
        """Return the relative offset. Raises `OverflowError` if it exceeds 4 bytes; a log rolls before that."""
        relative_offset = offset - self._base_offset
        if not -MAX_RELATIVE_OFFSET <= relative_offset <= MAX_RELATIVE_OFFSET:
            raise OverflowError(f"{self.path}: offset {offset} is too far from {self._base_offset}")
        return relative_offset

    def _writer(self) -> BytesWriter:
        """Return the buffer for new entries, created lazily because it takes half a kilobyte."""
        added = self._added
        if added is None:
            added = self._added = BytesWriter()
        return added

    def load(self) -> None:
        """Read the file. Raises `CorruptIndex`, `OSError`."""
        self._load(self._filesystem.read(self.path))

    def load_preallocated(self) -> None:
        """Like `load`, but leave out the zero entries with which Kafka pads an active segment's index."""
        data = self._filesystem.read(self.path)
        whole_bytes = len(data) - len(data) % self._entry_bytes
        used_bytes = len(data[:whole_bytes].rstrip(b"\0"))
        used_bytes += -used_bytes % self._entry_bytes
        is_single = whole_bytes == self._entry_bytes  # the only entry of a time index may be zero
        self._load(data if is_single else data[:used_bytes] + data[whole_bytes:])

    def _load(self, data: bytes) -> None:
        self._is_dirty = False
        self._replace(data[: len(data) - len(data) % self._entry_bytes])
        if len(data) % self._entry_bytes:
            raise CorruptIndex(f"{self.path} has a size that is not a multiple of {self._entry_bytes} bytes")
        self.sanity_check()

    @abstractmethod
    def sanity_check(self) -> None:
        """Raise `CorruptIndex` if Kafka's sanity check would fail."""

    def encode_from(self, slot: int) -> bytes:
        """Return the entries from `slot` on in file format, without copying the earlier ones."""
        start, added = slot * self._entry_bytes, self._added
        if added is None or start <= len(self._stored):
            return self._stored[start:] + (b"" if added is None else added.getvalue())
        tail = BytesWriter()
        at: i64 = start - len(self._stored)
        while at < len(added):
            tail.append(added[at])
            at += 1
        return tail.getvalue()

    def restore(self, entries: bytes) -> None:
        """Replace the entries with the result of `encode_from(0)`."""
        self._is_dirty = True
        self._replace(entries)

    def clear(self) -> None:
        self.restore(b"")

    def unload(self) -> None:
        """Free the entries until the next `load`."""
        self._is_dirty = False
        self._replace(b"")

    def page_out(self, cache: IndexCache) -> None:
        """Free the entries, which must be stored and final. Lookups then read the file through the cache."""
        if self._paged is None and self._count:
            self._paged, self._stored = PagedEntries(self._filesystem, cache, self._entries), b""

    @property
    def is_stale(self) -> bool:
        """True after a lookup has raised `StaleIndex`, until the next `load`."""
        return self._paged is not None and self._paged.is_stale

    def store(self) -> None:
        """Write the file if it is missing or out of date."""
        if self._paged is not None:
            return
        is_there = self._filesystem.exists(self.path)
        if self._is_dirty or not is_there:
            try:
                self._filesystem.write(self.path, self._entries)
            except OSError:
                self._is_dirty = True
                self._filesystem.remove(self.path)  # a partial index would pass for a complete one
                raise
            self._is_dirty = False
            if is_there or self._entries:  # a new empty index needs no sync: it is rebuilt if lost
                self._is_synced = False

    def take_unsynced(self) -> list[str]:
        """Return the path if the file needs a sync, which the caller must then perform."""
        if self._is_synced:
            return []
        self._is_synced = True
        return [self.path]

    @abstractmethod
    def _offset_at(self, slot: int) -> int:
        """Return the offset of an entry."""

    def _note_entries(self) -> None:
        """Recompute the cached values after the entries were replaced."""
        self._count = len(self._entries) // self._entry_bytes
        self._last_offset = self._offset_at(self._count - 1) if self._count else self._base_offset


class OffsetIndex(_IndexFile):
    """Last offset of a batch to its file position, for one segment."""

    __slots__ = ()

    def __init__(self, filesystem: FileSystem, path: str, base_offset: int, max_size_bytes: int) -> None:
        super().__init__(filesystem, path, base_offset, max_size_bytes, _OFFSET_ENTRY_BYTES)

    def __getitem__(self, slot: int) -> OffsetPosition:
        at = slot * _OFFSET_ENTRY_BYTES
        return OffsetPosition(self._base_offset + int(self._int32_at(at)), self._int32_at(at + 4))

    @property
    def is_full(self) -> bool:
        return self._count >= self.max_entries

    @property
    def last_offset(self) -> int:
        """Offset of the last entry; the base offset when there is none."""
        return self._last_offset

    def append(self, offset: int, position: int, *, beyond_limit: bool = False) -> None:
        """Add an entry.

        Raises:
            ValueError: The offset does not increase, or the index is full and `beyond_limit` is not set.
            OverflowError: The position or relative offset exceeds 4 bytes.
        """
        if self._count >= self.max_entries and not beyond_limit:
            raise ValueError(f"{self.path} is full: cannot add offset {offset}")
        if self._count and offset <= self._last_offset:
            raise ValueError(f"{self.path}: offset {offset} is not above {self._last_offset}")
        relative_offset = self._relative(offset)
        if position > MAX_POSITION:
            raise OverflowError(f"{self.path}: position {position} is more than an index can hold")
        added = self._writer()
        write_i32_be(added, i32(relative_offset))
        write_i32_be(added, i32(position))
        self._count += 1
        self._last_offset = offset
        self._is_dirty = True

    def lookup(self, offset: int) -> OffsetPosition:
        """Return the last entry at or below `offset`; the beginning of the segment when there is none."""
        count = self._count_up_to(offset)
        return self[count - 1] if count else OffsetPosition(self._base_offset, 0)

    def range_at_or_above(self, offset: int, log_bytes: int) -> tuple[int, int]:
        """Return the positions of the first two entries at or above `offset`, with `log_bytes` for a missing one."""
        slot = self._count_up_to(offset - 1)
        return self._position_at(slot, log_bytes), self._position_at(slot + 1, log_bytes)

    def _position_at(self, slot: int, default: int) -> int:
        return int(self._int32_at(slot * _OFFSET_ENTRY_BYTES + 4)) if slot < self._count else default

    def _count_up_to(self, offset: int) -> int:
        low, high = 0, self._count
        relative_offset = offset - self._base_offset
        while low < high:
            middle = (low + high) >> 1
            if int(self._int32_at(middle * _OFFSET_ENTRY_BYTES)) <= relative_offset:
                low = middle + 1
            else:
                high = middle
        return low

    def find_upper_bound(self, position: int) -> OffsetPosition | None:
        """Return the first entry after a file position, or None, as an upper bound for a read that ends there.

        For an entry's exact position Kafka returns that entry or the next, depending on its search path. This decides
        which aborted transactions a fetch lists, so the search is the same as Kafka's.
        """
        last = len(self) - 1
        warm = max(0, last - _WARM_ENTRIES)
        if last < 0 or self[0].position > position:
            return self[0] if last >= 0 else None
        low, high = (warm, last) if self[warm].position < position else (0, warm)
        while low < high:
            middle = (low + high + 1) >> 1
            found = self[middle]
            if found.position == position:
                return found
            if found.position < position:
                low = middle
            else:
                high = middle - 1
        return self[low + 1] if low < last else None

    def _load(self, data: bytes) -> None:
        super()._load(data)
        if self._count and not self[self._count - 1].position:
            raise CorruptIndex(f"{self.path} ends in zeros, as a preallocated index does after a crash")

    def sanity_check(self) -> None:
        """Raise `CorruptIndex` if the last entry is below the base offset."""
        if self._count and self.last_offset < self._base_offset:
            raise CorruptIndex(f"{self.path} ends with offset {self.last_offset}, below {self._base_offset}")

    def check_order(self, log_bytes: int) -> None:
        """Raise `CorruptIndex` for entries that are out of order or point past `log_bytes`."""
        if not _has_offset_order(self._entries):
            raise CorruptIndex(f"{self.path} has entries out of order")
        if self._count and self[self._count - 1].position >= log_bytes:
            raise CorruptIndex(f"{self.path} has entries past the log's {log_bytes} bytes")

    def _offset_at(self, slot: int) -> int:
        return self[slot].offset

    def entries(self) -> list[OffsetPosition]:
        return [self[slot] for slot in range(len(self))]


class TimeIndex(_IndexFile):
    """Maps the largest timestamp so far to its offset, for one segment."""

    __slots__ = ("_last_timestamp_ms",)

    def __init__(self, filesystem: FileSystem, path: str, base_offset: int, max_size_bytes: int) -> None:
        super().__init__(filesystem, path, base_offset, max_size_bytes, _TIME_ENTRY_BYTES)
        self._last_timestamp_ms = NO_TIMESTAMP_MS

    def __getitem__(self, slot: int) -> TimestampPosition:
        relative_offset = int(self._int32_at(slot * _TIME_ENTRY_BYTES + 8))
        return TimestampPosition(self._timestamp_at(slot), self._base_offset + relative_offset)

    def _timestamp_at(self, slot: int) -> int:
        at = slot * _TIME_ENTRY_BYTES
        return self._int32_at(at) << 32 | self._int32_at(at + 4) & _LOW_32_BITS

    @property
    def is_full(self) -> bool:
        """One slot is kept free for the entry that a roll adds."""
        return self._count >= self.max_entries - 1

    @property
    def last_entry(self) -> TimestampPosition:
        """The newest entry; (-1, base offset) when there is none."""
        return TimestampPosition(self._last_timestamp_ms, self._last_offset)

    def maybe_append(self, timestamp_ms: int, offset: int, *, use_last_slot: bool = False) -> None:
        """Add an entry if the timestamp exceeds the last one. `use_last_slot` ignores the size limit.

        Raises `ValueError` if the offset decreases or the index is full.
        """
        if not use_last_slot and self._count >= self.max_entries - 1:
            raise ValueError(f"{self.path} is full: cannot add timestamp {timestamp_ms}")
        if timestamp_ms <= self._last_timestamp_ms:
            return
        if self._count and offset < self._last_offset:
            raise ValueError(f"{self.path}: offset {offset} is below {self._last_offset}")
        relative_offset = self._relative(offset)
        added = self._writer()
        write_i64_be(added, timestamp_ms)
        write_i32_be(added, i32(relative_offset))
        self._count += 1
        self._last_timestamp_ms = timestamp_ms
        self._last_offset = offset
        self._is_dirty = True

    def lookup(self, timestamp_ms: int) -> TimestampPosition:
        """Return the last entry at or below `timestamp_ms`; (-1, base offset) when there is none."""
        low, high = 0, len(self)
        while low < high:
            middle = (low + high) >> 1
            if self._timestamp_at(middle) <= timestamp_ms:
                low = middle + 1
            else:
                high = middle
        return self[low - 1] if low else TimestampPosition(NO_TIMESTAMP_MS, self._base_offset)

    def sanity_check(self) -> None:
        """Raise `CorruptIndex` if the last entry is older than the first or below the base offset."""
        if not self._count:
            return
        first, last = self[0], self.last_entry
        if last.timestamp_ms < first.timestamp_ms:
            raise CorruptIndex(f"{self.path} ends at {last.timestamp_ms}, before its first entry {first.timestamp_ms}")
        if last.offset < self._base_offset:
            raise CorruptIndex(f"{self.path} ends with offset {last.offset}, below {self._base_offset}")

    def check_order(self) -> None:
        """Raise `CorruptIndex` for entries out of order."""
        if not _has_time_order(self._entries):
            raise CorruptIndex(f"{self.path} has entries out of order")

    def _offset_at(self, slot: int) -> int:
        return self[slot].offset

    def _note_entries(self) -> None:
        super()._note_entries()
        self._last_timestamp_ms = self._timestamp_at(self._count - 1) if self._count else NO_TIMESTAMP_MS

    def entries(self) -> list[TimestampPosition]:
        return [self[slot] for slot in range(len(self))]


def _has_offset_order(entries: bytes) -> bool:
    """True if offsets and positions increase. A native loop, as it checks megabytes on the event loop."""
    at: i64 = 0
    while at < len(entries) - _OFFSET_ENTRY_BYTES:
        if read_i32_be(entries, at) >= read_i32_be(entries, at + _OFFSET_ENTRY_BYTES):
            return False
        at += 4
    return True


def _has_time_order(entries: bytes) -> bool:
    """True if timestamps increase and offsets do not decrease."""
    at: i64 = 0
    while at < len(entries) - _TIME_ENTRY_BYTES:
        following = at + _TIME_ENTRY_BYTES
        if read_i64_be(entries, at) >= read_i64_be(entries, following):
            return False
        if read_i32_be(entries, at + 8) > read_i32_be(entries, following + 8):
            return False
        at = following
    return True


def is_relative_offset(offset: int, base_offset: int) -> bool:
    """True when an index of this segment can hold the offset in its 4 bytes."""
    return 0 <= offset - base_offset <= MAX_RELATIVE_OFFSET
