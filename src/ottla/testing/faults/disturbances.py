"""Disturbances: things that Kafka may do at any time, and that must not change a correct application's result.

A suite runs with them unchanged, so a correct application must pass within the time that its tests allow. Therefore
each one happens only once for a partition or a group, and never at random. When transactional batches and later
commits were disturbed too, correct applications failed.
"""

from collections.abc import Generator
from contextlib import suppress
from functools import partial

from ottla.common.protocol.messages.offset_commit import OffsetCommitRequest
from ottla.common.protocol.messages.produce import ProduceRequest, ProduceResponse
from ottla.common.protocol.messages.txn_offset_commit import TxnOffsetCommitRequest
from ottla.common.records.batch import HEADER_BYTES, RecordBatch
from ottla.errors import KafkaError, NotEnoughReplicasAfterAppend
from ottla.model import SCHEMAS_TOPIC, TopicPartition
from ottla.server.broker.broker import Broker
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.admission import Exchange
from ottla.server.dialects.kafka.entries import topic_of
from ottla.server.dialects.kafka.group_requests import handle_when_loaded
from ottla.server.dialects.kafka.responses import Handler, RequestContext, Settled
from ottla.testing.coordinators import expel, is_member
from ottla.testing.disturbance_names import EXPLANATIONS, LOST_ACK, LOST_COMMIT
from ottla.testing.error_log import quoted
from ottla.testing.faults.errors import stored_batches
from ottla.testing.faults.patches import PatchingInterceptor
lazy from ottla.server.broker.groups.streams.group import StreamsGroup

type CommitRequest = OffsetCommitRequest | TxnOffsetCommitRequest


class Disturbances(PatchingInterceptor):
    """Disturbs only what would otherwise have succeeded, so that a refused request uses no disturbance up."""

    def __init__(self) -> None:
        super().__init__()
        self.armed: frozenset[str] = frozenset()
        self.count = 0
        """How many have happened in all. Arming does not change it."""
        self._partitions: dict[tuple[bytes, int], str] = {}
        """The partitions that have lost an ack, with their topics. A topic that is created again has a new id."""
        self._groups: set[str] = set()
        """The groups that have lost a commit."""

    def arm(self, names: frozenset[str]) -> None:
        """Forget what has happened, and let these disturbances happen again."""
        self.armed = names
        self._partitions = {}
        self._groups = set()

    def describe(self) -> list[str]:
        """Return two lines for each kind that has happened: where, and what to do about it. Safe on any thread."""
        lines = []
        for name, noun, places in (
            (LOST_ACK, "topic", set(self._partitions.copy().values())),
            (LOST_COMMIT, "group", self._groups.copy()),
        ):
            if places:
                where = ", ".join(f"{noun} {quoted(place)}" for place in sorted(places))
                lines += [f"{name} in {where}", f"  {EXPLANATIONS[name]}"]
        return lines

    def on_request(self, exchange: Exchange) -> None:
        request, broker = exchange.request, exchange.context.broker
        if LOST_ACK in self.armed and isinstance(request, ProduceRequest):
            self.patch(exchange, partial(self._lose_acks, broker, _without_producer_id(request, broker)))
        elif LOST_COMMIT in self.armed and isinstance(request, OffsetCommitRequest | TxnOffsetCommitRequest):
            # The handler runs only if no later interceptor refuses the request, as one does on the wrong node.
            assert exchange.handler is not None
            exchange.handler = partial(handle_when_loaded, partial(self._lose_commit, exchange.handler))

    def _lose_acks(self, broker: Broker, candidates: set[TopicPartition], response: ProduceResponse) -> None:
        for partition, result in stored_batches(response, broker):
            topic = broker.image.topic(partition.topic)
            if partition not in candidates or topic is None or topic.is_internal or topic.name == SCHEMAS_TOPIC:
                continue
            key = topic.topic_id, partition.partition
            if key not in self._partitions:
                self._partitions[key] = topic.name
                self.count += 1
                result.error_code = NotEnoughReplicasAfterAppend.code

    def _lose_commit(self, handler: Handler, request: CommitRequest, context: RequestContext) -> Steps[Settled]:
        """Remove the member first. The ordinary handler then refuses its commit with UNKNOWN_MEMBER_ID."""
        broker = context.broker
        if request.group_id not in self._groups and _is_from_member(request, broker):
            self._groups.add(request.group_id)
            self.count += 1
            group = broker.groups.find(request.group_id)
            if isinstance(group, StreamsGroup):
                streams = broker.groups.shards.for_key(group.group_id).streams
                streams.remove(group, request.member_id, f"the disturbance {LOST_COMMIT}")
            else:
                with suppress(KafkaError):  # as on a full disk, which fails the commit too
                    yield from expel(broker, request.group_id, request.member_id, None)
        result = handler(request, context)
        return (yield from result) if isinstance(result, Generator) else result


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
