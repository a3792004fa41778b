"""A partition's location and checkpointed state, read from directory names and small files without opening its log."""

import logging
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import Final, NamedTuple

from ottla.common.config.log_config import LogConfig
from ottla.common.config.topic_settings import JAFKA_FORMAT
from ottla.errors import KafkaStorageError
from ottla.model import ZERO_TOPIC_ID, TopicId, TopicPartition
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log.crash import LastRun, Shutdown, last_shutdown
from ottla.server.storage.log.loading import LoadPoint
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.logdir.checkpoint_files import (
    HIGH_WATERMARKS,
    LOG_START_OFFSETS,
    RECOVERY_POINTS,
    CorruptCheckpoint,
    read_topic_id,
)
from ottla.server.storage.logdir.checkpointer import Checkpoint
from ottla.server.storage.logdir.directory import DELETE_SUFFIX, LocalLogDirectory

_NAME: Final = rf".*-(?P<partition>[0-9]+)\.(?P<id>[0-9a-f]{{32}}){DELETE_SUFFIX}"

_log = logging.getLogger(__name__)


class Creation(Enum):
    """How far the creation of a partition's directory has come."""

    QUEUED = auto()
    """It does not exist yet; see `creation`."""
    UNSYNCED = auto()
    """It exists, but no flush has been told to sync it."""
    DONE = auto()


class Ownership(Enum):
    """Whose log it is. The settings of one without a topic are unknown, so no background job may modify it."""

    TOPIC = auto()
    FOREIGN = auto()
    """A Jafka server wrote it, and it has no topic yet."""
    STRAY = auto()
    """The metadata has no such partition."""


class Removal(Enum):
    """Why a directory must go. Its location stays registered, but is not served, until it has been renamed."""

    DELETED = auto()
    REPLACED = auto()
    """Another topic needs its name."""


class PartitionLocation:
    """A partition's log directory and state. The offsets come from the checkpoints until the log is opened."""

    __slots__ = (
        "acknowledged_offset",
        "config",
        "corruption",
        "creation",
        "directory",
        "has_old_segments",
        "is_clean",
        "is_id_stored",
        "is_missing",
        "log_start_offset",
        "ownership",
        "recovery_point",
        "removal",
        "topic_id",
    )

    def __init__(self, directory: LocalLogDirectory, topic_id: TopicId, config: LogConfig) -> None:
        self.directory = directory
        self.topic_id = topic_id
        self.is_id_stored = True
        """False while an existing directory lacks `topic_id`, because writing it failed."""
        self.config = config
        self.creation = Creation.DONE
        self.ownership = Ownership.TOPIC
        self.removal: Removal | None = None
        self.is_clean = True
        """False while the log needs recovery."""
        self.corruption: KafkaStorageError | None = None
        """Why the log stays offline until it is repaired."""
        self.is_missing = False
        """True if the directory is lost. It is not created again, so that an operator can put it back."""
        self.has_old_segments: bool | None = None
        """True if the log had more than one segment at startup; None until the cleaner has looked."""
        self.recovery_point = 0
        self.acknowledged_offset = 0
        """See `LoadPoint.acknowledged_offset`."""
        self.log_start_offset = 0
        """The highest trim. It stays when retention passes it, because a power cut can bring those segments back."""

    def check_usable(self, partition: TopicPartition) -> None:
        """Raise `KafkaStorageError` for a corrupt log, and for that of a deleted topic of the same name."""
        if self.corruption is not None:
            raise self.corruption.with_traceback(None)
        if self.removal is not None:
            path = self.directory.partition_path(partition)
            raise KafkaStorageError(f"{path} holds the log of a deleted topic, which could not be removed yet")

    @property
    def is_created(self) -> bool:
        return self.creation is not Creation.QUEUED

    @property
    def shutdown(self) -> Shutdown:
        """How the log's last run ended."""
        return last_shutdown(self.directory, is_clean=self.is_clean)

    def load_point(self, *, is_volume_synced: bool = False) -> LoadPoint:
        """Return what recovery must know about the log."""
        last_run = LastRun(self.shutdown, is_volume_synced)
        return LoadPoint(last_run, self.recovery_point, self.log_start_offset, self.acknowledged_offset)

    @property
    def has_kafka_format(self) -> bool:
        """False if the log belongs to another `LogFormat`."""
        return not self.config.is_jafka


def note_recovery_points(
    directory: LocalLogDirectory,
    locations: Mapping[TopicPartition, PartitionLocation],
    logs: Mapping[TopicPartition, PartitionLog],
) -> None:
    """Record in the locations what the directory's next checkpoint will say, so that a deletion removes that row."""
    for partition, location in locations.items():
        if location.directory is directory and partition in logs:
            location.recovery_point = logs[partition].flushed_offset


def collect_checkpoints(
    directories: Sequence[LocalLogDirectory],
    locations: Mapping[TopicPartition, PartitionLocation],
    logs: Mapping[TopicPartition, PartitionLog],
    destination_of: Callable[[TopicPartition], LocalLogDirectory | None],
) -> list[Checkpoint]:
    """Return the current checkpoints. A moving log's start offset is also stored at its destination."""
    checkpoints: list[Checkpoint] = []
    for directory in directories:
        recovery_points: dict[TopicPartition, int] = {}
        log_start_offsets: dict[TopicPartition, int] = {}
        high_watermarks: dict[TopicPartition, int] = {}
        for partition, location in locations.items():
            is_here = location.directory is directory
            if not is_here and destination_of(partition) is not directory:
                continue
            if location.log_start_offset:
                log_start_offsets[partition] = location.log_start_offset
            if is_here:
                log = logs.get(partition)
                recovery_points[partition] = location.recovery_point if log is None else log.flushed_offset
                high_watermarks[partition] = location.recovery_point if log is None else log.high_watermark
        checkpoints += [
            Checkpoint(directory, RECOVERY_POINTS, recovery_points, directory.removals),
            Checkpoint(directory, LOG_START_OFFSETS, log_start_offsets, directory.removals),
            Checkpoint(directory, HIGH_WATERMARKS, high_watermarks, directory.removals),
        ]
    return checkpoints


class DiscardedPartition(NamedTuple):
    """The partition that a `-delete` directory belonged to."""

    topic_id: TopicId
    partition: int


def read_discarded(filesystem: FileSystem, path: str) -> DiscardedPartition | None:
    """Identify a `-delete` directory, or return None for another name. Raises `OSError`.

    Ottla puts the topic id in the name and Kafka a random one, so `partition.metadata` takes precedence.
    """
    match = re.fullmatch(_NAME, path.rpartition("/")[2])
    if match is None:
        return None
    topic_id = read_topic_id(filesystem, path)
    if topic_id == ZERO_TOPIC_ID:
        topic_id = TopicId(bytes.fromhex(match["id"]))
    return DiscardedPartition(topic_id, int(match["partition"]))


class PartitionScanner:
    """Scans one log directory. Topic settings are not known yet, so the broker's defaults apply."""

    __slots__ = ("_config", "_directory", "_filesystem", "_log_start_offsets", "_recovery_points")

    def __init__(self, filesystem: FileSystem, directory: LocalLogDirectory, config: LogConfig) -> None:
        """Read the checkpoints. Raises `CorruptCheckpoint`."""
        self._filesystem = filesystem
        self._directory = directory
        self._config = config
        self._recovery_points = read_recovery_points(directory)
        self._log_start_offsets = directory.read_log_start_offsets()
        with suppress(CorruptCheckpoint):  # read for `drop_stale_offsets`; the cleaner reports the error
            directory.read_clean_offsets()

    def find_all(self) -> Iterator[tuple[TopicPartition, PartitionLocation]]:
        """Yield every partition that has a directory here. Raises `DirectoryError`."""
        for partition in self._directory.partitions():
            yield partition, self.find(partition)

    def find(self, partition: TopicPartition) -> PartitionLocation:
        """Return the location of a partition in this directory."""
        directory = self._directory
        location = PartitionLocation(
            directory, read_topic_id(self._filesystem, directory.partition_path(partition)), self._config
        )
        location.is_clean = directory.was_clean
        location.recovery_point = self._recovery_points.get(partition, 0)
        location.log_start_offset = self._log_start_offsets.get(partition, 0)
        if location.topic_id == ZERO_TOPIC_ID and directory.is_from_jafka(str(partition)):
            location.config = self._config._replace(ottla_format=JAFKA_FORMAT)
            location.is_clean, location.ownership = False, Ownership.FOREIGN
        return location


def read_recovery_points(directory: LocalLogDirectory) -> Mapping[TopicPartition, int]:
    """Return a directory's recovery points, or none if their checkpoint is corrupt."""
    try:
        return directory.read_recovery_points()
    except CorruptCheckpoint as error:  # recovering more than needed is always safe
        _log.warning("%s; any recovery starts at offset 0", error)
        return {}
