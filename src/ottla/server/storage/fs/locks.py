"""The lock of a data directory, and what happens once it no longer protects that directory.

A lock belongs to an open file, not to a path. After `rm -r`, a rename or an unmount, writes through open files still
succeed but are lost, and the path may lead to another broker's data. So the holder asks `find_loss` regularly. From the
first loss until the lock is released, `LocalFileSystem` refuses to use any path in that directory.
"""

import errno
import os
import sys
from contextlib import suppress
from typing import Final
lazy import fcntl

from ottla.server.storage.fs.links import is_file_at

LOCK_FILE: Final = ".lock"

_lost: Final[dict[LocalLock, str]] = {}
"""Each lost lock of this process, with the prefix of the paths that it protected."""


class LocalLock:
    """A file lock, which the kernel releases when the process exits."""

    def __init__(self, descriptor: int, path: str, directory_descriptor: int = -1) -> None:
        self._descriptor = descriptor
        self._prefix = path.removesuffix(LOCK_FILE)
        self._directory_descriptor = directory_descriptor

    def find_loss(self, marker: str | None) -> str | None:
        loss = self._compare(marker) if self._directory_descriptor >= 0 else None
        if loss is not None:
            _lost[self] = self._prefix
        if self._directory_descriptor < 0:  # another thread has released the lock meanwhile
            _lost.pop(self, None)
            return None
        return loss

    def _compare(self, marker: str | None) -> str | None:
        try:
            if not is_file_at(self._directory_descriptor, self._prefix or os.curdir):
                return "it was removed, renamed, replaced or unmounted"
            if not is_file_at(self._descriptor, self._prefix + LOCK_FILE):
                return f"its {LOCK_FILE} was removed or replaced, so another broker could be using it"
            if marker is not None:
                os.stat(self._prefix + marker)
        except FileNotFoundError:
            return f"its {marker} was removed"
        except OSError as error:  # other errors prove nothing, and writes report their own
            return f"it is gone ({error.strerror})" if error.errno in (errno.ESTALE, errno.ENOTDIR) else None
        return None

    def release(self) -> None:
        directory_descriptor, self._directory_descriptor = self._directory_descriptor, -1
        _lost.pop(self, None)
        if directory_descriptor >= 0:
            os.close(directory_descriptor)
        os.close(self._descriptor)


def hold_directory(lock_path: str) -> int | None:
    """Open and lock the directory of a `LOCK_FILE`, and return its descriptor, or -1 for any other file.

    Returns None if someone has removed the lock file of a broker that is still running. Other programs lock directories
    too, as systemd-tmpfiles does, so nothing but that is a conflict. Raises `OSError`.
    """
    if sys.platform == "win32" or os.path.basename(lock_path) != LOCK_FILE:
        return -1
    descriptor = os.open(os.path.dirname(lock_path) or os.curdir, os.O_RDONLY | os.O_CLOEXEC)
    with suppress(OSError):  # NFS cannot lock directories
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if not os.path.exists(lock_path) and os.listdir(descriptor):
                os.close(descriptor)
                return None
    return descriptor


def check_not_lost(path: str) -> None:
    """Raise `OSError` for a path in a directory whose lock this process has lost."""
    if not _lost:
        return
    lost_prefixes = tuple(_lost.copy().values())  # copied, because another thread may add or release a lock
    if f"{path}/".startswith(lost_prefixes):
        raise OSError(errno.ESTALE, "the broker has lost this log directory", path)
