"""The producer's public interface.

    async with Producer("localhost:9092") as producer:
        stored = await producer.send("orders", b"value", key=b"key")
        print(stored.offset)

Defaults match Kafka 4.0 (idempotent, acks=all, 5 ms linger), except that batches are larger, because the cost per
request dominates in Python.
"""

import asyncio
import sys
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass
from types import MappingProxyType, TracebackType
from typing import Any, Final, Generic, Self

from ottla.client.arguments.forms import HeadersLike, as_headers, poll_timeout_ms
from ottla.client.arguments.validation import (
    NON_NEGATIVE,
    POSITIVE,
    POSITIVE_INT32,
    check_settings,
    checked_arguments,
    conform,
    hot_path,
    wrong_type,
)
from ottla.client.errors import BufferFull, ClientClosed, DeliveryExpired
from ottla.client.network.cluster import Cluster
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.network.time_limits import CLEANUP_SECONDS
from ottla.client.network.wait_notice import WaitNotice
from ottla.client.partitioner import DEFAULT_PLACEMENT, KEY_PLACEMENTS, Partitioner
from ottla.client.producer.accumulator import Accumulator, AccumulatorSettings
from ottla.client.producer.batching import ProducerBatch, max_record_bytes
from ottla.client.producer.closing import Closing, giving_way_to
from ottla.client.producer.delivery import Delivery
from ottla.client.producer.failures import Failures, first_unreported
from ottla.client.producer.idempotence import Sequencing
from ottla.client.producer.own_records import OwnRecords
from ottla.client.producer.results import RecordMetadata, Written
from ottla.client.producer.router import OutgoingRecord, RecordRouter, TopicQueues
from ottla.client.producer.runs import Run, ValueRun
from ottla.client.producer.sender import Sender, SenderSettings
from ottla.client.producer.serializing import ANY_VALUE, RecordSerializers
from ottla.client.producer.turns import LONG_HOLD_SECONDS, NOT_READ
from ottla.client.runtime.at_exit import OpenProducer, exit_flush
from ottla.client.runtime.logs import client_logger, records_text
from ottla.client.runtime.type_variables import SentKeyT, SentValueT
from ottla.client.serializers import AnySerializer
from ottla.common.clock import Clock
from ottla.common.records.compression import Codec, deflate
from ottla.common.records.record import Headers
from ottla.errors import KafkaError, RequestTimedOut
from ottla.model import TopicPartition
lazy from ottla.client.group.offsets import GroupMetadata, OffsetAndMetadata
lazy from ottla.client.producer import transactions
lazy from ottla.client.producer.preparing import prepare_in_order
lazy from ottla.client.producer.transactions import TransactionManager
lazy from ottla.client.runtime.tracing import Tracing

MAX_IDEMPOTENT_IN_FLIGHT: Final = 5
"""Brokers detect duplicates only among a producer's last five batches."""
MIN_LOOKUP_SECONDS: Final = 5.0
"""How long a lookup may wait for a silent broker if `max_block_ms` is shorter, so that a first send can succeed."""
ACKS: Final = {"all": -1, "-1": -1, "0": 0, "1": 1, -1: -1, 0: 0, 1: 1}

_NOT_ITERABLE_BY_ROWS: Final = (
    ("pandas", "DataFrame", 'its rows, such as `frame.to_dict("records")`'),
    ("polars", "DataFrame", "its rows, such as `frame.iter_rows(named=True)`"),
    ("pydantic.main", "BaseModel", "a list of values; use `send` for a single one"),
    ("pydantic.v1.main", "BaseModel", "a list of values; use `send` for a single one"),
)
"""The module and name of each class, and what to pass instead. None is imported: a program with such a value has it."""

_WITHOUT_TRANSACTION: Final = nullcontext(0)
_WITHOUT_SPAN: Final = nullcontext()

_log = client_logger(__name__)


@dataclass(frozen=True, slots=True)
class ProducerSettings:
    """Producer settings. Most are named as in Kafka.

    Attributes:
        acks: 0, 1 or "all", as a number or as text.
        enable_idempotence: Write each batch once and in order. Ignored unless acks is "all".
        compression_type: "none", "gzip", "snappy", "lz4" or "zstd".
        compression_level: The codec's level, or None for its default.
        batch_size: The target batch size in bytes, before compression.
        linger_ms: How long a batch waits for more records; capped at half of `delivery_timeout_ms`. A batch does not
            wait if `send` has begun it.
        buffer_memory: The limit in bytes for undelivered batches.
        max_block_ms: How long `send` and `enqueue` wait for metadata or buffer space.
        max_request_size: The limit in bytes for a request, and thus for a record.
        max_in_flight: The limit of unacknowledged requests per connection; capped at 5 with idempotence.
        delivery_timeout_ms: How long a record is retried.
        transactional_id: Enables transactions, and fences earlier producers with this id.
        transaction_timeout_ms: The coordinator aborts a transaction that stays open longer.
        partitioner: How keys are placed, by librdkafka's names. "murmur2_random" matches the Java client,
            "consistent_random" librdkafka's default (CRC-32) and "fnv1a_random" Sarama. Without "_random", records
            that have no key all go to one partition. "random" ignores keys.
    """

    acks: int | str = "all"
    enable_idempotence: bool = True
    compression_type: str = "none"
    compression_level: int | None = None
    batch_size: int = 65_536
    linger_ms: float = 5
    buffer_memory: int = 33_554_432
    max_block_ms: int = 60_000
    max_request_size: int = 1_048_576
    max_in_flight: int = 5
    delivery_timeout_ms: int = 120_000
    transactional_id: str | None = None
    transaction_timeout_ms: int = 60_000
    partitioner: str = DEFAULT_PLACEMENT

    def __post_init__(self) -> None:
        check_settings(
            self,
            batch_size=NON_NEGATIVE,
            linger_ms=NON_NEGATIVE,
            buffer_memory=NON_NEGATIVE,
            max_block_ms=NON_NEGATIVE,
            max_request_size=POSITIVE,
            max_in_flight=POSITIVE,
            delivery_timeout_ms=POSITIVE,
            transaction_timeout_ms=POSITIVE_INT32,
        )
        if self.partitioner not in KEY_PLACEMENTS:
            raise ValueError(f"partitioner is {self.partitioner!r}; expected one of {', '.join(KEY_PLACEMENTS)}")


@checked_arguments
class Producer(Generic[SentKeyT, SentValueT]):
    """Sends records to any Kafka-compatible cluster. Tasks on one event loop may share it.

    Leaving an `async with` block calls `close`. If an exception or a cancellation has ended the block, it is raised
    after the close, and an error of the close is only logged. If a subclass's `close` leaves the producer open, the
    block flushes instead.

    Type checkers infer the types of keys and values from the serializers, as in `Producer[str, Order]`.

    Args:
        bootstrap: HOST:PORT addresses, as a list or separated by commas.
        settings: Batching, delivery and transaction settings.
        key_serializer: Converts keys to bytes. The default accepts bytes and text.
        value_serializer: The same for values.
        partitioner: A function that selects partitions, in place of `settings.partitioner`.
        cluster: Connection and retry settings.
        clock: The source of record timestamps.
        tracing: Whether to continue the application's OpenTelemetry traces, which needs the extra `tracing`. Each
            record then names the current span in its headers, and each call of `send` or `send_many` has a span.

    Raises:
        ValueError: An address or setting is invalid.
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
        self._settings = settings = settings or ProducerSettings()
        self._tracing = Tracing() if tracing else None
        self._cluster = Cluster(bootstrap, cluster, creates_topics=True)
        acks = _acks(settings.acks)
        self._accumulator = Accumulator(
            AccumulatorSettings(
                batch_size=settings.batch_size,
                linger_ms=float(min(settings.linger_ms, settings.delivery_timeout_ms / 2)),
                buffer_memory=settings.buffer_memory,
                max_request_size=settings.max_request_size,
                delivery_timeout_ms=settings.delivery_timeout_ms,
                codec=_codec(settings.compression_type, settings.compression_level),
                level=settings.compression_level,
            ),
            self._cluster.loop_guard,
            on_due=self._wake_sender,
        )
        is_idempotent = settings.enable_idempotence and acks == -1
        sequencing = Sequencing(is_idempotent=is_idempotent, is_transactional=settings.transactional_id is not None)
        self._transactions: TransactionManager | None = None
        if settings.transactional_id is not None:
            if not settings.transactional_id or not is_idempotent:
                raise ValueError("transactions require a non-empty transactional_id, idempotence and acks='all'")
            self._transactions = transactions.TransactionManager(
                self._cluster, settings.transactional_id, settings.transaction_timeout_ms, sequencing, self._wake_sender
            )
        in_flight = min(settings.max_in_flight, MAX_IDEMPOTENT_IN_FLIGHT) if is_idempotent else settings.max_in_flight
        self._sender = Sender(
            self._cluster,
            self._accumulator,
            SenderSettings(acks, is_idempotent, in_flight, settings.max_request_size, settings.transactional_id),
            sequencing,
            self._transactions,
            self._on_failure,
        )
        self._router = RecordRouter(
            self._cluster.topics,
            self._cluster.loop_guard,
            self._accumulator,
            stick_bytes=settings.batch_size,
            wall_ms=None if clock is None else clock.wall_ms,
            serializers=RecordSerializers(key_serializer, value_serializer),
            partitioner=partitioner,
            placement=settings.partitioner,
            add_trace=None if self._tracing is None else self._tracing.with_current_span,
        )
        self._cluster.idle_topics = self._router.idle_topics
        self._failures = Failures()
        self._wait_notice = WaitNotice(self._describe_wait)
        self._at_exit = OpenProducer(
            count_pending=self._pending_count,
            count_settled=lambda: self.delivered_count + self.failed_count,
            last_error=self._delaying_error,
            log_failures=self._failures.log_unnoticed,
            is_transactional=self._transactions is not None,
        )
        exit_flush.add(self._at_exit)

    # ---- lifecycle

    async def start(self) -> None:
        """Connect to the cluster. A transactional producer also fences its predecessors.

        Raises:
            ClusterUnreachable: No bootstrap address responds.
            KafkaError: The coordinator rejected the transactional id or timeout.
        """
        await self._cluster.start()
        if self._transactions is not None:
            async with self._cluster.time_limit():
                await self._transactions.initialize()

    async def close(self, timeout_ms: float | None = None) -> None:
        """Stop accepting records, deliver the buffer and disconnect. An open transaction is aborted with a warning.

        A close that is cancelled goes on until each record is delivered or has failed. It then logs any loss and raises
        the cancellation. So `asyncio.timeout` does not shorten a close; pass `timeout_ms` instead, or call `abandon` to
        stop at once.

        Args:
            timeout_ms: How long to wait at most. By default, each record is retried for its `delivery_timeout_ms`.

        Raises:
            DeliveryExpired: `timeout_ms` has passed. The remaining records may or may not be stored.
            KafkaError: As for `flush`. After either error, the producer is closed.
        """
        limit_ms = poll_timeout_ms(timeout_ms)
        self._cluster.check_loop()
        failed_before = self.failed_count
        closing = Closing(self._wait_notice)
        try:
            with self._wait_notice.in_close(sys.exception()):
                await closing.wait_for(self._deliver_or_abort, None if limit_ms is None else limit_ms / 1000)
        except KeyboardInterrupt:
            await self.abandon()
            raise
        awaited = self._describe_awaited()
        with closing.putting_off_cancellation():
            await self.abandon()

        if closing.has_timed_out:
            self._failures.take_error()  # `abandon` has logged these, and the end of a block must not raise them again
            closing.failure = DeliveryExpired(f"the producer was closed after waiting {limit_ms} ms for {awaited}")
        closing.raise_outcome(self.failed_count - failed_before)

    async def _deliver_or_abort(self) -> None:
        """The work of a close. If it is cancelled, another call continues it."""
        self._accumulator.refuse(ClientClosed())
        if self._transactions is None:
            await self.flush()
            return
        if self._transactions.is_forgotten:
            _log.warning(
                "aborting the open transaction, because the producer was closed without a commit; "
                "commit or abort it first"
            )
        await self._abort_quietly()

    async def abandon(self) -> None:
        """Close immediately. Undelivered records fail with `DeliveryExpired`."""
        self._cluster.check_loop()
        self._accumulator.refuse(ClientClosed())
        self._accumulator.close()
        try:
            await self._sender.close()
            if self._transactions is not None:
                await self._transactions.close()
        finally:
            self._failures.log_unnoticed()
            self._at_exit.is_closed = True  # only now, or an exit after Ctrl-C in `close` could overtake that log line
            await self._cluster.close()

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:
            await self.abandon()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with self._wait_notice.in_close(error), giving_way_to(error, self):
            try:
                await self.close()
            except (Exception, asyncio.CancelledError) as failure:
                # A subclass's `close` may have ended before it called ours, and the buffer must still be delivered.
                with giving_way_to(failure, self):
                    await Producer.close(self)
                raise
            if not self._cluster.is_closed:  # a subclass keeps it open, perhaps to share it
                failed_before, closing = self.failed_count, Closing(self._wait_notice)
                await closing.wait_for(self.flush, None)
                closing.raise_outcome(self.failed_count - failed_before)

    def __del__(self) -> None:
        if (at_exit := getattr(self, "_at_exit", None)) is not None:  # unless the constructor has raised
            at_exit.report(is_last=True)

    def _describe_wait(self) -> str:
        """Under `asyncio.run`, the first two presses of Ctrl-C only cancel a close. The third ends its wait."""
        risk = "lose records" if self._transactions is None else "leave the transaction open until it times out"
        return f"waiting for {self._describe_awaited()}; press Ctrl-C repeatedly to stop waiting, which may {risk}"

    def _describe_awaited(self) -> str:
        count = self._pending_count()
        if self._transactions is not None and not count:
            return f"the end of the transaction ({self._obstacle()})"
        return f"the delivery of {records_text(count)} ({self._obstacle()})"

    def _obstacle(self) -> str:
        return self._cluster.limits.describe_obstacle(self._delaying_error())

    def _delaying_error(self) -> KafkaError | None:
        """Return the error that holds up the oldest pending record, if there is one."""
        if not (batches := self._accumulator.unsettled):
            return None
        queue = batches[0].queue
        return self._cluster.topic_errors.get(queue.partition.topic) or self._sender.last_error or queue.last_error

    def _describe_delay(self) -> str:
        """Return a suffix that names the error for which the buffer is not emptied, if there is one."""
        error = self._delaying_error()
        return "" if error is None else f" (last error: {error})"

    def _pending_count(self) -> int:
        return self._accumulator.pending_count

    # ---- records

    @hot_path
    async def send(
        self,
        topic: str,
        value: SentValueT | None,
        *,
        key: SentKeyT | None = None,
        partition: int | None = None,
        headers: HeadersLike = (),
        timestamp_ms: int | None = None,
    ) -> RecordMetadata:
        """Send a record and wait until it is stored. For many records in a row, `enqueue` is much faster.

        If this call is cancelled, the record may still be stored. In a transaction, a `KafkaError` prevents the commit,
        as does a cancellation that comes before the record is in the buffer.

        Args:
            topic: The topic name.
            value: The value, or None for a tombstone.
            key: The key, which selects the partition by default.
            partition: An explicit partition number.
            headers: A dict, or pairs of name and value. Values are bytes, text or None.
            timestamp_ms: The record's timestamp; by default the current time.

        Returns:
            The record's partition, offset and timestamp.

        Raises:
            ValueError: The timestamp is out of range.
            TypeError: The key, value or a header has an unsupported type.
            MessageTooLarge: The record exceeds `max_request_size`.
            UnknownTopicOrPartition: The topic or partition does not exist.
            BufferFull: No buffer space became free in time.
            RuntimeError: The producer is transactional and no transaction is open.
            DeliveryExpired: The record was not acknowledged within `delivery_timeout_ms`.
            KafkaError: The broker refused the record, the producer is closed, or it or its transaction has failed.
            Exception: A serializer failed, for example with `RegistryError`. The record is not sent.
        """
        with self._send_span(topic):
            delivery = await self.enqueue(
                topic, value, key=key, partition=partition, headers=headers, timestamp_ms=timestamp_ms
            )
            self._accumulator.skip_linger_if_alone(delivery._batch)
            return await delivery

    send_and_wait = send
    """The same as `send`."""

    @hot_path
    async def enqueue(
        self,
        topic: str,
        value: SentValueT | None,
        *,
        key: SentKeyT | None = None,
        partition: int | None = None,
        headers: HeadersLike = (),
        timestamp_ms: int | None = None,
    ) -> Delivery:
        """Put a record in the buffer, and return before it is stored. Takes the arguments of `send`.

        This waits for the topic's metadata and for buffer space, up to `max_block_ms`. If your code has kept the event
        loop from running, as a loop over a database cursor does, it also waits briefly for the earlier records.

        Returns:
            A `Delivery` to await. If it is never awaited, its error is logged, and raised by `flush` or `close`.

        Raises:
            Exception: As for `send`, except for the errors of the delivery.
        """
        if self._transactions is None:
            placed = self._router.send(topic, value, key, partition, headers, timestamp_ms)
            if type(placed) is Delivery:
                return placed
            if type(placed) is OutgoingRecord:
                return await self._place_in_turn(placed)
        return await self._enqueue_in_steps(topic, value, key, partition, headers, timestamp_ms)

    async def _enqueue_in_steps(
        self, topic: str, value: Any, key: Any, partition: int | None, headers: HeadersLike, timestamp_ms: int | None
    ) -> Delivery:
        """The slow path of `enqueue`. It also prepares serializers and checks the transaction."""
        router = self._router
        with self._sending() as transaction:
            if not router.serializers.is_ready(topic, key, value):
                await prepare_in_order(router.serializers, topic, key, value)
            record = router.record(topic, value, key, partition, headers, timestamp_ms)
            return self._place_now(record, transaction) or await self._place_in_turn(record)

    @hot_path
    async def send_many(
        self,
        topic: str,
        values: Iterable[SentValueT | None] | AsyncIterable[SentValueT | None],
        *,
        key: Callable[[Any], SentKeyT | None] | None = None,
        headers: HeadersLike = (),
    ) -> int:
        """Send a record for each value, and wait until all are stored. This is the fastest way to send many records.

        The records get the partitions and the order that a loop over `enqueue` would give them. The call waits and
        raises only for its own records. Once one of them has failed, it reads no further values.

        Args:
            topic: The topic name.
            values: An iterable or an async iterable. Each value is serialized before the next one is read.
            key: A function that returns the key for a value. By default, the records have no key.
            headers: The headers that every record gets, as for `send`.

        Returns:
            The number of records.

        Raises:
            KafkaError: A record failed. Records that were already on their way may have been stored after it.
            TypeError: `values` is a single string, bytes object, dict, data frame or Pydantic model.
            Exception: `values`, `key` or a serializer has raised it. The earlier records are still delivered.
        """
        topic, pairs = check_bulk_arguments(topic, values, key, headers)
        self._cluster.check_loop()
        source = iter(()) if isinstance(values, AsyncIterable) else iterate_values(values)
        with self._send_span(topic) as span:
            run = ValueRun(self._router, topic, source, key, pairs)
            try:
                if isinstance(values, AsyncIterable):
                    await self._prepare_for_many(topic, key)
                    await self._append_as_they_come(run, values)
                else:
                    with self._sending() as transaction:
                        await self._prepare_for_many(topic, key)
                        await self._append_run(run, transaction)
                        if run.error is not None:
                            raise run.error  # inside the block, so that a commit that waits for all the values fails
            except Exception:  # the earlier records are still delivered, and an error of theirs is raised instead
                await self._wait_for(run.own)
                raise
            await self._wait_for(run.own)
            self._set_record_count(span, run.count)
        return run.count

    def _send_span(self, topic: str) -> AbstractContextManager[Any]:
        """Return the block in which a `send` or `send_many` runs. Any thread may use it."""
        return _WITHOUT_SPAN if self._tracing is None else self._tracing.send_span(topic)

    def _set_record_count(self, span: Any, count: int) -> None:
        if self._tracing is not None:
            self._tracing.set_record_count(span, count)

    async def _prepare_for_many(self, topic: str, key: object) -> None:
        """Prepare the serializer for values, and also the one for keys if there is a `key` function."""
        if not self._router.serializers.is_ready(topic, key, ANY_VALUE):
            await prepare_in_order(self._router.serializers, topic, key, ANY_VALUE)

    async def _append_as_they_come(self, run: ValueRun, values: AsyncIterable[Any]) -> None:
        """Each value is a send of its own, so that the source may commit a transaction between two of them."""
        async for value in values:
            if run.own.error is None:  # a record may have failed while the source was waiting
                record = run.record_of(value)
                delivery = self._router.place_now(record) if self._transactions is None else None
                run.note_appended((delivery or await self._enqueue_record(record))._batch)
            if run.own.error is not None:
                break

    async def _wait_for(self, own: OwnRecords) -> None:
        """Send the records of a `send_many` now, wait for their results, and raise the first error."""
        self.send_buffered()
        await own.wait()
        own.raise_error()

    def _sending(self) -> AbstractContextManager[int]:
        """Return the context manager around adding records. Its value is the number of the open transaction, or 0."""
        self._cluster.check_loop()
        return _WITHOUT_TRANSACTION if self._transactions is None else transactions.Sending(self._transactions)

    async def _enqueue_record(self, record: OutgoingRecord) -> Delivery:
        """Like `enqueue`, for a record that is already serialized."""
        with self._sending() as transaction:
            return self._place_now(record, transaction) or await self._place_in_turn(record)

    async def _append_run(self, run: Run, transaction: int) -> None:
        """Put all records of a run into batches. An error concerns the record at the index `run.count`."""
        while True:
            if self._router.turns.is_due(NOT_READ):  # this also begins a hold, so that a slow first value is noticed
                await self._let_sender_run()
            if self._transactions is not None:
                self._transactions.check_writable(transaction)
            if (record := run.append_some()) is not None:
                record.transaction = transaction
                run.note_appended((await self._place_blocking(record))._batch)
            elif run.is_done:
                return

    def _place_now(self, record: OutgoingRecord, transaction: int) -> Delivery | None:
        if self._transactions is not None:
            record.transaction = transaction
            self._transactions.check_writable(transaction)
        return self._router.place_now(record)

    async def _place_in_turn(self, record: OutgoingRecord) -> Delivery:
        """Wait for whatever has kept a record out of its batch: a turn of the event loop, metadata or memory."""
        if self._router.turns.is_due(record.wall_ns):
            await self._let_sender_run()
        return await self._place_blocking(record)

    async def _let_sender_run(self) -> None:
        """Give the event loop to the sender, even if the application never waits for anything else.

        One turn of the loop sends a batch on an open connection. But opening a connection takes dozens of turns and
        several round trips, and would time out at one turn for each row of a slow source. So after the application has
        held the loop for long, this waits for the oldest batch, for up to a tenth of that time.
        """
        held_seconds = self._router.turns.held_seconds()
        if held_seconds >= LONG_HOLD_SECONDS and (batches := self._accumulator.unsettled):
            await asyncio.wait([batches[0].done], timeout=min(held_seconds / 10, self._settings.max_block_ms / 1000))
        else:
            await asyncio.sleep(0)
        self._router.turns.begin_hold()

    async def flush(self) -> None:
        """Send all buffered records now and wait for their results.

        Raises:
            KafkaError: The first error of a record whose `Delivery` was not awaited.
        """
        self.send_buffered()
        error: KafkaError | None = None
        batches = self._accumulator.unsettled
        with self._wait_notice.after(sys.exception()):
            while batches:
                for batch in batches:
                    if not batch.done.done():
                        await asyncio.wait([batch.done])
                error = error or first_unreported(batches)
                batches = [part for batch in batches for part in batch.parts]  # the halves of those that were too large
        error = self._failures.take_error() or error  # a concurrent flush may have taken the failures
        if error is None and self._transactions is not None:
            error = self._transactions.error
        if error is not None:
            raise error

    def send_buffered(self) -> None:
        """Start sending all buffered records without waiting for `linger_ms` or for the results."""
        self._cluster.check_loop()
        self._accumulator.flush()

    async def partitions_of(self, topic: str, patience_ms: float | None = None) -> list[TopicPartition]:
        """Look up a topic's partitions. This creates the topic if auto-creation is enabled.

        Args:
            topic: The topic name.
            patience_ms: How long to wait for the topic; by default `max_block_ms`.

        Returns:
            The partitions in order.

        Raises:
            UnknownTopicOrPartition: The topic does not exist.
        """
        queues = await self._queues_of(topic, patience_ms)
        return [queue.partition for queue in queues.queues[: queues.count]]

    @property
    def delivered_count(self) -> int:
        """The number of records acknowledged or, with acks=0, written to a socket."""
        return self._accumulator.delivered_count

    @property
    def failed_count(self) -> int:
        """The number of records that failed."""
        return self._accumulator.failed_count

    @property
    def written(self) -> Mapping[TopicPartition, Written]:
        """The record count, size and offset range delivered to each partition."""
        return MappingProxyType(self._accumulator.written)

    # ---- transactions

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        """Run an `async with` block as a transaction: commit at its end, abort if it or the commit fails.

        Raises:
            KafkaError: As for `begin_transaction` and `commit_transaction`.
        """
        await self.begin_transaction()
        try:
            yield
            await self.commit_transaction()
        except BaseException:
            await self._abort_quietly()
            raise

    async def begin_transaction(self) -> None:
        """Open a transaction. It includes the records that any task sends until it ends.

        Raises:
            ValueError: The producer has no `transactional_id`.
            RuntimeError: The previous transaction has not ended.
            KafkaError: The producer was fenced or the coordinator is unavailable.
        """
        await self._require_transactions().begin(self._discard)

    async def send_offsets_to_transaction(
        self, offsets: Mapping[TopicPartition, int | OffsetAndMetadata], group: GroupMetadata | str
    ) -> None:
        """Commit a consumer group's offsets if and only if the open transaction commits.

        Args:
            offsets: The next offset to read for each partition.
            group: `Consumer.group_metadata()`. A plain group id does not fence consumers that lost their partitions.

        Raises:
            RuntimeError: No transaction is open.
            KafkaError: The offsets were rejected, for example after a rebalance. The transaction must be aborted.
        """
        await self._require_transactions().send_offsets(offsets, group)

    async def commit_transaction(self) -> None:
        """Wait for sends in progress, flush and commit the open transaction.

        If this is cancelled, a commit that was already requested completes in the background; otherwise the next
        `begin_transaction` aborts the transaction. To commit it in either case, call this again.

        Raises:
            RuntimeError: No transaction is open.
            CommitOutcomeUnknown: The coordinator did not confirm the commit in time. Call this again, or close.
            ProducerFenced: A newer producer has this id or, before Kafka 4.0, the transaction timed out. Close it.
            ConnectionLost: No record was acknowledged for `api_timeout_ms`. Call this again, or abort.
            KafkaError: A record or offset failed, or the transaction timed out. The transaction must be aborted.
        """
        await self._require_transactions().commit(self.flush)

    async def abort_transaction(self) -> None:
        """Abort the open transaction. Its unacknowledged records fail with `TransactionAborted`.

        Raises:
            RuntimeError: No transaction is open, or the outcome of its commit is unknown.
            KafkaError: The producer was fenced or the coordinator is unavailable.
        """
        await self._require_transactions().abort(self._discard)

    async def _abort_quietly(self) -> None:
        """Abort if possible. Otherwise the next `begin_transaction` or the transaction timeout does it."""
        with self._wait_notice.after(sys.exception()), suppress(KafkaError, RuntimeError, TimeoutError):
            async with self._cluster.limits.patience(CLEANUP_SECONDS, self._cluster.progress):
                await self.abort_transaction()

    def _require_transactions(self) -> TransactionManager:
        self._cluster.check_open()
        if self._transactions is None:
            raise ValueError("this producer is not transactional; set ProducerSettings.transactional_id")
        return self._transactions

    # ---- internals

    async def _queues_of(self, topic: str, patience_ms: float | None = None) -> TopicQueues:
        patience_ms = self._settings.max_block_ms if patience_ms is None else patience_ms
        async with _lookup_timeout(self._cluster, topic, patience_ms):
            await self._cluster.topic(conform("topic", topic, str), patience_ms)
        queues = self._router.queues_of(topic)
        assert queues is not None
        return queues

    async def _look_up(self, record: OutgoingRecord) -> None:
        """Wait until the record's topic and partition are known. Raises `UnknownTopicOrPartition`."""
        topic, partition = record.topic, record.partition
        queues = await self._queues_of(topic)
        if partition is not None and partition >= queues.count:  # the topic may have grown
            async with _lookup_timeout(self._cluster, topic, self._settings.max_block_ms):
                await self._cluster.refresh()
            await self._queues_of(topic)
        self._router.check_partition(record)

    async def _place_blocking(self, record: OutgoingRecord) -> Delivery:
        """Wait for the record's metadata and for memory, and put it into a batch."""
        deadline = asyncio.get_running_loop().time() + self._settings.max_block_ms / 1000
        while True:
            try:
                delivery = await self._place_when_free(record, deadline)
            except TimeoutError:
                raise self._buffer_full(record.topic) from None
            if delivery is not None:
                self._router.turns.begin_hold()
                return delivery
            await self._look_up(record)

    async def _place_when_free(self, record: OutgoingRecord, deadline: float) -> Delivery | None:
        """Wait in line for memory, or return None if the record needs a lookup. Raises `TimeoutError` at the deadline.

        Try before each wait: if the buffer is empty, no batch would end a wait for memory.
        """
        try:
            while True:
                self._check_placeable(record)
                delivery = self._router.place(record)
                if delivery is not None or not self._router.is_routable(record):
                    return delivery
                size_bytes = max_record_bytes(record.key, record.value, record.headers)
                async with asyncio.timeout_at(deadline):
                    await self._accumulator.wait_in_line(record, size_bytes)
        finally:
            self._accumulator.leave_line(record)

    def _check_placeable(self, record: OutgoingRecord) -> None:
        """Raise if a record that has waited must no longer go into a batch."""
        if record.owner is not None and record.owner.error is not None:
            raise record.owner.error
        if self._transactions is not None:
            self._transactions.check_writable(record.transaction)
        self._accumulator.check_accepting()

    def _buffer_full(self, topic: str) -> BufferFull:
        return BufferFull(
            f"{topic}: no buffer space within {self._settings.max_block_ms} ms{self._describe_delay()}; "
            f"buffer.memory is {self._settings.buffer_memory} bytes"
        )

    async def _discard(self, error: KafkaError) -> None:
        await self._sender.discard(error)

    def _wake_sender(self) -> None:
        self._sender.wake()

    def _on_send_failure(self, transaction: int, error: BaseException) -> None:
        if self._transactions is not None:
            self._transactions.fail_send(transaction, error)

    def _on_failure(self, batch: ProducerBatch) -> None:
        assert batch.error is not None
        if self._transactions is not None:
            self._transactions.fail(batch.error)
        else:
            self._failures.add(batch)


@asynccontextmanager
async def _lookup_timeout(cluster: Cluster, topic: str, patience_ms: float) -> AsyncIterator[None]:
    """Limit the wait for a broker that does not respond.

    The limit is a second longer than `patience_ms`. A lookup that does get responses then ends first, with a more
    precise error such as `UnknownTopicOrPartition`.
    """
    seconds = max(patience_ms / 1000 + 1, MIN_LOOKUP_SECONDS)
    began_at = asyncio.get_running_loop().time()
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        reason = f"no metadata within {seconds:g} s{cluster.limits.describe_last_error(since=began_at)}"
        raise RequestTimedOut(f"topic {topic!r}: {reason}; see max.block.ms") from None


def wait_notice(producer: Producer) -> WaitNotice:
    """Return the block that explains a long wait for this producer. For callers that have been interrupted."""
    return producer._wait_notice


def check_bulk_arguments(topic: object, values: object, key: object, headers: HeadersLike) -> tuple[str, Headers]:
    """Refuse arguments that `send_many` would misread, and return the topic and the headers."""
    if isinstance(values, str | bytes | bytearray | Mapping):
        raise wrong_type("values", values, "a list of values; use `send` for a single one")
    if key is not None and not callable(key):
        raise wrong_type("key", key, 'a function that returns the key for a value, such as `lambda value: "kitchen"`')
    name: str = conform("topic", topic, str)
    return name, as_headers(headers) if headers else ()


def iterate_values(values: Iterable[Any]) -> Iterator[Any]:
    """Return the iterator for `send_many`, unless it would yield columns or fields. A subclass may define its own."""
    for module, name, expected in _NOT_ITERABLE_BY_ROWS:
        kind: Any = getattr(sys.modules.get(module), name, None)
        if kind in type(values).__mro__ and type(values).__iter__ is kind.__iter__:
            raise wrong_type("values", values, expected)
    return iter(values)


async def partition_count(producer: Producer, topic: str) -> int:
    """Look up a topic as part of a send. For callers that run the partitioner themselves."""
    transaction = 0 if producer._transactions is None else producer._transactions.number
    try:
        return (await producer._queues_of(topic)).count
    except (KafkaError, asyncio.CancelledError) as error:
        producer._on_send_failure(transaction, error)
        raise


def record_router(producer: Producer) -> RecordRouter:
    """Return what a `Run` needs to append records. For callers of `enqueue_run`."""
    return producer._router


async def enqueue_run(producer: Producer, run: Run) -> None:
    """Like `enqueue` for each record. After an error, `run.count` says how many are in the buffer."""
    with producer._sending() as transaction:
        await producer._append_run(run, transaction)


def _acks(acks: int | str) -> int:
    try:
        return ACKS[acks]
    except KeyError:
        raise ValueError(f"acks must be 0, 1 or 'all', not {acks!r}") from None


def _codec(name: str, level: int | None) -> Codec:
    try:
        codec = Codec.named(name)
    except KeyError:
        raise ValueError(f"unknown compression type {name!r}; expected none, gzip, snappy, lz4 or zstd") from None
    deflate(codec, b"trial")  # imports the codec's library, because the first batch may be sent only at exit
    if level is not None:
        try:
            deflate(codec, b"trial", level)
        except Exception as error:  # each library has its own limits and exception
            raise ValueError(f"compression_level is {level}, which {name} does not support: {error}") from None
    return codec
