"""A bounded cache of open segment files, and leases on them.

Files open on first use. Eviction uses the clock algorithm, so an access costs one attribute store. A leased file is
never closed: a fetch can finish even if retention or topic deletion removes the file.

Connections can use up all descriptors but a small reserve (`accepting.py`), however empty the cache is. Segment files
must not take all of that reserve, because a flush, an index or an import also needs a descriptor for a moment. Flushes
that had leased the last ones would wait for each other for ever. So an open fails a little before the limit, unless
closing the idle files makes room. The request or the flush is then repeated, as after any other lack of descriptors.
"""

import errno
import logging
import os
from collections import deque
from collections.abc import Callable
from typing import Final, final

from ottla.common.system.system import has_free_descriptor
from ottla.server.storage.fs.files import File, FileSystem, is_out_of_descriptors

_log = logging.getLogger(__name__)

_RESERVED_DESCRIPTORS: Final = 256
"""Kept for sockets, checkpoints and index files."""
_SPARED_SHARE: Final = 0.25
"""The share of the process's reserve that segment files leave to other files."""
_MIN_OPEN_FILES = 16  # not `Final`: the simulation lowers it


class SegmentFile:
    """A log file that is opened on first use.

    `touched` is the clock algorithm's reference bit. Only the event loop opens, leases and closes files; other threads
    may read or sync a leased one.

    Opening raises `FileNotFoundError` if someone has removed the file. An empty file in its place would hide the loss.
    """

    __slots__ = ("_file", "_leases", "_open_files", "_retired", "close_error", "is_new", "path", "touched")

    def __init__(self, open_files: OpenFiles, path: str) -> None:
        self.path = path
        self.touched = False
        self.is_new = False
        """Set this to have the file created at its first use. It is cleared then."""
        self.close_error: OSError | None = None
        """A write error that closing has reported. No later sync reports it again, so none proves anything."""
        self._open_files = open_files
        self._file: File | None = None
        self._leases = 0
        self._retired = False

    @property
    def is_open(self) -> bool:
        return self._file is not None

    @property
    def can_stay_open(self) -> bool:
        """Whether a lease would keep no other file out of the cache."""
        return self._open_files.count < self._open_files.limit

    def get(self) -> File:
        """Return the open file; valid until something else is opened, unless it is leased."""
        self.touched = True
        file = self._file
        if file is None:
            file = self._file = self._open_files.admit(self)
            self.is_new = False
        return file

    def create(self) -> File:
        """Like `get`, for a file that need not exist yet."""
        self.is_new = True
        return self.get()

    def lease(self) -> File:
        """Return the open file and keep it open until `release`."""
        file = self.get()
        self._leases += 1
        return file

    def release(self) -> None:
        self._leases -= 1
        if self._retired and not self._leases:
            self._close()

    def retire(self) -> None:
        """Close now or when the last lease ends. The file may be deleted at once."""
        self._retired = True
        if not self._leases:
            self._close()

    def sync(self, file: File) -> None:
        """Sync the open `file`. Raises `OSError`, also for an unresolved `close_error`."""
        if self.close_error is not None:
            raise self.close_error
        file.sync()

    def move_to(self, open_files: OpenFiles) -> None:
        """Close the file and assign it to another cache. It must not be leased."""
        self._close()
        self._open_files = open_files

    def report_read_error(self, error: BaseException) -> None:
        if self._open_files.on_read_error is not None:
            self._open_files.on_read_error(self.path, error)

    def close_if_idle(self) -> bool:
        """Close unless leased or touched since the last sweep; True when the file is closed afterwards."""
        if self._leases or self.touched:
            self.touched = False
            return False
        self._close()
        return True

    def _close(self) -> None:
        file, self._file = self._file, None
        if file is not None:
            self._open_files.note_closed()
            try:
                file.close()
            except OSError as error:  # not raised, because the caller may only be making room for another file
                self.close_error = error.with_traceback(None)
                _log.warning("closing %s failed, so its latest writes are in doubt: %s", self.path, error)


class OpenFiles:
    """A bounded set of open segment files."""

    __slots__ = ("_count", "_filesystem", "_order", "limit", "on_read_error")

    def __init__(self, filesystem: FileSystem, limit: int | None = None) -> None:
        self._filesystem = filesystem
        if limit is None:
            limit = max(_MIN_OPEN_FILES, (filesystem.descriptor_limit() - _RESERVED_DESCRIPTORS) // 2)
        self.limit = limit
        self.on_read_error: Callable[[str, BaseException], None] | None = None
        """Called with the path of a leased span that could not be read."""
        self._count = 0
        self._order: deque[SegmentFile] = deque()

    @property
    def count(self) -> int:
        return self._count

    @property
    def known(self) -> int:
        """The number of tracked files, including closed ones."""
        return len(self._order)

    def admit(self, segment_file: SegmentFile) -> File:
        """Open the file, evicting idle ones if the cache is full or descriptors are short."""
        if self._count >= self.limit:
            self._sweep()
        try:
            file = self._open(segment_file)
        except OSError as error:
            if not is_out_of_descriptors(error) or not self.close_idle():
                raise
            file = self._open(segment_file)
        self._count += 1
        if len(self._order) > 2 * self._count + _MIN_OPEN_FILES:  # drop the entries of closed files
            self._order = deque(dict.fromkeys(known for known in self._order if known.is_open))
        self._order.append(segment_file)
        return file

    def _open(self, segment_file: SegmentFile) -> File:
        # An empty cache has no file that it could close later, so waiting would not help.
        if self._count and not has_free_descriptor(_SPARED_SHARE):
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE), segment_file.path)
        return self._filesystem.open(segment_file.path, create=segment_file.is_new)

    def note_closed(self) -> None:
        self._count -= 1

    def close_idle(self) -> bool:
        """Close every file that is not leased. Returns True if any was closed."""
        before = self._count
        for known in [known for known in self._order if known.is_open]:
            known.touched = False
            known.close_if_idle()
        return self._count < before

    def _sweep(self) -> None:
        """Evict idle files until one more fits. Two rounds clear every reference bit.

        If all files are leased, the limit is exceeded instead of failing a read.
        """
        for _ in range(2 * len(self._order)):
            if self._count < self.limit:
                return
            candidate = self._order.popleft()
            if candidate.is_open and not candidate.close_if_idle():
                self._order.append(candidate)


@final
class SegmentSpan:
    """The local `FileSpan`: a byte range of a segment file that stays open until `release`."""

    __slots__ = ("_file", "file_descriptor", "position", "size_bytes")

    def __init__(self, file: SegmentFile, position: int, size_bytes: int) -> None:
        self._file = file
        self.file_descriptor = file.lease().descriptor
        self.position = position
        self.size_bytes = size_bytes

    @property
    def is_resident(self) -> bool:
        return self._file.get().is_resident(self.position, self.size_bytes)

    def read(self) -> bytes:
        """Return the bytes. May run on another thread: the lease keeps the file open."""
        return self._file.get().pread(self.size_bytes, self.position)

    def report_error(self, error: BaseException) -> None:
        self._file.report_read_error(error)

    def release(self) -> None:
        self._file.release()
