"""The queue consumer's public interface.

    async with ShareConsumer("localhost:9092", group="workers") as consumer:
        await consumer.subscribe("jobs")
        async for record in consumer:
            async with consumer.processing(record):
                await work(record.value)

Nothing is prefetched, so a busy worker does not keep records from idle ones.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final, Self

from ottla.client.arguments.forms import Topics, poll_timeout_ms, subscribed_topics
from ottla.client.arguments.validation import checked_arguments, conform, hot_path, wrong_type
from ottla.client.consumer.deserializing import Deserializers, Preparations, plain_deserializers
from ottla.client.errors import ClientClosed, LockLost, NotAssigned
from ottla.client.network.cluster import Cluster, ClusterSettings
from ottla.client.runtime.generics import Generic
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.type_variables import ReadKeyT, ReadValueT
from ottla.client.serializers import Deserializer, PreparedDeserializer
from ottla.client.share.member import ShareGroupMember
from ottla.client.share.records import ShareRecord, deserialize_all
from ottla.clock import real_monotonic
from ottla.model import AcknowledgeType
from ottla.system.timeouts import timeout_after

_Taken = tuple[list[ShareRecord], list[Deserializers]]

_log = client_logger(__name__)

DEFAULT_MAX_RECORDS: Final = 500
LAST_RESPONSE_SECONDS: Final = 0.25
"""How long a poll that has timed out waits for the response to its last fetch."""


@checked_arguments
class ShareConsumer(Generic[ReadKeyT, ReadValueT]):
    """Reads topics as a work queue. Each record is locked for one member until it is acknowledged or times out.

    Tasks on one event loop may share a consumer. The start offset, isolation level, lock duration and delivery limit
    are settings of the group, stored on the broker.

    Args:
        bootstrap: HOST:PORT addresses, as a list or separated by commas.
        group: The share group's id.
        key_deserializer: Converts keys.
        value_deserializer: Converts values.
        cluster: Connection and retry settings.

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
    ) -> None:
        if not group.strip():
            raise ValueError("the share group's id must not be empty")
        self._cluster = Cluster(bootstrap, cluster)
        self._member = ShareGroupMember(self._cluster, group)
        self._locks = self._member.locks
        self._deserializers = plain_deserializers(key_deserializer, value_deserializer) or Preparations(
            key_deserializer, value_deserializer, self._locks.changed.set
        )
        self._closing: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Connect to the cluster.

        Raises:
            ClusterUnreachable: No bootstrap address responds.
        """
        self._check_open()
        await self._cluster.start()

    async def close(self) -> None:
        """Release unacknowledged records, leave the group and disconnect. Iteration ends in all tasks."""
        self._cluster.check_loop()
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
        if not self._member.membership.topics:
            raise NotAssigned("this consumer has no topics; call subscribe first")
        deadline = math.inf if timeout_ms is None else real_monotonic() + timeout_ms / 1000
        self._locks.demand += max_records
        self._locks.deadlines.append(deadline)
        try:
            async with timeout_after(None if timeout_ms is None else max(1, timeout_ms) / 1000):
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
            async with timeout_after(LAST_RESPONSE_SECONDS):
                while any(end <= deadline for end in self._locks.fetch_deadlines):
                    self._locks.changed.clear()
                    await self._locks.changed.wait()
        return self._take(max_records)

    def _take(self, max_records: int) -> _Taken:
        self._check_open()
        if self._member.fatal_error is not None:
            raise self._member.fatal_error
        self._member.check_connections()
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
        """
        self._cluster.check_loop()
        _check_records(records)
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
            cause = next(iter(failed.values()), None)
            raise _lock_lost(kind.name.lower(), lost, cause) from cause


async def next_raw(consumer: ShareConsumer, timeout_ms: int | None, max_records: int) -> _Taken:
    """Acquire records, and return them with the deserializers of each. For callers that run those themselves."""
    max_records = conform("max_records", max_records, int)
    if max_records < 1:
        raise ValueError(f"max_records must be at least 1, not {max_records}")
    return await consumer._poll(max_records, poll_timeout_ms(timeout_ms))


def _check_records(records: Iterable[object]) -> None:
    for record in records:
        if not isinstance(record, ShareRecord):
            raise wrong_type("an item of records", record, "a ShareRecord; pass a list as *records")


def _lock_lost(action: str, lost: Sequence[ShareRecord], cause: Exception | None = None) -> LockLost:
    first = f"offset {lost[0].offset} of {lost[0].topic}-{lost[0].partition}"
    others = f" and {len(lost) - 1} more" if lost[1:] else ""
    reason = cause or "the lock has expired, its connection was lost, or the record is already acknowledged"
    return LockLost(f"cannot {action} {first}{others}: {reason}", lost)
