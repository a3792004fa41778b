"""The file system of an embedded broker: real files that are never synced, on a disk that can become full."""

import errno
from collections.abc import Sequence
from random import Random
from typing import Final

from ottla.server.storage.fs.files import File, LocalFileSystem
from ottla.testing.faults.fault import Fault
from ottla.testing.faults.filesystem import Faults, FaultyFile, FaultyFileSystem

_NEEDS_SPACE: Final = frozenset({"append", "create", "write", "make_directory"})


class ScratchDisk(FaultyFileSystem):
    """Serves one run of a broker. Writes fail with ENOSPC while any fault in `full` is active."""

    def __init__(self) -> None:
        super().__init__(LocalFileSystem(), Faults(Random(0)))
        self.faults.error = errno.ENOSPC
        self.faults.fails = self._lacks_space
        self.full: Sequence[Fault] = ()
        self._open_files: set[FaultyFile] = set()

    def open(self, path: str, *, create: bool = False) -> FaultyFile:
        if create and not self.exists(path):
            self.faults.check("create", path)
        return _ScratchFile(self._files.open(path, create=create), path, self.faults, self._open_files)

    def close(self) -> None:
        """Close the files that a crashed broker left open."""
        for file in list(self._open_files):
            file.close()

    def sync_file(self, path: str) -> None:
        pass

    def sync_directory(self, path: str) -> None:
        pass

    def sync_volume(self, path: str) -> bool:
        return True

    def is_temporary(self) -> bool:
        return True

    def volume_bytes(self, path: str) -> tuple[int, int]:
        total, usable = super().volume_bytes(path)
        return total, 0 if any(fault.is_active for fault in self.full) else usable

    def _lacks_space(self, call: str, path: str) -> bool:
        for fault in self.full:
            if fault.is_active and call in _NEEDS_SPACE:
                fault.hits += 1
                return True
        return False


class _ScratchFile(FaultyFile):
    def __init__(self, file: File, path: str, faults: Faults, open_files: set[FaultyFile]) -> None:
        super().__init__(file, path, faults)
        self._open_files = open_files
        open_files.add(self)

    def sync(self) -> None:
        pass

    def preallocate(self, size_bytes: int) -> None:
        pass

    def close(self) -> None:
        if self in self._open_files:
            self._open_files.remove(self)
            super().close()
