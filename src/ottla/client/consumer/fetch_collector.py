"""Returns buffered data as batches or single records, and advances the positions.

Nothing here awaits, so taking a record and advancing past it is atomic under concurrency and cancellation. A partly
returned batch is parked while its partition is paused and dropped on a seek.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from ottla.client.consumer.fetch_buffer import FetchBuffer, FetchedPartition
from ottla.client.consumer.records import ConsumerBatch, ConsumerRecord, deserialized, new_tuple
from ottla.client.consumer.subscription import PartitionState
from ottla.client.serializers import Deserializer
from ottla.records.record import Record


class OpenBatch:
    """A decoded batch whose records from `index` on have not been returned."""

    __slots__ = ("batch", "index", "last_index", "partition", "state", "topic")

    def __init__(self, state: PartitionState, batch: ConsumerBatch) -> None:
        self.state = state
        self.batch = batch
        self.topic, self.partition = batch.partition
        self.index = 0
        self.last_index = len(batch.records) - 1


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
        self.last_returned: tuple[PartitionState, int, int] | None = None
        """The partition, seek count and first offset of the result that the application may still be processing."""

    def take_batch(self) -> ConsumerBatch | None:
        """Return the next batch, or the rest of a partly returned one. Raises a partition's error."""
        opened = self._opened or self._unpark() or self._open_next()
        if opened is None:
            return None
        self._opened = None
        state, batch = opened.state, opened.batch
        self.last_returned = (state, state.seek_count, batch.records[opened.index].offset)
        state.position = batch.next_offset
        return replace(batch, records=batch.records[opened.index :]) if opened.index else batch

    def take_record(self, deserialize: object = True) -> ConsumerRecord | None:
        """Return the next record. If a deserializer raises, the position stays at that record until the next call.

        `deserialize` is the application's truth value, which compiled code would reject as a `bool`.
        """
        opened = self._opened = self._opened or self._unpark() or self._open_next()
        if opened is None:
            return None
        state, index = opened.state, opened.index
        row = opened.batch.records[index]
        offset = row.offset
        record = new_tuple(
            ConsumerRecord, (opened.topic, opened.partition, offset, row.timestamp, row.key, row.value, row.headers)
        )
        self.last_returned = (state, state.seek_count, offset)
        if index < opened.last_index:
            opened.index = index + 1
            state.position = offset + 1
        else:
            state.position = opened.batch.next_offset
            self.forget(state)
        if not deserialize or (self._key_deserializer is None and self._value_deserializer is None):
            return record
        return self.deserialize(record, self._key_deserializer, self._value_deserializer)

    def peek_record(self) -> Record | None:
        """Return what `take_record` would take next, without advancing. Raises a partition's error."""
        opened = self._opened = self._opened or self._unpark() or self._open_next()
        return None if opened is None else opened.batch.records[opened.index]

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
        """Keep `last_returned` out of commits until reading continues after it."""
        if self.last_returned is not None:
            state, seek_count, offset = self.last_returned
            if state.seek_count == seek_count:
                state.position = offset

    def unread_last(self) -> None:
        """Move the position back to `last_returned`, unless the application has moved it since."""
        if self.last_returned is not None:
            state, seek_count, offset = self.last_returned
            if state.seek_count == seek_count:
                self.forget(state)
                state.seek(offset)

    def _open_next(self) -> OpenBatch | None:
        while (fetched := self._usable_fetched()) is not None:
            records = fetched.next_records()
            state = fetched.state
            if fetched.leader_epoch >= 0:
                state.position_epoch = fetched.leader_epoch
            if records:
                batch = ConsumerBatch(
                    state.partition, records, fetched.next_offset, fetched.leader_epoch, state.high_watermark
                )
                return OpenBatch(state, batch)
            state.position = fetched.next_offset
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

    # ---- seeking and pausing

    def forget(self, state: PartitionState) -> None:
        """Drop a partition's decoded records. Buffered data is invalidated by `seek_count`."""
        if self._opened is not None and self._opened.state is state:
            self._opened = None
        self._parked = [opened for opened in self._parked if opened.state is not state]

    def park(self, state: PartitionState) -> None:
        """Set aside the open batch of a paused partition."""
        if self._opened is not None and self._opened.state is state:
            self._parked.append(self._opened)
            self._opened = None

    def _unpark(self) -> OpenBatch | None:
        for index, opened in enumerate(self._parked):
            if not opened.state.is_paused:
                return self._parked.pop(index)
        return None
