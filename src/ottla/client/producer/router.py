"""The work that a producer does for every record: checking it, choosing its partition and appending it to a batch.

Nothing here waits. `Producer` takes over when a record needs metadata or buffer space.

If a topic is recreated with fewer partitions, the records for the missing partitions fail at once. Java's producer
retries them until the delivery timeout.
"""

import asyncio
import operator
import random
import time
from collections.abc import Callable
from typing import Any, Final, final

from mypy_extensions import mypyc_attr

from ottla.client.arguments.forms import as_headers
from ottla.client.arguments.validation import conform
from ottla.client.network.metadata import TopicInfo
from ottla.client.partitioner import DEFAULT_PLACEMENT, KEY_PLACEMENTS
from ottla.client.producer.accumulator import Accumulator
from ottla.client.producer.batching import PartitionQueue, ProducerBatch
from ottla.client.producer.delivery import Delivery
from ottla.client.producer.own_records import OwnRecords
from ottla.client.producer.serializing import RecordSerializers
from ottla.client.producer.turns import NOT_READ, NS_PER_MS, Turns
from ottla.client.runtime.loop_guard import LoopGuard
from ottla.common.inputs.times import ExactTime, is_in_another_unit
from ottla.common.records.hashing import partition_for_key
from ottla.common.records.record import Headers
from ottla.common.records.sticky import StickyChoice
from ottla.errors import UnknownTopicOrPartition
from ottla.model import TopicPartition

LAST_TIMESTAMP_MS: Final = 2**63 - 1
IDLE_SECONDS: Final = 300.0
"""How long an unused topic stays in metadata requests (Kafka's metadata.max.idle.ms)."""

_time_ns: Final = time.time_ns
"""Bound early, because compiled code would look it up for each record."""


@final
@mypyc_attr(free_list_len=1)  # most are dropped before the next one is made
class OutgoingRecord:
    """A checked and serialized record on its way to a batch."""

    __slots__ = (
        "_batch",
        "_index",
        "headers",
        "is_withdrawn",
        "key",
        "owner",
        "partition",
        "timestamp_ms",
        "topic",
        "transaction",
        "value",
        "waiting_since",
        "wall_ns",
    )

    def __init__(
        self,
        topic: str,
        key: bytes | None,
        value: bytes | None,
        partition: int | None,
        headers: Headers,
        timestamp_ms: int,
    ) -> None:
        self.topic = topic
        self.key = key
        self.value = value
        self.partition = partition
        self.headers = headers
        self.timestamp_ms = timestamp_ms
        self.transaction = 0
        """The number of the transaction in which it was sent."""
        self.wall_ns = NOT_READ
        """The reading of the wall clock from which the timestamp comes, for `Turns`."""
        self.owner: OwnRecords | None = None
        """The `send_many` that has read it, if any."""
        self.waiting_since = 0.0
        """The loop time at which it joined a backlog of the blocking producer."""
        self.is_withdrawn = False
        """Set when a blocking `send` ends. After Ctrl-C, the thread's next record may reach a batch before the loop has
        cancelled the call, and this record must not follow it."""
        self._batch: ProducerBatch | None = None
        self._index = 0

    def set_place(self, batch: ProducerBatch, index: int) -> None:
        """Note where a record from the `Inbox` has gone, and free its content."""
        self._index = index
        self._batch = batch  # last, because other threads read both
        self.key = self.value = None

    @property
    def delivery(self) -> Delivery | None:
        """A `Delivery`, after `set_place`. It is made on demand, since most applications never ask for it."""
        batch = self._batch
        return None if batch is None else Delivery(batch, self._index, self.timestamp_ms)


def _checked_timestamp(given: Any) -> int:
    """Refuse a timestamp in another unit. A record stamped in seconds is from 1970, so retention would delete it."""
    timestamp_ms: int = operator.index(given)
    if not 0 <= timestamp_ms <= LAST_TIMESTAMP_MS:
        raise ValueError(f"timestamp_ms is {timestamp_ms}; expected 0 to {LAST_TIMESTAMP_MS}")
    if is_in_another_unit(timestamp_ms) and not isinstance(given, ExactTime):
        unit = "seconds" if timestamp_ms < 10**10 else "a smaller unit"
        raise ValueError(
            f"timestamp_ms is {timestamp_ms}, which looks like {unit}; expected milliseconds since 1970. "
            "If you mean this time, as when you copy a record, pass it as ottla.times.ExactTime"
        )
    return timestamp_ms


class TopicQueues:
    """The partition queues of one topic."""

    __slots__ = ("count", "idle_since", "info", "queues", "sticky")

    def __init__(self, info: TopicInfo, sticky: StickyChoice) -> None:
        self.info = info
        self.queues: list[PartitionQueue] = []
        """Only the first `count` queues accept records. The list is never shortened, because the queue of a partition
        that a recreated topic lacks may still hold batches."""
        self.count = 0
        self.sticky = sticky
        self.idle_since: float | None = None
        self.update(info)

    def update(self, info: TopicInfo) -> None:
        """Apply newer metadata, adding queues for new partitions."""
        self.info = info
        self.count = len(info.partitions)
        self.queues += [PartitionQueue(TopicPartition(info.name, at)) for at in range(len(self.queues), self.count)]
        for queue in self.queues[: self.count]:
            queue.topic_id = info.topic_id
        if self.sticky.partition >= self.count:
            self.draw()

    def draw(self) -> int:
        """Pick a new partition for keyless records, preferring partitions with a leader."""
        partitions = [row.partition for row in self.info.partitions if row.leader >= 0]
        if not partitions:
            partitions = list(range(self.count))
        return self.sticky.draw(partitions, [self.queues[partition].length for partition in partitions])


class RecordRouter:
    """Puts the records of one producer into batches.

    `metadata` is the cluster's cache of topics. `wall_ms` replaces the system's clock as the source of timestamps.
    `add_trace` extends a record's headers with the caller's span.
    """

    def __init__(
        self,
        metadata: dict[str, TopicInfo],
        loop_guard: LoopGuard,
        accumulator: Accumulator,
        *,
        stick_bytes: int,
        wall_ms: Callable[[], int] | None,
        serializers: RecordSerializers,
        partitioner: Callable[[str, bytes | None, bytes | None, int], Any] | None,
        placement: str = DEFAULT_PLACEMENT,
        add_trace: Callable[[Headers], Headers] | None = None,
    ) -> None:
        self._metadata = metadata
        self._loop_guard = loop_guard
        self._accumulator = accumulator
        self._stick_bytes = stick_bytes
        self._wall_ms = wall_ms
        self.serializers = serializers
        self.turns = Turns(loop_guard, accumulator)
        self._partitioner = partitioner
        self._place_key = None if placement == DEFAULT_PLACEMENT else KEY_PLACEMENTS[placement]
        """None for the default, which compiled code calls directly."""
        self._add_trace = add_trace
        self._topics: dict[str, TopicQueues] = {}

    def send(
        self, topic: Any, value: Any, key: Any, partition: Any, headers: Any, timestamp_ms: Any
    ) -> Delivery | OutgoingRecord | None:
        """`record` and `place_now` in one call, which is cheaper.

        Returns the record if it has to wait, and None if a serializer must be prepared first.
        """
        self._loop_guard.check()
        serializers = self.serializers
        if not serializers.are_plain and not serializers.is_ready(topic, key, value):
            return None
        record = self.record(topic, value, key, partition, headers, timestamp_ms)
        delivery = self.place_now(record)
        return record if delivery is None else delivery

    def record(
        self, topic: Any, value: Any, key: Any, partition: Any, headers: Any, timestamp_ms: Any
    ) -> OutgoingRecord:
        """Check and serialize the arguments of `Producer.send`, on any thread. The serializers must be prepared."""
        name: str = topic if isinstance(topic, str) else conform("topic", topic, str)
        key_bytes = self.serializers.key.apply(name, key)
        value_bytes = self.serializers.value.apply(name, value)
        record = self.serialized_record(name, value_bytes, key_bytes, partition, headers, timestamp_ms)
        record.headers = self.traced(record.headers)
        return record

    def traced(self, headers: Headers) -> Headers:
        """Return the headers to store. Call this in the application's thread or task, whose span they then name."""
        return headers if self._add_trace is None else self._add_trace(headers)

    def serialized_record(
        self, topic: str, value: bytes | None, key: bytes | None, partition: Any, headers: Any, timestamp_ms: Any
    ) -> OutgoingRecord:
        """Like `record`, for a key and a value that the serializers must not see. It adds no trace."""
        number = None if partition is None else operator.index(partition)
        pairs = as_headers(headers) if headers else ()
        if timestamp_ms is not None:
            return OutgoingRecord(topic, key, value, number, pairs, _checked_timestamp(timestamp_ms))
        wall_ns = _time_ns() if self._wall_ms is None else self._wall_ms() * NS_PER_MS
        record = OutgoingRecord(topic, key, value, number, pairs, wall_ns // NS_PER_MS)
        record.wall_ns = wall_ns
        return record

    def queues_of(self, topic: str) -> TopicQueues | None:
        """Return a topic's queues, or None if its metadata is not cached."""
        info = self._metadata.get(topic)
        queues = self._topics.get(topic)
        if queues is not None and queues.info is info:
            return queues
        if info is None or not info.partitions:
            return None
        if queues is None:
            queues = self._topics[topic] = TopicQueues(info, StickyChoice(self._stick_bytes, random.random))
        else:
            queues.update(info)
        return queues

    def is_routable(self, record: OutgoingRecord) -> bool:
        """Return whether the record's topic and partition are in the cached metadata."""
        queues, partition = self.queues_of(record.topic), record.partition
        return queues is not None and (partition is None or 0 <= partition < queues.count)

    def check_partition(self, record: OutgoingRecord) -> None:
        """Raise `UnknownTopicOrPartition` if the cached metadata has the record's topic, but not its partition."""
        queues = self.queues_of(record.topic)
        if queues is not None and not self.is_routable(record):
            raise UnknownTopicOrPartition(
                f"topic {record.topic!r} has {queues.count} partitions; partition {record.partition} does not exist"
            )

    def place_now(self, record: OutgoingRecord) -> Delivery | None:
        """Like `place`, but also return None if the event loop needs a turn first."""
        batch = None if self.turns.is_due(record.wall_ns) else self.append(record)
        return None if batch is None else Delivery(batch, batch.count - 1, record.timestamp_ms)

    def place(self, record: OutgoingRecord) -> Delivery | None:
        """Append a record to its batch. Returns None if it is not routable or the buffer is full."""
        self.close_old_batches()
        batch = self.append(record)
        return None if batch is None else Delivery(batch, batch.count - 1, record.timestamp_ms)

    def close_old_batches(self) -> None:
        self._accumulator.close_old_batches(self._loop_guard.now())

    def append(self, record: OutgoingRecord) -> ProducerBatch | None:
        """Like `place`, but return the batch that now ends with the record. The caller closes the old batches first."""
        if record.is_withdrawn:
            raise asyncio.CancelledError
        queues = self.queues_of(record.topic)
        return None if queues is None else self.append_to(queues, record)

    def append_to(self, queues: TopicQueues, record: OutgoingRecord) -> ProducerBatch | None:
        """Like `append`, for a caller that has got the topic's queues since the event loop last ran."""
        queues.idle_since = None
        partition, key, value = record.partition, record.key, record.value
        if partition is None:
            if self._partitioner is not None:
                partition = operator.index(self._partitioner(record.topic, key, value, queues.count))
                record.partition = partition
            elif self._place_key is not None:
                partition = self._place_key(key, queues.count)
            elif key is not None:
                partition = partition_for_key(key, queues.count)
            if partition is None:
                return self._place_anywhere(queues, record)
        if not 0 <= partition < queues.count:
            return None
        queue = queues.queues[partition]
        return self._accumulator.append(queue, record.timestamp_ms, key, value, record.headers, record)

    def _place_anywhere(self, queues: TopicQueues, record: OutgoingRecord) -> ProducerBatch | None:
        sticky, key, value = queues.sticky, record.key, record.value
        queue = queues.queues[sticky.partition if sticky.partition >= 0 else queues.draw()]
        batch = self._accumulator.append(queue, record.timestamp_ms, key, value, record.headers, record)
        size_bytes = (0 if key is None else len(key)) + (0 if value is None else len(value))
        if batch is not None and sticky.count(size_bytes, batch_is_full=len(queue.waiting) > 0):
            queues.draw()
        return batch

    def idle_topics(self, now: float) -> list[str]:
        """Return the topics that have had no batch for `IDLE_SECONDS`.

        The time counts from the first call that found a topic idle, so that sending a record need not read the clock.
        """
        busy = {batch.queue.partition.topic for batch in self._accumulator.unsettled}
        idle = []
        for topic, queues in self._topics.items():
            if topic in busy:
                queues.idle_since = None
            elif queues.idle_since is None:
                queues.idle_since = now
            elif now - queues.idle_since >= IDLE_SECONDS and topic in self._metadata:
                idle.append(topic)
        return idle
