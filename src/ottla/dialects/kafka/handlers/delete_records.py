"""DeleteRecords v0 to v2: delete the records below an offset.

A partition that is listed twice gets one result, for its last offset. The response waits until the new offsets are
durable, or for the timeout.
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
from ottla.errors import TopicAuthorizationFailed, UnknownTopicOrPartition
from ottla.model import NO_OFFSET, TopicId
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
    trim = _Trim(context, topic, requested)
    pending.fill(trim.row, trim.attempt)
    return trim.row


class _Trim:
    """One partition of a request. Records that arrive during its wait survive, as does a new topic of the same name."""

    __slots__ = ("_context", "_number", "_offset", "_topic", "_topic_id", "row")

    def __init__(self, context: RequestContext, topic: str, requested: DeleteRecordsPartition) -> None:
        self._context = context
        self._topic = topic
        self._number = requested.partition_index
        self._offset = requested.offset
        self._topic_id: TopicId | None = None
        """Set when the wait begins."""
        self.row = DeleteRecordsPartitionResult(partition_index=self._number, low_watermark=NO_OFFSET)

    def attempt(self) -> None:
        if self._topic_id is None:
            self._begin()
        elif self._context.broker.partition(self._topic, self._number).topic_id == self._topic_id:
            self._delete()
        else:
            raise UnknownTopicOrPartition(f"{self._topic} was deleted and created again")

    def _begin(self) -> None:
        if not self._context.allows(Operation.DELETE, Resource.TOPIC, self._topic):
            raise TopicAuthorizationFailed
        try:
            self._delete()
        except Pending:
            partition = self._context.broker.partition(self._topic, self._number)
            self._topic_id = partition.topic_id
            if self._offset == HIGH_WATERMARK:
                self._offset = partition.offsets().high_watermark
            self._log(self._offset)  # now, because the records can be gone although the wait fails
            raise
        self._log(self.row.low_watermark)

    def _delete(self) -> None:
        self.row.low_watermark = self._context.broker.delete_records(self._topic, self._number, self._offset)

    def _log(self, offset: int) -> None:
        log_request(self._context, "records deleted", topic=self._topic, partition=self._number, before_offset=offset)
