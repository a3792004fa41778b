"""DeleteTopics v1 to v6: by name, and from v6 by id. The response waits until the deletion is durable."""

from collections import Counter
from functools import partial
from typing import Final

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.delete_topics import DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse
from ottla.errors import (
    InvalidRequest,
    KafkaError,
    RequestTimedOut,
    ThrottlingQuotaExceeded,
    TopicDeletionDisabled,
    UnknownTopicOrPartition,
)
from ottla.model import TopicId
from ottla.server.broker.metadata.delete_topics import DeletedTopic, TopicReference, find_topic, reference_error
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably
from ottla.server.dialects.kafka import audit
from ottla.server.dialects.kafka.authorization import denial
from ottla.server.dialects.kafka.responses import RequestContext, Settled, map_in_steps

QUOTA_ERROR_FROM_VERSION: Final = 5
TOPIC_IDS_FROM_VERSION: Final = 6
DELETION_DISABLED_FROM_VERSION: Final = 3
"""Older clients do not know TOPIC_DELETION_DISABLED and get INVALID_REQUEST."""


def handle(request: DeleteTopicsRequest, context: RequestContext) -> Steps[Settled]:
    references = yield from _references(request, context)
    error = _refusal(request, references, context)
    if error is not None:
        return _refused(references, error)
    yield from context.broker.coordinators.wait_for_groups()  # a load cannot recognize old offsets without a topic id
    unique = dict.fromkeys(references)
    results = yield from map_in_steps(unique, partial(_rejection, context))
    rejected = {one: result for one, result in zip(unique, results, strict=True) if result is not None}
    allowed = [one for one in references if one not in rejected]
    try:
        change = context.broker.metadata.delete_topics_in_steps(allowed)
        deleted = yield from durably(audit.audited(context, change, audit.deleted_topics))
    except KafkaError as failure:
        return _refused(references, failure)
    return DeleteTopicsResponse(responses=(yield from map_in_steps([*deleted, *rejected.values()], _row)))


def _rejection(context: RequestContext, reference: TopicReference) -> DeletedTopic | None:
    """Check authorization and the mutation quota. A topic's name or existence is revealed only with DESCRIBE."""
    topic = find_topic(context.broker.image, reference)
    name = reference.name if topic is None else topic.name
    if name is None or reference_error(reference) is not None:
        return None
    may_delete_all = context.allows(Operation.DELETE, Resource.CLUSTER, log=False)
    error = None if may_delete_all else denial(context, Operation.DELETE, Resource.TOPIC, name)
    if not may_delete_all and not context.allows(Operation.DESCRIBE, Resource.TOPIC, name, log=False):
        return DeletedTopic(*reference, error or denial(context, Operation.DESCRIBE, Resource.TOPIC, name))
    if topic is None:
        missing = UnknownTopicOrPartition(f"The topic '{name}' does not exist.")
        return None if error is None else DeletedTopic(*reference, missing)
    if error is not None:
        return DeletedTopic(name, reference.topic_id, error)
    try:
        context.broker.check_deletable(name)
    except KafkaError as refusal:
        return DeletedTopic(name, topic.topic_id, refusal)
    may_reject = context.api_version >= QUOTA_ERROR_FROM_VERSION
    if context.quota is not None and not context.quota.admit_mutation(len(topic.partitions), may_reject=may_reject):
        return DeletedTopic(name, topic.topic_id, ThrottlingQuotaExceeded())
    return None


def _references(request: DeleteTopicsRequest, context: RequestContext) -> Steps[list[TopicReference]]:
    if context.api_version >= TOPIC_IDS_FROM_VERSION:
        return map_in_steps(request.topics, lambda topic: TopicReference(topic.name, TopicId(topic.topic_id)))
    return map_in_steps(request.topic_names, TopicReference)


def _refusal(
    request: DeleteTopicsRequest, references: list[TopicReference], context: RequestContext
) -> KafkaError | None:
    """Return the error that fails the whole request. Kafka ignores the timeout if nothing is left to delete."""
    if not context.broker.config.delete_topic_enable:
        if context.api_version < DELETION_DISABLED_FROM_VERSION:
            return InvalidRequest("Topics cannot be deleted here (delete.topic.enable is false).")
        return TopicDeletionDisabled("Topics cannot be deleted here (delete.topic.enable is false).")
    if request.timeout_ms > 0:
        return None
    times = Counter(references)
    has_deletable_topic = any(times[one] == 1 and reference_error(one) is None for one in references)
    return RequestTimedOut() if has_deletable_topic else None


def _refused(references: list[TopicReference], error: KafkaError) -> DeleteTopicsResponse:
    rows = [DeletedTopic(reference.name, reference.topic_id, error) for reference in references]
    return DeleteTopicsResponse(responses=[_row(row) for row in rows])


def _row(deleted: DeletedTopic) -> DeletableTopicResult:
    row = DeletableTopicResult(name=deleted.name, topic_id=deleted.topic_id)
    if deleted.error is not None:
        row.error_code = deleted.error.code
        row.error_message = deleted.error.message
    return row
