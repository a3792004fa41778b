"""Copies the intact batches of a segment and fills the gaps between them, so that all offsets keep their meaning.

An empty batch takes the place of lost records. A gap may also have held transaction markers, without which aborted
records would become visible or a transaction would stay open for ever, so abort markers are written into it.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple, Protocol

from ottla.common.records.batch import RecordBatch, stamp
from ottla.common.records.builder import empty_batch
from ottla.common.records.control import ControlType, EndTransactionMarker, end_transaction_batch
from ottla.model import NO_LEADER_EPOCH, ProducerIdentity
from ottla.server.storage.fs.files import File
from ottla.server.storage.log.producer_state import ProducerStates
from ottla.server.storage.log.scan import Intact, SegmentScanner
from ottla.server.storage.log.txn_index import AbortedTxn


class Aborts(Protocol):
    """Decides which transactions a gap aborts."""

    def observe(self, batch: RecordBatch) -> None: ...

    def place(self, gap: range) -> dict[int, ProducerIdentity]:
        """Return the producers to abort by the offset of their marker, in order."""


class IndexedAborts:
    """For a sealed segment, whose row says where its abort markers were."""

    def __init__(self, index: Iterable[AbortedTxn]) -> None:
        self._markers = {one.last_offset: ProducerIdentity(one.producer_id, 0) for one in index}

    def observe(self, batch: RecordBatch) -> None:
        """The index is complete."""

    def place(self, gap: range) -> dict[int, ProducerIdentity]:
        return {offset: producer for offset, producer in self._markers.items() if offset in gap}


class OpenTransaction(NamedTuple):
    producer: ProducerIdentity
    first_offset: int


class PresumedAborts:
    """For unsealed records: a transaction that is open at a gap has an unknown outcome, and counts as aborted."""

    def __init__(self, producers: ProducerStates) -> None:
        self.aborted: dict[int, OpenTransaction] = {}
        """By the offset of the marker."""
        self.undecided: set[int] = set()
        """Producers whose marker did not fit into a gap, and whose transaction has not ended since."""
        self._open = {
            state.producer_id: OpenTransaction(ProducerIdentity(state.producer_id, state.producer_epoch), first_offset)
            for state in producers
            if (first_offset := state.current_txn_first_offset) is not None
        }

    def observe(self, batch: RecordBatch) -> None:
        if batch.is_control:
            self._open.pop(batch.producer_id, None)
            self.undecided.discard(batch.producer_id)
        elif batch.is_transactional:
            producer = ProducerIdentity(batch.producer_id, batch.producer_epoch)
            self._open.setdefault(batch.producer_id, OpenTransaction(producer, batch.base_offset))

    def place(self, gap: range) -> dict[int, ProducerIdentity]:
        waiting = sorted(self._open, key=lambda producer_id: producer_id not in self.undecided)
        placed = {offset: self._open.pop(producer_id) for offset, producer_id in zip(gap, waiting, strict=False)}
        self.aborted |= placed
        self.undecided = set(self._open)
        return {offset: transaction.producer for offset, transaction in placed.items()}


class GapFiller:
    """Produces the batches of one segment. `gaps` lists the offsets that were lost."""

    def __init__(self, aborts: Aborts, timestamp_ms: int, *, may_be_compacted: bool) -> None:
        self.gaps: list[range] = []
        self._aborts = aborts
        self._timestamp_ms = timestamp_ms
        self._may_be_compacted = may_be_compacted
        self._leader_epoch = NO_LEADER_EPOCH

    def batches(self, source: File, offsets: range, *, is_truncated: bool) -> Iterator[bytes]:
        """Raises `OSError`."""
        offset, is_loss = offsets.start, not self._may_be_compacted
        for piece in SegmentScanner(source, offsets.start, offsets.stop).pieces():
            if not isinstance(piece, Intact):
                is_loss = True
                continue
            if is_loss:
                yield from self._fill(range(offset, piece.batch.base_offset))
            if isinstance(piece.batch, RecordBatch):
                self._aborts.observe(piece.batch)
                self._leader_epoch = piece.batch.partition_leader_epoch
            yield source.pread(piece.end - piece.position, piece.position)
            offset, is_loss = piece.next_offset, not self._may_be_compacted
        if is_loss or is_truncated:
            yield from self._fill(range(offset, offsets.stop))

    def _fill(self, gap: range) -> Iterator[bytes]:
        if not gap:
            return
        self.gaps.append(gap)
        offset = gap.start
        for marker_offset, producer in self._aborts.place(gap).items():
            if offset < marker_offset:
                yield empty_batch(offset, marker_offset - 1, self._leader_epoch)
            yield self._abort_marker(marker_offset, producer)
            offset = marker_offset + 1
        if offset < gap.stop:
            yield empty_batch(offset, gap.stop - 1, self._leader_epoch)

    def _abort_marker(self, offset: int, producer: ProducerIdentity) -> bytes:
        marker = end_transaction_batch(
            EndTransactionMarker(ControlType.ABORT, 0),
            producer_id=producer.producer_id,
            producer_epoch=producer.epoch,
            timestamp_ms=self._timestamp_ms,
        )
        stamped = bytearray(marker)
        stamp(stamped, offset, self._leader_epoch)
        return bytes(stamped)
