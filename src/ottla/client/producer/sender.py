"""Sends ready batches to partition leaders and handles the responses.

A request carries at most one batch per partition, and a connection at most `max_in_flight` requests. With idempotence,
sequence numbers keep retries ordered and free of duplicates (KIP-98); without it, each partition has one batch in
flight. `Readiness` obtains leaders, connections and the producer id in the background.
`BatchCompletion` acts on the result of each batch.

Nothing here is a coroutine function, because cancelling a compiled one emits a `DeprecationWarning`.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from ottla.client.network.cluster import Cluster
from ottla.client.network.connection import Connection
from ottla.client.network.metadata import BrokerAddress
from ottla.client.network.retry import REFUSED_LOGIN
from ottla.client.producer.accumulator import Accumulator
from ottla.client.producer.batching import PartitionQueue, ProducerBatch
from ottla.client.producer.completion import BatchCompletion, errors_of_records, refused_with, too_large
from ottla.client.producer.idempotence import Sequencing
from ottla.client.producer.readiness import Readiness
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.flat.produce import new_partition_produce_data, new_produce_request, new_topic_produce_data
from ottla.common.protocol.messages.produce import (
    NodeEndpoint,
    PartitionProduceResponse,
    ProduceResponse,
    TopicProduceData,
)
from ottla.errors import (
    DuplicateSequenceNumber,
    KafkaError,
    MessageTooLarge,
    UnknownServerError,
    UnknownTopicOrPartition,
    error_for_code,
)
from ottla.model import NO_OFFSET, ZERO_TOPIC_ID, TopicId

if TYPE_CHECKING:
    from ottla.client.producer.transactions import TransactionManager

TOPIC_IDS_FROM: Final = 13
"""The first version of Produce that names topics by id (KIP-516)."""
LOGIN_PATIENCE_SECONDS: Final = 5.0
"""How long records wait while logins are refused, which an identity provider's restart may cause."""


class SenderSettings(NamedTuple):
    """How batches are sent."""

    acks: int
    is_idempotent: bool
    max_in_flight: int
    max_request_size: int
    transactional_id: str | None


class Sender:
    """The send loop of one producer. Events that call `wake` share one pass in the next turn of the event loop."""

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
        self._loop_guard = cluster.loop_guard
        self._accumulator = accumulator
        self._settings = settings
        self._is_woken = False
        """Whether a send pass is scheduled."""
        self._is_closed = False
        self._in_flight: defaultdict[Connection, int] = defaultdict(int)
        self._timer: asyncio.TimerHandle | None = None
        self._expiry_timer: asyncio.TimerHandle | None = None
        self._sequencing = sequencing
        self._transactions = transactions
        self._request_count = 0
        self._all_answered = asyncio.Event()
        self._readiness = Readiness(
            cluster, self._sequencing, wake=self.wake, give_up=self._give_up, on_refusal=self._on_refusal
        )
        self._completion = BatchCompletion(
            cluster, accumulator, self._sequencing, refresh=self._readiness.refresh, on_failure=on_failure
        )
        accumulator.on_lingered = self.send_now
        cluster.on_replaced = self._forget_cluster
        cluster.on_disconnected = self._on_disconnected

    @property
    def last_error(self) -> KafkaError | None:
        """Why no request can be sent, if that is known."""
        return self._readiness.last_error

    def wake(self) -> None:
        """Schedule a send pass."""
        if not self._is_woken and not self._is_closed:
            self._is_woken = True
            self._loop_guard.running_loop().call_soon(self._pump)

    def close(self) -> Awaitable[None]:
        """Stop sending and fail all incomplete batches."""
        self._is_closed = True
        for timer in (self._timer, self._expiry_timer):
            if timer is not None:
                timer.cancel()
        self._completion.close()
        return self._readiness.close()

    def discard(self, error: KafkaError) -> Awaitable[object]:
        """Fail all incomplete batches and wait until no request is in flight."""
        self._completion.fail_all(error)
        if self._request_count:
            self._all_answered.clear()
        else:
            self._all_answered.set()
        return self._all_answered.wait()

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
        self._is_woken = False
        self.send_now()

    def send_now(self) -> None:
        """Run a pass at once. Only for a callback of the event loop, which interrupts no change of the batches."""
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
        later: float | None = None
        while self._accumulator.due:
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
        now = self._loop_guard.now()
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
                if not queue.waiting and not queue.is_due:
                    del self._accumulator.due[queue]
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
                topic = topics[name] = new_topic_produce_data(name=name, topic_id=topic_id, partition_data=[])
            records = self._sequencing.sealed(batch, topic.topic_id)
            topic.partition_data.append(new_partition_produce_data(index=index, records=records))
            batch.queue.mark_sent(batch)
        request = new_produce_request(
            transactional_id=self._settings.transactional_id,
            acks=self._settings.acks,
            timeout_ms=connection.request_timeout_ms,
            topic_data=list(topics.values()),
        )
        names = {TopicId(topic.topic_id): topic.name for topic in request.topic_data}
        receive = partial(self._on_response, connection, batches, names)
        try:
            version = self._version(connection, names)
            if self._settings.acks == 0:
                sent = connection.send_unanswered(ApiKey.PRODUCE, request, version)
                sent.add_done_callback(lambda done: receive(done.exception()))
            else:
                connection.submit(ApiKey.PRODUCE, request, version, receive)
        except KafkaError as error:
            for batch in batches:
                self._completion.fail(batch, error)
            return
        self._in_flight[connection] += 1
        self._request_count += 1

    def _version(self, connection: Connection, names: dict[TopicId, str]) -> int:
        """Return the highest usable Produce version."""
        at_most = None if self._transactions is None else self._transactions.max_version(ApiKey.PRODUCE)
        version = connection.version_for(ApiKey.PRODUCE, at_most)
        if version >= TOPIC_IDS_FROM and ZERO_TOPIC_ID in names:
            version = connection.version_for(ApiKey.PRODUCE, at_most=TOPIC_IDS_FROM - 1)
        return version

    # ---- responses

    def _on_response(
        self,
        connection: Connection,
        batches: list[ProducerBatch],
        names: dict[TopicId, str],
        result: Message | BaseException | None,
    ) -> None:
        """`result` is None if a request without acks has been written."""
        self._request_count -= 1
        if not self._request_count:
            self._all_answered.set()
        if self._is_closed:
            return
        self._in_flight[connection] -= 1
        if not connection.is_open and self._in_flight[connection] <= 0:
            del self._in_flight[connection]
        try:
            self._complete_batches(batches, names, result)
        except Exception as error:  # raised into the connection, it would leave callers waiting
            self._give_up(UnknownServerError(f"the producer failed: {error!r}"))
        if self._accumulator.due:
            self.wake()

    def _complete_batches(
        self, batches: list[ProducerBatch], names: dict[TopicId, str], response: Message | BaseException | None
    ) -> None:
        if isinstance(response, BaseException):
            reason = response if isinstance(response, KafkaError) else UnknownServerError(str(response))
            self._cluster.refresh_soon()
            for batch in batches:
                self._completion.fail(batch, reason)
        elif response is None:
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
        elif isinstance(error, MessageTooLarge):
            self._completion.fail(batch, too_large(batch, error))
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
        self._timer = self._loop_guard.running_loop().call_at(when, self.wake)

    def _watch_expiry(self) -> None:
        deadline = self._accumulator.earliest_deadline
        if deadline is not None:
            self._expiry_timer = self._loop_guard.running_loop().call_at(deadline + 0.001, self._expire)

    def _expire(self) -> None:
        self._expiry_timer = None
        self._completion.expire(self._readiness.last_error)
        self.wake()
