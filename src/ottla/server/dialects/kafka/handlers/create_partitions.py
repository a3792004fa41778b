"""CreatePartitions v0 to v3: add partitions to topics. The response waits until the change is durable."""

from collections import Counter
from collections.abc import Mapping
from functools import partial
from typing import Final

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
    CreatePartitionsTopicResult,
)
from ottla.errors import (
    KafkaError,
    RequestTimedOut,
    ThrottlingQuotaExceeded,
    TopicAuthorizationFailed,
)
from ottla.server.broker.metadata.create_partitions import GrownTopic
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably
from ottla.server.broker.security.quotas import MUTATIONS
from ottla.server.dialects.kafka import audit
from ottla.server.dialects.kafka.responses import RequestContext, Settled

QUOTA_ERROR_FROM_VERSION: Final = 3


def handle(request: CreatePartitionsRequest, context: RequestContext) -> Steps[Settled]:
    names = Counter(topic.name for topic in request.topics)
    if request.timeout_ms <= 0 and 1 in names.values():  # Kafka ignores the timeout if all are duplicates
        return _response(dict.fromkeys(names, RequestTimedOut()))
    rejected: dict[str, KafkaError] = {
        name: TopicAuthorizationFailed() for name in names if not context.allows(Operation.ALTER, Resource.TOPIC, name)
    }
    topics = [_grown_topic(topic) for topic in request.topics if topic.name not in rejected]
    try:
        rejected |= yield from _over_quota(topics, context)
        topics = [topic for topic in topics if topic.name not in rejected]
        change = context.broker.metadata.create_partitions_in_steps(topics, validate_only=request.validate_only)
        results = yield from durably(
            audit.audited(context, change, partial(audit.grown_topics, topics), validate_only=request.validate_only)
        )
    except KafkaError as error:
        return _response(dict.fromkeys(names, error) | rejected)
    return _response({**results, **rejected})


def _over_quota(topics: list[GrownTopic], context: RequestContext) -> Steps[dict[str, KafkaError]]:
    """Charge the valid changes to the mutation quota, and return those that exceed it."""
    quota, broker = context.quota, context.broker
    if quota is None or not quota.is_limited(MUTATIONS):
        return {}
    errors, _ = yield from broker.metadata.create_partitions_in_steps(topics, validate_only=True)
    may_reject = context.api_version >= QUOTA_ERROR_FROM_VERSION
    return {
        topic.name: ThrottlingQuotaExceeded()
        for topic in topics
        if errors[topic.name] is None
        and (found := broker.find_topic(topic.name)) is not None
        and not quota.admit_mutation(topic.count - len(found.partitions), may_reject=may_reject)
    }


def _grown_topic(topic: CreatePartitionsTopic) -> GrownTopic:
    assignments = topic.assignments
    brokers = None if assignments is None else [assigned.broker_ids for assigned in assignments]
    return GrownTopic(topic.name, topic.count, brokers)


def _response(outcomes: Mapping[str, KafkaError | None]) -> CreatePartitionsResponse:
    response = CreatePartitionsResponse()
    for name, error in outcomes.items():
        row = CreatePartitionsTopicResult(name=name)
        if error is not None:
            row.error_code = error.code
            row.error_message = error.message  # null for an unknown topic, as in Kafka
        response.results.append(row)
    return response
