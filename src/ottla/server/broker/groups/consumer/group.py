"""A consumer group (KIP-848): its members, epochs and target assignment, changed only by replay.

    Empty -> Assigning -> Reconciling -> Stable

`heartbeat` makes the decisions, and `service` runs the timers.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from ottla.common.protocol.internal.framing import CoordinatorRecord
from ottla.common.protocol.internal.group_records import (
    ConsumerGroupCurrentMemberAssignmentKey,
    ConsumerGroupMemberMetadataKey,
    ConsumerGroupMetadataKey,
    ConsumerGroupMetadataValue,
    ConsumerGroupPartitionMetadataKey,
    ConsumerGroupRegularExpressionKey,
    ConsumerGroupRegularExpressionValue,
    ConsumerGroupTargetAssignmentMemberKey,
    ConsumerGroupTargetAssignmentMemberValue,
    ConsumerGroupTargetAssignmentMetadataKey,
    ConsumerGroupTargetAssignmentMetadataValue,
    TopicPartition,
)
from ottla.model import TopicId
from ottla.server.broker.groups.assignors import Assignment, TopicIdPartition
from ottla.server.broker.groups.consumer.member import ConsumerMember, by_topic, of_topics
from ottla.server.broker.groups.consumer.topic_patterns import MatchedTopics, pattern_key
from ottla.server.broker.groups.group import GroupType
from ottla.server.broker.groups.modern.group import RecordKeys
from ottla.server.broker.groups.modern.member import VALUE_VERSION
from ottla.server.broker.groups.modern.ownership import OwnerGroup
from ottla.server.broker.groups.offsets import OffsetToCommit
from ottla.server.broker.groups.shard import tombstone

PROTOCOL_TYPE: Final = "consumer"


@dataclass(eq=False)
class ConsumerGroup(OwnerGroup[ConsumerMember, TopicIdPartition]):
    """A consumer group. It may contain classic members during online migration."""

    TYPE = GroupType.CONSUMER
    KEYS = RecordKeys(
        ConsumerGroupMetadataKey,
        ConsumerGroupTargetAssignmentMetadataKey,
        ConsumerGroupMemberMetadataKey,
        ConsumerGroupTargetAssignmentMemberKey,
        ConsumerGroupCurrentMemberAssignmentKey,
        ConsumerGroupRegularExpressionKey,
    )

    patterns: dict[str, MatchedTopics] = field(default_factory=dict)
    """The topics matched by each subscription pattern."""
    is_match_requested: bool = False
    """Makes the next heartbeat match the patterns, even soon after the last match. Only test brokers set it."""

    # -- the Group interface ----------------------------------------------------------------------------------------

    def is_subscribed_to(self, topic: str) -> bool:
        return any(topic in self.topics_of(member) for member in self.members.values())

    def owned_since(self, member: ConsumerMember, offset: OffsetToCommit) -> int | None:
        partition = TopicIdPartition(TopicId(offset.topic_id), offset.partition.partition)
        return member.assigned.get(partition, member.pending_revocation.get(partition))

    # -- members --------------------------------------------------------------------------------------------------

    def new_member(self, member_id: str) -> ConsumerMember:
        return ConsumerMember(member_id=member_id)

    def topics_of(self, member: ConsumerMember) -> frozenset[str]:
        """Return a member's subscribed topics, including the known matches of its pattern."""
        matched = self.patterns.get(member.subscribed_pattern)
        return member.subscribed_topics if matched is None else member.subscribed_topics | matched.topics

    def subscribed_topics(self) -> frozenset[str]:
        """Return the topics that any member subscribes to."""
        matches = (self.patterns[pattern].topics for pattern in self.subscribed_patterns() if pattern in self.patterns)
        return frozenset(self.subscriber_counts).union(*matches)

    def pattern_subscribers(self, pattern: str) -> int:
        return sum(member.subscribed_pattern == pattern for member in self.members.values())

    def subscribed_patterns(self) -> set[str]:
        return {member.subscribed_pattern for member in self.members.values() if member.subscribed_pattern}

    def choose_assignor(self, default: str) -> str:
        """Return the assignor with the most votes; the first one voted for wins a tie."""
        votes: dict[str, int] = {}
        for member in self.members.values():
            if member.server_assignor is not None:
                votes[member.server_assignor] = votes.get(member.server_assignor, 0) + 1
        return max(votes, key=votes.__getitem__, default=default)

    def has_only_classic_members(self) -> bool:
        return bool(self.members) and all(member.classic is not None for member in self.members.values())

    # -- records --------------------------------------------------------------------------------------------------

    def epoch_record(self, epoch: int, metadata_hash: int) -> CoordinatorRecord:
        value = ConsumerGroupMetadataValue(epoch=epoch, metadata_hash=metadata_hash)
        return CoordinatorRecord(ConsumerGroupMetadataKey(group_id=self.group_id), value, VALUE_VERSION)

    def assignment_epoch_record(self, epoch: int, timestamp_ms: int) -> CoordinatorRecord:
        value = ConsumerGroupTargetAssignmentMetadataValue(assignment_epoch=epoch, assignment_timestamp=timestamp_ms)
        return CoordinatorRecord(ConsumerGroupTargetAssignmentMetadataKey(group_id=self.group_id), value, VALUE_VERSION)

    def target_record(self, member_id: str, target: Assignment) -> CoordinatorRecord:
        value = ConsumerGroupTargetAssignmentMemberValue(
            topic_partitions=[
                TopicPartition(topic_id=topic_id, partitions=numbers) for topic_id, numbers in by_topic(target).items()
            ]
        )
        return CoordinatorRecord(self.KEYS.target(group_id=self.group_id, member_id=member_id), value, VALUE_VERSION)

    def tombstones(self) -> list[CoordinatorRecord]:
        return [
            *(record for member_id in self.members for record in self.member_tombstones(member_id)),
            *(tombstone(pattern_key(self.group_id, pattern)) for pattern in self.patterns),
            tombstone(ConsumerGroupTargetAssignmentMetadataKey(group_id=self.group_id)),
            tombstone(ConsumerGroupPartitionMetadataKey(group_id=self.group_id)),  # left by Kafka up to 4.1
            tombstone(ConsumerGroupMetadataKey(group_id=self.group_id)),
        ]

    def records(self) -> Iterable[CoordinatorRecord]:
        """Yield the records that recreate the group."""
        for member in self.members.values():
            yield member.subscription_record(self.group_id)
        yield self.epoch_record(self.group_epoch, self.metadata_hash)
        for member_id, target in self.targets.items():
            yield self.target_record(member_id, target)
        yield self.assignment_epoch_record(self.assignment_epoch, self.assignment_timestamp_ms)
        for member in self.members.values():
            yield member.assignment_record(self.group_id)

    # -- replay ---------------------------------------------------------------------------------------------------

    def read_target(self, value: ConsumerGroupTargetAssignmentMemberValue) -> Assignment:
        return of_topics((topic.topic_id, topic.partitions) for topic in value.topic_partitions)

    def replay_extra(
        self, key: ConsumerGroupRegularExpressionKey, value: ConsumerGroupRegularExpressionValue | None
    ) -> None:
        if value is None:
            self.patterns.pop(key.regular_expression, None)
        else:
            self.patterns[key.regular_expression] = MatchedTopics(
                frozenset(value.topics), value.version, value.timestamp
            )
