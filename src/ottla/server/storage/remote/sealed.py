"""A sealed segment: Kafka's `.log`, `.index` and `.timeindex` files, concatenated into one immutable object."""

import os
from pathlib import Path
from typing import NamedTuple

from ottla.common.config.log_config import LogConfig
from ottla.model import NO_TIMESTAMP_MS
from ottla.server.storage.fs.file_names import LOG_SUFFIX, OFFSET_INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.segment import Segment, format_offset


class SealedSegment(NamedTuple):
    """`aborted` is the `.txnindex` file. Storage does not interpret `object_key` and `checksums`."""

    base_offset: int
    end_offset: int
    object_key: str
    log_bytes: int
    index_bytes: int
    time_index_bytes: int
    first_timestamp_ms: int
    max_timestamp_ms: int
    modified_ms: int
    aborted: bytes
    checksums: bytes

    @property
    def object_bytes(self) -> int:
        return self.log_bytes + self.index_bytes + self.time_index_bytes

    def files(self) -> dict[str, tuple[int, int]]:
        """Return the position and size of each file in the object, by suffix."""
        return {
            LOG_SUFFIX: (0, self.log_bytes),
            OFFSET_INDEX_SUFFIX: (self.log_bytes, self.index_bytes),
            TIME_INDEX_SUFFIX: (self.log_bytes + self.index_bytes, self.time_index_bytes),
        }

    def create_files(self, directory: str) -> None:
        """Create the files that `append_to_files` fills. Raises `OSError`."""
        stem = segment_stem(directory, self.base_offset)
        os.makedirs(directory, exist_ok=True)
        for suffix in self.files():
            Path(stem + suffix).write_bytes(b"")
        if self.aborted:
            Path(stem + TXN_INDEX_SUFFIX).write_bytes(self.aborted)

    def append_to_files(self, directory: str, position: int, data: memoryview) -> None:
        """Write the next part of the object, unsynced. Raises `OSError`."""
        for suffix, (file_position, size_bytes) in self.files().items():
            start = file_position - position
            if part := data[max(start, 0) : max(start + size_bytes, 0)]:
                with open(segment_stem(directory, self.base_offset) + suffix, "ab") as file:
                    file.write(part)

    def matches_txn_index(self, filesystem: FileSystem, stem: str) -> bool:
        """Raises `OSError`."""
        return not self.aborted or filesystem.read(stem + TXN_INDEX_SUFFIX) == self.aborted


def describe_segment(
    segment: Segment, filesystem: FileSystem, modified_ms: int
) -> tuple[SealedSegment, dict[str, int]]:
    """Prepare an inactive segment, whose indexes are on disk, for sealing. Raises `OSError`.

    Returns:
        The sealed segment without its key and checksums, and the size of each of its files by path.
    """
    segment.load_timestamps()
    first = next(segment.batches_from(0), None)
    files = {segment.file.path: segment.size_bytes}
    files |= {index.path: filesystem.size(index.path) for index in (segment.offset_index, segment.time_index)}
    log_bytes, index_bytes, time_index_bytes = files.values()
    sealed = SealedSegment(
        base_offset=segment.base_offset,
        end_offset=segment.next_offset,
        object_key="",
        log_bytes=log_bytes,
        index_bytes=index_bytes,
        time_index_bytes=time_index_bytes,
        first_timestamp_ms=NO_TIMESTAMP_MS if first is None else first.max_timestamp_ms,
        max_timestamp_ms=segment.max_timestamp_ms,
        modified_ms=modified_ms,
        aborted=segment.txn_index.encode_from(0),
        checksums=b"",
    )
    return sealed, files


def open_downloaded(context: LogContext, sealed: SealedSegment, directory: str, config: LogConfig) -> Segment:
    segment = Segment(context.filesystem, context.open_files, directory, sealed.base_offset, config)
    segment.attach(sealed.log_bytes)
    segment.next_offset = sealed.end_offset
    segment.txn_index.load()
    return segment


def segment_stem(directory: str, base_offset: int) -> str:
    """Return the path of a segment's files without their suffixes."""
    return f"{directory}/{format_offset(base_offset)}"


def log_path(directory: str, base_offset: int) -> str:
    return segment_stem(directory, base_offset) + LOG_SUFFIX
