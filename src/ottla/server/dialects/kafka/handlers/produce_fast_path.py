"""The Produce fast path: the requests of `protocol.produce_frame`, under either flush policy.

A run is one request for several partitions, or consecutive requests for one, which share one write to the log. A
request with a batch that cannot be appended stays in the receive buffer. The general path (`produce`) continues it from
that batch on, and reports the error. It also takes over when the time slice ends.
"""

from collections.abc import Callable
from typing import Final, final

from librt.strings import BytesWriter

from ottla.common.clock import Timer
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.connection import FrameReader
from ottla.common.protocol.produce_frame import BatchRange, ProduceFrame, read_produce_frame, read_timeout_ms
from ottla.common.records.compression import Codec
from ottla.errors import KafkaError, KafkaStorageError, RequestTimedOut
from ottla.model import NO_OFFSET, NO_TIMESTAMP_MS
from ottla.server.broker.broker import Broker
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.response_memory import ENTRY_BYTES
from ottla.server.broker.topics import Topic
from ottla.server.dialects.kafka.request_stats import ConnectionStats
from ottla.server.dialects.kafka.responses import DeferredResponse, EncodedResponse, RequestContext
from ottla.server.storage_interface import Ticket

TIMEOUT_FACTOR: Final = 1.8
"""For a request's timeout. By default librdkafka asks for 30 s, and itself waits for 60 s."""
MIN_TIMEOUT_MS: Final = 1_000
"""Kafka ignores the timeout for acks=1, so such requests may carry one that no upload could meet."""
_PRODUCE: Final = int(ApiKey.PRODUCE)
RUN_REQUESTS: Final = 16
"""The maximum number of requests in a run."""
INFLATE_LIMIT: Final = 1024 * 1024
"""A batch that decompresses to more takes the general path: a run is not time-sliced, and may be validated twice."""
COMPRESS_LIMIT: Final = 1024
"""So does a larger batch that must be compressed for its topic, because a run cannot wait for a thread."""


@final
class AppendedRun:
    """The first `count` of some requests have been appended. `tickets` has one ticket for each appended batch.

    `count` is 0 if a request for several partitions was only begun.
    """

    __slots__ = (
        "_deferred",
        "_requests",
        "_started_at",
        "_stats",
        "_timer",
        "_topic",
        "_unsettled",
        "count",
        "tickets",
    )

    def __init__(
        self,
        requests: list[ProduceFrame],
        tickets: list[Ticket],
        topic: str,
        stats: ConnectionStats | None,
        started_at: float,
    ) -> None:
        self.tickets = tickets
        self.count = len(tickets) // len(requests[0].batches)
        self._topic = topic
        self._stats = stats
        self._started_at = started_at
        self._requests = requests
        self._unsettled = len(tickets)  # the tickets from here on have settled
        self._timer: Timer | None = None
        self._deferred: DeferredResponse | None = None

    @property
    def was_interrupted(self) -> bool:
        """Whether the next buffered request failed here and must take the general path."""
        return self.count < len(self._requests)

    def is_settled(self) -> bool:
        """Return whether every append is durable or has failed. The last is checked first: it usually settles last."""
        while self._unsettled:
            ticket = self.tickets[self._unsettled - 1]
            if not ticket.is_durable and ticket.error is None:
                return False
            self._unsettled -= 1
        return True

    def encode(self) -> bytes:
        """Return the response frames of a run that has settled or timed out."""
        out = BytesWriter()
        at = 0
        for index in range(self.count):
            request = self._requests[index]
            request.begin_response(out)
            for batch in request.batches:
                self._write_partition(out, request, batch, self.tickets[at])
                at += 1
            request.end_response(out)
        if self._stats is not None:
            self._report(self._stats)
        return out.getvalue()

    def _write_partition(self, out: BytesWriter, request: ProduceFrame, batch: BatchRange, ticket: Ticket) -> None:
        if ticket.is_durable:
            time_ms = ticket.log_append_time_ms
            request.write_partition(out, batch.partition, 0, ticket.base_offset, time_ms, ticket.log_start_offset)
        else:
            request.write_partition(out, batch.partition, _error_of(ticket).code, NO_OFFSET, NO_TIMESTAMP_MS, NO_OFFSET)

    def _report(self, stats: ConnectionStats) -> None:
        """Count the requests, and each kind of error once per response."""
        at = 0
        for index in range(self.count):
            reported: tuple[int, ...] = ()
            for batch in self._requests[index].batches:
                ticket = self.tickets[at]
                at += 1
                if not ticket.is_durable and (error := _error_of(ticket)).code not in reported:
                    reported += (error.code,)
                    stats.fail(_PRODUCE, error, self._topic, batch.partition)
        stats.count(_PRODUCE, self._started_at, self.count)

    def defer(self) -> DeferredResponse:
        """Return a response that completes with the encoded frames once the run has settled."""
        deferred = self._deferred = DeferredResponse()
        deferred.held_bytes = ENTRY_BYTES * (len(self.tickets) - self.count)  # the session limits the requests
        self._complete_if_settled()
        return deferred

    def _complete_if_settled(self) -> None:
        if not self.is_settled():
            self.tickets[self._unsettled - 1].on_done(self._complete_if_settled)
        else:
            self._complete()

    def expire_after(self, broker: Broker, timeout_ms: int) -> None:
        self._timer = start_commit_timeout(broker, timeout_ms, self._complete)

    def _complete(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._deferred is not None and not self._deferred.is_complete:
            frames: EncodedResponse = [self.encode()]
            self._deferred.complete(frames)


def _error_of(ticket: Ticket) -> KafkaError:
    return ticket.error or RequestTimedOut()


def start_commit_timeout(broker: Broker, timeout_ms: int, expire: Callable[[], None]) -> Timer:
    """Limit a response's wait for a cluster's services, as Kafka limits that for replicas.

    The append stays pending, so a producer that retries without idempotence stores it twice. The limit is therefore
    longer than the request asks for.
    """
    seconds = max(timeout_ms * TIMEOUT_FACTOR, MIN_TIMEOUT_MS) / 1000
    return broker.timers.call_at(broker.clock.monotonic() + seconds, expire)


def append_run(reader: FrameReader, context: RequestContext, max_requests: int) -> AppendedRun | None:
    """Append and consume the next run of requests. Returns None if no batch of the next frame was appended."""
    first = read_produce_frame(reader)
    if first is None:
        return None
    topic = _find_topic(first, context)
    if topic is None or (partition := _find_partition(topic, first.batches[0])) is None:
        return None
    started_at = 0.0 if context.stats is None else context.stats.clock.monotonic()
    if len(first.batches) == 1:
        requests = _read_run(reader, first, partition, max_requests)
        tickets = _append_to_one(requests, topic, partition, reader, context)
    elif partition.lease is not None and not _are_all_served(topic, first):
        return None
    else:
        requests = [first]
        tickets = _append_to_several(first, topic, reader, context)
    if not tickets:
        return None
    run = AppendedRun(requests, tickets, topic.name, context.stats, started_at)
    if partition.lease is not None and run.count and not run.is_settled():
        run.expire_after(context.broker, read_timeout_ms(reader))
    for index in range(run.count):
        reader.skip(requests[index].frame_bytes)
    return run


def _read_run(reader: FrameReader, first: ProduceFrame, partition: Partition, max_requests: int) -> list[ProduceFrame]:
    requests = [first]
    position = first.frame_bytes
    while len(requests) < max_requests:
        following = read_produce_frame(reader, position)
        if (
            following is None
            or not following.is_like(first)
            or _may_be_slow_to_rebuild(partition, following.batches[0])
        ):
            break
        requests.append(following)
        position += following.frame_bytes
    return requests


def _find_topic(request: ProduceFrame, context: RequestContext) -> Topic | None:
    """Return the request's topic, or None if the general path must handle it.

    Ask again after each append. It may wake a fetch, and that connection's next request may delete the topic.
    """
    topic_id = request.topic_id
    if topic_id is not None:
        topic = context.broker.find_topic_by_id(topic_id)
    else:
        name = request.topic
        topic = None if name is None else context.broker.find_topic(name)
    return None if topic is None or topic.is_internal or not context.may_write(topic.name) else topic


def _find_partition(topic: Topic, batch: BatchRange) -> Partition | None:
    """Return the batch's partition, or None if the general path must handle it."""
    if not 0 <= batch.partition < len(topic.partitions):
        return None
    partition = topic.partitions[batch.partition]
    if _may_be_slow_to_rebuild(partition, batch):
        return None
    # LogAppendTime modifies the batch, so the general path could not validate it again after a failure.
    return None if partition.rules.is_append_time or not partition.is_led else partition


def _may_be_slow_to_rebuild(partition: Partition, batch: BatchRange) -> bool:
    codec = partition.rules.codec
    if codec is None:
        return False
    return batch.is_compressed or (codec is not Codec.NONE and batch.end - batch.start > COMPRESS_LIMIT)


def _are_all_served(topic: Topic, request: ProduceFrame) -> bool:
    """Return whether a cluster's broker may begin a request for several partitions.

    A request must wait at the `ClusterGate` while one of its partitions is loading, and one that has begun cannot wait.
    """
    for batch in request.batches:
        if not 0 <= batch.partition < len(topic.partitions) or not topic.partitions[batch.partition].is_led:
            return False
    return True


def _append_to_one(
    requests: list[ProduceFrame], topic: Topic, partition: Partition, reader: FrameReader, context: RequestContext
) -> list[Ticket]:
    """Append the requests' batches up to the first failure, and return their tickets."""
    broker = context.broker
    batches = [reader.view(request.batches[0].start, request.batches[0].end) for request in requests]
    tickets: list[Ticket] = []
    if len(batches) > 1:
        try:
            tickets = list(broker.append_together(partition, batches, inflate_limit=INFLATE_LIMIT))
        except KafkaStorageError:  # nothing was appended, and the first batch is retried alone
            tickets = []
    for index in range(len(tickets), len(batches)):
        request = requests[index]
        if index and (_find_topic(request, context) is not topic or _find_partition(topic, request.batches[0]) is None):
            break
        try:
            tickets.append(broker.append(partition, batches[index], inflate_limit=INFLATE_LIMIT))
        except KafkaError:
            break
    return tickets


def _append_to_several(
    request: ProduceFrame, topic: Topic, reader: FrameReader, context: RequestContext
) -> list[Ticket]:
    """Append the request's batches up to the first failure or the end of the time slice, and return their tickets."""
    broker = context.broker
    time_slices, started_at = broker.time_slices, broker.clock.monotonic()
    tickets: list[Ticket] = []
    for batch in request.batches:
        partition = _find_partition(topic, batch)
        if partition is None or (tickets and _find_topic(request, context) is not topic):
            break
        if not partition.is_epoch_written:  # a first append creates files
            break
        try:
            tickets.append(broker.append(partition, reader.view(batch.start, batch.end)))
        except KafkaError:
            break
        if time_slices.charge(started_at) and time_slices.is_spent():
            break
    return tickets
