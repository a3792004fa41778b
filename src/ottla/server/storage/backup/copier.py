"""Puts single files into a new backup, and keeps the list of them for its manifest."""

import hashlib
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ottla.common.clock import Clock
from ottla.server.storage.backup.files import CHUNK_BYTES, BackupFiles, check_space, read_chunks, write_chunks
from ottla.server.storage.backup.manifest import StoredFile
from ottla.server.storage.backup.request import Pausing
from ottla.server.storage.byte_progress import Advance


class Copier:
    """A `name` is a path relative to the backup. All methods raise `OSError`."""

    def __init__(self, files: BackupFiles, clock: Clock, backup: str, on_activity: Callable[[], None]) -> None:
        """`on_activity` is called for every file and every chunk."""
        self.entries: dict[str, StoredFile] = {}
        """A linked file has no hash until `hash_linked`."""
        self.omitted: dict[str, str] = {}
        """By name, why a file or directory is not in the backup."""
        self.advance: Advance = lambda _: None
        self._files = files
        self._clock = clock
        self._backup = backup
        self._on_activity = on_activity

    def path(self, name: str) -> str:
        return f"{self._backup}/{name}".removesuffix("/")

    def link(self, source: str, name: str, size_bytes: int) -> bool:
        """Returns False if the file must be copied, for example to another file system."""
        self._on_activity()
        try:
            if self._files.size(source) != size_bytes:
                return False
            self._files.link(source, self.path(name))
        except OSError:
            return False
        self.entries[name] = StoredFile(size_bytes, self._files.modified_ms(self.path(name)), "")
        return True

    def hash_linked(self, name: str) -> Pausing[None]:
        entry = self.entries[name]
        sha256 = yield from self._hash(read_chunks(self._files, self.path(name), entry.size_bytes))
        self.entries[name] = entry._replace(sha256=sha256)

    def copy(self, source: str, name: str, size_bytes: int) -> Pausing[None]:
        """Copy the first `size_bytes` of a file."""
        check_space(self._files, self._backup, size_bytes)
        modified_ms = self._files.modified_ms(source)
        chunks = read_chunks(self._files, source, size_bytes)
        sha256 = yield from self._hash(write_chunks(self._files, self.path(name), chunks))
        self._files.set_modified_ms(self.path(name), modified_ms)
        self.entries[name] = StoredFile(size_bytes, modified_ms, sha256)

    def copy_whole(self, source: str, name: str) -> Pausing[None]:
        """A small file is read at once, because a running broker may replace it."""
        size_bytes = self._files.size(source)
        if size_bytes > CHUNK_BYTES:
            yield from self.copy(source, name, size_bytes)
            return
        self._on_activity()
        modified_ms = self._files.modified_ms(source)
        self.write(name, self._files.read(source), modified_ms)
        yield 0

    def write(self, name: str, data: bytes, modified_ms: int | None = None) -> None:
        path = self.path(name)
        if modified_ms is None:
            modified_ms = self._clock.wall_ms()
        self._files.make_directory(os.path.dirname(path))
        self._files.write(path, data)
        self._files.set_modified_ms(path, modified_ms)
        self.entries[name] = StoredFile(len(data), modified_ms, hashlib.sha256(data).hexdigest())

    @contextmanager
    def omitting(self, source: str, name: str) -> Iterator[None]:
        """Leave `name` out if `source` cannot be read, so that one bad sector does not cost the whole backup.

        An error with another path is raised, because it comes from the destination.
        """
        try:
            yield
        except OSError as error:
            if error.filename != source:
                raise
            self._files.remove(self.path(name))
            self.entries.pop(name, None)
            self.omitted[name] = f"cannot read {source}: {error.strerror}"

    def forget(self, directory: str) -> None:
        """Remove what was copied into a directory of the backup."""
        self._files.remove_tree(self.path(directory))
        for names in (self.entries, self.omitted):
            for name in [name for name in names if f"{name}/".startswith(f"{directory}/")]:
                del names[name]

    def _hash(self, chunks: Iterator[bytes]) -> Pausing[str]:
        digest = hashlib.sha256()
        for chunk in chunks:
            digest.update(chunk)
            self.advance(len(chunk))
            self._on_activity()
            yield 0
        return digest.hexdigest()
