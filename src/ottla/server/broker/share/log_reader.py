"""Reads the batches of an offset range into memory. Unlike Fetch, delivery needs their boundaries."""

from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from ottla.common.health.waits import AwaitedWork
from ottla.common.records.batch import RecordBatch
from ottla.common.records.reading import Aborted, Batches, split_readable
from ottla.errors import CorruptMessage
from ottla.model import IsolationLevel
from ottla.server.broker.partition import Partition, PartitionRead, take_bytes
from ottla.server.storage_interface import AbortedTransaction, Offload, Pending, Ticket

FIRST_READ_BYTES: Final = 16 * 1024
MAX_CHUNK_BYTES: Final = 4 << 20
"""Limits how long one read occupies the event loop."""
BASE_OFFSET: Final = attrgetter("base_offset")
_NEXT_OFFSET: Final = attrgetter("next_offset")
_SIZE: Final = attrgetter("size_in_bytes")


class ShareChunk(NamedTuple):
    """Consecutive batches, their bytes, the offset after them, and the offsets of aborted batches."""

    batches: Batches
    data: memoryview
    stop: int
    aborted: list[range]

    def bytes_of(self, first_offset: int, last_offset: int) -> memoryview:
        """Return the batches that overlap these offsets."""
        before = self.batches[: bisect_right(self.batches, first_offset, key=_NEXT_OFFSET)]
        after = self.batches[bisect_right(self.batches, last_offset, key=BASE_OFFSET) :]
        return self.data[sum(map(_SIZE, before)) : len(self.data) - sum(map(_SIZE, after))]


class LogReader:
    """Sizes its reads by what the previous one found, so that it rarely needs two and reads little in excess."""

    def __init__(self, partition: Partition, offload: Offload) -> None:
        self._partition = partition
        self._offload = offload
        self._bytes_per_offset = 0.0
        self._batch_bytes = FIRST_READ_BYTES
        self._is_warmed = False

    def read(self, start: int, stop: int, max_bytes: int, isolation: IsolationLevel) -> ShareChunk:
        """Read at least one batch, if there is any, and more until `stop` or `max_bytes`.

        Raises:
            Pending: The first batch is being loaded from disk or remote storage.
            KafkaError: The log cannot be read.
        """
        batches: Batches = []
        parts: list[memoryview] = []
        aborted: list[range] = []
        left_bytes, offset = min(max_bytes, MAX_CHUNK_BYTES), start
        while offset < stop and left_bytes > 0:
            size = min(left_bytes, int((stop - offset - 1) * self._bytes_per_offset) + self._batch_bytes)
            try:
                read = self._partition.read(offset, size, isolation, at_least_one_batch=True)
            except CorruptMessage:
                if not batches:
                    raise
                break  # the records before a gap in the log can be delivered
            pending = read.pending or self._warm(read)
            if pending is not None and not batches:
                raise Pending(pending)
            data = memoryview(b"" if pending else take_bytes(read))
            found, problem = split_readable(data, with_legacy=True)
            if problem is not None and not found and not batches:
                raise problem.error
            size = sum(map(_SIZE, found))
            if not found or (batches and size > left_bytes):
                break
            batches += found
            parts.append(data[:size])
            aborted += _aborted_ranges(found, read.aborted_transactions)
            left_bytes, offset = left_bytes - size, found[-1].next_offset
            self._bytes_per_offset = size / max(1, offset - found[0].base_offset)
            self._batch_bytes = size // len(found)
        return ShareChunk(batches, parts[0] if len(parts) == 1 else memoryview(b"".join(parts)), offset, aborted)

    def _warm(self, read: PartitionRead) -> Ticket | None:
        """Start loading a cold read into the page cache. The next read proceeds regardless, to ensure progress."""
        is_warmed, self._is_warmed = self._is_warmed, False
        cold = [span for span in read.spans if not isinstance(span, bytes | memoryview) and not span.is_resident]
        if is_warmed or not cold:
            return None
        ticket = Ticket(self._offload, -1, -1, -1, -1, is_durable=False)

        def load() -> None:
            for span in cold:
                span.read()

        def done(_: BaseException | None) -> None:
            read.release()
            self._is_warmed = True
            ticket.settle()

        self._offload.submit(AwaitedWork("a read from disk", load), done)
        return ticket


def _aborted_ranges(batches: Batches, transactions: Sequence[AbortedTransaction] | None) -> list[range]:
    if not transactions:
        return []
    tracker = Aborted(transactions)
    void = (batch for batch in batches if isinstance(batch, RecordBatch) and tracker.is_void(batch))
    return [range(batch.base_offset, batch.next_offset) for batch in void]
