"""ConsumerGroupHeartbeat v0 and v1: join, stay in or leave a consumer-protocol group (KIP-848).

From v1, members generate their own ids and may subscribe by regular expression.
"""

from collections.abc import Iterable
from typing import Final

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.consumer_group_heartbeat import (
    Assignment,
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicPartitions,
)
from ottla.errors import (
    KafkaError,
    TopicAuthorizationFailed,
)
from ottla.server.broker.groups.assignors import Assignment as Partitions
from ottla.server.broker.groups.consumer.member import by_topic, of_topics
from ottla.server.broker.groups.consumer.requests import Heartbeat, HeartbeatOutcome
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.handlers.group_rows import client_host
from ottla.server.dialects.kafka.responses import RequestContext

OWN_IDS_FROM_VERSION: Final = 1
UNCHANGED: Final = -1


def handle(request: ConsumerGroupHeartbeatRequest, context: RequestContext) -> Steps[ConsumerGroupHeartbeatResponse]:
    if not all(context.allows(Operation.DESCRIBE, Resource.TOPIC, one) for one in request.subscribed_topic_names or ()):
        return ConsumerGroupHeartbeatResponse(error_code=TopicAuthorizationFailed.code)
    try:
        return _response((yield from context.broker.groups.consumer_heartbeat(_heartbeat(request, context))))
    except KafkaError as error:
        return ConsumerGroupHeartbeatResponse(error_code=error.code, error_message=str(error))


def _heartbeat(request: ConsumerGroupHeartbeatRequest, context: RequestContext) -> Heartbeat:
    timeout_ms = request.rebalance_timeout_ms
    return Heartbeat(
        group_id=request.group_id,
        member_id=request.member_id,
        member_epoch=request.member_epoch,
        instance_id=request.instance_id,
        rack_id=request.rack_id,
        client_id=context.client_id or "",
        client_host=client_host(context),
        rebalance_timeout_ms=None if timeout_ms == UNCHANGED else timeout_ms,
        subscribed_topics=request.subscribed_topic_names,
        subscribed_pattern=request.subscribed_topic_regex,
        server_assignor=request.server_assignor,
        may_describe=lambda topic: context.allows(Operation.DESCRIBE, Resource.TOPIC, topic, log=False),
        owned=_owned(request.topic_partitions),
        brings_own_id=context.api_version >= OWN_IDS_FROM_VERSION,
    )


def _owned(topics: Iterable[TopicPartitions] | None) -> Partitions | None:
    return None if topics is None else of_topics((topic.topic_id, topic.partitions) for topic in topics)


def _response(outcome: HeartbeatOutcome) -> ConsumerGroupHeartbeatResponse:
    return ConsumerGroupHeartbeatResponse(
        member_id=outcome.member_id,
        member_epoch=outcome.member_epoch,
        heartbeat_interval_ms=outcome.heartbeat_interval_ms,
        assignment=None
        if outcome.assigned is None
        else Assignment(
            topic_partitions=[
                TopicPartitions(topic_id=topic_id, partitions=numbers)
                for topic_id, numbers in by_topic(outcome.assigned).items()
            ]
        ),
    )
