"""The format of the journal file. All numbers are big-endian.

Two copies of the header, in a block each, are followed by two halves. Even generations write to the first half and odd
ones to the second. A half holds frames, one per sync, padded to whole blocks so that no write touches an earlier frame.

* Header: CRC-32C (4 bytes), magic (8), version (2), journal id (16), quorum epoch (4), first live generation (8).
* Frame: journal id (16), CRC-32C (4), generation (8), size of the entries (4), entries.
* Entry: segment base offset (8), file position (8), end offset (8), key size (2), data size (4), key, data.
* Key: topic id (16), partition (4), topic name.

A checksum covers what follows it, without padding. The journal id is random, so no record can imitate a frame.
"""

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from ottla.common.records.crc32c import crc32c
from ottla.model import TopicId, TopicPartition
from ottla.server.storage.fs.files import File

FILE_NAME: Final = "ottla-journal"
VERSION: Final = 1
BLOCK_BYTES: Final = 4096
HEADER_BYTES: Final = 2 * BLOCK_BYTES

_MAGIC: Final = b"OTTLAJNL"
_CRC: Final = struct.Struct(">I")
_HEADER: Final = struct.Struct(">8sH16siq")
_FRAME: Final = struct.Struct(">16sIqI")
_CHECKED_AT: Final = 20
_ENTRY: Final = struct.Struct(">qqqHI")
_KEY: Final = struct.Struct(">16si")
_FRAME_BYTES: Final[int] = _FRAME.size
_ENTRY_BYTES: Final[int] = _ENTRY.size
_pack_frame: Final = _FRAME.pack
_pack_entry: Final = _ENTRY.pack
_MIN_PART_BYTES: Final = 2048
"""Parts that are smaller on average are cheaper to join than to checksum and write one by one."""


class UnreadableJournal(ValueError):
    """The header is corrupt or has an unknown version."""


class Header(NamedTuple):
    """Frames of generations before `first_live` are obsolete. `quorum_epoch` identifies the broker run."""

    journal_id: bytes
    quorum_epoch: int
    first_live: int


class Frame(NamedTuple):
    """An intact frame, which occupies the file from `position` to `end`."""

    generation: int
    position: int
    end: int
    entries: bytes


def encode_header(header: Header) -> bytes:
    fields = _HEADER.pack(_MAGIC, VERSION, header.journal_id, header.quorum_epoch, header.first_live)
    return (_CRC.pack(crc32c(fields)) + fields).ljust(BLOCK_BYTES, b"\0") * 2


def read_header(file: File) -> Header:
    """Return the newer of the intact copies. Raises `UnreadableJournal`, `OSError`."""
    data = file.pread(HEADER_BYTES, 0).ljust(HEADER_BYTES, b"\0")
    copies: list[Header] = []
    problem = "its header is corrupt"
    for position in (0, BLOCK_BYTES):
        fields = data[position + _CRC.size : position + _CRC.size + _HEADER.size]
        magic, version, journal_id, quorum_epoch, first_live = _HEADER.unpack(fields)
        if magic == _MAGIC and version != VERSION:
            problem = f"it has version {version}, and this release reads version {VERSION}"
        elif _CRC.unpack_from(data, position)[0] == crc32c(fields):
            copies.append(Header(journal_id, quorum_epoch, first_live))
    if not copies:
        raise UnreadableJournal(problem)
    return max(copies)


def half_of(generation: int, file_bytes: int) -> tuple[int, int]:
    """Return the start and end of a generation's half."""
    half_bytes = (file_bytes - HEADER_BYTES) // (2 * BLOCK_BYTES) * BLOCK_BYTES
    start = HEADER_BYTES + generation % 2 * half_bytes
    return start, start + half_bytes


def encode_key(partition: TopicPartition, topic_id: TopicId) -> bytes:
    return _KEY.pack(topic_id, partition.partition) + partition.topic.encode()


def decode_key(key: bytes) -> tuple[TopicPartition, TopicId]:
    topic_id, number = _KEY.unpack_from(key)
    return TopicPartition(key[_KEY.size :].decode(), number), TopicId(topic_id)


class FrameBuilder:
    """Collects the entries of one frame of at most `max_bytes`, a multiple of the block size."""

    __slots__ = ("_entry_bytes", "_max_bytes", "_parts")

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._entry_bytes = 0
        self._parts: list[bytes] = []

    def fits(self, key: bytes, size_bytes: int) -> bool:
        return _FRAME_BYTES + self._entry_bytes + _ENTRY_BYTES + len(key) + size_bytes <= self._max_bytes

    def add(self, key: bytes, base_offset: int, position: int, end_offset: int, data: list[bytes]) -> None:
        size_bytes = 0
        for part in data:
            size_bytes += len(part)
        self._parts.append(_pack_entry(base_offset, position, end_offset, len(key), size_bytes) + key)
        self._parts += data
        self._entry_bytes += _ENTRY_BYTES + len(key) + size_bytes

    @property
    def size_bytes(self) -> int:
        """The size of the frame with its padding."""
        end = _FRAME_BYTES + self._entry_bytes
        return end + -end % BLOCK_BYTES

    def build(self, journal_id: bytes, generation: int) -> list[bytes]:
        """Return the frame in parts, for a vectored write."""
        parts = self._parts
        if self._entry_bytes < len(parts) * _MIN_PART_BYTES:
            parts = [b"".join(parts)]
        crc = crc32c(_pack_frame(journal_id, 0, generation, self._entry_bytes)[_CHECKED_AT:])
        for part in parts:
            crc = crc32c(part, crc)
        padding = bytes(self.size_bytes - _FRAME_BYTES - self._entry_bytes)
        return [_pack_frame(journal_id, crc, generation, self._entry_bytes), *parts, padding]


def read_frames(file: File, header: Header) -> list[Frame]:
    """Return the intact live frames in the order of writing, also those after a corrupt one. Raises `OSError`."""
    frames: list[Frame] = []
    position, file_bytes = HEADER_BYTES, file.size()
    while position + _FRAME_BYTES <= file_bytes:
        head = file.pread(_FRAME_BYTES, position)
        journal_id, crc, generation, size_bytes = _FRAME.unpack(head)
        end = position + BLOCK_BYTES
        if journal_id == header.journal_id and generation >= header.first_live and size_bytes < file_bytes:
            entries = file.pread(size_bytes, position + _FRAME_BYTES)
            if crc == crc32c(entries, crc32c(head[_CHECKED_AT:])):
                end = position + _FRAME_BYTES + size_bytes
                end += -end % BLOCK_BYTES
                frames.append(Frame(generation, position, end, entries))
        position = end
    return sorted(frames)


def decode_entries(entries: bytes) -> Iterator[tuple[bytes, int, int, int, bytes]]:
    """Yield the key, base offset, position, end offset and data of each entry."""
    at = 0
    while at < len(entries):
        fields: tuple[int, int, int, int, int] = _ENTRY.unpack_from(entries, at)
        base_offset, position, end_offset, key_bytes, size_bytes = fields
        data_at = at + _ENTRY_BYTES + key_bytes
        at = data_at + size_bytes
        yield entries[data_at - key_bytes : data_at], base_offset, position, end_offset, entries[data_at:at]
