"""Writes a backup of a running or stopped broker. Raises `BackupError`, `DirectoryError` or `OSError`."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from typing import Final

from ottla._version import __version__
from ottla.clock import Clock
from ottla.model import METADATA_PARTITION, TopicId, TopicPartition, format_uuid
from ottla.storage.backup.cut import DirectoryCut, LogCut, directory_key, growing_files, is_copied_whole
from ottla.storage.backup.files import (
    CHUNK_BYTES,
    DIRECTORY_FILES,
    BackupError,
    BackupFiles,
    ShortFile,
    check_space,
    filling,
    is_inside,
    is_partition_file,
    read_chunks,
    sync_all,
    write_chunks,
)
from ottla.storage.backup.manifest import BackupManifest, StoredFile, prefixes, write_manifest
from ottla.storage.backup.request import HoldRequest, Pausing, post
from ottla.storage.backup.responder import LAST_BACKUP_FILE
from ottla.storage.backup.state import RETENTION_FILE, STATE_FILE, CopyState, check_usable, write_state
from ottla.storage.journal.file import unapplied_names
from ottla.storage.logdir.checkpoint_files import PARTITION_METADATA, format_partition_metadata, read_topic_id
from ottla.storage.logdir.directory import (
    CLUSTER_CACHE_MARKER,
    DELETE_SUFFIX,
    FUTURE_SUFFIX,
    LOCK_FILE,
    META_PROPERTIES,
    STRAY_SUFFIX,
    LocalLogDirectory,
)

INSIDE_NAME: Final = ".backup"
"""The only place for a backup inside a log directory. A broker would take another subdirectory for misplaced data."""
IN_CLUSTER: Final = "a cluster's data is in PostgreSQL and its object store; see docs/cluster-backup.md"

StartProgress = Callable[[int], Callable[[int], None]]
"""Takes a total in bytes, and returns the function that advances towards it."""


class BackupWriter:
    """One backup. After `run`, the attributes tell more about it."""

    manifest: BackupManifest

    def __init__(self, files: BackupFiles, clock: Clock, backup: str, start_progress: StartProgress) -> None:
        self.was_running = False
        self.shared_bytes = 0
        """The size of the segments that are hard links to the broker's."""
        self.offline: list[str] = []
        self._files = files
        self._clock = clock
        self._backup = backup
        self._start_progress = start_progress
        self._advance: Callable[[int], None] = lambda _: None
        self._request: HoldRequest | None = None
        self._entries: dict[str, StoredFile] = {}
        """A linked file has no hash until the hold has ended."""

    def run(
        self, paths: Sequence[str], find_registered: Callable[[str], Iterable[bytes]], retention: str = ""
    ) -> Pausing[None]:
        """Back up the log directories `paths`.

        Only for a stopped broker, `find_registered` reads the ids of its directories from the metadata in one of them,
        and `retention` stands in for an `.ottla-retention` that an earlier release did not write.
        """
        files = self._files
        directories, home = self._find_directories(paths)
        sources = dict(zip(prefixes(len(paths)), directories, strict=True))
        with filling(files, [self._backup], CopyState.INCOMPLETE_BACKUP):
            with suppress(PermissionError):  # a mounted volume; the metadata's directory is private anyway
                files.make_private(self._backup)
            for prefix in filter(None, sources):
                files.make_directory(self._path(prefix))
                write_state(files, self._path(prefix), CopyState.INCOMPLETE_BACKUP)
            with ExitStack() as locks:
                self.was_running = not all(self._keep_brokers_out(path, locks) for path in paths)
                if self.was_running:
                    locks.close()
                    time_ms = yield from self._copy_running(sources, home)
                else:
                    _check_complete(directories, set(map(format_uuid, find_registered(home.path))), is_exact=False)
                    time_ms = yield from self._copy_stopped(sources, home, retention)
            assert home.meta is not None
            self.manifest = BackupManifest(__version__, time_ms, home.meta.cluster_id, len(paths), self._entries)
            yield from self._seal(self.manifest)
        if self.was_running and not self.offline:
            with suppress(OSError):  # the backup is complete, and the metric errs on the safe side
                post(files, f"{home.path}/{LAST_BACKUP_FILE}", "\n")

    def _find_directories(self, paths: Sequence[str]) -> tuple[list[LocalLogDirectory], LocalLogDirectory]:
        """Return the directories, and the one with the metadata log."""
        directories = [LocalLogDirectory(self._files, path) for path in paths]
        check_usable(self._files, paths)
        for directory in directories:
            path, directory.meta = directory.path, directory.read_meta()
            if self._files.exists(f"{path}/{CLUSTER_CACHE_MARKER}"):
                raise BackupError(f"{path} is only a cache: {IN_CLUSTER}")
            if directory.meta is None:
                raise BackupError(f"{path} has no {META_PROPERTIES}; specify the broker's data directory with --data")
            if is_inside(self._backup, path) and not is_inside(self._backup, f"{path}/{INSIDE_NAME}"):
                raise BackupError(f"{self._backup} is inside {path}; choose another place, or {path}/{INSIDE_NAME}")
        homes = [one for one in directories if self._files.exists(one.partition_path(METADATA_PARTITION))]
        if len(homes) != 1 or len({one.meta[:2] for one in directories if one.meta}) != 1:
            raise BackupError(
                f"expected all log directories of one broker, exactly one of them with {METADATA_PARTITION}, but got "
                f"{', '.join(paths)}; list each once, as in --data DIR,DIR, including a separate metadata.log.dir"
            )
        return directories, homes[0]

    def _keep_brokers_out(self, path: str, locks: ExitStack) -> bool:
        """Lock a directory as a reader. Returns False if a broker uses it."""
        with suppress(FileNotFoundError):  # a copy may lack the file
            lock = self._files.lock_shared(f"{path}/{LOCK_FILE}")
            if lock is None:
                return False
            locks.callback(lock.release)
        return True

    def _copy_stopped(
        self, sources: dict[str, LocalLogDirectory], home: LocalLogDirectory, retention: str
    ) -> Pausing[int]:
        planned = self._list_stopped(sources)
        total_bytes = sum(size_bytes for _, size_bytes in planned.values())
        check_space(self._files, self._backup, total_bytes)
        self._advance = self._start_progress(total_bytes)
        for name, (path, size_bytes) in planned.items():
            yield from self._copy(path, name, size_bytes)
        if self._list_stopped(sources) != planned:
            raise BackupError(f"{home.path} changed during the backup, but no broker holds its {LOCK_FILE}; stop it")
        for name in [prefix + RETENTION_FILE for prefix, directory in sources.items() if directory is home]:
            if retention and name not in planned:
                self._write(name, retention.encode())
        return self._clock.wall_ms()

    def _list_stopped(self, sources: dict[str, LocalLogDirectory]) -> dict[str, tuple[str, int]]:
        """Return the path and size of all that a broker would read, including what it needs after a crash."""
        paths: dict[str, str] = {}
        for prefix, directory in sources.items():
            names = [*DIRECTORY_FILES, *unapplied_names(self._files, directory.path)]
            logs = [directory.partition_path(one) for one in (METADATA_PARTITION, *directory.partitions())]
            logs += [path for one in (DELETE_SUFFIX, FUTURE_SUFFIX, STRAY_SUFFIX) for path in directory.discarded(one)]
            for path in filter(self._files.is_directory, logs):
                needed = filter(is_partition_file, self._files.list(path))
                names += [f"{os.path.basename(path)}/{name}" for name in needed]
            paths |= {prefix + name: f"{directory.path}/{name}" for name in names}
        return {name: (path, self._files.size(path)) for name, path in paths.items() if self._files.exists(path)}

    def _copy_running(self, sources: dict[str, LocalLogDirectory], home: LocalLogDirectory) -> Pausing[int]:
        with closing(HoldRequest(self._files, self._clock, home.path)) as request:
            cuts, time_ms = yield from request.begin()
            _check_complete(sources.values(), set(cuts), is_exact=True)
            logs = [log for cut in cuts.values() for log in cut.logs]
            self.offline = [f"{log.topic}-{log.partition}" for log in logs if log.is_offline]
            self._advance = self._start_progress(sum(size for log in logs for _, size, _ in growing_files(log)))
            self._request = request
            try:
                for prefix, directory in sources.items():
                    yield from self._copy_directory(directory, cuts[directory_key(directory)], prefix)
            except FileNotFoundError as error:
                yield from request.end()  # raises if the hold has ended, which says more
                raise BackupError(f"{error.filename} has vanished during the backup; try again") from error
            self._request = None
            yield from request.end()
        return time_ms

    def _copy_directory(self, directory: LocalLogDirectory, cut: DirectoryCut, prefix: str) -> Pausing[None]:
        for name in (META_PROPERTIES, *unapplied_names(self._files, directory.path)):
            yield from self._copy_whole(f"{directory.path}/{name}", prefix + name)
        for name, text in cut.texts.items():
            self._write(prefix + name, text.encode())
        for log in cut.logs:
            partition, topic_id = TopicPartition(log.topic, log.partition), TopicId(bytes.fromhex(log.topic_id))
            if not log.is_created:
                self._write(f"{prefix}{partition}/{PARTITION_METADATA}", format_partition_metadata(topic_id).encode())
                continue
            # If the topic is deleted meanwhile, its directory is renamed, and a new topic may take the name.
            path, target, missing = directory.partition_path(partition), f"{prefix}{partition}", None
            try:
                yield from self._copy_log(log, path, target)
            except (FileNotFoundError, ShortFile) as error:
                missing = error
            is_there = self._files.exists(path) and read_topic_id(self._files, path) == topic_id
            if not is_there and partition != METADATA_PARTITION:
                self._forget(target)
                if not log.is_stray:  # that one was set aside for a new topic, like others that a backup leaves out
                    yield from self._copy_log(log, directory.discarded_path(partition, topic_id, DELETE_SUFFIX), target)
            elif missing is not None:
                raise missing

    def _copy_log(self, log: LogCut, path: str, target: str) -> Pausing[None]:
        self._files.make_directory(self._path(target))
        for name, size_bytes, is_inactive in growing_files(log):
            if not (is_inactive and self._link(f"{path}/{name}", f"{target}/{name}", size_bytes)):
                yield from self._copy(f"{path}/{name}", f"{target}/{name}", size_bytes)
        for name in self._files.list(path):
            if is_copied_whole(log, name):
                try:
                    yield from self._copy_whole(f"{path}/{name}", f"{target}/{name}")
                except FileNotFoundError:
                    if not name.endswith(".snapshot"):  # opening a log removes those that it does not need
                        raise

    def _forget(self, target: str) -> None:
        self._files.remove_tree(self._path(target))
        for name in [name for name in self._entries if name.startswith(f"{target}/")]:
            del self._entries[name]

    def _link(self, source: str, name: str, size_bytes: int) -> bool:
        """Returns False if the file must be copied, for example to another file system."""
        self._keep_hold()
        try:
            if self._files.size(source) != size_bytes:
                return False
            self._files.link(source, self._path(name))
        except OSError:
            return False
        self._entries[name] = StoredFile(size_bytes, self._files.modified_ms(self._path(name)), "")
        return True

    def _copy(self, source: str, name: str, size_bytes: int) -> Pausing[None]:
        check_space(self._files, self._backup, size_bytes)
        modified_ms = self._files.modified_ms(source)
        chunks = write_chunks(self._files, self._path(name), read_chunks(self._files, source, size_bytes))
        self._entries[name] = StoredFile(size_bytes, modified_ms, (yield from self._hash(chunks)))
        self._files.set_modified_ms(self._path(name), modified_ms)

    def _copy_whole(self, source: str, name: str) -> Pausing[None]:
        """Copy a file that the cut does not measure. A small one is read at once, as the broker may replace it."""
        if (size_bytes := self._files.size(source)) > CHUNK_BYTES:
            yield from self._copy(source, name, size_bytes)
            return
        self._keep_hold()
        modified_ms = self._files.modified_ms(source)
        self._write(name, self._files.read(source), modified_ms)
        yield 0

    def _write(self, name: str, data: bytes, modified_ms: int | None = None) -> None:
        path, modified_ms = self._path(name), self._clock.wall_ms() if modified_ms is None else modified_ms
        self._files.make_directory(os.path.dirname(path))
        self._files.write(path, data)
        self._files.set_modified_ms(path, modified_ms)
        self._entries[name] = StoredFile(len(data), modified_ms, hashlib.sha256(data).hexdigest())

    def _hash(self, chunks: Iterator[bytes]) -> Pausing[str]:
        digest = hashlib.sha256()
        for chunk in chunks:
            digest.update(chunk)
            self._advance(len(chunk))
            self._keep_hold()
            yield 0
        return digest.hexdigest()

    def _keep_hold(self) -> None:
        if self._request is not None:
            self._request.note_progress()

    def _seal(self, manifest: BackupManifest) -> Pausing[None]:
        """The state of the top directory changes last, and makes this a backup."""
        for name, entry in self._entries.items():
            if not entry.sha256:
                sha256 = yield from self._hash(read_chunks(self._files, self._path(name), entry.size_bytes))
                self._entries[name] = entry._replace(sha256=sha256)
                self.shared_bytes += entry.size_bytes
        sync_all(self._files, [self._path(name) for name in self._entries])
        marked, state = list(dict.fromkeys([*prefixes(manifest.directories), ""])), f"{CopyState.BACKUP}\n".encode()
        for prefix in marked:
            self._entries[prefix + STATE_FILE] = StoredFile(
                len(state), manifest.time_ms, hashlib.sha256(state).hexdigest()
            )
        write_manifest(self._files, self._backup, manifest)
        for prefix in marked:
            write_state(self._files, self._path(prefix), CopyState.BACKUP)

    def _path(self, name: str) -> str:
        return f"{self._backup}/{name}".removesuffix("/")


def _check_complete(directories: Iterable[LocalLogDirectory], expected: set[str], *, is_exact: bool) -> None:
    """A stopped broker's metadata does not list a separate `metadata.log.dir`, so that check is not exact."""
    keys = sorted(map(directory_key, directories))
    if not expected <= set(keys) or len(set(keys)) < len(keys) or (is_exact and len(keys) != len(expected)):
        raise BackupError(
            f"the broker's log directories have the ids {', '.join(sorted(expected))}, but those given have "
            f"{', '.join(keys)} (see {META_PROPERTIES}); list each once, as in --data DIR,DIR"
        )
