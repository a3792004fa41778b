"""Reads a segment that may be corrupt anywhere, and finds the intact batches after invalid bytes."""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from enum import Enum
from typing import Final, NamedTuple

from ottla.errors import KafkaError
from ottla.records.batch import HEADER_BYTES, KNOWN_ATTRIBUTE_BITS, LOG_OVERHEAD_BYTES, MIN_LENGTH, RecordBatch
from ottla.records.legacy import LegacyBatch
from ottla.storage.fs.files import File
from ottla.storage.log.index import MAX_RELATIVE_OFFSET
from ottla.storage.log.segment import CURRENT_MAGIC

NO_FOLLOWING: Final = 2**63 - 1
"""The base offset after the last segment."""

_FRAME: Final = struct.Struct(">qi4xb")
"""Base offset, length and magic, which all formats share and the checksum of a batch does not cover."""
_POSSIBLE_FRAME: Final = rb"(?s)\0(?=.{7}(?!\0{4})[\0-\x7f].{7}[\0-\x02])"
_SEARCH_BYTES: Final = 256 * 1024
_MAX_UNFRAMED_BYTES: Final = 128 * 1024 * 1024
_COUNTS: Final = struct.Struct(">21xHi30xi")
"""A batch's attributes, last offset delta and record count."""
_LEGACY_KEY_AT: Final = (18, 26)
_LENGTH_BYTES: Final = 4
_SECTOR_BYTES: Final = 512
_HOLE: Final = bytes(32)
"""More zeros than any header has, and fewer than the smallest write."""


class Intact(NamedTuple):
    """A batch with a valid checksum. For magic 0 and 1, `base_offset` is the wrapper message's offset."""

    position: int
    end: int
    base_offset: int
    batch: RecordBatch | LegacyBatch

    @property
    def next_offset(self) -> int:
        return int(self.batch.last_offset) + 1


class Shape(Enum):
    """What invalid bytes look like."""

    INCOMPLETE = "incomplete batch"
    CHECKSUM = "the batch fails its checksum"
    FRAME = "the batch has an invalid offset, length or magic"
    NOISE = "invalid batch header"
    MISSING = "records are missing"


class Invalid(NamedTuple):
    """The bytes up to the next intact batch or the end of the file. They should have begun with `first_offset`."""

    position: int
    end: int
    first_offset: int
    shape: Shape

    @property
    def description(self) -> str:
        return f"byte {self.position}: {self.shape.value} (corruption at offset {self.first_offset})"

    @property
    def is_complete_batch(self) -> bool:
        """True if a batch was written here in full, which an interrupted write does not explain."""
        return self.shape in (Shape.CHECKSUM, Shape.FRAME)


class SegmentScanner:
    """Scans one open segment. All methods raise `OSError`."""

    def __init__(self, file: File, base_offset: int, following: int) -> None:
        self._file = file
        self._base_offset = base_offset
        self._offset_limit = min(following, base_offset + MAX_RELATIVE_OFFSET + 1)
        self.size_bytes = file.size()

    def pieces(self, position: int = 0) -> Iterator[Intact | Invalid]:
        """Divide the file into intact batches with increasing offsets, and the ranges between them."""
        next_offset = self._base_offset
        while position < self.size_bytes:
            piece = self.intact_at(position, next_offset) or self.invalid_at(position, next_offset)
            if isinstance(piece, Intact):
                next_offset = piece.next_offset
            position = piece.end
            yield piece

    def invalid_at(self, position: int, next_offset: int) -> Invalid:
        """Measure and classify the invalid bytes that begin at a batch boundary."""
        if self.size_bytes - position < _FRAME.size:
            return Invalid(position, self.size_bytes, next_offset, Shape.INCOMPLETE)
        end = self._search(position + 1, next_offset)
        if self._has_valid_checksum(position, end):
            return Invalid(position, end, next_offset, Shape.FRAME)
        base_offset, frame_end, _ = self._frame_at(position)
        if not next_offset <= base_offset < self._offset_limit or frame_end < position + MIN_LENGTH:
            return Invalid(position, end, next_offset, Shape.NOISE)
        if frame_end > self.size_bytes:
            return Invalid(position, end, next_offset, Shape.INCOMPLETE if end == self.size_bytes else Shape.NOISE)
        if end < frame_end and (frame_end == self.size_bytes or self.intact_at(frame_end, next_offset)):
            end = frame_end  # the search found a record's value that is itself a batch
        return Invalid(position, end, next_offset, Shape.CHECKSUM)

    def has_hole(self, invalid: Invalid) -> bool:
        """True if part of the range may never have reached the disk. Such sectors read as zeros."""
        first = self._file.pread(_SECTOR_BYTES - invalid.position % _SECTOR_BYTES, invalid.position)
        last = self._file.pread(_SECTOR_BYTES, (invalid.end - 1) // _SECTOR_BYTES * _SECTOR_BYTES)
        windows = (
            self._file.pread(min(_SEARCH_BYTES, invalid.end - start) + len(_HOLE), start)
            for start in range(invalid.position, invalid.end, _SEARCH_BYTES)
        )
        is_first_lost = not any(first) and not invalid.first_offset.to_bytes(8, "big").startswith(first)
        return is_first_lost or not any(last) or any(_HOLE in window for window in windows)

    def _frame_at(self, position: int) -> tuple[int, int, int]:
        """Return the base offset, end position and magic that a header claims."""
        base_offset, length, magic = _FRAME.unpack(self._file.pread(_FRAME.size, position).ljust(_FRAME.size, b"\0"))
        return base_offset, position + LOG_OVERHEAD_BYTES + length, magic

    def intact_at(self, position: int, next_offset: int) -> Intact | None:
        """Return the batch at a position if it is valid and may follow the records below `next_offset`."""
        found = self._checked_at(position, next_offset)
        if found is not None and found.base_offset > next_offset:
            # Either compaction left a gap, or the base offset is corrupt. Then the next batch continues the true one.
            after = self._checked_at(found.end, next_offset)
            if after is not None and after.base_offset == found.next_offset - (found.base_offset - next_offset):
                return None
        return found

    def _checked_at(self, position: int, next_offset: int) -> Intact | None:
        base_offset, end, magic = self._frame_at(position)
        is_framed = position + LOG_OVERHEAD_BYTES + MIN_LENGTH <= end <= self.size_bytes and 0 <= magic <= CURRENT_MAGIC
        if not is_framed or not next_offset <= base_offset < self._offset_limit:
            return None
        data = self._file.pread(end - position, position)
        try:
            batch = RecordBatch(data) if magic == CURRENT_MAGIC else LegacyBatch(data)
            is_valid = batch.is_crc_valid() and batch.last_offset < self._offset_limit
        except KafkaError:
            return None
        return Intact(position, end, base_offset, batch) if is_valid else None

    def _has_valid_checksum(self, position: int, end: int) -> bool:
        if not HEADER_BYTES <= end - position <= _MAX_UNFRAMED_BYTES:
            return False
        return RecordBatch(self._file.pread(end - position, position)).is_crc_valid()

    def _search(self, position: int, next_offset: int) -> int:
        """Return the position of the first intact batch from `position` on, or else the size of the file."""
        for start in range(position, self.size_bytes, _SEARCH_BYTES):
            window = self._file.pread(_SEARCH_BYTES + _FRAME.size, start)
            if window.count(0) == len(window):  # Kafka preallocates segments with zeros
                continue
            for match in re.finditer(_POSSIBLE_FRAME, window):
                is_in_range = next_offset <= _FRAME.unpack_from(window, match.start())[0] < self._offset_limit
                candidate = start + match.start()
                if is_in_range and self._is_consistent(candidate) and self.intact_at(candidate, next_offset):
                    return candidate
        return self.size_bytes

    def _is_consistent(self, position: int) -> bool:
        """Check a header before reading the length that it claims. Binary values are full of apparent frames."""
        _, end, magic = self._frame_at(position)
        if magic == CURRENT_MAGIC:
            header = self._file.pread(HEADER_BYTES, position).ljust(HEADER_BYTES, b"\xff")
            attributes, last_offset_delta, count = _COUNTS.unpack(header)
            return bool(attributes <= KNOWN_ATTRIBUTE_BITS and 0 <= count <= last_offset_delta + 1)
        position += _LEGACY_KEY_AT[magic]
        for _ in range(2):  # the key and the value
            length = int.from_bytes(self._file.pread(_LENGTH_BYTES, position), "big", signed=True)
            position += _LENGTH_BYTES + max(length, 0)
        return position == end
