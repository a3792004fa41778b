"""The blocking producer."""

import asyncio
import operator
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from types import TracebackType
from typing import Any, Final, Generic

from ottla.client.arguments.forms import HeadersLike, as_headers, poll_timeout_ms
from ottla.client.arguments.validation import check_callback, checked_arguments, conform, hot_path, wrong_type
from ottla.client.errors import ClientClosed
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.network.time_limits import CLEANUP_SECONDS
from ottla.client.partitioner import Partitioner
from ottla.client.producer import producer as async_producer
from ottla.client.producer.closing import giving_way_to
from ottla.client.producer.delivery import Delivery, RecordMetadata, Written, discard_acknowledged
from ottla.client.producer.producer import ProducerSettings
from ottla.client.producer.queueing import QueueingProducer
from ottla.client.producer.router import OutgoingRecord
from ottla.client.producer.serializing import Serialized
from ottla.client.runtime.at_exit import exit_flush
from ottla.client.runtime.loop_thread import LoopThread, shared_loop
from ottla.client.runtime.type_variables import SentKeyT, SentValueT
from ottla.client.serializers import AnySerializer, CheckedSerializer, PreparedSerializer, Serializer, as_bytes, checked
from ottla.client.sync.base import Client, blocking, opened, within
from ottla.common.clock import Clock
from ottla.errors import KafkaError
from ottla.model import TopicPartition

FEED_BYTES: Final = 1 << 20
"""How far `send_many` reads ahead of the producer's buffer."""
FEED_RECORD_BYTES: Final = 64
"""What each value counts for besides its size, so that empty values are limited too."""


_new: Final = object.__new__


class BlockingDelivery:
    """The pending result of `Producer.enqueue`. Any thread may use it."""

    __slots__ = ("_producer", "_record")

    def __init__(self, producer: Producer, record: OutgoingRecord) -> None:
        self._producer = producer
        self._record = record

    @property
    def is_done(self) -> bool:
        """Whether the record was acknowledged or has failed."""
        delivery = self._record.delivery
        return delivery is not None and delivery.is_done

    def result(self, timeout_ms: float | None = None) -> RecordMetadata:
        """Wait for the acknowledgement. An error that this raises is not raised again by `flush`.

        Args:
            timeout_ms: How long to wait; by default until the record is acknowledged or has failed.

        Returns:
            The record's partition, offset and timestamp.

        Raises:
            KafkaError: The delivery failed.
            TimeoutError: The time has passed. The record may still be delivered.
        """
        limit_ms = poll_timeout_ms(timeout_ms)
        delivery = self._record.delivery
        if delivery is not None and delivery.is_done:
            return delivery._collect()
        return self._producer._loop.run(self._wait(None if limit_ms is None else limit_ms / 1000))

    async def _wait(self, seconds: float | None) -> RecordMetadata:
        async with asyncio.timeout(seconds):
            return await (await self._producer._target.delivery_of(self._record))

    def add_done_callback(self, callback: Callable[[BlockingDelivery], object]) -> None:
        """Register a callback. `flush` still raises an error that only a callback has seen.

        Args:
            callback: Called with this delivery on the clients' background thread, so it must not block. It may
                call `enqueue`.
        """
        check_callback("callback", callback)
        self._producer._target.when_placed(self._record, lambda it: it.add_done_callback(lambda _: callback(self)))


class _Feed:
    """Streams the values of one `send_many` call to the loop without a thread switch per record."""

    def __init__(self, loop: LoopThread, producer: QueueingProducer, topic: str) -> None:
        self._loop = loop
        self._producer = producer
        self._topic = topic
        self._values: deque[tuple[bytes | None, int | None]] = deque()
        self._deliveries: deque[Delivery] = deque()
        self._lock = asyncio.Lock()
        self._partition_count = 0
        self._is_scheduled = False
        self._error: Exception | None = None
        """The first error on the loop. The calling thread raises it, and no later value is sent."""

    def extend(self, values: Iterable[Any], serializer: CheckedSerializer, partitioner: Partitioner | None) -> int:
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
                self._loop.start(self._drain)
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
                await self._producer.catch_up(self._topic)
                while self._values and self._error is None:
                    value, partition = self._values.popleft()
                    self._deliveries.append(await self._producer.enqueue(self._topic, value, partition=partition))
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
class Producer(Client[QueueingProducer], Generic[SentKeyT, SentValueT]):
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
        key_serializer: AnySerializer[SentKeyT] | None = None,
        value_serializer: AnySerializer[SentValueT] | None = None,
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
                QueueingProducer,
                bootstrap,
                settings=settings,
                key_serializer=_unless_serialized(key_serializer),
                value_serializer=_unless_serialized(value_serializer),
                partitioner=partitioner,
                cluster=cluster,
                clock=clock,
            )
        )
        self._is_plain = key_serializer is None and value_serializer is None and partitioner is None
        self._is_simple = self._is_plain and self._target.transactions is None
        self._inbox = self._target.inbox

    start = blocking(async_producer.Producer.start)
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
        value: SentValueT | None,
        *,
        key: SentKeyT | None = None,
        partition: int | None = None,
        headers: HeadersLike = (),
        timestamp_ms: int | None = None,
    ) -> RecordMetadata:
        """Send a record and wait until it is stored. See `ottla.client.Producer.send`."""
        sent_value: Any = value
        sent_key: Any = key
        if not self._is_plain:
            sent_value, sent_key, partition = self._run_user_code(topic, value, key, partition)
        pairs = as_headers(headers) if headers else ()
        return self._loop.run(self._target.send_in_order(topic, sent_value, sent_key, partition, pairs, timestamp_ms))

    send_and_wait = send
    """The same as `send`."""

    @hot_path
    def enqueue(
        self,
        topic: str,
        value: SentValueT | None,
        *,
        key: SentKeyT | None = None,
        partition: int | None = None,
        headers: HeadersLike = (),
        timestamp_ms: int | None = None,
    ) -> BlockingDelivery:
        """Accept a record and return without waiting for the cluster. Takes the arguments of `send`.

        This blocks only while the buffer is full, or for a topic's first record if a partitioner or serializer needs
        a lookup. Once the process has run all its exit handlers, it waits for the acknowledgement like `send`.

        Returns:
            The delivery. Unless its `result` raises the record's error, `flush`, `close` or the commit does.

        Raises:
            TypeError: An argument has an unsupported type.
            ValueError: The timestamp is out of range.
            BufferFull: No buffer space became free within `max_block_ms`.
            RuntimeError: The producer is transactional and no transaction is open.
            KafkaError: The producer is closed or has failed.
        """
        if self._is_simple and not exit_flush.is_over:
            record = self._inbox.offer(topic, value, key, partition, headers, timestamp_ms)
            if record is not None:
                delivery = _new(BlockingDelivery)  # `__init__` would cost a further call
                delivery._producer = self
                delivery._record = record
                return delivery
        target, inbox = self._target, self._inbox
        if inbox.is_closed or inbox.is_inherited():
            self._loop.check_usable()
            raise ClientClosed
        if self._is_plain:
            record = target.router.record(topic, value, key, partition, headers, timestamp_ms)
        else:
            value_bytes, key_bytes, partition = self._run_user_code(topic, value, key, partition)
            record = target.router.serialized_record(topic, value_bytes, key_bytes, partition, headers, timestamp_ms)
        if target.transactions is not None:
            record.transaction = target.transactions.open_number()
        if not inbox.has_space() and not self._loop.is_current:  # a callback cannot wait, so it may exceed the limit
            self._loop.run(target.wait_for_space(record))
        inbox.put(record)
        delivery = BlockingDelivery(self, record)
        if exit_flush.is_over and target.transactions is None and not self._loop.is_current:
            self.send_buffered()
            delivery.result(CLEANUP_SECONDS * 1000)
        return delivery

    def _run_user_code(
        self, topic: str, value: Any, key: Any, partition: int | None
    ) -> tuple[bytes | None, bytes | None, int | None]:
        """Return a record's value, key and partition. Serializers and the partitioner run on the calling thread."""
        key = None if key is None else _serialize(self._serializer(topic, is_key=True), key)
        value = None if value is None else _serialize(self._serializer(topic, is_key=False), value)
        if partition is None and self._partitioner is not None:
            count = self._target.cached_partition_count(topic)
            count = count or self._loop.run(async_producer.partition_count(self._target, topic))
            partition = _choose(self._partitioner, topic, key, value, count)
        return value, key, partition

    @hot_path
    def send_many(self, topic: str, values: Iterable[SentValueT | None]) -> int:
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

    def _serializer(self, topic: str, *, is_key: bool) -> CheckedSerializer:
        if (plain := self._serializers[is_key]) is not None:
            return plain
        serializers = async_producer.topic_serializers(self._target)
        assert serializers is not None
        return serializers.prepared(topic, is_key) or self._loop.run(serializers.prepare(topic, is_key))

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Run a `with` block as a transaction. See `ottla.client.Producer.transaction`."""
        yield from within(self._loop, self._target.transaction())

    def call[T](self, work: Callable[[async_producer.Producer[SentKeyT, SentValueT]], Coroutine[Any, Any, T]]) -> T:
        """Run `work` with the asyncio producer and return its result."""
        self._loop.run(self._target.catch_up())
        return self._loop.run(work(self._target))

    def flush(self) -> None:
        """Send all buffered records now and wait for their results. See `ottla.client.Producer.flush`."""
        notice = async_producer.wait_notice(self._target).after(sys.exception())
        self._loop.run(_inside(notice, self._target.flush))

    def close(self, timeout_ms: float | None = None) -> None:
        """Blocking form of `ottla.client.Producer.close`.

        Ctrl-C raises `KeyboardInterrupt` at once, and the close goes on in the background. If the process then exits,
        it waits as for a producer that is still open. A second Ctrl-C discards the buffer.
        """
        if not self._loop.is_alive:
            return
        handled = sys.exception()
        notice = async_producer.wait_notice(self._target).in_close(handled)
        try:
            self._loop.run(_inside(notice, partial(self._target.close, timeout_ms)))
        except KeyboardInterrupt:
            if isinstance(handled, KeyboardInterrupt):  # or the exit would begin the wait that the user has just ended
                self.abandon()
            raise

    _own_close = close

    def abandon(self) -> None:
        """Blocking form of `ottla.client.Producer.abandon`."""
        if self._loop.is_alive:
            self._loop.run(self._target.abandon())

    @staticmethod
    async def _release(target: Any) -> None:
        await target.close()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with giving_way_to(error, self):
            try:
                self.close()
            except Exception as failure:
                # A subclass's `close` may have failed before it called ours, and the buffer must still be delivered.
                with giving_way_to(failure, self):
                    self._own_close()
                raise


async def _inside(notice: AbstractContextManager[None], work: Callable[[], Awaitable[None]]) -> None:
    """The calling thread chooses the notice, because the loop cannot see which exception that thread is handling."""
    with notice:
        await work()


def _choose(partitioner: Partitioner, topic: str, key: bytes | None, value: bytes | None, count: int) -> int:
    key, value = key and bytes(key), value and bytes(value)  # without the `Serialized` marker
    return operator.index(partitioner(topic, key, value, count))


def _serialize(serializer: CheckedSerializer, value: object) -> bytes | None:
    data = None if value is None else serializer(value)
    return data if data is None or serializer is as_bytes else Serialized(data)


def _unless_serialized(serializer: Serializer | PreparedSerializer | None) -> Serializer | PreparedSerializer | None:
    """Wrap a serializer so that it skips what the calling thread has serialized already.

    The asyncio producer still needs the serializer, for the values that are sent through `Producer.call`.
    """
    if serializer is None or isinstance(serializer, PreparedSerializer):
        return serializer
    return lambda value: bytes(value) if isinstance(value, Serialized) else serializer(value)
