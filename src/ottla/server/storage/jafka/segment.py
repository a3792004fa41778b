"""A Jafka segment: a file of raw messages, named after the position of its first byte."""

from collections.abc import Callable, Iterator
from typing import Final

from ottla.common.records.jafka import SIZE_BYTES, entry_size
from ottla.common.records.jafka_reading import Walked
from ottla.server.storage.fs.file_cache import SegmentFile
from ottla.server.storage.fs.file_names import JAFKA_SUFFIX, OFFSET_DIGITS, file_offsets
from ottla.server.storage.fs.files import File, FileSystem

READ_BYTES: Final = 32 * 1024


class JafkaSegment:
    """One file of messages. `start` and `end` are positions in the partition."""

    __slots__ = ("file", "path", "size", "start")

    def __init__(self, path: str, file: SegmentFile, start: int, size: int) -> None:
        self.path = path
        self.file = file
        self.start = start
        self.size = size

    @property
    def end(self) -> int:
        return self.start + self.size


def find_starts(filesystem: FileSystem, directory: str) -> list[int]:
    """Return where the segments in a directory begin, in order. Raises `OSError`."""
    return file_offsets(filesystem.list(directory), JAFKA_SUFFIX)


def segment_path(directory: str, start: int) -> str:
    return f"{directory}/{start:0{OFFSET_DIGITS}d}{JAFKA_SUFFIX}"


def walk_file(
    open_file: Callable[[], File], position: int, limit: int, step: Callable[[bytes], Walked]
) -> Iterator[Walked]:
    """Scan a file's messages in chunks from `position`, yielding each step's result and end position.

    `open_file` is called for each read. The scan ends when a step finishes, at `limit`, or before an incomplete
    message. Exceptions from `step` propagate.
    """
    size = READ_BYTES
    while position < limit:
        data = open_file().pread(min(size, limit - position), position)
        walked = step(data)
        position += walked.end
        size = READ_BYTES
        if walked.end or walked.is_over:
            yield walked._replace(end=position)
            if walked.is_over:
                return
        else:  # the message exceeds the chunk or is incomplete
            size = entry_size(data) if len(data) >= SIZE_BYTES else 0
            if not len(data) < size <= limit - position:
                return
