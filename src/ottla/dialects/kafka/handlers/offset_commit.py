"""OffsetCommit v2 to v10: commit a group's offsets. The response waits until they are durable.

From v10 topics are identified by id. A group or member error is reported for every otherwise valid partition. A very
large request is committed in several batches, one per step.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from ottla.acls import Operation, Resource
from ottla.broker.groups.group import MemberClaim
from ottla.broker.groups.offsets import NO_EXPIRY, OffsetToCommit
from ottla.broker.runtime.time_slices import Steps
from ottla.broker.topics import Topic
from ottla.dialects.kafka.handlers.group_rows import code_of
from ottla.dialects.kafka.responses import DeferredResponse, RequestContext, Settled, map_in_steps
from ottla.errors import (
    KafkaError,
    TopicAuthorizationFailed,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from ottla.model import TopicPartition
from ottla.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
)
from ottla.protocol.messages.txn_offset_commit import TxnOffsetCommitRequestPartition

MEMBER_EPOCHS_FROM_VERSION: Final = 9
TOPIC_IDS_FROM_VERSION: Final = 10
NO_RETENTION: Final = -1
OFFSETS_PER_STEP: Final = 2000
"""The most offsets in one record batch. Each offset has its own result in any case."""


def handle(request: OffsetCommitRequest, context: RequestContext) -> Steps[Settled]:
    commit = _Commit(context)
    response = OffsetCommitResponse()
    for topic in request.topics:
        response.topics.append((yield from commit.add(topic)))
    if not commit.offsets:
        return response
    claim = MemberClaim(
        request.member_id,
        request.generation_id_or_member_epoch,
        request.group_instance_id,
        knows_member_epochs=context.api_version >= MEMBER_EPOCHS_FROM_VERSION,
    )
    expire_timestamp_ms = NO_EXPIRY
    if request.retention_time_ms != NO_RETENTION:
        expire_timestamp_ms = context.broker.clock.wall_ms() + request.retention_time_ms
    for start in range(0, len(commit.offsets), OFFSETS_PER_STEP):
        end = start + OFFSETS_PER_STEP
        reply = partial(commit.fill, start)
        try:
            context.broker.groups.commit_offsets(
                request.group_id, claim, commit.offsets[start:end], reply, expire_timestamp_ms=expire_timestamp_ms
            )
        except KafkaError as error:
            reply([error] * len(commit.offsets[start:end]))
        if end < len(commit.offsets):
            yield
    return commit.result(response)


class _Commit:
    """A request in progress: its offsets, their partition responses and the number still pending."""

    __slots__ = ("_context", "_deferred", "_left", "_response", "_rows", "offsets")

    def __init__(self, context: RequestContext) -> None:
        self._context = context
        self._rows: list[OffsetCommitResponsePartition] = []  # parallel to `offsets`
        self._left = 0
        self._deferred: DeferredResponse | None = None
        self._response: OffsetCommitResponse | None = None
        self.offsets: list[OffsetToCommit] = []

    def add(self, requested: OffsetCommitRequestTopic) -> Steps[OffsetCommitResponseTopic]:
        """Collect a topic's offsets and return its response, with validation errors filled in."""
        is_by_id = self._context.api_version >= TOPIC_IDS_FROM_VERSION
        topic = find_topic(self._context, requested.topic_id if is_by_id else requested.name)
        rows = yield from map_in_steps(requested.partitions, partial(self._add, topic))
        return OffsetCommitResponseTopic(name=requested.name, topic_id=requested.topic_id, partitions=rows)

    def _add(self, topic: Topic | KafkaError, requested: OffsetCommitRequestPartition) -> OffsetCommitResponsePartition:
        row = OffsetCommitResponsePartition(partition_index=requested.partition_index)
        offset = offset_to_commit(topic, requested)
        if isinstance(offset, KafkaError):
            row.error_code = offset.code
        else:
            self.offsets.append(offset)
            self._rows.append(row)
            self._left += 1
        return row

    def fill(self, start: int, outcomes: Sequence[KafkaError | None]) -> None:
        """Record the results of the offsets from index `start`."""
        for row, outcome in zip(self._rows[start : start + len(outcomes)], outcomes, strict=True):
            row.error_code = code_of(outcome)
        self._left -= len(outcomes)
        if self._deferred is not None and not self._left:
            self._deferred.complete(self._response)

    def result(self, response: OffsetCommitResponse) -> Settled:
        """Return the response, deferred while any offset is pending."""
        if not self._left:
            return response
        self._response = response
        self._deferred = DeferredResponse()
        return self._deferred


def find_topic(context: RequestContext, name_or_id: str | bytes) -> Topic | KafkaError:
    """Return the topic whose offsets are committed, or the error for all of its partitions."""
    name = name_or_id if isinstance(name_or_id, str) else context.broker.topic_name(name_or_id)
    if name is None:
        return UnknownTopicId()
    if not context.allows(Operation.READ, Resource.TOPIC, name):
        return TopicAuthorizationFailed()
    return context.broker.find_topic(name) or UnknownTopicOrPartition()


def offset_to_commit(
    topic: Topic | KafkaError, requested: OffsetCommitRequestPartition | TxnOffsetCommitRequestPartition
) -> OffsetToCommit | KafkaError:
    """Return a requested offset, or the error for its partition."""
    if isinstance(topic, KafkaError):
        return topic
    if not 0 <= requested.partition_index < len(topic.partitions):
        return UnknownTopicOrPartition()
    return OffsetToCommit(
        TopicPartition(topic.name, requested.partition_index),
        requested.committed_offset,
        requested.committed_leader_epoch,
        requested.committed_metadata or "",
        topic.topic_id,
    )
