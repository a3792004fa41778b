"""`jafka.positions`: maps byte positions in a Jafka log to Kafka offsets and flush times.

Entries are 28 bytes, in order: position, Kafka offset of the next record, time in ms, and their CRC-32. An entry is
written after its data is on disk. The first entry is the log start, which `begin_at` makes durable.
"""

import struct
import zlib
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from ottla.server.storage.fs.file_cache import OpenFiles, SegmentFile
from ottla.server.storage.fs.file_names import POSITIONS_NAME
from ottla.server.storage.fs.files import File, FileSystem

_FIELDS: Final = struct.Struct(">QQQ")
_ENTRY: Final = struct.Struct(">Q16xI")
"""An entry's position and checksum."""
ENTRY_BYTES: Final = 28


class Flushed(NamedTuple):
    """A flushed position, the Kafka offset of the record that follows, and the flush time."""

    position: int
    kafka_offset: int
    time_ms: int


class PositionIndex:
    """The entries of one log. They stay encoded in memory, because retention rewrites millions. Raises `OSError`."""

    __slots__ = ("_entries", "_file", "_filesystem", "_forgotten", "_open_files", "_path")

    def __init__(self, filesystem: FileSystem, open_files: OpenFiles, directory: str) -> None:
        """Load the file, truncating it at the first corrupt or out-of-order entry."""
        self._filesystem = filesystem
        self._open_files = open_files
        self._path = f"{directory}/{POSITIONS_NAME}"
        self._file = SegmentFile(open_files, self._path)
        self._entries = bytearray()
        self._forgotten = 0
        """How many entries the file has before those in memory."""
        self._file.is_new = not filesystem.exists(self._path)
        if not self._file.is_new:
            try:
                self._read()
            except OSError:
                self.close()
                raise

    def _read(self) -> None:
        data = self._file.get().pread(self._file.get().size(), 0)
        self._entries += _valid_prefix(data)
        if len(self._entries) < len(data):
            self._truncate()

    @property
    def file(self) -> SegmentFile:
        """The file, for appending and syncing an entry off the event loop; see `append_entry`."""
        return self._file

    def __len__(self) -> int:
        return len(self._entries) // ENTRY_BYTES

    def __getitem__(self, index: int) -> Flushed:
        return Flushed(*_FIELDS.unpack_from(self._entries, range(len(self))[index] * ENTRY_BYTES))

    def _count_up_to(self, value: int, field: int = 0) -> int:
        """Count the entries whose position, or another field, is at most `value`."""
        starts = range(0, len(self._entries), ENTRY_BYTES)
        return bisect_right(starts, value, key=lambda start: _FIELDS.unpack_from(self._entries, start)[field])

    @property
    def last(self) -> Flushed:
        return self[-1]

    def at_position(self, position: int) -> Flushed:
        """Return the last entry at or before a position, or else the first entry."""
        return self[max(self._count_up_to(position) - 1, 0)]

    def at_offset(self, kafka_offset: int) -> Flushed:
        """Return the last entry at or before a Kafka offset, or else the first entry."""
        return self[max(self._count_up_to(kafka_offset, field=1) - 1, 0)]

    def reaching(self, position: int) -> Flushed | None:
        """The first flush that reached a position."""
        index = self._count_up_to(position - 1)
        return self[index] if index < len(self) else None

    def append(self, entry: Flushed) -> None:
        """Add an entry, if the log has grown since the last one."""
        if self and entry.position == self.last.position:
            return
        append_entry(self._file.get(), entry)
        self._remember(entry)

    def remember(self, entry: Flushed) -> None:
        """Add an entry that was already written through `file`, if the log has grown."""
        if entry.position != self.last.position:
            self._remember(entry)

    def _remember(self, entry: Flushed) -> None:
        self._entries += encode_entry(entry)

    def forget_inner(self, segment_start: int) -> None:
        """Drop the second-to-last entry from memory, not from the file, unless it marks a segment end."""
        if len(self) > 1 and self[-2].position > segment_start:
            del self._entries[-2 * ENTRY_BYTES : -ENTRY_BYTES]

    def remove_after(self, position: int) -> None:
        """Remove the entries after a position, except the first. Must not be called after `forget_inner`."""
        count = max(self._count_up_to(position), 1)
        if count < len(self):
            del self._entries[count * ENTRY_BYTES :]
            self._truncate()

    def _truncate(self) -> None:
        """Truncate the file to the entries in memory and sync it, so that later writes cannot tear them."""
        self._file.get().truncate((self._forgotten + len(self)) * ENTRY_BYTES)
        self._file.get().sync()

    def begin_at(self, first: Flushed) -> None:
        """Durably make `first` the first entry, keeping the later ones."""
        self._replace(encode_entry(first) + self._entries[self._count_up_to(first.position) * ENTRY_BYTES :])

    def forget_before(self, position: int) -> None:
        """Drop the entries before a position from memory, not from the file."""
        count = self._count_up_to(position - 1)
        del self._entries[: count * ENTRY_BYTES]
        self._forgotten += count

    def after(self, position: int) -> Iterator[Flushed]:
        """Iterate over the entries after a position."""
        return (self[index] for index in range(self._count_up_to(position), len(self)))

    def keep(self, entries: Sequence[Flushed]) -> None:
        """Durably replace all entries."""
        self._replace(b"".join(map(encode_entry, entries)))

    def _replace(self, data: bytes) -> None:
        old, self._file = self._file, SegmentFile(self._open_files, self._path)
        old.retire()
        self._file.is_new = old.is_new  # in case the next line fails
        self._filesystem.replace(self._path, data)
        self._entries, self._forgotten = bytearray(data), 0

    def close(self) -> None:
        self._file.retire()


def indexed_range(filesystem: FileSystem, directory: str) -> range | None:
    """Return the first and the last position in a log's index without changing the file. Raises `OSError`."""
    path = f"{directory}/{POSITIONS_NAME}"
    entries = _valid_prefix(filesystem.read(path) if filesystem.exists(path) else b"")
    return range(_ENTRY.unpack_from(entries)[0], _ENTRY.unpack(entries[-ENTRY_BYTES:])[0]) if entries else None


def indexed_end(filesystem: FileSystem, directory: str) -> int:
    """Return the highest position in a log's index, or 0. Raises `OSError`."""
    indexed = indexed_range(filesystem, directory)
    return 0 if indexed is None else indexed.stop


def _valid_prefix(data: bytes) -> memoryview:
    """Return the entries before the first that is corrupt or out of order."""
    end, previous = 0, -1
    for position, checksum in _ENTRY.iter_unpack(memoryview(data)[: len(data) - len(data) % ENTRY_BYTES]):
        if checksum != zlib.crc32(data[end : end + _FIELDS.size]) or position <= previous:
            break
        end, previous = end + ENTRY_BYTES, position
    return memoryview(data)[:end]


def encode_entry(entry: Flushed) -> bytes:
    fields = _FIELDS.pack(*entry)
    return fields + zlib.crc32(fields).to_bytes(4, "big")


def append_entry(file: File, entry: Flushed) -> None:
    """Append an entry, in place of one that an error left incomplete. Raises `OSError`."""
    size_bytes = file.size()
    if size_bytes % ENTRY_BYTES:
        file.truncate(size_bytes - size_bytes % ENTRY_BYTES)
    file.append(encode_entry(entry))
