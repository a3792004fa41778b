"""`ForwardReader`: reads a partition of either cluster forwards, and skips the offsets that are not asked for."""

from collections import deque
from collections.abc import AsyncIterator

from ottla.client.requests.results import or_raise
from ottla.client.requests.single_fetch import aborted_of, records_of
from ottla.common.records.batch import RecordBatch, split_batches
from ottla.common.records.control import ControlType, marker_of
from ottla.common.records.reading import NO_LIMIT, Aborted
from ottla.common.records.record import Record
from ottla.errors import CorruptMessage, OffsetOutOfRange
from ottla.model import EARLIEST_TIMESTAMP, IsolationLevel, TopicId, TopicPartition
from ottla.toolkit.mirror.side import Side


class ForwardReader:
    """Returns each batch or record at most once, so calls must ask for ascending offsets. They raise `KafkaError`.

    Corrupt and empty batches are left out, and under READ_COMMITTED aborted ones.
    """

    def __init__(self, side: Side, key: TopicPartition, topic_id: TopicId, isolation: IsolationLevel) -> None:
        self.corrupt_offsets: list[int] = []
        """The base offsets of the corrupt batches so far."""
        self._side = side
        self._key = key
        self._topic_id = topic_id
        self._isolation = isolation
        self._fetch_offset = 0
        self._batches: deque[RecordBatch] = deque()
        self._records: deque[Record] = deque()

    async def next_batch(self, offsets: range) -> RecordBatch | None:
        """Return the next batch that overlaps `offsets`, if there is one."""
        while True:
            while self._batches and self._batches[0].next_offset <= offsets.start:
                self._batches.popleft()
            if self._batches:
                return self._batches.popleft() if self._batches[0].base_offset < offsets.stop else None
            self._fetch_offset = max(self._fetch_offset, offsets.start)
            if self._fetch_offset >= offsets.stop:
                return None
            self._fetch_offset = await self._fetch(self._fetch_offset)

    async def records(self, offsets: range) -> AsyncIterator[Record]:
        """Yield the records at `offsets`. Commit markers count as records, except under READ_COMMITTED."""
        while True:
            while self._records and self._records[0].offset < offsets.stop:
                if (record := self._records.popleft()).offset >= offsets.start:
                    yield record
            if self._records or (batch := await self.next_batch(offsets)) is None:
                return
            if not batch.is_control or (self._isolation is IsolationLevel.READ_UNCOMMITTED and not is_abort(batch)):
                self._records.extend(batch.decode())

    async def _fetch(self, offset: int) -> int:
        """Buffer the batches of one response, and return the offset to fetch next."""
        try:
            row = await self._side.fetch(self._key, self._topic_id, offset, self._isolation)
        except OffsetOutOfRange:
            log_start = or_raise((await self._side.offsets([self._key], EARLIEST_TIMESTAMP))[self._key])
            if log_start <= offset:
                raise
            return log_start
        if not records_of(row):
            return NO_LIMIT
        aborted, next_offset = Aborted(aborted_of(row)), offset
        for batch in split_batches(records_of(row)):
            next_offset = max(next_offset, batch.next_offset)
            if not batch.is_crc_valid():
                self.corrupt_offsets.append(batch.base_offset)
            elif not aborted.is_void(batch) and batch.count:
                self._batches.append(batch)
        if next_offset == offset:
            raise CorruptMessage(f"{self._side.address} returns no complete batch at offset {offset}")
        return next_offset


def is_abort(batch: RecordBatch) -> bool:
    return (marker := marker_of(batch)) is not None and marker.type is ControlType.ABORT
