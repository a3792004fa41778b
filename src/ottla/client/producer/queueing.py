"""The asyncio producer behind the blocking one. It also takes records from other threads, for `enqueue`.

Such a record passes through the `Inbox` into a batch. If it needs metadata or buffer space first, it waits in its
topic's backlog, where it counts against `buffer_memory` and delays no other topic. Calls that must come after enqueued
records, such as a flush or a commit, first empty the inbox.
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
from ottla.client.producer.producer import Producer
from ottla.client.producer.results import RecordMetadata
from ottla.client.producer.router import OutgoingRecord
from ottla.client.producer.runs import OutputRun
from ottla.client.runtime.logs import client_logger
from ottla.errors import InvalidTopicException, KafkaError, UnknownServerError

NO_TRANSACTION: Final = -1

_log = client_logger(__name__)

type Backlog = deque[tuple[OutgoingRecord, float]]
"""A topic's waiting records, each with its delivery deadline."""


class QueueingProducer(Producer):
    """Must be created on its event loop."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        schedule = partial(asyncio.get_running_loop().call_soon_threadsafe, self._drain)
        self.inbox = Inbox(self._router, self._accumulator, schedule)
        self.router = self._router
        self.transactions = self._transactions
        self._backlogs: dict[str, Backlog] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._feeds: dict[asyncio.Task[None], OutputRun] = {}
        """The tasks that are appending what blocking `send_many` calls have read, each with its records."""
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
        """Wait until the inbox may take this record. Raises `BufferFull`."""
        self._drain()
        try:
            async with asyncio.timeout(self._settings.max_block_ms / 1000):
                while self._backlogs and self.inbox.backlog_bytes + size_of(record) > self._accumulator.free_bytes:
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
        """Wait until the records that were enqueued so far, for one topic or all, are in batches or have failed."""
        if not (self.inbox.records or self._backlogs or self._requests):
            return
        self._drain()
        for record in [backlog[-1][0] for name, backlog in self._backlogs.items() if topic in (None, name)]:
            await self.delivery_of(record)

    def add_feed(self, task: asyncio.Task[None], run: OutputRun) -> None:
        """Make `flush` and `close` wait for a task that appends the records of `run`."""
        self._feeds[task] = run
        task.add_done_callback(self._feeds.pop)

    async def _catch_up_with_all(self) -> None:
        """Wait until the records that `enqueue` and `send_many` have accepted so far are in batches or have failed."""
        feeds = list(self._feeds)
        await self.catch_up()
        if feeds:
            await asyncio.wait(feeds)

    # ---- calls that follow enqueued records

    async def send_in_order(self, record: OutgoingRecord) -> RecordMetadata:
        """Like `send`, but behind the records that were enqueued for the topic."""
        await self.catch_up(record.topic)
        delivery = await self._enqueue_record(record)
        self._accumulator.skip_linger_if_alone(delivery._batch)
        return await delivery

    async def flush(self) -> None:
        self.send_buffered()
        await self._catch_up_with_all()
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
            await self._catch_up_with_all()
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
        enqueued_count = len(self.inbox.records) + sum(map(len, self._backlogs.values()))
        read_count = sum(run.waiting_count for run in list(self._feeds.values()))
        return super()._pending_count() + enqueued_count + read_count

    # ---- from the inbox to a batch

    def _drain(self) -> None:
        number = 0
        if (transactions := self._transactions) is not None:
            is_writable = transactions.is_open(transactions.number) and transactions.error is None
            number = transactions.number if is_writable else NO_TRANSACTION
        requests = [self._requests.popleft() for _ in range(len(self._requests))]
        self.inbox.drain(number, self._backlogs, self._divert)
        for record, callback in requests:
            if (delivery := record.delivery) is None:
                self._watchers.setdefault(record, []).append(callback)
            else:
                callback(delivery)
        if self._requests:
            self.inbox.wake()

    def _divert(self, record: OutgoingRecord) -> None:
        """Add a record that cannot go into a batch yet to its topic's backlog."""
        if self._transactions is not None:
            if not self._transactions.is_open(record.transaction):  # another thread ended it meanwhile
                error = TransactionAborted("the transaction was ending when the record was enqueued")
                self._failures.add(self._reject([record], error))
                return
            self._transactions.start_send()
        backlog = self._backlogs.get(record.topic)
        if backlog is None:
            backlog = self._backlogs[record.topic] = deque()
            task = asyncio.get_running_loop().create_task(self._work_off(backlog), eager_start=False)
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        backlog.append((record, self._accumulator.deadline_for(asyncio.get_running_loop().time())))
        self.inbox.backlog_bytes += size_of(record)

    async def _work_off(self, backlog: Backlog) -> None:
        """Move a topic's waiting records into batches in order, waiting for metadata or memory as needed."""
        # One lookup serves all records that are waiting when it begins. Deadlines rise, so the last one marks them.
        looked_up = -math.inf
        loop = asyncio.get_running_loop()
        while backlog:
            record, deadline = backlog[0]
            began = loop.time()
            try:
                if self._transactions is not None:
                    self._transactions.check_writable(record.transaction)
                self._accumulator.check_accepting()
                if delivery := self._router.place(record):
                    self._leave(backlog)
                    self._announce(record, delivery)
                elif not self._router.is_routable(record):
                    if deadline <= looked_up:
                        self._router.check_partition(record)
                    looked_up = backlog[-1][1]
                    await self._look_up(record)
                elif began < deadline:
                    await self._accumulator.wait_for_memory()
                else:
                    reason = f"no buffer space within delivery.timeout.ms{self._describe_delay()}"
                    raise DeliveryExpired(f"{record.topic}: {reason}")
            except Exception as error:
                count = 1
                if self._router.queues_of(record.topic) is None:
                    # The lookup has failed. Records that came late in it, as after a freeze, get one of their own.
                    halfway = self._accumulator.deadline_for((began + loop.time()) / 2)
                    count = max(1, sum(expiry <= halfway for _, expiry in backlog))
                self._fail(backlog, count, _as_kafka_error(error))

    def _leave(self, backlog: Backlog) -> OutgoingRecord:
        record = backlog.popleft()[0]
        if not backlog:
            del self._backlogs[record.topic]
        self.inbox.backlog_bytes -= size_of(record)
        if self._transactions is not None:
            self._transactions.end_send(record.transaction)
        self._accumulator.wake_waiters()
        return record

    def _fail(self, backlog: Backlog, count: int, error: KafkaError) -> None:
        self._on_failure(self._reject([self._leave(backlog) for _ in range(count)], error))

    def _fail_backlogs(self, error: KafkaError) -> None:
        for task in self._tasks:
            task.cancel()
        for backlog in list(self._backlogs.values()):
            self._fail(backlog, len(backlog), error)

    def _reject(self, records: list[OutgoingRecord], error: KafkaError) -> ProducerBatch:
        batch = self._accumulator.reject(records[0].topic, len(records), error)
        for index, record in enumerate(records):
            self._announce(record, Delivery(batch, index, record.timestamp_ms))
        return batch

    def _announce(self, record: OutgoingRecord, delivery: Delivery) -> None:
        record.set_place(delivery._batch, delivery._index)
        for callback in self._watchers.pop(record, ()):
            callback(delivery)


def _as_kafka_error(error: Exception) -> KafkaError:
    if isinstance(error, KafkaError):
        return error
    if isinstance(error, ValueError):
        return InvalidTopicException(f"invalid topic name: {error}")
    return UnknownServerError(f"the producer failed: {error!r}")
