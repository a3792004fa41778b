"""Producer batches and their per-partition queues."""

import asyncio
from collections import deque
from collections.abc import Mapping, Sequence
from struct import Struct
from typing import Final

from ottla.common.records.batch import ATTRIBUTES_AT, CRC_AT, HEADER_BYTES, PRODUCER_ID_AT, RecordBatch
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.compression import Codec
from ottla.common.records.crc32c import crc32c
from ottla.common.records.record import Headers, Record, add_sequence
from ottla.errors import KafkaError
from ottla.model import NO_OFFSET, NO_SEQUENCE, NO_TIMESTAMP_MS, TopicPartition

RECORD_OVERHEAD_BYTES: Final = 21
"""Kafka's upper bound on a record's size, excluding key, value and headers."""

HEADER_OVERHEAD_BYTES: Final = 10
"""The upper bound on a header's size, excluding key and value."""

_PRODUCER: Final = Struct(">qhi")
_CRC: Final = Struct(">I")


class Span:
    """Consecutive records of a batch that one call has appended, from index `start` to before `end`."""

    __slots__ = ("end", "owner", "start")

    def __init__(self, owner: object, start: int, end: int) -> None:
        self.owner = owner
        self.start = start
        self.end = end


class ProducerBatch:
    """A batch from its first record until it completes or is split into `parts`.

    `done` yields the base offset, or -1 after a split. `rank` orders a partition's batches by their first send. It is a
    tuple, so that the halves of a split batch can extend it and keep the place of the whole.
    """

    __slots__ = (
        "attempts",
        "awaited",
        "base_sequence",
        "builder",
        "count",
        "data",
        "deadline",
        "done",
        "is_in_doubt",
        "last_span",
        "log_append_time_ms",
        "parts",
        "queue",
        "rank",
        "record_errors",
        "reserved_bytes",
        "size_bytes",
        "waiters",
        "watched",
    )

    def __init__(
        self,
        queue: PartitionQueue,
        builder: BatchBuilder,
        reserved_bytes: int,
        deadline: float,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self.queue = queue
        self.builder = builder
        self.reserved_bytes = reserved_bytes
        self.deadline = deadline
        self.done: asyncio.Future[int] = loop.create_future()
        self.size_bytes = HEADER_BYTES
        self.count = 0
        self.attempts = 0
        self.is_in_doubt = False
        """Whether a failed attempt may have written the batch under its current sequence number."""
        self.base_sequence = NO_SEQUENCE
        self.log_append_time_ms = NO_TIMESTAMP_MS
        self.awaited: set[int] = set()
        """Indexes of the records whose `Delivery` is or was awaited."""
        self.watched: set[int] = set()
        """Indexes of the records whose result the application learns from a callback or `Delivery.result`."""
        self.waiters: dict[asyncio.Future[None], None] = {}
        """One future for each task that awaits a record, in order. Cancelling the task must not cancel `done`."""
        self.last_span: Span | None = None
        """The latest records from a `send_many`. That call extends the span if it also appends the next record."""
        self.data: bytes | None = None
        self.rank: tuple[int, ...] = ()
        self.parts: tuple[ProducerBatch, ...] = ()
        self.record_errors: Mapping[int, KafkaError] | None = None

    @property
    def error(self) -> KafkaError | None:
        """The cause of a completed batch's failure, or None if it succeeded."""
        error = next(iter(self.record_errors.values())) if self.record_errors else self.done.exception()
        assert error is None or isinstance(error, KafkaError)
        return error

    @property
    def unreported_error(self) -> KafkaError | None:
        """The error that `flush` must raise: like `error`, but None if the application has awaited every record."""
        return self.error if len(self.awaited) < self.count else None

    @property
    def unnoticed_count(self) -> int:
        """The number of records whose failure must be logged, because the application would not learn of it."""
        return self.count - len(self.awaited | self.watched)

    def wake_waiters(self) -> None:
        """Call this when `done` has its result."""
        for waiter in self.waiters:
            if not waiter.done():
                waiter.set_result(None)
        self.waiters.clear()

    def release_records(self) -> None:
        """Free the records of a completed batch."""
        self.builder, self.data, self.last_span = BatchBuilder(), None, None

    def seal(self, producer_id: int, producer_epoch: int, base_sequence: int) -> bytes:
        """Return the encoded batch with this producer id, epoch and sequence."""
        self.base_sequence = base_sequence
        if self.data is None:
            builder = self.builder
            builder.producer_id, builder.producer_epoch, builder.base_sequence = (
                producer_id,
                producer_epoch,
                base_sequence,
            )
            self.data = builder.build()
        else:
            self.data = restamped(self.data, producer_id, producer_epoch, base_sequence)
        return self.data

    def split(self, codec: Codec, level: int | None) -> tuple[ProducerBatch, ProducerBatch]:
        """Split a sealed batch of two or more records into halves that inherit its sequences and memory."""
        assert self.data is not None
        whole = RecordBatch(self.data)
        records = whole.decode()
        half_bytes = sum(max_record_bytes(record.key, record.value, record.headers) for record in records) // 2
        cut, size_bytes = 0, 0
        while cut < len(records) - 1 and (cut == 0 or size_bytes < half_bytes):
            record = records[cut]
            size_bytes += max_record_bytes(record.key, record.value, record.headers)
            cut += 1
        first = self._part(records[:cut], self.reserved_bytes // 2, codec, level)
        second = self._part(records[cut:], self.reserved_bytes - first.reserved_bytes, codec, level)
        first.rank, second.rank = (*self.rank, 0), (*self.rank, 1)
        if self.base_sequence != NO_SEQUENCE:
            first.seal(whole.producer_id, whole.producer_epoch, self.base_sequence)
            second.seal(whole.producer_id, whole.producer_epoch, add_sequence(self.base_sequence, cut))
        self.parts = (first, second)
        self.done.set_result(NO_OFFSET)
        self.wake_waiters()
        return first, second

    def _part(self, records: Sequence[Record], reserved_bytes: int, codec: Codec, level: int | None) -> ProducerBatch:
        builder = BatchBuilder(codec=codec, level=level, is_transactional=self.builder.is_transactional)
        part = ProducerBatch(self.queue, builder, reserved_bytes, self.deadline, self.done.get_loop())
        for record in records:
            builder.append(record.timestamp, record.key, record.value, record.headers)
            part.size_bytes += max_record_bytes(record.key, record.value, record.headers)
        part.count = len(records)
        return part


def restamped(data: bytes, producer_id: int, producer_epoch: int, base_sequence: int) -> bytes:
    """Return a copy of a batch with another producer id, epoch and sequence."""
    copy = bytearray(data)
    _PRODUCER.pack_into(copy, PRODUCER_ID_AT, producer_id, producer_epoch, base_sequence)
    _CRC.pack_into(copy, CRC_AT, crc32c(memoryview(copy)[ATTRIBUTES_AT:]))
    return bytes(copy)


class PartitionQueue:
    """The batches of one partition: `open` accepts records, `waiting` are full, `in_flight` were sent.

    After a failure, sending stops until all in-flight batches return (`is_draining`). Failed batches are then resent in
    their original order, so sequences have no gap.
    """

    __slots__ = (
        "failed",
        "in_flight",
        "is_draining",
        "is_due",
        "last_error",
        "open",
        "partition",
        "retry_at",
        "sent_count",
        "topic_id",
        "waiting",
    )

    def __init__(self, partition: TopicPartition) -> None:
        self.partition = partition
        self.open: ProducerBatch | None = None
        self.waiting: deque[ProducerBatch] = deque()
        self.in_flight: list[ProducerBatch] = []
        self.failed: list[ProducerBatch] = []
        self.is_due = False
        """The open batch has lingered long enough, or is being flushed."""
        self.is_draining = False
        self.topic_id: bytes = b""
        """The id that the topic had when the router last found this partition in it."""
        self.retry_at = 0.0
        self.last_error: KafkaError | None = None
        """The error of the latest attempt, or None if that attempt succeeded."""
        self.sent_count = 0

    @property
    def length(self) -> int:
        """The number of batches that wait to be sent, including the open one."""
        return len(self.waiting) + (self.open is not None)

    @property
    def has_due(self) -> bool:
        return bool(self.waiting) or (self.is_due and self.open is not None)

    def take_due(self) -> ProducerBatch | None:
        """Take the next batch that is due, None when there is none."""
        if self.waiting:
            return self.waiting.popleft()
        if self.is_due and self.open is not None:
            batch, self.open = self.open, None
            self.is_due = False
            return batch
        return None

    @property
    def next_size_bytes(self) -> int:
        """The current size of the next batch, or 0."""
        batch = self.waiting[0] if self.waiting else self.open
        return 0 if batch is None else batch.size_bytes

    def mark_sent(self, batch: ProducerBatch) -> None:
        """Put a batch in flight. Its first send fixes its place in the order of retries."""
        if not batch.rank:
            batch.rank = (self.sent_count,)
            self.sent_count += 1
        self.in_flight.append(batch)

    def acknowledge(self, batch: ProducerBatch) -> None:
        """Remove a batch in flight that was written."""
        self.in_flight.remove(batch)
        self.last_error = None

    def take_back(self, batch: ProducerBatch) -> None:
        """Remove a batch in flight that has failed, and stop sending until `requeue_failed`."""
        self.in_flight.remove(batch)
        self.is_draining = True

    def has_sent_before(self, batch: ProducerBatch) -> bool:
        """Return whether an earlier batch is still incomplete."""
        return any(other.rank < batch.rank for other in (*self.in_flight, *self.failed))

    def requeue_failed(self) -> None:
        """Move failed batches to the front of the queue, in their original order, and resume sending."""
        self.is_draining = False
        self.waiting.extendleft(sorted(self.failed, key=lambda batch: batch.rank, reverse=True))
        self.failed.clear()

    def remove(self, batch: ProducerBatch) -> None:
        """Remove a batch that is not in flight."""
        if self.open is batch:
            self.open = None
            self.is_due = False
        elif batch in self.waiting:
            self.waiting.remove(batch)
        elif batch in self.failed:
            self.failed.remove(batch)

    def close_open(self) -> None:
        """Move the open batch to the waiting queue."""
        if self.open is not None:
            self.waiting.append(self.open)
            self.open = None
            self.is_due = False


def max_record_bytes(key: bytes | None, value: bytes | None, headers: Headers) -> int:
    """Return an upper bound on a record's uncompressed size."""
    size_bytes = RECORD_OVERHEAD_BYTES
    if key is not None:
        size_bytes += len(key)
    if value is not None:
        size_bytes += len(value)
    for name, content in headers:
        size_bytes += HEADER_OVERHEAD_BYTES + len(name.encode()) + (len(content) if content is not None else 0)
    return size_bytes
