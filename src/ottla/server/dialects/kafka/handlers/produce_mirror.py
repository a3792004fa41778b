"""Produce with the mirror's tagged field (`protocol.mirror`): copies or describes partitions, and changes mirrors.

Describing needs DESCRIBE on the topic, and all else CLUSTER_ACTION. The response waits until the copies are durable.
"""

from collections.abc import Iterator
from typing import Final, cast

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceResponse,
)
from ottla.common.protocol.mirror import (
    PRODUCE_VERSION,
    CopiedPartition,
    MirrorPartitionState,
    MirrorRequest,
    MirrorResponse,
    as_tags,
    from_payload,
)
from ottla.common.protocol.primitives import DecodeError
from ottla.errors import (
    ClusterAuthorizationFailed,
    InvalidRequest,
    InvalidUpdateVersion,
    KafkaError,
    TopicAuthorizationFailed,
    UnknownTopicId,
)
from ottla.model import TopicId
from ottla.server.broker.metadata.change_mirrors import MirrorChange
from ottla.server.broker.metadata.copied_access import read_copied_access
from ottla.server.broker.mirror import append_copies, copying_state, finish_copy, is_blank_from
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably
from ottla.server.broker.security.audit import AuditEntry, log_change
from ottla.server.dialects.kafka.errors import error_code
from ottla.server.dialects.kafka.pending_rows import PendingRows
from ottla.server.dialects.kafka.responses import RequestContext, Settled
from ottla.server.storage_interface import Pending, Ticket

MAX_PAYLOAD_BYTES: Final = 2 * 1024 * 1024
"""The tagged field is decoded in one step."""
_READERS_OF_ACCESS: Final = (Operation.CLUSTER_ACTION, Operation.DESCRIBE)


def handle_copy(request: ProduceRequest, payload: bytes, context: RequestContext) -> Steps[Settled]:
    response, result = ProduceResponse(), MirrorResponse()
    try:
        mirror = _decode(request, payload, context)
        yield from _change_metadata(mirror, context)
    except KafkaError as error:
        result.error_code, result.error_message = error_code(error), error.message
    else:
        entries = list(_entries(request, mirror, response, context))
        for entry in entries:
            yield from entry.append()
            yield
        pending = PendingRows()
        for entry in entries:
            if not entry.row.error_code:
                pending.fill(entry.row, entry.finish)
            yield
        yield from pending.wait(context.broker, request.timeout_ms)
        result.partitions = [entry.state for entry in entries]
        if mirror.reads_access:
            result.copied_access = read_copied_access(context.broker.metadata.view)
    result.next_producer_id = context.broker.image.next_producer_id
    result.is_read_only = context.broker.metadata.is_read_only
    if not request.topic_data:
        topics = context.broker.topics.by_name.values()
        result.mirror_count = sum(topic.partitions[0].mirror is not None for topic in topics)
    response.unknown_tags = as_tags(result)
    return response if request.acks else None


def _decode(request: ProduceRequest, payload: bytes, context: RequestContext) -> MirrorRequest:
    if context.api_version < PRODUCE_VERSION or not request.acks or len(payload) > MAX_PAYLOAD_BYTES:
        raise InvalidRequest(
            f"A mirror's request needs Produce version {PRODUCE_VERSION}, acks, and at most {MAX_PAYLOAD_BYTES} bytes "
            "in its tagged field."
        )
    try:
        mirror = from_payload(MirrorRequest, payload)
    except DecodeError as error:
        raise InvalidRequest(f"The mirror's tagged field is malformed: {error}") from None
    if len(mirror.partitions) != sum(len(topic.partition_data) for topic in request.topic_data):
        raise InvalidRequest("The mirror's tagged field does not match the request's partitions.")
    changes_ids = mirror.producer_ids_above >= 0 or mirror.skips_schema_ids
    changes_access = mirror.added_access or mirror.removed_access
    is_change = mirror.topics or changes_ids or changes_access or any(map(_is_report, mirror.partitions))
    if is_change and not context.allows(Operation.CLUSTER_ACTION, Resource.CLUSTER):
        raise ClusterAuthorizationFailed("Copying to a mirror, or changing it, needs CLUSTER_ACTION on the cluster.")
    if mirror.reads_access and not any(context.allows(one, Resource.CLUSTER) for one in _READERS_OF_ACCESS):
        raise ClusterAuthorizationFailed("Listing the copied ACLs and quotas needs DESCRIBE on the cluster.")
    return mirror


def _is_report(copied: CopiedPartition) -> bool:
    has_problem = copied.problem is not None or copied.metadata_problem is not None
    return copied.expected_end >= 0 or has_problem or copied.is_leaving


def _change_metadata(mirror: MirrorRequest, context: RequestContext) -> Steps[None]:
    metadata = context.broker.metadata
    if mirror.producer_ids_above >= 0:
        yield from durably(metadata.raise_producer_ids(mirror.producer_ids_above))
        entry = AuditEntry("producer ids raised", {"next_producer_id": metadata.view.next_producer_id})
        log_change(entry, context.principal, context.peer.host)
    if mirror.skips_schema_ids:
        yield from durably(metadata.skip_schema_ids(context.broker.clock.wall_ms()))
        log_change(AuditEntry("schema ids skipped", {}), context.principal, context.peer.host)
    if mirror.added_access or mirror.removed_access:
        yield from durably(metadata.note_copied_access(mirror.added_access, mirror.removed_access))
    if mirror.topics:
        changes = [MirrorChange(TopicId(t.topic_id), t.expected_mark, t.mark, t.partitions) for t in mirror.topics]
        try:
            names = yield from durably(metadata.change_mirrors(changes))
        except InvalidUpdateVersion:  # a retry takes this for its earlier success, which a crash must not undo
            yield from durably(metadata.change_mirrors([]))
            raise
        for name, change in zip(names, changes, strict=True):
            action = "mirror promoted" if change.mark is None else "mirror changed"
            log_change(AuditEntry(action, {"topic": name, "mark": change.mark}), context.principal, context.peer.host)


def _entries(
    request: ProduceRequest, mirror: MirrorRequest, response: ProduceResponse, context: RequestContext
) -> Iterator[_MirrorEntry]:
    copies = iter(mirror.partitions)
    for topic in request.topic_data:
        rows = TopicProduceResponse(topic_id=topic.topic_id)
        response.responses.append(rows)
        for data in topic.partition_data:
            entry = _MirrorEntry(context, topic.topic_id, data, next(copies))
            rows.partition_responses.append(entry.row)
            yield entry


class _MirrorEntry:
    """One partition of a request."""

    __slots__ = ("_context", "_copied", "_data", "_ticket", "_topic_id", "row", "state")

    def __init__(
        self, context: RequestContext, topic_id: bytes, data: PartitionProduceData, copied: CopiedPartition
    ) -> None:
        self._context = context
        self._topic_id = topic_id
        self._data = data
        self._copied = copied
        self._ticket: Ticket | None = None
        self.row = PartitionProduceResponse(index=data.index)
        self.state = MirrorPartitionState()

    def _partition(self) -> Partition:
        topic = self._context.broker.find_topic_by_id(self._topic_id)
        if topic is None:
            raise UnknownTopicId
        if not _is_report(self._copied) and not self._context.allows(Operation.DESCRIBE, Resource.TOPIC, topic.name):
            raise TopicAuthorizationFailed
        return topic.partition(self._data.index)

    def append(self) -> Steps[None]:
        """Append the batches or store the problems, if the request has either."""
        copied = self._copied
        try:
            if _is_report(copied):
                now = self._context.broker.clock.monotonic()
                copying_state(self._partition()).reported_at = None if copied.is_leaving else now
            if copied.metadata_problem is not None:
                copying_state(self._partition()).metadata_problem = copied.metadata_problem or None
            if copied.problem is not None:
                copying_state(self._partition()).problem = copied.problem
            elif copied.expected_end >= 0:
                records = cast("memoryview | None", self._data.records) or memoryview(b"")
                self._ticket = yield from append_copies(
                    self._context.broker, self._partition(), records, copied.expected_end, copied.fill_to
                )
        except KafkaError as error:
            self.row.error_code, self.row.error_message = error_code(error), error.message

    def finish(self) -> None:
        """Describe the partition. Raises `Pending` until the copy is durable."""
        broker, copied, ticket, state = self._context.broker, self._copied, self._ticket, self.state
        if ticket is not None and not ticket.is_durable:
            raise Pending(ticket) if ticket.error is None else ticket.error.with_traceback(None)
        partition = self._partition()
        if copied.expected_end >= 0 and copied.problem is None:
            finish_copy(broker, partition, copied.source_start, copied.source_end)
        offsets = partition.offsets()
        state.log_start, state.log_end = offsets.log_start_offset, offsets.log_end_offset
        state.high_watermark = offsets.high_watermark
        state.is_blank = copied.probe_offset >= 0 and is_blank_from(partition, copied.probe_offset)
        if (mirror := partition.mirror) is not None:
            state.is_mirror, state.is_copying = True, mirror.is_copying
            state.source_end, state.problem = mirror.source_end, mirror.problem
            state.metadata_problem = mirror.metadata_problem if mirror.is_copying else None
            state.is_unattended = mirror.is_unattended(broker.clock.monotonic())
            state.lag_ms = int(mirror.lag_seconds(broker.clock.monotonic()) * 1000)
