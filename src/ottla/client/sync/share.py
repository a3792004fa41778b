"""The blocking share consumer."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial

from ottla.client.arguments.validation import checked_arguments, hot_path
from ottla.client.consumer.deserializing import Deserializers
from ottla.client.errors import ClientClosed
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.runtime.foreign_errors import attribute_of
from ottla.client.runtime.loop_thread import shared_loop
from ottla.client.runtime.type_variables import ReadKeyT, ReadValueT
from ottla.client.serializers import Deserializer, PreparedDeserializer
from ottla.client.share import consumer as async_share
from ottla.client.share.records import ShareRecord, deserialize_all
from ottla.client.sync.base import Client, blocking, opened, within
from ottla.client.sync.handlers import run_handlers
from ottla.client.worker.batched import Batched
from ottla.client.worker.failures import FailedRecord
from ottla.client.worker.letters.policy import DeadLetters


@checked_arguments
class ShareConsumer(Client[async_share.ShareConsumer[ReadKeyT, ReadValueT]]):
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
        key_deserializer: Deserializer[ReadKeyT] | PreparedDeserializer[ReadKeyT] | None = None,
        value_deserializer: Deserializer[ReadValueT] | PreparedDeserializer[ReadValueT] | None = None,
        cluster: ClusterSettings | None = None,
        tracing: bool = False,
    ) -> None:
        self._loop = shared_loop()
        self._is_closing = False
        self._target = self._loop.run(
            opened(
                async_share.ShareConsumer,
                bootstrap,
                group=group,
                key_deserializer=key_deserializer,
                value_deserializer=value_deserializer,
                cluster=cluster,
                tracing=tracing,
            )
        )

    start = blocking(async_share.ShareConsumer.start)
    subscribe = blocking(async_share.ShareConsumer.subscribe)
    put_back = blocking(async_share.ShareConsumer.put_back)
    accept = blocking(async_share.ShareConsumer.accept)
    release = blocking(async_share.ShareConsumer.release)
    reject = blocking(async_share.ShareConsumer.reject)
    renew = blocking(async_share.ShareConsumer.renew)
    status = blocking(async_share.ShareConsumer.status)

    def process(
        self,
        handler: Callable[[ShareRecord[ReadKeyT, ReadValueT]], object]
        | Batched[ShareRecord[ReadKeyT, ReadValueT], object],
        *,
        concurrency: int = 1,
        on_error: Callable[[FailedRecord], object] | DeadLetters | None = None,
        until_end: bool = False,
        drain_timeout_ms: float = 30_000,
        stop_on_signal: bool = False,
    ) -> None:
        """Blocking form of `ottla.client.ShareConsumer.process`.

        The handler, the deserializers and `on_error` are plain functions, and run on up to `concurrency` other threads.
        A thread cannot be cancelled: after `drain_timeout_ms` its handler goes on, but its job is released. Ctrl-C
        stops gracefully, and is then raised unless `stop_on_signal` is set. A second one does not wait for the
        handlers.
        """
        options = async_share.queue_options(handler, concurrency, on_error, until_end, drain_timeout_ms)
        call = async_share.running_call_of(self._target)
        run_handlers(
            call,
            partial(call.process, options._replace(uses_threads=True)),
            stop_on_signal=stop_on_signal,
            loop=self._on_loop(asyncio.get_running_loop),
            wait=self._loop.run,
        )

    @hot_path
    def next_batch(
        self, timeout_ms: int | None = None, *, max_records: int = async_share.DEFAULT_MAX_RECORDS
    ) -> list[ShareRecord[ReadKeyT, ReadValueT]]:
        """Blocking form of `ottla.client.ShareConsumer.next_batch`."""
        self._loop.check_usable()
        raw: list[ShareRecord] = []
        deserializers: list[Deserializers] = []
        is_abandoned = False

        async def take() -> None:
            taken, functions = await async_share.next_raw(self._target, timeout_ms, max_records)
            if is_abandoned:
                self._target.put_back(*taken)
            else:
                raw.extend(taken)
                deserializers.extend(functions)

        try:
            self._loop.run(take())
            records = deserialize_all(raw, deserializers)
            if len(records) < len(raw):
                self.put_back(*raw[len(records) :])
        except BaseException as error:
            is_abandoned = True
            kept = 1 if attribute_of(error, "consumer_record") is not None else 0
            self._on_loop(lambda: self._target.put_back(*raw[kept:]))
            raise
        return records

    @hot_path
    def next_record(self, timeout_ms: int | None = None) -> ShareRecord[ReadKeyT, ReadValueT] | None:
        """Blocking form of `ottla.client.ShareConsumer.next_record`."""
        records = self.next_batch(timeout_ms, max_records=1)
        return records[0] if records else None  # no function call, after which Ctrl-C could drop the record

    def __iter__(self) -> Iterator[ShareRecord[ReadKeyT, ReadValueT]]:
        """Iterate over records until the consumer is closed."""
        try:
            yield from iter(self.next_record, None)
        except ClientClosed:
            if not self._is_closing:
                raise

    @hot_path
    @contextmanager
    def processing(self, *records: ShareRecord) -> Iterator[None]:
        """Renew locks during a `with` block, then accept or release. See `ottla.client.ShareConsumer.processing`."""
        yield from within(self._loop, self._target.processing(*records))

    def close(self) -> None:
        """Close the consumer, also from another thread or a signal handler. See `ottla.client.ShareConsumer.close`."""
        if self._loop.is_alive:
            self._is_closing = True
            self._loop.run(self._target.close())
