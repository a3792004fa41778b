"""Metadata v0 to v13: the brokers, and the leader of each partition.

A null topic list means all topics, and so does an empty list in v0. From v12, topics can be requested by id: if any
entry has an id, names are ignored. v10 and v11 have the id field, but using it makes the request invalid.

A missing topic is created if both the broker and the client allow it. This response still reports it as unknown, and
the client retries.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from ottla.broker.broker import Broker
from ottla.broker.metadata.image import TopicImage
from ottla.broker.metadata.topic_names import INTERNAL_TOPICS, is_legal_topic_name
from ottla.broker.runtime.time_slices import Steps
from ottla.dialects.kafka.authorized_operations import CLUSTER_OPERATIONS, TOPIC_OPERATIONS
from ottla.dialects.kafka.handlers.metadata_cache import encode_topic, topic_cache
from ottla.dialects.kafka.responses import ITEMS_PER_STEP, RequestContext
from ottla.errors import InvalidRequest, InvalidTopicException, UnknownTopicId, UnknownTopicOrPartition
from ottla.model import METADATA_TOPIC, ZERO_TOPIC_ID, TopicId
from ottla.protocol.messages.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponseTopic,
)
from ottla.protocol.primitives import Writer

TOPIC_IDS_FROM_VERSION: Final = 12
NO_CONTROLLER: Final = -1
OPERATIONS_OMITTED: Final = -(2**31)

Found = TopicImage | MetadataResponseTopic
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
        controller_id=broker.node_id,
    )
    if topics is None or (not topics and context.api_version == 0):
        response.topics = yield from _encode(list(broker.image.topics()), request, context)
    elif any(topic.topic_id != ZERO_TOPIC_ID for topic in topics):
        response.topics = yield from _encode(_by_id(topics, broker), request, context)
    else:
        missing: list[str] = []
        names = dict.fromkeys(topic.name or "" for topic in topics)
        response.topics = yield from _encode(_by_name(names, broker, missing), request, context)
        if missing and request.allow_auto_topic_creation and broker.config.auto_create_topics_enable:
            yield from broker.metadata.auto_create_topics_in_steps(name for name in missing if name != METADATA_TOPIC)
    if request.include_cluster_authorized_operations:
        response.cluster_authorized_operations = CLUSTER_OPERATIONS
    return response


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
    operations = TOPIC_OPERATIONS if request.include_topic_authorized_operations else OPERATIONS_OMITTED
    writer = Writer()
    count = 0
    for count, topic in enumerate(topics, 1):
        if isinstance(topic, TopicImage):
            encoded = cache.get(topic, version, operations) or (yield from cache.build(topic, version, operations))
        else:
            if topic.error_code != UnknownTopicId.code:
                topic.topic_authorized_operations = operations
            encoded = encode_topic(topic, version)
        writer.merged.write(encoded)
        if count % ITEMS_PER_STEP == 0:
            yield
    return writer.finish_array(count)


def _by_id(topics: Iterable[MetadataRequestTopic], broker: Broker) -> Iterator[Found]:
    for topic_id in dict.fromkeys(topic.topic_id for topic in topics if topic.topic_id != ZERO_TOPIC_ID):
        found = broker.image.topic_by_id(TopicId(topic_id))
        if found is None:
            yield MetadataResponseTopic(error_code=UnknownTopicId.code, name=None, topic_id=topic_id)
        else:
            yield found


def _by_name(names: Iterable[str], broker: Broker, missing: list[str]) -> Iterator[Found]:
    """Look up topics by name, adding legal but unknown names to `missing`."""
    for name in names:
        found = broker.image.topic(name)
        if found is not None:
            yield found
        elif is_legal_topic_name(name):
            missing.append(name)
            is_internal = name in INTERNAL_TOPICS
            code = UnknownTopicOrPartition.code
            yield MetadataResponseTopic(error_code=code, name=name, is_internal=is_internal)
        else:
            yield MetadataResponseTopic(error_code=InvalidTopicException.code, name=name)
