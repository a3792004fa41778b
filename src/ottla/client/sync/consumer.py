"""The blocking consumer."""

from __future__ import annotations

import inspect
import threading
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Any, TypeVar

from ottla.client.arguments import Topics, poll_timeout_ms
from ottla.client.cluster import ClusterSettings
from ottla.client.consumer import consumer as async_consumer
from ottla.client.consumer.fetcher import FetchSettings
from ottla.client.consumer.records import ConsumerBatch, ConsumerRecord, deserialized
from ottla.client.deserializing import Deserializers, plain_deserializers
from ottla.client.errors import ClientClosed, NotAssigned
from ottla.client.group.membership import GroupSettings, RebalanceListener
from ottla.client.loop_thread import CallbackQueue, shared_loop
from ottla.client.serializers import Deserializer, PreparedDeserializer
from ottla.client.sync.base import Client, blocking, opened
from ottla.client.validation import checked_arguments, conform, hot_path
from ottla.clock import Clock, real_monotonic
from ottla.errors import KafkaError
from ottla.model import IsolationLevel, TopicPartition

T = TypeVar("T")
PolledT = TypeVar("PolledT", ConsumerRecord, ConsumerBatch)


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


@checked_arguments
class Consumer(Client[async_consumer.Consumer]):
    """A blocking `ottla.client.Consumer`, which documents the arguments. It connects on creation.

    `on_retry` runs on the background loop and must not block.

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
        key_deserializer: Deserializer | PreparedDeserializer | None = None,
        value_deserializer: Deserializer | PreparedDeserializer | None = None,
        group: GroupSettings | str | None = None,
        cluster: ClusterSettings | None = None,
        clock: Clock | None = None,
        on_retry: Callable[[KafkaError], object] | None = None,
    ) -> None:
        self._loop = shared_loop()
        self._deserializers = plain_deserializers(key_deserializer, value_deserializer)
        self._callbacks = CallbackQueue()
        self._poll_lock = threading.RLock()
        self._is_closing = False
        self._must_finish_close = False
        self._target = self._loop.run(
            opened(
                async_consumer.Consumer,
                bootstrap,
                settings=settings,
                auto_offset_reset=auto_offset_reset,
                isolation_level=isolation_level,
                key_deserializer=key_deserializer,
                value_deserializer=value_deserializer,
                group=group,
                cluster=cluster,
                clock=clock,
                on_retry=on_retry,
            )
        )

    start = blocking(async_consumer.Consumer.start)
    assign = blocking(async_consumer.Consumer.assign)
    assign_topics = blocking(async_consumer.Consumer.assign_topics)
    partitions_of = blocking(async_consumer.Consumer.partitions_of)
    commit = blocking(async_consumer.Consumer.commit)
    committed = blocking(async_consumer.Consumer.committed)
    group_metadata = blocking(async_consumer.Consumer.group_metadata)
    seek = blocking(async_consumer.Consumer.seek)
    seek_to_beginning = blocking(async_consumer.Consumer.seek_to_beginning)
    seek_to_end = blocking(async_consumer.Consumer.seek_to_end)
    seek_to_time = blocking(async_consumer.Consumer.seek_to_time)
    seek_to_committed = blocking(async_consumer.Consumer.seek_to_committed)
    position = blocking(async_consumer.Consumer.position)
    known_position = blocking(async_consumer.Consumer.known_position)
    beginning_offsets = blocking(async_consumer.Consumer.beginning_offsets)
    end_offsets = blocking(async_consumer.Consumer.end_offsets)
    offsets_for_times = blocking(async_consumer.Consumer.offsets_for_times)
    pause = blocking(async_consumer.Consumer.pause)
    resume = blocking(async_consumer.Consumer.resume)
    high_watermark = blocking(async_consumer.Consumer.high_watermark)
    lag = blocking(async_consumer.Consumer.lag)

    @property
    def assignment(self) -> Sequence[TopicPartition]:
        """See `ottla.client.Consumer.assignment`."""
        return self._on_loop(lambda: self._target.assignment)

    @property
    def paused(self) -> Sequence[TopicPartition]:
        """See `ottla.client.Consumer.paused`."""
        return self._on_loop(lambda: self._target.paused)

    def subscribe(self, *topics: Topics, pattern: str | None = None, listener: RebalanceListener | None = None) -> None:
        """Join the group. See `ottla.client.Consumer.subscribe`.

        Plain methods of `listener` run on the polling thread and may call this consumer. `async def` methods run on
        the background loop and must not block.
        """
        self._reject_listener()
        adapter = None if listener is None else _ListenerAdapter(listener, self._callbacks)
        self._run_with_listener(self._target.subscribe(*topics, pattern=pattern, listener=adapter))

    def unsubscribe(self) -> None:
        """Blocking form of `ottla.client.Consumer.unsubscribe`."""
        self._reject_listener()
        self._run_with_listener(self._target.unsubscribe())

    @hot_path
    def next_batch(self, timeout_ms: int | None = None) -> ConsumerBatch | None:
        """Blocking form of `ottla.client.Consumer.next_batch`."""
        return self._poll(self._target.next_batch, timeout_ms, lambda batch: batch)

    @hot_path
    def next_record(self, timeout_ms: int | None = None, *, deserialize: bool = True) -> ConsumerRecord | None:
        """Blocking form of `ottla.client.Consumer.next_record`."""
        poll = partial(self._target.next_record, deserialize=False)
        if not conform("deserialize", deserialize, bool):
            return self._poll(poll, timeout_ms, lambda record: record)
        functions = self._deserializers or Deserializers(None, None)

        async def poll_prepared(timeout_ms: int | None) -> ConsumerRecord | None:
            nonlocal functions
            record, functions = await async_consumer.next_prepared(self._target, timeout_ms) or (None, functions)
            return record

        return self._poll(
            poll if self._deserializers else poll_prepared, timeout_ms, lambda record: deserialized(record, *functions)
        )

    def batches(self) -> Iterator[ConsumerBatch]:
        """Iterate over batches until the consumer is closed."""
        return self._until_closed(self.next_batch)

    def __iter__(self) -> Iterator[ConsumerRecord]:
        """Iterate over records until the consumer is closed."""
        return self._until_closed(self.next_record)

    def _until_closed(self, poll: Callable[[], T | None]) -> Iterator[T]:
        try:
            while (result := poll()) is not None:
                yield result
        except ClientClosed:
            if not self._is_closing:
                raise

    def call(self, work: Callable[[async_consumer.Consumer], Coroutine[Any, Any, T]]) -> T:
        """Run `work` with the asyncio consumer and return its result."""
        return self._loop.run(work(self._target), self._callbacks)

    def close(self) -> None:
        """Close the consumer, also from another thread or a signal handler. See `ottla.client.Consumer.close`."""
        self.__exit__(None, None, None)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if not self._loop.is_alive:
            return
        self._is_closing = True
        closing = self._target.__aexit__(kind, error, traceback)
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
        timeout_ms = poll_timeout_ms(timeout_ms)
        started = real_monotonic()
        result: PolledT | None = None
        is_abandoned = False

        async def take() -> None:
            nonlocal result
            waited_ms = int((real_monotonic() - started) * 1000)
            result = await poll(None if timeout_ms is None else max(0, timeout_ms - waited_ms))
            if is_abandoned:
                self._rewind(result)

        if not self._poll_lock.acquire(timeout=-1 if timeout_ms is None else timeout_ms / 1000):
            return None
        try:
            self._run_with_listener(take())
            return None if result is None else convert(result)
        except BaseException as error:
            if hasattr(error, "consumer_record"):  # raised by a deserializer
                self._on_loop(async_consumer.hold_position, self._target)
            else:
                is_abandoned = True
                self._on_loop(lambda: self._rewind(result))
            raise
        finally:
            self._poll_lock.release()

    def _rewind(self, result: ConsumerRecord | ConsumerBatch | None) -> None:
        with suppress(NotAssigned):
            if isinstance(result, ConsumerBatch):
                self._target.seek(result.partition, result.records[0].offset)
            elif result is not None:
                self._target.seek(TopicPartition(result.topic, result.partition), result.offset)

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
