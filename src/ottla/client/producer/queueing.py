"""The asyncio producer behind the blocking one. It also takes records from other threads, through its `Inbox`.

It keeps two promises. The records of one thread reach a partition in the order in which the thread gave them. And a
record that is in the inbox is delivered, or its failure is reported.

For the order, a call that must come after the records in the inbox, such as `send`, a flush or a commit, first waits
until they are in batches. For the delivery, each backlog has a task that waits for metadata or buffer space. That task
belongs to no call, so Ctrl-C does not cancel it. A record that it cannot place fails like a batch: it is counted and
logged, and `flush` raises its error unless the application has seen it.
"""

import asyncio
import math
import sys
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ottla.client.errors import ClientClosed, DeliveryExpired, TransactionAborted
from ottla.client.network.time_limits import CLEANUP_SECONDS
from ottla.client.producer.batching import ProducerBatch
from ottla.client.producer.delivery import Delivery
from ottla.client.producer.inbox import Inbox, size_of
from ottla.client.producer.own_records import OwnRecords
from ottla.client.producer.producer import Producer
from ottla.client.producer.results import RecordMetadata
from ottla.client.producer.router import OutgoingRecord
from ottla.client.runtime.logs import client_logger
from ottla.errors import InvalidTopicException, KafkaError, UnknownServerError

NO_TRANSACTION: Final = -1

_log = client_logger(__name__)

type Backlog = deque[OutgoingRecord]
"""A topic's waiting records. They are all of one transaction, because its end waits for them or fails them."""


class QueueingProducer(Producer):
    """Must be created on its event loop."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        schedule = partial(asyncio.get_running_loop().call_soon_threadsafe, self._drain)
        self.inbox = Inbox(self._router, self._accumulator, schedule)
        self.router = self._router
        self.transactions = self._transactions
        self._backlogs = self.inbox.backlogs
        self._tasks: set[asyncio.Task[None]] = set()
        self._requests: deque[tuple[OutgoingRecord, Callable[[Delivery], object]]] = deque()
        self._watchers: dict[OutgoingRecord, list[Callable[[Delivery], object]]] = {}
        self._at_exit.flush = self._flush_at_exit

    # ---- for application threads

    def cached_partition_count(self, topic: str) -> int:
        """Return a topic's number of partitions, or 0 if it must be looked up."""
        info = self._cluster.topics.get(topic)
        return 0 if info is None else len(info.partitions)

    def when_placed(self, record: OutgoingRecord, callback: Callable[[Delivery], object]) -> None:
        """Have the loop call `callback` once the record has a `Delivery`."""
        self._requests.append((record, callback))
        self.inbox.wake()

    async def wait_for_space(self, record: OutgoingRecord) -> None:
        """Wait until the inbox may take this record. Raises `BufferFull`.

        It may once there is room, or once the backlogs have no older record, so later records cannot keep it waiting.
        """
        self._drain()
        inbox, began = self.inbox, asyncio.get_running_loop().time()
        try:
            async with asyncio.timeout(self._settings.max_block_ms / 1000):
                while inbox.backlog_bytes and self._has_backlog_from(began):
                    if inbox.backlog_bytes + size_of(record) <= self._accumulator.free_bytes:
                        break
                    await self._accumulator.wait_for_memory()
        except TimeoutError:
            error = self._buffer_full(record.topic)
            self._on_send_failure(record.transaction, error)
            raise error from None
        if self.inbox.is_closed:
            raise ClientClosed

    async def delivery_of(self, record: OutgoingRecord) -> Delivery:
        """Wait until an enqueued record is in a batch, or has failed."""
        self._drain()
        if (delivery := record.delivery) is not None:
            return delivery
        placed: asyncio.Future[Delivery] = asyncio.get_running_loop().create_future()
        self._watchers.setdefault(record, []).append(placed.set_result)
        return await asyncio.shield(placed)

    async def catch_up(self, topic: str | None = None) -> None:
        """Wait until the records that the inbox has now, for one topic or all, are in batches or have failed."""
        if not (self.inbox.records or self._backlogs or self._requests):
            return
        self._drain()
        began = asyncio.get_running_loop().time()
        while self._has_backlog_from(began, topic):
            await self._accumulator.wait_for_memory()  # this also ends whenever records leave a backlog

    def _has_backlog_from(self, time: float, topic: str | None = None) -> bool:
        """Return whether a record that was waiting at that loop time still is."""
        return any(each[0].waiting_since <= time for name, each in self._backlogs.items() if topic in (None, name))

    # ---- calls that follow enqueued records

    async def send_in_order(self, record: OutgoingRecord) -> RecordMetadata:
        """Like `send`, but behind the records that were enqueued for the topic."""
        await self.catch_up(record.topic)
        delivery = await self._enqueue_record(record)
        self._accumulator.skip_linger_if_alone(delivery._batch)
        return await delivery

    async def finish_many(self, topic: str, own: OwnRecords) -> None:
        """Wait for the results of a blocking `send_many`, and raise the first error."""
        await self.catch_up(topic)
        await self._wait_for(own)

    async def flush(self) -> None:
        self.send_buffered()
        await self.catch_up()
        await super().flush()

    def send_buffered(self) -> None:
        self._drain()
        super().send_buffered()

    async def commit_transaction(self) -> None:
        self._drain()
        await super().commit_transaction()

    async def abort_transaction(self) -> None:
        self._drain()
        await super().abort_transaction()

    async def _deliver_or_abort(self) -> None:
        self.inbox.is_closed = True
        self._drain()
        if self._transactions is None:
            self.send_buffered()  # the lookup of one topic must not delay the records of others
            await self.catch_up()
        await super()._deliver_or_abort()

    async def abandon(self) -> None:
        self.inbox.is_closed = True
        self._drain()
        self._fail_backlogs(DeliveryExpired("the producer was closed before delivery"))
        await super().abandon()

    async def _discard(self, error: KafkaError) -> None:
        self._fail_backlogs(error)
        await super()._discard(error)

    async def _flush_at_exit(self) -> str | None:
        """Flush for as long as that makes progress. If it times out, return what was in its way."""
        uncaught = getattr(sys, "last_exc", None)
        try:
            with self._wait_notice.in_cleanup(uncaught):
                async with self._cluster.limits.patience(CLEANUP_SECONDS, self._cluster.progress):
                    await self.flush()
        except TimeoutError:
            return self._obstacle()
        except KafkaError as error:
            _log.warning("not all records were delivered: %s", error)
        return None

    def _delaying_error(self) -> KafkaError | None:
        lookup_errors = filter(None, map(self._cluster.topic_errors.get, self._backlogs))
        return super()._delaying_error() or next(lookup_errors, None)

    def _pending_count(self) -> int:
        return super()._pending_count() + len(self.inbox.records) + sum(map(len, self._backlogs.values()))

    # ---- from the inbox to a batch

    def _drain(self) -> None:
        number = 0
        if (transactions := self._transactions) is not None:
            is_writable = transactions.is_open(transactions.number) and transactions.error is None
            number = transactions.number if is_writable else NO_TRANSACTION
        requests = [self._requests.popleft() for _ in range(len(self._requests))]
        self.inbox.drain(number, asyncio.get_running_loop().time(), self._divert)
        for record, callback in requests:
            if (delivery := record.delivery) is None:
                self._watchers.setdefault(record, []).append(callback)
            else:
                callback(delivery)
        if self._requests:
            self.inbox.wake()

    def _divert(self, record: OutgoingRecord) -> None:
        """Add a record that cannot go into a batch yet to its topic's backlog."""
        transactions = self._transactions
        if transactions is not None and not transactions.is_open(record.transaction):  # another thread has ended it
            error = TransactionAborted("the transaction was ending when the record was enqueued")
            self._failures.add(self._reject([record], error))
            self._announce([record])
            return
        if record.topic not in self._backlogs:
            if transactions is not None:
                transactions.start_send()
            backlog = self._backlogs[record.topic] = deque()
            task = asyncio.get_running_loop().create_task(self._work_off(backlog), eager_start=False)
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        self.inbox.add_to_backlog(record)

    async def _work_off(self, backlog: Backlog) -> None:
        """Move a topic's waiting records into batches in order, waiting for metadata or memory as needed."""
        looked_up = -math.inf  # one lookup serves all records that are waiting when it begins
        loop = asyncio.get_running_loop()
        while backlog:
            record, began = backlog[0], loop.time()
            try:
                self._check_placeable(record)
                if placed := self.inbox.place_from(backlog):
                    self._note_left(backlog, placed)
                elif not self._router.is_routable(record):
                    if record.waiting_since <= looked_up:
                        self._router.check_partition(record)
                    looked_up = backlog[-1].waiting_since
                    await self._look_up(record)
                elif (delivery := await self._place_first(record)) is not None:
                    self.inbox.note_placed(self.inbox.take_first(backlog), delivery._batch)
                    self._note_left(backlog, [record])
            except Exception as error:
                count = 1
                follows_failure = record.owner is not None and error is record.owner.error
                if self._router.queues_of(record.topic) is None and not follows_failure:
                    # The lookup has failed. Records that came late in it, as after a freeze, get one of their own.
                    halfway = (began + loop.time()) / 2
                    count = max(1, sum(waiting.waiting_since <= halfway for waiting in backlog))
                self._fail(backlog, count, _as_kafka_error(error))

    async def _place_first(self, record: OutgoingRecord) -> Delivery | None:
        """Wait for memory for the first record of a backlog. Returns None if the record needs a lookup.

        A `send_many` blocks its caller, so it waits for `max_block_ms`. An enqueued record waits until it expires.
        """
        if record.owner is not None:
            return await self._place_blocking(record)
        try:
            return await self._place_when_free(record, self._accumulator.deadline_for(record.waiting_since))
        except TimeoutError:
            reason = f"no buffer space within delivery.timeout.ms{self._describe_delay()}"
            raise DeliveryExpired(f"{record.topic}: {reason}") from None

    def _note_left(self, backlog: Backlog, records: list[OutgoingRecord]) -> None:
        """Call this when records have left a backlog, and are in a batch or have failed."""
        if not backlog:
            del self._backlogs[records[0].topic]
            if self._transactions is not None:
                self._transactions.end_send(records[0].transaction)
        self._announce(records)
        self._accumulator.wake_waiters()

    def _fail(self, backlog: Backlog, count: int, error: KafkaError) -> None:
        """Fail the first records. If a `send_many` has read the very first, its later values fail with it."""
        records = [self.inbox.take_first(backlog) for _ in range(count)]
        if (owner := records[0].owner) is not None:
            records += [record for record in backlog if record.owner is owner]
            others = [record for record in backlog if record.owner is not owner]
            backlog.clear()
            backlog.extend(others)
        self._on_failure(self._reject(records, error))
        self._note_left(backlog, records)

    def _fail_backlogs(self, error: KafkaError) -> None:
        for task in self._tasks:
            task.cancel()
        for backlog in list(self._backlogs.values()):
            self._fail(backlog, len(backlog), error)

    def _reject(self, records: list[OutgoingRecord], error: KafkaError) -> ProducerBatch:
        batch = self._accumulator.reject(records[0].topic, len(records), error)
        for index, record in enumerate(records):
            record.set_place(batch, index)
            if record.owner is not None:
                record.owner.add_failed(batch, index, index + 1)
        return batch

    def _announce(self, records: list[OutgoingRecord]) -> None:
        """Call the watchers of records that have got their `Delivery`."""
        for record in filter(self._watchers.__contains__, records):
            delivery = record.delivery
            assert delivery is not None
            for callback in self._watchers.pop(record):
                callback(delivery)


def _as_kafka_error(error: Exception) -> KafkaError:
    if isinstance(error, KafkaError):
        return error
    if isinstance(error, ValueError):
        return InvalidTopicException(f"invalid topic name: {error}")
    return UnknownServerError(f"the producer failed: {error!r}")
