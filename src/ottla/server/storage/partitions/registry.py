"""The log directories and the location of each partition.

The registry scans the directories at startup, assigns new partitions to one, and renames deleted ones. It never opens a
log.
"""

import errno
import logging
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.common.system.random_ids import random_uuid
from ottla.errors import InvalidReplicaAssignment, KafkaStorageError, LogDirNotFound, UnknownTopicOrPartition
from ottla.model import ZERO_TOPIC_ID, TopicId, TopicPartition
from ottla.server.storage.fs.file_names import PARTITION_METADATA, is_log_file
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.logdir.checkpoint_files import format_partition_metadata, has_damaged_topic_id, read_topic_id
from ottla.server.storage.logdir.directory import (
    DELETE_SUFFIX,
    STRAY_SUFFIX,
    DirectoryError,
    LocalLogDirectory,
    open_directories,
)
from ottla.server.storage.partitions.future_log import FoundFuture, find_log_end, recover_futures
from ottla.server.storage.partitions.location import (
    Creation,
    Ownership,
    PartitionLocation,
    PartitionScanner,
    Removal,
    read_discarded,
    read_recovery_points,
)

_log = logging.getLogger(__name__)


def directory_paths(config: BrokerConfig) -> list[str]:
    """Return `log.dirs`, followed by a separate `metadata.log.dir`."""
    paths, metadata_path = list(dict.fromkeys(config.log_dirs)), config.text("metadata.log.dir")
    if metadata_path and os.path.realpath(metadata_path) not in map(os.path.realpath, paths):
        paths.append(metadata_path)
    return paths


class PartitionRegistry:
    """Every partition's location. Call `open`, `find` and `begin` in this order."""

    __slots__ = (
        "_all_paths",
        "_by_partition",
        "_default_config",
        "_directory_paths",
        "_filesystem",
        "_preferred",
        "_unsynced_removals",
        "all_directories",
        "directories",
    )

    def __init__(self, config: BrokerConfig, filesystem: FileSystem) -> None:
        self.directories: Sequence[LocalLogDirectory] = ()
        self.all_directories: Sequence[LocalLogDirectory] = ()
        """`directories`, plus a separate `metadata.log.dir`."""
        self._directory_paths = config.log_dirs
        self._all_paths = directory_paths(config)
        self._default_config = LogConfig.resolve(config, {}, {})
        self._filesystem = filesystem
        self._by_partition: dict[TopicPartition, PartitionLocation] = {}
        self._preferred: dict[TopicPartition, LocalLogDirectory] = {}
        """Requested directories of partitions that do not exist yet."""
        self._unsynced_removals: list[LocalLogDirectory] = []
        """The directories in which a power cut could undo the renaming of a removed partition."""

    # ---- startup

    def open(self) -> None:
        """Lock the log directories and read their identities. Raises `DirectoryError`."""
        self.all_directories = open_directories(self._filesystem, self._all_paths)
        self.directories = self.all_directories[: len(set(self._directory_paths))]

    def adopt(self, directories: Sequence[LocalLogDirectory]) -> None:
        """In place of `open`, for a tool that has locked the directories itself."""
        self.directories = self.all_directories = directories

    def find(self) -> None:
        """Find the partitions; nothing is changed. Raises `DirectoryError`, `CorruptCheckpoint`."""
        for directory in self.all_directories:
            directory.read_clean_shutdown()
        self._find_partitions()

    def mend_topic_ids(self, topic_ids: Mapping[TopicPartition, TopicId]) -> dict[str, TopicId]:
        """Write damaged ids again, and return them by the path of their file. `topic_ids` are those of the metadata.

        Call it before the journal's replay, which finds a log by its id. Raises `OSError`.
        """
        mended: dict[str, TopicId] = {}
        for partition, location in self._by_partition.items():
            path, topic_id = location.directory.partition_path(partition), topic_ids.get(partition, location.topic_id)
            if topic_id != location.topic_id and has_damaged_topic_id(self._filesystem, path, topic_id):
                _log.warning("%s/%s is damaged, so it gets its topic id from the metadata", path, PARTITION_METADATA)
                with suppress(OSError):  # a full disk must not prevent startup, and `complete` writes it again
                    self._identify(partition, topic_id)
                mended[f"{path}/{PARTITION_METADATA}"] = topic_id
        return mended

    def begin(self, has_topic: Callable[[TopicId], bool] | None = None) -> list[FoundFuture]:
        """Start modifying the directories: format new ones, remove clean-shutdown files and recover future logs.

        Returns the moves to resume. Raises the same errors as `find`.
        """
        futures: list[FoundFuture] = []
        for directory in self.all_directories:
            directory.store_claim()
            directory.remove_clean_shutdown()
            directory.record_start()
        if any(directory.futures() for directory in self.directories):
            try:
                futures = recover_futures(self._filesystem, self.directories, has_topic)
            except OSError as error:
                raise DirectoryError(f"cannot recover future logs: {error}") from error
            self._find_partitions()
        foreign = [one for one in self._by_partition.values() if one.ownership is Ownership.FOREIGN]
        for directory in {location.directory for location in foreign}:
            directory.forget_jafka_shutdown()
        return futures

    def _find_partitions(self) -> None:
        self._by_partition.clear()
        for directory in self.directories:
            directory.partition_count = 0
            for partition, location in PartitionScanner(self._filesystem, directory, self._default_config).find_all():
                self._add(partition, location)

    def _add(self, partition: TopicPartition, location: PartitionLocation) -> None:
        """Register a partition. Raises `DirectoryError` if it is also in another directory."""
        if partition in self._by_partition:
            other = self._by_partition[partition].directory.path
            raise DirectoryError(
                f"{partition} exists in both {other} and {location.directory.path}; move the stale one away, usually "
                "the one on a disk that failed or was reattached"
            )
        self._by_partition[partition] = location
        location.directory.partition_count += 1

    def resolve_deleted(self, find_topic: Callable[[TopicId, int], str | None] | None = None) -> Iterator[str]:
        """Yield the `-delete` directories to remove. Raises `OSError`.

        A directory is renamed before the deletion's metadata record is durable. If `find_topic` still finds its topic
        id and partition after a crash, the directory is restored instead. A move leaves a second such directory, the
        old original or the unfinished copy, so the one whose log ends last is restored.
        """
        restorable: dict[TopicPartition, list[tuple[LocalLogDirectory, str]]] = {}
        for directory in self.directories:
            for path in directory.discarded():
                partition = None if find_topic is None else self._partition_to_restore(path, find_topic)
                if partition is None:
                    yield path
                else:
                    restorable.setdefault(partition, []).append((directory, path))
        for partition, copies in restorable.items():
            if len(copies) > 1:
                copies.sort(key=lambda copy: find_log_end(self._filesystem, copy[1]), reverse=True)
            self._restore(partition, *copies[0])
            yield from (path for _, path in copies[1:])

    def _partition_to_restore(
        self, path: str, find_topic: Callable[[TopicId, int], str | None]
    ) -> TopicPartition | None:
        """Return the partition of a `-delete` directory, if its topic still exists but has no log for it."""
        found = read_discarded(self._filesystem, path)
        if found is None or (topic := find_topic(*found)) is None:
            return None
        partition = TopicPartition(topic, found.partition)
        location = self._by_partition.get(partition)
        return partition if location is None or location.topic_id != found.topic_id else None

    def _restore(self, partition: TopicPartition, directory: LocalLogDirectory, path: str) -> None:
        """Restore a `-delete` directory, in place of the directory of another topic with the same name."""
        if partition in self._by_partition:
            self.remove_and_rename(partition, STRAY_SUFFIX)
            self._sync_removals(directory)
        self._filesystem.rename(path, directory.partition_path(partition))
        self._filesystem.sync_directory(directory.path)
        scanner = PartitionScanner(self._filesystem, directory, self._default_config)
        self._add(partition, scanner.find(partition))
        _log.warning("restored %s: its deletion was not committed before the broker stopped", partition)

    def add_missing(self, partition: TopicPartition, topic_id: TopicId, directory: LocalLogDirectory) -> None:
        """Register a partition whose directory is lost."""
        location = PartitionLocation(directory, topic_id, self._default_config)
        location.is_missing = True
        self._add(partition, location)

    def identify_strays(self, expected: Iterable[TopicPartition]) -> None:
        """Mark the logs that have no topic, and give a random id to those that have none after a crash.

        They may be those of a deleted topic, whose records a later topic of the same name must not adopt.
        """
        for partition in sorted(self._by_partition.keys() - set(expected)):
            location = self._by_partition[partition]
            if location.ownership is Ownership.FOREIGN:
                continue
            location.ownership = Ownership.STRAY
            if location.topic_id == ZERO_TOPIC_ID and not location.directory.was_clean:
                with suppress(OSError):  # the id in memory protects this run, whose shutdown then is not clean
                    self._identify(partition, TopicId(random_uuid()))

    # ---- partitions

    @property
    def by_partition(self) -> Mapping[TopicPartition, PartitionLocation]:
        """A live view of all locations."""
        return self._by_partition

    def location(self, partition: TopicPartition) -> PartitionLocation:
        """Return a partition's location. Raises `UnknownTopicOrPartition`."""
        location = self._by_partition.get(partition)
        if location is None:
            raise UnknownTopicOrPartition(f"{partition} has no log here")
        return location

    def add_new(self, partition: TopicPartition, topic_id: TopicId, config: LogConfig) -> None:
        """Assign a new partition to its requested or the least used directory, without creating files."""
        candidates = [one for one in self.directories if not one.is_cordoned and one.loss is None] or self.directories
        fewest = min(candidates, key=lambda candidate: candidate.partition_count)
        location = PartitionLocation(self._preferred.pop(partition, fewest), topic_id, config)
        location.creation = Creation.QUEUED
        self._add(partition, location)

    def ensure_created(self, partition: TopicPartition) -> None:
        """Create a partition's directory if needed. Its first flush syncs it.

        Raises `UnknownTopicOrPartition`, `OSError`.
        """
        location = self.location(partition)
        if not location.is_created:
            location.directory.check_held()
            path = location.directory.partition_path(partition)
            if self._filesystem.exists(path) and read_topic_id(self._filesystem, path) not in (
                ZERO_TOPIC_ID,
                location.topic_id,
            ):
                raise FileExistsError(f"{path} belongs to another topic, whose name may differ only in case")
            location.directory.drop_stale_offsets(partition, self._has_log)
            for directory in self.directories:  # the deleted topic may have been in another one
                self._try_drop_offsets(directory, partition)
            self._sync_removals(location.directory)
            self.make_directory(path, location.topic_id)
            location.creation = Creation.UNSYNCED

    def _sync_removals(self, chosen: LocalLogDirectory) -> None:
        """Keep a deleted topic's log from returning beside its successor in `chosen`, which would fail startup."""
        for directory in [one for one in self._unsynced_removals if one is not chosen]:
            with suppress(OSError):  # a failed disk must not prevent creations on the others
                self._filesystem.sync_directory(directory.path)
                self._unsynced_removals.remove(directory)

    def _try_drop_offsets(self, directory: LocalLogDirectory, partition: TopicPartition) -> None:
        """Keep `losses.py` from taking a deleted topic's rows for those of a later one."""
        with suppress(OSError):  # the next periodic checkpoint does the same, and reports its errors
            directory.drop_stale_offsets(partition, self._has_log)

    def drop_deleted_offsets(self) -> None:
        """Remove deleted topics from the checkpoints while their directories, which explain those rows, still exist."""
        for directory in self.directories:
            if not directory.was_clean and directory.discarded():
                stale = [one for one, end in read_recovery_points(directory).items() if end and not self._has_log(one)]
                if stale:  # one call drops all of them
                    self._try_drop_offsets(directory, stale[0])

    def find_needed(self, paths: Sequence[str]) -> list[str]:
        """Return the `-delete` directories among `paths` that may have to explain a row of a checkpoint."""
        deleted = [path for path in paths if path.endswith(DELETE_SUFFIX)]
        stale = {one.path for one in self.directories if deleted and one.has_stale_offsets(self._has_log)}
        return [path for path in deleted if path.rpartition("/")[0] in stale]

    def _has_log(self, partition: TopicPartition) -> bool:
        return partition in self._by_partition and self._by_partition[partition].is_created

    def forget(self, partition: TopicPartition) -> None:
        """Unregister a partition."""
        directory = self._by_partition.pop(partition).directory
        directory.partition_count -= 1
        directory.removals += 1

    def make_directory(self, path: str, topic_id: TopicId) -> None:
        """Create a directory with its `partition.metadata`. Raises `OSError`."""
        self._filesystem.make_directory(path)
        self._write_topic_id(path, topic_id, durable=False)

    def complete(self, partition: TopicPartition, topic_id: TopicId) -> None:
        """Assign an existing partition to a topic, writing a missing topic id. Raises `OSError`."""
        location = self.location(partition)
        location.ownership = Ownership.TOPIC
        if location.topic_id == ZERO_TOPIC_ID or not location.is_id_stored:
            self._identify(partition, topic_id)

    def _identify(self, partition: TopicPartition, topic_id: TopicId) -> None:
        """Give an existing log an id, which a move or deletion needs even if writing it fails. Raises `OSError`."""
        location = self.location(partition)
        location.topic_id, location.is_id_stored = topic_id, False
        self._write_topic_id(location.directory.partition_path(partition), topic_id, durable=True)
        location.is_id_stored = True

    def _write_topic_id(self, path: str, topic_id: TopicId, *, durable: bool) -> None:
        data = format_partition_metadata(topic_id).encode()
        self._filesystem.replace(f"{path}/{PARTITION_METADATA}", data, durable=durable)

    def remove_and_rename(
        self, partition: TopicPartition, suffix: str, sync_metadata: Callable[[], None] | None = None
    ) -> str:
        """Unregister a closed partition, rename its directory with `suffix` and return the new path.

        A mount point cannot be renamed, so a deleted one is emptied after `sync_metadata` has made the deletion
        durable. Raises `UnknownTopicOrPartition`, `KafkaStorageError`.
        """
        location = self.location(partition)
        path = location.directory.partition_path(partition)
        target = location.directory.discarded_path(partition, location.topic_id, suffix)
        location.removal = location.removal or Removal.REPLACED
        try:
            if (location.is_created or self._is_half_created(path)) and not self._rename(path, target):
                if suffix != DELETE_SUFFIX or sync_metadata is None:
                    raise KafkaStorageError(f"{path} is a mount point with another topic's log; empty it")
                sync_metadata()
                self._empty(path)
                self.prefer(partition, location.directory)
        except OSError as error:
            raise KafkaStorageError(f"{partition} cannot be removed: {error}") from error
        self.forget(partition)
        if location.directory not in self._unsynced_removals:
            self._unsynced_removals.append(location.directory)
        return target

    def _is_half_created(self, path: str) -> bool:
        return self._filesystem.is_directory(path) and not self._filesystem.exists(f"{path}/{PARTITION_METADATA}")

    def _rename(self, path: str, target: str) -> bool:
        """Rename a partition directory. Returns False if it is a mount point."""
        try:
            self._filesystem.remove_tree(target)
            self._filesystem.rename(path, target)
        except FileNotFoundError:
            _log.warning("%s was already deleted", path)
        except OSError as error:
            if error.errno != errno.EBUSY:
                raise
            return False
        return True

    def _empty(self, path: str) -> None:
        """Delete a log's files. The topic id goes last, so that no new topic adopts what a crash leaves."""
        for name in self._filesystem.list(path):
            if is_log_file(name) and name != PARTITION_METADATA:
                self._filesystem.remove(f"{path}/{name}")
        self._filesystem.sync_directory(path)
        self._filesystem.remove(f"{path}/{PARTITION_METADATA}")

    def note_moved(self, partition: TopicPartition, directory: LocalLogDirectory) -> None:
        """Record a partition's new log directory."""
        location = self.location(partition)
        location.directory.partition_count -= 1
        directory.partition_count += 1
        location.directory = directory

    def directory_at(self, path: str) -> LocalLogDirectory:
        """Return a directory that accepts partitions. Raises `LogDirNotFound`, `InvalidReplicaAssignment`."""
        for directory in self.directories:
            if directory.has_path(path):
                if directory.is_cordoned:
                    raise InvalidReplicaAssignment(f"Log directory {path} is cordoned")
                return directory
        raise LogDirNotFound(f"{path} is not a log directory of this broker.")

    def prefer(self, partition: TopicPartition, directory: LocalLogDirectory) -> None:
        """Choose the directory of a partition that does not exist yet."""
        self._preferred[partition] = directory
