"""Resume points, which let recovery skip the flushed part of a segment instead of reading all of it.

A point holds what recovery would have computed up to some batch: the indexes, the aborted transactions and the producer
state. It is written after a flush has covered that batch, and is itself never synced: without it, recovery just starts
earlier. The file holds the points of one segment, each with the index entries that are new since the previous one.
Kafka ignores it.

A point has a version, a checksum and the header of its last batch, and is ignored unless the segment still has that
header at that position. A flush stores one after each 1 MiB, or after 16 KiB per producer if that is more.
"""

import struct
from contextlib import closing, suppress
from typing import Final, NamedTuple

from ottla.common.records.batch import HEADER_BYTES
from ottla.common.records.crc32c import crc32c
from ottla.errors import KafkaStorageError
from ottla.server.storage.fs.file_names import RESUME_POINTS
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log.producer_state import ProducerStates, decode_retained, encode_retained, encode_snapshot
from ottla.server.storage.log.segment import Segment, SegmentPrefix

INTERVAL_BYTES = 1024 * 1024  # not `Final`: the simulation lowers it
_INTERVAL_BYTES_PER_PRODUCER = 16 * 1024  # not `Final`: the simulation lowers it
"""Every point repeats all producers. This keeps them to about 1% of the segment."""

_VERSION: Final = 1
_FRAME: Final = struct.Struct(">IIH")
"""The CRC-32C and size of the body, and its version."""
_BODY: Final = struct.Struct(">2q5q6I")
"""Base offset, position of the last batch, the `SegmentPrefix`, and the sizes of the `_Parts`, which follow."""


class _Parts(NamedTuple):
    last_header: bytes
    offset_index: bytes
    time_index: bytes
    aborted: bytes
    snapshot: bytes
    retained: bytes


class ResumePoint:
    """The latest point of a file."""

    def __init__(self, base_offset: int, last_position: int, prefix: SegmentPrefix, parts: list[_Parts]) -> None:
        self.base_offset = base_offset
        self.prefix = prefix
        self._last_position = last_position
        self._parts = parts

    def describes(self, segment: Segment) -> bool:
        """False if the segment was truncated or rewritten since, possibly by another broker. Raises `OSError`."""
        header = self._parts[-1].last_header
        return (
            segment.base_offset == self.base_offset
            and segment.size_bytes >= self.prefix.size_bytes
            and segment.file.get().pread(len(header), self._last_position) == header
        )

    def restore(self, segment: Segment, producers: ProducerStates) -> None:
        """Bring a segment that was just reset, and the producers, to this point."""
        segment.offset_index.restore(b"".join([part.offset_index for part in self._parts]))
        segment.time_index.restore(b"".join([part.time_index for part in self._parts]))
        segment.txn_index.restore(b"".join([part.aborted for part in self._parts]))
        segment.restore(self.prefix)
        producers.load(decode_retained(self._parts[-1].snapshot, self._parts[-1].retained), now_ms=0)


def read_resume_point(filesystem: FileSystem, directory: str) -> ResumePoint | None:
    """Return the last point before any that is torn, corrupt or of another version. Raises `OSError`."""
    data = filesystem.read(f"{directory}/{RESUME_POINTS}")
    history: list[_Parts] = []
    point: ResumePoint | None = None
    at = 0
    while at + _FRAME.size <= len(data):
        crc, size_bytes, version = _FRAME.unpack_from(data, at)
        at += _FRAME.size + size_bytes
        body = data[at - size_bytes : at]
        if version != _VERSION or len(body) < _BODY.size or crc != crc32c(body):
            break
        fields = _BODY.unpack_from(body)
        layout = "".join([f"{size}s" for size in fields[7:]])
        history.append(_Parts(*struct.unpack_from(layout, body, _BODY.size)))
        point = ResumePoint(fields[0], fields[1], SegmentPrefix(*fields[2:7]), history)
    return point


class ResumeWriter:
    """Takes a point when a log's flush begins, if one is due, and stores it when that flush has succeeded.

    Errors are ignored: they only slow down a recovery, and the next point starts a new file.
    """

    __slots__ = ("_counts", "_filesystem", "_is_complete", "_is_new_file", "_path", "_size_bytes", "_taken")

    def __init__(self, filesystem: FileSystem, segment_path: str | None, size_bytes: int) -> None:
        """The arguments describe the existing file's point; without a file, `segment_path` is None."""
        self._filesystem = filesystem
        self._path = segment_path
        self._size_bytes = size_bytes
        self._counts = (0, 0, 0)
        """The number of entries in each index at the last point."""
        self._is_complete = False
        """True if the file is known to end with the last point."""
        self._is_new_file = True
        self._taken = b""

    def take(self, segment: Segment, producers: ProducerStates) -> None:
        self._taken = b""
        is_outdated = self._path is not None and self._path != segment.path
        interval_bytes = max(INTERVAL_BYTES, len(producers) * _INTERVAL_BYTES_PER_PRODUCER)
        if is_outdated or segment.size_bytes - self._size_bytes >= interval_bytes:
            self._is_new_file = is_outdated or not self._is_complete
            self._is_complete = False
            self._path, self._size_bytes = segment.path, segment.size_bytes
            with suppress(OSError, KafkaStorageError):
                self._taken = _encode(segment, producers, (0, 0, 0) if self._is_new_file else self._counts)
            self._counts = len(segment.offset_index), len(segment.time_index), len(segment.txn_index)

    def store(self, directory: str) -> None:
        if not self._taken:
            return
        point, self._taken = self._taken, b""
        path = f"{directory}/{RESUME_POINTS}"
        with suppress(OSError):
            if self._is_new_file:
                self._filesystem.remove(path)
            with closing(self._filesystem.open(path, create=self._is_new_file)) as file:
                if self._is_new_file or file.size():
                    file.append(point)
                    self._is_complete = True


def _encode(segment: Segment, producers: ProducerStates, counts: tuple[int, int, int]) -> bytes:
    last_position = segment.position_of(segment.next_offset - 1) if segment.size_bytes else 0
    parts = _Parts(
        segment.file.get().pread(min(HEADER_BYTES, segment.size_bytes - last_position), last_position),
        segment.offset_index.encode_from(counts[0]),
        segment.time_index.encode_from(counts[1]),
        segment.txn_index.encode_from(counts[2]),
        bytes(encode_snapshot(producers)),
        encode_retained(producers),
    )
    body = b"".join([_BODY.pack(segment.base_offset, last_position, *segment.prefix(), *map(len, parts)), *parts])
    return _FRAME.pack(crc32c(body), len(body), _VERSION) + body
