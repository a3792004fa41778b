"""DeleteRecords v0 to v2: delete the records below an offset.

A partition that is listed twice gets one result, for its last offset. The response waits until the new offsets are
durable, or for the timeout. Records that a group had not read are reported as its loss.
"""

from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Final

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
)
from ottla.errors import KafkaError, TopicAuthorizationFailed, UnknownTopicOrPartition
from ottla.model import NO_OFFSET, TopicPartition
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.unread.trims import WAIT_SECONDS, TrimReview
from ottla.server.dialects.kafka.audit import log_request
from ottla.server.dialects.kafka.pending_rows import PendingRows
from ottla.server.dialects.kafka.responses import ITEMS_PER_STEP, RequestContext, map_in_steps
from ottla.server.storage_interface import Pending

HIGH_WATERMARK: Final = -1
"""The offset that stands for the high watermark."""


def handle(request: DeleteRecordsRequest, context: RequestContext) -> Steps[DeleteRecordsResponse]:
    requested: dict[str, dict[int, DeleteRecordsPartition]] = {}
    for topic in request.topics:
        for partition in topic.partitions:
            requested.setdefault(topic.name, {})[partition.partition_index] = partition
    broker = context.broker
    unread = broker.coordinators.unread
    review = TrimReview(unread.guard, unread.losses)
    trims: dict[str, list[_Trim]] = {}
    for name, partitions in requested.items():
        trims[name] = yield from map_in_steps(partitions.values(), partial(_Trim, context, review, name))
        if len(trims) % ITEMS_PER_STEP == 0:
            yield
    before_offsets = {trim.name: trim.offset for trim in chain(*trims.values()) if trim.deletes_records}
    yield from review.prepare(before_offsets, broker.timers, broker.clock.monotonic() + WAIT_SECONDS)

    topics = []
    pending = PendingRows()
    for name, of_topic in trims.items():
        rows = yield from map_in_steps(of_topic, partial(_row, pending))
        topics.append(DeleteRecordsTopicResult(name=name, partitions=rows))
        if len(topics) % ITEMS_PER_STEP == 0:
            yield
    yield from pending.wait(broker, request.timeout_ms)
    review.finish()
    return DeleteRecordsResponse(topics=topics)


def _row(pending: PendingRows, trim: _Trim) -> DeleteRecordsPartitionResult:
    pending.fill(trim.row, trim.attempt)
    return trim.row


class _Trim:
    """One partition of a request. Records that arrive during its waits survive, as does a new topic of that name."""

    def __init__(
        self, context: RequestContext, review: TrimReview, topic: str, requested: DeleteRecordsPartition
    ) -> None:
        self.name = TopicPartition(topic, requested.partition_index)
        self.offset = requested.offset
        self.row = DeleteRecordsPartitionResult(partition_index=requested.partition_index, low_watermark=NO_OFFSET)
        self.deletes_records = False
        self._context = context
        self._review = review
        self._partition: Partition | KafkaError
        self._is_logged = False
        self._uncounted_from: int | None = None
        """The log start offset before the first attempt, or after the last deletion that was reported to the review."""
        try:
            self._partition = self._resolve()
        except KafkaError as error:
            self._partition = error.with_traceback(None)

    def _resolve(self) -> Partition:
        """Fix the partition and the offset before any wait."""
        if not self._context.allows(Operation.DELETE, Resource.TOPIC, self.name.topic):
            raise TopicAuthorizationFailed
        partition = self._context.broker.partition(*self.name)
        offsets = partition.offsets()
        if self.offset == HIGH_WATERMARK:
            self.offset = offsets.high_watermark
        self.deletes_records = offsets.log_start_offset < self.offset <= offsets.high_watermark
        return partition

    def attempt(self) -> None:
        partition = self._partition
        if isinstance(partition, KafkaError):
            raise partition
        if self._context.broker.partition(*self.name).topic_id != partition.topic_id:
            raise UnknownTopicOrPartition(f"{self.name.topic} was deleted and created again")
        if self._uncounted_from is None:
            self._uncounted_from = partition.offsets().log_start_offset
        try:
            self.row.low_watermark = self._context.broker.delete_records(*self.name, self.offset)
        except Pending as pending:
            # The records can be gone although the wait fails or times out.
            self._log(self.offset)
            self._note_deleted(partition)
            pending.ticket.on_done(partial(self._note_deleted, partition))
            raise
        self._log(self.row.low_watermark)
        self._note_deleted(partition)

    def _note_deleted(self, partition: Partition) -> None:
        with suppress(KafkaError):  # another broker leads the partition now
            start = min(self.offset, partition.offsets().log_start_offset)
            if self._uncounted_from is not None and self._uncounted_from < start:
                self._review.note_deleted(self.name, range(self._uncounted_from, start))
                self._uncounted_from = start

    def _log(self, offset: int) -> None:
        if not self._is_logged:
            self._is_logged = True
            topic, number = self.name
            log_request(self._context, "records deleted", topic=topic, partition=number, before_offset=offset)
