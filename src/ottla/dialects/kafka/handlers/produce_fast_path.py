"""The Produce fast path: requests with one batch (`protocol.one_batch`), under either flush policy.

Consecutive requests for one partition form a run, which shares one write to the log and one to the socket. A request
that cannot be appended stays in the receive buffer, and the general path (`produce`) reports its error.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, final

from librt.strings import BytesWriter

from ottla.broker.broker import Broker
from ottla.broker.partition import Partition
from ottla.clock import Timer
from ottla.dialects.kafka.request_stats import ConnectionStats
from ottla.dialects.kafka.responses import DeferredResponse, RequestContext
from ottla.engine import Ticket
from ottla.errors import KafkaError, KafkaStorageError, RequestTimedOut
from ottla.model import NO_OFFSET, NO_TIMESTAMP_MS
from ottla.protocol.apis import ApiKey
from ottla.protocol.connection import FrameReader
from ottla.protocol.one_batch import OneBatch, read_one_batch, read_timeout_ms

MIN_TIMEOUT_MS: Final = 1_000
"""Kafka ignores the timeout for acks=1, so such requests may carry one that no upload could meet."""
_PRODUCE: Final = int(ApiKey.PRODUCE)
RUN_REQUESTS: Final = 16
"""The maximum number of requests in a run."""
INFLATE_LIMIT: Final = 1024 * 1024
"""A batch that decompresses to more takes the general path: a run is not time-sliced, and may be validated twice."""


@final
class AppendedRun:
    """Requests whose batches have been appended."""

    __slots__ = ("_deferred", "_partition", "_requests", "_settled", "_started_at", "_stats", "_tickets", "_timer")

    def __init__(
        self,
        requests: list[OneBatch],
        tickets: list[Ticket],
        partition: Partition,
        stats: ConnectionStats | None,
        started_at: float,
    ) -> None:
        self._partition = partition
        self._stats = stats
        self._started_at = started_at
        self._requests = requests
        self._tickets = tickets
        self._settled = 0
        self._timer: Timer | None = None
        self._deferred: DeferredResponse | None = None

    @property
    def count(self) -> int:
        return len(self._tickets)

    @property
    def was_interrupted(self) -> bool:
        """Whether the next buffered request failed here and must take the general path."""
        return len(self._tickets) < len(self._requests)

    def is_settled(self) -> bool:
        """Return whether every append is durable or has failed."""
        while self._settled < len(self._tickets):
            ticket = self._tickets[self._settled]
            if not ticket.is_durable and ticket.error is None:
                return False
            self._settled += 1
        return True

    def encode(self) -> bytes:
        """Return the response frames of a run that has settled or timed out."""
        out = BytesWriter()
        for index in range(len(self._tickets)):
            request, ticket = self._requests[index], self._tickets[index]
            if ticket.is_durable:
                request.write_response(out, ticket.base_offset, ticket.log_append_time_ms, ticket.log_start_offset, 0)
            else:
                error = ticket.error or RequestTimedOut()
                if self._stats is not None:
                    topic, number = self._partition.topic_partition
                    self._stats.fail(_PRODUCE, error, topic, number)
                request.write_response(out, NO_OFFSET, NO_TIMESTAMP_MS, NO_OFFSET, error.code)
        if self._stats is not None:
            self._stats.count(_PRODUCE, self._started_at, len(self._tickets))
        return out.getvalue()

    def defer(self) -> DeferredResponse:
        """Return a response that completes with the encoded frames once the run has settled."""
        deferred = self._deferred = DeferredResponse()
        self._complete_if_settled()
        return deferred

    def _complete_if_settled(self) -> None:
        if not self.is_settled():
            self._tickets[self._settled].on_done(self._complete_if_settled)
        else:
            self._complete()

    def expire_after(self, broker: Broker, timeout_ms: int) -> None:
        self._timer = start_commit_timeout(broker, timeout_ms, self._complete)

    def _complete(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._deferred is not None and not self._deferred.is_complete:
            self._deferred.frame = [self.encode()]
            self._deferred.complete(None)


def start_commit_timeout(broker: Broker, timeout_ms: int, expire: Callable[[], None]) -> Timer:
    """Limit a response's wait for a cluster's services, as Kafka limits that for replicas. The append stays pending."""
    return broker.timers.call_at(broker.clock.monotonic() + max(timeout_ms, MIN_TIMEOUT_MS) / 1000, expire)


def append_run(reader: FrameReader, context: RequestContext, max_requests: int) -> AppendedRun | None:
    """Append and consume the next run of requests. Returns None if the next frame is not for the fast path."""
    first = read_one_batch(reader)
    if first is None:
        return None
    partition = _find_partition(first, context)
    if partition is None:
        return None
    started_at = 0.0 if context.stats is None else context.stats.clock.monotonic()
    requests = [first]
    position = first.frame_bytes
    while len(requests) < max_requests:
        following = read_one_batch(reader, position)
        if following is None or not following.is_like(first):
            break
        requests.append(following)
        position += following.frame_bytes
    tickets = _append(requests, partition, reader, context)
    if not tickets:
        return None
    run = AppendedRun(requests, tickets, partition, context.stats, started_at)
    if partition.lease is not None and not run.is_settled():
        run.expire_after(context.broker, read_timeout_ms(reader))
    for index in range(len(tickets)):
        reader.skip(requests[index].frame_bytes)
    return run


def _find_partition(request: OneBatch, context: RequestContext) -> Partition | None:
    """Return the request's partition, or None if the general path must handle it."""
    topic_id = request.topic_id
    if topic_id is not None:
        topic = context.broker.find_topic_by_id(topic_id)
    else:
        name = request.topic
        topic = None if name is None else context.broker.find_topic(name)
    if topic is None or topic.is_internal or not 0 <= request.partition < len(topic.partitions):
        return None
    if not context.may_write(topic.name):
        return None
    partition = topic.partitions[request.partition]
    if request.is_compressed and partition.rules.codec is not None:  # recompression is too slow for a run
        return None
    # LogAppendTime modifies the batch, so the general path could not validate it again after a failure.
    return None if partition.rules.is_append_time or not partition.is_led else partition


def _append(
    requests: list[OneBatch], partition: Partition, reader: FrameReader, context: RequestContext
) -> list[Ticket]:
    """Append the requests' batches up to the first failure, and return their tickets."""
    broker = context.broker
    batches = [reader.view(request.records_at, request.records_end) for request in requests]
    tickets: list[Ticket] = []
    if len(batches) > 1:
        try:
            tickets = list(broker.append_together(partition, batches, inflate_limit=INFLATE_LIMIT))
        except KafkaStorageError:  # nothing was appended, and the first batch is retried alone
            tickets = []
    for index in range(len(tickets), len(batches)):
        if index and _find_partition(requests[index], context) is not partition:
            break  # an earlier batch woke a fetch, and that connection's next request deleted the topic
        try:
            tickets.append(broker.append(partition, batches[index], inflate_limit=INFLATE_LIMIT))
        except KafkaError:
            break
    return tickets
