"""An in-memory file system that simulates crashes and power loss.

Data is durable once its file is synced, and a name once its directory is. After a power cut, an unsynced append may be
truncated, zero-filled or have a hole. A rewritten file may have its old, new or partial content, and each sector
that was overwritten in place is old or new. Any subset of the unsynced name changes survives, but each rename is
atomic.
"""

import builtins
import errno
import os
from collections.abc import Callable, Iterable, Sequence
from random import Random

from ottla.common.clock import Clock

__all__ = ["MemoryFile", "MemoryFileSystem", "MemoryLock"]

_DESCRIPTORS = 100_000
_SECTOR_BYTES = 512
_MIN_HOLE_BYTES = 64
"""Less than a real disk's sector, so that small files get holes too."""


class _Inode:
    """A file's current content and its durable content."""

    __slots__ = ("_is_overwritten", "_kept_bytes", "_unwritten", "data", "durable", "modified_ms")

    def __init__(self, data: bytes = b"", durable: bytes = b"") -> None:
        self.data = bytearray(data)
        self.durable = durable
        self.modified_ms = 0
        self._is_overwritten = False
        self._kept_bytes = len(durable)
        """The durable prefix that no truncation has reached."""
        self._unwritten: list[slice] = []
        """Ranges that a failed sync marked clean without writing them."""

    def sync(self) -> None:
        self.durable = self._as_written()
        self._kept_bytes = len(self.durable)

    def fail_sync(self) -> None:
        """Mark dirty data as clean, as Linux does after reporting a write error."""
        begin = len(self.durable) if self.data.startswith(self.durable) else 0
        self._unwritten.append(slice(begin, len(self.data)))

    def rewrite(self, data: bytes | bytearray | memoryview) -> None:
        self.data[:] = data
        self._kept_bytes = 0
        self._unwritten.clear()
        self._is_overwritten = False

    def overwrite(self, data: bytes, position: int) -> None:
        end = position + len(data)
        self.data[position:end] = data
        self._is_overwritten = True
        before = [slice(one.start, min(one.stop, position)) for one in self._unwritten if one.start < position]
        self._unwritten = before + [slice(max(one.start, end), one.stop) for one in self._unwritten if one.stop > end]

    def truncate(self, size_bytes: int) -> None:
        del self.data[size_bytes:]
        self._kept_bytes = min(self._kept_bytes, size_bytes)
        self._unwritten = [
            slice(one.start, min(one.stop, size_bytes)) for one in self._unwritten if one.start < size_bytes
        ]

    def _as_written(self) -> bytes:
        """Return what the disk would have after a sync."""
        data = bytearray(self.data)
        for one in self._unwritten:
            data[one] = self.durable[one].ljust(one.stop - one.start, b"\0")
        return bytes(data)

    def after_power_cut(self, dice: Random) -> _Inode:
        content = self._torn(dice)
        survivor = _Inode(content, content)
        survivor.modified_ms = self.modified_ms
        return survivor

    def _torn(self, dice: Random) -> bytes:
        data, durable = self._as_written(), self.durable
        if data == durable:
            return durable
        if durable.startswith(data):  # truncated
            return dice.choice((durable, data))
        if not data.startswith(durable):
            if self._is_overwritten:
                return _mix_sectors(durable, data, dice)
            torn = dice.choice((durable, data, data[: dice.randrange(len(data) + 1)], bytes(len(data))))
            return durable[: self._kept_bytes] + torn[self._kept_bytes :]
        unsynced = data[len(durable) :]
        kept = dice.choice((0, len(unsynced), dice.randrange(len(unsynced) + 1)))
        chosen = dice.random()
        if chosen < 1 / 4:  # the size was updated, but the blocks were not written
            return _with_hole(durable, unsynced, kept, len(unsynced) - kept)
        if chosen < 1 / 2:  # blocks were written out of order
            hole = dice.randrange(len(unsynced) - kept + 1)
            return _with_hole(durable, unsynced, kept, hole)
        return durable + unsynced[:kept]


def _with_hole(durable: bytes, unsynced: bytes, position: int, size_bytes: int) -> bytes:
    """Zero a part of `unsynced`. As on a disk, data resumes only at a sector boundary."""
    data = durable + unsynced
    if not size_bytes:
        return data
    size_bytes = min(max(size_bytes, _MIN_HOLE_BYTES), len(unsynced))
    start = len(durable) + min(position, len(unsynced) - size_bytes)
    end = start + size_bytes
    end = min(end + -end % _SECTOR_BYTES, len(data))
    return data[:start] + bytes(end - start) + data[end:]


def _mix_sectors(old: bytes, new: bytes, dice: Random) -> bytes:
    size_bytes = dice.choice((len(old), len(new)))
    old, new = old.ljust(size_bytes, b"\0"), new + old[len(new) :]
    written_share = dice.choice((0, 1 / 2, 1))
    sectors = range(0, size_bytes, _SECTOR_BYTES)
    mixed = b"".join((new if dice.random() < written_share else old)[at : at + _SECTOR_BYTES] for at in sectors)
    return mixed[:size_bytes]


class _NameChange:
    """An unsynced change to a directory. An `inode` of None removes `path`."""

    __slots__ = ("inode", "path", "source")

    def __init__(self, path: str, inode: _Inode | None, source: str | None = None) -> None:
        self.path = path
        self.inode = inode
        self.source = source

    def apply(self, names: dict[str, _Inode]) -> None:
        if self.source is not None and names.pop(self.source, None) is None:
            return  # the creation of the source was lost
        if self.inode is None:
            names.pop(self.path, None)
        else:
            names[self.path] = self.inode


class MemoryFile:
    """An open file of a `MemoryFileSystem`, with the methods of `storage.fs.files.File`."""

    __slots__ = ("_clock", "_files", "_inode", "_path", "descriptor", "sync_descriptor")

    def __init__(self, files: MemoryFileSystem, path: str, inode: _Inode, descriptor: int, clock: Clock) -> None:
        self._files = files
        self._path = path
        self._inode = inode
        self._clock = clock
        self.descriptor = descriptor
        self.sync_descriptor = -1

    def append(self, data: bytes | bytearray | memoryview) -> None:
        self._inode.data += data
        self._inode.modified_ms = self._clock.wall_ms()

    def append_all(self, parts: Sequence[memoryview | bytearray]) -> None:
        for part in parts:
            self.append(part)

    def pwrite(self, data: bytes | bytearray, position: int) -> None:
        self._inode.overwrite(bytes(data), position)
        self._inode.modified_ms = self._clock.wall_ms()

    def pwrite_all(self, parts: list[bytes], position: int) -> None:
        self.pwrite(b"".join(parts), position)

    def pread(self, size_bytes: int, position: int) -> bytes:
        return bytes(self._inode.data[position : position + size_bytes])

    def size(self) -> int:
        return len(self._inode.data)

    def sync(self) -> None:
        self._files.sync_inode(self._path, self._inode)

    def truncate(self, size_bytes: int) -> None:
        self._inode.truncate(size_bytes)

    def preallocate(self, size_bytes: int) -> None: ...

    def is_resident(self, position: int, size_bytes: int) -> bool:
        return True

    def close(self) -> None: ...


class MemoryLock:
    """A file lock of a `MemoryFileSystem`."""

    __slots__ = ("_held", "_path")

    def __init__(self, held: set[str], path: str) -> None:
        self._held = held
        self._path = path

    def find_loss(self, marker: str | None) -> str | None:
        return None

    def release(self) -> None:
        self._held.discard(self._path)


class MemoryFileSystem:
    """A `storage.fs.files.FileSystem` in memory. New directories are durable immediately.

    Args:
        clock: The source of modification times.
    """

    __slots__ = (
        "_changes",
        "_clock",
        "_directories",
        "_durable_names",
        "_locks",
        "_names",
        "_opened",
        "_power_cuts",
        "sync_fails",
    )

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._names: dict[str, _Inode] = {}
        self._durable_names: dict[str, _Inode] = {}
        self._changes: list[_NameChange] = []
        self._directories: set[str] = {"/"}
        self._locks: set[str] = set()
        self._opened = 0
        self._power_cuts = 0
        self.sync_fails: Callable[[str], bool] | None = None
        """Called with the path at each file sync, which fails if it returns True."""

    # ---- crashes

    def kill(self) -> MemoryFileSystem:
        """Simulate a process crash.

        Returns:
            A file system with everything that was written, and no locks.
        """
        found = self._successor(self._names)
        found._durable_names = dict(self._durable_names)
        found._changes = list(self._changes)
        return found

    def cut_power(self, dice: Random) -> MemoryFileSystem:
        """Simulate a power cut.

        Args:
            dice: Chooses which unsynced changes survive.

        Returns:
            A file system with one possible outcome.
        """
        names = dict(self._durable_names)
        for change in self._changes:
            if dice.random() < 1 / 2:
                change.apply(names)
        torn = {id(inode): inode.after_power_cut(dice) for inode in names.values()}
        survivors = {path: torn[id(inode)] for path, inode in names.items()}
        found = self._successor(survivors)
        found._durable_names = dict(survivors)
        found._power_cuts += 1
        return found

    def _successor(self, names: dict[str, _Inode]) -> MemoryFileSystem:
        found = MemoryFileSystem(self._clock)
        found._names = dict(names)
        found._power_cuts = self._power_cuts
        found._directories = set(self._directories)
        return found

    # ---- the FileSystem interface

    def open(self, path: str, *, create: bool = False) -> MemoryFile:
        inode = self._names.get(path)
        if inode is None:
            if not create:
                raise _missing(path)
            inode = self._make(path)
        self._opened += 1
        return MemoryFile(self, path, inode, _DESCRIPTORS + self._opened, self._clock)

    def read(self, path: str) -> bytes:
        return bytes(self._inode(path).data)

    def write(self, path: str, data: bytes | bytearray | memoryview) -> None:
        inode = self._names.get(path) or self._make(path)
        inode.rewrite(data)
        inode.modified_ms = self._clock.wall_ms()

    def replace(self, path: str, data: bytes, *, durable: bool = True) -> None:
        temporary = path + ".tmp"
        self._names.pop(temporary, None)
        self.write(temporary, data)
        if durable:
            self.sync_file(temporary)
        self.rename(temporary, path)
        if durable:
            self.sync_directory(os.path.dirname(path))

    def list(self, path: str) -> builtins.list[str]:
        if path not in self._directories:
            raise _missing(path)
        prefix = path.rstrip("/") + "/"
        entries = [*self._names, *self._directories]
        return sorted({name[len(prefix) :].split("/")[0] for name in entries if name.startswith(prefix)} - {""})

    def exists(self, path: str) -> bool:
        return path in self._names or path in self._directories

    def is_directory(self, path: str) -> bool:
        return path in self._directories

    def size(self, path: str) -> int:
        return len(self._inode(path).data)

    def modified_ms(self, path: str) -> int:
        return self._inode(path).modified_ms

    def make_directory(self, path: str) -> None:
        while path not in self._directories:
            self._directories.add(path)
            path = os.path.dirname(path)

    def rename(self, source: str, target: str) -> None:
        if source in self._directories:
            self._rename_directory(source, target)
            return
        inode = self._inode(source)
        self._check_parent(target)
        del self._names[source]
        self._names[target] = inode
        self._changes.append(_NameChange(target, inode, source))

    def remove(self, path: str) -> None:
        if self._names.pop(path, None) is not None:
            self._changes.append(_NameChange(path, None))

    def remove_tree(self, path: str) -> None:
        for name in self._below(path, self._names):
            self.remove(name)
        self._directories -= {path, *self._below(path, self._directories)}

    def sync_file(self, path: str) -> None:
        self.sync_inode(path, self._inode(path))

    def sync_inode(self, path: str, inode: _Inode) -> None:
        """Sync a file. If `sync_fails` selects it, raise `OSError` and never write its dirty data."""
        if self.sync_fails is not None and self.sync_fails(path):
            inode.fail_sync()
            raise OSError(errno.EIO, os.strerror(errno.EIO), path)
        inode.sync()

    def sync_directory(self, path: str) -> None:
        if path not in self._directories:
            raise _missing(path)
        waiting, self._changes = self._changes, []
        parent = path.rstrip("/")
        for change in waiting:
            if change.path.rpartition("/")[0] == parent:
                change.apply(self._durable_names)
            else:
                self._changes.append(change)

    def sync_volume(self, path: str) -> bool:
        return False

    def volume_id(self, path: str) -> int:
        return 0

    def is_temporary(self) -> bool:
        return False

    def make_read_only(self, path: str) -> None:
        self._inode(path)

    def lock(self, path: str) -> MemoryLock | None:
        if path in self._locks:
            return None
        self._locks.add(path)
        return MemoryLock(self._locks, path)

    def boot_id(self) -> str:
        return str(self._power_cuts)

    def descriptor_limit(self) -> int:
        return 1024

    def volume_bytes(self, path: str) -> tuple[int, int]:
        return -1, -1

    # ---- helpers

    def _inode(self, path: str) -> _Inode:
        inode = self._names.get(path)
        if inode is None:
            raise _missing(path)
        return inode

    def _make(self, path: str) -> _Inode:
        self._check_parent(path)
        inode = self._names[path] = _Inode()
        inode.modified_ms = self._clock.wall_ms()
        self._changes.append(_NameChange(path, inode))
        return inode

    def _check_parent(self, path: str) -> None:
        if os.path.dirname(path) not in self._directories:
            raise _missing(path)

    def _rename_directory(self, source: str, target: str) -> None:
        """Rename a directory durably, preserving the sync state of its files."""
        for names in (self._names, self._durable_names):
            for name in self._below(source, names):
                names[target + name[len(source) :]] = names.pop(name)
        for change in self._changes:
            change.path = _moved(change.path, source, target)
            change.source = None if change.source is None else _moved(change.source, source, target)
        self._directories -= {source}
        self.make_directory(target)

    @staticmethod
    def _below(path: str, names: Iterable[str]) -> Sequence[str]:
        return [name for name in names if name.startswith(path + "/")]


def _moved(path: str, source: str, target: str) -> str:
    return target + path[len(source) :] if path.startswith(source + "/") else path


def _missing(path: str) -> FileNotFoundError:
    return FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
