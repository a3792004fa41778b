"""CreateTopics v2 to v7: create topics, or only validate the request.

The response waits until the topics are durable; a very large request is written in several batches. A timeout of 0 or
less creates nothing. As in Kafka, it is ignored if no topic is left to create.
"""

from collections import Counter
from collections.abc import Mapping
from functools import partial
from typing import Final

from ottla.acls import Operation, Resource
from ottla.common.config.topic_settings import MIRROR
from ottla.common.protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfigs,
    CreatableTopicResult,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from ottla.errors import (
    ClusterAuthorizationFailed,
    KafkaError,
    RequestTimedOut,
    ThrottlingQuotaExceeded,
    TopicAuthorizationFailed,
)
from ottla.model import METADATA_TOPIC
from ottla.server.broker.broker import Broker
from ottla.server.broker.metadata.create_topics import TopicCreation, TopicSpec
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably
from ottla.server.broker.security.quotas import MUTATIONS
from ottla.server.dialects.kafka import audit
from ottla.server.dialects.kafka.authorization import denial
from ottla.server.dialects.kafka.responses import RequestContext, Settled, map_in_steps
lazy from ottla.common.config.describe import ConfigSource

QUOTA_ERROR_FROM_VERSION: Final = 6
CONFIGS_FROM_VERSION: Final = 5
"""From this version the response includes each new topic's settings (KIP-525)."""


def handle(request: CreateTopicsRequest, context: RequestContext) -> Steps[Settled]:
    if request.timeout_ms <= 0 and _has_creatable_topic(request):
        return _refusal(request, RequestTimedOut())
    metadata = context.broker.metadata
    try:
        topics = yield from map_in_steps(request.topics, _new_topic)
        rejected = yield from unauthorized(topics, context)
        allowed = [topic for topic in topics if topic.name not in rejected]
        rejected |= yield from over_quota(allowed, context, may_reject=context.api_version >= QUOTA_ERROR_FROM_VERSION)
        topics = [topic for topic in topics if topic.name not in rejected]
        change = metadata.create_topics_in_steps(topics, validate_only=request.validate_only)
        results = yield from durably(
            audit.audited(context, change, audit.created_topics, validate_only=request.validate_only)
        )
    except KafkaError as error:
        return _refusal(request, error)
    rows = yield from map_in_steps({**results, **rejected}.items(), partial(_row, context))
    return CreateTopicsResponse(topics=rows)


def unauthorized(topics: list[TopicSpec], context: RequestContext) -> Steps[dict[str, KafkaError]]:
    """Return the topics that the client may not create."""
    rejected: dict[str, KafkaError] = {}
    mirrors = [topic.name for topic in topics if topic.configs and MIRROR in dict(topic.configs)]
    if mirrors and not context.allows(Operation.CLUSTER_ACTION, Resource.CLUSTER):
        rejected = dict.fromkeys(mirrors, ClusterAuthorizationFailed("Creating a mirror needs CLUSTER_ACTION."))
    if context.allows(Operation.CREATE, Resource.CLUSTER, log=False):
        return rejected
    errors = yield from map_in_steps(topics, lambda one: denial(context, Operation.CREATE, Resource.TOPIC, one.name))
    return rejected | {topic.name: error for topic, error in zip(topics, errors, strict=True) if error is not None}


def over_quota(topics: list[TopicSpec], context: RequestContext, *, may_reject: bool) -> Steps[dict[str, KafkaError]]:
    """Charge the valid topics to the mutation quota, and return those that exceed it."""
    quota = context.quota
    if quota is None or not quota.is_limited(MUTATIONS):
        return {}
    validated = yield from context.broker.metadata.create_topics_in_steps(topics, validate_only=True)
    return {
        name: ThrottlingQuotaExceeded()
        for name, topic in validated.result.items()
        if isinstance(topic, TopicCreation) and not quota.admit_mutation(topic.num_partitions, may_reject=may_reject)
    }


def _has_creatable_topic(request: CreateTopicsRequest) -> bool:
    counts = Counter(topic.name for topic in request.topics)
    return any(count == 1 and name != METADATA_TOPIC for name, count in counts.items())


def _new_topic(topic: CreatableTopic) -> TopicSpec:
    return TopicSpec(
        name=topic.name,
        num_partitions=topic.num_partitions,
        replication_factor=topic.replication_factor,
        assignments=[(assigned.partition_index, assigned.broker_ids) for assigned in topic.assignments],
        configs=[(config.name, config.value) for config in topic.configs],
    )


def _row(context: RequestContext, outcome: tuple[str, TopicCreation | KafkaError]) -> CreatableTopicResult:
    name, created = outcome
    return _refused(name, created) if isinstance(created, KafkaError) else _created(created, context)


def _created(topic: TopicCreation, context: RequestContext) -> CreatableTopicResult:
    if not context.allows(Operation.DESCRIBE_CONFIGS, Resource.TOPIC, topic.name, log=False):
        code = TopicAuthorizationFailed.code
        return CreatableTopicResult(
            name=topic.name, topic_id=topic.topic_id, error_message=None, topic_config_error_code=code
        )
    return CreatableTopicResult(
        name=topic.name,
        topic_id=topic.topic_id,
        error_message=None,
        num_partitions=topic.num_partitions,
        replication_factor=topic.replication_factor,
        configs=_configs(topic.configs, context.broker) if context.api_version >= CONFIGS_FROM_VERSION else None,
    )


def _configs(overrides: Mapping[str, str], broker: Broker) -> list[CreatableTopicConfigs]:
    """Return all settings of the new topic, with its overrides exactly as requested."""
    return [
        CreatableTopicConfigs(
            name=entry.name,
            value=overrides[entry.name] if entry.source is ConfigSource.TOPIC else entry.value,
            config_source=entry.source,
        )
        for entry in broker.metadata.describe_topic_configs(overrides)
    ]


def _refusal(request: CreateTopicsRequest, error: KafkaError) -> CreateTopicsResponse:
    return CreateTopicsResponse(topics=[_refused(topic.name, error) for topic in request.topics])


def _refused(name: str, error: KafkaError) -> CreatableTopicResult:
    return CreatableTopicResult(name=name, error_code=error.code, error_message=error.message)
