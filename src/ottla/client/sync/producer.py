"""The blocking producer."""

import asyncio
import operator
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from contextvars import copy_context
from functools import partial
from types import TracebackType
from typing import Any, Final, Generic

from ottla.client.arguments.forms import HeadersLike, poll_timeout_ms
from ottla.client.arguments.validation import check_callback, checked_arguments, hot_path
from ottla.client.errors import ClientClosed
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.network.time_limits import CLEANUP_SECONDS
from ottla.client.partitioner import Partitioner
from ottla.client.producer import producer as async_producer
from ottla.client.producer.closing import giving_way_to
from ottla.client.producer.producer import ProducerSettings, check_bulk_arguments, iterate_values
from ottla.client.producer.queueing import QueueingProducer
from ottla.client.producer.results import RecordMetadata, Written
from ottla.client.producer.router import OutgoingRecord
from ottla.client.producer.runs import ValueRun
from ottla.client.producer.serializing import ANY_VALUE
from ottla.client.runtime.at_exit import exit_flush
from ottla.client.runtime.loop_thread import shared_loop
from ottla.client.runtime.type_variables import SentKeyT, SentValueT
from ottla.client.serializers import AnySerializer
from ottla.client.sync.base import Client, blocking, opened, within
from ottla.common.clock import Clock
from ottla.model import TopicPartition
lazy from ottla.client.producer.preparing import prepare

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
        context = copy_context()  # or the callback could see the current span of another thread

        def call(_: object) -> None:
            context.run(callback, self)

        self._producer._target.when_placed(self._record, lambda it: it.add_done_callback(call))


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
        tracing: bool = False,
    ) -> None:
        self._loop = shared_loop()
        self._partitioner = partitioner
        self._target = self._loop.run(
            opened(
                QueueingProducer,
                bootstrap,
                settings=settings,
                key_serializer=key_serializer,
                value_serializer=value_serializer,
                partitioner=partitioner,
                cluster=cluster,
                clock=clock,
                tracing=tracing,
            )
        )
        self._is_simple = partitioner is None and self._target.transactions is None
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
        with self._target._send_span(topic):
            record = self._record(topic, value, key, partition, headers, timestamp_ms)
            self._choose_partition(record)
            try:
                return self._loop.run(self._target.send_in_order(record))
            finally:
                record.is_withdrawn = True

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
        record = self._record(topic, value, key, partition, headers, timestamp_ms)
        self._complete(record)
        if not inbox.has_space() and not self._loop.is_current:  # a callback cannot wait, so it may exceed the limit
            self._loop.run(target.wait_for_space(record))
        inbox.put(record)
        delivery = BlockingDelivery(self, record)
        if exit_flush.is_over and target.transactions is None and not self._loop.is_current:
            self.send_buffered()
            delivery.result(CLEANUP_SECONDS * 1000)
        return delivery

    @hot_path
    def send_many(
        self,
        topic: str,
        values: Iterable[SentValueT | None],
        *,
        key: Callable[[Any], SentKeyT | None] | None = None,
        headers: HeadersLike = (),
    ) -> int:
        """Send a record for each value, and wait until all are stored. See `ottla.client.Producer.send_many`.

        If Ctrl-C ends this call, the values that it has read are still delivered, like enqueued records.
        """
        topic, pairs = check_bulk_arguments(topic, values, key, headers)
        self._loop.check_usable()
        with self._target._send_span(topic) as span:
            run = ValueRun(self._target.router, topic, iterate_values(values), key, pairs)
            self._prepare(topic, key, ANY_VALUE)
            try:
                while self._inbox.put_values(run, None if self._is_simple else self._complete):
                    self._loop.run(self._target.catch_up(topic))
                if run.error is not None:
                    raise run.error
            except Exception:  # the earlier records are still delivered, and an error of theirs is raised instead
                self._loop.run(self._target.finish_many(topic, run.own))
                raise
            self._loop.run(self._target.finish_many(topic, run.own))
            self._target._set_record_count(span, run.count)
        return run.count

    # The serializers and the partitioner run on the calling thread, where they may block or use a client.

    def _record(
        self, topic: str, value: Any, key: Any, partition: int | None, headers: HeadersLike, timestamp_ms: int | None
    ) -> OutgoingRecord:
        self._prepare(topic, key, value)
        return self._target.router.record(topic, value, key, partition, headers, timestamp_ms)

    def _prepare(self, topic: str, key: Any, value: Any) -> None:
        serializers = self._target.router.serializers
        if not serializers.can_serialize(topic, key, value):
            self._loop.run(prepare(serializers.missing(topic, key, value), topic))

    def _complete(self, record: OutgoingRecord) -> None:
        """Give a record the partitioner's choice, and the transaction that is open now."""
        self._choose_partition(record)
        if (transactions := self._target.transactions) is not None:
            record.transaction = transactions.open_number()

    def _choose_partition(self, record: OutgoingRecord) -> None:
        if record.partition is None and self._partitioner is not None:
            count = self._target.cached_partition_count(record.topic)
            count = count or self._loop.run(async_producer.partition_count(self._target, record.topic))
            record.partition = operator.index(self._partitioner(record.topic, record.key, record.value, count))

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
            if self._is_open():  # a subclass keeps it open, perhaps to share it
                self.flush()

    def _is_open(self) -> bool:
        return self._loop.is_alive and not self._inbox.is_closed


async def _inside(notice: AbstractContextManager[None], work: Callable[[], Awaitable[None]]) -> None:
    """The calling thread chooses the notice, because the loop cannot see which exception that thread is handling."""
    with notice:
        await work()
