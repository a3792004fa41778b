"""The local file system on Windows, with the semantics of POSIX that storage relies on.

Windows refuses to replace an open file and to rename a directory that contains one. Before such a change, the files
concerned are therefore closed, and they reopen under their new names on their next use. An open file that loses its
name continues on a temporary copy. Virus scanners open files too, but briefly, so a refused change is retried.
"""

import sys

assert sys.platform == "win32"  # type checkers for other systems stop here
# ruff: noqa: E402

import os
import shutil
import stat
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from threading import RLock
from typing import Final

from ottla.common.system import win32
from ottla.common.system.system import SyncNotStarted, anonymous_file, boot_id, descriptor_limit
from ottla.common.system.win32 import extended_path
from ottla.server.storage.fs.file_names import directory_mode
from ottla.server.storage.fs.links import remove_linked_directory, stat_target

RETRY_SECONDS: Final = (0.001, 0.004, 0.015, 0.03, 0.05, 0.1, 0.2, 0.2, 0.4, 0.5, 0.5)
"""The pauses between attempts to change a file that is in use."""

_COPY_BYTES: Final = 1 << 20
_IN_USE: Final = (win32.ERROR_ACCESS_DENIED, win32.ERROR_SHARING_VIOLATION)

_names_lock: Final = RLock()
"""Held while a name changes or `_named_files` is used. It is taken before the lock of any file."""
_named_files: Final[dict[str, list[WindowsFile]]] = {}
"""The open files of this process by their case-folded paths."""


class WindowsFile:
    """A `File` whose descriptor may change, and is therefore not exposed."""

    descriptor = -1
    sync_descriptor = -1

    def __init__(self, descriptor: int, *, is_writable: bool = True) -> None:
        self.lock = RLock()
        """Held during each call, since reads and writes share one file position."""
        self.path: str | None = None
        """None if the file is closed or has no name."""
        self._descriptor = descriptor
        self._is_writable = is_writable
        self._is_hard_linked = is_writable and os.fstat(descriptor).st_nlink > 1

    def append(self, data: bytes | bytearray | memoryview) -> None:
        self._write(data, 0, os.SEEK_END)

    def append_all(self, parts: Sequence[memoryview | bytearray]) -> None:
        self.append(b"".join(parts))

    def pwrite(self, data: bytes | bytearray, position: int) -> None:
        self._write(data, position, os.SEEK_SET)

    def pwrite_all(self, parts: list[bytes], position: int) -> None:
        self.pwrite(b"".join(parts), position)

    def _write(self, data: bytes | bytearray | memoryview, position: int, whence: int) -> None:
        self._unshare()
        with self.lock:
            descriptor = self._opened()
            os.lseek(descriptor, position, whence)
            _write_all(descriptor, data)

    def pread(self, size_bytes: int, position: int) -> bytes:
        parts = []
        with self.lock:
            descriptor = self._opened()
            os.lseek(descriptor, position, os.SEEK_SET)
            while size_bytes and (part := os.read(descriptor, size_bytes)):
                parts.append(part)
                size_bytes -= len(part)
        return b"".join(parts)

    def size(self) -> int:
        with self.lock:
            return os.lseek(self._opened(), 0, os.SEEK_END)

    def sync(self) -> None:
        with self.lock:
            win32.flush(self._opened())

    def truncate(self, size_bytes: int) -> None:
        if size_bytes != self.size():
            self._unshare()
            with self.lock:
                os.ftruncate(self._opened(), size_bytes)

    def preallocate(self, size_bytes: int) -> None:
        """Do nothing: NTFS releases reserved space when the file is closed."""

    def is_resident(self, position: int, size_bytes: int) -> bool:
        return True

    def close(self) -> None:
        with _names_lock, self.lock:
            self.rename(None)
            self.suspend()

    def rename(self, path: str | None) -> None:
        """Record a new name. The caller holds `_names_lock`."""
        if self.path is not None:
            others = [file for file in _named_files.pop(self.path.lower(), ()) if file is not self]
            if others:
                _named_files[self.path.lower()] = others
        self.path = path
        if path is not None:
            _named_files.setdefault(path.lower(), []).append(self)

    def suspend(self) -> None:
        """Close the descriptor until the next use."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)

    def copy(self) -> int:
        """Return the descriptor of an anonymous copy."""
        copy = anonymous_file()
        try:
            for position in range(0, self.size(), _COPY_BYTES):
                _write_all(copy, self.pread(_COPY_BYTES, position))
        except OSError:
            os.close(copy)
            raise
        return copy

    def continue_on(self, copy: int) -> None:
        self.close()
        self._descriptor = copy

    def _opened(self) -> int:
        if self._descriptor < 0 and self.path is not None:
            self._descriptor = _open_descriptor(self.path, is_writable=self._is_writable)
        return self._descriptor

    def _unshare(self) -> None:
        if self._is_hard_linked:
            with _names_lock:
                if self.path is not None:
                    _break_hard_link(self.path)
            self._is_hard_linked = False


class WindowsLock:
    """A file lock, which Windows releases when the process exits."""

    def __init__(self, descriptor: int, path: str) -> None:
        self._descriptor = descriptor
        self._path = path

    def find_loss(self, marker: str | None) -> str | None:
        """Windows cannot rename or replace a directory that has open files, so only removals are looked for."""
        directory, name = os.path.split(self._path)
        for one in filter(None, (name, marker)):
            try:
                os.stat(os.path.join(directory, one))
            except FileNotFoundError:
                return f"its {one} was removed"
            except OSError:
                pass
        return None

    def release(self) -> None:
        os.close(self._descriptor)


class WindowsFileSystem:
    """What `files.LocalFileSystem` is on Windows."""

    __slots__ = ()

    def open(self, path: str, *, create: bool = False) -> WindowsFile:
        return _open(extended_path(path), is_writable=True, create=create)

    def open_read_only(self, path: str) -> WindowsFile:
        return _open(extended_path(path), is_writable=False)

    def open_anonymous(self) -> WindowsFile:
        return WindowsFile(anonymous_file())

    def read(self, path: str) -> bytes:
        with closing(self.open_read_only(path)) as file:
            return file.pread(file.size(), 0)

    def write(self, path: str, data: bytes | bytearray | memoryview) -> None:
        found = stat_target(extended_path(path))
        if found is not None and found.st_nlink > 1:  # do not overwrite a hard-linked backup
            self.replace(path, bytes(data))
            return
        _write_file(extended_path(path), data, durable=False)

    def replace(self, path: str, data: bytes, *, durable: bool = True) -> None:
        _write_file(extended_path(path + ".tmp"), data, durable=durable)
        _rename(extended_path(path + ".tmp"), extended_path(path))
        if durable:
            self.sync_directory(os.path.dirname(path))

    def list(self, path: str) -> list[str]:
        return os.listdir(extended_path(path))

    def exists(self, path: str) -> bool:
        return stat_target(extended_path(path)) is not None

    def is_directory(self, path: str) -> bool:
        found = stat_target(extended_path(path))
        return found is not None and stat.S_ISDIR(found.st_mode)

    def size(self, path: str) -> int:
        return os.stat(extended_path(path)).st_size

    def modified_ms(self, path: str) -> int:
        return os.stat(extended_path(path)).st_mtime_ns // 1_000_000

    def make_directory(self, path: str) -> None:
        os.makedirs(extended_path(path), directory_mode(path), exist_ok=True)

    def rename(self, source: str, target: str) -> None:
        _rename(extended_path(source), extended_path(target))

    def remove(self, path: str) -> None:
        path = extended_path(path)
        with suppress(FileNotFoundError), _orphaned(path):
            _retry(lambda: _unlink(path))

    def remove_tree(self, path: str) -> None:
        path = extended_path(path)
        with suppress(FileNotFoundError):
            if _is_plain_directory(path):
                for entry in (os.path.join(path, name) for name in os.listdir(path)):
                    (self.remove_tree if _is_plain_directory(entry) else self.remove)(entry)
                # A deleted file may stay until the last program closes it.
                _retry(lambda: os.rmdir(path), (*_IN_USE, win32.ERROR_DIR_NOT_EMPTY))
            elif os.path.isdir(path):
                with _orphaned(path):
                    remove_linked_directory(path)
            else:
                self.remove(path)

    def sync_file(self, path: str) -> None:
        with closing(_open_for_sync(extended_path(path))) as file:
            file.sync()

    def sync_directory(self, path: str) -> None:
        _sync_directory(extended_path(path))

    def sync_volume(self, path: str) -> bool:
        return False  # only administrators may

    def volume_id(self, path: str) -> int:
        return os.stat(extended_path(path)).st_dev

    def is_temporary(self) -> bool:
        return False

    def make_read_only(self, path: str) -> None:
        """Do nothing: on Windows, the attribute would also keep other programs from deleting the file."""

    def lock(self, path: str) -> WindowsLock | None:
        path = extended_path(path)
        lock = _lock(win32.open_file(path, is_writable=True, create=True), path, is_shared=False)
        if lock is None or os.stat(path).st_nlink <= 1:
            return lock
        lock.release()  # it would lock the backup too. If another process comes between, the replacement fails
        _break_hard_link(path)
        return self.lock(path)

    def lock_shared(self, path: str) -> WindowsLock | None:
        return _lock(win32.open_file(extended_path(path), is_writable=False), path, is_shared=True)

    def boot_id(self) -> str:
        return boot_id()

    def descriptor_limit(self) -> int:
        return descriptor_limit()

    def volume_bytes(self, path: str) -> tuple[int, int]:
        try:
            total, _, free = shutil.disk_usage(extended_path(path))
        except OSError:
            return -1, -1
        return total, free


def _open(path: str, *, is_writable: bool, create: bool = False) -> WindowsFile:
    with _names_lock:
        file = WindowsFile(_open_descriptor(path, is_writable=is_writable, create=create), is_writable=is_writable)
        file.rename(path)
        return file


def _open_descriptor(path: str, *, is_writable: bool, create: bool = False) -> int:
    return _retry(
        lambda: win32.open_file(path, is_writable=is_writable, create=create), [win32.ERROR_SHARING_VIOLATION]
    )


def _open_for_sync(path: str) -> WindowsFile:
    try:
        return _open(path, is_writable=True)
    except FileNotFoundError:
        raise
    except OSError as error:
        raise SyncNotStarted(error.errno, error.strerror, path) from error


def _write_file(path: str, data: bytes | bytearray | memoryview, *, durable: bool) -> None:
    with closing(_open(path, is_writable=True, create=True)) as file:
        file.truncate(0)
        file.append(data)
        if durable:
            file.sync()


def _rename(source: str, target: str) -> None:
    with _suspended(source) as moved, _orphaned(target):
        if os.path.isdir(source) and _is_plain_directory(target):
            os.rmdir(target)  # POSIX replaces an empty one
        _retry(lambda: os.replace(source, target))
        for file in moved:
            assert file.path is not None
            file.rename(target + file.path[len(source) :])


def _sync_directory(path: str) -> None:
    """Flush a directory where the file system and the permissions allow it, which Windows does not promise."""
    try:
        descriptor = win32.open_file(path, is_writable=True, is_directory=True)
    except FileNotFoundError:
        raise
    except PermissionError:
        return
    except OSError as error:
        raise SyncNotStarted(error.errno, error.strerror, path) from error
    try:
        win32.flush(descriptor)
    except OSError as error:
        # `errno` cannot tell: Python maps most device errors to EINVAL or EACCES too.
        if error.winerror not in (win32.ERROR_ACCESS_DENIED, *win32.ERRORS_UNSUPPORTED):
            raise
    finally:
        os.close(descriptor)


def _lock(descriptor: int, path: str, *, is_shared: bool) -> WindowsLock | None:
    with ExitStack() as on_failure:
        on_failure.callback(os.close, descriptor)
        if not win32.try_lock(descriptor, is_shared=is_shared):
            return None
        on_failure.pop_all()
    return WindowsLock(descriptor, path)


@contextmanager
def _locked(path: str) -> Iterator[list[WindowsFile]]:
    """Yield the open files at or below `path`, which no other thread can use meanwhile."""
    with _names_lock, ExitStack() as locks:
        files = list(_named_files.get(path.lower(), ()))
        if not files and os.path.isdir(path):
            prefix = path.lower() + os.sep
            files = [file for name, named in _named_files.items() if name.startswith(prefix) for file in named]
        for file in files:
            locks.enter_context(file.lock)
        yield files


@contextmanager
def _suspended(path: str) -> Iterator[list[WindowsFile]]:
    with _locked(path) as files:
        for file in files:
            file.suspend()
        yield files


@contextmanager
def _orphaned(path: str) -> Iterator[None]:
    """Let the block remove `path`. If it succeeds, the files that were open there continue on copies."""
    with _locked(path) as files, ExitStack() as on_failure:
        copies = []
        for file in files:
            copies.append(file.copy())
            on_failure.callback(os.close, copies[-1])
            file.suspend()
        yield
        on_failure.pop_all()
        for file, copy in zip(files, copies, strict=True):
            file.continue_on(copy)


def _break_hard_link(path: str) -> None:
    """Give `path` a private copy of a file that a backup shares."""
    original = os.stat(path)
    if original.st_nlink <= 1:
        return
    temporary = path + ".tmp"
    with ExitStack() as on_failure, _suspended(path):
        on_failure.callback(WindowsFileSystem().remove, temporary)
        shutil.copyfile(path, temporary)
        os.utime(temporary, ns=(original.st_atime_ns, original.st_mtime_ns))  # retention can depend on it
        WindowsFileSystem().sync_file(temporary)
        _retry(lambda: os.replace(temporary, path))
        on_failure.pop_all()
    _sync_directory(os.path.dirname(path))


def _is_plain_directory(path: str) -> bool:
    """False for a symbolic link or junction, whose target belongs to the operator."""
    try:
        found = os.lstat(path)
    except FileNotFoundError:
        return False
    return stat.S_ISDIR(found.st_mode) and found.st_reparse_tag != stat.IO_REPARSE_TAG_MOUNT_POINT


def _unlink(path: str) -> None:
    try:
        os.unlink(path)
    except PermissionError:
        os.chmod(path, stat.S_IWRITE)  # Kafka's metadata snapshots are read-only
        os.unlink(path)


def _write_all(descriptor: int, data: bytes | bytearray | memoryview) -> None:
    rest = memoryview(data)
    while rest:
        rest = rest[os.write(descriptor, rest) :]


def _retry[T](call: Callable[[], T], codes: Collection[int] = _IN_USE) -> T:
    for seconds in RETRY_SECONDS:
        try:
            return call()
        except OSError as error:
            if error.winerror not in codes:
                raise
        time.sleep(seconds)
    return call()
