"""Returns buffered data as batches or single records, and advances the positions.

Nothing here awaits, so taking a record and advancing past it is atomic under concurrency and cancellation. A partly
returned batch is parked while its partition is paused and dropped on a seek.
"""

from bisect import bisect_left
from collections.abc import Callable
from typing import Final

from ottla.client.consumer.decoding import deserialized
from ottla.client.consumer.deserializing import Deserializers, Preparations
from ottla.client.consumer.fetch_buffer import FetchBuffer, FetchedPartition
from ottla.client.consumer.loan import Loan
from ottla.client.consumer.records import ConsumerBatch, ConsumerRecord, RecordFields, new_tuple
from ottla.client.consumer.subscription import PartitionState
from ottla.client.consumer.unfinished import WatchedRecords
from ottla.client.serializers import Deserializer
from ottla.common.clock import real_monotonic
from ottla.common.records.reading import NO_LIMIT
from ottla.common.records.record import Record
from ottla.model import TopicPartition

MIN_LOAN_RECORDS: Final = 8
MAX_LOAN_RECORDS: Final = 4096
FAST_SECONDS: Final = 0.0001
UNCHECKED_RECORDS: Final = 15
"""If two clock readings were less than `FAST_SECONDS` apart, this many polls skip the next one.

Reading the clock for every record would cost a tenth of a fast loop.
"""


class OpenBatch:
    """A decoded batch whose records from `index` on have not been returned."""

    __slots__ = (
        "high_watermark",
        "index",
        "last_index",
        "leader_epoch",
        "next_offset",
        "partition",
        "rows",
        "state",
        "topic",
    )

    def __init__(self, fetched: FetchedPartition, rows: list[Record]) -> None:
        """`rows` are the records that `fetched` has just decoded."""
        self.state = fetched.state
        self.next_offset = fetched.next_offset
        self.leader_epoch = fetched.leader_epoch
        self.high_watermark = fetched.state.high_watermark
        self.rows = rows
        self.topic, self.partition = fetched.partition
        self.index = 0
        self.last_index = len(rows) - 1

    def extend(self, added: list[Record], next_offset: int) -> None:
        """Append later records of the same leader epoch, and drop those that were returned."""
        self.rows = self.rows[self.index :] + added
        self.index = 0
        self.last_index = len(self.rows) - 1
        self.next_offset = next_offset

    def count_before(self, end: int) -> int:
        """Return how many of the remaining records are below the offset `end`."""
        if self.next_offset <= end:
            return self.last_index + 1 - self.index
        return bisect_left(self.rows, end, self.index, key=_offset_of) - self.index

    def fields_of(self, row: Record) -> RecordFields:
        return self.topic, self.partition, row.offset, row.timestamp, row.key, row.value, row.headers

    def record_of(self, row: Record) -> ConsumerRecord:
        return new_tuple(ConsumerRecord, self.fields_of(row))


class FetchCollector:
    """Drains one consumer's buffer. Calls `kick` when a partition's fetched data is used up."""

    def __init__(
        self,
        buffer: FetchBuffer,
        *,
        kick: Callable[[], None],
        key_deserializer: Deserializer | None,
        value_deserializer: Deserializer | None,
    ) -> None:
        self._buffer = buffer
        self._kick = kick
        self._key_deserializer = key_deserializer
        self._value_deserializer = value_deserializer
        self._fetched: FetchedPartition | None = None
        self._opened: OpenBatch | None = None
        self._parked: list[OpenBatch] = []
        self._loan: Loan | None = None
        self._loan_records = MIN_LOAN_RECORDS
        self._unchecked = 0
        self._checked_at = 0.0
        self.yield_at = 0.0
        """The time from which a poll must yield to the event loop, even if a record is buffered."""
        self.last_returned: tuple[PartitionState, int, int] | None = None
        """The partition, seek count and first offset of the result that the application may still be processing."""
        self.last_batch: WatchedRecords | None = None
        """The records of that result, if it is a batch."""

    def take_batch(self, end: int = NO_LIMIT, max_records: int = NO_LIMIT) -> ConsumerBatch | None:
        """Return the next batch, or its part below the offset `end`. Raises a partition's error.

        The caller has checked that the next record is below `end`.
        """
        opened = self._open()
        if opened is None:
            return None
        state, start = opened.state, opened.index
        self.last_returned = (state, state.seek_count, opened.rows[start].offset)
        count = min(max_records, opened.count_before(end))
        self._advance(opened, count)
        records = self.last_batch = WatchedRecords(opened.rows[start : opened.index])
        return ConsumerBatch(state.partition, records, state.position, opened.leader_epoch, opened.high_watermark)

    def take_records(self, end: int, max_records: int) -> list[RecordFields]:
        """Like `take_batch`, for a worker. It keeps its own account of what is finished, so none is `last_returned`."""
        opened = self._open()
        assert opened is not None
        start = opened.index
        self._advance(opened, min(max_records, opened.count_before(end)))
        return [opened.fields_of(row) for row in opened.rows[start : opened.index]]

    def take_record(self, deserialize: object = True) -> ConsumerRecord | None:
        """Return the next record. If a deserializer raises, the position stays at that record until the next call.

        `deserialize` is not declared as `bool`, because compiled code would then reject other truth values.
        """
        opened = self._open()
        if opened is None:
            return None
        row = opened.rows[opened.index]
        record = opened.record_of(row)
        self.last_returned = (opened.state, opened.state.seek_count, row.offset)
        self.last_batch = None
        self._advance(opened, 1)
        if not deserialize or (self._key_deserializer is None and self._value_deserializer is None):
            return record
        return self.deserialize(record, self._key_deserializer, self._value_deserializer)

    def take_without_yielding(self, deserialize: object = True) -> ConsumerRecord | None:
        """Like `take_record`, but return None if it is time to let other tasks run."""
        if self._unchecked:
            self._unchecked -= 1
        else:
            now = real_monotonic()
            if now >= self.yield_at:
                return None
            self._unchecked = UNCHECKED_RECORDS if now - self._checked_at < FAST_SECONDS else 0
            self._checked_at = now
        return self.take_record(deserialize)

    def _advance(self, opened: OpenBatch, count: int) -> None:
        opened.index += count
        if opened.index <= opened.last_index:
            opened.state.position = opened.rows[opened.index - 1].offset + 1
        else:
            opened.state.position = opened.next_offset
            self._opened = None

    def peek_record(self) -> Record | None:
        """Return what `take_record` would take next, without advancing. Raises a partition's error."""
        opened = self._open()
        return None if opened is None else opened.rows[opened.index]

    def peek_partition(self) -> PartitionState | None:
        """Return the partition of the next record. Raises a partition's error."""
        opened = self._open()
        return None if opened is None else opened.state

    def deserialize(
        self, record: ConsumerRecord, key: Deserializer | None, value: Deserializer | None
    ) -> ConsumerRecord:
        """Apply deserializers to the record that was taken last."""
        try:
            return deserialized(record, key, value)
        except Exception:
            self.hold_position()
            raise
        except BaseException:
            self.unread_last()
            self._kick()
            raise

    def hold_position(self) -> None:
        """Move the position back to `last_returned`, so that no commit covers it. The next poll continues after it."""
        self.recall()
        if self.last_returned is not None:
            state, seek_count, offset = self.last_returned
            if state.seek_count == seek_count:
                state.position = min(offset, state.position)

    def unread_last(self) -> None:
        """Make `last_returned` the next record to read again, unless the application has sought since."""
        self.recall()
        if self.last_returned is not None:
            state, seek_count, offset = self.last_returned
            if state.seek_count == seek_count:
                self.forget(state)
                state.rewind(min(offset, state.position))  # a truncation may have moved it further back

    def acknowledge(self) -> None:
        """Note that the application has finished with everything that it received."""
        self.recall()
        self.last_returned = None
        self.last_batch = None

    def acknowledge_before(self, partition: TopicPartition, offset: int) -> None:
        """Note that the application has finished with a partition's records below `offset`."""
        self.recall()
        if self.last_returned is not None:
            state, seek_count, first = self.last_returned
            if state.partition == partition:
                self.last_returned = None if offset >= state.position else (state, seek_count, max(first, offset))

    def _open(self) -> OpenBatch | None:
        if self._loan is not None:
            self.recall()
        if self._opened is None:
            self._opened = self._unpark() or self._open_next()
        return self._opened

    def _open_next(self) -> OpenBatch | None:
        while (fetched := self._usable_fetched()) is not None:
            records = fetched.next_records()
            if records:
                return OpenBatch(fetched, records)
            state = fetched.state
            state.position = state.drained_offset = fetched.next_offset
            self._fetched = None
            self._kick()
        return None

    def _usable_fetched(self) -> FetchedPartition | None:
        fetched = self._fetched
        if fetched is not None and not fetched.is_outdated:
            if not fetched.state.is_paused:
                return fetched
            self._buffer.put_back(fetched)
        self._fetched = None
        self._fetched = self._buffer.take()
        return self._fetched

    # ---- loans

    def widen(self, wanted: int = 0, max_bytes: int = 0) -> None:
        """Append the records of the following batches to the open batch, until it has `wanted`, or enough for a loan.

        A loan takes records only from the open batch, so tiny batches would cost one trip to the event loop each.
        `max_bytes` ends this sooner, since compressed batches can decode to many times their size.
        """
        opened, fetched = self._open(), self._fetched
        if opened is None or fetched is None or fetched.state is not opened.state or fetched.is_outdated:
            return
        missing = (wanted or self._loan_records + 1) - (opened.last_index + 1 - opened.index)
        added: list[Record] = []
        next_offset = opened.next_offset
        size = _size_of(opened.rows[opened.index :]) if max_bytes and missing > 0 else 0
        while len(added) < missing and size <= max_bytes and (more := fetched.more_records(opened.leader_epoch)):
            added += more
            size += _size_of(more) if max_bytes else 0
            next_offset = fetched.next_offset
        if added:
            opened.extend(added, next_offset)

    def lend(self, end: int, preparations: Preparations | None) -> Loan | None:
        """Lend the open batch's next records below `end`, as many as the application is likely to take.

        The loan stops before a record whose deserializers are not ready.
        """
        opened = self._opened
        if opened is None:
            return None
        count = min(self._loan_records, opened.count_before(end))
        rows = opened.rows[opened.index : opened.index + count]
        functions: dict[int, Deserializers] = {}
        if preparations is not None:
            for row in rows:
                found = preparations.for_record(row.key, row.value, row.headers, prepares=False)
                if found is None:
                    break
                functions[row.offset] = found
            rows = rows[: len(functions)]
        self._loan = Loan(rows, opened.record_of, functions)
        return self._loan

    def recall(self) -> None:
        """End the loan, if there is one, and advance past the records that were taken from it."""
        loan, opened = self._loan, self._opened
        if loan is None:
            return
        self._loan = None
        lent, taken = loan.size, loan.recall()
        if taken == lent and loan.is_overdue:  # its timer cannot run if the loop is a greenlet
            self._loan_records = max(MIN_LOAN_RECORDS, self._loan_records // 2)
        elif taken < lent or taken == self._loan_records:
            self._loan_records = min(MAX_LOAN_RECORDS, max(MIN_LOAN_RECORDS, 2 * taken))
        if taken:
            assert opened is not None
            offset = opened.rows[opened.index + taken - 1].offset
            self.last_returned = (opened.state, opened.state.seek_count, offset)
            self._advance(opened, taken)

    # ---- seeking and pausing

    def forget(self, state: PartitionState) -> None:
        """Drop a partition's decoded records. Buffered data is invalidated by `discard_count`."""
        self.recall()
        if self._opened is not None and self._opened.state is state:
            self._opened = None
        self._parked = [opened for opened in self._parked if opened.state is not state]

    def park(self, state: PartitionState) -> None:
        """Set aside the open batch of a paused partition."""
        self.recall()
        if self._opened is not None and self._opened.state is state:
            self._parked.append(self._opened)
            self._opened = None

    def _unpark(self) -> OpenBatch | None:
        for index, opened in enumerate(self._parked):
            if not opened.state.is_paused:
                return self._parked.pop(index)
        return None


def _size_of(rows: list[Record]) -> int:
    size = 0
    for row in rows:
        size += len(row.key or b"") + len(row.value or b"")
        for name, value in row.headers:
            size += len(name) + len(value or b"")
    return size


def _offset_of(row: Record) -> int:
    return row.offset
