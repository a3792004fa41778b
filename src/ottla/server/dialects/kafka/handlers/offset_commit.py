"""OffsetCommit v2 to v10: commit a group's offsets. The response waits until they are durable.

From v10 topics are identified by id. A group or member error is reported for every otherwise valid partition. A very
large request is committed in several batches, one per step.
"""

from collections.abc import Sequence
from typing import Final

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
)
from ottla.common.protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitResponsePartition,
)
from ottla.errors import (
    KafkaError,
    TopicAuthorizationFailed,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from ottla.model import TopicPartition
from ottla.server.broker.groups.group import MemberClaim
from ottla.server.broker.groups.offsets import NO_EXPIRY, OffsetToCommit
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.topics import Topic
from ottla.server.dialects.kafka.handlers.group_rows import code_of
from ottla.server.dialects.kafka.responses import ITEMS_PER_STEP, RequestContext

MEMBER_EPOCHS_FROM_VERSION: Final = 9
TOPIC_IDS_FROM_VERSION: Final = 10
NO_RETENTION: Final = -1
OFFSETS_PER_STEP: Final = 2000
"""The most offsets in one record batch. Each offset has its own result in any case."""


def handle(request: OffsetCommitRequest, context: RequestContext) -> Steps[OffsetCommitResponse]:
    response = OffsetCommitResponse()
    valid: list[tuple[OffsetToCommit, OffsetCommitResponsePartition]] = []
    for requested in request.topics:
        name, topic_id = requested.name, requested.topic_id
        topic = find_topic(context, topic_id if context.api_version >= TOPIC_IDS_FROM_VERSION else name)
        results = yield from validate_partitions(topic, requested.partitions, OffsetCommitResponsePartition, valid)
        response.topics.append(OffsetCommitResponseTopic(name=name, topic_id=topic_id, partitions=results))
        if len(response.topics) % ITEMS_PER_STEP == 0:
            yield
    claim = MemberClaim(
        request.member_id,
        request.generation_id_or_member_epoch,
        request.group_instance_id,
        knows_member_epochs=context.api_version >= MEMBER_EPOCHS_FROM_VERSION,
    )
    expire_timestamp_ms = NO_EXPIRY
    if request.retention_time_ms != NO_RETENTION:
        expire_timestamp_ms = context.broker.clock.wall_ms() + request.retention_time_ms
    for start in range(0, len(valid), OFFSETS_PER_STEP):
        if start:
            yield
        chunk = valid[start : start + OFFSETS_PER_STEP]
        try:
            outcomes = yield from context.broker.groups.commit_offsets(
                request.group_id, claim, [offset for offset, _ in chunk], expire_timestamp_ms=expire_timestamp_ms
            )
        except KafkaError as error:
            outcomes = [error.with_traceback(None)] * len(chunk)
        for (_, result), outcome in zip(chunk, outcomes, strict=True):
            result.error_code = code_of(outcome)
    return response


def find_topic(context: RequestContext, name_or_id: str | bytes) -> Topic | KafkaError:
    """Return the topic whose offsets are committed, or the error for all of its partitions."""
    name = name_or_id if isinstance(name_or_id, str) else context.broker.topic_name(name_or_id)
    if name is None:
        return UnknownTopicId()
    if not context.allows(Operation.READ, Resource.TOPIC, name):
        return TopicAuthorizationFailed()
    return context.broker.find_topic(name) or UnknownTopicOrPartition()


def validate_partitions[ResultT: (OffsetCommitResponsePartition, TxnOffsetCommitResponsePartition)](
    topic: Topic | KafkaError,
    partitions: Sequence[OffsetCommitRequestPartition | TxnOffsetCommitRequestPartition],
    result_type: type[ResultT],
    valid: list[tuple[OffsetToCommit, ResultT]],
) -> Steps[list[ResultT]]:
    """Return a topic's partition responses, and add those without an error to `valid`."""
    results: list[ResultT] = []
    for requested in partitions:
        result = result_type(partition_index=requested.partition_index)
        offset = _offset_to_commit(topic, requested)
        if isinstance(offset, KafkaError):
            result.error_code = offset.code
        else:
            valid.append((offset, result))
        results.append(result)
        if len(results) % ITEMS_PER_STEP == 0:
            yield
    return results


def _offset_to_commit(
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
