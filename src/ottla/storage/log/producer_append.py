"""The effect of one append on producer state."""

from __future__ import annotations

from ottla.model import AppendOrigin
from ottla.records.batch import RecordBatch
from ottla.records.control import EndTransactionMarker, marker_of
from ottla.storage.log.producer_state import BatchMetadata, ProducedBatch, ProducerStates
from ottla.storage.log.segment import Segment


class ProducedAppend:
    """Validates a batch or marker before the write and applies it afterwards."""

    __slots__ = ("_batch", "_facts", "_is_control", "_marker")

    def __init__(self, facts: BatchMetadata, batch: bytearray | memoryview, *, is_control: bool) -> None:
        self._facts = facts
        self._batch = batch
        self._is_control = is_control
        self._marker: EndTransactionMarker | None = None

    def check(self, producers: ProducerStates, origin: AppendOrigin, transaction_version: int) -> ProducedBatch | None:
        if not self._is_control:
            return producers.check(self._facts, origin)
        self._marker = marker_of(RecordBatch(self._batch))
        if self._marker is not None:
            producers.check_marker(
                self._facts.producer_id, self._facts.producer_epoch, self._marker, transaction_version
            )
        return None

    def note_refused(self, producers: ProducerStates) -> None:
        """Record that the write failed."""
        if not self._is_control:
            producers.note_refused(self._facts)

    def learn(self, producers: ProducerStates, segment: Segment) -> None:
        learn_batch(producers, segment, self._facts, self._marker, is_control=self._is_control)


def learn_batch(
    producers: ProducerStates,
    segment: Segment | None,
    facts: BatchMetadata,
    marker: EndTransactionMarker | None,
    *,
    is_control: bool,
) -> None:
    """Apply an appended batch to producer state, and add a transaction that it aborts to the segment's index."""
    if not is_control:
        producers.update(facts)
        return
    if marker is None:
        return
    completed = producers.end_txn(facts, marker)
    if completed is not None:
        aborted = producers.complete(completed)
        if aborted is not None and segment is not None:
            segment.txn_index.append(aborted)
