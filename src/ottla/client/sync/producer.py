"""The blocking producer."""

from __future__ import annotations

import asyncio
import operator
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, TypeVar

from ottla.client.arguments import HeadersLike, as_headers
from ottla.client.cluster import ClusterSettings
from ottla.client.loop_thread import LoopThread, shared_loop
from ottla.client.partitioner import Partitioner
from ottla.client.producer import producer as async_producer
from ottla.client.producer.batch import Delivery, RecordMetadata, Written, discard_acknowledged
from ottla.client.producer.producer import ProducerSettings
from ottla.client.producer.serializing import Serialized
from ottla.client.serializers import PreparedSerializer, Serializer, as_bytes, checked
from ottla.client.sync.base import Client, blocking, opened, within
from ottla.client.validation import checked_arguments, conform, hot_path, wrong_type
from ottla.clock import Clock
from ottla.errors import KafkaError
from ottla.model import TopicPartition

FEED_BYTES: Final = 1 << 20
"""How far `send_many` reads ahead of the producer's buffer."""
FEED_RECORD_BYTES: Final = 64

T = TypeVar("T")


class _Feed:
    """Streams the values of one `send_many` call to the loop without a thread switch per record."""

    def __init__(self, loop: LoopThread, producer: async_producer.Producer, topic: str) -> None:
        self._loop = loop
        self._producer = producer
        self._topic = topic
        self._values: deque[tuple[bytes | None, int | None]] = deque()
        self._deliveries: deque[Delivery] = deque()
        self._lock = asyncio.Lock()
        self._partition_count = 0
        self._is_scheduled = False
        self._error: Exception | None = None

    def extend(self, values: Iterable[Any], serializer: Serializer, partitioner: Partitioner | None) -> int:
        """Queue values from the application's thread and return their number, or raise the error of an earlier one."""
        count = size_bytes = 0
        for value in values:
            if self._error is not None:
                raise self._error
            data = value if serializer is as_bytes and type(value) is bytes else _serialize(serializer, value)
            self._values.append((data, None if partitioner is None else self._partition(partitioner, data)))
            count += 1
            size_bytes += FEED_RECORD_BYTES + len(data or b"")
            if size_bytes >= FEED_BYTES:
                size_bytes = 0
                self._loop.run(self._drain())
            elif not self._is_scheduled:
                self._is_scheduled = True
                self._loop.submit(self._drain())
        return count

    def _partition(self, partitioner: Partitioner, value: bytes | None) -> int:
        if not self._partition_count:
            self._loop.run(self._count_partitions())
        return _choose(partitioner, self._topic, None, value, self._partition_count)

    async def _count_partitions(self) -> None:
        self._partition_count = await async_producer.partition_count(self._producer, self._topic)

    async def _drain(self) -> None:
        async with self._lock:
            self._is_scheduled = False
            try:
                while self._values and self._error is None:
                    value, partition = self._values.popleft()
                    self._deliveries.append(await self._producer.send(self._topic, value, partition=partition))
                if self._partition_count:
                    await self._count_partitions()  # the topic may grow during a long call
                while self._deliveries and self._deliveries[0].is_done:
                    await self._deliveries.popleft()
                    discard_acknowledged(self._deliveries)
            except Exception as error:
                self._error = self._error or error

    async def finish(self) -> None:
        """Wait for this call's records. `flush` would also raise the errors of other threads' records."""
        await self._drain()
        self._producer.send_buffered()
        while self._deliveries:
            try:
                await self._deliveries.popleft()
                discard_acknowledged(self._deliveries)
            except KafkaError as error:
                self._error = self._error or error
                error.__traceback__ = None  # shared by the batch's records; it would grow with each
        if self._error is not None:
            raise self._error


@checked_arguments
class Producer(Client[async_producer.Producer]):
    """A blocking `ottla.client.Producer`, which documents the arguments. It connects on creation.

    Raises:
        ValueError: An address or setting is invalid.
        ClusterUnreachable: No bootstrap address responds.
    """

    def __init__(
        self,
        bootstrap: str | Iterable[str],
        *,
        settings: ProducerSettings | None = None,
        key_serializer: Serializer | PreparedSerializer | None = None,
        value_serializer: Serializer | PreparedSerializer | None = None,
        partitioner: Partitioner | None = None,
        cluster: ClusterSettings | None = None,
        clock: Clock | None = None,
    ) -> None:
        self._loop = shared_loop()
        self._partitioner = partitioner
        self._serializers = {
            is_key: None if isinstance(given, PreparedSerializer) else checked(given)
            for is_key, given in ((True, key_serializer), (False, value_serializer))
        }
        self._target = self._loop.run(
            opened(
                async_producer.Producer,
                bootstrap,
                settings=settings,
                key_serializer=_unless_serialized(key_serializer),
                value_serializer=_unless_serialized(value_serializer),
                partitioner=partitioner,
                cluster=cluster,
                clock=clock,
            )
        )

    start = blocking(async_producer.Producer.start)
    flush = blocking(async_producer.Producer.flush)
    send_buffered = blocking(async_producer.Producer.send_buffered)
    partitions_of = blocking(async_producer.Producer.partitions_of)
    begin_transaction = blocking(async_producer.Producer.begin_transaction)
    send_offsets_to_transaction = blocking(async_producer.Producer.send_offsets_to_transaction)
    commit_transaction = blocking(async_producer.Producer.commit_transaction)
    abort_transaction = blocking(async_producer.Producer.abort_transaction)

    @property
    def delivered_count(self) -> int:
        """See `ottla.client.Producer.delivered_count`."""
        return self._target.delivered_count

    @property
    def failed_count(self) -> int:
        """See `ottla.client.Producer.failed_count`."""
        return self._target.failed_count

    @property
    def written(self) -> Mapping[TopicPartition, Written]:
        """See `ottla.client.Producer.written`."""
        return self._on_loop(lambda: dict(self._target.written))

    @hot_path
    def send(
        self,
        topic: str,
        value: Any,
        *,
        key: Any = None,
        partition: int | None = None,
        headers: HeadersLike = (),
        timestamp_ms: int | None = None,
    ) -> RecordMetadata:
        """Send a record and wait for its acknowledgement. See `ottla.client.Producer.send_and_wait`."""
        key = None if key is None else _serialize(self._serializer(topic, is_key=True), key)
        value = None if value is None else _serialize(self._serializer(topic, is_key=False), value)
        headers = as_headers(headers) if headers else ()
        if partition is None and self._partitioner is not None:
            count = self._loop.run(async_producer.partition_count(self._target, topic))
            partition = _choose(self._partitioner, topic, key, value, count)
        return self._loop.run(
            self._target.send_and_wait(
                topic, value, key=key, partition=partition, headers=headers, timestamp_ms=timestamp_ms
            )
        )

    send_and_wait = send
    """The same as `send`."""

    @hot_path
    def send_many(self, topic: str, values: Iterable[Any]) -> int:
        """Send keyless records and wait for all acknowledgements.

        Args:
            topic: The topic name.
            values: The values, read lazily. If iterating or serializing raises, earlier values are still delivered.

        Returns:
            The number of records.

        Raises:
            KafkaError: A record failed.
            TypeError: `values` is a single string, bytes object or dict.
        """
        if isinstance(values, str | bytes | bytearray | Mapping):
            raise wrong_type("values", values, "a list of values; use `send` for a single one")
        feed = _Feed(self._loop, self._target, conform("topic", topic, str))
        try:
            count = feed.extend(values, self._serializer(topic, is_key=False), self._partitioner)
        except Exception:
            self._loop.run(feed.finish())
            raise
        self._loop.run(feed.finish())
        return count

    def _serializer(self, topic: str, *, is_key: bool) -> Serializer:
        if (plain := self._serializers[is_key]) is not None:
            return plain
        serializers = async_producer.topic_serializers(self._target)
        assert serializers is not None
        return serializers.prepared(topic, is_key) or self._loop.run(serializers.prepare(topic, is_key))

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Run a `with` block as a transaction. See `ottla.client.Producer.transaction`."""
        yield from within(self._loop, self._target.transaction())

    def call(self, work: Callable[[async_producer.Producer], Coroutine[Any, Any, T]]) -> T:
        """Run `work` with the asyncio producer and return its result."""
        return self._loop.run(work(self._target))

    def close(self) -> None:
        """Blocking form of `ottla.client.Producer.close`."""
        if self._loop.is_alive:
            self._loop.run(self._target.close())

    def abandon(self) -> None:
        """Blocking form of `ottla.client.Producer.abandon`."""
        if self._loop.is_alive:
            self._loop.run(self._target.abandon())


def _choose(partitioner: Partitioner, topic: str, key: bytes | None, value: bytes | None, count: int) -> int:
    key, value = key and bytes(key), value and bytes(value)  # without the `Serialized` marker
    return operator.index(partitioner(topic, key, value, count))


def _serialize(serializer: Serializer, value: object) -> bytes | None:
    data = None if value is None else serializer(value)
    return data if data is None or serializer is as_bytes else Serialized(data)


def _unless_serialized(serializer: Serializer | PreparedSerializer | None) -> Serializer | PreparedSerializer | None:
    """Values sent through `Producer.call` still need the serializer."""
    if serializer is None or isinstance(serializer, PreparedSerializer):
        return serializer
    return lambda value: bytes(value) if isinstance(value, Serialized) else serializer(value)
