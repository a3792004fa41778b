"""Loads into the page cache, on a thread, what a read would otherwise wait for on the event loop.

That is a segment's indexes, batch headers, and the records of a small read. A large read returns a span, which is
loaded when it is sent.
"""

from collections.abc import Callable
from contextlib import closing
from functools import partial

from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.segment import SPAN_FROM_BYTES, Segment

type _Range = tuple[str, int, int]
"""A path, a position and a size."""


def find_cold_read(filesystem: FileSystem, log: PartitionLog, offset: int) -> Callable[[], None] | None:
    """Return work for a thread if reading at `offset` could wait for the disk. Call again after that work.

    Both raise `OSError`. This also raises `KafkaStorageError` if the indexes cannot be rebuilt.
    """
    segment = log.segment_at(offset)
    if not segment.has_indexes:
        ranges = _index_ranges(filesystem, segment)
        if not all(_is_resident(filesystem, *one) for one in ranges):
            return partial(_load, filesystem, ranges)
        log.open_indexes(segment)  # only they can tell where the records are
    position, _ = segment.offset_index.range_at_or_above(offset, segment.size_bytes)
    start, end = max(position - SPAN_FROM_BYTES, 0), min(position + SPAN_FROM_BYTES, segment.size_bytes)
    if start >= end or segment.file.get().is_resident(start, end - start):
        return None
    return partial(_load, filesystem, [(segment.file.path, start, end - start)])


def _index_ranges(filesystem: FileSystem, segment: Segment) -> list[_Range]:
    """Return the index files, and both ends of the segment, against which they are validated."""
    ranges = [(path, 0, filesystem.size(path)) for path in (segment.offset_index.path, segment.time_index.path)]
    end_bytes = min(SPAN_FROM_BYTES, segment.size_bytes)
    ranges += [(segment.file.path, position, end_bytes) for position in (0, segment.size_bytes - end_bytes)]
    return [one for one in ranges if one[2]]


def _is_resident(filesystem: FileSystem, path: str, position: int, size_bytes: int) -> bool:
    with closing(filesystem.open(path)) as file:
        return file.is_resident(position, size_bytes)


def _load(filesystem: FileSystem, ranges: list[_Range]) -> None:
    for path, position, size_bytes in ranges:
        with closing(filesystem.open(path)) as file:
            file.pread(size_bytes, position)
