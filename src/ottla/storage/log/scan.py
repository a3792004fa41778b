"""Defines a valid batch, and finds the valid ones in a segment that may be corrupt anywhere."""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from contextlib import closing, suppress
from enum import Enum
from typing import Final, NamedTuple

from ottla.errors import CorruptMessage, InvalidRecord, KafkaError
from ottla.records.batch import HEADER_BYTES, KNOWN_ATTRIBUTE_BITS, LOG_OVERHEAD_BYTES, MIN_LENGTH, RecordBatch
from ottla.records.legacy import LegacyBatch
from ottla.storage.fs.file_names import LOG_SUFFIX
from ottla.storage.fs.files import File, FileSystem
from ottla.storage.log.index import MAX_RELATIVE_OFFSET, is_relative_offset
from ottla.storage.log.segment import CURRENT_MAGIC, BatchSpan, format_offset, walk_batches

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


class Defect(Enum):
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
    defect: Defect

    @property
    def description(self) -> str:
        return f"byte {self.position}: {self.defect.value} (corruption at offset {self.first_offset})"

    @property
    def is_complete_batch(self) -> bool:
        """True if a batch was written here in full, which an interrupted write does not explain."""
        return self.defect in (Defect.CHECKSUM, Defect.FRAME)


class IntactPrefix(NamedTuple):
    """The part of a segment before its first invalid batch."""

    size_bytes: int
    end_offset: int
    is_whole: bool


def intact_prefix(filesystem: FileSystem, directory: str, base_offset: int, ending: str = "") -> IntactPrefix:
    """Scan a closed segment. `ending` follows its file name, for example `.swap`. Raises `OSError`."""
    with closing(filesystem.open(f"{directory}/{format_offset(base_offset)}{LOG_SUFFIX}{ending}")) as file:
        scanner = SegmentScanner(file, base_offset, NO_FOLLOWING)
        size_bytes, end_offset = 0, base_offset
        for found in scanner.intact_from(0, base_offset):
            size_bytes, end_offset = found.end, found.next_offset
        return IntactPrefix(size_bytes, end_offset, is_whole=size_bytes == scanner.size_bytes)


class SegmentScanner:
    """Scans one open segment, whose offsets lie below `following`. All methods raise `OSError`."""

    def __init__(self, file: File, base_offset: int, following: int) -> None:
        self._file = file
        self._base_offset = base_offset
        self._following = following
        self._offset_limit = min(following, base_offset + MAX_RELATIVE_OFFSET + 1)
        self.size_bytes = file.size()

    # ---- what a valid batch is

    def check(self, span: BatchSpan, next_offset: int) -> RecordBatch | LegacyBatch:
        """Return a batch that is valid and may follow the records below `next_offset`, or raise `KafkaError`."""
        self._check_frame(span, next_offset)
        if span.base_offset > next_offset and self._is_displaced(span, next_offset):
            raise _wrong_base_offset(span, next_offset)
        return self.check_content(span)

    def check_content(self, span: BatchSpan) -> RecordBatch | LegacyBatch:
        """The part of `check` that Kafka makes too: the checksum, and that an index can hold the offsets."""
        if not is_relative_offset(span.last_offset, self._base_offset):
            raise InvalidRecord(f"offset {span.last_offset} is outside the range of segment {self._base_offset}")
        if span.magic >= CURRENT_MAGIC and span.size_bytes < HEADER_BYTES:
            raise CorruptMessage(f"the batch at position {span.position} is too short: {span.size_bytes} bytes")
        data = self._file.pread(span.size_bytes, span.position)
        batch = RecordBatch(data) if span.magic >= CURRENT_MAGIC else LegacyBatch(data)
        if not batch.is_crc_valid():
            raise CorruptMessage(f"the batch at position {span.position} fails its checksum")
        return batch

    def _check_frame(self, span: BatchSpan, next_offset: int) -> None:
        """Check the magic and the base offset, which the checksum does not cover."""
        if not 0 <= span.magic <= CURRENT_MAGIC:
            raise InvalidRecord(f"the batch at position {span.position} has unknown magic {span.magic}")
        if span.last_offset >= self._following:
            raise InvalidRecord(f"the batch at position {span.position} overlaps segment {self._following}")
        if not next_offset <= span.base_offset < self._offset_limit:
            raise _wrong_base_offset(span, next_offset)

    def _is_displaced(self, span: BatchSpan, next_offset: int) -> bool:
        """Tell a corrupt base offset from a gap that compaction left: the next batch continues the true one."""
        true_end_offset = next_offset + (span.last_offset + 1 - span.base_offset)
        with suppress(KafkaError):
            after = next(walk_batches(self._file, span.position + span.size_bytes, self.size_bytes), None)
            if after is not None and after.base_offset == true_end_offset:
                self._check_frame(after, next_offset)
                self.check_content(after)
                return True
        return False

    # ---- finding valid batches

    def intact_from(self, position: int, next_offset: int) -> Iterator[Intact]:
        """Yield the batches from a position on, up to the first that fails `check`."""
        with suppress(KafkaError):
            for span in walk_batches(self._file, position, self.size_bytes):
                batch = self.check(span, next_offset)
                yield Intact(span.position, span.position + span.size_bytes, span.base_offset, batch)
                next_offset = span.last_offset + 1

    def intact_at(self, position: int, next_offset: int) -> Intact | None:
        return next(self.intact_from(position, next_offset), None)

    def pieces(self, position: int = 0) -> Iterator[Intact | Invalid]:
        """Divide the file into intact batches with increasing offsets, and the ranges between them."""
        next_offset = self._base_offset
        while position < self.size_bytes:
            for found in self.intact_from(position, next_offset):
                position, next_offset = found.end, found.next_offset
                yield found
            if position < self.size_bytes:
                invalid = self.invalid_at(position, next_offset)
                position = invalid.end
                yield invalid

    def search(self, position: int, next_offset: int) -> int:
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

    # ---- describing invalid bytes

    def invalid_at(self, position: int, next_offset: int) -> Invalid:
        """Measure and classify the invalid bytes that begin at a batch boundary."""
        if self.size_bytes - position < _FRAME.size:
            return Invalid(position, self.size_bytes, next_offset, Defect.INCOMPLETE)
        end = self.search(position + 1, next_offset)
        if self._has_valid_checksum(position, end):
            return Invalid(position, end, next_offset, Defect.FRAME)
        base_offset, frame_end, _ = self._frame_at(position)
        if not next_offset <= base_offset < self._offset_limit or frame_end < position + MIN_LENGTH:
            return Invalid(position, end, next_offset, Defect.NOISE)
        if frame_end > self.size_bytes:
            return Invalid(position, end, next_offset, Defect.INCOMPLETE if end == self.size_bytes else Defect.NOISE)
        if end < frame_end and (frame_end == self.size_bytes or self.intact_at(frame_end, next_offset)):
            end = frame_end  # the search found a record's value that is itself a batch
        return Invalid(position, end, next_offset, Defect.CHECKSUM)

    def has_hole(self, invalid: Invalid) -> bool:
        """True if part of the range may never have reached the disk. Such sectors are missing or read as zeros."""
        if invalid.defect is Defect.INCOMPLETE:
            return True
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

    def _has_valid_checksum(self, position: int, end: int) -> bool:
        if not HEADER_BYTES <= end - position <= _MAX_UNFRAMED_BYTES:
            return False
        return RecordBatch(self._file.pread(end - position, position)).is_crc_valid()


def _wrong_base_offset(span: BatchSpan, next_offset: int) -> InvalidRecord:
    return InvalidRecord(
        f"the batch at position {span.position} has base offset {span.base_offset} (expected {next_offset})"
    )
