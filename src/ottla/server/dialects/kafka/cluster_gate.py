"""The last interceptor of a cluster broker: holds a request until this broker's view is current enough to serve it.

A client may know from another broker what this one has not replayed yet. So requests first catch up with the metadata;
the frequent ones only if they name a partition that is not served here.

Produce also waits for loads, handovers, the lease and backpressure. A log accepts any sequence from a producer that it
does not know, so rejecting one batch and accepting the next would lose the first. For the same reason, a wait that
expires closes the connection. Nothing waits for a lease that has lapsed, because the next leader is another broker.

While a commit is late, Produce waits too, so that the broker does not store each of a producer's attempts. A request
with acks=0 is exempt: its producer never repeats it, and would not learn of a refusal.

The fast path checks the same conditions before it appends the first batch of a request. If it then leaves the rest to
the general path, the gate lets that rest pass. A refusal would also cover the batches that are stored already.
"""

from collections.abc import Generator, Iterable, Iterator
from functools import partial
from operator import attrgetter
from typing import Any, Final

from ottla.common.protocol.codec import Message
from ottla.common.protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla.common.protocol.messages.produce import ProduceRequest
from ottla.errors import CoordinatorNotAvailable, KafkaError, NotLeaderOrFollower
from ottla.server.broker.broker import Broker
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.cluster.control.leadership import BRIEF_WAIT_SECONDS, ClusterLeadership
from ottla.server.dialects.kafka.admission import Exchange, Interceptor
from ottla.server.dialects.kafka.entries import (
    partition_fields,
)
from ottla.server.dialects.kafka.error_responses import error_response_in_steps
from ottla.server.dialects.kafka.errors import CloseConnection
from ottla.server.dialects.kafka.handlers.produce import copy_records
from ottla.server.dialects.kafka.leader_hints import add_leader_hints
from ottla.server.dialects.kafka.responses import HandlerResult, RequestContext, Settled, map_in_steps
from ottla.server.dialects.kafka.served_apis import SERVED_APIS, Awaited
from ottla.server.storage_interface import Ticket

STALL_FACTOR: Final = 2
"""Without a lease the wait is longer, because no other broker can do better while the database stalls."""


class ClusterGate(Interceptor):
    """Calls the handler itself after a wait, so it must be attached last."""

    def __init__(self, broker: Broker, leadership: ClusterLeadership) -> None:
        self._broker = broker
        self._leadership = leadership
        self._lease = leadership.lease
        self._awaited: set[Ticket] = set()

    def allows_fast_path(self, context: RequestContext) -> bool:
        return self._accepts_records(may_be_repeated=True)

    def on_request(self, exchange: Exchange) -> HandlerResult:
        api, request, is_long = SERVED_APIS[exchange.header.api_key], exchange.request, exchange.context.is_long
        if api.waits_for is Awaited.NOTHING or exchange.has_begun:
            return None
        if api.needs_lease and not self._lease.is_valid():
            return self._handle_when_renewed(exchange)
        if api.waits_for is Awaited.METADATA:
            return self._handle_when_current(exchange)
        is_served = not is_long and _are_led(self._partitions(exchange))
        if not isinstance(request, ProduceRequest):
            return None if is_served else self._handle_when_loaded(exchange)
        if is_served and self._accepts_records(may_be_repeated=request.acks != 0):
            return None
        if not is_long:  # a long request has its own buffer
            copy_records(request.topic_data)
        return self._produce_when_ready(exchange, request)

    def on_response(self, exchange: Exchange, response: Message | None) -> None:
        add_leader_hints(response, exchange.header.api_version, exchange.context, self._broker.node_id)

    def _handle_when_current(self, exchange: Exchange) -> Steps[Settled]:
        if self._lease.is_valid():
            yield from self._leadership.catch_up()
        return (yield from run_handler(exchange))

    def _handle_when_renewed(self, exchange: Exchange) -> Steps[Settled]:
        leadership = self._leadership
        yield from leadership.wait_until(lambda: self._lease.is_valid() or leadership.has_lapsed, leadership.deadline())
        if self._lease.is_valid():
            return (yield from run_handler(exchange))
        if isinstance(exchange.request, FindCoordinatorRequest):  # aiokafka does not retry it without a response
            return (yield from _refuse_and_close(exchange, exchange.request, CoordinatorNotAvailable()))
        raise CloseConnection

    def _handle_when_loaded(self, exchange: Exchange) -> Steps[Settled]:
        yield from self._wait_for_partitions(exchange, self._leadership.deadline())
        return (yield from run_handler(exchange))

    def _produce_when_ready(self, exchange: Exchange, request: ProduceRequest) -> Steps[Settled]:
        leadership, incarnation_id = self._leadership, self._lease.incarnation_id
        accepts_records = partial(self._accepts_records, may_be_repeated=request.acks != 0)
        deadline = leadership.deadline(self._max_wait_seconds(request))
        arrived_at = self._broker.clock.monotonic()

        def has_failed_earlier_batches() -> bool:
            was_fenced = incarnation_id is None or self._lease.incarnation_id != incarnation_id or leadership.has_lapsed
            return was_fenced or arrived_at <= leadership.discarded_at

        def is_decided() -> bool:
            return has_failed_earlier_batches() or accepts_records()

        while (
            not leadership.has_lapsed
            and (yield from self._wait_for_partitions(exchange, deadline))
            and not has_failed_earlier_batches()
        ):
            if accepts_records():
                return (yield from run_handler(exchange))
            if not (yield from leadership.wait_until(is_decided, deadline)):
                break
        return (yield from _refuse_and_close(exchange, request, NotLeaderOrFollower()))

    def _max_wait_seconds(self, request: ProduceRequest) -> float:
        timeout_seconds = max(request.timeout_ms / 1000, BRIEF_WAIT_SECONDS)
        max_seconds = self._leadership.limits.produce_seconds
        if not self._lease.is_valid():
            max_seconds *= STALL_FACTOR
        elif (late := self._leadership.log.late_commit()) is not None:
            # A commit that ends within the producer's timeout is only slow, and must not make a write fail.
            max_seconds = max(max_seconds, timeout_seconds - late.age_seconds)
        return min(timeout_seconds, max_seconds)

    def _accepts_records(self, *, may_be_repeated: bool) -> bool:
        """Return whether records may be appended now. If not, the waiting requests are woken when that may change."""
        log = self._leadership.log
        ticket = log.backpressure()
        if ticket is None and may_be_repeated and (late := log.late_commit()) is not None:
            ticket = late.next_end
        if ticket is not None and ticket not in self._awaited:
            self._awaited.add(ticket)
            ticket.on_done(partial(self._end_wait, ticket))
        return ticket is None and self._lease.is_valid()

    def _end_wait(self, ticket: Ticket) -> None:
        self._awaited.remove(ticket)
        self._leadership.notify()

    def _wait_for_partitions(self, exchange: Exchange, deadline: float) -> Steps[bool]:
        """Return True once it is certain which of the request's partitions are served here."""
        if _are_led((yield from self._distinct_partitions(exchange))):
            return True
        if not (yield from self._leadership.catch_up()):
            return False
        partitions = yield from self._distinct_partitions(exchange)
        return (yield from self._leadership.wait_until_settled(filter(None, partitions), deadline))

    def _distinct_partitions(self, exchange: Exchange) -> Steps[set[Partition | None]]:
        partitions: set[Partition | None] = set()
        yield from map_in_steps(self._partitions(exchange), partitions.add)
        return partitions

    def _partitions(self, exchange: Exchange) -> Iterator[Partition | None]:
        """Yield the partitions that a request names, and None for unknown ones."""
        topics_field, name_field, partitions_field, number_field = partition_fields(exchange.header.api_key)
        number_of: Any = attrgetter(number_field) if number_field else int
        for requested in getattr(exchange.request, topics_field):
            name, topic_id = getattr(requested, name_field, ""), getattr(requested, "topic_id", b"")
            topic = self._broker.find_topic(name) if name else self._broker.find_topic_by_id(topic_id)
            known = [] if topic is None else topic.partitions
            for number in map(number_of, getattr(requested, partitions_field)):
                yield known[number] if 0 <= number < len(known) else None


def run_handler(exchange: Exchange) -> Steps[Settled]:
    """Handle a request that an interceptor has held back."""
    result = exchange.handle()
    return (yield from result) if isinstance(result, Generator) else result


def _refuse_and_close(exchange: Exchange, request: Message, error: KafkaError) -> Steps[Settled]:
    exchange.closes_connection = True
    return (yield from error_response_in_steps(request, exchange.header.api_version, error))


def _are_led(partitions: Iterable[Partition | None]) -> bool:
    return all(partition is not None and partition.is_led for partition in partitions)
