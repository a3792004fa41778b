"""Load one partition's files into a `PartitionLog`, recovering them after an unclean shutdown.

Writers maintain these invariants, and recovery restores them:

* Segments are named after their base offset and do not overlap. The last one is active.
* After a clean shutdown every `.log` consists of complete batches and is not validated. If the active segment has a
  torn tail anyway, as in an incomplete copy, the next append truncates it.
* Otherwise batches are validated from the recovery point's segment on. The first invalid batch and everything after it,
  including later segments, is removed: it was never acknowledged as durable.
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
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.config.log_config import LogConfig
from ottla.errors import CorruptMessage, InvalidRecord, KafkaError, KafkaStorageError
from ottla.model import TopicPartition
from ottla.records.batch import HEADER_BYTES, RecordBatch
from ottla.records.control import marker_of
from ottla.records.legacy import LegacyBatch
from ottla.storage.flush.failure_marker import MARK, mark_failed_flush, rewrite_unflushed
from ottla.storage.fs.file_cache import OpenFiles
from ottla.storage.fs.file_names import file_offsets
from ottla.storage.fs.files import FileSystem
from ottla.storage.log.context import LogContext
from ottla.storage.log.index import CorruptIndex
from ottla.storage.log.leader_epochs import LeaderEpochs
from ottla.storage.log.partition_log import PartitionLog
from ottla.storage.log.producer_append import apply_batch
from ottla.storage.log.producer_state import BatchMetadata, CorruptSnapshot, ProducerStates, decode_snapshot
from ottla.storage.log.segment import (
    CURRENT_MAGIC,
    LOG_SUFFIX,
    OFFSET_INDEX_SUFFIX,
    SNAPSHOT_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_INDEX_SUFFIX,
    BatchSpan,
    Segment,
    format_offset,
    walk_batches,
)
from ottla.storage.log.swap import finish_swaps
from ottla.storage.logdir.checkpoint_files import CorruptCheckpoint

LEADER_EPOCHS: Final = "leader-epoch-checkpoint"
_INDEX_SUFFIXES: Final = (OFFSET_INDEX_SUFFIX, TIME_INDEX_SUFFIX)
_NEVER_MS: Final = 2**63 - 1
_NEVER: Final = 2**63 - 1

_log = logging.getLogger(__name__)


class LoadPoint(NamedTuple):
    """One partition's checkpointed state."""

    is_clean: bool
    recovery_point: int
    log_start_offset: int
    is_synced: bool = False
    """True if the files were synced after the crash, so that recovery need not sync what it leaves unchanged."""


class OffsetBounds(NamedTuple):
    """Offsets below `trusted` are not checked. Later ones must increase and stay below the `following` segment."""

    trusted: int
    following: int


_ANY_OFFSETS: Final = OffsetBounds(_NEVER, _NEVER)


def load_log(
    context: LogContext,
    partition: TopicPartition,
    directory: str,
    config: LogConfig,
    point: LoadPoint,
    producer_expiration_ms: int,
    open_files: OpenFiles | None = None,
) -> PartitionLog:
    """Open a partition's directory, which may be empty. Raises `KafkaStorageError`.

    A recovery thread must pass its own `open_files`; call `PartitionLog.share_files` afterwards.
    """
    try:
        loader = _Loader(
            context, open_files or context.open_files, partition, directory, config, producer_expiration_ms
        )
        return loader.load(point)
    except (OSError, KafkaError) as error:
        raise KafkaStorageError(f"{partition} in {directory} cannot be opened: {error}") from error


def bytes_to_validate(filesystem: FileSystem, directory: str, recovery_point: int) -> int:
    """Return the size of the segments that recovery would read. Raises `OSError`."""
    size_bytes = 0
    for base_offset in reversed(file_offsets(filesystem.list(directory), LOG_SUFFIX)):
        size_bytes += filesystem.size(f"{directory}/{format_offset(base_offset)}{LOG_SUFFIX}")
        if base_offset <= recovery_point:
            break
    return size_bytes


def truncate_log(context: LogContext, log: PartitionLog, offset: int) -> None:
    """Truncate a log and its producer state to `offset`. Raises `KafkaStorageError`."""
    expiration_ms = log.producers.expiration_ms
    try:
        log.truncate_to(offset)
        _Loader(context, context.open_files, log.partition, log.directory, log.config, expiration_ms).reload_producers(
            log
        )
    except OSError as error:
        raise KafkaStorageError(f"{log.partition} cannot be truncated: {error}") from error


class _Loader:
    """The steps and intermediate state of loading one log."""

    __slots__ = (
        "_config",
        "_context",
        "_corrupt_txn_indexes",
        "_directory",
        "_epochs",
        "_names",
        "_open_files",
        "_partition",
        "_producers",
        "_segments",
        "_truncated_bytes",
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
        self._corrupt_txn_indexes: list[Segment] = []
        self._partition = partition
        self._directory = directory
        self._config = config
        self._epochs = LeaderEpochs(context.filesystem, f"{directory}/{LEADER_EPOCHS}")
        self._producers = ProducerStates(producer_expiration_ms)
        self._names: set[str] = set()
        self._segments: list[Segment] = []

    def load(self, point: LoadPoint) -> PartitionLog:
        self._find_segments()
        self._load_epochs()
        first_checked = len(self._segments)
        if not point.is_clean:
            first_checked = self._first_from(point.recovery_point)
        elif self._segments:
            self._find_end(self._segments[-1])
        self._rebuild_missing_indexes(self._segments[:first_checked])
        self._load_producers(self._producers, first_checked)
        for segment in self._corrupt_txn_indexes:
            if self._segments.index(segment) < first_checked:
                self._rebuild_txn_index(segment)
        self._check_from(first_checked, point)
        is_reset = not self._segments or self._segments[-1].next_offset < point.log_start_offset
        if is_reset:
            self._start_at(point.log_start_offset)
        log_end_offset = _end_above_index(self._segments[-1])
        if log_end_offset < point.recovery_point:
            _log.error(
                "%s ends at offset %d, below its recovery point %d: the records in between were lost",
                self._partition,
                log_end_offset,
                point.recovery_point,
            )
        log_start_offset = max(point.log_start_offset, self._segments[0].base_offset)
        self._epochs.truncate_from_end(log_end_offset)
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
        if is_reset:
            log.pending_flush.add_created((), self._parent_directories())
        return log

    def _find_segments(self) -> None:
        """Finish interrupted swaps, then list the segments and load their transaction indexes."""
        self._names.update(finish_swaps(self._context.filesystem, self._directory))
        bases = file_offsets(self._names, LOG_SUFFIX)
        self._remove_orphaned_indexes(bases)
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

    def _remove_orphaned_indexes(self, bases: list[int]) -> None:
        """Report and delete indexes without a segment, which an incomplete copy or interrupted deletion leaves."""
        for base_offset in sorted(set(file_offsets(self._names, OFFSET_INDEX_SUFFIX)).difference(bases)):
            segment = self._new_segment(base_offset)
            _log.warning("%s is missing; its records are lost unless it was being deleted", segment.file.path)
            self._remove([segment])

    def _rebuild_missing_indexes(self, segments: list[Segment]) -> None:
        """Rebuild missing indexes of the segments that will not be validated."""
        for segment in segments:
            names = {f"{format_offset(segment.base_offset)}{suffix}" for suffix in _INDEX_SUFFIXES}
            if not names <= self._names:
                if not len(segment.txn_index):  # it may have been deleted with the other indexes
                    self._corrupt_txn_indexes.append(segment)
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
                self._note_torn_end(segment, end)
            first = next(segment.batches_from(0), None)
        except KafkaStorageError as error:
            raise KafkaStorageError(f"{segment.path}{LOG_SUFFIX}: {error}") from error
        if first is not None:
            segment.rolling_timestamp_ms = first.max_timestamp_ms

    def _note_torn_end(self, segment: Segment, end: int) -> None:
        _log.error(
            "%s%s, byte %d: incomplete batch despite a clean shutdown; the next append truncates %d bytes",
            segment.path,
            LOG_SUFFIX,
            end,
            segment.size_bytes - end,
        )
        segment.size_bytes = end
        segment.has_torn_end = segment.is_full = True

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
        self._epochs.store()

    def _replay_epochs(self, segment: Segment) -> None:
        file = segment.file.get()
        for span in segment.batches_from(0):
            if span.magic >= CURRENT_MAGIC:
                batch = RecordBatch(file.pread(HEADER_BYTES, span.position))
                if batch.partition_leader_epoch > self._epochs.latest_epoch:
                    self._epochs.replay(batch.partition_leader_epoch, batch.base_offset)

    def _first_from(self, recovery_point: int) -> int:
        """Return the index of the segment that contains the recovery point."""
        slot = 0
        while slot + 1 < len(self._segments) and self._segments[slot + 1].base_offset <= recovery_point:
            slot += 1
        return slot

    def _load_producers(self, producers: ProducerStates, slot: int) -> None:
        """Restore producer state up to the segment at `slot`, from a snapshot and the batches after it."""
        segments = self._segments[:slot]
        end = segments[-1].next_offset if segments else 0
        from_offset = self._load_snapshot(producers, end)
        for segment in segments:
            if segment.next_offset > from_offset:
                self._replay(producers, segment, from_offset, None)

    def _load_snapshot(self, producers: ProducerStates, end: int) -> int:
        """Load the latest valid snapshot at or below `end` and return its offset. Deletes corrupt ones."""
        offsets = file_offsets(self._names, SNAPSHOT_SUFFIX)
        for offset in reversed(offsets):
            path = f"{self._directory}/{format_offset(offset)}{SNAPSHOT_SUFFIX}"
            if offset > end:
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

    def reload_producers(self, log: PartitionLog) -> None:
        """Rebuild the producer state of a truncated log."""
        self._names.update(self._context.filesystem.list(self._directory))
        self._segments = list(log.segments)
        self._remove_stray_snapshots(log.log_end_offset)
        log.producers.clear()
        self._load_producers(log.producers, len(self._segments))
        log.producers.note_high_watermark(log.high_watermark)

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
        for span in segment.batches_from(segment.position_of(from_offset)):
            if span.magic >= CURRENT_MAGIC:
                _apply_batch(producers, indexed, RecordBatch(file.pread(span.size_bytes, span.position)))

    def _check_from(self, slot: int, point: LoadPoint) -> None:
        """Validate the segments from `slot` on and truncate the log at the first invalid batch."""
        checked = self._segments[slot:]
        known_epochs = self._epochs.entries
        recovery_point = point.recovery_point
        # The active segment's indexes may stay in memory, as in normal operation. Those of other segments may not.
        is_synced = point.is_synced and len(checked) == 1 and MARK not in self._names
        for index, segment in enumerate(checked):
            following = checked[index + 1].base_offset if index + 1 < len(checked) else _NEVER
            trusted = OffsetBounds(recovery_point, following)
            removed = recover_segment(segment, self._producers, self._epochs, trusted, stores_indexes=not is_synced)
            if removed:
                dropped = self._segments[slot + index + 1 :]
                self._truncated_bytes = removed + sum(later.size_bytes for later in dropped)
                _log.warning(
                    "%s: truncated %d bytes; the log end offset is now %d",
                    self._partition,
                    self._truncated_bytes,
                    segment.next_offset,
                )
                self._remove(dropped)
                del self._segments[slot + index + 1 :]
                break
        if checked:
            is_on_disk = not self._truncated_bytes and (is_synced or self._segments[-1].next_offset <= recovery_point)
            self._sync(self._segments[slot:], is_on_disk=is_on_disk)
            if not is_on_disk or self._epochs.entries != known_epochs:
                self._epochs.store()

    def _sync(self, checked: list[Segment], *, is_on_disk: bool) -> None:
        """Sync the recovered segments: a killed process may have left them only in the page cache.

        If the data is known to be on disk, only rebuilt transaction indexes need it.
        """
        if is_on_disk and not any(len(segment.txn_index) for segment in checked):
            return
        try:
            for segment in checked:
                segment.file.get().sync()
        except OSError:
            mark_failed_flush(self._context.filesystem, self._directory, checked[0].base_offset)
            raise
        for segment in checked:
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


def _end_above_index(segment: Segment) -> int:
    """Return the active segment's end, raised past its last index entry if corruption made offsets decrease."""
    if len(segment.offset_index):
        segment.next_offset = max(segment.next_offset, segment.offset_index.last_offset + 1)
    return segment.next_offset


def recover_segment(
    segment: Segment,
    producers: ProducerStates,
    epochs: LeaderEpochs,
    bounds: OffsetBounds = _ANY_OFFSETS,
    *,
    stores_indexes: bool = True,
) -> int:
    """Validate and reindex a segment, truncating it at the first invalid batch.

    Also rebuilds producer state and leader epochs. Returns the number of bytes truncated.
    """
    size_bytes = segment.size_bytes
    file = segment.file.get()
    segment.reset()
    segment.txn_index.clear()
    try:
        for span in walk_batches(file, 0, size_bytes):
            _check_order(segment, span, bounds)
            batch = _check_batch(segment, span, file.pread(span.size_bytes, span.position))
            if batch is not None:
                if batch.partition_leader_epoch > epochs.latest_epoch:
                    epochs.replay(batch.partition_leader_epoch, batch.base_offset)
                _apply_batch(producers, segment, batch)
            segment.note_batch(span.size_bytes, span.last_offset, span.max_timestamp_ms, beyond_limit=True)
    except (KafkaError, ValueError) as error:
        _log.warning("%s%s: %s", segment.path, LOG_SUFFIX, error)
    with suppress(ValueError):  # decreasing offsets, on which Kafka's startup fails here
        segment.end_time_index()
    segment.forget_tail()
    removed = size_bytes - segment.size_bytes
    if stores_indexes or removed:
        segment.store_indexes()
    if removed:
        file.truncate(segment.size_bytes)
    return removed


def _check_order(segment: Segment, span: BatchSpan, bounds: OffsetBounds) -> None:
    """Raise `InvalidRecord` for an out-of-order batch past the recovery point. Consumers would loop on it."""
    if segment.next_offset < bounds.trusted:
        return
    if span.base_offset < segment.next_offset:
        raise InvalidRecord(
            f"the batch at position {span.position} has base offset {span.base_offset} (expected {segment.next_offset})"
        )
    if span.last_offset >= bounds.following:
        raise InvalidRecord(f"the batch at position {span.position} overlaps segment {bounds.following}")


def _check_batch(segment: Segment, span: BatchSpan, data: bytes) -> RecordBatch | None:
    """Return the view of a v2 batch, None for an older one. Raises `CorruptMessage`, `InvalidRecord`."""
    if not segment.can_hold(span.last_offset):
        raise InvalidRecord(f"offset {span.last_offset} is outside the range of segment {segment.base_offset}")
    if span.magic < CURRENT_MAGIC:
        if not LegacyBatch(data).is_crc_valid():
            raise CorruptMessage(f"the message at position {span.position} fails its checksum")
        return None
    if span.size_bytes < HEADER_BYTES:
        raise CorruptMessage(f"the batch at position {span.position} is too short: {span.size_bytes} bytes")
    batch = RecordBatch(data)
    if not batch.is_crc_valid():
        raise CorruptMessage(f"the batch at position {span.position} fails its checksum")
    return batch


def _apply_batch(producers: ProducerStates, segment: Segment | None, batch: RecordBatch) -> None:
    if not batch.has_producer_id:
        return
    metadata = BatchMetadata(
        batch.producer_id,
        batch.producer_epoch,
        batch.base_sequence,
        batch.base_offset,
        batch.last_offset,
        batch.max_timestamp,
        batch.is_transactional,
    )
    marker = marker_of(batch) if batch.is_control else None
    apply_batch(producers, segment, metadata, marker, is_control=batch.is_control)
