"""A commit log in a single file: append a value to get its offset, and read from any offset.

The file is a plain sequence of records with big-endian integers:

    offset (8 bytes, unsigned, consecutive from 0)    value size (4 bytes, unsigned)    value

There is no checksum, so corruption inside a value is not detected. `<path>.index` holds an offset (8 bytes) and a
position (8 bytes) for every few KiB of records. It only speeds up seeks, and is rebuilt on opening if it is missing or
wrong.

A record is durable before its offset is returned and before readers see it. Opening the log truncates an incomplete
last record left by a crash. If a corrupt size may be the cause instead, the bytes are first saved in
`<path>.removed-N`. `read_log` and `check_log` never modify the file.
"""

import logging
import os
import struct
import sys
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from itertools import count
from threading import Lock
from types import TracebackType
from typing import Final, NamedTuple, Self

from ottla.errors import CorruptMessage, KafkaStorageError, MessageTooLarge
from ottla.server.storage.fs.files import File, FileSystem, LocalFileSystem

_log = logging.getLogger(__name__)

_HEADER: Final = struct.Struct(">QI")
_INDEX_ENTRY: Final = struct.Struct(">QQ")
MAX_SIZE: Final = 0xFFFFFFFF
DEFAULT_MAX_VALUE_BYTES: Final = 64 * 1024 * 1024
DEFAULT_INDEX_INTERVAL_BYTES: Final = 4096
_CHUNK_BYTES: Final = 256 * 1024


class LogRecord(NamedTuple):
    """One record of a commit log."""

    offset: int
    value: bytes


class TornTail(CorruptMessage):
    """The file ends inside a record, which begins at `position`."""

    def __init__(self, position: int) -> None:
        super().__init__(f"unexpected end of the file inside the record at byte {position}")
        self.position = position


class WrongOffset(CorruptMessage):
    """The record at byte `position` does not have the next consecutive offset."""

    def __init__(self, position: int, expected: int, found: int) -> None:
        super().__init__(f"the record at byte {position} has offset {found}, expected {expected}")
        self.position = position


class _RecordSpan(NamedTuple):
    """A record's location. Its value spans from `position` + 12 to `end`."""

    offset: int
    position: int
    end: int


def _spans(file: File, position: int, end: int) -> Iterator[_RecordSpan]:
    """Iterate over the record headers in a byte range. Raises `TornTail` if a record extends past `end`."""
    chunk, chunk_at = b"", position
    while position < end:
        if position + _HEADER.size > end:
            raise TornTail(position)
        if not chunk_at <= position <= chunk_at + len(chunk) - _HEADER.size:
            chunk, chunk_at = file.pread(min(_CHUNK_BYTES, end - position), position), position
            if len(chunk) < _HEADER.size:  # the file was truncated concurrently
                raise TornTail(position)
        offset, size = _HEADER.unpack_from(chunk, position - chunk_at)
        record_end = position + _HEADER.size + size
        if record_end > end:
            raise TornTail(position)
        yield _RecordSpan(offset, position, record_end)
        position = record_end


def _value(file: File, span: _RecordSpan) -> bytes:
    size = span.end - span.position - _HEADER.size
    value = file.pread(size, span.position + _HEADER.size)
    if len(value) < size:
        raise TornTail(span.position)
    return value


def read_log(
    path: str | os.PathLike[str], start_offset: int = 0, *, filesystem: FileSystem | None = None
) -> Iterator[LogRecord]:
    """Read a commit log without locking it or checking the order of its offsets.

    Args:
        path: The log file.
        start_offset: Records with lower offsets are skipped.
        filesystem: Defaults to the local file system.

    Returns:
        An iterator over the records in file order.

    Raises:
        OSError: The file cannot be read.
        TornTail: During iteration, if the last record is incomplete, even below `start_offset`.
    """
    return _read(_open(path, filesystem), start_offset)


def _open(path: str | os.PathLike[str], filesystem: FileSystem | None) -> File:
    return (filesystem or LocalFileSystem()).open(os.fspath(path))


def _read(file: File, start_offset: int) -> Iterator[LogRecord]:
    try:
        for span in _spans(file, 0, file.size()):
            if span.offset >= start_offset:
                yield LogRecord(span.offset, _value(file, span))
    finally:
        file.close()


@dataclass(frozen=True)
class CheckResult:
    """The result of `check_log`: `count` valid records in `valid_bytes`, and the `problem` after them, if any."""

    count: int
    valid_bytes: int
    size_bytes: int
    problem: TornTail | WrongOffset | None


def check_log(path: str | os.PathLike[str], *, filesystem: FileSystem | None = None) -> CheckResult:
    """Check that the records in `path` are complete and numbered consecutively from 0.

    Returns:
        The valid prefix and the first problem.

    Raises:
        OSError: The file cannot be read.
    """
    file = _open(path, filesystem)
    try:
        scan = _Scan(sys.maxsize)  # no index is needed
        scan.run(file)
        return CheckResult(scan.next_offset, scan.valid_bytes, file.size(), scan.problem)
    finally:
        file.close()


class _Scan:
    """One pass over a file that finds its valid prefix and builds its index."""

    def __init__(self, interval_bytes: int) -> None:
        self.next_offset = 0
        self.valid_bytes = 0
        self.problem: TornTail | WrongOffset | None = None
        self.index = _Index(interval_bytes)

    def run(self, file: File) -> None:
        try:
            for span in _spans(file, 0, file.size()):
                if span.offset != self.next_offset:
                    self.problem = WrongOffset(span.position, self.next_offset, span.offset)
                    return
                self.index.add(span.offset, span.position)
                self.next_offset += 1
                self.valid_bytes = span.end
        except TornTail as torn:
            # A file that does not begin with offset 0 is not a commit log, and must not be truncated as a torn one.
            first_offset = int.from_bytes(file.pread(8, 0), "big")
            self.problem = WrongOffset(0, 0, first_offset) if first_offset else torn


class _Index:
    """A sparse offset index. It is append-only, so it can be read during appends."""

    def __init__(self, interval_bytes: int) -> None:
        self._interval_bytes = interval_bytes
        self._next_at = 0
        self._offsets: list[int] = []
        self._positions: list[int] = []

    def add(self, offset: int, position: int) -> bytes:
        """Index the record if the interval has passed. Return the encoded entry, or no bytes."""
        if position < self._next_at:
            return b""
        self._next_at = position + self._interval_bytes
        self._positions.append(position)
        self._offsets.append(offset)
        return _INDEX_ENTRY.pack(offset, position)

    def position_before(self, offset: int) -> int:
        """Return the position of an indexed record at or before `offset`."""
        entry = bisect_right(self._offsets, offset) - 1
        return self._positions[entry] if entry >= 0 else 0

    def to_bytes(self) -> bytes:
        return b"".join(_INDEX_ENTRY.pack(*entry) for entry in zip(self._offsets, self._positions, strict=True))


class CommitLog:
    """A commit log opened for exclusive writing. Thread-safe.

        with CommitLog("partition-0.log") as log:
            offset = log.append(b"hello")
            for record in log.read(offset):
                print(record.offset, record.value)

    A file with non-consecutive offsets is not modified: it can be read up to that point, and appends fail.
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        filesystem: FileSystem | None = None,
        max_value_bytes: int = DEFAULT_MAX_VALUE_BYTES,
        index_interval_bytes: int = DEFAULT_INDEX_INTERVAL_BYTES,
    ) -> None:
        """Open or create a log.

        Args:
            path: The log file.
            filesystem: Defaults to the local file system.
            max_value_bytes: The largest value that can be appended.
            index_interval_bytes: Log bytes between index entries.

        Raises:
            OSError: The file cannot be opened, or its corrupt end cannot be saved.
            KafkaStorageError: Another process has it open.
        """
        self._path = path = os.fspath(path)
        self._filesystem = filesystem = filesystem or LocalFileSystem()
        self._max_value_bytes = min(max_value_bytes, MAX_SIZE)
        self._mutex = Lock()
        self._is_closed = False
        self._append_error: CorruptMessage | KafkaStorageError | None = None
        is_new = not filesystem.exists(path)
        file_lock = filesystem.lock(path)
        if file_lock is None:
            raise KafkaStorageError(f"{path} is in use by another process")
        self._file_lock = file_lock
        self._file = filesystem.open(path, create=True)
        self._index_file: File | None = None
        try:
            if is_new:
                filesystem.sync_directory(_directory_of(path))
            self._load(index_interval_bytes)
        except BaseException:
            self.close()
            raise

    def _load(self, index_interval_bytes: int) -> None:
        scan = _Scan(index_interval_bytes)
        scan.run(self._file)
        if isinstance(scan.problem, TornTail):
            if not self._is_interrupted_append(scan.valid_bytes, scan.next_offset):
                _log.warning(
                    "%s may have a corrupt size: all from byte %d on is moved to %s, which may hold intact records, "
                    "and appends continue at offset %d",
                    self._path,
                    scan.valid_bytes,
                    self._save_tail(scan.valid_bytes),
                    scan.next_offset,
                )
            self._file.truncate(scan.valid_bytes)
            self._file.sync()
        self._append_error = scan.problem if isinstance(scan.problem, WrongOffset) else None
        self._index = scan.index
        self._next_offset = scan.next_offset
        self._committed_bytes = scan.valid_bytes
        self._open_index()

    def _is_interrupted_append(self, position: int, offset: int) -> bool:
        """Return whether the rest of the file is the start of a valid record at `offset`, with no sign of the next."""
        header = self._file.pread(_HEADER.size, position)
        if len(header) < _HEADER.size:
            return True
        found, size = _HEADER.unpack(header)
        if found != offset or size > self._max_value_bytes:
            return False
        return (offset + 1).to_bytes(8, "big") not in self._file.pread(size, position + _HEADER.size)

    def _save_tail(self, position: int) -> str:
        """Copy the rest of the file durably to a new one, and return its path."""
        names = (f"{self._path}.removed-{number}" for number in count(1))
        path = next(name for name in names if not self._filesystem.exists(name))
        try:
            with closing(self._filesystem.open(path, create=True)) as copy:
                for start in range(position, self._file.size(), _CHUNK_BYTES):
                    copy.append(self._file.pread(_CHUNK_BYTES, start))
                copy.sync()
        except OSError:
            self._filesystem.remove(path)  # the log is still whole
            raise
        self._filesystem.make_read_only(path)
        self._filesystem.sync_directory(_directory_of(path))
        return path

    def _open_index(self) -> None:
        """Rewrite the index file if it is wrong. Errors are ignored because the index is optional."""
        path, wanted = self._path + ".index", self._index.to_bytes()
        with suppress(OSError):
            if not self._filesystem.exists(path) or self._filesystem.read(path) != wanted:
                self._filesystem.write(path, wanted)
            self._index_file = self._filesystem.open(path)

    @property
    def next_offset(self) -> int:
        """The offset of the next append, which equals the number of records."""
        return self._next_offset

    @property
    def problem(self) -> CorruptMessage | KafkaStorageError | None:
        """The error that prevents appends, or None."""
        return self._append_error

    def append(self, value: bytes) -> int:
        """Append one value and return its offset once it is durable. Raises the errors of `append_many`."""
        return self.append_many([value])

    def append_many(self, values: Iterable[bytes]) -> int:
        """Append `values` in order. If the call fails, none is appended.

        Returns:
            The offset of the first value.

        Raises:
            MessageTooLarge: A value exceeds `max_value_bytes`.
            KafkaStorageError: The log is closed or the write failed. If the rollback fails too, so do all later
                appends.
            WrongOffset: The file's offsets are not consecutive.
        """
        # A generator can be read only once, and the length of a buffer such as an array does not count bytes.
        values = [value if type(value) is bytes else bytes(memoryview(value)) for value in values]
        for value in values:
            if len(value) > self._max_value_bytes:
                raise MessageTooLarge(f"a value of {len(value)} bytes exceeds the limit of {self._max_value_bytes}")
        with self._mutex:
            if self._append_error is not None:
                raise self._append_error.with_traceback(None)  # do not accumulate earlier tracebacks
            base_offset, position = self._next_offset, self._committed_bytes
            parts: list[bytes] = []
            for offset, value in enumerate(values, base_offset):
                parts += (_HEADER.pack(offset, len(value)), value)
            self._write(b"".join(parts), position)
            entries = b""
            for offset, value in enumerate(values, base_offset):
                entries += self._index.add(offset, position)
                position += _HEADER.size + len(value)
            self._write_index(entries)
            self._committed_bytes = position
            self._next_offset = base_offset + len(values)
            return base_offset

    def _write(self, data: bytes, committed_bytes: int) -> None:
        """Write and fsync `data`, rolling back on failure."""
        try:
            self._file.append(data)
            self._file.sync()
        except OSError as error:
            failure = KafkaStorageError(f"{self._path}: {error.strerror or error}")
            try:
                self._file.truncate(committed_bytes)
            except OSError:
                self._append_error = failure
            raise failure from error

    def _write_index(self, entries: bytes) -> None:
        if entries and self._index_file is not None:
            try:
                self._index_file.append(entries)
            except OSError:  # rebuilt when the log is next opened
                self._close_index()

    def _close_index(self) -> None:
        file, self._index_file = self._index_file, None
        if file is not None:
            with suppress(OSError):  # it can be rebuilt
                file.close()

    def read(self, start_offset: int = 0, *, max_count: int | None = None) -> Iterator[LogRecord]:
        """Iterate over the records that are durable now, without blocking appends.

        Args:
            start_offset: The first offset. Beyond the end, the result is empty.
            max_count: The maximum number of records; unlimited by default.

        Raises:
            KafkaStorageError: The log is closed.
        """
        end = self._committed_bytes
        self._check_open()
        left = self._next_offset if max_count is None else max_count
        for span in _spans(self._file, self._index.position_before(start_offset), end):
            if left <= 0:
                return
            if span.offset >= start_offset:
                left -= 1
                yield LogRecord(span.offset, _value(self._file, span))
                self._check_open()

    def _check_open(self) -> None:
        """Called before each read: after `close`, the descriptor may belong to another file."""
        if self._is_closed:
            raise KafkaStorageError(f"{self._path} is closed")

    def close(self) -> None:
        """Close the files and release the lock. All appended records are already durable."""
        with self._mutex:
            if self._is_closed:
                return
            self._is_closed = True
            self._append_error = KafkaStorageError(f"{self._path} is closed")
            self._close_index()
            try:
                self._file.close()
            finally:
                self._file_lock.release()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()


def _directory_of(path: str) -> str:
    return os.path.dirname(path) or os.curdir
