"""`__cluster_metadata-0`: the KRaft metadata log.

This adds `quorum-state`, leader-change records and snapshots to a `PartitionLog`. Records are opaque bytes here.
Invariants:

* An epoch is stored in `quorum-state` before its first append, so no epoch is reused.
* Every epoch begins with a leader-change control batch. The very first also lists the voters.
* A snapshot appears atomically, and only after the log up to it is synced.
* The latest snapshot and the log after it are kept; earlier records are never read. Older snapshots, and the segments
  before the oldest remaining one, expire by `metadata.max.retention.*`.
* Recovery truncates only unacknowledged data: anything above the `recovery_point` or, if Kafka wrote last, a torn final
  write. Other corruption fails startup, because truncating would lose whole topics. So do missing records above the
  latest snapshot, also after a clean shutdown.
* `check` and `load` modify nothing.
* Voter records are copied unchanged into new snapshots.
"""

import logging
import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from ottla.common.clock import Clock
from ottla.common.config.log_config import LogConfig
from ottla.common.health.health import Problem, ProblemKind
from ottla.common.records.batch import RecordBatch
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.control import ControlType, kraft_control_batch
from ottla.errors import KafkaStorageError
from ottla.model import METADATA_PARTITION, METADATA_TOPIC, AppendOrigin
from ottla.server.storage.fs.file_names import CUT_MARKER, FLUSH_FAILED_MARKER, QUORUM_STATE
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.kraft.recovery_point import MetadataRecoveryPoint, read_durable_offset
from ottla.server.storage.kraft.segments import Corruption, MetadataSegments
from ottla.server.storage.kraft.snapshots import (
    ControlBodies,
    MetadataSnapshots,
    SnapshotId,
)
from ottla.server.storage.log.crash import (
    CrashDamage,
    LastRun,
    Remains,
    TailFacts,
    TailVerdict,
    judge_tail,
    last_shutdown,
)
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.segment import Segment
from ottla.server.storage.logdir.directory import DirectoryError, LocalLogDirectory
from ottla.server.storage.logdir.quorum_state import QuorumState, read_quorum_state, write_quorum_state
from ottla.server.storage.manager import LogManager
from ottla.server.storage_interface import Shard, StateBatch, StateRecord, Ticket

_log = logging.getLogger(__name__)

METADATA_SHARD: Final = Shard(METADATA_TOPIC, 0)
RESERVE_BYTES: Final = 64 * 1024
"""Enough for a few hundred topic deletions."""


def metadata_log_config(
    *, segment_bytes: int, segment_ms: int, retention_bytes: int = -1, retention_ms: int = -1
) -> LogConfig:
    """Return the metadata log's settings. Retention applies to snapshots and the log before them; -1 is unlimited."""
    return LogConfig(
        segment_bytes=segment_bytes,
        segment_ms=segment_ms,
        retention_ms=retention_ms,
        retention_bytes=retention_bytes,
        max_message_bytes=2**31 - 1,
    )


def find_metadata_directory(
    directories: Sequence[LocalLogDirectory], filesystem: FileSystem, wanted: str | None = None
) -> LocalLogDirectory:
    """Return the directory with the metadata log or, for a new cluster, `wanted` or else the first.

    Raises `DirectoryError` if several have one, or if it is not in `wanted`.
    """
    if wanted:
        wanted = next((one.path for one in directories if one.has_path(os.path.realpath(wanted))), wanted)
    candidates = [found for found in directories if filesystem.exists(found.partition_path(METADATA_PARTITION))]
    if len(candidates) > 1:
        paths = " and ".join(directory.path for directory in candidates)
        raise DirectoryError(f"{paths} both hold a metadata log; remove the stale one")
    if candidates and wanted not in (None, candidates[0].path):
        raise DirectoryError(f"{candidates[0].path} holds the metadata log; metadata.log.dir is {wanted}")
    return candidates[0] if candidates else next((one for one in directories if one.path == wanted), directories[0])


class MetadataLog:
    """The local `StateStore` of the metadata shard.

    Call `format` if it is new, then `check`, `load`, `open` and `become_leader` before appending.
    """

    __slots__ = (
        "_clock",
        "_control",
        "_corruption",
        "_filesystem",
        "_is_checked",
        "_last_timestamp_ms",
        "_leader_epoch",
        "_loaded_end",
        "_manager",
        "_may_lack_reserve",
        "_node_id",
        "_obsolete",
        "_opened",
        "_path",
        "_recovery_point",
        "_reserved_bytes",
        "_reserved_in",
        "_segments",
        "_snapshots",
        "directory",
        "last_change_ms",
        "record_bytes_since_snapshot",
    )

    def __init__(
        self,
        manager: LogManager,
        directory: LocalLogDirectory,
        filesystem: FileSystem,
        clock: Clock,
        *,
        node_id: int,
        control: ControlBodies,
    ) -> None:
        """`control` supplies the control records' values. The manager must have scanned its directories."""
        self._manager = manager
        self.directory = directory
        self._filesystem = filesystem
        self._clock = clock
        self._node_id = node_id
        self._control = control
        self._path = directory.partition_path(METADATA_PARTITION)
        self._snapshots = MetadataSnapshots(filesystem, self._path, control)
        self._recovery_point = MetadataRecoveryPoint(filesystem, self._path)
        self._segments = MetadataSegments(filesystem, self._path)
        self._corruption: Corruption | None = None
        """Where `open` will truncate the log, if anywhere."""
        self._is_checked = False
        self._loaded_end: int | None = None
        """The offset after the last loaded record."""
        self._opened: PartitionLog | None = None
        self._obsolete: list[str] = []
        self._last_timestamp_ms = -1
        self._leader_epoch = 0
        self._reserved_in: Segment | None = None
        """The segment that is preallocated up to `_reserved_bytes`."""
        self._reserved_bytes = 0
        self._may_lack_reserve = False
        self.record_bytes_since_snapshot = 0
        self.last_change_ms = 0
        """The time of the last batch that `load` has yielded. The leader change of a failed start is no such batch."""

    @property
    def leader_epoch(self) -> int:
        """The epoch of this run's appends; before `become_leader` that of the last record that was loaded, or 0."""
        return self._leader_epoch

    @property
    def next_offset(self) -> int:
        """The offset that the next appended record gets."""
        return self._log.log_end_offset

    @property
    def high_watermark(self) -> int:
        """The offset below which records are durable."""
        return self._log.high_watermark

    @property
    def kraft_version(self) -> bytes | None:
        """Body of the log's newest kraft.version record, None where none was ever written."""
        return self._snapshots.voters.get(ControlType.KRAFT_VERSION)

    @property
    def voters(self) -> bytes | None:
        """Body of the log's newest record of the quorum's voters, None where none was ever written."""
        return self._snapshots.voters.get(ControlType.KRAFT_VOTERS)

    @property
    def is_formatted(self) -> bool:
        """True if the directory has a snapshot, quorum state or records. Some tools write only records."""
        return (
            bool(self._snapshots.find_all())
            or self._filesystem.exists(self._quorum_state_path)
            or self._segments.size_bytes > 0
        )

    @property
    def was_truncated_by_repair(self) -> bool:
        """True if a repair has discarded records since the last `forget_truncation`."""
        return self._filesystem.exists(f"{self._path}/{CUT_MARKER}")

    def forget_truncation(self) -> None:
        """Needs no sync, because handling a truncation twice is harmless. Raises `OSError`."""
        self._filesystem.remove(f"{self._path}/{CUT_MARKER}")

    @property
    def _log(self) -> PartitionLog:
        assert self._opened is not None, "the metadata log is not open"
        return self._opened

    @property
    def _snapshot_offset(self) -> int:
        return max((snapshot.end_offset for snapshot in self._snapshots.find_all()), default=0)

    @property
    def _quorum_state_path(self) -> str:
        return f"{self._path}/{QUORUM_STATE}"

    # -- format and start -----------------------------------------------------------------------------------------

    def format(self, records: Iterator[StateRecord], *, kraft_version: bytes, voters: bytes) -> None:
        """Write the bootstrap snapshot at offset 0, as `kafka-storage format` does.

        Raises `DirectoryError` if partitions already exist, `OSError`.
        """
        self._check_no_partitions()
        self._snapshots.voters = {ControlType.KRAFT_VERSION: kraft_version, ControlType.KRAFT_VOTERS: voters}
        self._filesystem.make_directory(self._path)
        now_ms = self._clock.wall_ms()
        self._snapshots.write(SnapshotId(0, 0), records, contained_ms=now_ms, now_ms=now_ms)

    def check(self) -> None:
        """Find where recovery may truncate the log, without modifying it. `load` verifies the records before that.

        Raises:
            KafkaStorageError: The log is corrupt.
            DirectoryError: The log is missing although partitions exist.
            CorruptQuorumState: `quorum-state` is invalid.
        """
        read_quorum_state(self._filesystem, self._quorum_state_path)
        if not self._snapshot_offset and not self._segments.size_bytes:
            self._check_no_partitions()
        if not self.directory.was_clean:
            with _with_remedy():
                self._check_corruption()
        self._is_checked = True

    def open(self, config: LogConfig) -> None:
        """Open or create the log. Raises the same errors as `check`."""
        if not self._is_checked:
            self.check()
        self._snapshots.remove_unfinished()
        self._opened = self._manager.loader.open_metadata_log(self.directory, config, self._snapshot_offset)
        self._corruption = None  # recovery truncated it
        if self._loaded_end not in (None, self.next_offset):
            raise KafkaStorageError(
                f"{self._path} ends at offset {self.next_offset} (expected {self._loaded_end}, as loaded)"
            )
        if self.next_offset == 0:
            self._check_no_partitions()

    def skip_epochs(self, count: int) -> None:
        """Make `become_leader` leave out the epochs that a replaced history of this log may have used."""
        self._leader_epoch = max(self._leader_epoch, self._log.epochs.latest_epoch) + count

    def become_leader(self) -> int:
        """Persist and return a new epoch, and append its leader-change record. Call `load` first.

        Raises `CorruptQuorumState`, `KafkaStorageError`, `OSError`.
        """
        known = read_quorum_state(self._filesystem, self._quorum_state_path)
        state = QuorumState(data_version=1 if self._snapshots.voters else 0) if known is None else known
        self._leader_epoch = max(state.leader_epoch, self._log.epochs.latest_epoch, self._leader_epoch) + 1
        elected = state.elected(self._node_id, self._leader_epoch)
        write_quorum_state(self._filesystem, self._quorum_state_path, elected)
        self._recovery_point.begin(self.next_offset, self._leader_epoch)
        self._log.on_synced = self._recovery_point.advance
        bodies = [(ControlType.LEADER_CHANGE, self._control.leader_change)]
        if self.next_offset == 0:
            bodies += sorted(self._snapshots.voters.items())
        self._append(
            kraft_control_batch(
                bodies, timestamp_ms=self._clock.wall_ms(), base_offset=0, leader_epoch=self._leader_epoch
            )
        )
        return self._leader_epoch

    def _check_no_partitions(self) -> None:
        """Refuse to recreate a lost metadata log while partitions exist: their topics would be lost."""
        count = self._manager.count_logs_of_topics()
        if count:
            raise DirectoryError(
                f"{self._path} holds no metadata, although there are {count} partitions; "
                "restore it, or move the partitions away"
            )

    def _check_corruption(self) -> None:
        """Raise `KafkaStorageError` for corruption that recovery would mistake for a torn tail."""
        snapshot_offset = self._snapshot_offset
        good = self._segments.find_valid_prefix(snapshot_offset)
        self._check_end(max(good.end_offset, snapshot_offset), good.corruption)
        self._corruption = good.corruption

    def _check_end(self, end: int, corruption: Corruption | None) -> None:
        """Raise `KafkaStorageError` unless the log is complete at `end`, or the crash explains what it lacks."""
        durable_offset = read_durable_offset(self._filesystem, self._path, was_clean=self.directory.was_clean)
        is_inside = corruption is not None and corruption.is_inside
        damage = self._possible_damage() if is_inside else CrashDamage.NONE
        # The recovery point is exact, so the look of the invalid bytes does not matter.
        facts = TailFacts(damage, Remains.NOISE, is_durable=end < durable_offset, is_followed=is_inside)
        found = f"{self._path} is truncated" if corruption is None else self._segments.describe(corruption, end)
        if judge_tail(facts) is TailVerdict.CORRUPT:
            if is_inside and damage is CrashDamage.NONE:
                raise KafkaStorageError(f"{found}, before its end")
            raise KafkaStorageError(
                f"{found}: it has records up to offset {end}, and those up to {durable_offset} were on disk"
            )
        if corruption is not None:
            _log.warning("%s: truncating unacknowledged records from offset %d", found, end)

    def _possible_damage(self) -> CrashDamage:
        """Without a recovery point, any record may have been acknowledged, so no hole is excused."""
        if not self._has_recovery_point:
            return CrashDamage.NONE
        shutdown = last_shutdown(self.directory, is_clean=self.directory.was_clean)
        return LastRun(shutdown, had_failed_fsync=self._filesystem.exists(f"{self._path}/{FLUSH_FAILED_MARKER}")).damage

    @property
    def _has_recovery_point(self) -> bool:
        """False if there is none, or another broker has written to the log since."""
        point = self._recovery_point.read()
        state = read_quorum_state(self._filesystem, self._quorum_state_path)
        return point is not None and state is not None and state.leader_epoch == point.leader_epoch

    # -- the state store ------------------------------------------------------------------------------------------

    def load(self, shard: Shard) -> Iterator[StateBatch]:
        """Yield the latest snapshot and all later batches. The log need not be open.

        Raises `KafkaStorageError` for missing or corrupt data.
        """
        _check_shard(shard)
        snapshots = self._snapshots.find_all()
        start = 0
        with _with_remedy():
            if snapshots:
                start = snapshots[-1].end_offset
                yield from self._state_batches(self._snapshots.read(snapshots[-1]))
            yield from self._load_log(start)

    def _load_log(self, offset: int) -> Iterator[StateBatch]:
        self.record_bytes_since_snapshot = 0
        self._loaded_end = offset
        for batches in self._segments.read(offset, self._corruption):
            self.record_bytes_since_snapshot += sum(batch.size_in_bytes for batch in batches)
            self._last_timestamp_ms = batches[-1].max_timestamp
            self._leader_epoch = max(self._leader_epoch, batches[-1].partition_leader_epoch)
            self._loaded_end = batches[-1].next_offset
            yield from self._state_batches(batches)
        if self.directory.was_clean:  # otherwise `check` has found the end
            self._check_end(self._loaded_end, None)

    def _state_batches(self, batches: Iterable[RecordBatch]) -> Iterator[StateBatch]:
        for batch in batches:
            if batch.is_control:
                self._snapshots.keep_voters(batch)
            else:
                records = [StateRecord(record.key, record.value) for record in batch.records()]
                self.last_change_ms = batch.max_timestamp
                yield StateBatch(batch.base_offset, batch.max_timestamp, records)

    def append(self, shard: Shard, records: Sequence[StateRecord], epoch: int) -> Ticket:
        _check_shard(shard)
        builder = BatchBuilder()
        now_ms = self._clock.wall_ms()
        for record in records:
            builder.append(now_ms, record.key, record.value)
        return self._append(builder.build())

    def _append(self, batch: bytes) -> Ticket:
        self.record_bytes_since_snapshot += len(batch)
        self._last_timestamp_ms = self._clock.wall_ms()
        try:
            ticket = self._log.append(bytearray(batch), self._leader_epoch, AppendOrigin.RAFT_LEADER)
        except KafkaStorageError:  # truncating a partial write, now or before the next one, releases the reserve
            self._may_lack_reserve = True
            self.has_space()
            raise
        if self.has_space():
            self._may_lack_reserve = False
        return ticket

    def has_space(self) -> bool:
        """Preallocate space for the next records. Returns False if the disk is too full for that.

        The reserve lets topics be deleted on a full disk. There is none on file systems without preallocation.
        """
        active = self._log.active
        is_reserved = self._reserved_in is active and not self._may_lack_reserve
        if is_reserved and self._reserved_bytes - active.size_bytes >= RESERVE_BYTES // 2:
            return True
        reserved_bytes = active.size_bytes + RESERVE_BYTES
        try:
            active.file.get().preallocate(reserved_bytes)
        except OSError:
            return False
        self._reserved_in, self._reserved_bytes = active, reserved_bytes
        return True

    def sync(self) -> None:
        """Make all appends durable on this thread. Raises `KafkaStorageError`."""
        try:
            self._manager.loader.sync_metadata()
        except OSError as error:
            raise KafkaStorageError(f"{METADATA_PARTITION} cannot be synced: {error}") from error

    def snapshot(self, shard: Shard, records: Iterator[StateRecord]) -> None:
        """Store the state as of the log end. Raises `OSError`; a failed sync also fails the log."""
        _check_shard(shard)
        self._log.sync_now()
        self._snapshots.write(
            SnapshotId(self.next_offset, self._leader_epoch),
            records,
            contained_ms=self._last_timestamp_ms,
            now_ms=self._clock.wall_ms(),
        )
        self.record_bytes_since_snapshot = 0
        self._apply_retention()

    def _apply_retention(self) -> None:
        if self._manager.hold.defers(self._apply_retention):
            return
        try:
            self._remove_obsolete_files()
            self._remove_old()
        except OSError as error:
            problem = Problem(ProblemKind.RETENTION, METADATA_PARTITION, f"old metadata cannot be removed: {error}")
            self._manager.retries.report(problem, _log, self._apply_retention)
        else:
            self._manager.health.resolve(ProblemKind.RETENTION, METADATA_PARTITION)

    def _remove_old(self) -> None:
        """Delete the oldest snapshots by age and size, and the segments before the remaining ones, as Kafka does."""
        snapshots = self._snapshots.find_all()
        size_bytes = self._log.size_bytes + sum(map(self._snapshots.size, snapshots))
        config, now_ms = self._log.config, self._clock.wall_ms()
        while len(snapshots) > 1:
            is_too_much = 0 <= config.retention_bytes < size_bytes
            is_too_old = 0 <= config.retention_ms < now_ms - self._snapshots.modified_ms(snapshots[0])
            if not is_too_much and not is_too_old:
                break
            oldest = snapshots.pop(0)
            size_bytes -= self._snapshots.size(oldest)
            self._snapshots.remove(oldest)
            size_bytes -= self._remove_segments_before(snapshots[0].end_offset)

    def _remove_segments_before(self, offset: int) -> int:
        """Delete the segments entirely below an offset and return their size."""
        segments = self._log.segments
        count = sum(following.base_offset <= offset for following in segments[1:])
        taken = self._log.take_oldest(count) if count else []
        for segment in taken:
            self._obsolete.extend(reversed(segment.all_paths()))  # the log file last, or a crash would orphan the rest
        self._remove_obsolete_files()
        return sum(segment.size_bytes for segment in taken)

    def _remove_obsolete_files(self) -> None:
        while self._obsolete:
            self._filesystem.remove(self._obsolete[0])
            del self._obsolete[0]


@contextmanager
def _with_remedy() -> Iterator[None]:
    try:
        yield
    except KafkaStorageError as error:
        remedy = "run `ottla storage repair` on its log directory, first with --from-backup if you have a backup"
        raise KafkaStorageError(f"{error}; {remedy}") from error


def _check_shard(shard: Shard) -> None:
    if shard != METADATA_SHARD:
        raise ValueError(f"the metadata log does not hold {shard}")
