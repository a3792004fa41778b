"""The queue consumer's public interface.

    async with ShareConsumer("localhost:9092", group="workers") as consumer:
        await consumer.subscribe("jobs")
        await consumer.process(work, concurrency=16)

Nothing is prefetched, so a busy worker does not keep records from idle ones.
"""

import asyncio
import math
import sys
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, Final, Generic, Self

from ottla.client.arguments.forms import Topics, poll_timeout_ms, subscribed_topics
from ottla.client.arguments.validation import checked_arguments, conform, hot_path, wrong_type
from ottla.client.consumer.deserializing import Deserializers, Preparations, plain_deserializers
from ottla.client.consumer.status import ConsumerPartitionStatus, ConsumerStatus
from ottla.client.errors import ClientClosed, LockLost, NotAssigned
from ottla.client.network.cluster import Cluster
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.producer.producer import Producer
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.type_variables import ReadKeyT, ReadValueT
from ottla.client.serializers import Deserializer, PreparedDeserializer
from ottla.client.share.member import ShareGroupMember
from ottla.client.share.records import ShareRecord, deserialize_all
from ottla.client.worker.assembly import Host, assemble_for_queue
from ottla.client.worker.batched import Batched
from ottla.client.worker.failures import FailedRecord
from ottla.client.worker.letters.policy import DeadLetters
from ottla.client.worker.options import ProcessOptions
from ottla.client.worker.queue.source import QueueSource
from ottla.client.worker.running_call import RunningCall
from ottla.common.clock import real_monotonic
from ottla.model import AcknowledgeType, TopicPartition

type _Taken = tuple[list[ShareRecord], list[Deserializers]]

_log = client_logger(__name__)

DEFAULT_MAX_RECORDS: Final = 500
LAST_RESPONSE_SECONDS: Final = 0.25
"""How long a poll that has timed out waits for the response to its last fetch."""


@checked_arguments
class ShareConsumer(Generic[ReadKeyT, ReadValueT]):
    """Reads topics as a work queue. Each record is locked for one member until it is acknowledged or times out.

    Tasks on one event loop may share a consumer. The start offset, isolation level, lock duration and delivery limit
    are settings of the group, stored on the broker. Before its first fetch, the consumer sets the group to start at the
    oldest record and to skip aborted ones, unless the group has values of its own. If it may not, reading raises an
    error that names the command to run, but only when records would be skipped or come from a transaction.

    Args:
        bootstrap: HOST:PORT addresses, as a list or separated by commas.
        group: The share group's id.
        key_deserializer: Converts keys.
        value_deserializer: Converts values.
        cluster: Connection and retry settings.
        tracing: As for `Consumer`.

    Raises:
        ValueError: An address is invalid or the group id is empty.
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
        if not group.strip():
            raise ValueError("the share group's id must not be empty")
        self._bootstrap_addresses = bootstrap
        self._cluster = Cluster(bootstrap, cluster)
        self._member = ShareGroupMember(self._cluster, group)
        self._locks = self._member.locks
        self._deserializers = plain_deserializers(key_deserializer, value_deserializer) or Preparations(
            key_deserializer, value_deserializer, self._locks.changed.set
        )
        self._closing: asyncio.Task[None] | None = None
        self._running_call: RunningCall[QueueSource] = RunningCall(
            self._cluster,
            assemble=self._assemble_worker,
            is_closed=lambda: self._closing is not None,
            shut_down=self._close_after_process,
        )
        if tracing:
            self._running_call.trace_handlers(group)

    async def start(self) -> None:
        """Connect to the cluster.

        Raises:
            ClusterUnreachable: No bootstrap address responds.
        """
        self._check_open()
        await self._cluster.start()

    async def close(self) -> None:
        """Release unacknowledged records, leave the group and disconnect. Iteration ends in all tasks.

        A running `process` first stops gracefully. In a handler, this requests that and returns at once.
        """
        self._cluster.check_loop()
        if self._running_call.source is None:
            await self._close_now()
        elif self._running_call.is_in_handler:
            self._running_call.close_soon()
        else:
            closing = self._running_call.close_soon()
            await self._running_call.stop()  # cancelling this abandons the handlers
            await asyncio.shield(closing)

    async def _close_after_process(self) -> None:
        try:
            await self._running_call.stop()
        finally:
            await self._close_now()

    async def _close_now(self) -> None:
        self._closing = self._closing or asyncio.create_task(self._shut_down())
        if isinstance(self._deserializers, Preparations):
            self._deserializers.cancel()
        self._locks.changed.set()
        await asyncio.shield(self._closing)

    async def _shut_down(self) -> None:
        try:
            await self._member.close()
        finally:
            await self._cluster.close()

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    def _check_open(self) -> None:
        if self._closing is not None:
            raise ClientClosed
        self._cluster.check_loop()

    def _check_subscribed(self) -> None:
        if not self._member.membership.topics:
            raise NotAssigned("this consumer has no topics; call subscribe first")

    async def subscribe(self, *topics: Topics) -> None:
        """Join the group, replacing any earlier subscription. Records that are held stay locked.

        Args:
            *topics: Topic names, or lists of them. The topics need not exist yet.

        Raises:
            ValueError: No topic is given, or a name is illegal.
            TypeError: A name is not a string.
        """
        self._check_open()
        names = subscribed_topics(topics)
        if not names:
            raise ValueError("subscribe needs at least one topic")
        self._member.subscribe(names)

    async def process(
        self,
        handler: Callable[[ShareRecord[ReadKeyT, ReadValueT]], Any] | Batched[ShareRecord[ReadKeyT, ReadValueT], Any],
        *,
        concurrency: int = 1,
        on_error: Callable[[FailedRecord], Any] | DeadLetters | None = None,
        until_end: bool = False,
        drain_timeout_ms: float = 30_000,
        stop_on_signal: bool = False,
    ) -> None:
        """Call a handler for each job, and accept the job when it returns, until the consumer is closed.

        A job is acquired only when a handler is free, and its lock is renewed until it is finished. A retry happens in
        this worker, and uses up no delivery attempt. A worker stops acquiring when it holds 100 jobs more than its
        handlers take at once. If they take more than 100, the limit is twice their number.

        A job whose lock is lost is logged, and is delivered again. Its handler goes on. If that handler finishes
        the job, this worker accepts the new delivery without running it. But the job runs again if its handler has got
        `LockLost` from a call such as `renew`, or if the broker refuses its acceptance with `INVALID_RECORD_STATE`.
        A stop accepts the running jobs once they have finished, and releases the waiting ones.

        The broker gives a job up after its last delivery. The worker therefore stores such a job as a dead letter
        before it calls the handler, and adds a receipt if the job succeeds. So every job either finishes or is in the
        dead-letter topic, even if the worker crashes. Without `DeadLetters`, that topic is `GROUP.dead`, which is
        created when it is first needed.

        Outages are logged and outlasted, except with `until_end`. Cancelling this call cancels the running handlers.

        Args:
            handler: An `async def` function that takes a record, or `Batched` for one that takes a list of them. A
                plain function must not block. It may return `Retry(delay_ms)` to be called again.
            concurrency: The most handlers that run at once.
            on_error: As for `Consumer.process`. A job that is skipped, or stored as a dead letter, is accepted.
            until_end: Return once the jobs that were waiting at the start are finished, by any worker.
            drain_timeout_ms: How long an error or `close` waits for running handlers before it cancels them.
            stop_on_signal: As for `Consumer.process`.

        Raises:
            Exception: The first error of a handler, a deserializer or `on_error`. Its job is released, and no job
                starts after it.
            BlockedByTransaction: With `until_end`, an open transaction has hidden jobs for `api_timeout_ms`.
            JobNotSaved: At a stop, the dead-letter topic has not taken a job that was in its last delivery.
            KafkaError: The broker refused the member or a partition, or a batch is corrupt.
            NotAssigned: The consumer has not subscribed.
            RuntimeError: `process` is already running or a poll is waiting, or something else has cancelled a handler.
            ValueError: `stop_on_signal` is used outside the main thread.
        """
        options = queue_options(handler, concurrency, on_error, until_end, drain_timeout_ms)
        with self._running_call.signals(stop_on_signal, asyncio.get_running_loop()):
            error = await self._running_call.process(options)
        if error is not None:
            raise error

    def _assemble_worker(self, options: ProcessOptions) -> QueueSource:
        self._check_subscribed()
        new_producer = partial(Producer, self._bootstrap_addresses, cluster=self._cluster.settings)
        call = self._running_call
        host = Host(self._member.group_id, new_producer, call.letters, self._cluster, call.meter, call.spans)
        return assemble_for_queue(options, host, self._member, self._deserializers)

    def status(self) -> ConsumerStatus:
        """Describe the consumer for a health check or for metrics, without sending a request.

        Returns:
            Whether it can do its job and why not, its membership, the times since its last heartbeat and its last
            acknowledgement, and the jobs that `process` holds in each partition. A worker does not know the queue's
            lag, so that is None.
        """
        self._cluster.check_loop()
        member, now = self._member, asyncio.get_running_loop().time()

        def since(time: float | None) -> float | None:
            return None if time is None else now - time

        pending: dict[TopicPartition, list[float]] = {partition: [] for partition in member.partitions}
        if self._running_call.source is not None:
            pending |= self._running_call.source.pending()
        partitions = {
            partition: ConsumerPartitionStatus(None, len(times), now - min(times, default=now))
            for partition, times in pending.items()
        }
        if not member.membership.topics or self._closing is not None:
            membership = "none"
        else:
            membership = "member" if member.membership.describe_absence() is None else "joining"
        times = since(member.membership.confirmed_at), since(member.acknowledged_at)
        return ConsumerStatus(
            membership, *times, partitions, self._find_problems(now), self._running_call.letters.total
        )

    def _find_problems(self, now: float) -> dict[str, str]:
        member = self._member
        if (failure := self._running_call.describe_error()) is not None:
            return {"stopped": failure}
        if self._closing is not None:
            return {"stopped": "the consumer is closed"}
        if not member.membership.topics:
            return {"stopped": "the consumer has no subscription"}
        found = {"membership": member.membership.describe_absence(), "fetch": member.describe_fetch_outage(now)}
        if self._running_call.source is not None:
            found |= self._running_call.source.problems()
        found["dead_letters"] = found.get("dead_letters") or self._running_call.letters.describe_run(now)
        return {kind: sentence for kind, sentence in found.items() if sentence is not None}

    @hot_path
    async def next_batch(
        self, timeout_ms: int | None = None, *, max_records: int = DEFAULT_MAX_RECORDS
    ) -> list[ShareRecord[ReadKeyT, ReadValueT]]:
        """Acquire records, possibly from several partitions.

        Args:
            timeout_ms: How long to wait for the first record; None waits indefinitely.
            max_records: The most records to return.

        Returns:
            The records; none after the timeout.

        Raises:
            KafkaError: The broker refused the member or a partition, or a batch is corrupt.
            NotAssigned: The consumer has not subscribed.
            ValueError: `max_records` is not positive.
            Exception: A deserializer failed. The raw record, `error.consumer_record`, is locked and can be rejected.
            RegistryError: A deserializer cannot get the next record's schema for now. The next poll tries it again.
        """
        raw, deserializers = await next_raw(self, timeout_ms, max_records)
        records: list[ShareRecord] = []
        try:
            records = deserialize_all(raw, deserializers)
        finally:
            self._locks.put_back(raw[len(records) or 1 :])
        return records

    @hot_path
    async def next_record(self, timeout_ms: int | None = None) -> ShareRecord[ReadKeyT, ReadValueT] | None:
        """Acquire one record. Raises the errors of `next_batch`.

        Args:
            timeout_ms: How long to wait; None waits indefinitely.

        Returns:
            The record, or None after the timeout.
        """
        return next(iter(await self.next_batch(timeout_ms, max_records=1)), None)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> ShareRecord[ReadKeyT, ReadValueT]:
        """Iterate over records until the consumer is closed. Raises the errors of `next_batch`."""
        try:
            return (await self.next_batch(max_records=1))[0]
        except ClientClosed:
            if self._closing is None:
                raise
            raise StopAsyncIteration from None

    async def _poll(self, max_records: int, timeout_ms: int | None) -> _Taken:
        """Nothing is awaited after records are taken, so cancellation cannot drop them."""
        self._check_open()
        self._check_subscribed()
        if self._running_call.source is not None:
            raise RuntimeError("cannot poll while `process` runs, since that takes all records of this consumer")
        self._running_call.forget_error()
        deadline = math.inf if timeout_ms is None else real_monotonic() + timeout_ms / 1000
        self._locks.demand += max_records
        self._locks.deadlines.append(deadline)
        try:
            async with asyncio.timeout(None if timeout_ms is None else max(1, timeout_ms) / 1000):
                while not (taken := self._take(max_records))[0]:
                    self._locks.changed.clear()
                    self._member.wake_sessions()
                    await self._locks.changed.wait()
                return taken
        except TimeoutError:
            pass
        finally:
            self._locks.demand -= max_records
            self._locks.deadlines.remove(deadline)
        return await self._take_last_response(max_records, deadline)

    async def _take_last_response(self, max_records: int, deadline: float) -> _Taken:
        """Wait for the fetches that ended with the poll, since the broker may have locked records for it."""
        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_RESPONSE_SECONDS):
                while any(end <= deadline for end in self._locks.fetch_deadlines):
                    self._locks.changed.clear()
                    await self._locks.changed.wait()
        return self._take(max_records)

    def _take(self, max_records: int) -> _Taken:
        self._check_open()
        self._member.check()
        if isinstance(self._deserializers, Deserializers):
            records = self._locks.take(max_records)
            return records, [self._deserializers] * len(records)
        records = [] if self._deserializers.is_waiting() else self._locks.take(max_records)
        prepared = []
        for record in records:
            if (functions := self._deserializers.for_record(record.key, record.value, record.headers)) is None:
                break
            prepared.append(functions)
        self._locks.put_back(records[len(prepared) :])  # their locks are renewed while they wait
        return records[: len(prepared)], prepared

    @hot_path
    def put_back(self, *records: ShareRecord) -> None:
        """Have this consumer's next poll return records again, without using up a delivery attempt.

        Args:
            *records: Records that this consumer holds. Others are ignored.

        Raises:
            RuntimeError: `process` is running.
        """
        self._cluster.check_loop()
        _check_records(records)
        if records and self._running_call.source is not None:
            raise RuntimeError("cannot put a job back while `process` runs; return Retry(), or let on_error retry it")
        self._locks.put_back(records)

    @hot_path
    async def accept(self, *records: ShareRecord) -> None:
        """Mark records as processed. Once this returns, they are never delivered again.

        Args:
            *records: Records that this consumer holds.

        Raises:
            LockLost: Some records were not confirmed within `api_timeout_ms`, and may be delivered again. The others
                were.
        """
        await self._acknowledge(AcknowledgeType.ACCEPT, records)

    @hot_path
    async def release(self, *records: ShareRecord) -> None:
        """Return records to the queue, unless they have reached the delivery limit. Raises as `accept`.

        Args:
            *records: Records that this consumer holds.
        """
        await self._acknowledge(AcknowledgeType.RELEASE, records)

    @hot_path
    async def reject(self, *records: ShareRecord) -> None:
        """Mark records as unprocessable, so that they are not delivered again. Raises as `accept`.

        Args:
            *records: Records that this consumer holds.
        """
        await self._acknowledge(AcknowledgeType.REJECT, records)

    @hot_path
    async def renew(self, *records: ShareRecord) -> None:
        """Restart the lock timeout of records. Raises as `accept`.

        Args:
            *records: Records that this consumer holds.
        """
        await self._acknowledge(AcknowledgeType.RENEW, records)

    @hot_path
    @asynccontextmanager
    async def processing(self, *records: ShareRecord) -> AsyncIterator[None]:
        """Renew locks while a block runs; then accept the records, or release them if it raises.

        The rest of their batch is renewed too. The block may acknowledge or put back records itself. A lost lock is
        logged, not raised: the record is delivered again.

        Args:
            *records: Records that this consumer holds.
        """
        self._check_open()
        _check_records(records)
        locks = [lock for record in records if (lock := self._locks.find(record))]
        if len(locks) < len(records):
            lost = [record for record in records if self._locks.find(record) is None]
            _log.warning("records may be delivered again: %s; enter `processing` sooner", _lock_lost("renew", lost))
        block = object()
        for lock in locks:
            self._locks.start_processing(lock, block)
        outcome = AcknowledgeType.RELEASE
        try:
            yield
            outcome = AcknowledgeType.ACCEPT
        finally:
            try:
                if remaining := [lock.record for lock in locks if lock.block is block]:
                    await self._acknowledge(outcome, remaining)
            except (LockLost, ClientClosed) as error:
                _log.warning("records may be delivered again: %s", error)

    async def _acknowledge(self, kind: AcknowledgeType, records: Sequence[ShareRecord]) -> None:
        self._check_open()
        _check_records(records)
        locks = [self._locks.find(record) for record in records]
        failed = await self._member.acknowledge(kind, filter(None, locks))
        lost = [record for record, lock in zip(records, locks, strict=True) if lock is None or lock in failed]
        if lost:
            if self._running_call.source is not None:
                self._running_call.source.note_lock_lost(lost)
            cause = next(iter(failed.values()), None)
            raise _lock_lost(kind.name.lower(), lost, cause) from cause


async def next_raw(consumer: ShareConsumer, timeout_ms: int | None, max_records: int) -> _Taken:
    """Acquire records, and return them with the deserializers of each. For callers that run those themselves."""
    max_records = conform("max_records", max_records, int)
    if max_records < 1:
        raise ValueError(f"max_records must be at least 1, not {max_records}")
    return await consumer._poll(max_records, poll_timeout_ms(timeout_ms))


def queue_options(
    handler: Callable[[Any], Any] | Batched,
    concurrency: int,
    on_error: Callable[[FailedRecord], Any] | DeadLetters | None,
    until_end: bool,
    drain_timeout_ms: float,
) -> ProcessOptions:
    """Return the options of `process`. Each job has a window of its own, which is one lane and needs no limit."""
    return ProcessOptions(handler, concurrency, "partition", until_end, on_error, sys.maxsize, drain_timeout_ms)


def running_call_of(consumer: ShareConsumer) -> RunningCall[QueueSource]:
    """Return the object through which the blocking consumer runs and stops its handlers."""
    return consumer._running_call


def _check_records(records: Iterable[object]) -> None:
    for record in records:
        if not isinstance(record, ShareRecord):
            raise wrong_type("an item of records", record, "a ShareRecord; pass a list as *records")


def _lock_lost(action: str, lost: Sequence[ShareRecord], cause: Exception | None = None) -> LockLost:
    first = f"offset {lost[0].offset} of {lost[0].topic}-{lost[0].partition}"
    others = f" and {len(lost) - 1} more" if lost[1:] else ""
    reason = cause or "the lock has expired, its connection was lost, or the record is already acknowledged"
    return LockLost(f"cannot {action} {first}{others}: {reason}", lost)
