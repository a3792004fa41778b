"""A *mend* says which byte ranges of a file come from the backup. This module computes, shows and writes mends."""

from collections.abc import Iterable, Sequence
from contextlib import closing
from posixpath import dirname
from typing import Final, NamedTuple

from ottla.common.clock import SystemClock
from ottla.server.storage.fs.file_names import TEMPORARY_SUFFIX
from ottla.server.storage.fs.files import File, FileSystem
from ottla.server.storage.fs.read_only import OverlayFile, OverlayFileSystem
from ottla.server.storage.log.corruption import copy_range

_COMPARED_BYTES: Final = 1 << 20

type Ranges = list[range]
"""Byte ranges of a file, in order. No two of them touch."""


class Unusable(Exception):
    """The backup cannot mend a file. The message says why."""


class Mend(NamedTuple):
    path: str
    source: str
    """The backup's file."""
    ranges: Ranges
    content: str
    """What the ranges hold, such as "offsets 100 to 199"."""


def join(ranges: Iterable[range]) -> Ranges:
    """Merge the ranges that touch. They must be ordered by their start."""
    joined: Ranges = []
    for one in filter(None, ranges):
        if joined and one.start <= joined[-1].stop:
            joined[-1] = range(joined[-1].start, max(joined[-1].stop, one.stop))
        else:
            joined.append(one)
    return joined


def intersect(first: Sequence[range], second: Sequence[range]) -> Ranges:
    return join(range(max(one.start, other.start), min(one.stop, other.stop)) for one in first for other in second)


def complement(ranges: Sequence[range], size_bytes: int) -> Ranges:
    """Return what the ranges leave of a file of this size."""
    starts, stops = [0, *(one.stop for one in ranges)], [*(one.start for one in ranges), size_bytes]
    return intersect(join(map(range, starts, stops, strict=True)), [range(size_bytes)])


def require_equal(files: FileSystem, path: str, backup_files: FileSystem, source: str, ranges: Ranges) -> None:
    """Raise `Unusable` unless both files have the same bytes in these ranges, or `OSError`."""
    for one in ranges:
        with closing(files.open(path)) as ours, closing(backup_files.open(source)) as theirs:
            for position in one[::_COMPARED_BYTES]:
                size_bytes = min(_COMPARED_BYTES, one.stop - position)
                if ours.pread(size_bytes, position) != theirs.pread(size_bytes, position):
                    raise Unusable(
                        "the backup's file differs where both are intact, so compaction, a repair or a restore has "
                        "changed it; try a later backup"
                    )


class Preview(OverlayFileSystem):
    """The files as they would be after some mends. Unlike a write to an overlay, a mend takes no memory."""

    def __init__(self, files: FileSystem, backup_files: FileSystem) -> None:
        super().__init__(files, SystemClock())
        self._backup_files = backup_files
        self._mends: dict[str, Mend] = {}

    def add(self, mend: Mend) -> None:
        if not self.exists(mend.path):
            self.write(mend.path, b"")
        self._mends[mend.path] = mend

    def open(self, path: str, *, create: bool = False) -> OverlayFile:
        file, mend = super().open(path, create=create), self._mends.get(path)
        return file if mend is None else _MendedFile(file, self._backup_files.open(mend.source), mend.ranges)

    def size(self, path: str) -> int:
        return max(super().size(path), self._mends[path].ranges[-1].stop if path in self._mends else 0)

    def read(self, path: str) -> bytes:
        with closing(self.open(path)) as file:
            return file.pread(file.size(), 0)


class _MendedFile(OverlayFile):
    """Can only be read."""

    def __init__(self, ours: File, theirs: File, ranges: Ranges) -> None:
        self._ours, self._theirs, self._ranges = ours, theirs, ranges

    def size(self) -> int:
        return max(self._ours.size(), self._ranges[-1].stop)

    def pread(self, size_bytes: int, position: int) -> bytes:
        data = bytearray(self._ours.pread(size_bytes, position))
        for one in intersect(self._ranges, [range(position, position + size_bytes)]):
            assert one.start - position <= len(data), "a mend leaves no hole"
            data[one.start - position : one.stop - position] = self._theirs.pread(len(one), one.start)
        return bytes(data)

    def close(self) -> None:
        with closing(self._theirs):
            self._ours.close()


def write_mend(files: FileSystem, backup_files: FileSystem, mend: Mend) -> None:
    """Durably replace a file with a mended copy. Raises `OSError`."""
    preview, temporary = Preview(files, backup_files), mend.path + TEMPORARY_SUFFIX
    files.remove(temporary)
    preview.add(mend)
    try:
        with closing(preview.open(mend.path)) as mended, closing(files.open(temporary, create=True)) as copy:
            copy_range(mended, copy, 0, mended.size())
            copy.sync()
        files.rename(temporary, mend.path)
    finally:
        files.remove(temporary)
    files.sync_directory(dirname(mend.path))
