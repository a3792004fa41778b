"""A cluster broker's data directory, which holds nothing that must survive the process."""

import errno
import itertools
import os
import shutil
import tempfile
from functools import partial
from typing import Final

from ottla.server.cluster.errors import ClusterError
from ottla.server.storage.fs.files import LocalFile, LocalFileSystem, Lock
from ottla.server.storage.logdir.directory import CLUSTER_CACHE_MARKER, LOCK_FILE, is_system_name
from ottla.server.storage_interface import Offload

MIN_FREE_BYTES: Final = 4 << 20
"""Enough for one block of a sealed segment."""
_CONTENTS: Final = "cache"
_MARKER_TEXT: Final = b"This directory is the cache of an Ottla cluster broker, which clears it at every start.\n"


class CacheFileSystem(LocalFileSystem):
    """Creates a log's directory with its first file, so that leading an idle partition costs no I/O."""

    def open(self, path: str, *, create: bool = False) -> LocalFile:
        if create:
            os.makedirs(os.path.dirname(path), exist_ok=True)
        return super().open(path, create=create)


class CacheDirectory:
    """Hands out paths that are never reused, so that the files of an earlier leadership are never read."""

    def __init__(self, path: str, offload: Offload) -> None:
        self.path = path
        self.filesystem = CacheFileSystem()
        self._offload = offload
        self._contents = f"{path}/{_CONTENTS}"
        self._marker = f"{path}/{CLUSTER_CACHE_MARKER}"
        self._numbers = itertools.count()
        self._lock: Lock | None = None

    def check(self) -> None:
        """Raise `ClusterError` unless the directory is missing, empty or marked as a cache. Changes nothing."""
        names = os.listdir(self.path) if self.filesystem.exists(self.path) else []
        if CLUSTER_CACHE_MARKER in names:
            return
        if _CONTENTS in names and _has_only_folders(self._contents):  # all files were deleted, including the marker
            names.remove(_CONTENTS)
        if not all(map(is_system_name, names)):
            raise ClusterError(
                f"{self.path} is not empty and is not a cluster broker's cache; choose an empty directory (--data), "
                "and move a single broker's data with `ottla cluster import`"
            )

    def open(self) -> None:
        """Lock, mark and clear the directory. Raises `ClusterError`, `OSError`."""
        os.makedirs(self.path, exist_ok=True)
        lock = self.filesystem.lock(f"{self.path}/{LOCK_FILE}")
        if lock is None:
            raise ClusterError(f"{self.path} is in use by another broker; give each broker its own directory (--data)")
        try:
            self.check()
            self.filesystem.write(self._marker, _MARKER_TEXT)
            self.filesystem.sync_directory(self.path)
            self.filesystem.remove_tree(self._contents)
            os.mkdir(self._contents)
        except BaseException:
            lock.release()
            raise
        self._lock = lock

    def probe(self) -> None:
        """Raise `OSError` unless the cache has space and accepts a new file. Blocks."""
        os.makedirs(self._contents, exist_ok=True)
        if not os.path.exists(self._marker):  # deleted by hand; unmarked, the cache would be refused at the next start
            self.filesystem.write(self._marker, _MARKER_TEXT)
        if shutil.disk_usage(self._contents).free < MIN_FREE_BYTES:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), self.path)
        with tempfile.TemporaryFile(dir=self._contents) as file:
            file.write(b"probe")

    def new_path(self, label: str) -> str:
        return f"{self._contents}/{label[-200:]}.{next(self._numbers)}"

    def remove_later(self, directory: str) -> None:
        if os.path.exists(directory):
            self._offload.submit(partial(shutil.rmtree, directory, ignore_errors=True), lambda _: None)

    def close(self) -> None:
        if self._lock is not None:
            shutil.rmtree(self._contents, ignore_errors=True)
            self._lock.release()
            self._lock = None


def _has_only_folders(path: str) -> bool:
    """Return whether `path` is a folder with no file or link at any depth."""
    if os.path.islink(path) or not os.path.isdir(path):
        return False
    return all(_has_only_folders(f"{path}/{name}") for name in os.listdir(path))
