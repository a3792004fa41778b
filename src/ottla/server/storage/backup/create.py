"""Writes a backup of a running or stopped broker. Raises `BackupError`, `DirectoryError` or `OSError`.

What is wrong with the destination fails the backup. What is wrong with a part of the source does not: the rest is
copied, and the result names the part. Otherwise one bad partition would leave all the others without a backup.
"""

import hashlib
import os
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack, closing, suppress
from typing import NamedTuple

from ottla._version import __version__
from ottla.common.clock import Clock
from ottla.model import METADATA_PARTITION, TopicId, TopicPartition, format_uuid
from ottla.server.storage import inventory_stamp
from ottla.server.storage.backup.copier import Copier
from ottla.server.storage.backup.cut import directory_key, growing_files, is_copied_whole
from ottla.server.storage.backup.damage import DamageCheck
from ottla.server.storage.backup.files import (
    DIRECTORY_FILES,
    BackupError,
    BackupFiles,
    check_space,
    check_stored,
    filling,
    is_kept_after_stop,
    sync_all,
)
from ottla.server.storage.backup.manifest import BackupManifest, StoredFile, prefixes, write_manifest
from ottla.server.storage.backup.messages import LAST_BACKUP_FILE, Cut, LogCut
from ottla.server.storage.backup.request import HoldRequest, Pausing, post
from ottla.server.storage.backup.sources import Sources, find_sources
from ottla.server.storage.backup.state import RETENTION_FILE, STATE_FILE, CopyState, write_state
from ottla.server.storage.byte_progress import StartProgress
from ottla.server.storage.fs.file_names import PARTITION_METADATA, FileRole, role_of
from ottla.server.storage.journal.file import unapplied_names
from ottla.server.storage.logdir.checkpoint_files import format_partition_metadata, read_topic_id
from ottla.server.storage.logdir.directory import (
    DELETE_SUFFIX,
    FUTURE_SUFFIX,
    LOCK_FILE,
    META_PROPERTIES,
    STRAY_SUFFIX,
    LocalLogDirectory,
)
from ottla.server.storage.tools.finding import Finding


class _Measured(NamedTuple):
    """A file of a stopped broker."""

    path: str
    size_bytes: int


class BackupWriter:
    """One backup. After `run`, the attributes tell more about it."""

    manifest: BackupManifest
    _sources: Sources

    def __init__(self, files: BackupFiles, clock: Clock, backup: str, start_progress: StartProgress) -> None:
        self.shared_bytes = 0
        """The size of the segments that are hard links to the broker's."""
        self.offline: list[str] = []
        """The partitions that the broker could not serve."""
        self.damage: list[Finding] = []
        """What is corrupt or missing in the backup."""
        self._files = files
        self._clock = clock
        self._backup = backup
        self._start_progress = start_progress
        self._request: HoldRequest | None = None
        self._copier = Copier(files, clock, backup, self._keep_hold)

    @property
    def is_whole(self) -> bool:
        """True if the backup can bring back all that the broker should have."""
        return not self.offline and not self.damage

    def run(
        self, paths: Sequence[str], find_registered: Callable[[str], Collection[bytes]], retention: str = ""
    ) -> Pausing[None]:
        """Back up the log directories `paths`.

        Only for a stopped broker, `find_registered` reads the ids of its directories from the metadata in one of them,
        and `retention` stands in for an `.ottla-retention` that an earlier release did not write.
        """
        files, copier = self._files, self._copier
        sources = self._sources = find_sources(files, paths, self._backup)
        with filling(files, [self._backup], CopyState.INCOMPLETE_BACKUP):
            files.make_private(self._backup)
            for prefix in filter(None, prefixes(len(paths))):
                files.make_directory(copier.path(prefix))
                write_state(files, copier.path(prefix), CopyState.INCOMPLETE_BACKUP)
            copier.omitted |= {prefix.removesuffix("/"): loss for prefix, loss in sources.lost.items()}
            with ExitStack() as locks:
                is_stopped = all(self._keep_brokers_out(one.path, locks) for one in sources.intact.values())
                if is_stopped:
                    time_ms = yield from self._copy_stopped(find_registered, retention)
                else:
                    locks.close()
                    time_ms = yield from self._copy_running()
            self.manifest = BackupManifest(
                release=__version__,
                time_ms=time_ms,
                cluster_id=sources.cluster_id,
                directories=len(paths),
                files=copier.entries,
                is_online=not is_stopped,
                omitted=copier.omitted,
            )
            yield from self._check()
            self._seal()

    def record_success(self) -> None:
        """Renew the time that the broker reports as that of its last backup."""
        assert self.is_whole
        assert self._sources.home is not None
        with suppress(OSError):  # the metric then errs on the safe side
            post(self._files, f"{self._sources.home.path}/{LAST_BACKUP_FILE}", b"\n")

    def _keep_brokers_out(self, path: str, locks: ExitStack) -> bool:
        """Lock a directory as a reader. Returns False if a broker uses it."""
        with suppress(FileNotFoundError):  # a copy may lack the file
            lock = self._files.lock_shared(f"{path}/{LOCK_FILE}")
            if lock is None:
                return False
            locks.callback(lock.release)
        return True

    def _write_stamps(self) -> None:
        """Copy the stamps that make the inventories count, with the place that the metadata has in the backup."""
        sources = self._sources
        homes = [prefix for prefix, directory in sources.intact.items() if directory is sources.home]
        home, *_ = homes or sources.lost
        for prefix, directory in sources.intact.items():
            if (stamp := inventory_stamp.read_stamp(self._files, directory.path)) is not None:
                copied = stamp._replace(metadata_directory=f"../{home}" if home else ".")
                self._copier.write(prefix + inventory_stamp.FILE_NAME, copied.encode())

    # ---- a stopped broker

    def _copy_stopped(self, find_registered: Callable[[str], Collection[bytes]], retention: str) -> Pausing[int]:
        """Returns the time of the backup."""
        sources, copier = self._sources, self._copier
        if sources.home is not None and (registered := find_registered(sources.home.path)):
            sources.check_complete([format_uuid(one) for one in registered], is_exact=False)
        planned = self._list_stopped()
        total_bytes = sum(file.size_bytes for file in planned.values())
        check_space(self._files, self._backup, total_bytes)
        copier.advance = self._start_progress(total_bytes)
        for name, file in planned.items():
            with copier.omitting(file.path, name):
                yield from copier.copy(file.path, name, file.size_bytes)
        if self._list_stopped() != planned:
            paths = ", ".join(directory.path for directory in sources.intact.values())
            raise BackupError(f"{paths} changed during the backup, but no broker holds its {LOCK_FILE}; stop it")
        for prefix, directory in sources.intact.items():
            if directory is sources.home and retention and prefix + RETENTION_FILE not in planned:
                copier.write(prefix + RETENTION_FILE, retention.encode())
        self._write_stamps()
        return self._clock.wall_ms()

    def _list_stopped(self) -> dict[str, _Measured]:
        """Return, by name in the backup, all that a broker would read, including what it needs after a crash."""
        found: dict[str, _Measured] = {}
        for prefix, directory in self._sources.intact.items():
            names = [*DIRECTORY_FILES, *unapplied_names(self._files, directory.path)]
            for log_path in self._log_paths(directory, prefix):
                log_name = os.path.basename(log_path)
                needed = filter(is_kept_after_stop, self._list_log(log_path, prefix + log_name))
                names += [f"{log_name}/{name}" for name in needed]
            for name in names:
                path = f"{directory.path}/{name}"
                with self._copier.omitting(path, prefix + name), suppress(FileNotFoundError):
                    found[prefix + name] = _Measured(path, self._files.size(path))
        return found

    def _log_paths(self, directory: LocalLogDirectory, prefix: str) -> list[str]:
        def omit(name: str, error: Exception) -> None:
            self._copier.omitted[prefix + name] = str(error)

        partitions = [METADATA_PARTITION, *directory.partitions(omit)]
        paths = [directory.partition_path(partition) for partition in partitions]
        for suffix in (DELETE_SUFFIX, FUTURE_SUFFIX, STRAY_SUFFIX):
            paths += directory.discarded(suffix)
        return [path for path in paths if self._files.is_directory(path)]

    def _list_log(self, path: str, target: str) -> list[str]:
        try:
            return self._files.list(path)
        except OSError as error:
            self._copier.omitted[target] = f"cannot list {path}: {error.strerror}"
            return []

    # ---- a running broker

    def _copy_running(self) -> Pausing[int]:
        """Returns the time of the backup."""
        sources = self._sources
        if sources.home is None:
            raise BackupError(f"{'; '.join(sources.lost.values())}, and the others lack the metadata; correct --data")
        with closing(HoldRequest(self._files, self._clock, sources.home.path)) as request:
            cut = yield from request.begin()
            sources.check_complete(cut.directories, is_exact=True)
            logs = [log for one in sources.intact.values() for log in cut.directories[directory_key(one)].logs]
            self.offline = [log.name for log in logs if log.is_offline]
            total_bytes = sum(file.size_bytes for log in logs for file in growing_files(log))
            self._copier.advance = self._start_progress(total_bytes)
            self._request = request
            for prefix, directory in sources.intact.items():
                yield from self._copy_directory(directory, cut, prefix)
            self._write_stamps()
            self._request = None
            yield from request.end()
        return cut.time_ms

    def _copy_directory(self, directory: LocalLogDirectory, cut: Cut, prefix: str) -> Pausing[None]:
        copier, directory_cut = self._copier, cut.directories[directory_key(directory)]
        for name in (META_PROPERTIES, *unapplied_names(self._files, directory.path)):
            yield from copier.copy_whole(f"{directory.path}/{name}", prefix + name)
        for name, text in directory_cut.texts.items():
            copier.write(prefix + name, text.encode())
        for log in directory_cut.logs:
            if log.name in cut.unlisted:
                copier.omitted[prefix + log.name] = cut.unlisted[log.name]
            else:
                yield from self._copy_partition(directory, log, prefix + log.name)

    def _copy_partition(self, directory: LocalLogDirectory, log: LogCut, target: str) -> Pausing[None]:
        """Copy a log from wherever it is. The hold keeps its files, but deleting its topic renames its directory."""
        partition = TopicPartition(log.topic, log.partition)
        topic_id = TopicId(bytes.fromhex(log.topic_id))
        if not log.is_created:
            self._copier.write(f"{target}/{PARTITION_METADATA}", format_partition_metadata(topic_id).encode())
            return
        path = directory.partition_path(partition)
        yield from self._copy_log(log, path, target)
        if partition == METADATA_PARTITION or not self._has_left(path, topic_id):
            return
        # The topic was deleted during the copy. If a new topic has taken its name, some copied files are that one's.
        self._copier.forget(target)
        if log.is_stray:  # a stray log is renamed when a new topic takes its name, and backups omit such directories
            return
        deleted_path = directory.discarded_path(partition, topic_id, DELETE_SUFFIX)
        if self._files.exists(deleted_path):
            yield from self._copy_log(log, deleted_path, target)
        else:
            self._copier.omitted[target] = f"{path} is gone, or belongs to another topic"

    def _has_left(self, path: str, topic_id: TopicId) -> bool:
        """True if `path` is no longer the directory of a log of this topic."""
        try:
            return not self._files.exists(path) or read_topic_id(self._files, path) != topic_id
        except OSError:  # copying the file has failed too, and named it
            return False

    def _copy_log(self, log: LogCut, path: str, target: str) -> Pausing[None]:
        copier = self._copier
        self._files.make_directory(copier.path(target))
        for file in growing_files(log):
            source, name = f"{path}/{file.name}", f"{target}/{file.name}"
            if file.is_final and copier.link(source, name, file.size_bytes):
                continue
            with copier.omitting(source, name):
                yield from copier.copy(source, name, file.size_bytes)
        for file_name in self._list_log(path, target):
            if is_copied_whole(log, file_name):
                source, name = f"{path}/{file_name}", f"{target}/{file_name}"
                with copier.omitting(source, name):
                    yield from self._copy_side_file(source, name)

    def _copy_side_file(self, source: str, name: str) -> Pausing[None]:
        try:
            yield from self._copier.copy_whole(source, name)
        except FileNotFoundError:
            # Opening a log removes the producer snapshots that it does not need.
            if role_of(os.path.basename(source)) is not FileRole.PRODUCER_SNAPSHOT:
                raise

    def _keep_hold(self) -> None:
        if self._request is not None:
            self._request.note_progress()

    # ---- after the hold

    def _check(self) -> Pausing[None]:
        """Hash the linked files, and look for damage in all."""
        copier = self._copier
        check_stored(self._files, {copier.path(name): entry.size_bytes for name, entry in copier.entries.items()})
        damage = DamageCheck(self._files.read_only_view(), self._backup, self.manifest)
        for name, entry in list(copier.entries.items()):
            if not entry.sha256:
                with copier.omitting(copier.path(name), name):
                    yield from copier.hash_linked(name)
                    self.shared_bytes += entry.size_bytes
            if name in copier.entries:
                damage.check_file(name)
        self.damage = damage.finish(copier.omitted)

    def _seal(self) -> None:
        """Make all durable. The state of the top directory changes last, and makes this a backup."""
        manifest, copier = self.manifest, self._copier
        sync_all(self._files, [copier.path(name) for name in manifest.files])
        subdirectories = [prefix for prefix in prefixes(manifest.directories) if prefix]
        marked = [*subdirectories, ""]  # the empty prefix is the top directory
        state = f"{CopyState.BACKUP}\n".encode()
        state_entry = StoredFile(len(state), manifest.time_ms, hashlib.sha256(state).hexdigest())
        manifest.files.update({prefix + STATE_FILE: state_entry for prefix in marked})
        write_manifest(self._files, self._backup, manifest)
        for prefix in marked:
            write_state(self._files, copier.path(prefix), CopyState.BACKUP)
