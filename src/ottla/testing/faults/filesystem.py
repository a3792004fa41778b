"""A file system wrapper that injects I/O errors and power cuts.

`FaultyFileSystem` counts the calls that modify files. A chosen call raises `PowerCut`, possibly after a partial write,
and so does every later one. The wrapped file system then shows what survived.
"""

import builtins
import errno
import os
from collections.abc import Callable, Sequence
from random import Random

from ottla.server.storage.fs.files import File, FileSystem, Lock


class PowerCut(BaseException):
    """The simulated machine lost power during a call. `except Exception` does not catch it."""


class Faults:
    """The failure plan of a `FaultyFileSystem`.

    Args:
        random: Chooses the length of partial writes.
        cut_at: The number of the modifying call, from 0, that loses power.
    """

    __slots__ = ("calls", "cut_at", "error", "fails", "history", "is_cut", "random", "torn_bytes")

    def __init__(self, random: Random, cut_at: int | None = None) -> None:
        self.random = random
        self.calls = 0
        self.cut_at = cut_at
        self.is_cut = False
        self.error = errno.EIO
        self.fails: Callable[[str, str], bool] | None = None
        """Called with each call's name and path. If it returns True, the call fails with the errno `error`."""
        self.torn_bytes: int | None = None
        """How much of an append that `fails` selected is written. By default, `random` chooses."""
        self.history: list[tuple[str, str, int | None]] | None = None
        """If this is a list, the name, path and `extent` of each call are added to it."""

    def meet(self, call: str, path: str, extent: int | None = None) -> bool:
        """Count a modifying call.

        Args:
            call: The operation's name.
            path: The file that it modifies.
            extent: The position that it writes at, or the size that it sets.

        Returns:
            Whether power is lost during this call.

        Raises:
            OSError: `fails` selected the call.
            PowerCut: Power was lost earlier.
        """
        if self.is_cut:
            raise PowerCut
        self.check(call, path, extent)
        self.is_cut = self.calls == self.cut_at
        self.calls += 1
        return self.is_cut

    def check(self, call: str, path: str, extent: int | None = None) -> None:
        """Apply `fails` without counting the call.

        Args:
            call: The operation's name.
            path: The file that it uses.
            extent: The position that it reads at, or the size that it reserves.

        Raises:
            OSError: `fails` selected the call.
        """
        if self.history is not None:
            self.history.append((call, path, extent))
        if self.fails is not None and self.fails(call, path):
            raise OSError(self.error, os.strerror(self.error), path)


class FaultyFile:
    """An open file of a `FaultyFileSystem`, with the methods of `storage.fs.files.File`."""

    __slots__ = ("_faults", "_file", "_path")

    def __init__(self, file: File, path: str, faults: Faults) -> None:
        self._file = file
        self._path = path
        self._faults = faults

    @property
    def sync_descriptor(self) -> int:
        return -1

    @property
    def descriptor(self) -> int:
        return self._file.descriptor

    def append(self, data: bytes | bytearray | memoryview) -> None:
        try:
            is_last = self._faults.meet("append", self._path)
        except OSError:
            torn_bytes = self._faults.torn_bytes
            if torn_bytes is None:
                torn_bytes = self._faults.random.randrange(len(data))
            self._file.append(memoryview(data)[:torn_bytes])
            raise
        if is_last:
            self._file.append(memoryview(data)[: self._faults.random.randrange(len(data) + 1)])
            raise PowerCut
        self._file.append(data)

    def append_all(self, parts: Sequence[memoryview | bytearray]) -> None:
        for part in parts:
            self.append(part)

    def pwrite(self, data: bytes | bytearray, position: int) -> None:
        try:
            is_last = self._faults.meet("pwrite", self._path, position)
        except OSError:
            self._file.pwrite(data[: self._faults.random.randrange(len(data))], position)
            raise
        if is_last:
            self._file.pwrite(data[: self._faults.random.randrange(len(data) + 1)], position)
            raise PowerCut
        self._file.pwrite(data, position)

    def pwrite_all(self, parts: list[bytes], position: int) -> None:
        self.pwrite(b"".join(parts), position)

    def pread(self, size_bytes: int, position: int) -> bytes:
        self._faults.check("pread", self._path, position)
        return self._file.pread(size_bytes, position)

    def size(self) -> int:
        return self._file.size()

    def sync(self) -> None:
        if self._faults.meet("sync", self._path):
            raise PowerCut
        self._file.sync()

    def truncate(self, size_bytes: int) -> None:
        if self._faults.meet("truncate", self._path, size_bytes):
            raise PowerCut
        self._file.truncate(size_bytes)

    def preallocate(self, size_bytes: int) -> None:
        self._faults.check("preallocate", self._path, size_bytes)
        self._file.preallocate(size_bytes)

    def is_resident(self, position: int, size_bytes: int) -> bool:
        return self._file.is_resident(position, size_bytes)

    def close(self) -> None:
        self._file.close()


class FaultyFileSystem:
    """A `storage.fs.files.FileSystem` that fails according to a plan.

    Args:
        files: The file system to wrap.
        faults: The plan.
    """

    __slots__ = ("_files", "faults")

    def __init__(self, files: FileSystem, faults: Faults) -> None:
        self._files = files
        self.faults = faults

    def open(self, path: str, *, create: bool = False) -> FaultyFile:
        self.faults.check("open", path)
        if create and not self._files.exists(path):
            self._meet("create", path)
        return FaultyFile(self._files.open(path, create=create), path, self.faults)

    def read(self, path: str) -> bytes:
        return self._files.read(path)

    def write(self, path: str, data: bytes | bytearray | memoryview) -> None:
        if self.faults.meet("write", path):
            self._files.write(path, memoryview(data)[: self.faults.random.randrange(len(data) + 1)])
            raise PowerCut
        self._files.write(path, data)

    def replace(self, path: str, data: bytes, *, durable: bool = True) -> None:
        """Replace a file in separate steps, so that each can fail."""
        temporary = path + ".tmp"
        self.remove(temporary)
        self.write(temporary, data)
        if durable:
            self.sync_file(temporary)
        self.rename(temporary, path)
        if durable:
            self.sync_directory(os.path.dirname(path))

    def list(self, path: str) -> builtins.list[str]:
        return self._files.list(path)

    def exists(self, path: str) -> bool:
        return self._files.exists(path)

    def is_directory(self, path: str) -> bool:
        return self._files.is_directory(path)

    def size(self, path: str) -> int:
        return self._files.size(path)

    def modified_ms(self, path: str) -> int:
        return self._files.modified_ms(path)

    def make_directory(self, path: str) -> None:
        if not self._files.is_directory(path):
            self._meet("make_directory", path)
        self._files.make_directory(path)

    def rename(self, source: str, target: str) -> None:
        self._meet("rename", source)
        self._files.rename(source, target)

    def remove(self, path: str) -> None:
        if self._files.exists(path):
            self._meet("remove", path)
        self._files.remove(path)

    def remove_tree(self, path: str) -> None:
        if self._files.exists(path):
            self._meet("remove_tree", path)
        self._files.remove_tree(path)

    def sync_file(self, path: str) -> None:
        self._meet("sync_file", path)
        self._files.sync_file(path)

    def sync_directory(self, path: str) -> None:
        self._meet("sync_directory", path)
        self._files.sync_directory(path)

    def sync_volume(self, path: str) -> bool:
        return self._files.sync_volume(path)

    def volume_id(self, path: str) -> int:
        return self._files.volume_id(path)

    def is_temporary(self) -> bool:
        return self._files.is_temporary()

    def make_read_only(self, path: str) -> None:
        self._files.make_read_only(path)

    def lock(self, path: str) -> Lock | None:
        return self._files.lock(path)

    def boot_id(self) -> str:
        return self._files.boot_id()

    def descriptor_limit(self) -> int:
        return self._files.descriptor_limit()

    def volume_bytes(self, path: str) -> tuple[int, int]:
        return self._files.volume_bytes(path)

    def _meet(self, call: str, path: str) -> None:
        if self.faults.meet(call, path):
            raise PowerCut
