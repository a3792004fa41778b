"""A disk in memory with limited space and descriptors, on which any operation can fail or be the last one."""

import errno
import os
from functools import partial

from ottla.common.system.system import SyncNotStarted
from ottla.server.storage.journal.layout import FILE_NAME as JOURNAL
from ottla.testing.faults.filesystem import PowerCut
from ottla.testing.memory import MemoryFile, MemoryFileSystem

VOLUME_BYTES = 1 << 40
REPORTED_FREE_BYTES = 8 << 20
"""Keeps the default journal small enough to be created and reused within a run."""


class Device:
    """The faults and counters of the disk. Unlike a `Disk`, it outlives a crash."""

    def __init__(self, random, trace):
        self.random = random
        self.trace = trace
        self.block_bytes = random.choice((1, 1, 512, 4096))
        self.descriptor_limit = random.choice((128, 1024))
        self.reserved = {}
        """Preallocated bytes by inode."""
        self.written_bytes = self.read_bytes = self.operations = self.boots = 0
        self.journal_writes = []
        """The size of each write into an existing journal. They also count in `written_bytes`."""
        self.has_failed_sync = False
        self.can_sync_volume = random.random() < 0.4
        self.triggers = {}
        """Functions to call once: before the operation with a number or a name, or after the response of an API."""
        self.has_linked_partitions = random.random() < 0.5
        self.errors = 0
        self.on_journal_release = lambda: None
        self.on_operation = lambda operation, path: None
        self.delay = lambda path: None
        """Lets an operation hang; see `hangs.py`."""
        self.size_bytes = None
        """The capacity without a fault. None is unlimited."""
        self.heal()

    def heal(self):
        self.capacity_bytes, self.max_open_files = self.size_bytes, None
        self.error_rate = self.sync_error_rate = self.close_error_rate = 0
        self.after_failed_sync = None
        """A function to call just before the operation that follows a failed sync."""
        self.triggers.clear()

    def error(self, number, operation, path):
        self.errors += 1
        self.trace(f"disk: {errno.errorcode[number]} in {operation} {path}")
        return OSError(number, os.strerror(number), path)


def _fallible(method, *, opens=False):
    def call(self, path, *arguments):
        self.begin(method.__name__, path, opens=opens)
        return method(self, path, *arguments)

    return call


class Disk(MemoryFileSystem):
    """The file system as one broker process sees it."""

    def __init__(self, clock, device):
        super().__init__(clock)
        self.device = device
        self.open_files = {}
        self.is_detached = False
        self.sync_fails = self._does_sync_fail
        self._directory_changes = []
        """The unsynced creations and renames of directories, as old name or None, and new name."""

    def kill(self):
        disk = super().kill()
        disk._directory_changes = list(self._directory_changes)
        return disk

    def cut_power(self, rng):
        """Sometimes nothing unsynced survives."""
        return self.lose_unsynced() if rng.random() < 0.25 else self.tear_unsynced(rng)

    def tear_unsynced(self, rng):
        """Return the disk after a power cut that keeps a random part of what is unsynced."""
        return self._undo_directory_changes(super().cut_power(rng), lambda: rng.random() < 0.5)

    def lose_unsynced(self, surviving_names=slice(0)):
        """Return the disk after a power cut that keeps no unsynced data, and a slice of the unsynced name changes."""
        inodes = dict(self._durable_names)
        for change in self._changes[surviving_names]:
            change.apply(inodes)
        names = {path: type(inode)(inode.durable, inode.durable) for path, inode in inodes.items()}
        for path, inode in names.items():
            inode.modified_ms = inodes[path].modified_ms
        return self._undo_directory_changes(self._successor(names), lambda: surviving_names == slice(None))

    def _undo_directory_changes(self, disk, survives):
        """A change of a directory also survives if a later one depends on it."""
        kept = set()
        for old, new in reversed(self._directory_changes):
            if kept & {old, new} - {None} or survives():
                kept |= {old, new}
            else:
                self.device.trace("disk: undone:", old, "->", new)
                disk._names = _undo(disk._names, old, new)
                disk._directories = set(_undo(dict.fromkeys(disk._directories), old, new))
        disk._durable_names = dict(disk._names)
        return disk

    def durable_files(self, part):
        """Return what a power cut cannot take of the files whose path contains `part`."""
        names = {path: inode.durable for path, inode in self._durable_names.items() if part in path}
        for old, new in reversed(self._directory_changes):
            names = _undo(names, old, new)
        return names

    def settled_inode(self, path):
        """Return a file that exists both now and after any power cut, or None."""
        inode = self._names.get(path)
        return inode if inode is self._durable_names.get(path) else None

    def contents(self):
        """Return every file's bytes by path, without faults."""
        return {path: inode.data for path, inode in self._names.items()}

    def fingerprint(self):
        """Return a value that differs between disks that differ now or could after a power cut."""
        files = frozenset((path, bytes(inode.data), inode.durable) for path, inode in self._names.items())
        unsynced = len(self._changes), len(self._directory_changes)
        return hash((files, frozenset(self._durable_names), frozenset(self._directories), unsynced))

    def leaked_files(self):
        """Return the paths of deleted files that are still open."""
        named = set(self._names.values())
        return [file._path for file, inode in self.open_files.items() if inode not in named]

    def used_bytes(self):
        return sum(map(self._allocated_bytes, {*self._names.values(), *self.open_files.values()}))

    def writable_bytes(self, inode):
        """Return the size to which a file can grow."""
        return self._allocated_bytes(inode) + self._free_bytes()

    def begin(self, operation, path, *, opens=False, may_fail=True):
        """Count an operation, and raise the fault that it meets."""
        device = self.device
        if not self.is_detached:
            device.operations += 1
            device.trace("file:", operation, path)
            device.on_operation(operation, path)
            device.delay(path)
            if trigger := device.triggers.pop(device.operations, None) or device.triggers.pop(operation, None):
                trigger()
        if self.is_detached:
            raise PowerCut
        if opens and device.max_open_files is not None and len(self.open_files) >= device.max_open_files:
            raise device.error(errno.EMFILE, operation, path)
        if may_fail and device.error_rate and device.random.random() < device.error_rate:
            raise device.error(errno.EIO, operation, path)

    def store(self, inode, path, data, position, write):
        """Call `write` with as much of `data` as fits at `position`, and raise unless that is all."""
        device = self.device
        size, number = self.writable_bytes(inode) - position, errno.ENOSPC
        if len(data) and device.error_rate and device.random.random() < device.error_rate:
            size, number = min(size, device.random.randrange(len(data))), errno.EIO
        write(data[:size])
        if not path.endswith(".cleaned"):  # the passes of a compaction can outlast many operations of the cost drill
            device.written_bytes += min(size, len(data))
        if size < len(data):
            raise device.error(number, "write", path)

    list = _fallible(MemoryFileSystem.list, opens=True)
    remove_tree = _fallible(MemoryFileSystem.remove_tree, opens=True)
    exists = _fallible(MemoryFileSystem.exists)
    is_directory = _fallible(MemoryFileSystem.is_directory)
    size = _fallible(MemoryFileSystem.size)
    modified_ms = _fallible(MemoryFileSystem.modified_ms)
    rename = _fallible(MemoryFileSystem.rename)
    make_read_only = _fallible(MemoryFileSystem.make_read_only)

    def remove(self, path):
        self.begin("remove", path)
        super().remove(path)
        if path.endswith(JOURNAL):
            self.device.on_journal_release()

    def open(self, path, *, create=False):
        self.begin("open", path, opens=True)
        descriptor = super().open(path, create=create).descriptor
        file = DiskFile(self, path, self._inode(path), descriptor, self._clock)
        self.open_files[file] = self._inode(path)
        return file

    def read(self, path):
        self.begin("read", path, opens=True)
        data = super().read(path)
        self.device.read_bytes += len(data)
        return data

    def write(self, path, data):
        self.begin("open", path, opens=True)
        super().write(path, b"")
        self.begin("write", path, may_fail=False)
        self.store(self._inode(path), path, data, 0, self._inode(path).rewrite)

    def make_directory(self, path):
        if path not in self._directories:
            self.begin("make_directory", path)
            if not self._free_bytes():
                raise self.device.error(errno.ENOSPC, "make_directory", path)
            self._directory_changes.append((None, path))
        super().make_directory(path)

    def sync_file(self, path):
        self._open_for_sync("sync_file", path)
        super().sync_file(path)

    def sync_inode(self, path, inode):
        """As on Linux, a write error is also reported once through every descriptor that is open at the time."""
        try:
            super().sync_inode(path, inode)
        except OSError:
            for file, opened in self.open_files.items():
                file.has_write_error |= opened is inode
            raise

    def sync_directory(self, path):
        self._open_for_sync("sync_directory", path)
        if self._does_sync_fail(path):
            raise self.device.error(errno.EIO, "sync_directory", path)
        self._sync_entries(path)

    def _sync_entries(self, path):
        """The removal of a subdirectory is made durable with those of its files."""
        super().sync_directory(path)
        self._directory_changes = [one for one in self._directory_changes if os.path.dirname(one[1]) != path]
        for directory in {os.path.dirname(change.path) for change in self._changes} - self._directories:
            if os.path.dirname(directory) == path:
                self._directories.add(directory)
                super().sync_directory(directory)
                self._directories.remove(directory)

    def sync_volume(self, path):
        if not self.device.can_sync_volume:
            return False
        try:
            self._open_for_sync("sync_volume", path)
        except OSError:
            return False
        volume = self._volume_of(path)
        for name, inode in self._names.items():
            if self._volume_of(name) == volume:
                inode.sync()
        for directory in sorted(self._directories):
            if self._volume_of(directory) == volume:
                self._sync_entries(directory)
        return True

    def volume_id(self, path):
        self.begin("volume_id", path)
        return self._volume_of(path)

    def _volume_of(self, path):
        """Each log directory is a volume. Some runs have the second partition of each topic on another one."""
        _, log_directory, partition, *_ = f"{path}/".split("/")
        return 0 if self.device.has_linked_partitions and partition.endswith("-1") else 1 + (log_directory == "more")

    def boot_id(self):
        return str(self.device.boots)

    def descriptor_limit(self):
        return self.device.descriptor_limit

    def volume_bytes(self, path):
        return VOLUME_BYTES, min(self._free_bytes(), REPORTED_FREE_BYTES)

    def _open_for_sync(self, operation, path):
        try:
            self.begin(operation, path, opens=True)
        except OSError as error:
            raise SyncNotStarted(error.errno, error.strerror, path) from error

    def _does_sync_fail(self, path):
        device = self.device
        fails = bool(device.sync_error_rate) and device.random.random() < device.sync_error_rate
        if fails:
            device.has_failed_sync = True
            device.errors += 1
            device.trace(f"disk: failed fsync of {path}")
            if device.after_failed_sync is not None:
                device.triggers[device.operations + 1] = device.after_failed_sync
        return fails

    def _allocated_bytes(self, inode):
        size = max(len(inode.data), self.device.reserved.get(inode, 0))
        return size + -size % self.device.block_bytes

    def _free_bytes(self):
        capacity = self.device.capacity_bytes
        return VOLUME_BYTES if capacity is None else max(0, capacity - self.used_bytes())

    def _rename_directory(self, source, target):
        self._directories.add(target)  # a rename needs no space, and cannot fail halfway
        super()._rename_directory(source, target)
        self._directory_changes.append((source, target))

    def _successor(self, names):
        disk = Disk(self._clock, self.device)
        disk._names, disk._directories = dict(names), set(self._directories)
        disk._directories.update(map(os.path.dirname, names))  # a power cut can undo `remove_tree`
        return disk


def _undo(names, old, new):
    """Return a dictionary by path as it was before the directory `new` was created, or renamed from `old`."""
    below = f"{new}/"
    others = {path: value for path, value in names.items() if not f"{path}/".startswith(below)}
    if old is None or len(others) == len(names):
        return others
    return others | {old + path[len(new) :]: value for path, value in names.items() if path not in others}


class DiskFile(MemoryFile):
    has_write_error = has_appended = False

    def append(self, data):
        self.has_appended = True
        self._begin("append", may_fail=False)
        self._files.store(self._inode, self._path, data, self.size(), super().append)

    def pwrite(self, data, position):
        self._begin("pwrite", may_fail=False)
        self._files.store(self._inode, self._path, data, position, partial(super().pwrite, position=position))
        if self._path.endswith(JOURNAL):
            self._files.device.journal_writes.append(len(data))
            if not position:
                self._files.device.on_journal_release()

    def pread(self, size_bytes, position):
        self._begin("pread")
        data = super().pread(size_bytes, position)
        self._files.device.read_bytes += len(data)
        return data

    def sync(self):
        self._begin("sync", may_fail=False)
        try:
            if self.has_write_error:
                self._files.device.has_failed_sync = True
                raise self._files.device.error(errno.EIO, "sync", self._path)
            super().sync()
        finally:
            self.has_write_error = False

    def truncate(self, size_bytes):
        self._begin("truncate")
        self._files.device.reserved.pop(self._inode, None)
        super().truncate(size_bytes)

    def preallocate(self, size_bytes):
        self._begin("preallocate")
        device = self._files.device
        if size_bytes > self._files.writable_bytes(self._inode):
            raise device.error(errno.ENOSPC, "preallocate", self._path)
        device.reserved[self._inode] = max(size_bytes, device.reserved.get(self._inode, 0))

    def close(self):
        """As on NFS, this may be the only call that reports a failed write."""
        device = self._files.device
        del self._files.open_files[self]
        may_fail = device.close_error_rate and self.has_appended and self._path.endswith(".log")
        if may_fail and not self._files.is_detached and device.random.random() < device.close_error_rate:
            self._inode.fail_sync()
            raise device.error(errno.EDQUOT, "close", self._path)

    def _begin(self, operation, *, may_fail=True):
        self._files.begin(operation, self._path, may_fail=may_fail)
        assert self in self._files.open_files, f"{operation} on the closed file {self._path}"
