"""Finds out which logs a stopped broker has, and what its next start will expect of each.

That is not plain from the files. After a crash, the newest records may be only in the journal, a move may be half done,
and a new partition may have no directory yet. A tool with rules of its own for all that would disagree with the broker,
and report damage in a healthy directory. So the tools *rehearse* the start: they run the broker's own code on a scratch
copy, whose changes stay in memory, and look at the result.

This module rehearses the steps that concern all logs, in the order of `server/engines/local.py`. `rehearsal.py` does
the same for the steps that open one log.
"""

from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final, NamedTuple

from ottla.common.clock import SystemClock
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.errors import KafkaStorageError
from ottla.model import METADATA_PARTITION, ZERO_TOPIC_ID, TopicId, TopicPartition
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.inventory_stamp import read_stamp
from ottla.server.storage.journal.file import read_unapplied_ends
from ottla.server.storage.kraft.log import METADATA_SHARD, MetadataLog, find_metadata_directory
from ottla.server.storage.kraft.snapshots import ControlBodies
from ottla.server.storage.log.loading import LoadPoint
from ottla.server.storage.logdir.checkpoint_files import (
    LOG_START_OFFSETS,
    RECOVERY_POINTS,
    CorruptCheckpoint,
    format_partition_metadata,
)
from ottla.server.storage.logdir.directory import (
    META_PROPERTIES,
    DirectoryError,
    LocalLogDirectory,
    check_known,
    check_one_owner,
)
from ottla.server.storage.logdir.quorum_state import CorruptQuorumState
from ottla.server.storage.manager import LogManager
from ottla.server.storage.partitions.location import read_recovery_points
from ottla.server.storage.tools.finding import Finding
from ottla.server.storage.tools.journals import AppliedJournals, apply_journals
from ottla.server.storage.tools.offline import InlineOffload, scratch_copy, without_logging

_UNKNOWN_CONFIG: Final = LogConfig(cleanup_policy=frozenset({"compact"}))
"""Stands in for a topic's settings if the metadata is unreadable. In a compacted log, missing offsets prove nothing."""
_NO_CONTROL: Final = ControlBodies(b"", lambda _: b"", b"")
"""A rehearsal appends nothing to the metadata log."""


class ExpectedLogs(NamedTuple):
    """What the cluster metadata says about the broker's logs."""

    partitions: Mapping[TopicPartition, TopicId]
    topic_ids: Collection[TopicId]
    directory_ids: Collection[bytes]
    config_of: Callable[[str], LogConfig]
    restored_ms: int
    """When the broker was last restored from a backup, or 0. It lies in the future until the first start after that."""


type ReadExpected = Callable[[FileSystem, str], ExpectedLogs | None]
"""Reads the metadata in a log directory. This package cannot decode it. Raises `DirectoryError` for a wrong node id."""


class StoredLog(NamedTuple):
    """One partition, as the next start will find it."""

    partition: TopicPartition
    path: str
    topic_id: TopicId
    config: LogConfig
    point: LoadPoint
    has_crashed: bool
    """True if its log directory was not shut down cleanly."""


class Survey:
    """The log directories of one broker. Creating it changes no file, and raises `DirectoryError` or `OSError`."""

    def __init__(self, filesystem: FileSystem, paths: Sequence[str], read_expected: ReadExpected | None) -> None:
        """`paths` may lack some of the broker's directories. `filesystem` must not change while this is used."""
        self.files = scratch_copy(filesystem)
        """The files as they are when the start opens the partitions."""
        self.original_files = filesystem
        self.directories = [LocalLogDirectory(self.files, path) for path in paths]
        self.home: LocalLogDirectory | None = None
        """The directory with the metadata log."""
        self.metadata_refusal: str | None = None
        """Why the start refuses the metadata log."""
        self.expected: ExpectedLogs | None = None
        self.journals = AppliedJournals()
        self.logs: list[StoredLog] = []
        """All but the metadata log."""
        self.lost_logs: list[StoredLog] = []
        """The partitions that have had records, and whose directories are gone."""
        self.findings: list[Finding] = []
        """What is wrong outside the logs and the journals."""
        self.remarks: list[Finding] = []
        self.doubts: list[Finding] = []
        """See `verify.py` for these three kinds."""
        self._damaged_ids: dict[str, TopicId] = {}
        self._was_cut = False

        self._manager = LogManager(BrokerConfig.from_properties({}), SystemClock(), InlineOffload(), self.files)
        self._registry = self._manager.loader.registry
        with without_logging():
            self._find_logs()
            self._load_metadata(read_expected)
            self._begin()
            self._review_losses()

    def write_topic_ids(self, filesystem: FileSystem) -> list[Finding]:
        """Mend in the real files the topic ids that the start would mend. Raises `OSError`."""
        for path, topic_id in self._damaged_ids.items():
            filesystem.replace(path, format_partition_metadata(topic_id).encode())
        return [Finding(path, "put back its topic id from the metadata") for path in self._damaged_ids]

    @property
    def has_topic(self) -> Callable[[TopicId], bool] | None:
        return None if self.expected is None else self.expected.topic_ids.__contains__

    def may_be_restored_since(self, time_ms: int) -> bool:
        """False only if no restore can have replaced a part of the broker's history after that time."""
        return self.expected is None or self.expected.restored_ms > time_ms

    def _find_logs(self) -> None:
        for directory in self.directories:
            self._read_identity(directory)
            try:
                directory.read_log_start_offsets()
            except CorruptCheckpoint:
                path = f"{directory.path}/{LOG_START_OFFSETS}"
                self.findings.append(Finding(path, "is corrupt; remove it, and repeat your trims after the start"))
                self.files.remove(path)
        try:
            check_one_owner(self.directories)
        except DirectoryError as error:  # nothing shows which of them is right
            self.findings += [Finding(f"{one.path}/{META_PROPERTIES}", str(error)) for one in self.directories]
        self._registry.adopt(self.directories)
        self._manager.find_logs()
        for directory in self.directories:
            # The files cannot show whether they are a snapshot of a volume. A snapshot can have holes although the
            # machine has not rebooted, which is why `ottla backup restore --snapshot` removes the boot id.
            directory.may_have_holes = True

    def _read_identity(self, directory: LocalLogDirectory) -> None:
        path = f"{directory.path}/{META_PROPERTIES}"
        try:
            directory.meta = directory.read_meta()
        except DirectoryError as error:
            remedy = "if no backup has it, rewrite it with version=1 and its cluster.id, node.id and directory.id"
            self.findings.append(Finding(path, f"is corrupt: it{str(error).removeprefix(path)}; {remedy}"))
            return
        was_used = self.files.exists(f"{directory.path}/{RECOVERY_POINTS}")
        if directory.meta is None and (was_used or self.files.exists(directory.partition_path(METADATA_PARTITION))):
            self.findings.append(Finding(path, "is missing"))

    def _load_metadata(self, read_expected: ReadExpected | None) -> None:
        home = find_metadata_directory(self.directories, self.files)
        if not self.files.exists(home.partition_path(METADATA_PARTITION)):
            self._note_absent_metadata()
            return
        self.home = home
        log = MetadataLog(self._manager, home, self.files, SystemClock(), node_id=-1, control=_NO_CONTROL)
        try:
            log.check()
            deque(log.load(METADATA_SHARD), maxlen=0)
            log.open(LogConfig())
        except (KafkaStorageError, DirectoryError, CorruptQuorumState) as error:
            # What is left of it would pass the lost topics off as deleted ones, whose journal entries are dropped.
            self.metadata_refusal = str(error)
            return
        finally:
            self._manager.close_files()
        self._was_cut = log.was_truncated_by_repair
        try:
            self.expected = None if read_expected is None else read_expected(self.files, home.path)
        except DirectoryError as error:
            self.findings.append(Finding(f"{home.path}/{META_PROPERTIES}", str(error)))
        for directory in self.directories:
            try:
                if self.expected is not None and directory.meta is not None:
                    check_known([directory], self.expected.directory_ids)
            except DirectoryError as error:
                path = f"{directory.path}/{META_PROPERTIES}"
                self.findings.append(Finding(path, str(error).removeprefix(f"{path} ")))

    def _note_absent_metadata(self) -> None:
        """It may be in a directory that was not given, unless the last start has noted that it is here."""
        for directory in self.directories:
            stamp = read_stamp(self.files, directory.path)
            if stamp is not None and stamp.metadata_directory == ".":
                self.findings.append(Finding(directory.partition_path(METADATA_PARTITION), "is missing"))

    def _begin(self) -> None:
        self._damaged_ids = self._registry.mend_topic_ids({} if self.expected is None else self.expected.partitions)
        self.remarks += [Finding(path, "is damaged; the next start writes it again") for path in self._damaged_ids]
        try:
            self.journals = apply_journals(self.files, self.directories, self.has_topic)
        except DirectoryError as error:
            path, separator, cause = str(error).partition(" cannot be replayed")
            self.journals.remaining.append(Finding(path, f"{separator}{cause}".strip()))
        self._registry.begin(self.has_topic)
        if self.expected is not None:
            names = {(topic_id, one.partition): one.topic for one, topic_id in self.expected.partitions.items()}
            self._manager.resolve_deleted(lambda topic_id, number: names.get((topic_id, number)))
        for partition, end_offset in self.journals.end_offsets.items():
            if (location := self._registry.by_partition.get(partition)) is not None:
                location.acknowledged_offset, location.is_clean = end_offset, False

    def _review_losses(self) -> None:
        topic_ids = self._guess_topic_ids() if self.expected is None else self.expected.partitions
        self._manager.review_losses(topic_ids)
        for partition, location in sorted(self._registry.by_partition.items()):
            log = StoredLog(
                partition,
                location.directory.partition_path(partition),
                topic_ids.get(partition, ZERO_TOPIC_ID) if location.topic_id == ZERO_TOPIC_ID else location.topic_id,
                _UNKNOWN_CONFIG if self.expected is None else self.expected.config_of(partition.topic),
                location.load_point(),
                has_crashed=not location.directory.was_clean,
            )
            (self.lost_logs if location.is_missing else self.logs).append(log)
            if log.topic_id != topic_ids.get(partition, log.topic_id):
                # A crash can undo the removal of a deleted topic's log, and a cut the deletion itself.
                problem = "has another topic's id, so the next start sets it aside and serves an empty partition"
                (self.doubts if log.has_crashed or self._was_cut else self.findings).append(Finding(log.path, problem))
        self._note_absent_logs(sorted(topic_ids.keys() - self._registry.by_partition.keys()))

    def _note_absent_logs(self, partitions: Sequence[TopicPartition]) -> None:
        """The start creates these partitions, because nothing shows that they have had records."""
        given = {directory.meta.directory_id: directory for directory in self.directories if directory.meta is not None}
        if self.home is None or self.expected is None or not given.keys() >= set(self.expected.directory_ids):
            return  # they may be in a directory that was not given
        lacks_evidence = any(  # a clean shutdown always leaves this checkpoint
            given[one].was_clean and not self.files.exists(f"{given[one].path}/{RECOVERY_POINTS}")
            for one in self.expected.directory_ids
        )
        for path in map(self.home.partition_path, partitions):
            if lacks_evidence:
                self.findings.append(Finding(path, f"the partition directory is missing, and so is {RECOVERY_POINTS}"))
            else:
                self.remarks.append(Finding(path, "has no directory and no sign of records; the next start creates it"))

    def _guess_topic_ids(self) -> Mapping[TopicPartition, TopicId]:
        """Without the metadata, take every partition for the broker's of which there is any trace."""
        topic_ids: dict[TopicPartition, TopicId] = {}
        for directory in self.directories:
            topic_ids |= dict.fromkeys(read_recovery_points(directory), ZERO_TOPIC_ID)
        for directory in self.directories:
            topic_ids |= dict(read_unapplied_ends(self.files, directory.path).keys())
        return topic_ids | dict(self._manager.partitions())


def describe_lost_log(log: StoredLog) -> Finding:
    problem = f"the partition directory is missing; it had records up to offset {log.point.recovery_point}"
    return Finding(log.path, problem)
