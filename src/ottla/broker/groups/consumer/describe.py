"""The description of a consumer group: epochs, members, and current and target assignments."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from ottla.broker.groups.assignors import TopicIdPartition
from ottla.broker.groups.consumer.group import ConsumerGroup
from ottla.broker.groups.consumer.member import ConsumerMember, by_topic
from ottla.broker.groups.group_settings import LiveGroupSettings
from ottla.broker.groups.group_topics import GroupTopics
from ottla.model import TopicId


class AssignedTopic(NamedTuple):
    """Partitions of one topic."""

    topic_id: TopicId
    name: str
    partitions: Sequence[int]


@dataclass(frozen=True, slots=True, kw_only=True)
class DescribedMember:
    """A member. `assigned` includes partitions pending revocation."""

    member: ConsumerMember
    assigned: Sequence[AssignedTopic]
    target: Sequence[AssignedTopic]


@dataclass(frozen=True, slots=True, kw_only=True)
class DescribedConsumerGroup:
    """A group, with members sorted by id."""

    group: ConsumerGroup
    assignor_name: str
    members: Sequence[DescribedMember]


def describe_consumer_group(
    group: ConsumerGroup, topics: GroupTopics, settings: LiveGroupSettings
) -> DescribedConsumerGroup:
    """Describe a group, resolving topic ids to names and omitting deleted topics."""
    return DescribedConsumerGroup(
        group=group,
        assignor_name=group.choose_assignor(settings.assignors[0]),
        members=[
            DescribedMember(
                member=member,
                assigned=_assigned_topics(member.owned, topics),
                target=_assigned_topics(group.target_of(member_id), topics),
            )
            for member_id, member in sorted(group.members.items())
        ],
    )


def _assigned_topics(partitions: Iterable[TopicIdPartition], topics: GroupTopics) -> list[AssignedTopic]:
    return [
        AssignedTopic(topic_id, name, numbers)
        for topic_id, numbers in by_topic(partitions).items()
        if (name := topics.name_of(topic_id)) is not None
    ]
