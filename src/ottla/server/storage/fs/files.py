"""The file system interface, through which storage does all its I/O, and its local implementation.

Tests substitute one that tears writes. Data is durable after `File.sync`. A created, renamed or removed directory entry
is durable after `sync_directory`. `replace` does both.
"""

import contextlib
import errno
import os
import stat
import sys
from collections.abc import Sequence
from typing import Final, Protocol

from mypy_extensions import mypyc_attr

from ottla.common.system.system import (
    anonymous_file,
    boot_id,
    descriptor_limit,
    is_cached,
    open_for_sync,
    preallocate,
    set_appending,
    sync_all,
    sync_data,
    sync_volume,
    try_lock,
)
from ottla.server.storage.fs.file_names import directory_mode
from ottla.server.storage.fs.links import break_hard_link, is_file_at, remove_linked_directory, stat_target
from ottla.server.storage.fs.locks import LocalLock, check_not_lost, hold_directory

_NEW_FILE_MODE: Final = 0o644
_READ_ONLY_MODE: Final = 0o400
_MAX_VECTOR: Final = 1024
"""`IOV_MAX` of Linux and macOS."""
_NO_DESCRIPTORS: Final = frozenset({errno.EMFILE, errno.ENFILE})
_NO_SPACE: Final = frozenset({errno.ENOSPC, errno.EDQUOT})


def is_out_of_descriptors(error: BaseException | None) -> bool:
    """True if too many files are open. Nothing is lost, and a retry may succeed."""
    return isinstance(error, OSError) and error.errno in _NO_DESCRIPTORS


def is_out_of_space(error: BaseException | None) -> bool:
    """True if the disk or quota is full. Earlier writes are unaffected."""
    return isinstance(error, OSError) and error.errno in _NO_SPACE


class File(Protocol):
    """One open file that is appended to and read by position."""

    @property
    def descriptor(self) -> int: ...

    @property
    def sync_descriptor(self) -> int:
        """The descriptor for an asynchronous fsync by the kernel, or -1 if `sync` must be called."""

    def append(self, data: bytes | bytearray | memoryview) -> None:
        """Append all of `data`. Raises `OSError`, possibly after a partial write."""

    def append_all(self, parts: Sequence[memoryview | bytearray]) -> None:
        """Append several buffers with one vectored write. Raises `OSError`, possibly after a partial write."""

    def pwrite(self, data: bytes | bytearray, position: int) -> None:
        """Write `data` at `position`, which is at most the size. Raises `OSError`, possibly after a partial write."""

    def pwrite_all(self, parts: list[bytes], position: int) -> None:
        """Like `pwrite` for several buffers, with one vectored write."""

    def pread(self, size_bytes: int, position: int) -> bytes:
        """Return up to `size_bytes` from `position`; fewer only at the end of the file."""

    def size(self) -> int: ...

    def sync(self) -> None:
        """Block until the data and the file size would survive a power loss."""

    def truncate(self, size_bytes: int) -> None:
        """Shorten the file and release preallocated space."""

    def preallocate(self, size_bytes: int) -> None:
        """Reserve disk space without changing the file size, if the system supports it. Raises `OSError`."""

    def is_resident(self, position: int, size_bytes: int) -> bool:
        """False when reading the range could wait for the disk."""

    def close(self) -> None:
        """Release the descriptor, even if that raises `OSError` for an earlier write, as it can on NFS."""


class Lock(Protocol):
    """A file lock, held until `release` or process exit."""

    def find_loss(self, marker: str | None) -> str | None:
        """Return why a directory's lock no longer protects it, or why it has lost the file named `marker`."""

    def release(self) -> None: ...


class FileSystem(Protocol):
    """The calls that storage makes. All raise `OSError`."""

    def open(self, path: str, *, create: bool = False) -> File: ...

    def read(self, path: str) -> bytes: ...

    def write(self, path: str, data: bytes | bytearray | memoryview) -> None:
        """Make `path` hold exactly `data`. Not atomic and not synced: for files that can be rebuilt."""

    def replace(self, path: str, data: bytes, *, durable: bool = True) -> None:
        """Replace a file atomically. With `durable`, also sync it and its directory."""

    def list(self, path: str) -> list[str]: ...

    def exists(self, path: str) -> bool:
        """False only if the path is known to be missing. Unlike `os.path.exists`, raises if it cannot be examined."""

    def is_directory(self, path: str) -> bool: ...

    def size(self, path: str) -> int: ...

    def modified_ms(self, path: str) -> int:
        """When the file's content last changed, in ms since 1970."""

    def make_directory(self, path: str) -> None:
        """Create a directory and its parents, unless it exists."""

    def rename(self, source: str, target: str) -> None: ...

    def remove(self, path: str) -> None:
        """Remove a file if it exists."""

    def remove_tree(self, path: str) -> None:
        """Remove a directory tree if it exists."""

    def sync_file(self, path: str) -> None:
        """Sync a file that is not open."""

    def sync_directory(self, path: str) -> None:
        """Sync a directory's entries."""

    def sync_volume(self, path: str) -> bool:
        """Sync everything on the volume that holds `path`. After False, files must be synced one by one."""

    def volume_id(self, path: str) -> int:
        """Return a number that differs between volumes. Links are followed."""

    def is_temporary(self) -> bool:
        """True if the files need not survive a power cut, as those of a test broker."""

    def make_read_only(self, path: str) -> None:
        """Give a finished file the mode 0400, as Kafka does with metadata snapshots."""

    def lock(self, path: str) -> Lock | None:
        """Take the exclusive lock of a file, or return None when another process holds it."""

    def boot_id(self) -> str:
        """Return a string that stays the same for as long as unsynced writes survive; empty if that is unknown."""

    def descriptor_limit(self) -> int:
        """How many files this process may have open."""

    def volume_bytes(self, path: str) -> tuple[int, int]:
        """Return the total and free bytes of the volume that holds `path`, or -1 if unknown."""


@mypyc_attr(allow_interpreted_subclasses=True)
class LocalFile:
    """A `File` on the local file system."""

    __slots__ = ("_is_appending", "descriptor")

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self._is_appending = True

    @property
    def sync_descriptor(self) -> int:
        return self.descriptor

    def append(self, data: bytes | bytearray | memoryview) -> None:
        self._set_appending(True)
        written = os.write(self.descriptor, data)
        if written != len(data):
            self._append_rest(memoryview(data)[written:])

    def append_all(self, parts: Sequence[memoryview | bytearray]) -> None:
        self._set_appending(True)
        written = os.writev(self.descriptor, parts)
        for part in parts:
            size_bytes = len(part)
            if written < size_bytes:
                self._append_rest(memoryview(part)[written:])
                written = size_bytes
            written -= size_bytes

    def _append_rest(self, rest: memoryview) -> None:
        """Continue after a short write. On a full disk the next write raises ENOSPC."""
        while len(rest):
            written = os.write(self.descriptor, rest)  # not within the slice: mypyc 2.4.1 would call it twice
            rest = rest[written:]

    def pwrite(self, data: bytes | bytearray, position: int) -> None:
        self._set_appending(False)
        written = os.pwrite(self.descriptor, data, position)
        while written < len(data):
            written += os.pwrite(self.descriptor, data[written:], position + written)

    def pwrite_all(self, parts: list[bytes], position: int) -> None:
        self._set_appending(False)
        written = os.pwritev(self.descriptor, parts[:_MAX_VECTOR], position)
        if written < sum(map(len, parts)):
            self.pwrite(b"".join(parts)[written:], position + written)

    def _set_appending(self, is_appending: bool) -> None:
        if is_appending != self._is_appending:
            set_appending(self.descriptor, is_appending)
            self._is_appending = is_appending

    def pread(self, size_bytes: int, position: int) -> bytes:
        data = os.pread(self.descriptor, size_bytes, position)
        if len(data) == size_bytes or not data:
            return data
        return self._pread_rest(data, size_bytes, position)

    def _pread_rest(self, data: bytes, size_bytes: int, position: int) -> bytes:
        parts = [data]
        read = len(data)
        while read < size_bytes and (part := os.pread(self.descriptor, size_bytes - read, position + read)):
            parts.append(part)
            read += len(part)
        return b"".join(parts)

    def size(self) -> int:
        return os.fstat(self.descriptor).st_size

    def sync(self) -> None:
        sync_data(self.descriptor)

    def truncate(self, size_bytes: int) -> None:
        os.ftruncate(self.descriptor, size_bytes)

    def preallocate(self, size_bytes: int) -> None:
        preallocate(self.descriptor, size_bytes)

    def is_resident(self, position: int, size_bytes: int) -> bool:
        return is_cached(self.descriptor, position, size_bytes)

    def close(self) -> None:
        descriptor, self.descriptor = self.descriptor, -1  # the number may soon belong to another file
        if descriptor >= 0:
            os.close(descriptor)


class _HardLinkedFile(LocalFile):
    """A file that a backup shares. It is copied before the first change, so that the backup stays intact."""

    __slots__ = ("_shared_path",)

    def __init__(self, descriptor: int, path: str) -> None:
        super().__init__(descriptor)
        self._shared_path: str | None = os.path.realpath(path)

    def append(self, data: bytes | bytearray | memoryview) -> None:
        self._unshare()
        super().append(data)

    def append_all(self, parts: Sequence[memoryview | bytearray]) -> None:
        self._unshare()
        super().append_all(parts)

    def pwrite(self, data: bytes | bytearray, position: int) -> None:
        self._unshare()
        super().pwrite(data, position)

    def pwrite_all(self, parts: list[bytes], position: int) -> None:
        self._unshare()
        super().pwrite_all(parts, position)

    def truncate(self, size_bytes: int) -> None:
        if self._shared_path is None or size_bytes != self.size():
            self._unshare()
            super().truncate(size_bytes)

    def _unshare(self) -> None:
        path = self._shared_path
        if path is not None:
            break_hard_link(self.descriptor, path)
            _sync_directory(os.path.dirname(path))
            self._shared_path = None


@mypyc_attr(allow_interpreted_subclasses=True)
class LocalFileSystem:
    """The local file system."""

    __slots__ = ()

    def open(self, path: str, *, create: bool = False) -> LocalFile:
        check_not_lost(path)
        flags = os.O_RDWR | os.O_APPEND | os.O_CLOEXEC | (os.O_CREAT if create else 0)
        descriptor = os.open(path, flags, _NEW_FILE_MODE)
        if os.fstat(descriptor).st_nlink > 1:
            return _HardLinkedFile(descriptor, path)
        return LocalFile(descriptor)

    def open_read_only(self, path: str) -> LocalFile:
        return LocalFile(os.open(path, os.O_RDONLY | os.O_CLOEXEC))

    def open_anonymous(self) -> LocalFile:
        """Return an empty file without a name."""
        return LocalFile(anonymous_file())

    def read(self, path: str) -> bytes:
        check_not_lost(path)
        with open(path, "rb") as file:
            return file.read()

    def write(self, path: str, data: bytes | bytearray | memoryview) -> None:
        check_not_lost(path)
        found = stat_target(path)
        if found is not None and found.st_nlink > 1:  # do not overwrite a hard-linked backup
            self.replace(path, bytes(data))
            return
        with open(path, "wb") as file:
            file.write(data)

    def replace(self, path: str, data: bytes, *, durable: bool = True) -> None:
        check_not_lost(path)
        temporary = path + ".tmp"
        with open(temporary, "wb") as file:
            file.write(data)
            if durable:
                file.flush()
                sync_data(file.fileno())
        os.replace(temporary, path)
        if durable:
            self.sync_directory(os.path.dirname(path))

    def list(self, path: str) -> list[str]:
        check_not_lost(path)
        return os.listdir(path)

    def exists(self, path: str) -> bool:
        return stat_target(path) is not None

    def is_directory(self, path: str) -> bool:
        found = stat_target(path)
        return found is not None and stat.S_ISDIR(found.st_mode)

    def size(self, path: str) -> int:
        return os.stat(path).st_size

    def modified_ms(self, path: str) -> int:
        return os.stat(path).st_mtime_ns // 1_000_000

    def make_directory(self, path: str) -> None:
        check_not_lost(path)
        os.makedirs(path, directory_mode(path), exist_ok=True)

    def rename(self, source: str, target: str) -> None:
        check_not_lost(source)
        os.rename(source, target)

    def remove(self, path: str) -> None:
        check_not_lost(path)
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)

    def remove_tree(self, path: str) -> None:
        import shutil  # slow to import, and not needed at startup

        check_not_lost(path)
        with contextlib.suppress(FileNotFoundError):
            if not os.path.islink(path):
                shutil.rmtree(path)
            elif self.is_directory(path):
                remove_linked_directory(path)
            else:
                os.unlink(path)

    def sync_file(self, path: str) -> None:
        descriptor = open_for_sync(path)
        try:
            sync_data(descriptor)
        finally:
            os.close(descriptor)

    def sync_directory(self, path: str) -> None:
        _sync_directory(path)

    def sync_volume(self, path: str) -> bool:
        return sync_volume(path)

    def volume_id(self, path: str) -> int:
        return os.stat(path).st_dev

    def is_temporary(self) -> bool:
        return False

    def make_read_only(self, path: str) -> None:
        os.chmod(path, _READ_ONLY_MODE)

    def lock(self, path: str) -> LocalLock | None:
        directory = hold_directory(path)
        if directory is None:
            return None
        with contextlib.ExitStack() as on_failure:
            if directory >= 0:
                on_failure.callback(os.close, directory)
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, _NEW_FILE_MODE)
            on_failure.callback(os.close, descriptor)
            # If the file was replaced meanwhile, another process broke its hard link and holds the new one.
            if not (try_lock(descriptor, is_shared=False) and is_file_at(descriptor, path)):
                return None
            if os.fstat(descriptor).st_nlink > 1:  # otherwise the backup would be locked too
                real_path = os.path.realpath(path)
                break_hard_link(descriptor, real_path, is_locked=True)
                _sync_directory(os.path.dirname(real_path))
            on_failure.pop_all()
        return LocalLock(descriptor, path, directory)

    def lock_shared(self, path: str) -> LocalLock | None:
        """Like `lock`, for a reader. The file must exist."""
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        if try_lock(descriptor, is_shared=True):
            return LocalLock(descriptor, path)
        os.close(descriptor)
        return None

    def boot_id(self) -> str:
        return boot_id()

    def descriptor_limit(self) -> int:
        return descriptor_limit()

    def volume_bytes(self, path: str) -> tuple[int, int]:
        try:
            found = os.statvfs(path)
        except OSError:
            return -1, -1
        return found.f_blocks * found.f_frsize, found.f_bavail * found.f_frsize


if sys.platform == "win32":
    from ottla.server.storage.fs.windows import WindowsFileSystem as LocalFileSystem  # noqa: F401


def may_exist(filesystem: FileSystem, path: str) -> bool:
    """True unless `path` is known to be missing."""
    try:
        return filesystem.exists(path)
    except OSError:
        return True


def _sync_directory(path: str) -> None:
    descriptor = open_for_sync(path)
    try:
        sync_all(descriptor)
    finally:
        os.close(descriptor)
