"""ListOffsets v1 to v11: look up the offset for a timestamp, or the start or end offset.

A special timestamp that the request's version does not define is UNSUPPORTED_VERSION. A partition that is listed twice
gets one error. A topic without partitions is omitted.
"""

from typing import Final

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)
from ottla.errors import (
    InvalidRequest,
    TopicAuthorizationFailed,
    UnsupportedVersion,
)
from ottla.model import (
    EARLIEST_LOCAL_TIMESTAMP,
    EARLIEST_PENDING_UPLOAD_TIMESTAMP,
    EARLIEST_TIMESTAMP,
    LATEST_TIERED_TIMESTAMP,
    LATEST_TIMESTAMP,
    MAX_TIMESTAMP,
    IsolationLevel,
)
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.pending_rows import PendingRows
from ottla.server.dialects.kafka.responses import ITEMS_PER_STEP, RequestContext

LEADER_EPOCH_FROM_VERSION: Final = 4
CONSUMER_REPLICA_ID: Final = -1
"""Replicas and debuggers (-2) see the whole log."""

SPECIAL_FROM_VERSION: Final = {
    LATEST_TIMESTAMP: 1,
    EARLIEST_TIMESTAMP: 1,
    MAX_TIMESTAMP: 7,
    EARLIEST_LOCAL_TIMESTAMP: 8,
    LATEST_TIERED_TIMESTAMP: 9,
    EARLIEST_PENDING_UPLOAD_TIMESTAMP: 11,
}
NEVER: Final = 1 << 15


def handle(request: ListOffsetsRequest, context: RequestContext) -> Steps[ListOffsetsResponse]:
    isolation: IsolationLevel | None = None
    if request.replica_id == CONSUMER_REPLICA_ID:
        isolation = IsolationLevel.READ_COMMITTED if request.isolation_level else IsolationLevel.READ_UNCOMMITTED
    topics: dict[str, dict[int, ListOffsetsPartitionResponse]] = {}
    pending = PendingRows()
    count = 0
    for topic in request.topics:
        rows = topics.setdefault(topic.name, {})
        for requested in topic.partitions:
            if not context.allows(Operation.DESCRIBE, Resource.TOPIC, topic.name):
                rows[requested.partition_index] = _refused(requested, TopicAuthorizationFailed.code)
            elif requested.partition_index in rows:
                rows[requested.partition_index] = _refused(requested, InvalidRequest.code)
            else:
                rows[requested.partition_index] = _row(context, pending, topic.name, requested, isolation)
            count += 1
            is_search = requested.timestamp >= 0 or requested.timestamp == MAX_TIMESTAMP  # it may decompress a batch
            if is_search or count % ITEMS_PER_STEP == 0:
                yield
    yield from pending.wait(context.broker, request.timeout_ms)
    return ListOffsetsResponse(
        topics=[
            ListOffsetsTopicResponse(name=name, partitions=list(rows.values())) for name, rows in topics.items() if rows
        ]
    )


def _row(
    context: RequestContext,
    pending: PendingRows,
    topic: str,
    requested: ListOffsetsPartition,
    isolation: IsolationLevel | None,
) -> ListOffsetsPartitionResponse:
    if requested.timestamp < 0 and context.api_version < SPECIAL_FROM_VERSION.get(requested.timestamp, NEVER):
        return _refused(requested, UnsupportedVersion.code)
    row = ListOffsetsPartitionResponse(partition_index=requested.partition_index)

    def attempt() -> None:
        partition = context.broker.partition(topic, requested.partition_index)
        partition.check_leader_epoch(requested.current_leader_epoch)
        found = partition.offset_for_timestamp(requested.timestamp, isolation)
        row.timestamp, row.offset = found.timestamp_ms, found.offset
        if context.api_version >= LEADER_EPOCH_FROM_VERSION:
            row.leader_epoch = found.leader_epoch

    pending.fill(row, attempt)
    return row


def _refused(requested: ListOffsetsPartition, code: int) -> ListOffsetsPartitionResponse:
    return ListOffsetsPartitionResponse(partition_index=requested.partition_index, error_code=code)
