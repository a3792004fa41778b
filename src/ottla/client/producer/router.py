"""The work that a producer does for every record: checking it, choosing its partition and appending it to a batch.

Nothing here waits. `Producer` takes over when a record needs metadata or buffer space.

If a topic is recreated with fewer partitions, the records for the missing partitions fail at once. Java's producer
retries them until the delivery timeout.
"""

import operator
import random
from collections.abc import Callable
from typing import Any, Final

from ottla.client.arguments.forms import as_headers
from ottla.client.arguments.validation import conform
from ottla.client.network.metadata import TopicInfo
from ottla.client.partitioner import DEFAULT_PLACEMENT, KEY_PLACEMENTS, StickyChoice
from ottla.client.producer.accumulator import Accumulator
from ottla.client.producer.batching import PartitionQueue, ProducerBatch
from ottla.client.producer.delivery import Delivery
from ottla.client.runtime.loop_guard import LoopGuard
from ottla.client.serializers import as_bytes
from ottla.common.inputs.times import ExactTime, is_in_another_unit
from ottla.common.records.hashing import partition_for_key
from ottla.common.records.record import Headers
from ottla.errors import KafkaError, UnknownTopicOrPartition
from ottla.model import TopicPartition

LAST_TIMESTAMP_MS: Final = 2**63 - 1
IDLE_SECONDS: Final = 300.0
"""How long an unused topic stays in metadata requests (Kafka's metadata.max.idle.ms)."""

_new: Final[Any] = object.__new__
_DELIVERY: Final[Any] = Delivery


class OutgoingRecord:
    """A checked and serialized record on its way to a batch."""

    __slots__ = ("_batch", "_index", "headers", "key", "partition", "timestamp_ms", "topic", "transaction", "value")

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
        return None if batch is None else _delivery(batch, self._index, self.timestamp_ms)


def _delivery(batch: ProducerBatch, index: int, timestamp_ms: int) -> Delivery:
    delivery: Delivery = _new(_DELIVERY)  # compiled code sets the slots faster than `__init__` does
    delivery._batch, delivery._index, delivery._timestamp_ms = batch, index, timestamp_ms
    return delivery


def _serialized(data: Any, serializer: Callable[[Any], object] | None) -> bytes | None:
    """This is `serializers.checked`, without its two calls of uncompiled code for bytes and text."""
    if data is not None and serializer is not None:
        data = serializer(data)
    if data is None or isinstance(data, bytes):
        return data
    return data.encode() if isinstance(data, str) else as_bytes(data)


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
    """Puts the records of one producer into batches. `metadata` is the cluster's cache of topics."""

    def __init__(
        self,
        metadata: dict[str, TopicInfo],
        loop_guard: LoopGuard,
        accumulator: Accumulator,
        *,
        stick_bytes: int,
        wall_ms: Callable[[], int],
        key_serializer: Callable[[Any], object] | None,
        value_serializer: Callable[[Any], object] | None,
        partitioner: Callable[[str, bytes | None, bytes | None, int], Any] | None,
        placement: str = DEFAULT_PLACEMENT,
    ) -> None:
        self._metadata = metadata
        self._loop_guard = loop_guard
        self._accumulator = accumulator
        self._stick_bytes = stick_bytes
        self._wall_ms = wall_ms
        self._key_serializer = key_serializer
        self._value_serializer = value_serializer
        self._partitioner = partitioner
        self._place_key = None if placement == DEFAULT_PLACEMENT else KEY_PLACEMENTS[placement]
        """None for the default, which compiled code calls directly."""
        self._topics: dict[str, TopicQueues] = {}
        self._sent_ms = -1

    def send(
        self, topic: Any, value: Any, key: Any, partition: Any, headers: Any, timestamp_ms: Any
    ) -> Delivery | OutgoingRecord:
        """`record` and `place` in one call, which is cheaper. Returns the record if it has to wait."""
        self._loop_guard.check()
        record = self.record(topic, value, key, partition, headers, timestamp_ms)
        if timestamp_ms is not None or record.timestamp_ms != self._sent_ms:  # otherwise no time has passed
            self._sent_ms = record.timestamp_ms if timestamp_ms is None else -1
            self._accumulator.close_old_batches()
        batch = self.append(record)
        return record if batch is None else _delivery(batch, batch.count - 1, record.timestamp_ms)

    def record(
        self, topic: Any, value: Any, key: Any, partition: Any, headers: Any, timestamp_ms: Any
    ) -> OutgoingRecord:
        """Check and serialize the arguments of `Producer.send`, on any thread."""
        value, key = _serialized(value, self._value_serializer), _serialized(key, self._key_serializer)
        return self.serialized_record(topic, value, key, partition, headers, timestamp_ms)

    def serialized_record(
        self, topic: Any, value: bytes | None, key: bytes | None, partition: Any, headers: Any, timestamp_ms: Any
    ) -> OutgoingRecord:
        """Like `record`, for a caller that has run the serializers."""
        name: str = topic if isinstance(topic, str) else conform("topic", topic, str)
        return OutgoingRecord(
            name,
            key,
            value,
            None if partition is None else operator.index(partition),
            as_headers(headers) if headers else (),
            self._wall_ms() if timestamp_ms is None else _checked_timestamp(timestamp_ms),
        )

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

    def place(self, record: OutgoingRecord) -> Delivery | None:
        """Append a record to its batch. Returns None if it is not routable or the buffer is full."""
        self._accumulator.close_old_batches()
        batch = self.append(record)
        return None if batch is None else _delivery(batch, batch.count - 1, record.timestamp_ms)

    def append(self, record: OutgoingRecord) -> ProducerBatch | None:
        """Like `place`, but return the batch that now ends with the record. The caller closes the old batches first."""
        queues = self.queues_of(record.topic)
        if queues is None:
            return None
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
        return self._accumulator.append(queues.queues[partition], record.timestamp_ms, key, value, record.headers)

    def append_many(
        self,
        topic: str,
        keys: list[bytes | None],
        values: list[bytes | None],
        headers: list[Headers],
        partitions: list[int | None],
        start: int,
    ) -> int:
        """Append serialized records from index `start` on. Return the index of the first that has to wait or fails."""
        record = OutgoingRecord(topic, None, None, None, (), self._wall_ms())
        for index in range(start, len(values)):
            record.key = keys[index]
            record.value = values[index]
            record.headers = headers[index]
            record.partition = partitions[index]
            try:
                if self.append(record) is None:
                    return index
            except KafkaError:
                return index  # the caller sends that record on its own, and gets the error then
        return len(values)

    def _place_anywhere(self, queues: TopicQueues, record: OutgoingRecord) -> ProducerBatch | None:
        sticky, key, value = queues.sticky, record.key, record.value
        queue = queues.queues[sticky.partition if sticky.partition >= 0 else queues.draw()]
        batch = self._accumulator.append(queue, record.timestamp_ms, key, value, record.headers)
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
