"""Metadata v0 to v13: the brokers, and the leader of each partition.

A null topic list means all topics, and so does an empty list in v0. From v12, topics can be requested by id: if any
entry has an id, names are ignored. v10 and v11 have the id field, but using it makes the request invalid.

A missing topic is created if both the broker and the client allow it. As in Kafka, this response still reports it as
unknown, and the client retries. With `ottla.auto.create.topics.at.once`, the topic is created before it is looked up.
"""

from collections.abc import Collection, Iterable, Iterator
from itertools import compress
from typing import Final

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponseTopic,
)
from ottla.common.protocol.primitives import Writer
from ottla.errors import (
    InvalidRequest,
    InvalidTopicException,
    TopicAuthorizationFailed,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from ottla.model import METADATA_TOPIC, ZERO_TOPIC_ID, TopicId
from ottla.server.broker.metadata.image import TopicImage
from ottla.server.broker.metadata.topic_names import INTERNAL_TOPICS, is_legal_topic_name
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka import audit
from ottla.server.dialects.kafka.authorized_operations import authorized_operations
from ottla.server.dialects.kafka.handlers.metadata_cache import encode_topic, topic_cache
from ottla.server.dialects.kafka.responses import ITEMS_PER_STEP, RequestContext, map_in_steps

TOPIC_IDS_FROM_VERSION: Final = 12
NO_CONTROLLER: Final = -1
OPERATIONS_OMITTED: Final = -(2**31)

type Found = TopicImage | MetadataResponseTopic
"""An existing topic, or the response element that reports an error."""


def handle(request: MetadataRequest, context: RequestContext) -> Steps[MetadataResponse]:
    topics = request.topics
    if topics is not None and not _is_valid(topics, context):
        return _invalid(topics)
    broker = context.broker
    response = MetadataResponse(
        brokers=[
            MetadataResponseBroker(node_id=one.node_id, host=one.host, port=one.port, rack=one.rack)
            for one in broker.membership.brokers(context.listener_name)
        ],
        cluster_id=broker.cluster_id,
        controller_id=broker.membership.controller_id,
    )
    if topics is None or (not topics and context.api_version == 0):
        response.topics = yield from _encode(_all_visible(context), request, context)
    elif any(topic.topic_id != ZERO_TOPIC_ID for topic in topics):
        response.topics = yield from _encode(_by_id(topics, context), request, context)
    else:
        names = dict.fromkeys(topic.name or "" for topic in topics)
        response.topics = yield from _describe_or_create(names, request, context)
    if request.include_cluster_authorized_operations:
        response.cluster_authorized_operations = authorized_operations(context, Resource.CLUSTER)
    return response


def _describe_or_create(
    names: Collection[str], request: MetadataRequest, context: RequestContext
) -> Steps[list[MetadataResponseTopic]]:
    """Return the encoded `topics` array for these names, and create the missing topics if that is allowed."""
    broker = context.broker
    creates = request.allow_auto_topic_creation and broker.config.auto_create_topics_enable
    creates_first = creates and broker.config.boolean("ottla.auto.create.topics.at.once")
    if creates_first:
        verdicts = yield from map_in_steps(names, lambda name: _is_creatable(name, context))
        if any(verdicts):
            yield from _create(compress(names, verdicts), context)
    missing: list[str] = []
    encoded = yield from _encode(_by_name(names, context, missing, creates=creates), request, context)
    if missing and creates and not creates_first:
        broker.hidden_topics.add(missing)
        yield from _create(missing, context)
    return encoded


def _is_creatable(name: str, context: RequestContext) -> bool:
    """Whether the topic is missing and this client may create it. A denial is logged by the look-up that follows."""
    if context.broker.image.topic(name) is not None or not is_legal_topic_name(name):
        return False
    return context.allows(Operation.DESCRIBE, Resource.TOPIC, name, log=False) and _may_create(name, context, log=False)


def _create(names: Iterable[str], context: RequestContext) -> Steps[None]:
    """Create topics with the default settings. One that cannot be created stays unknown."""
    change = context.broker.metadata.auto_create_topics_in_steps(name for name in names if name != METADATA_TOPIC)
    yield from audit.audited(context, change, audit.created_topics)


def _is_valid(topics: Iterable[MetadataRequestTopic], context: RequestContext) -> bool:
    if context.api_version < TOPIC_IDS_FROM_VERSION:
        return all(topic.name is not None and topic.topic_id == ZERO_TOPIC_ID for topic in topics)
    return all(topic.name is not None or topic.topic_id != ZERO_TOPIC_ID for topic in topics)


def _invalid(topics: Iterable[MetadataRequestTopic]) -> MetadataResponse:
    """Reject an invalid request without listing any broker. From v12, Kafka returns UNKNOWN_SERVER_ERROR."""
    elements = [
        MetadataResponseTopic(error_code=InvalidRequest.code, name=topic.name or "", topic_id=topic.topic_id)
        for topic in topics
    ]
    return MetadataResponse(controller_id=NO_CONTROLLER, topics=elements, error_code=InvalidRequest.code)


def _encode(
    topics: Iterable[Found], request: MetadataRequest, context: RequestContext
) -> Steps[list[MetadataResponseTopic]]:
    """Return the encoded `topics` array, taking unchanged topics from the cache."""
    cache, version = topic_cache(context.broker.image), context.api_version
    writer = Writer()
    failed: list[MetadataResponseTopic] = []
    count = 0
    for count, topic in enumerate(topics, 1):
        operations = _operations(topic, context) if request.include_topic_authorized_operations else OPERATIONS_OMITTED
        if isinstance(topic, TopicImage):
            encoded = cache.get(topic, version, operations) or (yield from cache.build(topic, version, operations))
        else:
            topic.topic_authorized_operations = operations
            failed.append(topic)
            encoded = encode_topic(topic, version)
        writer.merged.write(encoded)
        if count % ITEMS_PER_STEP == 0:
            yield
    return writer.finish_array(count, failed)


def _operations(topic: Found, context: RequestContext) -> int:
    if not isinstance(topic, TopicImage) and topic.error_code in (UnknownTopicId.code, TopicAuthorizationFailed.code):
        return OPERATIONS_OMITTED
    return authorized_operations(context, Resource.TOPIC, topic.name or "")


def _all_visible(context: RequestContext) -> Iterable[TopicImage]:
    hidden = context.broker.hidden_topics
    topics = [topic for topic in context.broker.image.topics() if topic.name not in hidden]
    if context.authorizer is None:
        return topics
    return (topic for topic in topics if context.allows(Operation.DESCRIBE, Resource.TOPIC, topic.name, log=False))


def _may_create(name: str, context: RequestContext, *, log: bool = True) -> bool:
    may_create_any = context.allows(Operation.CREATE, Resource.CLUSTER, log=False)
    return may_create_any or context.allows(Operation.CREATE, Resource.TOPIC, name, log=log)


def _by_id(topics: Iterable[MetadataRequestTopic], context: RequestContext) -> Iterator[Found]:
    for topic_id in dict.fromkeys(topic.topic_id for topic in topics if topic.topic_id != ZERO_TOPIC_ID):
        found = context.broker.image.topic_by_id(TopicId(topic_id))
        if found is None:
            yield MetadataResponseTopic(error_code=UnknownTopicId.code, name=None, topic_id=topic_id)
        elif not context.allows(Operation.DESCRIBE, Resource.TOPIC, found.name):
            yield MetadataResponseTopic(error_code=TopicAuthorizationFailed.code, name=None, topic_id=topic_id)
        else:
            yield found


def _by_name(names: Iterable[str], context: RequestContext, missing: list[str], *, creates: bool) -> Iterator[Found]:
    """Look up topics by name, adding legal but unknown names to `missing`."""
    for name in names:
        found = context.broker.image.topic(name)
        may_describe = context.allows(Operation.DESCRIBE, Resource.TOPIC, name)
        if not may_describe or (found is None and creates and not _may_create(name, context)):
            yield MetadataResponseTopic(error_code=TopicAuthorizationFailed.code, name=name)
        elif found is not None and name not in context.broker.hidden_topics:
            yield found
        elif is_legal_topic_name(name):
            if found is None:
                missing.append(name)
            is_internal = name in INTERNAL_TOPICS
            code = UnknownTopicOrPartition.code
            yield MetadataResponseTopic(error_code=code, name=name, is_internal=is_internal)
        else:
            yield MetadataResponseTopic(error_code=InvalidTopicException.code, name=name)
