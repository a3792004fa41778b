"""The effect of one append on producer state."""

from contextlib import suppress

from ottla.common.records.batch import RecordBatch
from ottla.common.records.control import EndTransactionMarker, marker_of
from ottla.model import AppendOrigin
from ottla.server.storage.log.producer_state import BatchMetadata, ProducedBatch, ProducerStates
from ottla.server.storage.log.segment import Segment


class ProducerAppend:
    """Validates a batch or marker before the write and applies it afterwards."""

    __slots__ = ("_batch", "_is_control", "_marker", "_metadata")

    def __init__(self, metadata: BatchMetadata, batch: bytearray | memoryview, *, is_control: bool) -> None:
        self._metadata = metadata
        self._batch = batch
        self._is_control = is_control
        self._marker: EndTransactionMarker | None = None

    def check(self, producers: ProducerStates, origin: AppendOrigin, transaction_version: int) -> ProducedBatch | None:
        """Return the original of a duplicate. A mirror accepts whatever its source accepted."""
        if not self._is_control:
            return producers.check(self._metadata, origin)
        self._marker = marker_of(RecordBatch(self._batch))
        if self._marker is not None and origin is not AppendOrigin.REPLICATION:
            producers.check_marker(
                self._metadata.producer_id, self._metadata.producer_epoch, self._marker, transaction_version
            )
        return None

    def apply(self, producers: ProducerStates, segment: Segment) -> None:
        apply_batch(producers, segment, self._metadata, self._marker, is_control=self._is_control)
        if self._is_control:
            with suppress(OSError):  # the roll or shutdown repeats it; until then, recovery rebuilds the file
                segment.txn_index.store()


def apply_batch(
    producers: ProducerStates,
    segment: Segment | None,
    metadata: BatchMetadata,
    marker: EndTransactionMarker | None,
    *,
    is_control: bool,
) -> None:
    """Apply an appended batch to producer state, and add a transaction that it aborts to the segment's index."""
    if not is_control:
        producers.update(metadata)
        return
    if marker is None:
        return
    completed = producers.end_txn(metadata, marker)
    if completed is not None:
        aborted = producers.complete(completed)
        if aborted is not None and segment is not None:
            segment.txn_index.append(aborted)
