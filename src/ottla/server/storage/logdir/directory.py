"""One entry of `log.dirs` and its top-level files.

* `.lock`: held while a broker, Ottla or Kafka, uses the directory.
* `meta.properties` (version 1): the cluster, node and directory id. Without it the directory is unformatted.
* `.kafka_cleanshutdown`: written last at a clean shutdown and removed before the first change. It contains
  `{"version":0,"brokerEpoch":N}` or is empty.
* `.ottla-boot-id`: the boot of the machine since which no unsynced write can have been lost. Until all logs are
  recovered, a last line says that it is only the boot in which the broker started.
* The offset checkpoints; see `checkpoint_files`.

Partition directories are named `topic-partition`. The suffix `-delete` marks one for deletion and `-future` the target
of a move. `-stray` directories are ignored.
"""

import errno
import json
import os
import re
import sys
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from threading import Lock as ThreadLock
from typing import Final, NamedTuple

from ottla.common.inputs.wording import shortened
from ottla.errors import InvalidTopicException
from ottla.model import METADATA_TOPIC, TopicPartition, format_uuid, parse_uuid
from ottla.server.storage.fs import locks
from ottla.server.storage.fs.file_names import JAFKA_SUFFIX, PARTITION_METADATA, RECOVERY_POINT, is_log_file
from ottla.server.storage.fs.files import FileSystem, Lock
from ottla.server.storage.logdir.checkpoint_files import (
    CLEANER_OFFSETS,
    LOG_START_OFFSETS,
    REASON_LENGTH,
    RECOVERY_POINTS,
    read_offsets,
    write_offsets,
)

META_PROPERTIES: Final = "meta.properties"
LOCK_FILE: Final = locks.LOCK_FILE
CLEAN_SHUTDOWN: Final = ".kafka_cleanshutdown"
BOOT_ID: Final = ".ottla-boot-id"
EXPORT_MARKER: Final = ".ottla-incomplete-export"
CLUSTER_CACHE_MARKER: Final = "ottla-cluster-cache"
DELETE_SUFFIX: Final = "-delete"
STRAY_SUFFIX: Final = "-stray"
FUTURE_SUFFIX: Final = "-future"
JAFKA_CLEAN_SHUTDOWN: Final = ".jafka_cleanshutdown"

NO_BROKER_EPOCH: Final = -1
_TRASH_PREFIX: Final = ".Trash-"
_OWN_FILES: Final = (BOOT_ID, f"{METADATA_TOPIC}-0/{RECOVERY_POINT}")
_META_VERSION: Final = 1
_MAX_NAME_BYTES: Final = 255
_MAX_LISTED: Final = 3
"""How many partitions an error message lists."""
_INACTIVE_DIRECTORY: Final = r".*-[0-9]+\.[0-9a-f]{32}-(?:delete|future|stray)|.*\.[0-9a-f]{32}-stray"
_SYSTEM_DIRECTORY: Final = r"lost\+found|[.@#$].*|System Volume Information|remote-log-index-cache"
"""Created by file systems and storage appliances (`.snapshot`, `.Trash-1000`, `@eaDir`), or by Kafka's tiering."""
_FUTURE_DIRECTORY: Final = r"(?P<topic>.+)-(?P<partition>[0-9]+)\.[0-9a-f]{32}-future"
_PARTITION_DIRECTORY: Final = r"(?P<topic>.+)-(?P<partition>[0-9]+)"


def is_system_name(name: str) -> bool:
    """True for a name that an otherwise empty volume may contain."""
    return re.fullmatch(_SYSTEM_DIRECTORY, name) is not None


class DirectoryError(Exception):
    """A log directory cannot be used. The message gives the path and the reason in one line."""


class CorruptIdentity(DirectoryError):
    """A directory's `meta.properties` is invalid, or does not fit the metadata."""


class MetaProperties(NamedTuple):
    """A directory's identity. `directory_id` has 16 bytes and is None in old directories."""

    cluster_id: str
    node_id: int
    directory_id: bytes | None


class LocalLogDirectory:
    """One log directory. `was_clean` is True if the last shutdown was clean."""

    __slots__ = (
        "_checkpoint_lock",
        "_checkpointed",
        "_filesystem",
        "_is_stored",
        "_lock",
        "_writing",
        "broker_epoch",
        "is_cordoned",
        "is_from_ottla",
        "loss",
        "may_have_holes",
        "meta",
        "partition_count",
        "path",
        "removals",
        "stored_start_offsets",
        "was_clean",
        "was_used_since_boot",
    )

    def __init__(self, filesystem: FileSystem, path: str) -> None:
        self.path = path
        self.meta: MetaProperties | None = None
        self.was_clean = False
        self.is_from_ottla = False
        """True if any release of Ottla had used the directory before this startup."""
        self.may_have_holes = True
        """False if the machine has not rebooted since all logs were last recovered."""
        self.was_used_since_boot = False
        """True if an earlier run may have left its writes in the page cache."""
        self.removals = 0
        """Counts removed partitions, so that offsets collected before a removal are not written after it."""
        self.stored_start_offsets: Mapping[TopicPartition, int] = {}
        """The log start offsets that this run has made durable. A thread replaces the mapping."""
        self._checkpointed: dict[str, Mapping[TopicPartition, int]] = {}
        """What each checkpoint file may contain."""
        self._checkpoint_lock = ThreadLock()
        self._writing: Mapping[TopicPartition, int] = {}
        self.broker_epoch = NO_BROKER_EPOCH
        """The epoch that the last broker wrote into its clean-shutdown file, -1 when unknown."""
        self.partition_count = 0
        self.is_cordoned = False
        """True if the directory accepts no new partitions (`cordoned.log.dirs`)."""
        self.loss: str | None = None
        """Why the broker no longer holds the directory, with the remedy."""
        self._filesystem = filesystem
        self._is_stored = True
        """False while `meta` is not written yet."""
        self._lock: Lock | None = None

    def open(self) -> None:
        """Create the directory if needed, lock it and read its identity. Raises `DirectoryError`."""
        try:
            self._check_is_log_directory()
            self._create()
            self._lock = self._filesystem.lock(self._file(LOCK_FILE))
        except FileExistsError as error:
            raise DirectoryError(f"{self.path} cannot be used: it is a file or a broken symbolic link") from error
        except OSError as error:
            remedy = ""
            if error.errno == errno.EACCES and sys.platform != "win32":
                user = os.geteuid()
                remedy = f" for user id {user}; run `chown -R {user}` on it; for a bind mount, do so on the host"
            raise DirectoryError(f"{self.path} cannot be used: {error.strerror}{remedy}") from error
        if self._lock is None:
            raise DirectoryError(
                f"{self.path} is in use by another broker (its {LOCK_FILE} is held); "
                "stop it, or choose another directory (--data DIR, log.dirs)"
            )
        try:
            self.meta = self.read_meta()
        except BaseException:
            self.release()
            raise

    def _check_is_log_directory(self) -> None:
        exists = self._filesystem.exists
        if exists(self._file(CLUSTER_CACHE_MARKER)):
            raise DirectoryError(
                f"{self.path} is the cache of a cluster broker; set ottla.cluster.database and ottla.cluster.store, or "
                "choose another directory"
            )
        if exists(self._file(EXPORT_MARKER)):
            raise DirectoryError(f"{self.path} is an incomplete export; run `ottla cluster export` again to finish it")
        if exists(self._file(PARTITION_METADATA)) and not exists(self._file(META_PROPERTIES)):
            raise DirectoryError(f"{self.path} is the directory of one partition; specify its parent")

    def _create(self) -> None:
        """Create the directory and make its new ancestors durable. `store_claim` syncs its own entry."""
        new_ancestors: list[str] = []
        ancestor = _parent(self.path)
        while ancestor not in new_ancestors and not self._filesystem.exists(ancestor):
            new_ancestors.append(ancestor)
            ancestor = _parent(ancestor)
        try:
            self._filesystem.make_directory(self.path)
        except OSError as error:
            if error.errno not in (errno.EACCES, errno.EROFS):
                raise
            raise DirectoryError(
                f"{self.path} cannot be used: it does not exist and cannot be created ({error.strerror}); "
                "mount its disk or, if the directory is new, create it for the broker's user"
            ) from error
        for path in new_ancestors:
            self._sync_parent(path)

    def _sync_parent(self, path: str) -> None:
        try:
            self._filesystem.sync_directory(_parent(path))
        except OSError as error:  # the parent of a mount point may be unreadable or on a read-only image
            if error.errno not in (errno.EACCES, errno.EPERM, errno.EROFS, errno.EINVAL):
                raise

    def has_path(self, path: str) -> bool:
        """True if `path` is this directory's configured, absolute or resolved path."""
        return path in (self.path, os.path.abspath(self.path), os.path.realpath(self.path))

    def release(self) -> None:
        """Release the lock."""
        if self._lock is not None:
            lock, self._lock = self._lock, None
            lock.release()

    def find_loss(self) -> str | None:
        """Set and return `loss`, unless `path` still leads to the directory that was locked. Any thread may call it."""
        lock = self._lock
        if self.loss is None and lock is not None:
            reason = lock.find_loss(META_PROPERTIES if self.meta is not None and self._is_stored else None)
            if reason is not None:
                self.loss = (
                    f"the log directory {self.path} is lost: {reason}. It takes no more writes, and those of the last "
                    "seconds may be missing from it. Restore or mount it, and restart the broker"
                )
        return self.loss

    def check_held(self) -> None:
        """Raise `OSError` if the directory is lost. Creating a log would otherwise create its path again."""
        if self.find_loss() is not None:
            raise OSError(errno.ESTALE, f"the log directory {self.path} is lost")

    def format(self, meta: MetaProperties) -> None:
        """Assign an identity and write `meta.properties`."""
        self.claim(meta)
        self.store_claim()

    def claim(self, meta: MetaProperties) -> None:
        """Assign an identity to a new directory in memory; `store_claim` writes it.

        A Jafka server's directory is adopted. Raises `DirectoryError` if it is formatted or has other partitions.
        """
        if self.meta is not None:
            raise DirectoryError(f"{self.path} is formatted already")
        names = [name for name in self._subdirectories() if re.fullmatch(_PARTITION_DIRECTORY, name)]
        if not all(self.is_from_jafka(name) for name in names):
            raise DirectoryError(
                f"{self.path} holds partitions, but its {META_PROPERTIES} is missing; restore it (node.id, cluster.id, "
                "directory.id, version=1), or begin with an empty directory"
            )
        self.meta = meta
        self._is_stored = False

    def store_claim(self) -> None:
        """Write `meta.properties` if the identity is new. Raises `OSError`."""
        if self.meta is not None and not self._is_stored:
            self._sync_parent(self.path)
            self._filesystem.replace(self._file(META_PROPERTIES), format_meta_properties(self.meta).encode())
            self._is_stored = True

    def read_clean_shutdown(self) -> bool:
        """Read the clean-shutdown file. Returns True if it exists."""
        path = self._file(CLEAN_SHUTDOWN)
        self.was_clean = self._filesystem.exists(path)
        if self.was_clean:
            self.broker_epoch = parse_clean_shutdown(self._filesystem.read(path))
        with suppress(FileNotFoundError):
            recorded = self._filesystem.read(self._file(BOOT_ID))
            self.may_have_holes = recorded != self._boot_record()
            self.was_used_since_boot = recorded.startswith(self._boot_record())
        self.is_from_ottla = any(self._filesystem.exists(self._file(name)) for name in _OWN_FILES)
        return self.was_clean

    def record_start(self) -> None:
        """Record that the directory is used in this boot, although its logs may still have holes."""
        if self.may_have_holes and self._filesystem.boot_id():
            with suppress(OSError):  # a full disk must not prevent startup
                self._filesystem.write(self._file(BOOT_ID), self._boot_record() + b"recovering=true\n")

    def record_boot(self) -> None:
        """Record that no log has holes now. Needs no sync: the file matters only until a reboot. Raises `OSError`."""
        if self.may_have_holes and self._filesystem.boot_id():
            self._filesystem.write(self._file(BOOT_ID), self._boot_record())
            self.may_have_holes = False

    def _boot_record(self) -> bytes:
        return f"version=1\nboot.id={self._filesystem.boot_id()}\n".encode()

    def remove_clean_shutdown(self) -> None:
        """Remove the clean-shutdown file, before the directory is modified.

        The sync also covers what a killed broker has renamed or removed here, because startup builds on those names.
        """
        if self.was_clean:
            self._filesystem.remove(self._file(CLEAN_SHUTDOWN))
        self._filesystem.sync_directory(self.path)

    def require_recovery(self) -> None:
        """Make startup recover the logs as after a power cut, until it has recorded otherwise. Raises `OSError`."""
        self.may_have_holes = True
        self._filesystem.remove(self._file(BOOT_ID))
        self.record_start()
        self._filesystem.remove(self._file(CLEAN_SHUTDOWN))
        self._filesystem.sync_directory(self.path)

    def write_clean_shutdown(self, broker_epoch: int) -> None:
        """Record that all data is durable. Nothing may be written afterwards."""
        text = f'{{"version":0,"brokerEpoch":{broker_epoch}}}'
        self._filesystem.replace(self._file(CLEAN_SHUTDOWN), text.encode())

    def partition_path(self, partition: TopicPartition) -> str:
        return f"{self.path}/{partition}"

    def discarded_path(self, partition: TopicPartition, topic_id: bytes, suffix: str) -> str:
        """Return the `-delete` or `-stray` path of a partition, within the 255-byte name limit."""
        ending = f"-{partition.partition}.{topic_id.hex()}{suffix}"
        return self._file(partition.topic[: _MAX_NAME_BYTES - len(ending)] + ending)

    def partitions(self, on_unreachable: Callable[[str, Exception], None] | None = None) -> list[TopicPartition]:
        """Return the partitions that have a directory, except the metadata log.

        Like Kafka, raises `DirectoryError` for an unknown subdirectory, which could hold misplaced data. A broken
        link or an I/O error is raised too, unless `on_unreachable` takes the entry's name and the error.
        """
        found = []
        for name in self._subdirectories(on_unreachable):
            match = re.fullmatch(_PARTITION_DIRECTORY, name)
            if match is None:
                raise DirectoryError(
                    f"{self._file(name)} is not named like a partition (topic-number); move it out of "
                    f"{os.path.abspath(self.path)}"
                )
            partition = TopicPartition(match["topic"], int(match["partition"]))
            if partition.topic != METADATA_TOPIC and str(partition) == name:  # `backup-01` is not `backup-1`
                found.append(partition)
        return found

    def _subdirectories(self, on_unreachable: Callable[[str, Exception], None] | None = None) -> list[str]:
        """Return the subdirectories that should be partitions. Raises `DirectoryError` for a broken link to one."""
        names = []
        for name in self._filesystem.list(self.path):
            try:
                if not re.fullmatch(_INACTIVE_DIRECTORY, name) and self._is_subdirectory(name):
                    names.append(name)
            except PermissionError:  # harmless for another user's trash, or a link to unrelated files
                if re.fullmatch(_PARTITION_DIRECTORY, name) and not name.startswith(_TRASH_PREFIX):
                    raise
            except (OSError, DirectoryError) as error:
                if on_unreachable is None:
                    raise
                on_unreachable(name, error)
        return names

    def _is_subdirectory(self, name: str) -> bool:
        path = self._file(name)
        if self._filesystem.is_directory(path):
            return not self._is_system_directory(name)
        if re.fullmatch(_PARTITION_DIRECTORY, name) and not self._filesystem.exists(path):
            raise DirectoryError(
                f"{path} is a broken symbolic link; mount its target, or remove it and see docs/operations/repair.md"
            )
        return False

    def _is_system_directory(self, name: str) -> bool:
        if not is_system_name(name):
            return False
        if not re.fullmatch(_PARTITION_DIRECTORY, name):
            return True
        # A topic name may begin with a dot too.
        return name.startswith(_TRASH_PREFIX) and not self._filesystem.exists(
            f"{self._file(name)}/{PARTITION_METADATA}"
        )

    def future_path(self, partition: TopicPartition, unique: bytes) -> str:
        """Return the path of a future log. Raises `InvalidTopicException` if the name is too long."""
        name = f"{partition}.{unique.hex()}{FUTURE_SUFFIX}"
        if len(name) > _MAX_NAME_BYTES:  # Kafka's rule and message (KAFKA-4893)
            raise InvalidTopicException("The topic name is too long.")
        return self._file(name)

    def futures(self) -> list[tuple[TopicPartition, str]]:
        """Return the partition and path of each future log."""
        matches = [re.fullmatch(_FUTURE_DIRECTORY, name) for name in self._filesystem.list(self.path)]
        return [
            (TopicPartition(match["topic"], int(match["partition"])), self._file(match[0]))
            for match in matches
            if match and self._filesystem.is_directory(self._file(match[0]))
        ]

    def is_from_jafka(self, name: str) -> bool:
        """True if a partition directory was written by a Jafka server and not adopted yet."""
        names = list(filter(is_log_file, self._filesystem.list(self._file(name))))
        is_ours = any(one.endswith(".log") for one in names) or PARTITION_METADATA in names
        return not is_ours and any(one.endswith(JAFKA_SUFFIX) for one in names)

    def forget_jafka_shutdown(self) -> None:
        """Remove Jafka's clean-shutdown file, so that a Jafka server would run recovery."""
        self._filesystem.remove(self._file(JAFKA_CLEAN_SHUTDOWN))

    def discarded(self, suffix: str = DELETE_SUFFIX) -> list[str]:
        """Return the paths of partition directories that wait for removal, or that have another `suffix`."""
        return [
            self._file(name)
            for name in self._filesystem.list(self.path)
            if name.endswith(suffix) and re.fullmatch(_INACTIVE_DIRECTORY, name)
        ]

    def read_recovery_points(self) -> dict[TopicPartition, int]:
        return self._read_checkpoint(RECOVERY_POINTS)

    def read_log_start_offsets(self) -> dict[TopicPartition, int]:
        return self._read_checkpoint(LOG_START_OFFSETS)

    def read_clean_offsets(self) -> dict[TopicPartition, int]:
        return self._read_checkpoint(CLEANER_OFFSETS)

    def _read_checkpoint(self, name: str) -> dict[TopicPartition, int]:
        offsets = self._checkpointed[name] = read_offsets(self._filesystem, self._file(name))
        return offsets

    def write_checkpoint(self, name: str, offsets: Mapping[TopicPartition, int], removals: int | None = None) -> None:
        """Replace a checkpoint, unless `removals` has changed since the offsets were collected. Raises `OSError`."""
        with self._checkpoint_lock:
            self._writing = offsets  # before the comparison, for `drop_stale_offsets`
            try:
                if removals in (None, self.removals):
                    self._write_checkpoint(name, offsets)
            finally:
                self._writing = {}

    def _write_checkpoint(self, name: str, offsets: Mapping[TopicPartition, int]) -> None:
        old = {one: offset for one, offset in self._checkpointed.get(name, {}).items() if offset}
        self._checkpointed[name] = {**offsets, **old}  # a failure leaves either version
        write_offsets(self._filesystem, self._file(name), offsets)
        self._checkpointed[name] = offsets
        if name == LOG_START_OFFSETS:
            self.stored_start_offsets = offsets

    def has_stale_offsets(self, has_log: Callable[[TopicPartition], bool]) -> bool:
        """True if the recovery points on disk may still list a log that was removed."""
        return any(offset and not has_log(one) for one, offset in self._checkpointed.get(RECOVERY_POINTS, {}).items())

    def drop_stale_offsets(self, partition: TopicPartition, has_log: Callable[[TopicPartition], bool]) -> None:
        """Before a log is created, durably remove an earlier log of that name from the checkpoints. Raises `OSError`.

        Checkpoints have no topic ids, so recovery would apply the old offsets to the new log.
        """
        if not self._writing.get(partition) and not any(one.get(partition) for one in [*self._checkpointed.values()]):
            return  # without the lock, which a thread keeps for as long as this disk hangs
        with self._checkpoint_lock:
            for name, offsets in list(self._checkpointed.items()):
                if offsets.get(partition):
                    self._write_checkpoint(name, {one: offset for one, offset in offsets.items() if has_log(one)})

    def _file(self, name: str) -> str:
        return f"{self.path}/{name}"

    def read_meta(self) -> MetaProperties | None:
        """Read `meta.properties`, if it exists. Raises `DirectoryError`."""
        path = self._file(META_PROPERTIES)
        if not self._filesystem.exists(path):
            return None
        return parse_meta_properties(self._filesystem.read(path).decode("utf-8", "replace"), path)


def parse_meta_properties(text: str, path: str) -> MetaProperties:
    """Read `meta.properties`. Raises `DirectoryError`."""
    entries: dict[str, str] = {}
    for line in text.splitlines():
        if line.strip() and not line.lstrip().startswith(("#", "!")):
            key, _, value = line.partition("=")
            entries[key.strip()] = value.strip()
    try:
        version = int(entries["version"])
        node_id = int(entries["node.id"])
        cluster_id = entries["cluster.id"]
        directory_id = parse_uuid(entries["directory.id"]) if "directory.id" in entries else None
    except KeyError as error:
        raise CorruptIdentity(f"{path} has no {error.args[0]}") from error
    except ValueError as error:
        raise CorruptIdentity(f"{path}: {shortened(str(error), REASON_LENGTH)}") from error
    if version != _META_VERSION:
        raise CorruptIdentity(f"{path} has version {version}, not {_META_VERSION}")
    return MetaProperties(cluster_id, node_id, directory_id)


def format_meta_properties(meta: MetaProperties) -> str:
    lines = [f"node.id={meta.node_id}"]
    if meta.directory_id is not None:
        lines.append(f"directory.id={format_uuid(meta.directory_id)}")
    lines += [f"version={_META_VERSION}", f"cluster.id={meta.cluster_id}"]
    return "\n".join(lines) + "\n"


def parse_clean_shutdown(data: bytes) -> int:
    """Return the broker epoch in a clean-shutdown file, or -1 if it has none."""
    try:
        content = json.loads(data)
        return int(content["brokerEpoch"])
    except ValueError, TypeError, KeyError:
        return NO_BROKER_EPOCH


def open_directories(filesystem: FileSystem, paths: Iterable[str]) -> list[LocalLogDirectory]:
    """Open all log directories or none. Raises `DirectoryError`."""
    opened: list[LocalLogDirectory] = []
    try:
        for path in paths:
            for other in opened:
                if other.has_path(os.path.realpath(path)):
                    raise DirectoryError(f"{other.path} and {path} are the same directory; list it once in log.dirs")
            directory = LocalLogDirectory(filesystem, path)
            directory.open()
            opened.append(directory)
        check_one_owner(opened)
    except BaseException:
        for directory in opened:
            directory.release()
        raise
    return opened


def check_known(directories: Iterable[LocalLogDirectory], known: Collection[bytes]) -> None:
    """Raise `DirectoryError` for a directory with partitions whose id is not registered. Kafka hangs in this case."""
    for directory in directories:
        if not known or not directory.partition_count or (directory.meta and directory.meta.directory_id in known):
            continue
        found = directory.meta.directory_id if directory.meta is not None else None
        has = "no directory.id" if found is None else f"directory.id={format_uuid(found)}"
        ids = " or ".join(format_uuid(one) for one in known)
        raise CorruptIdentity(f"{directory.path}/{META_PROPERTIES} has {has}, but the cluster metadata expects {ids}")


def check_none_lost(
    directories: Iterable[LocalLogDirectory], known: Collection[bytes], without_log: Iterable[TopicPartition]
) -> None:
    """Raise `DirectoryError` if a registered directory is missing and so are partition logs.

    An unmounted disk looks like an empty directory, in which the partitions would restart empty.
    """
    lost = set(known) - {found.meta.directory_id for found in directories if found.meta is not None}
    missing = list(without_log) if lost else []
    if missing:
        names = list_partitions(missing)
        ids = " or ".join(format_uuid(one) for one in sorted(lost))
        raise DirectoryError(
            f"the log directory with directory.id={ids} is missing, and {len(missing)} partitions have no "
            f"logs ({names}); mount or restore it or, to accept the loss, give an empty directory that id in a copy "
            f"of another directory's {META_PROPERTIES}"
        )


def check_one_owner(directories: list[LocalLogDirectory]) -> None:
    owners = {(found.meta.cluster_id, found.meta.node_id) for found in directories if found.meta is not None}
    if len(owners) > 1:
        paths = ", ".join(directory.path for directory in directories)
        shown = [(shortened(cluster_id), node_id) for cluster_id, node_id in sorted(owners)]
        raise DirectoryError(f"the log directories {paths} belong to different brokers: {shown}")


def list_partitions(partitions: Collection[TopicPartition]) -> str:
    """Name the first few partitions, for a message."""
    return ", ".join(sorted(map(str, partitions))[:_MAX_LISTED]) + (", ..." if len(partitions) > _MAX_LISTED else "")


def _parent(path: str) -> str:
    return os.path.normpath(os.path.join(path, os.pardir)).replace(os.sep, "/")
