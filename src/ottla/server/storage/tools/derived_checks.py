"""Compares a log's indexes and leader epochs with the batches from which they were made.

These files have no checksum, so with one wrong bit they usually still look valid. A broker would then skip records, or
serve aborted ones. Each check is shown the intact batches in order. It keeps nothing for each batch, because a segment
can have millions. Whatever reads a file raises `OSError`.
"""

from collections.abc import Iterator
from typing import Final

from ottla.common.records.batch import LEADER_EPOCH_AT, MAGIC_AT, RecordBatch
from ottla.common.records.control import ControlType, marker_of
from ottla.model import NO_LEADER_EPOCH, NO_OFFSET, NO_TIMESTAMP_MS
from ottla.server.storage.fs.file_names import OFFSET_INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log.index import CorruptIndex, OffsetIndex, TimeIndex
from ottla.server.storage.log.leader_epochs import EpochEntry, epoch_at
from ottla.server.storage.log.scan import Intact
from ottla.server.storage.log.txn_index import TransactionIndex
from ottla.server.storage.tools.finding import Finding
from ottla.server.storage.tools.repair_segments import Edit

_ANY_SIZE: Final = 2**31 - 1


class Transactions:
    """What the batches so far say about each producer's transactions, which may reach over many segments."""

    def __init__(self) -> None:
        self.first_offsets: dict[int, int] = {}
        """Where each open transaction has its first batch."""
        self.last_markers: dict[int, int] = {}


class IndexCheck:
    """Checks the three indexes of one segment. `stem` is its path without a suffix.

    The entries of an index are in the order of the batches. So the check waits for the batch that fits the next entry,
    and an entry that is still waiting at the end of the segment is wrong.
    """

    def __init__(self, filesystem: FileSystem, stem: str, base_offset: int, transactions: Transactions) -> None:
        self._stem, self._transactions = stem, transactions
        self.unreadable: list[Finding] = []
        offsets = OffsetIndex(filesystem, stem + OFFSET_INDEX_SUFFIX, base_offset, _ANY_SIZE)
        times = TimeIndex(filesystem, stem + TIME_INDEX_SUFFIX, base_offset, _ANY_SIZE)
        aborts = TransactionIndex(filesystem, stem + TXN_INDEX_SUFFIX, base_offset)
        for index in (offsets, times, aborts):
            try:
                index.load()
            except FileNotFoundError:
                self.unreadable.append(Finding(index.path, "is missing"))
            except CorruptIndex as error:
                self.unreadable.append(Finding(index.path, str(error).removeprefix(index.path).strip()))
        self._positions = (offsets[slot] for slot in range(len(offsets)))
        self._times = (times[slot] for slot in range(len(times)))
        self._aborts = iter(aborts)
        self._next_position = next(self._positions, None)
        self._next_time = next(self._times, None)
        self._next_abort = next(self._aborts, None)
        self._missed_abort: int | None = None
        self._largest_timestamp_ms = NO_TIMESTAMP_MS
        self._end_offset = base_offset

    def note(self, piece: Intact) -> None:
        batch, offsets = piece.batch, range(self._end_offset, piece.next_offset)
        self._end_offset = offsets.stop
        if self._next_position == (offsets.stop - 1, piece.position):
            self._next_position = next(self._positions, None)
        if batch.max_timestamp > self._largest_timestamp_ms:
            self._largest_timestamp_ms, entry = batch.max_timestamp, self._next_time
            if entry is not None and entry.timestamp_ms == batch.max_timestamp and entry.offset in offsets:
                self._next_time = next(self._times, None)
        if isinstance(batch, RecordBatch) and batch.is_transactional:
            self._note_transactional(batch)

    def _note_transactional(self, batch: RecordBatch) -> None:
        first_offsets, last_markers = self._transactions.first_offsets, self._transactions.last_markers
        if not batch.is_control:
            first_offsets.setdefault(batch.producer_id, batch.base_offset)
        elif (marker := marker_of(batch)) is not None:
            is_indexed = marker.type is ControlType.ABORT and self._is_next_abort(batch.producer_id, batch.base_offset)
            needs_entry = marker.type is ControlType.ABORT and batch.producer_id in first_offsets  # it has records left
            if is_indexed:
                self._next_abort = next(self._aborts, None)
            elif needs_entry and self._missed_abort is None:
                self._missed_abort = batch.base_offset
            first_offsets.pop(batch.producer_id, None)
            last_markers[batch.producer_id] = batch.base_offset

    def _is_next_abort(self, producer_id: int, marker_offset: int) -> bool:
        """Retention and compaction delete batches, so an entry's offsets may be lower than the remaining ones show."""
        entry, first_offsets = self._next_abort, self._transactions.first_offsets
        if entry is None or (entry.producer_id, entry.last_offset) != (producer_id, marker_offset):
            return False
        # A consumer discards the producer's records from `first_offset` up to its next abort marker.
        previous_marker = self._transactions.last_markers.get(producer_id, NO_OFFSET)
        hides_own_records = previous_marker < entry.first_offset <= first_offsets.get(producer_id, marker_offset)
        # A fetch below `last_stable_offset` does not look at later entries, so no later abort may begin below it.
        stable_offset = next((first for one, first in first_offsets.items() if one != producer_id), marker_offset + 1)
        return hides_own_records and entry.last_stable_offset <= stable_offset

    def findings(self) -> list[Finding]:
        """Call this after the last batch of a segment without invalid bytes. Each file is named at most once."""
        found: dict[str, Finding] = {}
        for finding in (*self.unreadable, *self._wrong_entries()):
            found.setdefault(finding.path, finding)
        return list(found.values())

    def _wrong_entries(self) -> Iterator[Finding]:
        if self._missed_abort is not None:
            yield Finding(
                self._stem + TXN_INDEX_SUFFIX, f"lacks the transaction aborted at offset {self._missed_abort}"
            )
        for suffix, offset in (
            (OFFSET_INDEX_SUFFIX, self._next_position and self._next_position.offset),
            (TIME_INDEX_SUFFIX, self._next_time and self._next_time.offset),
            (TXN_INDEX_SUFFIX, self._next_abort and self._next_abort.last_offset),
        ):
            if offset is not None:
                yield Finding(self._stem + suffix, f"has a wrong entry for offset {offset}")


class EpochCheck:
    """Compares the leader epochs of a log's batches with `leader-epoch-checkpoint`. No checksum covers either."""

    def __init__(self, entries: list[EpochEntry], start_offset: int, recovery_point: int) -> None:
        """After a crash the file may lag behind the batches above the recovery point, so those are not compared."""
        self._entries, self._start_offset, self._recovery_point = entries, start_offset, recovery_point
        self._previous_epoch = NO_LEADER_EPOCH
        self.conflicts: list[Edit] = []
        """For the first two batches that contradict the file, the edit that would give them the file's epoch."""
        self.has_falling_epoch = False
        self.has_unlisted_start = False
        """True if the file begins behind the log's first record. A trim shortens the file, so one may be lost."""

    def note(self, path: str, piece: Intact) -> None:
        batch = piece.batch
        if not isinstance(batch, RecordBatch) or not self._entries or batch.last_offset < self._start_offset:
            return
        epoch, previous_epoch = batch.partition_leader_epoch, self._previous_epoch
        self._previous_epoch = epoch
        self.has_falling_epoch |= epoch < previous_epoch
        for offset in (max(batch.base_offset, self._start_offset), batch.last_offset):
            listed = epoch_at(self._entries, offset)
            # A repair gives the markers and empty batches that it writes the epoch of the batch before them.
            may_be_from_repair = (batch.is_control or not batch.count) and previous_epoch <= epoch <= listed
            if epoch in (listed, NO_LEADER_EPOCH) or may_be_from_repair:
                continue
            if listed == NO_LEADER_EPOCH:
                self.has_unlisted_start = True
            elif offset < self._recovery_point and not self.conflicts[1:]:
                reason = f"offset {offset} has the leader epoch {epoch}, and leader-epoch-checkpoint gives it {listed}"
                field = (piece.position + LEADER_EPOCH_AT, piece.position + MAGIC_AT)
                self.conflicts.append(Edit(path, *field, listed.to_bytes(4, "big"), reason))
                return
