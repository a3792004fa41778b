"""One partition's log: its segments, its four offsets, and the appends that wait for a flush.

Under `ottla.flush.policy=os` the high watermark advances with the append. Under `fsync` it advances once the journal
or a flush has made the append durable, and then the tickets complete. `write_guard` handles failed writes.
"""

import logging
import struct
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ottla.common.config.log_config import LogConfig
from ottla.common.records.batch import CONTROL_BIT, TRANSACTIONAL_BIT
from ottla.common.records.validation import ValidatedBatch
from ottla.common.system.pauses import Pause
from ottla.errors import KafkaError, KafkaStorageError, OffsetOutOfRange, RecordListTooLarge
from ottla.model import (
    NO_TIMESTAMP_MS,
    OFFSETS_TOPIC,
    SHARE_GROUP_STATE_TOPIC,
    TRANSACTION_TOPIC,
    AppendOrigin,
    TopicPartition,
)
from ottla.server.storage.flush.flusher import Flushable, FlushWork
from ottla.server.storage.fs.file_cache import OpenFiles, SegmentFile
from ottla.server.storage.fs.file_names import LOG_SUFFIX, SNAPSHOT_SUFFIX
from ottla.server.storage.fs.files import may_exist
from ottla.server.storage.fs.rename_lock import RenameLock
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.failed_close import resolve_close_error
from ottla.server.storage.log.gaps import Gaps
from ottla.server.storage.log.index_cache import StaleIndex
from ottla.server.storage.log.inventory import Damage
from ottla.server.storage.log.inventory_writer import InventoryWriter
from ottla.server.storage.log.journal_link import JournalLink
from ottla.server.storage.log.leader_epochs import LeaderEpochs
from ottla.server.storage.log.pending_flush import PendingFlush
from ottla.server.storage.log.producer_append import ProducerAppend
from ottla.server.storage.log.producer_state import (
    BatchMetadata,
    ProducedBatch,
    ProducerStates,
    encode_snapshot,
    follows,
)
from ottla.server.storage.log.reader import read_segments
from ottla.server.storage.log.resume_points import ResumeWriter
from ottla.server.storage.log.roll_limits import RollLimits
from ottla.server.storage.log.segment import Segment, format_offset
from ottla.server.storage.log.segment_list import SegmentList
from ottla.server.storage.log.write_guard import WriteGuard
from ottla.server.storage_interface import (
    AbortedTransaction,
    EpochEndOffset,
    LogOffsets,
    ReadLimit,
    ReadResult,
    Ticket,
)

_log = logging.getLogger(__name__)

_read_append_fields: Final = struct.Struct(">8xi9xhi8xqqhi").unpack_from
"""Batch length, attributes, last offset delta, max timestamp, producer id, producer epoch, base sequence."""
_stamp: Final = struct.Struct(">qii").pack_into
"""Base offset, batch length, leader epoch: the header fields that the CRC does not cover."""

_MAX_UNBOXED: Final = 2**61
"""Compiled code compares larger numbers as objects."""
_MAX_UNFLUSHED_SEGMENTS = 8  # not `Final`: the simulation lowers it
"""A flush holds a descriptor for each rolled segment."""
_MAX_UNFLUSHED_BATCHES = 10_000  # not `Final`: the simulation lowers it
"""Recovery after a kill reads each batch since the last flush, so under `os` this many cause one in the background."""
_LENGTH_END: Final = 12
"""The position from which a batch's length is counted."""


class PartitionLog:
    """One partition's log. Opened by `recovery.load_log`."""

    __slots__ = (
        "_context",
        "_flush_messages",
        "_flushing",
        "_guard",
        "_is_internal",
        "_recovered_offset",
        "_roll_limits",
        "_segments",
        "_syncs_appends",
        "_unflushed_batches",
        "active",
        "config",
        "directory",
        "epochs",
        "flush_state",
        "flushed_offset",
        "gaps",
        "high_watermark",
        "inventory",
        "is_compacting",
        "is_deleting",
        "is_moving",
        "journal",
        "last_timed_flush",
        "log_end_offset",
        "log_start_offset",
        "on_roll",
        "on_synced",
        "partition",
        "pending_flush",
        "prerequisite",
        "producers",
        "rename_lock",
        "resume_writer",
        "swapped",
        "truncated_bytes",
    )

    def __init__(
        self,
        context: LogContext,
        partition: TopicPartition,
        directory: str,
        config: LogConfig,
        *,
        segments: list[Segment],
        log_start_offset: int,
        log_end_offset: int,
        epochs: LeaderEpochs,
        producers: ProducerStates,
    ) -> None:
        self.partition = partition
        self.directory = directory
        self.rename_lock = RenameLock()
        self.config = config
        self.epochs = epochs
        self.producers = producers
        self.log_start_offset = log_start_offset
        self.log_end_offset = log_end_offset
        self.high_watermark = log_end_offset
        producers.note_high_watermark(log_end_offset)
        self.flushed_offset = log_end_offset
        self.flush_state = 0
        self.prerequisite: Flushable | None = None
        self.last_timed_flush = context.clock.monotonic()
        """Monotonic time of the last flush triggered by `flush.ms`."""
        self.truncated_bytes = 0
        """Bytes that recovery truncated."""
        self.is_compacting = False
        """True while the cleaner rewrites segments; retention must not delete them."""
        self.swapped: range | None = None
        """The offsets whose files the cleaner is renaming. They then match neither the old segments nor the new one."""
        self.is_deleting = False
        """True while retention removes files; later segments must not be deleted or compacted before those."""
        self.on_roll: Callable[[Segment], None] | None = None
        """Called with each rolled segment, instead of writing a producer snapshot."""
        self.on_synced: Callable[[int], None] | None = None
        """Called on the flush thread with the durable offset, before tickets complete. May raise `OSError`."""
        self.is_moving = False
        """True during a move to another log directory; the cleaner must not rewrite segments."""
        self.journal: JournalLink | None = None
        self.resume_writer: ResumeWriter | None = None
        self.inventory: InventoryWriter | None = None
        """None for the metadata log, which has checks of its own, and for a cluster's cache."""
        self.gaps: Gaps | None = None
        self.pending_flush = PendingFlush()
        self._context = context
        self._syncs_appends = context.syncs(partition)
        self._segments = SegmentList(segments, context.index_cache)
        self._guard = WriteGuard(context, partition, str(partition), _log)
        self._flushing: FlushWork | None = None
        self._is_internal = partition.topic in (OFFSETS_TOPIC, TRANSACTION_TOPIC, SHARE_GROUP_STATE_TOPIC)
        self._recovered_offset = 0
        self._unflushed_batches = 0
        self.active = segments[-1]
        self._flush_messages: int = min(config.flush_messages, _MAX_UNBOXED)
        self._roll_limits = RollLimits(self.partition, self.active, self.config, self._context.cap)

    # ---- offsets

    @property
    def segments(self) -> Sequence[Segment]:
        return self._segments.all

    @property
    def last_stable_offset(self) -> int:
        if self.producers.has_transactions:
            first_unstable_offset = self.producers.first_unstable_offset
            if first_unstable_offset is not None and first_unstable_offset < self.high_watermark:
                return max(first_unstable_offset, self.log_start_offset)
        return self.high_watermark

    @property
    def size_bytes(self) -> int:
        return self._segments.size_bytes

    def offsets(self) -> LogOffsets:
        return LogOffsets(self.log_start_offset, self.high_watermark, self.last_stable_offset, self.log_end_offset)

    # ---- appending

    def append(
        self,
        batch: bytearray | memoryview,
        leader_epoch: int,
        origin: AppendOrigin = AppendOrigin.CLIENT,
        log_append_time_ms: int = NO_TIMESTAMP_MS,
        transaction_version: int = 0,
    ) -> Ticket:
        """Append one batch; see `RecordLog.begin_append`.

        `transaction_version` determines whether a marker must bump the producer epoch (KIP-890).
        """
        failure = self._guard.failure
        if failure is not None:
            raise failure.with_traceback(None)  # otherwise tracebacks accumulate
        fields: tuple[int, int, int, int, int, int, int] = _read_append_fields(batch)  # typed, for native arithmetic
        length, attributes, offset_delta, max_timestamp_ms, producer_id, producer_epoch, base_sequence = fields
        base_offset: int = self.log_end_offset
        last_offset: int = base_offset + offset_delta
        produced: ProducerAppend | None = None
        if producer_id >= 0:
            is_transactional = attributes & TRANSACTIONAL_BIT != 0
            metadata = BatchMetadata(
                producer_id, producer_epoch, base_sequence, base_offset, last_offset, max_timestamp_ms, is_transactional
            )
            produced = ProducerAppend(metadata, batch, is_control=attributes & CONTROL_BIT != 0)
            self.producers.append_time_ms = self._context.clock.wall_ms()
            duplicate = produced.check(self.producers, origin, transaction_version)
            if duplicate is not None:
                return self._duplicate_ticket(duplicate)
        active = self.active
        size_bytes = len(batch)
        if self._roll_limits.should_roll(size_bytes, max_timestamp_ms, last_offset):
            try:
                active = self._roll_for(size_bytes, origin)
            except KafkaStorageError as roll_error:
                self._guard.report_failed_append(self, roll_error, size_bytes)
                raise
        if leader_epoch != self.epochs.latest_epoch and leader_epoch >= 0:
            self._enter_epoch(leader_epoch, base_offset)
        _stamp(batch, 0, base_offset, length, leader_epoch)
        try:
            active.append(batch, last_offset, max_timestamp_ms)
        except OSError as error:
            _stamp(batch, 0, 0, length, leader_epoch)  # restore the base offset: the batch may be revalidated
            raise self._undo_append(error, size_bytes) from error
        self.log_end_offset = last_offset + 1
        if active.size_bytes == size_bytes:
            self._roll_limits = RollLimits(self.partition, self.active, self.config, self._context.cap)
        if produced is not None:
            produced.apply(self.producers, active)
        ticket = self._new_ticket(base_offset, last_offset, log_append_time_ms)
        self._publish([batch])
        return ticket

    def append_together(self, batches: Sequence[ValidatedBatch], leader_epoch: int) -> Sequence[Ticket]:
        """Append a prefix of `batches` with one write; see `RecordLog.begin_appends`.

        Only batches that change nothing but the log end and one producer's sequence qualify, so a failed write needs no
        other rollback. Rolls, new epochs, duplicates and transactions are left to `append`.
        """
        failure = self._guard.failure
        if failure is not None:
            raise failure.with_traceback(None)
        metadata = self._appendable_prefix(batches)
        active = self.active
        if not metadata or leader_epoch != self.epochs.latest_epoch:
            return ()
        if not active.has_index_capacity(len(metadata)):
            return ()
        self.producers.append_time_ms = self._context.clock.wall_ms()
        written: list[memoryview | bytearray] = []
        for at in range(len(metadata)):
            buffer = batches[at].buffer
            _stamp(buffer, 0, metadata[at].base_offset, len(buffer) - _LENGTH_END, leader_epoch)
            written.append(buffer)
        try:
            active.append_all(written, metadata)
        except OSError as error:
            for part in written:
                _stamp(part, 0, 0, len(part) - _LENGTH_END, leader_epoch)
            raise self._undo_append(error, len(written[0])) from error
        tickets: list[Ticket] = []
        for at in range(len(metadata)):
            entry = metadata[at]
            if entry.producer_id >= 0:
                self.producers.update(entry)
            tickets.append(self._new_ticket(entry.base_offset, entry.last_offset, int(batches[at].log_append_time_ms)))
        self.log_end_offset = metadata[-1].last_offset + 1
        self._publish(written)
        return tickets

    def _appendable_prefix(self, batches: Sequence[ValidatedBatch]) -> list[BatchMetadata]:
        """Return the metadata of the leading batches that can share one write."""
        metadata: list[BatchMetadata] = []
        end_offset, added_bytes = self.log_end_offset, 0
        if not self.active.size_bytes:  # the first batch sets the roll limits
            return metadata
        for batch in batches:
            max_timestamp_ms = int(batch.max_timestamp_ms)
            last_offset = end_offset + int(batch.last_offset_delta)
            entry = BatchMetadata(
                int(batch.producer_id),
                int(batch.producer_epoch),
                int(batch.base_sequence),
                end_offset,
                last_offset,
                max_timestamp_ms,
                False,
            )
            added_bytes += len(batch.buffer)
            if (
                self._roll_limits.should_roll(added_bytes, max_timestamp_ms, last_offset)
                or batch.is_transactional
                or batch.is_control
                or not (follows(entry, metadata[-1]) if metadata else self._is_next_in_sequence(entry))
            ):
                break
            metadata.append(entry)
            end_offset = last_offset + 1
        return metadata

    def _is_next_in_sequence(self, entry: BatchMetadata) -> bool:
        """True if the batch is in sequence and not a duplicate."""
        if entry.producer_id < 0:
            return True
        try:
            return self.producers.check(entry, AppendOrigin.CLIENT) is None
        except KafkaError:  # `append` raises it again
            return False

    def _new_ticket(self, base_offset: int, last_offset: int, log_append_time_ms: int) -> Ticket:
        """Return the ticket of a written batch. Under the `fsync` policy it waits for a flush."""
        context = self._context
        is_durable = not self._syncs_appends
        ticket = Ticket(
            context.offload, base_offset, last_offset, log_append_time_ms, self.log_start_offset, is_durable
        )
        if not is_durable:
            self._guard.hold(ticket)
        return ticket

    def _publish(self, batches: list[memoryview | bytearray]) -> None:
        """Make the appended batches readable: after a flush under `fsync`, at once under `os`."""
        context = self._context
        if self._guard.is_append_failing:
            self._guard.note_append()
        if self.journal is not None:
            self.journal.commit(batches)
        elif self._syncs_appends or self._flush_messages <= self.log_end_offset - self.flushed_offset:
            context.schedule_flush(self)
        else:
            self._unflushed_batches += len(batches)
            is_urgent = self._is_internal or self.producers.has_transactions  # other logs wait for `flush_rolled`
            if is_urgent and self._unflushed_batches >= _MAX_UNFLUSHED_BATCHES:
                self._unflushed_batches = 0
                context.defer_flush(self)
        if not self._syncs_appends:
            self._advance_high_watermark(self.log_end_offset)

    def _duplicate_ticket(self, duplicate: ProducedBatch) -> Ticket:
        """Return the original batch's offsets. The original may still be waiting for its flush."""
        is_durable = duplicate.last_offset < self.high_watermark and self.flushed_offset >= self._recovered_offset
        ticket = Ticket(
            self._context.offload,
            duplicate.first_offset,
            duplicate.last_offset,
            duplicate.timestamp_ms,
            self.log_start_offset,
            is_durable,
            is_duplicate=True,
        )
        if not is_durable:
            self._guard.hold(ticket)
            self._context.schedule_flush(self)
        return ticket

    def _undo_append(self, error: OSError, size_bytes: int) -> KafkaStorageError:
        if self._may_be_torn():
            self.active.has_torn_end = self.active.is_full = True  # until it is trimmed, at the latest by a roll
        return self._guard.undo_append(self, error, size_bytes)

    def _may_be_torn(self) -> bool:
        """False if a failed append wrote nothing. Truncating would then only release preallocated space."""
        try:
            return self.active.file.is_open and self.active.file.get().size() != self.active.size_bytes
        except OSError:
            return True

    def trim_torn_end(self) -> None:
        """See `GuardedLog`. Also fails while the active segment cannot be opened."""
        self.active.file.get()
        if self.active.has_torn_end:
            self.active.trim()

    def _enter_epoch(self, leader_epoch: int, base_offset: int) -> None:
        if self.epochs.replay(leader_epoch, base_offset):
            self._store_epochs()

    def _store_epochs(self) -> None:
        """Write the leader epoch checkpoint with the next flush or, under the `os` policy, at once.

        A running flush may be writing the same file, so the write is deferred then too.
        """
        if self._syncs_appends or self._flushing is not None:
            self.pending_flush.has_epoch = True
            self._context.schedule_flush(self)
            return
        try:
            self.epochs.store(durable=False)
            self.pending_flush.note_written_epoch()
        except OSError as error:
            _log.warning("%s: cannot write the leader epochs, retrying with the next flush: %s", self.partition, error)
            self.pending_flush.has_epoch = True

    def _advance_high_watermark(self, offset: int) -> None:
        self.high_watermark = offset
        if self.producers.has_transactions:
            self.producers.note_high_watermark(offset)
        if self._context.on_advance is not None:
            self._context.on_advance(self.partition)

    # ---- rolling

    def configure(self, config: LogConfig) -> None:
        self.config = config
        self._flush_messages = min(config.flush_messages, _MAX_UNBOXED)
        self.active.configure(config)
        self._roll_limits = RollLimits(self.partition, self.active, self.config, self._context.cap)

    def _roll_for(self, size_bytes: int, origin: AppendOrigin) -> Segment:
        """Roll for a batch that does not fit. Raises `RecordListTooLarge` if it exceeds the segment size."""
        max_bytes = self._roll_limits.max_bytes
        if size_bytes > max_bytes:
            raise RecordListTooLarge(f"a batch of {size_bytes} bytes is larger than a segment ({max_bytes})")
        try:
            return self.roll()
        except KafkaStorageError:
            if origin is not AppendOrigin.RAFT_LEADER or self.active.is_full:
                raise
            return self.active  # it has reserved the space for deleting topics on a full disk

    def roll(self, *, is_expired: bool = False) -> Segment:
        """Start a new segment at the log end offset. Raises `KafkaStorageError`.

        If the old one `is_expired`, its derived files are optional, so that retention works on a full disk.
        """
        context, old = self._context, self.active
        try:
            if old.has_torn_end:
                old.trim()
            if old.base_offset == self.log_end_offset and not old.size_bytes:
                return old
            try:
                self._finish_active()
            except OSError:
                if not is_expired:
                    raise
            new = self._create_segment(self.config._replace(preallocate=False) if is_expired else self.config)
        except OSError as error:
            raise KafkaStorageError(f"{self.partition}: cannot roll a new segment: {error.strerror}") from error
        self._segments.add(new)
        self.pending_flush.add_rolled(old)
        self.note_outdated_inventory()
        self.active = new
        if self.on_roll is not None:
            self.on_roll(old)
        self._roll_limits = RollLimits(self.partition, self.active, self.config, self._context.cap)
        if self._syncs_appends or len(self.pending_flush.rolled) >= _MAX_UNFLUSHED_SEGMENTS:
            context.schedule_flush(self)
        if self.journal is not None and self.config.is_compacted:
            self.journal.release_soon()
        return new

    def _finish_active(self) -> None:
        self.active.become_inactive()
        if self.config.preallocate:
            self.active.trim()
        if self.on_roll is None:
            self.store_snapshot()

    def _create_segment(self, config: LogConfig) -> Segment:
        context = self._context
        new = Segment(context.filesystem, context.open_files, self.directory, self.log_end_offset, config)
        new.created_ms = context.clock.wall_ms()
        try:
            new.create(config)
        except OSError:
            if may_exist(context.filesystem, new.file.path):  # further appends to the old segment would overlap it
                self.active.is_full = True
            raise
        return new

    def store_snapshot(self) -> None:
        """Write a producer snapshot, unsynced: a torn one fails its CRC and is rebuilt from the log."""
        self.producers.expire(self._context.clock.wall_ms())
        path = f"{self.directory}/{format_offset(self.log_end_offset)}{SNAPSHOT_SUFFIX}"
        if not self.active.size_bytes and self._context.filesystem.exists(path):
            return  # written by the last roll; after retention it is the only copy
        try:
            self._context.filesystem.write(path, encode_snapshot(self.producers))
        except OSError:
            self._context.filesystem.remove(path)
            raise

    # ---- moving

    def move_to(self, directory: str) -> None:
        """Switch to a complete copy of the files in another directory. Leased files stay readable."""
        assert self.first_journaled_offset is None, "the journal of the old directory still has entries of this log"
        assert not self.is_compacting, "the cleaner is rewriting the old files"
        self._context.hold.note_removal(self.partition, "segments were moved")
        for segment in self._segments.all:
            old = segment.file
            segment.set_directory(directory)
            segment.file = SegmentFile(self._context.open_files, segment.path + LOG_SUFFIX)
            old.retire()
        self._set_directory(directory)
        self.pending_flush.note_directory_change()
        self.pending_flush.note_written_epoch()

    def rename_to(self, directory: str) -> None:
        """Update all paths after the log's directory was renamed."""
        for segment in self._segments.all:
            segment.set_directory(directory)
        self._set_directory(directory)
        self.pending_flush.note_directory_change()
        self.note_outdated_inventory()
        self._context.schedule_flush(self)

    def _set_directory(self, directory: str) -> None:
        old, self.directory = self.directory, directory
        self.rename_lock.revoke()
        self.rename_lock = RenameLock()
        self.epochs.path = directory + self.epochs.path[len(old) :]
        self.pending_flush.move(old, directory)

    # ---- flushing

    @property
    def failure(self) -> KafkaStorageError | None:
        """Why the log is read-only."""
        return self._guard.failure

    @property
    def flushing(self) -> FlushWork | None:
        """The flush in progress."""
        return self._flushing

    @property
    def has_unflushed(self) -> bool:
        return self.flushed_offset < self.log_end_offset or bool(self.pending_flush)

    @property
    def first_journaled_offset(self) -> int | None:
        """The offset from which segments must not be rewritten or moved; see `JournalLink.first_live_offset`."""
        return None if self.journal is None else self.journal.first_live_offset()

    def flush_rolled(self) -> None:
        """Schedule a flush if segments were rolled or replaced, or many batches appended, since the last one.

        The `os` policy does not flush on a roll. By now the kernel has written most of the data, so the flush competes
        less with appends.
        """
        has_other_segments = bool(self.pending_flush.rolled) or self.pending_flush.has_inventory
        if (has_other_segments or self._unflushed_batches >= _MAX_UNFLUSHED_BATCHES) and self.failure is None:
            self._context.defer_flush(self)

    def flush_when_due(self) -> None:
        """Schedule a flush if `flush.ms` has elapsed."""
        now = self._context.clock.monotonic()
        if self.has_unflushed and self.failure is None and now - self.last_timed_flush >= self.config.flush_ms / 1000:
            self.last_timed_flush = now
            self._context.defer_flush(self)

    def note_unsynced_from(self, offset: int) -> None:
        """Record that recovery has left the records from `offset` on to the next flush. Their retries wait for it."""
        self._recovered_offset, self.flushed_offset = self.log_end_offset, offset

    def sync_now(self) -> None:
        """Sync the unflushed segments on this thread, without completing tickets. Raises `OSError`."""
        for segment in self._segments.all:
            if segment.next_offset >= self.flushed_offset:
                resolve_close_error(segment, self.flushed_offset)
                file = segment.file.get()
                try:
                    segment.file.sync(file)
                except OSError as error:  # a retry would wrongly succeed
                    self.fail_flush(error)
                    raise

    def begin_flush(self) -> FlushWork:
        """Lease the files needed to flush everything appended so far."""
        segments = [*self.pending_flush.rolled, self.active]
        work = FlushWork(self._context.filesystem, self.log_end_offset, [segment.file for segment in segments])
        try:
            for segment in segments:  # only now, because opening one file can close another
                if segment.file.close_error is not None:
                    resolve_close_error(segment, self.flushed_offset)
        except OSError:
            work.release()
            raise
        self._flushing = work
        self._unflushed_batches = 0
        self.pending_flush.drain_into(work, self.directory, self.rename_lock, self.epochs)
        if self.on_synced is not None:
            work.add_last(partial(self.on_synced, self.log_end_offset))
        elif self.inventory is not None and self.pending_flush.has_inventory:
            self.pending_flush.has_inventory = False
            work.add_last(partial(self.rename_lock.run, self.inventory.after_sync(self, self.log_end_offset)))
        if self.journal is not None:
            self.journal.begin_flush()
        if self.resume_writer is not None:
            self.resume_writer.take(self.active, self.producers)
        return work

    def end_flush(self, work: FlushWork, error: BaseException | None) -> None:
        """Record the result of a flush, and publish what it covers."""
        work.release()
        self._flushing = None
        if error is not None:
            self.fail_flush(error)
            return
        end_offset = work.end_offset
        assert end_offset <= self.log_end_offset, "the flush covers offsets that were never appended"
        if self.journal is not None:
            self.journal.end_flush(end_offset)
        if work.lacks_replacement:  # keep the recovery point, so that recovery rebuilds the epochs
            self.pending_flush.has_epoch = True
        else:
            self.flushed_offset = max(self.flushed_offset, end_offset)
            if self.resume_writer is not None and self.failure is None and not self.is_moving:
                self.resume_writer.store(self.directory)
        if self._syncs_appends and self.failure is None:
            self.mark_durable(end_offset)

    def mark_durable(self, end_offset: int) -> None:
        """Advance the high watermark to `end_offset`, then complete the tickets below it."""
        if end_offset > self.high_watermark:
            self._advance_high_watermark(end_offset)
        self._guard.complete_below(end_offset)

    def fail_flush(self, error: BaseException) -> None:
        self._guard.fail_flush(error, self.directory, self.flushed_offset)

    def fail(self, failure: KafkaStorageError) -> None:
        self._guard.fail(failure)

    # ---- the inventory, and gaps

    def note_outdated_inventory(self) -> None:
        """Have the next flush list the segments again."""
        self.pending_flush.has_inventory = self.inventory is not None

    def prepare_removal(self) -> Callable[[], None]:
        """Return work that takes removed and swapped segments off the inventory. See `before_removal`."""
        assert self.inventory is not None
        self.note_outdated_inventory()  # the work supersedes what a running flush would list
        return self.inventory.before_removal(self)

    def end_swap(self) -> None:
        self.swapped = None
        self.note_outdated_inventory()

    def refuse_appends(self, failure: KafkaStorageError) -> None:
        """Make a log that was just opened read-only. The caller reports why."""
        self._guard.failure = failure

    def note_damage(self, base_offset: int, found: Sequence[Damage]) -> None:
        """Replace what is known about the invalid bytes in a segment."""
        segment = self._segments.at(base_offset)
        if segment.base_offset != base_offset:  # it has been deleted or replaced
            return
        gaps = Gaps(self._context.health, self.partition) if self.gaps is None else self.gaps
        damage = [one for one in gaps.damage if one.base_offset != base_offset]
        damage += [one for one in found if one.stop > self.log_start_offset]
        if sorted(damage) != gaps.damage:
            segment.damaged_positions = {one.start: one.position for one in found}
            gaps.report_damage(damage)
            self.gaps = gaps or None
            self.note_outdated_inventory()

    # ---- reading

    def read(self, offset: int, limit: ReadLimit) -> ReadResult:
        """Read from one segment, see `RecordLog.read`."""
        if offset < self.log_start_offset or offset > self.log_end_offset:
            raise OffsetOutOfRange(
                f"offset {offset} of {self.partition} is not in [{self.log_start_offset}, {self.log_end_offset}]"
            )
        try:
            return self._read(offset, limit)
        except StaleIndex:
            return self._read(offset, limit)

    def _read(self, offset: int, limit: ReadLimit) -> ReadResult:
        if self.gaps is None:
            return read_segments(self._segments, offset, limit)
        return self.gaps.read(self._segments, offset, limit)

    def segment_at(self, offset: int) -> Segment:
        return self._segments.at(offset)

    def open_indexes(self, segment: Segment) -> None:
        """See `SegmentList.open_indexes`."""
        self._segments.open_indexes(segment)

    def aborted_transactions(self, first_offset: int, up_to_offset: int) -> Sequence[AbortedTransaction]:
        """Return the aborted transactions that overlap [first_offset, up_to_offset), in marker order."""
        return self._segments.aborted_transactions(first_offset, up_to_offset)

    def end_offset_for_epoch(self, leader_epoch: int) -> EpochEndOffset:
        return self.epochs.end_offset_for(leader_epoch, self.log_end_offset)

    # ---- deletion and truncation

    @property
    def pauses(self) -> Sequence[Pause]:
        """The times for which this log has rested in a backup."""
        return self._context.pauses

    def delete_records(self, before_offset: int) -> int:
        """Advance the log start offset and return it. Raises `OffsetOutOfRange` above the high watermark."""
        if before_offset < 0 or before_offset > self.high_watermark:
            raise OffsetOutOfRange(
                f"cannot delete records of {self.partition} before {before_offset}: the high watermark is "
                f"{self.high_watermark}"
            )
        self._raise_start(before_offset)
        return self.log_start_offset

    def _raise_start(self, offset: int) -> None:
        assert offset <= self.log_end_offset, "the log would start after its end"
        if offset > self.log_start_offset:
            self.log_start_offset = offset
            self._context.notify_soon(self.partition)
            if self.gaps is not None and self.failure is None:
                self.gaps.forget_below(offset)
                self.gaps = self.gaps or None
            if self.epochs.truncate_from_start(offset):
                self._store_epochs()

    def take_oldest(self, count: int) -> list[Segment]:
        """Remove and return the oldest segments, rolling first if that is all of them. The caller deletes the files."""
        if count == len(self._segments.all):
            self.roll(is_expired=True)
        taken = self._segments.all[:count]
        self.replace_segments(taken, [])
        self._raise_start(self._segments.all[0].base_offset)
        return taken

    def replace_segments(self, old: Sequence[Segment], new: Sequence[Segment]) -> None:
        """Replace consecutive inactive segments with compacted ones, or with none."""
        self._context.hold.note_removal(self.partition, "segments were deleted or replaced")
        journaled_offset = self.first_journaled_offset if new else None  # deleting a segment with entries is safe
        for segment in old:
            assert segment is not self.active, "the active segment cannot be replaced"
            assert journaled_offset is None or segment.base_offset < journaled_offset, "a replay would corrupt the copy"
            self.pending_flush.forget(segment)
        self._segments.replace(old, new)

    # ---- closing

    def prepare_close(self) -> None:
        """Write the indexes and schedule a final flush. Raises `OSError`."""
        self.active.become_inactive()
        self.pending_flush.add_indexes(self._take_unsynced_indexes())
        if self.has_unflushed:
            self._context.schedule_flush(self)

    def close(self) -> None:
        """Write the indexes and the producer snapshot, and close the files. The data must be flushed already.

        Indexes are synced because a truncated one is undetectable at startup; a snapshot has a CRC. Raises `OSError`.
        """
        if self.failure is None:
            self.active.become_inactive()
            if self.config.preallocate or self._guard.is_append_failing:
                self.active.trim()
            self.store_snapshot()
            for path in self._take_unsynced_indexes():
                self._context.filesystem.sync_file(path)
            if self.active.txn_index.sync():
                self._context.filesystem.sync_directory(self.directory)
        for segment in self._segments.all:
            segment.retire()

    def _take_unsynced_indexes(self) -> list[str]:
        return [path for segment in self._segments.all for path in segment.take_unsynced_indexes()]

    def discard(self, error: KafkaError) -> None:
        """Close a log that is being deleted: fail pending appends and stop threads from renaming its files."""
        self.rename_lock.revoke()
        self._context.health.forget(self.partition)
        self._guard.discard(error)
        if self.journal is not None:
            self.journal.discard()
        self.retire()

    def share_files(self, open_files: OpenFiles) -> None:
        """Move the segment files to another descriptor cache. None may be leased."""
        assert self._flushing is None, "a flush has leased the files"
        for segment in self._segments.all:
            segment.file.move_to(open_files)

    def retire(self) -> None:
        """Close each file once its last lease ends, without flushing."""
        for segment in self._segments.all:
            segment.retire()
