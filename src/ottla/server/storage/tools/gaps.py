"""Finds what corruption took from a log, and which transactions may have lost their marker with it.

A transaction without its marker would be decided by its producer's next one, so a later commit could expose aborted
records. A transaction that is open at a gap is therefore *in doubt*, unless the evidence rules out a lost marker.
"""

from collections.abc import Collection, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ottla.common.records.batch import BATCH_LENGTH_AT, CRC_AT, HEADER_BYTES, LOG_OVERHEAD_BYTES, RecordBatch
from ottla.model import NO_LEADER_EPOCH
from ottla.server.storage.fs.file_names import LOG_SUFFIX, TXN_INDEX_SUFFIX, file_offsets
from ottla.server.storage.fs.files import File, FileSystem
from ottla.server.storage.log.boundaries import ended_before
from ottla.server.storage.log.index import CorruptIndex
from ottla.server.storage.log.scan import NO_FOLLOWING, Defect, Intact, Invalid, SegmentScanner
from ottla.server.storage.log.segment import format_offset
from ottla.server.storage.log.txn_index import AbortedTxn, TransactionIndex

MARKER_BYTES: Final = 78


class StoredBatch(NamedTuple):
    path: str
    position: int
    end: int
    base_offset: int
    next_offset: int
    leader_epoch: int


class UnfinishedTransaction(NamedTuple):
    producer_id: int
    producer_epoch: int
    timestamp_ms: int
    batches: list[StoredBatch]


@dataclass
class Gap:
    """Invalid or missing bytes, which held the offsets from `invalid.first_offset` up to `end_offset`."""

    path: str
    invalid: Invalid
    leader_epoch: int
    end_offset: int = 0
    marker: RecordBatch | None = None
    """The transaction marker that was here, if its checksum allowed restoring it."""
    aborted: dict[int, UnfinishedTransaction] = field(default_factory=dict)
    """By marker offset, the transactions that were aborted in the gap according to the transaction index."""
    in_doubt: list[UnfinishedTransaction] = field(default_factory=list)
    data_records: int = 0
    """How many of the offsets held data, according to the sequence numbers that producers skip after the gap."""

    @property
    def offsets(self) -> range:
        return range(self.invalid.first_offset, self.end_offset)


def find_gaps(
    filesystem: FileSystem, directory: str, durable_offset: int, given_up: Collection[int], *, was_clean: bool
) -> list[Gap]:
    """Read a whole log, which should reach `durable_offset`. Raises `OSError`.

    `given_up` has the first offset of each range that is known to be lost, rather than compacted away.
    """
    bases = file_offsets(filesystem.list(directory), LOG_SUFFIX)
    stems = [f"{directory}/{format_offset(base_offset)}" for base_offset in bases]
    finder = _GapFinder(filesystem, durable_offset, given_up, was_clean=was_clean)
    for stem, base_offset, following in zip(stems, bases, [*bases[1:], NO_FOLLOWING], strict=False):
        index = TransactionIndex(filesystem, stem + TXN_INDEX_SUFFIX, base_offset)
        aborts: list[AbortedTxn] = []
        with suppress(CorruptIndex):
            index.load()
            aborts = list(index)
        with closing(filesystem.open(stem + LOG_SUFFIX)) as file:
            finder.read_segment(file, stem + LOG_SUFFIX, base_offset, following, aborts)
    return finder.finish()


class _GapFinder:
    def __init__(
        self, filesystem: FileSystem, durable_offset: int, given_up: Collection[int], *, was_clean: bool
    ) -> None:
        self._filesystem = filesystem
        self._durable_offset = durable_offset
        self._given_up = given_up
        self._was_clean = was_clean
        self._gaps: list[Gap] = []
        self._open: dict[int, UnfinishedTransaction] = {}
        self._sequences: dict[int, tuple[int, int, int]] = {}
        """For each producer's last batch: its epoch, its last sequence and the number of gaps before it."""
        self._leader_epoch = NO_LEADER_EPOCH
        self._next_offset: int | None = None
        self._is_compacted = False

    def read_segment(self, file: File, path: str, base_offset: int, following: int, aborts: list[AbortedTxn]) -> None:
        scanner = SegmentScanner(file, base_offset, following)
        next_offset = base_offset
        for piece in scanner.pieces():
            if isinstance(piece, Intact):
                self._is_compacted |= self._next_offset not in (None, piece.base_offset)
                self._note_batch(path, piece)
                next_offset = piece.next_offset
            else:
                after = scanner.intact_at(piece.end, piece.first_offset)
                next_offset = following if after is None else int(after.batch.base_offset)
                if next_offset == NO_FOLLOWING:
                    next_offset = self._end_of_tail(file, piece)
                self._add_gap(file, Gap(path, piece, self._leader_epoch, next_offset), aborts)
            self._next_offset = next_offset
        missing = Invalid(scanner.size_bytes, scanner.size_bytes, next_offset, Defect.MISSING)
        if following == NO_FOLLOWING and next_offset < self._durable_offset:
            self._add_gap(file, Gap(path, missing, self._leader_epoch, self._durable_offset), aborts)
        elif next_offset < following < NO_FOLLOWING:
            self._check_boundary(Gap(path, missing, self._leader_epoch, following))

    def _check_boundary(self, gap: Gap) -> None:
        """Count the offsets between two segments as lost, unless compaction may have removed them."""
        directory = gap.path.rpartition("/")[0]
        is_known_loss = any(offset in gap.offsets for offset in self._given_up)
        begun = {producer_id: txn.batches[0].base_offset for producer_id, txn in self._open.items()}
        ended = ended_before(self._filesystem, directory, gap.end_offset, begun)
        if is_known_loss or ended:  # compaction keeps a marker as long as any batch of its transaction
            gap.in_doubt = [self._open.pop(producer_id) for producer_id in ended]
            self._gaps.append(gap)

    def finish(self) -> list[Gap]:
        for gap in self._gaps:
            data_records = 0 if self._is_compacted else gap.data_records  # compaction skips sequence numbers too
            if len(gap.aborted) + data_records == len(gap.offsets):
                gap.in_doubt.clear()
        return self._gaps

    def _end_of_tail(self, file: File, invalid: Invalid) -> int:
        """Return an offset above those that the invalid end of the log may have held."""
        count = _single_batch_count(file, invalid)
        if count is None:
            is_known = self._was_clean and self._durable_offset >= invalid.first_offset
            is_torn = invalid.defect is Defect.INCOMPLETE or (
                invalid.defect is Defect.NOISE and self._durable_offset <= invalid.first_offset
            )
            count = 0 if is_known or is_torn else invalid.end - invalid.position
        return max(invalid.first_offset + count, self._durable_offset)

    def _note_batch(self, path: str, piece: Intact) -> None:
        batch = piece.batch
        if not isinstance(batch, RecordBatch):
            return
        self._leader_epoch = batch.partition_leader_epoch
        if batch.is_control:
            self._open.pop(batch.producer_id, None)
        elif batch.has_producer_id:
            self._note_sequence(batch)
            if batch.is_transactional:
                new = UnfinishedTransaction(batch.producer_id, batch.producer_epoch, batch.max_timestamp, [])
                stored = StoredBatch(
                    path, piece.position, piece.end, piece.base_offset, piece.next_offset, self._leader_epoch
                )
                self._open.setdefault(batch.producer_id, new).batches.append(stored)

    def _note_sequence(self, batch: RecordBatch) -> None:
        if batch.producer_id in self._sequences:
            epoch, last_sequence, gap_count = self._sequences[batch.producer_id]
            if epoch == batch.producer_epoch and gap_count == len(self._gaps) - 1:
                self._gaps[-1].data_records += max(batch.base_sequence - last_sequence - 1, 0)
        self._sequences[batch.producer_id] = (batch.producer_epoch, batch.last_sequence, len(self._gaps))

    def _add_gap(self, file: File, gap: Gap, aborts: list[AbortedTxn]) -> None:
        self._gaps.append(gap)
        invalid = gap.invalid
        if invalid.end - invalid.position == MARKER_BYTES:
            if gap.offsets:
                gap.marker = _restore_marker(file.pread(MARKER_BYTES, invalid.position))
        elif _single_batch_count(file, invalid) == len(gap.offsets):
            return  # it has the wrong size for a marker
        if gap.marker is not None:
            if gap.marker.is_control:
                self._open.pop(gap.marker.producer_id, None)
            else:
                gap.marker = None
            return
        for aborted in aborts:
            txn = self._open.get(aborted.producer_id)
            if txn and aborted.last_offset in gap.offsets and aborted.first_offset <= txn.batches[-1].base_offset:
                gap.aborted[aborted.last_offset] = self._open.pop(aborted.producer_id)
        gap.in_doubt = [txn._replace(batches=list(txn.batches)) for txn in self._open.values()]


def _single_batch_count(file: File, invalid: Invalid) -> int | None:
    """Return the number of records if the bytes are one batch with a consistent header."""
    size_bytes = invalid.end - invalid.position
    if size_bytes < HEADER_BYTES or not invalid.is_complete_batch:
        return None
    data = file.pread(HEADER_BYTES, invalid.position)
    header, length = RecordBatch(data), int.from_bytes(data[BATCH_LENGTH_AT:LOG_OVERHEAD_BYTES], "big")
    is_single = invalid.defect is Defect.FRAME or LOG_OVERHEAD_BYTES + length == size_bytes
    return int(header.count) if is_single and 0 < header.count == header.last_offset_delta + 1 else None


def _restore_marker(data: bytes) -> RecordBatch | None:
    """Return the batch that is at most one bit away and has a valid checksum. At this size there is only one."""
    return next((batch for batch in map(RecordBatch, _within_one_bit(data)) if batch.is_crc_valid()), None)


def _within_one_bit(data: bytes) -> Iterator[bytearray]:
    yield bytearray(data)
    for bit in range(CRC_AT * 8, len(data) * 8):
        variant = bytearray(data)
        variant[bit // 8] ^= 1 << bit % 8
        yield variant
