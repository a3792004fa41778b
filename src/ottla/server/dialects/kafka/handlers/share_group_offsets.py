"""Describe, Alter and DeleteShareGroupOffsets. DescribeShareGroupOffsets v1 adds the lag (KIP-1226)."""

from typing import Any

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages import alter_share_group_offsets as altering
from ottla.common.protocol.messages import delete_share_group_offsets as deleting
from ottla.common.protocol.messages import describe_share_group_offsets as describing
from ottla.errors import GroupAuthorizationFailed, KafkaError, UnknownTopicOrPartition
from ottla.model import ZERO_TOPIC_ID, TopicPartition
from ottla.server.broker.groups.share.offsets import ShareProgress
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.audit import log_request
from ottla.server.dialects.kafka.authorization import denial
from ottla.server.dialects.kafka.responses import RequestContext, Settled


def describe(request: describing.DescribeShareGroupOffsetsRequest, context: RequestContext) -> Steps[Settled]:
    response = describing.DescribeShareGroupOffsetsResponse()
    for wanted in request.groups:
        group = describing.DescribeShareGroupOffsetsResponseGroup(group_id=wanted.group_id)
        try:
            group.topics = yield from _described_topics(wanted, context)
        except KafkaError as error:
            group.error_code, group.error_message = error.code, error.message
        response.groups.append(group)
        yield
    return response


def _described_topics(
    wanted: describing.DescribeShareGroupOffsetsRequestGroup, context: RequestContext
) -> Steps[list[describing.DescribeShareGroupOffsetsResponseTopic]]:
    if not context.allows(Operation.DESCRIBE, Resource.GROUP, wanted.group_id):
        raise GroupAuthorizationFailed
    named = [TopicPartition(topic.topic_name, number) for topic in wanted.topics or () for number in topic.partitions]
    share = context.broker.groups.share(wanted.group_id)
    found = yield from share.describe_offsets(wanted.group_id, None if wanted.topics is None else named)
    topics: dict[str, describing.DescribeShareGroupOffsetsResponseTopic] = {}
    for partition in named or [
        it for it in found if context.allows(Operation.DESCRIBE, Resource.TOPIC, it.topic, log=False)
    ]:
        name = partition.topic
        denied = denial(context, Operation.DESCRIBE, Resource.TOPIC, name)
        if name not in topics:
            topic_id = ZERO_TOPIC_ID if denied else _topic_id(name, context)
            topics[name] = describing.DescribeShareGroupOffsetsResponseTopic(topic_name=name, topic_id=topic_id)
        start, epoch, lag, error = ShareProgress(error=denied) if denied else found.get(partition, ShareProgress())
        topics[name].partitions.append(
            describing.DescribeShareGroupOffsetsResponsePartition(
                partition_index=partition.partition, start_offset=start, leader_epoch=epoch, lag=lag, **_fields(error)
            )
        )
        yield
    return list(topics.values())


def alter(request: altering.AlterShareGroupOffsetsRequest, context: RequestContext) -> Steps[Settled]:
    denied = {it.topic_name: denial(context, Operation.READ, Resource.TOPIC, it.topic_name) for it in request.topics}
    offsets = {
        TopicPartition(topic.topic_name, row.partition_index): row.start_offset
        for topic in request.topics
        if not denied[topic.topic_name]
        for row in topic.partitions
    }
    try:
        context.broker.check_writable()
        altered = yield from context.broker.groups.share(request.group_id).alter_offsets(request.group_id, offsets)
    except KafkaError as error:
        return altering.AlterShareGroupOffsetsResponse(**_fields(error))
    response = altering.AlterShareGroupOffsetsResponse()
    for topic in request.topics:
        name = topic.topic_name
        result = altering.AlterShareGroupOffsetsResponseTopic(topic_name=name, topic_id=_topic_id(name, context))
        response.responses.append(result)
        for number in (row.partition_index for row in topic.partitions):
            fields = _fields(None if (name, number) in altered else denied[name] or UnknownTopicOrPartition())
            result.partitions.append(altering.AlterShareGroupOffsetsResponsePartition(partition_index=number, **fields))
            yield
        changed = (row for row in topic.partitions if (name, row.partition_index) in altered)
        if starts := {row.partition_index: row.start_offset for row in changed}:
            log_request(context, "share offsets reset", group=request.group_id, topic=name, start_offsets=starts)
    return response


def delete(request: deleting.DeleteShareGroupOffsetsRequest, context: RequestContext) -> Steps[Settled]:
    denied = {it.topic_name: denial(context, Operation.READ, Resource.TOPIC, it.topic_name) for it in request.topics}
    allowed = [name for name, error in denied.items() if error is None]
    try:
        context.broker.check_writable()
        deleted = yield from context.broker.groups.share(request.group_id).delete_offsets(request.group_id, allowed)
    except KafkaError as error:
        return deleting.DeleteShareGroupOffsetsResponse(**_fields(error))
    response = deleting.DeleteShareGroupOffsetsResponse()
    unknown = UnknownTopicOrPartition("the group has no offsets for this topic")
    for name, refusal in denied.items():
        fields: dict[str, Any] = (
            {"topic_id": _topic_id(name, context)} if name in deleted else _fields(refusal or unknown)
        )
        response.responses.append(deleting.DeleteShareGroupOffsetsResponseTopic(topic_name=name, **fields))
        if name in deleted:
            log_request(context, "share offsets deleted", group=request.group_id, topic=name)
        yield
    return response


def _topic_id(name: str, context: RequestContext) -> bytes:
    topic = context.broker.find_topic(name)
    return ZERO_TOPIC_ID if topic is None else topic.topic_id


def _fields(error: KafkaError | None) -> dict[str, Any]:
    return {} if error is None else {"error_code": error.code, "error_message": str(error)}
