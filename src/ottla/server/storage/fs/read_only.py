"""A copy-on-write overlay for serving a directory without modifying it.

A read-only broker runs normal recovery on the overlay, which keeps all changes in memory. Truncating, renaming and
removing copy nothing. A file is copied into memory when it is appended to, which happens only to the active segment of
the metadata log. Ranges that the journal restores are held as patches, without copying their segments.

Underlying files are opened read-only, so read-only mounts work, and directory locks are shared. A missing lock file is
not created: a directory in use always has one.
"""

import errno
import os
from collections.abc import Sequence
from typing import Protocol

from ottla.common.clock import Clock, SystemClock
from ottla.server.storage.fs.files import File, LocalFile, LocalFileSystem, Lock


class ReadableFiles(Protocol):
    """The read-only subset of `files.FileSystem`. All methods raise `OSError`."""

    def open(self, path: str) -> File: ...

    def read(self, path: str) -> bytes: ...

    def list(self, path: str) -> list[str]: ...

    def exists(self, path: str) -> bool: ...

    def is_directory(self, path: str) -> bool: ...

    def size(self, path: str) -> int: ...

    def modified_ms(self, path: str) -> int: ...

    def lock(self, path: str) -> Lock | None:
        """Acquire a shared lock. Returns None if a writer holds the lock."""

    def boot_id(self) -> str: ...

    def descriptor_limit(self) -> int: ...

    def volume_bytes(self, path: str) -> tuple[int, int]: ...


class _NoLock:
    """The lock of a directory without a lock file."""

    __slots__ = ()

    def find_loss(self, marker: str | None) -> str | None:
        return None

    def release(self) -> None:
        """Do nothing."""


class ReadOnlyFiles:
    """Read-only access to the local file system."""

    __slots__ = ("_files",)

    def __init__(self) -> None:
        self._files = LocalFileSystem()

    def open(self, path: str) -> LocalFile:
        return self._files.open_read_only(path)

    def read(self, path: str) -> bytes:
        return self._files.read(path)

    def list(self, path: str) -> list[str]:
        return self._files.list(path)

    def exists(self, path: str) -> bool:
        return self._files.exists(path)

    def is_directory(self, path: str) -> bool:
        return self._files.is_directory(path)

    def size(self, path: str) -> int:
        return self._files.size(path)

    def modified_ms(self, path: str) -> int:
        return self._files.modified_ms(path)

    def lock(self, path: str) -> Lock | None:
        try:
            return self._files.lock_shared(path)
        except FileNotFoundError:
            return _NoLock()

    def boot_id(self) -> str:
        return self._files.boot_id()

    def descriptor_limit(self) -> int:
        return self._files.descriptor_limit()

    def volume_bytes(self, path: str) -> tuple[int, int]:
        return self._files.volume_bytes(path)


def open_anonymous(data: bytes | bytearray) -> LocalFile:
    """Return a file without a name that holds `data` until it is closed."""
    file = LocalFileSystem().open_anonymous()
    file.append(data)
    return file


class _Entry:
    """A file's content: a prefix of an underlying file, or bytes in memory."""

    __slots__ = ("below", "data", "modified_ms", "patches", "size_bytes")

    def __init__(self, below: str | None, size_bytes: int, modified_ms: int) -> None:
        self.below = below
        """The underlying file's path, or None once the content is in memory."""
        self.size_bytes = size_bytes
        """The length of the prefix, which patches may extend past the underlying file."""
        self.patches: list[tuple[int, bytes]] = []
        """The position and content of each range that was written over the prefix."""
        self.data = bytearray()
        self.modified_ms = modified_ms

    def patch(self, below: bytes, position: int, size_bytes: int) -> bytes:
        """Return a range of the prefix, given what the underlying file has there."""
        if not self.patches:
            return below
        patched = bytearray(below.ljust(size_bytes, b"\0"))
        for at, data in self.patches:
            start, end = max(at, position), min(at + len(data), position + size_bytes)
            if start < end:
                patched[start - position : end - position] = data[start - at : end - at]
        return bytes(patched)


class OverlayFile:
    """One open file."""

    __slots__ = ("_copy", "_entry", "_file", "_files")

    def __init__(self, files: OverlayFileSystem, entry: _Entry, file: File | None) -> None:
        self._files = files
        self._entry = entry
        self._file = file
        self._copy: File | None = None

    @property
    def sync_descriptor(self) -> int:
        return -1

    @property
    def descriptor(self) -> int:
        """The underlying file's descriptor or, for content in memory, that of a copy taken on first use.

        A patched file has none, and returns -1.
        """
        if self._entry.below is not None and self._file is not None:
            return -1 if self._entry.patches else self._file.descriptor
        if self._copy is None:
            self._copy = open_anonymous(self._entry.data)
        return self._copy.descriptor

    def append(self, data: bytes | bytearray | memoryview) -> None:
        self._files.copy_up(self._entry)
        self._entry.data += data

    def append_all(self, parts: Sequence[memoryview | bytearray]) -> None:
        for part in parts:
            self.append(part)

    def pwrite(self, data: bytes | bytearray, position: int) -> None:
        entry = self._entry
        if entry.below is None:
            entry.data[position : position + len(data)] = data
        elif self.pread(len(data), position) != data:
            entry.patches.append((position, bytes(data)))
            entry.size_bytes = max(entry.size_bytes, position + len(data))

    def pwrite_all(self, parts: list[bytes], position: int) -> None:
        self.pwrite(b"".join(parts), position)

    def pread(self, size_bytes: int, position: int) -> bytes:
        entry = self._entry
        if entry.below is None or self._file is None:
            return bytes(entry.data[position : position + size_bytes])
        size_bytes = max(0, min(size_bytes, entry.size_bytes - position))
        return entry.patch(self._file.pread(size_bytes, position), position, size_bytes)

    def size(self) -> int:
        return self._files.size_of(self._entry)

    def sync(self) -> None:
        """Do nothing: changes stay in memory."""

    def truncate(self, size_bytes: int) -> None:
        entry = self._entry
        if entry.below is not None and size_bytes <= entry.size_bytes:
            entry.size_bytes = size_bytes
            return
        self._files.copy_up(entry)
        del entry.data[size_bytes:]
        entry.data += bytes(size_bytes - len(entry.data))

    def preallocate(self, size_bytes: int) -> None:
        """Memory is not reserved."""

    def is_resident(self, position: int, size_bytes: int) -> bool:
        if self._entry.below is None or self._file is None or self._entry.patches:
            return True
        return self._file.is_resident(position, size_bytes)

    def close(self) -> None:
        for file in (self._file, self._copy):
            if file is not None:
                file.close()
        self._file = self._copy = None


class OverlayFileSystem:
    """A `files.FileSystem` that never modifies the underlying one."""

    __slots__ = ("_below", "_changes", "_clock", "_created", "_removed")

    def __init__(self, below: ReadableFiles, clock: Clock) -> None:
        self._below = below
        self._clock = clock
        self._changes: dict[str, dict[str, _Entry | None]] = {}
        """Changed files by directory and name. None marks a removed file."""
        self._created: set[str] = set()
        self._removed: set[str] = set()
        """Underlying directories that were removed or renamed."""

    # ---- files

    def open(self, path: str, *, create: bool = False) -> OverlayFile:
        entry = self._find(path)
        if entry is None:
            if not create:
                raise _missing(path)
            entry = self._make(path)
        self._put(path, entry)  # all handles must share one entry
        return OverlayFile(self, entry, None if entry.below is None else self._below.open(entry.below))

    def read(self, path: str) -> bytes:
        return self._bytes_of(self._get(path))

    def write(self, path: str, data: bytes | bytearray | memoryview) -> None:
        self._make(path).data += data

    def replace(self, path: str, data: bytes, *, durable: bool = True) -> None:
        self.write(path, data)

    def size(self, path: str) -> int:
        return self.size_of(self._get(path))

    def modified_ms(self, path: str) -> int:
        entry = self._get(path)
        return entry.modified_ms if entry.below is None else self._below.modified_ms(entry.below)

    def remove(self, path: str) -> None:
        if self._find(path) is not None:
            self._put(path, None)

    def rename(self, source: str, target: str) -> None:
        if self.is_directory(source):
            self._rename_directory(source, target)
            return
        self._put(target, self._get(source))
        self._put(source, None)

    # ---- directories

    def list(self, path: str) -> list[str]:
        if not self.is_directory(path):
            raise _missing(path)
        names = set[str]()
        if self._is_below(path):
            names.update(name for name in self._below.list(path) if f"{path}/{name}" not in self._removed)
        for name, entry in self._changes.get(path, {}).items():
            if entry is None:
                names.discard(name)
            else:
                names.add(name)
        names.update(made.rpartition("/")[2] for made in self._created if made.rpartition("/")[0] == path)
        return sorted(names)

    def exists(self, path: str) -> bool:
        return self.is_directory(path) or self._find(path) is not None

    def is_directory(self, path: str) -> bool:
        return path in self._created or self._is_below(path)

    def make_directory(self, path: str) -> None:
        while path and not self.is_directory(path):
            self._created.add(path)
            path = path.rpartition("/")[0]

    def remove_tree(self, path: str) -> None:
        if not self.is_directory(path):
            return
        for directory in [known for known in self._changes if known == path or known.startswith(path + "/")]:
            del self._changes[directory]
        self._created = {made for made in self._created if made != path and not made.startswith(path + "/")}
        self._removed.add(path)

    # ---- syncs, locks and limits

    def sync_file(self, path: str) -> None:
        self._get(path)

    def sync_directory(self, path: str) -> None:
        """Do nothing: changes stay in memory."""

    def sync_volume(self, path: str) -> bool:
        return True

    def volume_id(self, path: str) -> int:
        return 0

    def is_temporary(self) -> bool:
        return True

    def make_read_only(self, path: str) -> None:
        self._get(path)

    def lock(self, path: str) -> Lock | None:
        """Acquire a shared lock on the underlying file."""
        return self._below.lock(path)

    def boot_id(self) -> str:
        return self._below.boot_id()

    def descriptor_limit(self) -> int:
        return self._below.descriptor_limit()

    def volume_bytes(self, path: str) -> tuple[int, int]:
        return self._below.volume_bytes(path)

    # ---- for open files

    def copy_up(self, entry: _Entry) -> None:
        """Copy a file into memory so that it can be changed."""
        if entry.below is not None:
            entry.data = bytearray(self._bytes_of(entry))
            entry.below = None
        entry.modified_ms = self._clock.wall_ms()

    def size_of(self, entry: _Entry) -> int:
        return len(entry.data) if entry.below is None else entry.size_bytes

    # ---- helpers

    def _bytes_of(self, entry: _Entry) -> bytes:
        if entry.below is None:
            return bytes(entry.data)
        return entry.patch(self._below.read(entry.below)[: entry.size_bytes], 0, entry.size_bytes)

    def _find(self, path: str) -> _Entry | None:
        directory, _, name = path.rpartition("/")
        changes = self._changes.get(directory)
        if changes is not None and name in changes:
            return changes[name]
        if not self._is_below(directory) or not self._below.exists(path) or self._below.is_directory(path):
            return None
        return _Entry(path, self._below.size(path), 0)

    def _get(self, path: str) -> _Entry:
        entry = self._find(path)
        if entry is None:
            raise _missing(path)
        return entry

    def _put(self, path: str, entry: _Entry | None) -> None:
        directory, _, name = path.rpartition("/")
        self._changes.setdefault(directory, {})[name] = entry

    def _make(self, path: str) -> _Entry:
        if not self.is_directory(path.rpartition("/")[0]):
            raise _missing(path)
        entry = _Entry(None, 0, self._clock.wall_ms())
        self._put(path, entry)
        return entry

    def _is_below(self, path: str) -> bool:
        """True if an underlying directory exists and was not removed in the overlay."""
        if self._removed:
            known = path
            while known:
                if known in self._removed:
                    return False
                known = known.rpartition("/")[0]
        return self._below.is_directory(path)

    def _rename_directory(self, source: str, target: str) -> None:
        """Rename a directory of files without copying their content."""
        if any(self.is_directory(f"{source}/{name}") for name in self.list(source)):
            raise OSError(errno.EXDEV, os.strerror(errno.EXDEV), source)
        moved = {name: self._get(f"{source}/{name}") for name in self.list(source)}
        self.remove_tree(source)
        self._created.add(target)
        self._changes[target] = {**moved}


def read_only_filesystem() -> OverlayFileSystem:
    """Return the local file system for tools that must not modify it and may lack write permission."""
    return OverlayFileSystem(ReadOnlyFiles(), SystemClock())


def _missing(path: str) -> FileNotFoundError:
    return FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
