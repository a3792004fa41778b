"""The description of a consumer group: epochs, members, and current and target assignments."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from ottla.model import TopicId
from ottla.server.broker.groups.assignors import TopicIdPartition
from ottla.server.broker.groups.consumer.group import ConsumerGroup
from ottla.server.broker.groups.consumer.member import ConsumerMember, by_topic
from ottla.server.broker.groups.group_settings import LiveGroupSettings
from ottla.server.broker.groups.group_topics import GroupTopics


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
    """A copy of a group, which stays consistent while its members are described in steps."""

    group: ConsumerGroup
    assignor_name: str
    topics: GroupTopics

    def members(self) -> Iterator[DescribedMember]:
        """Describe the members in order of their ids, resolving topic ids to names and omitting deleted topics."""
        for member_id, member in sorted(self.group.members.items()):
            yield DescribedMember(
                member=member,
                assigned=_assigned_topics(member.owned, self.topics),
                target=_assigned_topics(self.group.target_of(member_id), self.topics),
            )


def describe_consumer_group(
    group: ConsumerGroup, topics: GroupTopics, settings: LiveGroupSettings
) -> DescribedConsumerGroup:
    assignor_name = group.choose_assignor(settings.assignors[0])
    return DescribedConsumerGroup(group=group.copy(), assignor_name=assignor_name, topics=topics)


def _assigned_topics(partitions: Iterable[TopicIdPartition], topics: GroupTopics) -> list[AssignedTopic]:
    return [
        AssignedTopic(topic_id, name, numbers)
        for topic_id, numbers in by_topic(partitions).items()
        if (name := topics.name_of(topic_id)) is not None
    ]
