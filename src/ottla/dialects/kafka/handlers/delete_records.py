"""DeleteRecords v0 to v2: delete the records below an offset.

A partition that is listed twice gets one result, for its last offset. The timeout limits the wait for a cluster's
commit.
"""

from __future__ import annotations

from functools import partial

from ottla.acls import Operation, Resource
from ottla.broker.partition import HIGH_WATERMARK
from ottla.broker.runtime.time_slices import Steps
from ottla.dialects.kafka.audit import log_request
from ottla.dialects.kafka.pending_rows import PendingRows
from ottla.dialects.kafka.responses import ITEMS_PER_STEP, RequestContext, map_in_steps
from ottla.engine import Pending
from ottla.errors import TopicAuthorizationFailed
from ottla.model import NO_OFFSET
from ottla.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
)


def handle(request: DeleteRecordsRequest, context: RequestContext) -> Steps[DeleteRecordsResponse]:
    requested: dict[str, dict[int, DeleteRecordsPartition]] = {}
    for topic in request.topics:
        for partition in topic.partitions:
            requested.setdefault(topic.name, {})[partition.partition_index] = partition
    topics = []
    pending = PendingRows()
    for name, partitions in requested.items():
        rows = yield from map_in_steps(partitions.values(), partial(_row, context, pending, name))
        topics.append(DeleteRecordsTopicResult(name=name, partitions=rows))
        if len(topics) % ITEMS_PER_STEP == 0:
            yield
    yield from pending.wait(context.broker, request.timeout_ms)
    return DeleteRecordsResponse(topics=topics)


def _row(
    context: RequestContext, pending: PendingRows, topic: str, requested: DeleteRecordsPartition
) -> DeleteRecordsPartitionResult:
    row = DeleteRecordsPartitionResult(partition_index=requested.partition_index, low_watermark=NO_OFFSET)
    broker, number, offset = context.broker, requested.partition_index, requested.offset

    def attempt() -> None:
        nonlocal offset
        if not context.allows(Operation.DELETE, Resource.TOPIC, topic):
            raise TopicAuthorizationFailed
        try:
            row.low_watermark = broker.delete_records(topic, number, offset)
        except Pending:
            if offset == HIGH_WATERMARK:  # records that arrive during the wait must survive
                offset = broker.partition(topic, number).offsets().high_watermark
            raise
        log_request(context, "records deleted", topic=topic, partition=number, before_offset=row.low_watermark)

    pending.fill(row, attempt)
    return row
