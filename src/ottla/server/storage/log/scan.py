"""Defines a valid batch, and finds the valid ones in a segment that may be corrupt anywhere.

Recovery, the scrubber and the repair tools all use this module, so that they agree. It only reads and describes. Its
callers decide what to do; for example, `crash.py` decides whether recovery may truncate.

## Why a checksum is not enough

A segment is a row of batches with nothing between them. Each batch begins with a *frame*:

    base offset (8 bytes) | length (4) | leader epoch (4) | magic (1) | checksum (4) | attributes, records, ...
    <-------------------------- the frame -------------------------->                  <---- checksummed ----->

The checksum does not cover the frame. If a bit flips in a base offset, the batch still passes its checksum, and its
records would be served under the wrong offsets. So `check` also compares the base offset with the neighbouring
batches. A batch that passes all of `check` is *intact*.

Some damage to a frame does not show in the segment alone: a wrong leader epoch, and a base offset that is too high but
passes for a gap of compaction (see `_is_displaced`). Only `ottla storage verify` compares those with other files.

(A message of the old formats, with magic 0 or 1, has its offset, length and magic in the same places.)

## Getting past invalid bytes

Only a batch's length says where the next batch begins, and in an invalid batch that length may be wrong too. Kafka
therefore drops everything after the first invalid batch, and fetches it again from a replica. A single broker has no
replica, so it must find out whether intact batches follow. Suppose that a segment has the batches A, B and C, and that
B is damaged:

1. `intact_from` follows the lengths. It yields A, and stops at B.
2. `search` tries every byte after the start of B, until an intact batch with a later offset begins there. That is C.
3. `invalid_at` describes the bytes from B up to C as an `Invalid`, whose `Defect` says what they look like.
4. `pieces`, which drives these steps, goes on from C.

A record's value can itself be a batch, as in a topic that archives segments. The search may then find that value inside
B, and take it for the next batch. `invalid_at` corrects this if B's length proves to be right. If B's frame is damaged
too, nothing tells the value from a real batch, provided that its offsets fit.

## A crash, or corruption?

Recovery may truncate what a crash has left unfinished, since those records had not been synced. It must not truncate
records that were synced and damaged later. Two facts from this module help it to tell which it has found:

* `Invalid.is_complete_batch`. A killed process leaves the beginning of a batch, never a whole one with wrong bytes.
* `has_hole`. After a power cut, a batch can have its full length although some sectors never reached the disk. But such
  sectors read as zeros, so a whole batch that fails its checksum without having zeros was damaged in another way.
"""

import re
import struct
from collections.abc import Iterator
from contextlib import closing, suppress
from enum import Enum
from typing import Final, NamedTuple

from ottla.common.records.batch import HEADER_BYTES, KNOWN_ATTRIBUTE_BITS, LOG_OVERHEAD_BYTES, MIN_LENGTH, RecordBatch
from ottla.common.records.legacy import LegacyBatch
from ottla.errors import CorruptMessage, InvalidRecord, KafkaError
from ottla.server.storage.fs.file_names import LOG_SUFFIX
from ottla.server.storage.fs.files import File, FileSystem
from ottla.server.storage.log.index import MAX_RELATIVE_OFFSET, is_relative_offset
from ottla.server.storage.log.segment import CURRENT_MAGIC, BatchSpan, format_offset, walk_batches

NO_FOLLOWING: Final = 2**63 - 1
"""Stands for the base offset of the following segment, if there is none or it need not be checked."""

_FRAME: Final = struct.Struct(">qi4xb")
"""Base offset, length and magic, which all formats share and the checksum of a batch does not cover."""
_POSSIBLE_FRAME: Final = rb"(?s)\0(?=.{7}(?!\0{4})[\0-\x7f].{7}[\0-\x02])"
"""Matches where a frame could begin: an offset below 2**56, a positive length, any 4 bytes, and a magic of 0 to 2.

It consumes only the first byte, so that a false match does not hide a real frame that overlaps it.
"""
_SEARCH_BYTES: Final = 256 * 1024
_MAX_UNFRAMED_BYTES: Final = 128 * 1024 * 1024
"""The most invalid bytes that are read into memory to see whether they are one batch with a damaged frame."""
_COUNTS: Final = struct.Struct(">21xHi30xi")
"""A batch's attributes, last offset delta and record count."""
_LEGACY_KEY_AT: Final = (18, 26)
"""Where the length of the key stands in a message with magic 0, and in one with magic 1."""
_LENGTH_BYTES: Final = 4
_SECTOR_BYTES: Final = 512
_HOLE: Final = bytes(32)
"""This many zeros in a row count as a hole.

No ordinary header has so many, or every corrupt batch would seem to have a hole. And the smallest write is longer,
so even the loss of one small batch is noticed.
"""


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
    """The file ends in the middle of a batch, as after an interrupted write."""
    CHECKSUM = "the batch fails its checksum"
    """The frame is plausible and the batch has its full length, but its content is wrong."""
    FRAME = "the batch has an invalid offset, length or magic"
    """The content passes its checksum, so only the frame is damaged."""
    NOISE = "invalid batch header"
    """The bytes do not begin with a plausible frame. They may be zeros, for example."""
    MISSING = "records are missing"
    """The segment ends too early, without any invalid byte. The scanner cannot see that; `tools/gaps.py` can."""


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
    """Scans one open segment. `following` is the base offset of the next segment. All methods raise `OSError`.

    Many methods take `next_offset`, which is the offset after the last intact batch so far. The next batch may begin
    at a higher offset, because compaction leaves gaps, but never at a lower one.
    """

    def __init__(self, file: File, base_offset: int, following: int) -> None:
        self._file = file
        self._base_offset = base_offset
        self._following = following
        self._offset_limit = min(following, base_offset + MAX_RELATIVE_OFFSET + 1)  # no batch begins here or later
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
        """Return whether a gap before this batch is due to a corrupt base offset, and not to compaction.

        Suppose that offset 10 is next, and a batch of five records claims to begin at 74. If compaction has removed
        10 to 73, the batch after it begins at 79 or later. But if a bit has flipped, the batch after it begins at 15.
        Without this check, the damaged batch would pass, and the sound ones from 15 to 78 would count as invalid.

        Without that evidence the gap is accepted: in the last batch of a segment, or if compaction has left a real gap
        next to the damaged batch.
        """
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
            window = self._file.pread(_SEARCH_BYTES + _FRAME.size, start)  # with a frame that crosses its end
            if window.count(0) == len(window):  # Kafka preallocates segments with zeros
                continue
            for match in re.finditer(_POSSIBLE_FRAME, window):
                is_in_range = next_offset <= _FRAME.unpack_from(window, match.start())[0] < self._offset_limit
                candidate = start + match.start()
                if is_in_range and self._is_consistent(candidate) and self.intact_at(candidate, next_offset):
                    return candidate
        return self.size_bytes

    def _is_consistent(self, position: int) -> bool:
        """Return whether the header at a position agrees with itself, which takes only a few bytes to check.

        Binary values are full of bytes that look like a frame, and each may claim a length of many megabytes. If the
        search read that much to test each one's checksum, it would read the same bytes again and again.
        """
        _, end, magic = self._frame_at(position)
        if magic == CURRENT_MAGIC:
            header = self._file.pread(HEADER_BYTES, position).ljust(HEADER_BYTES, b"\xff")
            attributes, last_offset_delta, count = _COUNTS.unpack(header)
            return bool(attributes <= KNOWN_ATTRIBUTE_BITS and 0 <= count <= last_offset_delta + 1)
        # An old message consists of a key and a value, each after its length. Together they must fill the message.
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

        # The frame cannot be trusted yet, so the invalid bytes are taken to end at the next intact batch.
        end = self.search(position + 1, next_offset)
        if self._has_valid_checksum(position, end):
            return Invalid(position, end, next_offset, Defect.FRAME)

        base_offset, frame_end, _ = self._frame_at(position)
        if not next_offset <= base_offset < self._offset_limit or frame_end < position + MIN_LENGTH:
            return Invalid(position, end, next_offset, Defect.NOISE)
        if frame_end > self.size_bytes:
            # An interrupted write is the last thing in its file. If an intact batch follows, the length is wrong.
            return Invalid(position, end, next_offset, Defect.INCOMPLETE if end == self.size_bytes else Defect.NOISE)
        if end < frame_end and (frame_end == self.size_bytes or self.intact_at(frame_end, next_offset)):
            # The length leads exactly to the end of the file or to an intact batch, so it is right. What the search has
            # found before that is a record's value which is itself a batch.
            end = frame_end
        return Invalid(position, end, next_offset, Defect.CHECKSUM)

    def has_hole(self, invalid: Invalid) -> bool:
        """True if part of the range may never have reached the disk. Such sectors are missing or read as zeros.

        A record may contain zeros of its own, so True means only that a power cut *can* explain the range.
        """
        if invalid.defect is Defect.INCOMPLETE:
            return True
        # The range may have only a few bytes in its first and its last sector. If such a sector is lost, there can be
        # fewer zeros than `_HOLE`. So those two sectors are looked at by themselves.
        first = self._file.pread(_SECTOR_BYTES - invalid.position % _SECTOR_BYTES, invalid.position)
        last = self._file.pread(_SECTOR_BYTES, (invalid.end - 1) // _SECTOR_BYTES * _SECTOR_BYTES)
        # A batch begins with its base offset, whose leading bytes are zeros anyway. Those zeros are no sign of a loss.
        should_be_zeros = invalid.first_offset.to_bytes(8, "big").startswith(first)
        is_first_lost = not any(first) and not should_be_zeros
        is_last_lost = not any(last)
        windows = (  # they overlap, so that a hole across two of them is found
            self._file.pread(min(_SEARCH_BYTES, invalid.end - start) + len(_HOLE), start)
            for start in range(invalid.position, invalid.end, _SEARCH_BYTES)
        )
        return is_first_lost or is_last_lost or any(_HOLE in window for window in windows)

    def _frame_at(self, position: int) -> tuple[int, int, int]:
        """Return the base offset, end position and magic that a header claims."""
        base_offset, length, magic = _FRAME.unpack(self._file.pread(_FRAME.size, position).ljust(_FRAME.size, b"\0"))
        return base_offset, position + LOG_OVERHEAD_BYTES + length, magic

    def _has_valid_checksum(self, position: int, end: int) -> bool:
        """Return whether these bytes pass as the content of one batch, whatever their frame says."""
        if not HEADER_BYTES <= end - position <= _MAX_UNFRAMED_BYTES:
            return False
        return RecordBatch(self._file.pread(end - position, position)).is_crc_valid()


def _wrong_base_offset(span: BatchSpan, next_offset: int) -> InvalidRecord:
    return InvalidRecord(
        f"the batch at position {span.position} has base offset {span.base_offset} (expected {next_offset})"
    )
