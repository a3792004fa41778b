"""Disturbances: things that Kafka may do at any time, and that must not change a correct application's result.

A suite runs with them unchanged, so a correct application must pass within the time that its tests allow. Therefore
each one happens only once for a partition or a group, and never at random. When transactional batches and later
commits were disturbed too, correct applications failed. A connection is closed only once for a client id, because
clients wait longer after each lost connection.
"""

from collections.abc import Generator, Hashable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from textwrap import indent
from typing import Final, NamedTuple

from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.offset_commit import OffsetCommitRequest
from ottla.common.protocol.messages.produce import ProduceRequest, ProduceResponse
from ottla.common.protocol.messages.txn_offset_commit import TxnOffsetCommitRequest
from ottla.common.records.batch import HEADER_BYTES, RecordBatch
from ottla.errors import KafkaError, NotEnoughReplicasAfterAppend
from ottla.model import SCHEMAS_TOPIC, AcknowledgeType, TopicPartition
from ottla.server.broker.broker import Broker
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.admission import Exchange
from ottla.server.dialects.kafka.entries import topic_of
from ottla.server.dialects.kafka.group_requests import handle_when_loaded
from ottla.server.dialects.kafka.responses import Handler, RequestContext, Settled
from ottla.testing.backend.coordinators import expel, is_member
from ottla.testing.backend.error_log import quoted
from ottla.testing.disturbance_names import LOST_ACK, LOST_COMMIT, Form
from ottla.testing.faults.errors import stored_batches
from ottla.testing.faults.patches import PatchingInterceptor
lazy from ottla.server.broker.groups.streams.group import StreamsGroup
lazy from ottla.server.broker.share.manager import ShareSession
lazy from ottla.server.broker.share.share_partition import SharePartition
lazy from ottla.server.broker.share.window import Acknowledgement

MAX_CLIENTS: Final = 10
MAX_PLACES: Final = 3
"""A report names only this many topics or groups for a client id, because suites use random ones for each test."""

type CommitRequest = OffsetCommitRequest | TxnOffsetCommitRequest


class Event(NamedTuple):
    form: Form
    client_id: str | None
    place: str
    """The topic or the group."""


class Disturbances(PatchingInterceptor):
    """Disturbs only what would otherwise have succeeded, so that a refused request uses no disturbance up."""

    def __init__(self) -> None:
        super().__init__()
        self.armed: frozenset[str] = frozenset()
        self.count = 0
        """How many have happened in all. Arming does not change it."""
        self._events: dict[Hashable, Event] = {}
        """What has happened, by the partition, group or client id for which it happens only once."""

    def arm(self, names: frozenset[str]) -> None:
        """Forget what has happened, and let these disturbances happen again."""
        self.armed = names
        self._events = {}

    def describe(self) -> list[str]:
        """Return a few lines for each form that has happened: to whom, what, and the remedy. Safe on any thread."""
        events = self._events.copy().values()
        forms = dict.fromkeys(event.form for event in events)
        return [_describe(form, [event for event in events if event.form == form]) for form in forms]

    def _use_up(self, once_for: Hashable, event: Event) -> bool:
        """Record a disturbance and return True, unless it has happened before."""
        key = event.form, once_for
        if key in self._events:
            return False
        self._events[key] = event
        self.count += 1
        return True

    def on_request(self, exchange: Exchange) -> None:
        request, broker = exchange.request, exchange.context.broker
        if LOST_ACK in self.armed and isinstance(request, ProduceRequest):
            self.patch(exchange, partial(self._lose_acks, exchange, _without_producer_id(request, broker)))
        elif LOST_COMMIT in self.armed and isinstance(request, OffsetCommitRequest | TxnOffsetCommitRequest):
            # The handler runs only if no later interceptor refuses the request, as one does on the wrong node.
            assert exchange.handler is not None
            exchange.handler = partial(handle_when_loaded, partial(self._lose_commit, exchange.handler))
        elif exchange.header.api_key in (ApiKey.SHARE_FETCH, ApiKey.SHARE_ACKNOWLEDGE):
            # Both requests carry acknowledgements. The hook gets those whose session and permissions are valid.
            broker.shares.before_acknowledge = self._lose_acceptance if LOST_COMMIT in self.armed else None

    def _lose_acks(self, exchange: Exchange, candidates: set[TopicPartition], response: ProduceResponse) -> None:
        assert isinstance(exchange.request, ProduceRequest)
        broker, client_id = exchange.context.broker, exchange.header.client_id
        for partition, result in stored_batches(response, broker):
            topic = broker.image.topic(partition.topic)
            if partition not in candidates or topic is None or topic.is_internal or topic.name == SCHEMAS_TOPIC:
                continue
            if exchange.request.acks == 1:  # Kafka checks the in-sync replicas only for acks=all
                if self._use_up(client_id, Event(Form.CLOSE_AFTER_APPEND, client_id, topic.name)):
                    exchange.drops_response = exchange.closes_connection = True
            else:
                partition_id = topic.topic_id, partition.partition  # a topic that is created again has a new id
                if self._use_up(partition_id, Event(Form.ERROR_AFTER_APPEND, client_id, topic.name)):
                    result.error_code = NotEnoughReplicasAfterAppend.code

    def _lose_commit(self, handler: Handler, request: CommitRequest, context: RequestContext) -> Steps[Settled]:
        """Remove the member first. The ordinary handler then refuses its commit with UNKNOWN_MEMBER_ID."""
        broker = context.broker
        event = Event(Form.REFUSED_COMMIT, context.client_id, request.group_id)
        if _is_from_member(request, broker) and self._use_up(request.group_id, event):
            group = broker.groups.find(request.group_id)
            if isinstance(group, StreamsGroup):
                streams = broker.groups.shards.for_key(group.group_id).streams
                streams.remove(group, request.member_id, f"the disturbance {LOST_COMMIT}")
            else:
                with suppress(KafkaError):  # as on a full disk, which fails the commit too
                    yield from expel(broker, request.group_id, request.member_id, None)
        result = handler(request, context)
        return (yield from result) if isinstance(result, Generator) else result

    def _lose_acceptance(
        self, session: ShareSession, share: SharePartition, batches: Sequence[Acknowledgement]
    ) -> None:
        """End the locks first. The broker then refuses the acknowledgement with INVALID_RECORD_STATE."""
        assert isinstance(session.connection, RequestContext)
        rules, group_id = session.rules, share.key.group_id
        held = share.check(session.member_id, batches, rules)
        accepts_new_job = any(kind == AcknowledgeType.ACCEPT and span.delivery_count == 1 for span, kind in held)
        would_give_job_up = any(span.delivery_count >= rules.delivery_limit for span, _ in held)
        event = Event(Form.REFUSED_ACCEPTANCE, session.connection.client_id, group_id)
        if accepts_new_job and not would_give_job_up and self._use_up(group_id, event):
            # The error applies to all jobs that the request names in this partition. The client forgets them all,
            # so any that stayed locked would wait for its lock to expire.
            releases = [Acknowledgement(span.start, span.stop - 1, [AcknowledgeType.RELEASE]) for span, _ in held]
            share.acknowledge(session.member_id, releases, rules)


def _describe(form: Form, events: Iterable[Event]) -> str:
    is_of_producer = form in (Form.ERROR_AFTER_APPEND, Form.CLOSE_AFTER_APPEND)
    name, noun = (LOST_ACK, "topic") if is_of_producer else (LOST_COMMIT, "group")
    places_by_client: dict[str | None, set[str]] = {}
    for event in events:
        places_by_client.setdefault(event.client_id, set()).add(event.place)
    lines = []
    for client_id, places in list(places_by_client.items())[:MAX_CLIENTS]:
        where = ", ".join(f"{noun} {quoted(place)}" for place in sorted(places)[:MAX_PLACES])
        others = f" and {len(places) - MAX_PLACES} more" if len(places) > MAX_PLACES else ""
        lines.append(f"client {quoted(client_id)}: {name} in {where}{others}")
    if len(places_by_client) > MAX_CLIENTS:
        lines.append(f"and {len(places_by_client) - MAX_CLIENTS} more client id(s)")
    return "\n".join([*lines, indent(form, "  ")])


def _without_producer_id(request: ProduceRequest, broker: Broker) -> set[TopicPartition]:
    return {
        TopicPartition(topic_of(topic, broker) or "", data.index)
        for topic in request.topic_data
        for data in topic.partition_data
        if isinstance(data.records, memoryview)
        and len(data.records) >= HEADER_BYTES
        and not RecordBatch(data.records).has_producer_id
    }


def _is_from_member(request: CommitRequest, broker: Broker) -> bool:
    """Whether a current member commits any offset. A consumer that assigns itself partitions is no member."""
    if request.generation_id_or_member_epoch < 0 or not any(topic.partitions for topic in request.topics):
        return False
    return is_member(broker, request.group_id, request.member_id)
