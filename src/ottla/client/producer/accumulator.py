"""Collects records into per-partition batches within a memory limit.

A batch is due when it is full, has lingered or is flushed, and accepts records until the sender takes it. A batch
reserves memory in steps as it grows, so that thousands of partitions can each have an open one.

A record that finds the buffer full waits in a *line*, and only the first record of that line may reserve memory.
Otherwise the small records of a bulk load would take each piece that becomes free, and a large record would never fit.
A record must leave the line before it waits for anything but memory, because it holds up all the others.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, NamedTuple

from ottla.client.producer.batching import PartitionQueue, ProducerBatch, max_record_bytes
from ottla.client.producer.results import Written
from ottla.client.runtime.loop_guard import LoopGuard
from ottla.common.records.batch import HEADER_BYTES
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.compression import Codec
from ottla.common.records.record import Headers
from ottla.errors import KafkaError, MessageTooLarge
from ottla.model import TopicPartition

NOTHING_WRITTEN: Final = Written()
FIRST_RESERVATION_BYTES: Final = 2048
"""A new batch reserves this much of the buffer, and more as it grows. If it reserved `batch.size`, as in Java,
thousands of partitions could fill the buffer with one record each."""
AGE_STEPS: Final = 20
"""Open batches are checked this many times in a delivery timeout, so a record loses at most a tenth of its own."""


class AccumulatorSettings(NamedTuple):
    """Batching settings, in bytes and milliseconds."""

    batch_size: int
    linger_ms: float
    buffer_memory: int
    max_request_size: int
    delivery_timeout_ms: int
    codec: Codec
    level: int | None


class Accumulator:
    """All incomplete batches of a producer. Calls `on_due` when a partition has a batch to send."""

    def __init__(self, settings: AccumulatorSettings, loop_guard: LoopGuard, on_due: Callable[[], None]) -> None:
        self.on_lingered = on_due
        """Called instead of `on_due` at the end of the linger timer's callback, where the sender can run at once."""
        self._settings = settings
        self._loop_guard = loop_guard
        self._batch_size = settings.batch_size
        self._on_due = on_due
        self._free_bytes = settings.buffer_memory
        self._lingering: deque[tuple[float, ProducerBatch]] = deque()
        self._linger_timer: asyncio.TimerHandle | asyncio.Handle | None = None
        self._memory_released = asyncio.Event()
        self._line: OrderedDict[object, tuple[int, asyncio.Event]] = OrderedDict()
        """The records that wait for memory, oldest first, each with its size and the event that wakes it.

        A plain dict would search for its first entry past all those that have left.
        """
        self._unsettled: dict[ProducerBatch, None] = {}
        self._refusal: KafkaError | None = None
        self._check_age_at = 0.0
        self.filled_count = 0
        """The number of batches that have become full."""
        self.delivered_count = 0
        self.failed_count = 0
        self.written: dict[TopicPartition, Written] = {}
        self.due: dict[PartitionQueue, None] = {}
        """Partitions with a batch to send, in the order in which they got one."""

    @property
    def unsettled(self) -> Sequence[ProducerBatch]:
        """Every batch that is open, waiting or in flight, oldest first."""
        return list(self._unsettled)

    @property
    def earliest_deadline(self) -> float | None:
        """The delivery deadline of the oldest batch, in loop time."""
        return next(iter(self._unsettled)).deadline if self._unsettled else None

    @property
    def free_bytes(self) -> int:
        return self._free_bytes

    @property
    def pending_count(self) -> int:
        """The number of records in incomplete batches."""
        return sum(batch.count for batch in self.unsettled)

    def deadline_for(self, accepted_at: float) -> float:
        """Return the loop time at which a record that was accepted at `accepted_at` expires."""
        return accepted_at + self._settings.delivery_timeout_ms / 1000

    def check_accepting(self) -> None:
        """Raise the error given to `refuse`, if any."""
        if self._refusal is not None:
            raise self._refusal.with_traceback(None)  # or the traceback would grow with every call

    def refuse(self, error: KafkaError) -> None:
        """Make all further appends raise `error`, including those blocked on memory."""
        self._refusal = error
        self._memory_released.set()
        self._wake_line()

    def append(
        self,
        queue: PartitionQueue,
        timestamp_ms: int,
        key: bytes | None,
        value: bytes | None,
        headers: Headers,
        record: object = None,
    ) -> ProducerBatch | None:
        """Append a record and return its batch, or None if it must wait for memory. Raises `MessageTooLarge`.

        `record` is the object by which the line knows the record.
        """
        self.check_accepting()
        size_bytes = max_record_bytes(key, value, headers)
        batch = queue.open
        if batch is None or batch.size_bytes + size_bytes > batch.reserved_bytes:
            batch = self._batch_with_space(queue, size_bytes, record)
            if batch is None:
                return None
        batch.count = batch.builder.append(timestamp_ms, key, value, headers) + 1
        batch.size_bytes += size_bytes
        return batch

    def _batch_with_space(self, queue: PartitionQueue, record_bytes: int, record: object) -> ProducerBatch | None:
        batch = queue.open
        if batch is None or batch.size_bytes + record_bytes > self._batch_size:
            return self._next_batch(queue, record_bytes, record)
        reserved_bytes = min(self._batch_size, 2 * (batch.size_bytes + record_bytes))
        if not self._reserve(reserved_bytes, batch.reserved_bytes, record):
            return None
        batch.reserved_bytes = reserved_bytes
        return batch

    def _reserve(self, wanted_bytes: int, held_bytes: int, record: object) -> bool:
        """Raise a batch's reservation, unless the buffer is full. A batch that is alone may exceed the buffer."""
        if self._line and next(iter(self._line)) is not record:
            return False
        available_bytes = self._free_bytes + held_bytes
        if wanted_bytes > available_bytes and available_bytes < self._settings.buffer_memory:
            self.flush()  # sending the open batches frees their memory sooner
            return False
        self._free_bytes = available_bytes - wanted_bytes
        return True

    def _next_batch(self, queue: PartitionQueue, record_bytes: int, record: object) -> ProducerBatch | None:
        settings = self._settings
        if HEADER_BYTES + record_bytes > settings.max_request_size:
            raise MessageTooLarge(
                f"{queue.partition}: a record of about {record_bytes} bytes exceeds max.request.size, "
                f"{settings.max_request_size} bytes"
            )
        if queue.open is not None:
            queue.close_open()
            self.filled_count += 1
            self.mark_due(queue)
        reserved_bytes = max(min(settings.batch_size, FIRST_RESERVATION_BYTES), HEADER_BYTES + record_bytes)
        if not self._reserve(reserved_bytes, 0, record):
            return None
        loop = self._loop_guard.running_loop()
        now = loop.time()
        builder = BatchBuilder(codec=settings.codec, level=settings.level)
        batch = ProducerBatch(queue, builder, reserved_bytes, self.deadline_for(now), loop)
        queue.open = batch
        self._unsettled[batch] = None
        self._linger(now, batch)
        return batch

    def close_old_batches(self, now: float) -> None:
        """Close the batches that are still open long after their linger time. Call this before `append`.

        Records expire with their batch. In an outage, or after the process was frozen, a new record would otherwise
        join a batch whose time is nearly or wholly used up. A timer would not do, because that record could precede it.
        """
        if not self._unsettled or now < self._check_age_at:
            return
        step = self._settings.delivery_timeout_ms / 1000 / AGE_STEPS
        self._check_age_at = now + step
        deadline = self.deadline_for(now - step - self._settings.linger_ms / 1000)
        for batch in self._unsettled:
            if batch.deadline > deadline:
                break
            if batch.queue.open is batch:
                self._free_bytes += batch.reserved_bytes - batch.size_bytes
                batch.reserved_bytes = batch.size_bytes
                batch.queue.close_open()
                self.mark_due(batch.queue)

    def wait_in_line(self, record: object, size_bytes: int) -> Awaitable[object]:
        """Wait until a record may fit. It gets the last place in the line, unless it has a place."""
        may_fit = asyncio.Event()
        self._line[record] = size_bytes, may_fit
        return may_fit.wait()

    def leave_line(self, record: object) -> None:
        """Take a record out of the line, if it is there."""
        if self._line.pop(record, None) is not None:
            self._wake_line()

    def _wake_line(self) -> None:
        """Wake the first record of the line, and as many behind it as may fit. Thousands of tasks may be waiting."""
        free_bytes = self._free_bytes
        for size_bytes, may_fit in self._line.values():
            if may_fit.is_set():
                break  # that record calls this again when it leaves
            may_fit.set()
            free_bytes -= size_bytes
            if free_bytes <= 0:
                break

    def wait_for_memory(self) -> Awaitable[object]:
        """Wait until a batch releases its memory, without a place in the line.

        This is no coroutine function, because cancelling a compiled one emits a `DeprecationWarning`.
        """
        self._memory_released.clear()
        return self._memory_released.wait()

    def wake_waiters(self) -> None:
        """End `wait_for_memory` although no batch has completed."""
        self._memory_released.set()

    def flush(self) -> None:
        """Make everything due."""
        while self._lingering:
            batch = self._lingering.popleft()[1]
            queue = batch.queue
            if queue.open is batch:
                queue.is_due = True
                self.mark_due(queue)

    def skip_linger_if_alone(self, batch: ProducerBatch) -> None:
        """Make a batch due if it has only one record, for which the caller is about to wait.

        That caller sends nothing more until then, so lingering would mostly delay it in vain. Concurrent callers still
        share batches, because a due batch accepts records until the sender takes it.
        """
        queue = batch.queue
        if batch.count == 1 and queue.open is batch:
            queue.is_due = True
            self.mark_due(queue)

    def replace(self, batch: ProducerBatch) -> Sequence[ProducerBatch]:
        """Replace an oversized batch with two halves that keep its deadline."""
        parts = batch.split(self._settings.codec, self._settings.level)
        batch.reserved_bytes = 0
        older = list(self._unsettled)
        at = older.index(batch)
        self._unsettled = dict.fromkeys([*older[:at], *parts, *older[at + 1 :]])
        return parts

    def settle(
        self,
        batch: ProducerBatch,
        result: int | KafkaError,
        record_errors: Mapping[int, KafkaError] | None = None,
    ) -> None:
        """Complete a batch with its base offset or an error, and release its memory.

        `record_errors` overrides `result` for individual records.
        """
        batch.record_errors = record_errors
        self._unsettled.pop(batch, None)
        self._free_bytes += batch.reserved_bytes
        batch.reserved_bytes = 0
        if isinstance(result, KafkaError):
            self.failed_count += batch.count
            batch.done.set_exception(result)
            batch.done.exception()  # mark it as retrieved; `Delivery` or `flush` reports it
        else:
            self.delivered_count += batch.count
            partition = batch.queue.partition
            self.written[partition] = self.written.get(partition, NOTHING_WRITTEN).and_batch(batch, result)
            batch.done.set_result(result)
        batch.wake_waiters()
        batch.release_records()  # the application may keep a `Delivery` for long
        self._memory_released.set()
        self._wake_line()

    def reject(self, topic: str, count: int, error: KafkaError) -> ProducerBatch:
        """Return a failed batch that stands for records that were accepted but never reached a partition."""
        queue = PartitionQueue(TopicPartition(topic, -1))
        batch = ProducerBatch(queue, BatchBuilder(), 0, 0.0, self._loop_guard.running_loop())
        batch.count = count
        self.settle(batch, error)
        return batch

    def mark_due(self, queue: PartitionQueue) -> None:
        """Notify the sender that the partition has a batch to send."""
        self.due[queue] = None
        self._on_due()

    # ---- linger: batches age in the order in which they were opened

    def _linger(self, now: float, batch: ProducerBatch) -> None:
        self._lingering.append((now + self._settings.linger_ms / 1000, batch))
        if self._linger_timer is None:
            self._start_timer()

    def _start_timer(self) -> None:
        loop = self._loop_guard.running_loop()
        if self._settings.linger_ms <= 0:
            self._linger_timer = loop.call_soon(self._end_linger)
        else:
            self._linger_timer = loop.call_at(self._lingering[0][0], self._end_linger)

    def _end_linger(self) -> None:
        self._linger_timer = None
        now = self._loop_guard.now() + 0.0005  # timers run up to their resolution early
        lingering = self._lingering
        while lingering and (lingering[0][0] <= now or lingering[0][1].queue.open is not lingering[0][1]):
            batch = lingering.popleft()[1]
            if batch.queue.open is batch:
                batch.queue.is_due = True
                self.due[batch.queue] = None
        if lingering:
            self._start_timer()
        if self.due:
            self.on_lingered()

    def close(self) -> None:
        if self._linger_timer is not None:
            self._linger_timer.cancel()
