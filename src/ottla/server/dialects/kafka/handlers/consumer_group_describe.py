"""ConsumerGroupDescribe v0 and v1: epochs, members and assignments of consumer-protocol groups (KIP-848).

Version 1 also reports which members use the classic protocol.
"""

from collections.abc import Sequence
from typing import Final

from ottla.common.protocol.messages.consumer_group_describe import (
    Assignment,
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    DescribedGroup,
    Member,
    TopicPartitions,
)
from ottla.server.broker.groups.consumer.describe import AssignedTopic, DescribedConsumerGroup, DescribedMember
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.handlers.group_descriptions import check_topics_visible, describe_each
from ottla.server.dialects.kafka.responses import RequestContext, map_in_steps

CLASSIC: Final = 0
CONSUMER: Final = 1


def handle(request: ConsumerGroupDescribeRequest, context: RequestContext) -> Steps[ConsumerGroupDescribeResponse]:
    def describe(group_id: str) -> Steps[DescribedGroup]:
        group = context.broker.groups.describe_consumer(group_id)
        members = yield from map_in_steps(group.members(), _member)
        assignments = (one for member in members for one in (member.assignment, member.target_assignment))
        check_topics_visible({topic.topic_name for one in assignments for topic in one.topic_partitions}, context)
        return _described(group, members)

    return ConsumerGroupDescribeResponse(groups=(yield from describe_each(request, context, DescribedGroup, describe)))


def _described(described: DescribedConsumerGroup, members: list[Member]) -> DescribedGroup:
    group = described.group
    return DescribedGroup(
        group_id=group.group_id,
        group_state=group.state_name,
        group_epoch=group.group_epoch,
        assignment_epoch=group.assignment_epoch,
        assignor_name=described.assignor_name,
        members=members,
    )


def _member(described: DescribedMember) -> Member:
    member = described.member
    return Member(
        member_id=member.member_id,
        instance_id=member.instance_id,
        rack_id=member.rack_id,
        member_epoch=member.member_epoch,
        client_id=member.client_id,
        client_host=member.client_host,
        subscribed_topic_names=sorted(member.subscribed_topics),
        subscribed_topic_regex=member.subscribed_pattern,
        assignment=_assignment(described.assigned),
        target_assignment=_assignment(described.target),
        member_type=CONSUMER if member.classic is None else CLASSIC,
    )


def _assignment(topics: Sequence[AssignedTopic]) -> Assignment:
    return Assignment(
        topic_partitions=[
            TopicPartitions(topic_id=topic.topic_id, topic_name=topic.name, partitions=list(topic.partitions))
            for topic in topics
        ]
    )
