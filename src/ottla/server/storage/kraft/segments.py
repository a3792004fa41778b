"""Read-only access to the metadata log's segments before the log is opened.

Opening a log repairs it. A startup that fails because of the metadata must change nothing, so the metadata is validated
and loaded from here first.
"""

from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from typing import Final, NamedTuple

from ottla.common.records.batch import HEADER_BYTES, RecordBatch, next_batch_size, size_from_front
from ottla.errors import KafkaError, KafkaStorageError
from ottla.server.storage.fs.file_names import LOG_SUFFIX, OFFSET_INDEX_SUFFIX, file_offsets
from ottla.server.storage.fs.files import File, FileSystem
from ottla.server.storage.kraft.snapshots import check_batches
from ottla.server.storage.log.index import CorruptIndex, OffsetIndex
from ottla.server.storage.log.scan import NO_FOLLOWING, Intact, SegmentScanner
from ottla.server.storage.log.segment import format_offset, walk_batches

_READ_BYTES: Final = 1 << 20
_MAX_INDEX_BYTES: Final = 2**31 - 1


class Corruption(NamedTuple):
    """The first invalid byte of a log: `position` in the segment at `base_offset`.

    `is_inside` means that valid batches or segments follow, so it is not a torn tail.
    """

    base_offset: int
    position: int
    is_inside: bool


class ValidPrefix(NamedTuple):
    """The valid prefix of a log: its end offset (0 if empty) and the corruption that ends it, if any."""

    end_offset: int
    corruption: Corruption | None


class MetadataSegments:
    """The segments in one directory, which need not exist."""

    __slots__ = ("_filesystem", "_path")

    def __init__(self, filesystem: FileSystem, path: str) -> None:
        self._filesystem = filesystem
        self._path = path

    @property
    def size_bytes(self) -> int:
        return sum(self._filesystem.size(self.path(base_offset)) for base_offset in self.base_offsets())

    def base_offsets(self) -> list[int]:
        names = self._filesystem.list(self._path) if self._filesystem.exists(self._path) else []
        return file_offsets(names, LOG_SUFFIX)

    def find_valid_prefix(self, snapshot_offset: int = 0) -> ValidPrefix:
        """Find the first batch that is invalid, or missing although no snapshot covers it. Raises `OSError`."""
        end_offset = 0
        base_offsets = self.base_offsets()
        for base_offset, following in zip(base_offsets, [*base_offsets[1:], 0], strict=False):
            with closing(self._filesystem.open(self.path(base_offset))) as file:
                scanner = SegmentScanner(file, base_offset, NO_FOLLOWING)
                batches = scanner.intact_from(0, base_offset)
                position, reached = _consecutive_prefix(batches, max(base_offset, snapshot_offset))
                end_offset = max(end_offset, reached)
                if position != scanner.size_bytes or following > max(base_offset, end_offset, snapshot_offset):
                    is_last = base_offset == base_offsets[-1]
                    is_inside = not is_last or scanner.search(position + 1, base_offset) < scanner.size_bytes
                    return ValidPrefix(end_offset, Corruption(base_offset, position, is_inside))
        return ValidPrefix(end_offset, None)

    def read(self, offset: int, corruption: Corruption | None) -> Iterator[list[RecordBatch]]:
        """Yield lists of batches from the one containing `offset`, up to a known corruption or the end.

        A torn tail ends the last segment. Raises `KafkaStorageError` for a gap or other corruption, `OSError`.
        """
        base_offsets = self.base_offsets()
        end_offset = offset
        for base_offset, following in pairwise([*base_offsets, None]):
            assert base_offset is not None
            end = corruption.position if corruption is not None and corruption.base_offset == base_offset else None
            if following is not None and following <= offset and end is None:
                continue
            if base_offset > end_offset:
                raise KafkaStorageError(self._describe_gap(end_offset, base_offset))
            for batches in self._read_segment(base_offset, offset, end, is_newest=following is None):
                wanted = [batch for batch in batches if end_offset > offset or batch.next_offset > offset]
                for batch in wanted:
                    if not continues(batch.base_offset, end_offset, offset):
                        path = self.path(base_offset)
                        raise KafkaStorageError(f"{path} has offset {batch.base_offset} (expected {end_offset})")
                    end_offset = batch.next_offset
                if wanted:
                    yield wanted
            if end is not None:
                return

    def describe(self, corruption: Corruption, end_offset: int) -> str:
        """Say what ends the valid prefix at `end_offset`. Raises `OSError`."""
        path = self.path(corruption.base_offset)
        if corruption.position < self._filesystem.size(path):
            return f"{path} is corrupt at byte {corruption.position}"
        following = next(one for one in self.base_offsets() if one > corruption.base_offset)
        return self._describe_gap(end_offset, following)

    def _describe_gap(self, start: int, end: int) -> str:
        return f"{self._path} lacks {describe_offsets(range(start, end))}"

    def _read_segment(
        self, base_offset: int, offset: int, end: int | None, *, is_newest: bool
    ) -> Iterator[list[RecordBatch]]:
        path = self.path(base_offset)
        file = self._filesystem.open(path)
        try:
            size_bytes = file.size() if end is None else end
            position = self._find_position(file, base_offset, offset)
            while position < size_bytes:
                where = f"{path}, from byte {position},"
                data = _read_whole_batches(file, position, size_bytes - position, where)
                if not data:
                    if is_newest:
                        return
                    raise KafkaStorageError(f"{path} ends within a batch")
                yield check_batches(data, where)
                position += len(data)
        finally:
            file.close()

    def _find_position(self, file: File, base_offset: int, offset: int) -> int:
        """Return the position from which to scan for an offset; 0 if the index is unusable."""
        if offset <= base_offset:  # for example without a snapshot
            return 0
        path = f"{self._path}/{format_offset(base_offset)}{OFFSET_INDEX_SUFFIX}"
        index = OffsetIndex(self._filesystem, path, base_offset, _MAX_INDEX_BYTES)
        try:
            index.load()
            index.check_order(file.size())
            entry = index.lookup(offset)
            first = next(walk_batches(file, entry.position, file.size()), None)
        except CorruptIndex, FileNotFoundError, KafkaStorageError:
            return 0
        return entry.position if first is not None and first.last_offset == entry.offset else 0

    def path(self, base_offset: int) -> str:
        return f"{self._path}/{format_offset(base_offset)}{LOG_SUFFIX}"


def continues(base_offset: int, end_offset: int, snapshot_offset: int) -> bool:
    """True if a batch may follow the records below `end_offset`. Only a snapshot excuses a gap.

    Some tools omit offset 0, which is a leader change and holds no metadata.
    """
    is_first = end_offset == 0 and base_offset == 1
    return base_offset == end_offset or max(base_offset, end_offset) <= snapshot_offset or is_first


def describe_offsets(offsets: range) -> str:
    return f"offset {offsets[0]}" if len(offsets) == 1 else f"offsets {offsets[0]} to {offsets[-1]}"


def _read_whole_batches(file: File, position: int, size_bytes: int, where: str) -> bytes:
    """Read about 1 MiB of complete batches, at least one. Returns no bytes if the first is torn."""
    data = file.pread(min(_READ_BYTES, size_bytes), position)
    try:
        first = int(size_from_front(data[:HEADER_BYTES], size_bytes))
        if first > len(data):
            data = file.pread(first, position)
        view, end = memoryview(data), 0
        while (size := int(next_batch_size(view, end))) > 0:
            end += size
    except KafkaError as error:
        raise KafkaStorageError(f"{where} is corrupt: {error}") from error
    return data[:end]


def _consecutive_prefix(batches: Iterator[Intact], first_needed: int) -> tuple[int, int]:
    """Return the position and offset at which a segment's valid batches end or skip offsets; 0 if it has none."""
    position = end_offset = 0
    for found in batches:
        if not isinstance(found.batch, RecordBatch) or not continues(found.base_offset, end_offset, first_needed):
            break
        position, end_offset = found.end, found.next_offset
    return position, end_offset
