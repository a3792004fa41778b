"""DeleteRecords v0 to v2: delete the records below an offset.

A partition that is listed twice gets one result, for its last offset. The timeout is ignored because there are no
followers to wait for.
"""

from __future__ import annotations

from functools import partial

from ottla.acls import Operation, Resource
from ottla.broker.runtime.time_slices import Steps
from ottla.dialects.kafka.errors import error_code
from ottla.dialects.kafka.responses import ITEMS_PER_STEP, RequestContext, map_in_steps
from ottla.errors import KafkaError, TopicAuthorizationFailed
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
    for name, partitions in requested.items():
        rows = yield from map_in_steps(partitions.values(), partial(_row, context, name))
        topics.append(DeleteRecordsTopicResult(name=name, partitions=rows))
        if len(topics) % ITEMS_PER_STEP == 0:
            yield
    return DeleteRecordsResponse(topics=topics)


def _row(context: RequestContext, topic: str, requested: DeleteRecordsPartition) -> DeleteRecordsPartitionResult:
    row = DeleteRecordsPartitionResult(partition_index=requested.partition_index, low_watermark=NO_OFFSET)
    try:
        if not context.allows(Operation.DELETE, Resource.TOPIC, topic):
            raise TopicAuthorizationFailed
        row.low_watermark = context.broker.delete_records(topic, requested.partition_index, requested.offset)
    except KafkaError as error:
        row.error_code = error_code(error)
    return row
