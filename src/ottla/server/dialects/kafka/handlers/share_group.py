"""ShareGroupHeartbeat and ShareGroupDescribe v1: the members of a share group (KIP-932)."""

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages import share_group_describe as described
from ottla.common.protocol.messages.share_group_heartbeat import (
    Assignment,
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
    TopicPartitions,
)
from ottla.errors import KafkaError, TopicAuthorizationFailed
from ottla.server.broker.groups.consumer.member import by_topic
from ottla.server.broker.groups.share import assignor
from ottla.server.broker.groups.share.group import ShareMember
from ottla.server.broker.groups.share.heartbeat import ShareHeartbeat
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.handlers.group_descriptions import check_topics_visible, describe_each
from ottla.server.dialects.kafka.handlers.group_rows import client_host
from ottla.server.dialects.kafka.handlers.share_delivery import check_member_id
from ottla.server.dialects.kafka.responses import RequestContext, Settled, map_in_steps


def heartbeat(request: ShareGroupHeartbeatRequest, context: RequestContext) -> Steps[Settled]:
    beat = ShareHeartbeat(
        request.group_id,
        request.member_id,
        request.member_epoch,
        request.rack_id,
        request.subscribed_topic_names,
        context.client_id or "",
        client_host(context),
    )
    try:
        context.broker.shares.settings.check_share_groups_are_served()
        context.broker.check_writable()
        check_member_id(beat.member_id)
        if not all(context.allows(Operation.DESCRIBE, Resource.TOPIC, name) for name in beat.subscribed_topics or ()):
            raise TopicAuthorizationFailed
        beat.check()
        outcome = yield from context.broker.groups.share(beat.group_id).heartbeat(beat)
    except KafkaError as error:
        return ShareGroupHeartbeatResponse(error_code=error.code, error_message=error.message)
    rows = [TopicPartitions(topic_id=one, partitions=rest) for one, rest in by_topic(outcome.assigned or ()).items()]
    return ShareGroupHeartbeatResponse(
        member_id=outcome.member_id,
        member_epoch=outcome.member_epoch,
        heartbeat_interval_ms=outcome.heartbeat_interval_ms,
        assignment=None if outcome.assigned is None else Assignment(topic_partitions=rows),
    )


def describe(request: described.ShareGroupDescribeRequest, context: RequestContext) -> Steps[Settled]:
    rows = yield from describe_each(request, context, described.DescribedGroup, lambda name: _group(name, context))
    return described.ShareGroupDescribeResponse(groups=rows)


def _group(group_id: str, context: RequestContext) -> Steps[described.DescribedGroup]:
    group = context.broker.groups.share(group_id).get(group_id).copy()
    members = yield from map_in_steps(sorted(group.members), lambda key: _member(group.members[key], context))
    return described.DescribedGroup(
        group_id=group_id,
        group_state=group.state_name,
        group_epoch=group.group_epoch,
        assignment_epoch=group.assignment_epoch,
        assignor_name=assignor.NAME,
        members=members,
    )


def _member(member: ShareMember, context: RequestContext) -> described.Member:
    topics = [
        described.TopicPartitions(topic_id=topic_id, topic_name=name, partitions=numbers)
        for topic_id, numbers in by_topic(member.assigned).items()
        if (name := context.broker.topic_name(topic_id))
    ]
    check_topics_visible((topic.topic_name for topic in topics), context)
    return described.Member(
        member_id=member.member_id,
        rack_id=member.rack_id,
        member_epoch=member.member_epoch,
        client_id=member.client_id,
        client_host=member.client_host,
        subscribed_topic_names=sorted(member.subscribed_topics),
        assignment=described.Assignment(topic_partitions=topics),
    )
