"""Reads of sealed segments through a function that returns parts of their objects."""

import os
from collections.abc import Callable, Iterable

from ottla.common.config.log_config import LogConfig
from ottla.server.storage.fs.file_cache import OpenFiles
from ottla.server.storage.fs.files import LocalFile, LocalFileSystem
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.segment import Segment, SegmentSlice
from ottla.server.storage.log.timestamp_search import find_max_timestamp, find_timestamp
from ottla.server.storage.log.txn_index import collect_aborted, decode_aborted
from ottla.server.storage.remote.sealed import SealedSegment
from ottla.server.storage_interface import AbortedTransaction, ReadLimit, TimestampOffset

type ReadObject = Callable[[SealedSegment, int, int], bytes]
"""Takes a position and a size."""


class RemoteSegment:
    """Holds the indexes in memory. Exceptions of `read_object` pass through, and the call can then be repeated."""

    def __init__(self, sealed: SealedSegment, read_object: ReadObject) -> None:
        files = _RemoteFiles(sealed, read_object)
        segment = Segment(files, OpenFiles(files, 1), sealed.object_key, sealed.base_offset, LogConfig())
        segment.offset_index.load()
        segment.time_index.load()
        segment.size_bytes, segment.next_offset = sealed.log_bytes, sealed.end_offset
        segment.max_timestamp_ms, segment.offset_of_max_timestamp = segment.time_index.last_entry
        self._segment = segment

    def locate(self, offset: int, limit: ReadLimit) -> SegmentSlice | None:
        """See `Segment.read`."""
        return self._segment.read(offset, limit)

    def offset_after(self, position: int) -> int:
        """Return an offset above all batches that begin before `position`."""
        bound = self._segment.upper_bound_offset(position)
        return self._segment.next_offset if bound is None else bound

    def find_timestamp(self, timestamp_ms: int, start_offset: int) -> TimestampOffset | None:
        return find_timestamp(self._segment, timestamp_ms, start_offset)

    def find_max_timestamp(self, start_offset: int) -> TimestampOffset | None:
        return find_max_timestamp(self._segment, start_offset)

    def close(self) -> None:
        self._segment.retire()


def find_aborted(
    remote: Iterable[SealedSegment], log: PartitionLog, first_offset: int, up_to_offset: int
) -> list[AbortedTransaction]:
    """See `RecordLog.aborted_transactions`. `remote` precedes `log`, and is consumed only as far as needed."""
    entries = (txn for sealed in remote if sealed.aborted for txn in decode_aborted(sealed.aborted))
    collected = collect_aborted(entries, first_offset, up_to_offset)
    aborted = [AbortedTransaction(txn.producer_id, txn.first_offset) for txn in collected.aborted]
    if not collected.is_complete:
        aborted += log.aborted_transactions(first_offset, up_to_offset)
    return aborted


class _RemoteFiles(LocalFileSystem):
    """The files of one sealed segment, for reading only."""

    def __init__(self, sealed: SealedSegment, read_object: ReadObject) -> None:
        self._read_object = read_object
        self._sealed = sealed

    def open(self, path: str, *, create: bool = False) -> LocalFile:
        return _RemoteLog(self._sealed, self._read_object)

    def read(self, path: str) -> bytes:
        return self._read_object(self._sealed, *self._sealed.files()[os.path.splitext(path)[1]])


class _RemoteLog(LocalFile):
    def __init__(self, sealed: SealedSegment, read_object: ReadObject) -> None:
        super().__init__(-1)
        self._read_object = read_object
        self._sealed = sealed

    def pread(self, size_bytes: int, position: int) -> bytes:
        return self._read_object(self._sealed, position, min(size_bytes, self._sealed.log_bytes - position))

    def close(self) -> None:
        """There is no descriptor to close."""
