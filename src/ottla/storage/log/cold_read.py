"""Loads into the page cache, on a thread, what a read would otherwise wait for on the event loop.

That is a segment's indexes, batch headers, and the records of a small read. A large read returns a span, which is
loaded when it is sent.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from functools import partial

from ottla.storage.fs.files import FileSystem
from ottla.storage.log.segment import SPAN_FROM_BYTES, Segment


def find_cold_read(filesystem: FileSystem, segment: Segment, offset: int) -> Callable[[], None] | None:
    """Return work for a thread if reading at `offset` could wait for the disk. Both raise `OSError`."""
    if not segment.has_indexes:
        indexes = [segment.offset_index.path, segment.time_index.path]
        return partial(_load_indexes, filesystem, indexes, segment.file.path, segment.size_bytes)
    position, _ = segment.offset_index.range_at_or_above(offset, segment.size_bytes)
    start, end = max(position - SPAN_FROM_BYTES, 0), min(position + SPAN_FROM_BYTES, segment.size_bytes)
    if start >= end or segment.file.get().is_resident(start, end - start):
        return None
    return partial(_load, filesystem, segment.file.path, start, end - start)


def _load_indexes(filesystem: FileSystem, indexes: list[str], path: str, size_bytes: int) -> None:
    for index in indexes:
        filesystem.read(index)
    for position in (0, max(size_bytes - SPAN_FROM_BYTES, 0)):  # they are validated against both ends of the segment
        _load(filesystem, path, position, SPAN_FROM_BYTES)


def _load(filesystem: FileSystem, path: str, position: int, size_bytes: int) -> None:
    with closing(filesystem.open(path)) as file:
        file.pread(size_bytes, position)
