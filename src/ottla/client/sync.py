"""Blocking versions of the producer, consumer and admin client.

    with Producer("localhost:9092") as producer:
        producer.send("orders", "value")

    with Consumer("localhost:9092", auto_offset_reset="earliest") as consumer:
        consumer.assign_topics("orders")
        for record in consumer:
            print(record.value)

Threads may share a client; each process needs its own. Network I/O runs on one background event loop. Serializers,
deserializers, iterables and plain listener methods run on the calling thread, so they may block or use any client.
Switching threads costs more than a record, so use `send_many` and `next_batch` for throughput.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from functools import partial
from types import TracebackType
from typing import Any, Final, NoReturn, Self, TypeVar

from ottla.acls import Acl, AclFilter
from ottla.client.admin import admin as async_admin
from ottla.client.admin.admin import BROKER_DEFAULT, ClusterDescription, CreatedTopic
from ottla.client.admin.configs import ConfigEntry, ConfigResource, ConfigValue
from ottla.client.arguments import Partitions, Topics
from ottla.client.cluster import ClusterSettings
from ottla.client.consumer import consumer as async_consumer
from ottla.client.consumer.fetcher import FetchSettings
from ottla.client.consumer.records import ConsumerBatch, ConsumerRecord, deserialized
from ottla.client.errors import ClientClosed, NotAssigned
from ottla.client.group.membership import GroupSettings, RebalanceListener
from ottla.client.group.offsets import GroupMetadata, OffsetAndMetadata
from ottla.client.list_offsets import OffsetAndTimestamp
from ottla.client.loop_thread import CallbackQueue, LoopThread, shared_loop
from ottla.client.metadata import TopicInfo
from ottla.client.producer import producer as async_producer
from ottla.client.producer.batch import Delivery, RecordMetadata, discard_acknowledged
from ottla.client.producer.producer import ProducerSettings
from ottla.client.serializers import Deserializer, Serializer, as_bytes, checked
from ottla.client.share import consumer as async_share
from ottla.client.share.records import Deserializers, ShareRecord
from ottla.errors import KafkaError
from ottla.model import IsolationLevel, TopicPartition
from ottla.records.record import Headers

__all__ = ["Admin", "Consumer", "LoopThread", "Producer", "ShareConsumer", "shared_loop"]

FEED_BYTES: Final = 1 << 20
"""How far `send_many` reads ahead of the producer's buffer."""
FEED_RECORD_BYTES: Final = 64

T = TypeVar("T")
PolledT = TypeVar("PolledT", ConsumerRecord, ConsumerBatch)
OpenedT = TypeVar("OpenedT", bound=AbstractAsyncContextManager[Any])


async def _opened(make: type[OpenedT], *arguments: object, **options: object) -> OpenedT:
    """Create and start an asyncio client on the loop."""
    made = make(*arguments, **options)
    await made.__aenter__()
    return made


async def _invoke(function: Callable[..., T], *arguments: object) -> T:
    return function(*arguments)


def _within(loop: LoopThread, block: AbstractAsyncContextManager[None]) -> Iterator[None]:
    """Enter an asynchronous context on the loop, yield once, and exit it."""
    loop.run(block.__aenter__())
    try:
        yield
    except BaseException as error:
        loop.run(block.__aexit__(type(error), error, error.__traceback__))
        raise
    loop.run(block.__aexit__(None, None, None))


class _Client(ABC):
    """A client that is closed at the end of a `with` block."""

    @abstractmethod
    def close(self) -> None:
        """Close the client. In a forked child this does nothing, since the connections belong to the parent."""

    def __reduce__(self) -> NoReturn:
        raise TypeError("a client cannot be pickled; pass its address and create a client in each process")

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()


class _Feed:
    """Streams the values of one `send_many` call to the loop without a thread switch per record."""

    def __init__(self, loop: LoopThread, producer: async_producer.Producer, topic: str) -> None:
        self._loop = loop
        self._producer = producer
        self._topic = topic
        self._values: deque[bytes | None] = deque()
        self._deliveries: deque[Delivery] = deque()
        self._lock = asyncio.Lock()
        self._is_scheduled = False
        self._error: Exception | None = None

    def extend(self, values: Iterable[Any], serializer: Serializer) -> int:
        """Queue values from the application's thread and return their number, or raise the error of an earlier one."""
        count = size_bytes = 0
        for value in values:
            if self._error is not None:
                raise self._error
            data = value if serializer is as_bytes and type(value) is bytes else _serialize(serializer, value)
            self._values.append(data)
            count += 1
            size_bytes += FEED_RECORD_BYTES + len(data or b"")
            if size_bytes >= FEED_BYTES:
                size_bytes = 0
                self._loop.run(self._drain())
            elif not self._is_scheduled:
                self._is_scheduled = True
                self._loop.submit(self._drain())
        return count

    async def _drain(self) -> None:
        async with self._lock:
            self._is_scheduled = False
            try:
                while self._values and self._error is None:
                    self._deliveries.append(await self._producer.send(self._topic, self._values.popleft()))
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


class Producer(_Client):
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
        key_serializer: Serializer | None = None,
        value_serializer: Serializer | None = None,
        cluster: ClusterSettings | None = None,
    ) -> None:
        self._loop = shared_loop()
        self._key_serializer = checked(key_serializer)
        self._value_serializer = checked(value_serializer)
        self._producer = self._loop.run(
            _opened(
                async_producer.Producer,
                bootstrap,
                settings=settings,
                key_serializer=_unless_serialized(key_serializer),
                value_serializer=_unless_serialized(value_serializer),
                cluster=cluster,
            )
        )

    def send(
        self,
        topic: str,
        value: Any,
        *,
        key: Any = None,
        partition: int | None = None,
        headers: Headers | Sequence[tuple[str, bytes | None]] = (),
        timestamp_ms: int | None = None,
    ) -> RecordMetadata:
        """Send a record and wait for its acknowledgement. See `ottla.client.Producer.send_and_wait`."""
        key, value = _serialize(self._key_serializer, key), _serialize(self._value_serializer, value)
        return self._loop.run(
            self._producer.send_and_wait(
                topic, value, key=key, partition=partition, headers=headers, timestamp_ms=timestamp_ms
            )
        )

    def send_many(self, topic: str, values: Iterable[Any]) -> int:
        """Send keyless records and wait for all acknowledgements.

        Args:
            topic: The topic name.
            values: The values, read lazily. If iterating or serializing raises, earlier values are still delivered.

        Returns:
            The number of records.

        Raises:
            KafkaError: A record failed.
        """
        feed = _Feed(self._loop, self._producer, topic)
        try:
            count = feed.extend(values, self._value_serializer)
        except Exception:
            self._loop.run(feed.finish())
            raise
        self._loop.run(feed.finish())
        return count

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Run a `with` block as a transaction. See `ottla.client.Producer.transaction`."""
        yield from _within(self._loop, self._producer.transaction())

    def begin_transaction(self) -> None:
        """Blocking form of `ottla.client.Producer.begin_transaction`."""
        self._loop.run(self._producer.begin_transaction())

    def send_offsets_to_transaction(
        self, offsets: Mapping[TopicPartition, int | OffsetAndMetadata], group: GroupMetadata | str
    ) -> None:
        """Blocking form of `ottla.client.Producer.send_offsets_to_transaction`."""
        self._loop.run(self._producer.send_offsets_to_transaction(offsets, group))

    def commit_transaction(self) -> None:
        """Blocking form of `ottla.client.Producer.commit_transaction`."""
        self._loop.run(self._producer.commit_transaction())

    def abort_transaction(self) -> None:
        """Blocking form of `ottla.client.Producer.abort_transaction`."""
        self._loop.run(self._producer.abort_transaction())

    def call(self, work: Callable[[async_producer.Producer], Coroutine[Any, Any, T]]) -> T:
        """Run `work` with the asyncio producer and return its result: `producer.call(lambda it: it.flush())`."""
        return self._loop.run(work(self._producer))

    def close(self) -> None:
        """Blocking form of `ottla.client.Producer.close`."""
        if self._loop.is_alive:
            self._loop.run(self._producer.close())


class _Serialized(bytes):
    """Data serialized on the calling thread. Values sent through `Producer.call` still need the serializer."""


def _serialize(serializer: Serializer, value: object) -> bytes | None:
    data = None if value is None else serializer(value)
    return data if data is None or serializer is as_bytes else _Serialized(data)


def _unless_serialized(serializer: Serializer | None) -> Serializer | None:
    if serializer is None:
        return None
    return lambda value: bytes(value) if isinstance(value, _Serialized) else serializer(value)


class _ListenerAdapter(RebalanceListener):
    """Runs a listener's plain methods on the polling thread and its `async def` methods on the loop."""

    def __init__(self, listener: RebalanceListener, callbacks: CallbackQueue) -> None:
        self._listener = listener
        self._callbacks = callbacks

    async def on_revoked(self, partitions: Sequence[TopicPartition]) -> None:
        await self._dispatch(partial(self._listener.on_revoked, partitions))

    async def on_assigned(self, partitions: Sequence[TopicPartition]) -> None:
        await self._dispatch(partial(self._listener.on_assigned, partitions))

    async def on_lost(self, partitions: Sequence[TopicPartition]) -> None:
        await self._dispatch(partial(self._listener.on_lost, partitions))

    async def _dispatch(self, method: Callable[[], object]) -> None:
        result = method() if inspect.iscoroutinefunction(method) else await self._callbacks.call(method)
        if inspect.isawaitable(result):
            await result


class Consumer(_Client):
    """A blocking `ottla.client.Consumer`, which documents the arguments. It connects on creation.

    Raises:
        ValueError: An address or setting is invalid.
        ClusterUnreachable: No bootstrap address responds.
    """

    def __init__(
        self,
        bootstrap: str | Iterable[str],
        *,
        settings: FetchSettings | None = None,
        auto_offset_reset: str | None = None,
        isolation_level: IsolationLevel | None = None,
        key_deserializer: Deserializer | None = None,
        value_deserializer: Deserializer | None = None,
        group: GroupSettings | str | None = None,
        cluster: ClusterSettings | None = None,
    ) -> None:
        self._loop = shared_loop()
        self._key_deserializer = key_deserializer
        self._value_deserializer = value_deserializer
        self._callbacks = CallbackQueue()
        self._poll_lock = threading.RLock()
        self._is_closing = False
        self._must_finish_close = False
        self._consumer = self._loop.run(
            _opened(
                async_consumer.Consumer,
                bootstrap,
                settings=settings,
                auto_offset_reset=auto_offset_reset,
                isolation_level=isolation_level,
                key_deserializer=key_deserializer,
                value_deserializer=value_deserializer,
                group=group,
                cluster=cluster,
            )
        )

    def subscribe(self, *topics: Topics, pattern: str | None = None, listener: RebalanceListener | None = None) -> None:
        """Join the group. See `ottla.client.Consumer.subscribe`.

        Plain methods of `listener` run on the polling thread and may call this consumer. `async def` methods run on
        the background loop and must not block.
        """
        self._reject_listener()
        adapter = None if listener is None else _ListenerAdapter(listener, self._callbacks)
        self._run_with_listener(self._consumer.subscribe(*topics, pattern=pattern, listener=adapter))

    def unsubscribe(self) -> None:
        """Blocking form of `ottla.client.Consumer.unsubscribe`."""
        self._reject_listener()
        self._run_with_listener(self._consumer.unsubscribe())

    def group_metadata(self) -> GroupMetadata:
        """Blocking form of `ottla.client.Consumer.group_metadata`."""
        return self._on_loop(self._consumer.group_metadata)

    def seek_to_committed(self) -> None:
        """Blocking form of `ottla.client.Consumer.seek_to_committed`."""
        self._loop.run(self._consumer.seek_to_committed())

    def pause(self, *partitions: Partitions) -> None:
        """Blocking form of `ottla.client.Consumer.pause`."""
        self._on_loop(self._consumer.pause, *partitions)

    def resume(self, *partitions: Partitions) -> None:
        """Blocking form of `ottla.client.Consumer.resume`."""
        self._on_loop(self._consumer.resume, *partitions)

    def commit(self, offsets: Mapping[TopicPartition, int | OffsetAndMetadata] | None = None) -> None:
        """Blocking form of `ottla.client.Consumer.commit`."""
        self._loop.run(self._consumer.commit(offsets))

    def committed(self, *partitions: Partitions) -> Mapping[TopicPartition, OffsetAndMetadata]:
        """Blocking form of `ottla.client.Consumer.committed`."""
        return self._loop.run(self._consumer.committed(*partitions))

    def assign(self, partitions: Iterable[TopicPartition]) -> None:
        """Blocking form of `ottla.client.Consumer.assign`."""
        self._loop.run(self._consumer.assign(list(partitions)))

    def assign_topics(self, *topics: Topics) -> None:
        """Blocking form of `ottla.client.Consumer.assign_topics`."""
        self._loop.run(self._consumer.assign_topics(*topics))

    def seek(self, partition: TopicPartition, offset: int | OffsetAndMetadata) -> None:
        """Blocking form of `ottla.client.Consumer.seek`."""
        self._on_loop(self._consumer.seek, partition, offset)

    def seek_to_beginning(self, *partitions: Partitions) -> None:
        """Blocking form of `ottla.client.Consumer.seek_to_beginning`."""
        self._on_loop(self._consumer.seek_to_beginning, *partitions)

    def seek_to_end(self, *partitions: Partitions) -> None:
        """Blocking form of `ottla.client.Consumer.seek_to_end`."""
        self._on_loop(self._consumer.seek_to_end, *partitions)

    def seek_to_time(self, timestamp_ms: int, *partitions: Partitions) -> None:
        """Blocking form of `ottla.client.Consumer.seek_to_time`."""
        self._on_loop(self._consumer.seek_to_time, timestamp_ms, *partitions)

    def position(self, partition: TopicPartition) -> int:
        """Blocking form of `ottla.client.Consumer.position`."""
        return self._loop.run(self._consumer.position(partition))

    def end_offsets(self, partitions: Iterable[TopicPartition]) -> Mapping[TopicPartition, int]:
        """Blocking form of `ottla.client.Consumer.end_offsets`."""
        return self._loop.run(self._consumer.end_offsets(list(partitions)))

    def beginning_offsets(self, partitions: Iterable[TopicPartition]) -> Mapping[TopicPartition, int]:
        """Blocking form of `ottla.client.Consumer.beginning_offsets`."""
        return self._loop.run(self._consumer.beginning_offsets(list(partitions)))

    def next_batch(self, timeout_ms: int | None = None) -> ConsumerBatch | None:
        """Blocking form of `ottla.client.Consumer.next_batch`."""
        return self._poll(self._consumer.next_batch, timeout_ms, lambda batch: batch)

    def next_record(self, timeout_ms: int | None = None) -> ConsumerRecord | None:
        """Blocking form of `ottla.client.Consumer.next_record`."""
        return self._poll(
            partial(self._consumer.next_record, deserialize=False),
            timeout_ms,
            lambda record: deserialized(record, self._key_deserializer, self._value_deserializer),
        )

    def __iter__(self) -> Iterator[ConsumerRecord]:
        """Iterate over records until the consumer is closed."""
        try:
            while (record := self.next_record()) is not None:
                yield record
        except ClientClosed:
            if not self._is_closing:
                raise

    def call(self, work: Callable[[async_consumer.Consumer], Coroutine[Any, Any, T]]) -> T:
        """Run `work` with the asyncio consumer and return its result."""
        return self._loop.run(work(self._consumer), self._callbacks)

    def close(self) -> None:
        """Close the consumer, also from another thread or a signal handler. See `ottla.client.Consumer.close`."""
        self.__exit__(None, None, None)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if not self._loop.is_alive:
            return
        self._is_closing = True
        closing = self._consumer.__aexit__(kind, error, traceback)
        if self._callbacks.is_in_callback:  # closing waits for the listener, so the listener's caller finishes it
            self._must_finish_close = True
            self._loop.submit(closing)
        else:
            self._loop.run(closing, self._callbacks)

    def _poll(
        self,
        poll: Callable[[int | None], Coroutine[Any, Any, PolledT | None]],
        timeout_ms: int | None,
        convert: Callable[[PolledT], PolledT],
    ) -> PolledT | None:
        """Poll one thread at a time, and rewind if an interruption keeps the result from the caller."""
        self._loop.check_usable()
        self._reject_listener()
        started = time.monotonic()
        result: PolledT | None = None
        is_abandoned = False

        async def take() -> None:
            nonlocal result
            waited_ms = int((time.monotonic() - started) * 1000)
            result = await poll(None if timeout_ms is None else max(0, timeout_ms - waited_ms))
            if is_abandoned:
                self._rewind(result)

        if not self._poll_lock.acquire(timeout=-1 if timeout_ms is None else max(0, timeout_ms) / 1000):
            return None
        try:
            self._run_with_listener(take())
            return None if result is None else convert(result)
        except BaseException as error:
            if hasattr(error, "consumer_record"):  # raised by a deserializer
                self._on_loop(async_consumer.hold_position, self._consumer)
            else:
                is_abandoned = True
                self._on_loop(lambda: self._rewind(result))
            raise
        finally:
            self._poll_lock.release()

    def _rewind(self, result: ConsumerRecord | ConsumerBatch | None) -> None:
        with suppress(NotAssigned):
            if isinstance(result, ConsumerBatch):
                self._consumer.seek(result.partition, result.records[0].offset)
            elif result is not None:
                self._consumer.seek(TopicPartition(result.topic, result.partition), result.offset)

    def _run_with_listener(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a call during which the listener may be invoked."""
        try:
            self._loop.run(work, self._callbacks)
        finally:
            if self._must_finish_close:
                self._must_finish_close = False
                self.close()

    def _reject_listener(self) -> None:
        if self._callbacks.is_in_callback:
            raise RuntimeError("a rebalance listener cannot poll or change the subscription")

    def _on_loop(self, function: Callable[..., T], *arguments: object) -> T:
        return function(*arguments) if self._loop.is_current else self._loop.run(_invoke(function, *arguments))


class ShareConsumer(_Client):
    """A blocking `ottla.client.ShareConsumer`, which documents the arguments. It connects on creation.

    Raises:
        ValueError: An address is invalid or the group id is empty.
        ClusterUnreachable: No bootstrap address responds.
    """

    def __init__(
        self,
        bootstrap: str | Iterable[str],
        *,
        group: str,
        key_deserializer: Deserializer | None = None,
        value_deserializer: Deserializer | None = None,
        cluster: ClusterSettings | None = None,
    ) -> None:
        self._loop = shared_loop()
        self._deserializers = Deserializers(key_deserializer, value_deserializer)
        self._is_closing = False
        self._consumer = self._loop.run(_opened(async_share.ShareConsumer, bootstrap, group=group, cluster=cluster))

    def subscribe(self, *topics: Topics) -> None:
        """Blocking form of `ottla.client.ShareConsumer.subscribe`."""
        self._loop.run(self._consumer.subscribe(*topics))

    def next_batch(
        self, timeout_ms: int | None = None, *, max_records: int = async_share.DEFAULT_MAX_RECORDS
    ) -> list[ShareRecord]:
        """Blocking form of `ottla.client.ShareConsumer.next_batch`."""
        self._loop.check_usable()
        raw: list[ShareRecord] = []
        is_abandoned = False

        async def take() -> None:
            taken = await self._consumer.next_batch(timeout_ms, max_records=max_records)
            if is_abandoned:
                self._consumer.put_back(*taken)
            else:
                raw.extend(taken)

        try:
            self._loop.run(take())
            records = self._deserializers.apply(raw)
        except BaseException as error:
            is_abandoned = True
            kept = 1 if hasattr(error, "consumer_record") else 0
            self._loop.run(_invoke(lambda: self._consumer.put_back(*raw[kept:])))
            raise
        if len(records) < len(raw):
            self.put_back(*raw[len(records) :])
        return records

    def next_record(self, timeout_ms: int | None = None) -> ShareRecord | None:
        """Blocking form of `ottla.client.ShareConsumer.next_record`."""
        return next(iter(self.next_batch(timeout_ms, max_records=1)), None)

    def __iter__(self) -> Iterator[ShareRecord]:
        """Iterate over records until the consumer is closed."""
        try:
            yield from iter(self.next_record, None)
        except ClientClosed:
            if not self._is_closing:
                raise

    def put_back(self, *records: ShareRecord) -> None:
        """Blocking form of `ottla.client.ShareConsumer.put_back`."""
        self._loop.run(_invoke(self._consumer.put_back, *records))

    def accept(self, *records: ShareRecord) -> None:
        """Blocking form of `ottla.client.ShareConsumer.accept`."""
        self._loop.run(self._consumer.accept(*records))

    def release(self, *records: ShareRecord) -> None:
        """Blocking form of `ottla.client.ShareConsumer.release`."""
        self._loop.run(self._consumer.release(*records))

    def reject(self, *records: ShareRecord) -> None:
        """Blocking form of `ottla.client.ShareConsumer.reject`."""
        self._loop.run(self._consumer.reject(*records))

    def renew(self, *records: ShareRecord) -> None:
        """Blocking form of `ottla.client.ShareConsumer.renew`."""
        self._loop.run(self._consumer.renew(*records))

    @contextmanager
    def processing(self, *records: ShareRecord) -> Iterator[None]:
        """Renew locks during a `with` block, then accept or release. See `ottla.client.ShareConsumer.processing`."""
        yield from _within(self._loop, self._consumer.processing(*records))

    def close(self) -> None:
        """Close the consumer, also from another thread or a signal handler. See `ottla.client.ShareConsumer.close`."""
        if self._loop.is_alive:
            self._is_closing = True
            self._loop.run(self._consumer.close())


class Admin(_Client):
    """A blocking `ottla.client.Admin`, which documents the arguments. It connects on creation.

    Raises:
        ValueError: An address is invalid.
        ClusterUnreachable: No bootstrap address responds.
    """

    def __init__(self, bootstrap: str | Iterable[str], *, cluster: ClusterSettings | None = None) -> None:
        self._loop = shared_loop()
        self._admin = self._loop.run(_opened(async_admin.Admin, bootstrap, cluster=cluster))

    def create_topic(
        self,
        name: str,
        *,
        partitions: int = BROKER_DEFAULT,
        replication_factor: int = BROKER_DEFAULT,
        configs: Mapping[str, str] | None = None,
    ) -> CreatedTopic:
        """Blocking form of `ottla.client.Admin.create_topic`."""
        return self._loop.run(
            self._admin.create_topic(
                name, partitions=partitions, replication_factor=replication_factor, configs=configs
            )
        )

    def delete_topic(self, name: str) -> None:
        """Blocking form of `ottla.client.Admin.delete_topic`."""
        self._loop.run(self._admin.delete_topic(name))

    def grow_topic(self, name: str, partitions: int) -> None:
        """Blocking form of `ottla.client.Admin.grow_topic`."""
        self._loop.run(self._admin.grow_topic(name, partitions))

    def list_topics(self, *, include_internal: bool = False) -> list[TopicInfo]:
        """Blocking form of `ottla.client.Admin.list_topics`."""
        return self._loop.run(self._admin.list_topics(include_internal=include_internal))

    def describe_topic(self, name: str) -> TopicInfo:
        """Blocking form of `ottla.client.Admin.describe_topic`."""
        return self._loop.run(self._admin.describe_topic(name))

    def list_offsets(
        self, timestamps_ms: Mapping[TopicPartition, int]
    ) -> dict[TopicPartition, OffsetAndTimestamp | KafkaError]:
        """Blocking form of `ottla.client.Admin.list_offsets`."""
        return self._loop.run(self._admin.list_offsets(timestamps_ms))

    def delete_records(self, before_offsets: Mapping[TopicPartition, int]) -> dict[TopicPartition, int | KafkaError]:
        """Blocking form of `ottla.client.Admin.delete_records`."""
        return self._loop.run(self._admin.delete_records(before_offsets))

    def describe_configs(
        self, resources: Sequence[ConfigResource]
    ) -> dict[ConfigResource, dict[str, ConfigEntry] | KafkaError]:
        """Blocking form of `ottla.client.Admin.describe_configs`."""
        return self._loop.run(self._admin.describe_configs(resources))

    def alter_configs(
        self, changes: Mapping[ConfigResource, Mapping[str, ConfigValue]]
    ) -> dict[ConfigResource, KafkaError | None]:
        """Blocking form of `ottla.client.Admin.alter_configs`."""
        return self._loop.run(self._admin.alter_configs(changes))

    def describe_acls(self, selection: AclFilter | None = None) -> list[Acl]:
        """Blocking form of `ottla.client.Admin.acls.describe`."""
        return self.call(lambda admin: admin.acls.describe(selection))

    def create_acls(self, acls: Iterable[Acl]) -> dict[Acl, KafkaError | None]:
        """Blocking form of `ottla.client.Admin.acls.create`."""
        items = list(acls)  # a generator must run on the caller's thread
        return self.call(lambda admin: admin.acls.create(items))

    def delete_acls(self, filters: Iterable[AclFilter]) -> dict[AclFilter, list[Acl] | KafkaError]:
        """Blocking form of `ottla.client.Admin.acls.delete`."""
        items = list(filters)
        return self.call(lambda admin: admin.acls.delete(items))

    def describe_cluster(self) -> ClusterDescription:
        """Blocking form of `ottla.client.Admin.describe_cluster`."""
        return self._loop.run(self._admin.describe_cluster())

    def call(self, work: Callable[[async_admin.Admin], Coroutine[Any, Any, T]]) -> T:
        """Run `work` with the asyncio client and return its result: `admin.call(lambda it: it.quorum.describe())`."""
        return self._loop.run(work(self._admin))

    def close(self) -> None:
        """Blocking form of `ottla.client.Admin.close`."""
        if self._loop.is_alive:
            self._loop.run(self._admin.close())
