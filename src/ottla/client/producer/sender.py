"""Sends ready batches to partition leaders and handles the responses.

A request carries at most one batch per partition, and a connection at most `max_in_flight` requests. With idempotence,
sequence numbers keep retries ordered and free of duplicates (KIP-98); without it, each partition has one batch in
flight. `Readiness` obtains leaders, connections and the producer id in the background.
`BatchCompletion` acts on the result of each batch.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ottla.client.cluster import Cluster
from ottla.client.connection import Connection
from ottla.client.errors import raise_error
from ottla.client.logs import client_logger
from ottla.client.metadata import BrokerAddress
from ottla.client.producer.accumulator import Accumulator
from ottla.client.producer.batching import PartitionQueue, ProducerBatch
from ottla.client.producer.completion import BatchCompletion, errors_of_records, refused_with
from ottla.client.producer.idempotence import Sequencing
from ottla.client.retry import REFUSED_LOGIN, Reaction, reaction_to
from ottla.errors import (
    DuplicateSequenceNumber,
    KafkaError,
    MessageTooLarge,
    UnknownServerError,
    UnknownTopicOrPartition,
    error_for_code,
)
from ottla.model import NO_OFFSET, ZERO_TOPIC_ID, TopicId, TopicPartition
from ottla.protocol.apis import ApiKey
from ottla.protocol.codec import Message
from ottla.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from ottla.protocol.messages.produce import (
    NodeEndpoint,
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)

if TYPE_CHECKING:
    from ottla.client.producer.transactions import TransactionManager

TOPIC_IDS_FROM: Final = 13
"""The first version of Produce that names topics by id (KIP-516)."""
LOGIN_PATIENCE_SECONDS: Final = 5.0
"""How long records wait while logins are refused, which an identity provider's restart may cause."""

_log = client_logger(__name__)


class Readiness:
    """Obtains the prerequisites for sending. Calls `wake` after each attempt.

    The prerequisites are a partition's leader, a connection to that leader, and a producer id. If retrying is unlikely
    to cure an error, `on_refusal` is called with the error and the broker that it concerns, if any. `give_up` is called
    with an unexpected error, which ends the producer.
    """

    def __init__(
        self,
        cluster: Cluster,
        sequencing: Sequencing,
        *,
        wake: Callable[[], None],
        give_up: Callable[[KafkaError], None],
        on_refusal: Callable[[KafkaError, int | None], None] = lambda error, node_id: None,
    ) -> None:
        self.last_error: KafkaError | None = None
        """The error of the latest failed attempt. A successful connection clears it."""
        self._on_refusal = on_refusal
        self._cluster = cluster
        self._sequencing = sequencing
        self._wake = wake
        self._give_up = give_up
        self._connecting: dict[int, asyncio.Task[None]] = {}
        self._refreshing: asyncio.Task[None] | None = None
        self._identifying: asyncio.Task[None] | None = None
        self._failures = 0
        self._refresh_at = 0.0

    def connection_to_leader(self, partition: TopicPartition) -> Connection | None:
        """Return the open connection to the leader, or start obtaining it and return None."""
        leader = self._cluster.leader_of(partition)
        if leader is None:
            self.refresh()
            return None
        connection = self._cluster.open_connection_to(leader)
        if connection is None and not _is_running(self._connecting.get(leader)):
            self._connecting[leader] = self._start(self._connect(leader))
        return connection

    def has_producer_id(self) -> bool:
        """Return whether batches can be sequenced. If not, start requesting a producer id."""
        if not self._sequencing.needs_id:
            return True
        if not _is_running(self._identifying):
            self._identifying = self._start(self._request_producer_id())
        return False

    def refresh(self) -> None:
        """Schedule a metadata refresh, subject to the retry backoff."""
        if not _is_running(self._refreshing):
            self._refreshing = self._start(self._refresh_metadata())

    async def close(self) -> None:
        """Cancel the background tasks."""
        tasks = [*self._connecting.values()]
        tasks += [task for task in (self._refreshing, self._identifying) if task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work)
        task.add_done_callback(self._finished)
        return task

    def _finished(self, task: asyncio.Task[None]) -> None:
        """Fail the producer if a task raised unexpectedly, so that no caller hangs."""
        if task.cancelled():  # perhaps by the application, and before its first step
            self._wake()
        elif (error := task.exception()) is not None:
            self._give_up(UnknownServerError(f"the producer failed: {error!r}"))

    async def _connect(self, node_id: int) -> None:
        try:
            await self._cluster.connection_to(node_id)
            self.last_error = None
        except KafkaError as error:
            await self._react_to(error, node_id)
        finally:
            del self._connecting[node_id]
            self._wake()

    async def _refresh_metadata(self) -> None:
        try:
            await self._refresh_after_pause()
        finally:
            self._refreshing = None
            self._wake()

    async def _react_to(self, error: KafkaError, node_id: int | None = None) -> None:
        """Back off and refresh metadata.

        A refusal fails only the records that are waiting. Later records try again, because an operator may have
        corrected the credentials or permissions by then.
        """
        if isinstance(error, REFUSED_LOGIN) and not isinstance(self.last_error, REFUSED_LOGIN):
            _log.warning("the producer cannot log in: %s", error)
        self.last_error = error
        if reaction_to(error) is Reaction.GIVE_UP:
            self._on_refusal(error, node_id)
        await self._refresh_after_pause()

    async def _refresh_after_pause(self) -> None:
        loop = asyncio.get_running_loop()
        wait = self._refresh_at - loop.time()
        if wait > 0:
            await asyncio.sleep(wait)
        try:
            await self._cluster.refresh()
            self._failures = 1
        except KafkaError as error:
            self._failures += 1
            self.last_error = self.last_error or error
        self._refresh_at = loop.time() + self._cluster.retry_delay_seconds(self._failures)

    async def _request_producer_id(self) -> None:
        """Get a producer id from any broker."""
        request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=2**31 - 1)
        try:
            response = await self._cluster.call(ApiKey.INIT_PRODUCER_ID, request, InitProducerIdResponse)
            raise_error(response.error_code)
            self._sequencing.identify(response.producer_id, response.producer_epoch)
        except KafkaError as error:
            await self._react_to(error)
        finally:
            self._identifying = None
            self._wake()


def _is_running(task: asyncio.Task[None] | None) -> bool:
    return task is not None and not task.done()


class SenderSettings(NamedTuple):
    """How batches are sent."""

    acks: int
    is_idempotent: bool
    max_in_flight: int
    max_request_size: int
    transactional_id: str | None


class Sender:
    """The send loop of one producer. It runs at most once per event-loop iteration."""

    def __init__(
        self,
        cluster: Cluster,
        accumulator: Accumulator,
        settings: SenderSettings,
        sequencing: Sequencing,
        transactions: TransactionManager | None,
        on_failure: Callable[[ProducerBatch], None],
    ) -> None:
        self._cluster = cluster
        self._accumulator = accumulator
        self._settings = settings
        self.is_woken = False
        """Whether a send pass is scheduled."""
        self._is_closed = False
        self._in_flight: defaultdict[Connection, int] = defaultdict(int)
        self._timer: asyncio.TimerHandle | None = None
        self._expiry_timer: asyncio.TimerHandle | None = None
        self._sequencing = sequencing
        self._transactions = transactions
        self._requests: set[asyncio.Future[Any]] = set()
        self._readiness = Readiness(
            cluster, self._sequencing, wake=self.wake, give_up=self._give_up, on_refusal=self._on_refusal
        )
        self._completion = BatchCompletion(
            cluster, accumulator, self._sequencing, refresh=self._readiness.refresh, on_failure=on_failure
        )
        cluster.on_replaced = self._forget_cluster
        cluster.on_disconnected = self._on_disconnected

    def wake(self) -> None:
        """Schedule a send pass."""
        if not self.is_woken and not self._is_closed:
            self.is_woken = True
            asyncio.get_running_loop().call_soon(self._pump)

    async def close(self) -> None:
        """Stop sending and fail all incomplete batches."""
        self._is_closed = True
        for timer in (self._timer, self._expiry_timer):
            if timer is not None:
                timer.cancel()
        self._completion.close()
        await self._readiness.close()

    async def discard(self, error: KafkaError) -> None:
        """Fail all incomplete batches and wait until no request is in flight."""
        self._completion.fail_all(error)
        if self._requests:
            await asyncio.wait(self._requests)

    def _give_up(self, error: KafkaError) -> None:
        self._completion.give_up_all(error)

    def _forget_cluster(self) -> None:
        self._sequencing.forget_cluster()
        if self._transactions is not None:
            self._transactions.forget_cluster()

    def _on_disconnected(self) -> None:
        """With acks=0, closing the connection is a broker's only way to say that it no longer leads a partition."""
        if self._settings.acks == 0 and not self._is_closed:
            self._readiness.refresh()

    def _on_refusal(self, error: KafkaError, node_id: int | None) -> None:
        self._completion.fail_blocked(error, node_id, LOGIN_PATIENCE_SECONDS if isinstance(error, REFUSED_LOGIN) else 0)

    # ---- one pass

    def _pump(self) -> None:
        self.is_woken = False
        if self._is_closed:
            return
        if self._expiry_timer is None:
            self._watch_expiry()
        if self._transactions is not None and self._transactions.error is not None:
            self._completion.fail_all(self._transactions.error)
        elif self._accumulator.earliest_deadline is not None and self._readiness.has_producer_id():
            try:
                self._send_due()
            except Exception as error:  # raised into the event loop, it would leave callers waiting
                self._give_up(UnknownServerError(f"the producer failed: {error!r}"))

    def _send_due(self) -> None:
        while True:
            requests, later = self._collect()
            for connection, batches in requests.items():
                self._send(connection, batches)
            if not requests:
                break
        if later is not None:
            self._wake_at(later)

    def _collect(self) -> tuple[dict[Connection, list[ProducerBatch]], float | None]:
        """Return one request's batches for each available broker, and the time of the next retry."""
        requests: dict[Connection, list[ProducerBatch]] = {}
        sizes: defaultdict[Connection, int] = defaultdict(int)
        now = asyncio.get_running_loop().time()
        later: float | None = None
        for queue in list(self._accumulator.due):
            if not queue.has_due:
                del self._accumulator.due[queue]
            elif queue.retry_at > now:
                later = queue.retry_at if later is None else min(later, queue.retry_at)
            elif not self._must_wait(queue, now):
                connection = self._readiness.connection_to_leader(queue.partition)
                if connection is None:
                    self._fail_if_gone(queue)
                    continue
                if self._in_flight[connection] >= self._settings.max_in_flight:
                    continue
                if sizes[connection] and sizes[connection] + queue.next_size_bytes > self._settings.max_request_size:
                    continue
                batch = queue.take_due()
                assert batch is not None
                sizes[connection] += batch.size_bytes
                requests.setdefault(connection, []).append(batch)
        return requests, later

    def _fail_if_gone(self, queue: PartitionQueue) -> None:
        """Fail the batches of a partition that its topic no longer has since it was deleted and created again.

        Under the same topic id a missing partition only means stale metadata, because a topic never shrinks.
        """
        name, index = queue.partition
        info = self._cluster.topics.get(name)
        if info is not None and info.topic_id != queue.topic_id and 0 < len(info.partitions) <= index:
            error = UnknownTopicOrPartition(
                f"{queue.partition} no longer exists: the topic was created again with {len(info.partitions)} "
                "partitions; send the record again"
            )
            self._completion.fail_partition(queue, error)

    def _must_wait(self, queue: PartitionQueue, now: float) -> bool:
        if self._transactions is not None and not self._transactions.admits(queue.partition):
            return True
        if not queue.in_flight:
            return False
        if not self._settings.is_idempotent:
            return queue.is_draining or self._settings.acks != 0
        info = self._cluster.topics.get(queue.partition.topic)
        return queue.is_draining or info is None or not self._sequencing.may_pipeline(queue, info.topic_id, now)

    def _send(self, connection: Connection, batches: list[ProducerBatch]) -> None:
        topics: dict[str, TopicProduceData] = {}
        for batch in batches:
            name, index = batch.queue.partition
            topic = topics.get(name)
            if topic is None:
                info = self._cluster.topics.get(name)
                topic_id = info.topic_id if info is not None else ZERO_TOPIC_ID
                topic = topics[name] = TopicProduceData(name=name, topic_id=topic_id, partition_data=[])
            records = self._sequencing.sealed(batch, topic.topic_id)
            topic.partition_data.append(PartitionProduceData(index=index, records=records))
            batch.queue.mark_sent(batch)
        request = ProduceRequest(
            transactional_id=self._settings.transactional_id,
            acks=self._settings.acks,
            timeout_ms=self._cluster.settings.connection.request_timeout_ms,
            topic_data=list(topics.values()),
        )
        try:
            version = self._version(connection, request)
            sent: asyncio.Future[Any]
            if self._settings.acks == 0:
                sent = connection.send_unanswered(ApiKey.PRODUCE, request, version)
            else:
                sent = connection.send(ApiKey.PRODUCE, request, version)
        except KafkaError as error:
            for batch in batches:
                self._completion.fail(batch, error)
            return
        names = {TopicId(topic.topic_id): topic.name for topic in request.topic_data}
        self._in_flight[connection] += 1
        self._requests.add(sent)
        sent.add_done_callback(partial(self._on_response, connection, batches, names))

    def _version(self, connection: Connection, request: ProduceRequest) -> int:
        """Return the highest usable Produce version."""
        at_most = None if self._transactions is None else self._transactions.max_version(ApiKey.PRODUCE)
        version = connection.version_for(ApiKey.PRODUCE, at_most)
        if version >= TOPIC_IDS_FROM and any(topic.topic_id == ZERO_TOPIC_ID for topic in request.topic_data):
            version = connection.version_for(ApiKey.PRODUCE, at_most=TOPIC_IDS_FROM - 1)
        return version

    # ---- responses

    def _on_response(
        self,
        connection: Connection,
        batches: list[ProducerBatch],
        names: dict[TopicId, str],
        sent: asyncio.Future[Message | None],
    ) -> None:
        self._requests.discard(sent)
        if self._is_closed:
            sent.exception()  # mark it as retrieved
            return
        self._in_flight[connection] -= 1
        if not connection.is_open and self._in_flight[connection] <= 0:
            del self._in_flight[connection]
        error = sent.exception()
        if error is not None:
            reason = error if isinstance(error, KafkaError) else UnknownServerError(str(error))
            self._cluster.refresh_soon()
            for batch in batches:
                self._completion.fail(batch, reason)
        elif (response := sent.result()) is None:
            for batch in batches:
                self._completion.succeed(batch, NO_OFFSET)
        else:
            assert isinstance(response, ProduceResponse)
            rows = {
                (topic.name or names.get(TopicId(topic.topic_id)), row.index): row
                for topic in response.responses
                for row in topic.partition_responses
            }
            ids = {name: topic_id for topic_id, name in names.items()}
            for batch in batches:
                partition = batch.queue.partition
                self._complete_batch(batch, ids.get(partition.topic), rows.get(partition), response.node_endpoints)
        self.wake()

    def _complete_batch(
        self,
        batch: ProducerBatch,
        topic_id: TopicId | None,
        row: PartitionProduceResponse | None,
        endpoints: Sequence[NodeEndpoint],
    ) -> None:
        if row is None:
            self._completion.fail(
                batch, UnknownServerError(f"{batch.queue.partition}: missing from the Produce response")
            )
            return
        error = error_for_code(row.error_code, row.error_message)
        if error is None:
            batch.log_append_time_ms = row.log_append_time_ms
            self._completion.succeed(batch, row.base_offset)
        elif isinstance(error, DuplicateSequenceNumber):
            self._completion.succeed(batch, NO_OFFSET)  # the broker no longer knows the original offset
        elif isinstance(error, MessageTooLarge) and batch.count > 1 and not batch.done.done():
            self._completion.split(batch)
        elif row.record_errors:
            refused = errors_of_records(batch, error, row.record_errors)
            self._completion.fail(batch, refused_with(batch, refused), record_errors=refused)
        else:
            leader = row.current_leader
            addresses = [BrokerAddress(one.node_id, one.host, one.port, one.rack) for one in endpoints]
            has_moved = self._cluster.learn_leader(
                batch.queue.partition, leader.leader_id, leader.leader_epoch, addresses, topic_id
            )
            self._completion.fail(batch, error, has_moved=has_moved)

    # ---- timers

    def _wake_at(self, when: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_at(when, self.wake)

    def _watch_expiry(self) -> None:
        deadline = self._accumulator.earliest_deadline
        if deadline is not None:
            self._expiry_timer = asyncio.get_running_loop().call_at(deadline + 0.001, self._expire)

    def _expire(self) -> None:
        self._expiry_timer = None
        self._completion.expire(self._readiness.last_error)
        self.wake()
