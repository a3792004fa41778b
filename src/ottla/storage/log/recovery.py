"""Load one partition's files into a `PartitionLog`, recovering them after an unclean shutdown.

Writers maintain these invariants, and recovery restores them:

* Segments are named after their base offset and do not overlap. The last one is active.
* After a clean shutdown only the end of the last segment is read. Otherwise batches are validated from the segment
  with the last flushed batch on, or from a later resume point (see `resume_points`).
* Invalid bytes are a torn tail, which is truncated, only if the crash explains them (see `tail`).
  Anything else raises `CorruptLog` and leaves the segments as they are. docs/design/storage.md has the reasons.
* Indexes are derived data, rebuilt if missing, truncated, corrupt or from another segment. The loss of a transaction
  index alone cannot be detected.
* Producer snapshot N holds the state at offset N. The latest valid one is loaded and later batches are replayed.
* `leader-epoch-checkpoint` is truncated if it is ahead of the log, extended from the validated batches if it lags, and
  rebuilt from all batches if it is missing or corrupt.
* The log start offset is the larger of the first base offset and the one in `log-start-offset-checkpoint`.
* `.deleted` files are obsolete. `.cleaned` and `.tmp` files are incomplete, and their originals exist.
* After a failed flush, the affected segments are rewritten first (see `failure_marker`).
* A `.log.swap` is complete and durable, and replaces the segments in its offset range (see `swap`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from ottla.config.log_config import LogConfig
from ottla.errors import KafkaError, KafkaStorageError
from ottla.health import Problem, ProblemKind
from ottla.model import TopicPartition
from ottla.records.batch import HEADER_BYTES, RecordBatch
from ottla.storage.flush.failure_marker import MARK, mark_failed_flush, rewrite_unflushed, write_again, write_file_again
from ottla.storage.fs.file_cache import OpenFiles
from ottla.storage.fs.file_names import file_offsets
from ottla.storage.fs.files import FileSystem, is_out_of_space
from ottla.storage.log.boundaries import ends_early, find_lost_marker, skip_deleted_batches, snapshot_path
from ottla.storage.log.context import LogContext
from ottla.storage.log.corruption import (
    CORRUPT_MARKER,
    CorruptLog,
    clear_marker,
    read_marked_offset,
)
from ottla.storage.log.index import CorruptIndex
from ottla.storage.log.leader_epochs import LeaderEpochs
from ottla.storage.log.partition_log import PartitionLog
from ottla.storage.log.producer_state import CorruptSnapshot, ProducerStates, decode_snapshot, encode_snapshot
from ottla.storage.log.replay import replay_batch, replay_segment
from ottla.storage.log.resume_points import FILE_NAME as RESUME_POINTS
from ottla.storage.log.resume_points import ResumePoint, ResumeWriter, read_resume_point
from ottla.storage.log.scan import NO_FOLLOWING, Shape
from ottla.storage.log.segment import (
    CURRENT_MAGIC,
    LOG_SUFFIX,
    OFFSET_INDEX_SUFFIX,
    SNAPSHOT_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_INDEX_SUFFIX,
    Segment,
    format_offset,
)
from ottla.storage.log.swap import finish_swaps
from ottla.storage.log.tail import Damage, TailPolicy
from ottla.storage.logdir.checkpoint_files import PARTITION_METADATA, CorruptCheckpoint

LEADER_EPOCHS: Final = "leader-epoch-checkpoint"
_INDEX_SUFFIXES: Final = (OFFSET_INDEX_SUFFIX, TIME_INDEX_SUFFIX)
_NEVER_MS: Final = 2**63 - 1

_log = logging.getLogger(__name__)


class LoadPoint(NamedTuple):
    """One partition's checkpointed state."""

    is_clean: bool
    recovery_point: int
    log_start_offset: int
    is_synced: bool = False
    """True if the files were synced after the crash, so that recovery need not sync what it leaves unchanged."""
    acknowledged_offset: int = 0
    """Like the recovery point, a lower bound on the durable records, but their indexes may be out of date."""
    damage: Damage = Damage.ANY
    uses_resume_points: bool = False
    is_cached: bool = False
    """True without a reboot since the crash: the page cache may still hold what a failed fsync did not write."""
    ends_at_gap: bool = False
    """Truncate at offsets that are missing above the log start. The caller has checked that nothing durable follows."""

    @property
    def durable_offset(self) -> int:
        return max(self.recovery_point, self.acknowledged_offset)


def load_log(
    context: LogContext,
    partition: TopicPartition,
    directory: str,
    config: LogConfig,
    point: LoadPoint,
    producer_expiration_ms: int,
    open_files: OpenFiles | None = None,
) -> PartitionLog:
    """Open a partition's directory, which may be empty. Raises `CorruptLog` or another `KafkaStorageError`.

    A recovery thread must pass its own `open_files`; call `PartitionLog.share_files` afterwards.
    """
    loader = _Loader(context, open_files or context.open_files, partition, directory, config, producer_expiration_ms)
    try:
        return loader.load(point)
    except (OSError, KafkaError) as error:
        loader.close_files()
        error_type = KafkaStorageError if isinstance(error, OSError) else CorruptLog
        raise error_type(f"{partition} in {directory} cannot be opened: {error}") from error


def bytes_to_validate(filesystem: FileSystem, directory: str, recovery_point: int) -> int:
    """Return the size of the segments that recovery would read. Raises `OSError`."""
    size_bytes = 0
    names = filesystem.list(directory)
    for base_offset in reversed(file_offsets(names, LOG_SUFFIX)):
        size_bytes += filesystem.size(f"{directory}/{format_offset(base_offset)}{LOG_SUFFIX}")
        if base_offset < recovery_point and CORRUPT_MARKER not in names:
            break
    return size_bytes


class _Loader:
    """The steps and intermediate state of loading one log."""

    __slots__ = (
        "_config",
        "_context",
        "_corrupt_txn_indexes",
        "_directory",
        "_epochs",
        "_has_lost_segment",
        "_lacks_epochs",
        "_names",
        "_open_files",
        "_partition",
        "_producers",
        "_resume",
        "_segments",
        "_tail",
        "_truncated_bytes",
        "_unsynced_offset",
    )

    def __init__(
        self,
        context: LogContext,
        open_files: OpenFiles,
        partition: TopicPartition,
        directory: str,
        config: LogConfig,
        producer_expiration_ms: int,
    ) -> None:
        self._context = context
        self._open_files = open_files
        self._truncated_bytes = 0
        self._unsynced_offset: int | None = None
        self._has_lost_segment = False
        self._lacks_epochs = False
        self._corrupt_txn_indexes: list[Segment] = []
        self._partition = partition
        self._directory = directory
        self._config = config
        self._epochs = LeaderEpochs(context.filesystem, f"{directory}/{LEADER_EPOCHS}")
        self._producers = ProducerStates(producer_expiration_ms)
        self._resume: ResumePoint | None = None
        self._names: set[str] = set()
        self._segments: list[Segment] = []

    def load(self, point: LoadPoint) -> PartitionLog:
        self._find_segments(point)
        if self._segments:
            self._producers.begin_recovery(self._context.clock)
        point = self._apply_markers(point)
        self._tail = TailPolicy(
            self._context, self._partition, self._directory, self._producers, point.durable_offset, point.damage
        )
        self._load_epochs()
        first_checked = len(self._segments)
        if not point.is_clean:
            self._resume = self._find_resume_point(point)
            first_checked = self._first_from(self._resume.base_offset) if self._resume else self._first_unsynced(point)
        elif self._segments:
            self._find_end(self._segments[-1])
        self._rebuild_missing_indexes(self._segments[:first_checked])
        if self._resume is None:
            self._load_producers(self._producers, first_checked)
        for segment in self._corrupt_txn_indexes:
            if self._segments.index(segment) < first_checked:
                self._rebuild_txn_index(segment)
        self._check_from(first_checked, point)
        self._check_boundaries(first_checked)
        if self._segments and self._segments[-1].has_torn_end:
            self._note_torn_end()
        is_reset = not self._segments or self._segments[-1].next_offset < point.log_start_offset
        if is_reset:
            self._start_at(point.log_start_offset)
        if _end_above_index(self._segments[-1]) < point.durable_offset:
            self._tail.skip_lost_end(self._segments[-1], self._epochs.latest_epoch)
            self._sync(self._segments[-1:], is_on_disk=False)
        if CORRUPT_MARKER in self._names:
            clear_marker(self._context.filesystem, self._directory)
        log_end_offset = self._segments[-1].next_offset
        log_start_offset = max(point.log_start_offset, self._segments[0].base_offset)
        self._write_epochs(partial(self._epochs.truncate_from_end, log_end_offset))
        self._remove_stray_snapshots(log_end_offset)
        log = PartitionLog(
            self._context,
            self._partition,
            self._directory,
            self._config,
            segments=self._segments,
            log_start_offset=log_start_offset,
            log_end_offset=log_end_offset,
            epochs=self._epochs,
            producers=self._producers,
        )
        log.truncated_bytes = self._truncated_bytes
        if self._unsynced_offset is not None:
            log.note_unsynced_from(self._unsynced_offset)
        log.pending_flush.has_epoch = self._lacks_epochs
        if is_reset or not log.size_bytes:  # an earlier attempt may have created the segment
            log.pending_flush.add_created((), self._parent_directories())
        if point.uses_resume_points:
            log.resume_writer = self._new_resume_writer(point)
        return log

    def _apply_markers(self, point: LoadPoint) -> LoadPoint:
        """Correct the checkpointed state for known corruption or a failed flush."""
        if CORRUPT_MARKER in self._names:
            durable_offset = max(point.durable_offset, read_marked_offset(self._context.filesystem, self._directory))
            point = point._replace(is_clean=False, is_synced=False, uses_resume_points=False, damage=Damage.NONE)
            return point._replace(recovery_point=0, acknowledged_offset=durable_offset)
        if point.is_clean:
            return point._replace(damage=Damage.NONE)
        return point._replace(damage=Damage.ANY) if MARK in self._names else point

    def _find_resume_point(self, point: LoadPoint) -> ResumePoint | None:
        if not point.uses_resume_points or RESUME_POINTS not in self._names:
            return None
        resume = read_resume_point(self._context.filesystem, self._directory)
        unchecked = self._segments[self._first_unsynced(point) :]
        return resume if resume is not None and any(map(resume.describes, unchecked)) else None

    def _new_resume_writer(self, point: LoadPoint) -> ResumeWriter:
        active, resume = self._segments[-1], self._resume
        skipped_bytes = resume.prefix.size_bytes if resume and resume.base_offset == active.base_offset else 0
        path = active.path if RESUME_POINTS in self._names else None
        writer = ResumeWriter(self._context.filesystem, path, skipped_bytes)
        if not point.is_clean:  # what was just validated and synced need not be read again
            writer.take(active, self._producers)
            writer.store(self._directory)
        return writer

    def close_files(self) -> None:
        for segment in self._segments:
            segment.retire()

    def _find_segments(self, point: LoadPoint) -> None:
        """Finish interrupted swaps, then list the segments and load their transaction indexes."""
        self._names.update(finish_swaps(self._context.filesystem, self._directory))
        bases = file_offsets(self._names, LOG_SUFFIX)
        self._remove_orphaned_indexes(bases, point)
        if MARK in self._names:
            paths = [
                (base_offset, f"{self._directory}/{format_offset(base_offset)}{LOG_SUFFIX}") for base_offset in bases
            ]
            rewrite_unflushed(self._context.filesystem, self._directory, paths)
        for base_offset in bases:
            segment = self._new_segment(base_offset)
            segment.attach(self._context.filesystem.size(segment.file.path))
            if f"{format_offset(base_offset)}{TXN_INDEX_SUFFIX}" in self._names:
                self._load_txn_index(segment)
            self._segments.append(segment)
        for segment, following in zip(self._segments, self._segments[1:], strict=False):
            segment.next_offset = following.base_offset
            if any(aborted.last_offset >= segment.next_offset for aborted in segment.txn_index):
                self._mark_txn_index_corrupt(segment, "belongs to another segment")

    def _remove_orphaned_indexes(self, bases: list[int], point: LoadPoint) -> None:
        """Report and delete indexes without a segment, which an incomplete copy or interrupted deletion leaves."""
        for base_offset in sorted(set(file_offsets(self._names, OFFSET_INDEX_SUFFIX)).difference(bases)):
            segment = self._new_segment(base_offset)
            message = f"{segment.file.path} is missing; its records are lost unless it was being deleted"
            is_inside = bool(bases) and bases[0] < base_offset < bases[-1]
            self._has_lost_segment |= is_inside
            if is_inside and base_offset < point.durable_offset and not self._config.is_compacted:
                self._context.health.report(Problem(ProblemKind.DATA_LOSS, self._partition, message), _log)
            else:
                _log.warning("%s", message)
            self._remove([segment])

    def _rebuild_missing_indexes(self, segments: list[Segment]) -> None:
        """Rebuild missing indexes of the segments that will not be validated."""
        for segment in segments:
            names = {f"{format_offset(segment.base_offset)}{suffix}" for suffix in _INDEX_SUFFIXES}
            if not names <= self._names:
                if not len(segment.txn_index):  # it may have been deleted with the other indexes
                    self._rebuild_txn_index(segment)
                segment.load_indexes()
                self._sync_indexes(segment)

    def _new_segment(self, base_offset: int) -> Segment:
        context = self._context
        segment = Segment(context.filesystem, self._open_files, self._directory, base_offset, self._config)
        segment.created_ms = context.clock.wall_ms()
        return segment

    def _load_txn_index(self, segment: Segment) -> None:
        try:
            segment.txn_index.load()
        except CorruptIndex as error:
            _log.warning("%s; rebuilding it", error)
            self._corrupt_txn_indexes.append(segment)
        else:
            if segment.txn_index.is_short:
                self._mark_txn_index_corrupt(segment, "is truncated")

    def _mark_txn_index_corrupt(self, segment: Segment, problem: str) -> None:
        _log.warning("%s %s; rebuilding it", segment.txn_index.path, problem)
        self._corrupt_txn_indexes.append(segment)

    def _rebuild_txn_index(self, segment: Segment) -> None:
        """Rebuild a transaction index by replaying the segment on the producer state at its base offset."""
        segment.txn_index.clear()
        producers = ProducerStates(_NEVER_MS)
        slot = self._segments.index(segment)
        self._load_producers(producers, slot)
        self._replay(producers, segment, segment.base_offset, segment)
        if segment.txn_index.sync():
            self._context.filesystem.sync_directory(self._directory)

    def _find_end(self, segment: Segment) -> None:
        """Find the active segment's end by scanning from its last index entry.

        Raises `KafkaStorageError` for an invalid batch header.
        """
        try:
            segment.load_indexes()
            entry = segment.offset_index.lookup(segment.offset_index.last_offset)
            end = entry.position
            for span in segment.batches_from(end):
                segment.next_offset = max(segment.next_offset, span.last_offset + 1)
                end = span.position + span.size_bytes
            if end < segment.size_bytes:
                segment.size_bytes = end
                segment.has_torn_end = segment.is_full = True
            first = next(segment.batches_from(0), None)
        except KafkaStorageError as error:
            raise self._tail.corrupt(f"{segment.file.path}: {error}") from error
        if first is not None:
            segment.rolling_timestamp_ms = first.max_timestamp_ms

    def _note_torn_end(self) -> None:
        """Handle an incomplete last batch after a clean shutdown. The next append truncates it."""
        active = self._segments[-1]
        invalid = self._tail.prepare_truncation(active, [])
        _log.error(
            "%s, byte %d: incomplete batch despite a clean shutdown; truncating %d bytes",
            active.file.path,
            invalid.position,
            invalid.end - invalid.position,
        )

    def _load_epochs(self) -> None:
        try:
            self._epochs.load()
        except CorruptCheckpoint as error:
            _log.warning("%s; rebuilding it from the log", error)
        else:
            if self._epochs.entries or not any(segment.size_bytes for segment in self._segments):
                return
        try:
            for segment in self._segments:
                self._replay_epochs(segment)
        except KafkaError as error:
            _log.warning("%s: leader epochs were only partly rebuilt: %s", self._partition, error)
        self._write_epochs(self._epochs.store)

    def _write_epochs(self, write: Callable[[], None]) -> None:
        self._lacks_epochs |= not _fits(write)

    def _replay_epochs(self, segment: Segment) -> None:
        file = segment.file.get()
        for span in segment.batches_from(0):
            if span.magic >= CURRENT_MAGIC:
                batch = RecordBatch(file.pread(HEADER_BYTES, span.position))
                if batch.partition_leader_epoch > self._epochs.latest_epoch:
                    self._epochs.replay(batch.partition_leader_epoch, batch.base_offset)

    @property
    def _first_offset(self) -> int:
        return self._segments[0].base_offset if self._segments else 0

    def _first_from(self, offset: int) -> int:
        """Return the index of the segment that contains an offset."""
        slot = 0
        while slot + 1 < len(self._segments) and self._segments[slot + 1].base_offset <= offset:
            slot += 1
        return slot

    def _first_unsynced(self, point: LoadPoint) -> int:
        """A segment that ends at the recovery point counts too: only the flush after its roll syncs its indexes."""
        return self._first_from(point.recovery_point - 1)

    def _load_producers(self, producers: ProducerStates, slot: int) -> None:
        """Restore producer state up to the segment at `slot`, from a snapshot and the batches after it."""
        segments = self._segments[:slot]
        end = segments[-1].next_offset if segments else self._first_offset
        from_offset = self._load_snapshot(producers, end)
        for segment in segments:
            if segment.next_offset > from_offset:
                self._replay(producers, segment, from_offset, None)
        if any(from_offset < segment.base_offset for segment in self._segments[: slot + 1]):  # may be compacted
            self._skip_deleted_batches(producers, slot, end)

    def _skip_deleted_batches(self, producers: ProducerStates, count: int, following: int) -> None:
        if producers.has_transactions:
            skip_deleted_batches(
                self._context.filesystem, self._directory, producers, self._segments[:count], following
            )

    def _load_snapshot(self, producers: ProducerStates, end: int) -> int:
        """Load the latest valid snapshot at or below `end` and return its offset. Deletes corrupt ones."""
        offsets = file_offsets(self._names, SNAPSHOT_SUFFIX)
        for offset in reversed(offsets):
            path = snapshot_path(self._directory, offset)
            if not self._first_offset <= offset <= end:  # an earlier one would miss the markers of deleted segments
                continue
            try:
                states = decode_snapshot(self._context.filesystem.read(path))
            except CorruptSnapshot as error:
                _log.warning("deleting %s: %s", path, error)
                self._context.filesystem.remove(path)
                self._names.discard(f"{format_offset(offset)}{SNAPSHOT_SUFFIX}")
                continue
            producers.load(states, self._context.clock.wall_ms())
            return offset
        return 0

    def _remove_stray_snapshots(self, log_end_offset: int) -> None:
        """Delete all snapshots but the latest within the log and those at segment boundaries."""
        offsets = file_offsets(self._names, SNAPSHOT_SUFFIX)
        newest = max((offset for offset in offsets if offset <= log_end_offset), default=0)
        kept = {newest, *(segment.base_offset for segment in self._segments)}
        for offset in offsets:
            if offset > log_end_offset or offset not in kept:
                name = f"{format_offset(offset)}{SNAPSHOT_SUFFIX}"
                self._context.filesystem.remove(f"{self._directory}/{name}")
                self._names.discard(name)

    def _replay(self, producers: ProducerStates, segment: Segment, from_offset: int, indexed: Segment | None) -> None:
        """Replay a valid segment into producer state. `indexed` receives the aborted transactions."""
        file = segment.file.get()
        for span in segment.batches_from(segment.position_from(from_offset)):
            if span.magic >= CURRENT_MAGIC:
                batch = RecordBatch(file.pread(span.size_bytes, span.position))
                if batch.has_producer_id and not batch.is_crc_valid():  # it could turn an abort into a commit
                    raise self._tail.corrupt(f"{segment.file.path}, byte {span.position}: {Shape.CHECKSUM.value}")
                replay_batch(producers, indexed, batch)

    def _check_from(self, slot: int, point: LoadPoint) -> None:
        """Validate the segments from `slot` on and truncate a torn tail. Raises `CorruptLog`."""
        checked = self._segments[slot:]
        known_epochs = self._epochs.entries
        recovery_point = point.recovery_point
        # The active segment's indexes may stay in memory, as in normal operation. Those of other segments may not.
        is_synced = point.is_synced and len(checked) == 1 and MARK not in self._names
        has_gap = CORRUPT_MARKER in self._names
        for index, segment in enumerate(checked):
            later = checked[index + 1 :]
            size_bytes, following = segment.size_bytes, later[0].base_offset if later else NO_FOLLOWING
            replay_segment(segment, self._producers, self._epochs, following, None if index else self._resume)
            if later:
                self._skip_deleted_batches(self._producers, slot + index + 1, following)
            if segment.size_bytes < size_bytes:
                self._truncate(segment, [] if segment.next_offset == following else later)
            elif later and segment.next_offset < following:
                has_gap = True
                self._check_gap(segment, later, point)
            if segment is self._segments[-1]:
                if not is_synced or self._truncated_bytes:
                    _fits(segment.store_indexes)
                break
            segment.store_indexes()
            if has_gap:
                self._replace_snapshot(following)
        if checked:
            is_on_disk = not self._truncated_bytes and (is_synced or self._segments[-1].next_offset <= recovery_point)
            durable_offset = max(point.durable_offset, point.log_start_offset)
            is_in_doubt = point.is_cached and self._context.syncs(self._partition) and MARK not in self._names
            if is_in_doubt and self._segments[-1].next_offset > durable_offset:
                self._write_unflushed_again(durable_offset)
                if is_on_disk:  # syncing each of so many logs now would stall the event loop
                    self._unsynced_offset = durable_offset
                else:  # a retry of these records is acknowledged without a flush
                    with suppress(FileNotFoundError):
                        self._context.filesystem.sync_file(f"{self._directory}/{PARTITION_METADATA}")
            self._sync(self._segments[slot:], is_on_disk=is_on_disk)
            if not is_on_disk or self._epochs.entries != known_epochs:
                self._write_epochs(self._epochs.store)

    def _write_unflushed_again(self, durable_offset: int) -> None:
        """The killed process may have had no time to record that its last fsync failed."""
        resume = self._resume
        write_file_again(self._context.filesystem, f"{self._directory}/{PARTITION_METADATA}")
        for segment in self._segments[self._first_from(max(durable_offset, resume.base_offset if resume else 0)) :]:
            if segment.next_offset > durable_offset:
                start = segment.position_from(durable_offset)
                if resume is not None and resume.base_offset == segment.base_offset:
                    start = max(start, resume.prefix.size_bytes)
                write_again(segment.file.get(), start, segment.size_bytes)

    def _check_gap(self, segment: Segment, later: list[Segment], point: LoadPoint) -> None:
        """Keep `later` segments from building on lost metadata, or deciding a transaction whose marker was lost."""
        following = later[0].base_offset
        if point.ends_at_gap and following > point.log_start_offset:
            self._truncate(segment, later)
        elif problem := find_lost_marker(self._context.filesystem, self._directory, self._producers, following):
            if not self._tail.explains_loss_from(segment.next_offset):
                raise self._tail.corrupt(problem)
            self._truncate(segment, later)

    def _replace_snapshot(self, offset: int) -> None:
        """The old snapshot may cover lost batches, so that a later startup would take their retries for duplicates."""
        filesystem, path = self._context.filesystem, snapshot_path(self._directory, offset)
        if not _fits(partial(filesystem.replace, path, bytes(encode_snapshot(self._producers)))):
            filesystem.remove(path)

    def _check_boundaries(self, count: int) -> None:
        """Look for lost markers after each of the first `count` segments, unless that is unlikely to be needed."""
        has_transactions = any(len(segment.txn_index) for segment in self._segments) or any(
            state.coordinator_epoch >= 0 or state.current_txn_first_offset is not None for state in self._producers
        )
        if self._has_lost_segment or (has_transactions and not self._config.is_compacted):
            for slot, segment in enumerate(self._segments[:-1][:count]):
                if ends_early(self._context.filesystem, segment):
                    producers = ProducerStates(_NEVER_MS)
                    self._load_producers(producers, slot)
                    self._replay(producers, segment, segment.base_offset, None)
                    self._skip_deleted_batches(producers, slot + 1, segment.next_offset)
                    problem = find_lost_marker(
                        self._context.filesystem, self._directory, producers, segment.next_offset
                    )
                    if problem is not None:
                        raise self._tail.corrupt(problem)

    def _truncate(self, segment: Segment, later: list[Segment]) -> None:
        """Remove the invalid rest of a segment and the `later` ones. Raises `CorruptLog` unless that is a torn tail."""
        is_padding = not later and segment is not self._segments[-1]  # no offset is missing
        if not is_padding:
            self._tail.prepare_truncation(segment, later)
        end_offset = segment.next_offset if is_padding else self._tail.end_of_intact(segment, later)
        removed = segment.file.get().size() - segment.size_bytes + sum(one.size_bytes for one in later)
        if later:  # first, or another crash would leave them after an undetectable gap
            self._remove(later)
            del self._segments[-len(later) :]
            self._context.filesystem.sync_directory(self._directory)
        segment.trim()
        self._truncated_bytes += removed
        _log.warning("%s: truncated %d bytes at offset %d", self._partition, removed, segment.next_offset)
        if segment.next_offset < end_offset:
            self._remove_stray_snapshots(segment.next_offset)
            self._write_epochs(partial(self._epochs.truncate_from_end, segment.next_offset))
            is_mirror = bool(self._config.ottla_mirror)
            self._tail.finish_truncation(segment, end_offset, self._epochs.latest_epoch, is_mirror=is_mirror)

    def _sync(self, checked: list[Segment], *, is_on_disk: bool) -> None:
        """Sync the recovered segments: a killed process may have left them only in the page cache.

        If the data is known to be on disk, only rebuilt transaction indexes need it.
        """
        if is_on_disk and not any(len(segment.txn_index) for segment in checked):
            return
        for segment in checked:
            file = segment.file.get()
            try:
                segment.file.sync(file)
            except OSError:
                mark_failed_flush(self._context.filesystem, self._directory, checked[0].base_offset)
                raise
        for segment in checked:
            if segment is not self._segments[-1] or _fits(segment.txn_index.store):
                segment.txn_index.sync()
            self._sync_indexes(segment)
        for path in self._parent_directories():
            self._context.filesystem.sync_directory(path)

    def _sync_indexes(self, segment: Segment) -> None:
        """Sync rebuilt indexes, which the next startup trusts."""
        for path in segment.take_unsynced_indexes():
            self._context.filesystem.sync_file(path)

    def _parent_directories(self) -> list[str]:
        """Return the partition's directory and its parent."""
        return [self._directory, self._directory.rpartition("/")[0]]

    def _start_at(self, offset: int) -> None:
        """Replace all segments with an empty one at `offset`."""
        self._remove(self._segments)
        self._producers.clear()
        segment = self._new_segment(offset)
        segment.create(self._config)
        self._segments = [segment]

    def _remove(self, segments: list[Segment]) -> None:
        for segment in segments:
            segment.retire()
            for path in segment.paths():
                self._context.filesystem.remove(path)


def _fits(write: Callable[[], None]) -> bool:
    """Write a derived file that can also stay in memory. A log must open on a full disk, or retention cannot run."""
    try:
        write()
    except OSError as error:
        if not is_out_of_space(error):
            raise
        return False
    return True


def _end_above_index(segment: Segment) -> int:
    """Return the active segment's end, raised past its last index entry if corruption made offsets decrease."""
    if len(segment.offset_index):
        segment.next_offset = max(segment.next_offset, segment.offset_index.last_offset + 1)
    return segment.next_offset
