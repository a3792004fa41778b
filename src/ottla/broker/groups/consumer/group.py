"""A consumer group (KIP-848): its members, epochs and target assignment, changed only by replay.

    Empty -> Assigning -> Reconciling -> Stable

The *group epoch* increases when members, subscriptions or topics change, which returns the group to Assigning. The
*assignment epoch* is the group epoch of the target assignment. A *member epoch* is the assignment epoch that a member
has reached. `heartbeat` makes the decisions, and `service` runs the timers.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final

from ottla.broker.groups.assignors import NO_PARTITIONS, Assignment, TopicIdPartition
from ottla.broker.groups.consumer.member import ConsumerMember, by_topic, of_topics
from ottla.broker.groups.consumer.topic_patterns import MatchedTopics, pattern_key
from ottla.broker.groups.group import GroupType, MemberClaim
from ottla.errors import (
    FencedInstanceId,
    IllegalGeneration,
    KafkaError,
    NonEmptyGroup,
    StaleMemberEpoch,
    UnknownMemberId,
    UnsupportedVersion,
)
from ottla.protocol.internal.framing import CoordinatorRecord
from ottla.protocol.internal.group_records import (
    ConsumerGroupCurrentMemberAssignmentKey,
    ConsumerGroupCurrentMemberAssignmentValue,
    ConsumerGroupMemberMetadataKey,
    ConsumerGroupMemberMetadataValue,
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
from ottla.protocol.schema import Message

PROTOCOL_TYPE: Final = "consumer"
FIRST_EPOCH: Final = 1
"""The epoch of a new group; member epoch 0 is reserved for joining."""
NEVER: Final = 0
UNKNOWN_VERSION: Final = -1
VALUE_VERSION: Final = 0

GROUP_KEYS: Final[tuple[type[Message], ...]] = (
    ConsumerGroupMetadataKey,
    ConsumerGroupMemberMetadataKey,
    ConsumerGroupTargetAssignmentMetadataKey,
    ConsumerGroupTargetAssignmentMemberKey,
    ConsumerGroupCurrentMemberAssignmentKey,
    ConsumerGroupRegularExpressionKey,
)
"""Keys of the records that a consumer group consists of."""


class ConsumerState(StrEnum):
    """Group states, with Kafka's names."""

    EMPTY = "Empty"
    ASSIGNING = "Assigning"
    RECONCILING = "Reconciling"
    STABLE = "Stable"


@dataclass(slots=True, eq=False)
class ConsumerGroup:
    """A consumer group. It may contain classic members during online migration."""

    group_id: str
    group_epoch: int = FIRST_EPOCH
    metadata_hash: int = 0
    assignment_epoch: int = FIRST_EPOCH
    assignment_timestamp_ms: int = NEVER
    members: dict[str, ConsumerMember] = field(default_factory=dict)
    static_members: dict[str, str] = field(default_factory=dict)
    """Member ids by group instance id."""
    targets: dict[str, Assignment] = field(default_factory=dict)
    """Target assignments by member id."""
    holders: dict[TopicIdPartition, str] = field(default_factory=dict)
    """The current owner of each partition, including partitions pending revocation."""
    patterns: dict[str, MatchedTopics] = field(default_factory=dict)
    """The topics matched by each subscription pattern."""
    hashed_version: int = UNKNOWN_VERSION
    """The version of the metadata that `metadata_hash` was last compared with. Not stored."""

    # -- the Group interface ----------------------------------------------------------------------------------------

    @property
    def group_type(self) -> GroupType:
        return GroupType.CONSUMER

    @property
    def protocol_type(self) -> str:
        return PROTOCOL_TYPE

    @property
    def state(self) -> ConsumerState:
        if not self.members:
            return ConsumerState.EMPTY
        if self.group_epoch > self.assignment_epoch:
            return ConsumerState.ASSIGNING
        if all(member.is_reconciled_to(self.assignment_epoch) for member in self.members.values()):
            return ConsumerState.STABLE
        return ConsumerState.RECONCILING

    @property
    def state_name(self) -> str:
        return self.state.value

    @property
    def is_empty(self) -> bool:
        return not self.members

    def is_subscribed_to(self, topic: str) -> bool:
        return any(topic in self.topics_of(member) for member in self.members.values())

    def check_offset_commit(self, claim: MemberClaim, *, is_transactional: bool) -> None:
        """Raise if the commit is not allowed. An empty group accepts commits from non-members."""
        is_non_member = claim.epoch < 0 and not claim.member_id and claim.group_instance_id is None
        if (claim.epoch < 0 and self.is_empty) or (is_transactional and is_non_member):
            return
        member = self.get_member(claim.member_id)
        if member.classic is None and not is_transactional and not claim.knows_member_epochs:
            raise UnsupportedVersion("members of a consumer group must use OffsetCommit v9 or later")
        if claim.epoch > member.member_epoch:
            raise _stale(member, claim.epoch)

    def check_committed_partitions(self, claim: MemberClaim, partitions: Iterable[TopicIdPartition]) -> None:
        """Reject a commit from an earlier epoch, unless the member has owned the partitions ever since."""
        member = self.members.get(claim.member_id)
        if member is None or claim.epoch >= member.member_epoch:
            return
        if not all(member.may_commit(partition, claim.epoch) for partition in partitions):
            raise _stale(member, claim.epoch)

    def check_offset_fetch(self, claim: MemberClaim) -> None:
        """Validate the member epoch, if the request claims membership."""
        if claim.epoch < 0 and not claim.member_id:
            return
        member = self.get_member(claim.member_id)
        if claim.epoch != member.member_epoch:
            raise _stale(member, claim.epoch)

    def check_offset_delete(self) -> None:
        """Allow the request: subscriptions are known, so each topic is checked separately."""

    def check_delete(self) -> None:
        if self.members:
            raise NonEmptyGroup(f"group {self.group_id} has members")

    def retention_start_ms(self, commit_timestamp_ms: int) -> int | None:
        return commit_timestamp_ms

    def touch(self, member_id: str) -> None:
        """Do nothing: only heartbeats extend a session in this protocol."""

    def close(self) -> None:
        """Do nothing: `ConsumerProtocol` owns the timers."""

    # -- members --------------------------------------------------------------------------------------------------

    def get_member(self, member_id: str) -> ConsumerMember:
        """Return a member. Raises `UnknownMemberId`."""
        member = self.members.get(member_id)
        if member is None:
            raise UnknownMemberId(f"there is no member {member_id} in group {self.group_id}")
        return member

    def find_static_member(self, instance_id: str) -> ConsumerMember | None:
        member_id = self.static_members.get(instance_id)
        return None if member_id is None else self.members[member_id]

    def get_static_member(self, instance_id: str, member_id: str) -> ConsumerMember:
        """Return a static member. Raises `UnknownMemberId`, or `FencedInstanceId` if it was replaced."""
        member = self.find_static_member(instance_id)
        if member is None:
            raise UnknownMemberId(f"there is no instance {instance_id} in group {self.group_id}")
        if member.member_id != member_id:
            raise FencedInstanceId(f"member {member.member_id} has replaced {member_id} as {instance_id}")
        return member

    def get_claimed_member(self, member_id: str, instance_id: str | None) -> ConsumerMember:
        """Return the claimed member, by instance id if there is one."""
        return self.get_member(member_id) if instance_id is None else self.get_static_member(instance_id, member_id)

    def topics_of(self, member: ConsumerMember) -> frozenset[str]:
        """Return a member's subscribed topics, including the known matches of its pattern."""
        matched = self.patterns.get(member.subscribed_pattern)
        return member.subscribed_topics if matched is None else member.subscribed_topics | matched.topics

    def subscribed_topics(self) -> frozenset[str]:
        """Return the topics that any member subscribes to."""
        return frozenset().union(*map(self.topics_of, self.members.values()))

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
        return CoordinatorRecord(self._target_key(member_id), value, VALUE_VERSION)

    def _target_key(self, member_id: str) -> ConsumerGroupTargetAssignmentMemberKey:
        return ConsumerGroupTargetAssignmentMemberKey(group_id=self.group_id, member_id=member_id)

    def member_tombstones(self, member_id: str) -> list[CoordinatorRecord]:
        """Return the records that remove a member."""
        return _tombstones(
            ConsumerGroupCurrentMemberAssignmentKey(group_id=self.group_id, member_id=member_id),
            self._target_key(member_id),
            ConsumerGroupMemberMetadataKey(group_id=self.group_id, member_id=member_id),
        )

    def tombstones(self) -> list[CoordinatorRecord]:
        return [
            *(record for member_id in self.members for record in self.member_tombstones(member_id)),
            *_tombstones(
                *(pattern_key(self.group_id, pattern) for pattern in self.patterns),
                ConsumerGroupTargetAssignmentMetadataKey(group_id=self.group_id),
                ConsumerGroupPartitionMetadataKey(group_id=self.group_id),  # left by Kafka up to 4.1
                ConsumerGroupMetadataKey(group_id=self.group_id),
            ),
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

    def copy(self) -> ConsumerGroup:
        """Return a copy for a `Draft` to modify."""
        return replace(
            self,
            members=dict(self.members),
            static_members=dict(self.static_members),
            targets=dict(self.targets),
            holders=dict(self.holders),
            patterns=dict(self.patterns),
        )

    def replay(self, record: CoordinatorRecord) -> None:
        """Apply one record. Any order is valid, because compaction keeps only each key's newest record."""
        match record.key:
            case ConsumerGroupMetadataKey():
                self._replay_epoch(record.value)
            case ConsumerGroupTargetAssignmentMetadataKey():
                self._replay_assignment_epoch(record.value)
            case ConsumerGroupMemberMetadataKey(member_id=member_id):
                self._replay_subscription(member_id, record.value)
            case ConsumerGroupTargetAssignmentMemberKey(member_id=member_id):
                self._replay_target(member_id, record.value)
            case ConsumerGroupCurrentMemberAssignmentKey(member_id=member_id):
                self._replay_assignment(member_id, record.value)
            case ConsumerGroupRegularExpressionKey(regular_expression=pattern):
                self._replay_pattern(pattern, record.value)

    def _replay_epoch(self, value: Message | None) -> None:
        if isinstance(value, ConsumerGroupMetadataValue):
            self.group_epoch = value.epoch
            self.metadata_hash = value.metadata_hash

    def _replay_assignment_epoch(self, value: Message | None) -> None:
        if isinstance(value, ConsumerGroupTargetAssignmentMetadataValue):
            self.assignment_epoch = value.assignment_epoch
            self.assignment_timestamp_ms = value.assignment_timestamp

    def _replay_subscription(self, member_id: str, value: Message | None) -> None:
        old = self.members.get(member_id)
        if old is not None and old.instance_id is not None and self.static_members.get(old.instance_id) == member_id:
            del self.static_members[old.instance_id]
        if value is None:
            self._release(member_id)
            self.members.pop(member_id, None)
            return
        assert isinstance(value, ConsumerGroupMemberMetadataValue)
        member = (old or ConsumerMember(member_id=member_id)).with_subscription(value)
        self.members[member_id] = member
        if member.instance_id is not None:
            self.static_members[member.instance_id] = member_id

    def _replay_target(self, member_id: str, value: Message | None) -> None:
        if value is None:
            self.targets.pop(member_id, None)
            return
        assert isinstance(value, ConsumerGroupTargetAssignmentMemberValue)
        self.targets[member_id] = of_topics((topic.topic_id, topic.partitions) for topic in value.topic_partitions)

    def _replay_assignment(self, member_id: str, value: Message | None) -> None:
        self._release(member_id)
        old = self.members.get(member_id)
        if value is None:
            if old is not None:
                bare = ConsumerMember(member_id=member_id)
                self.members[member_id] = replace(
                    old,
                    member_epoch=bare.member_epoch,
                    previous_member_epoch=bare.previous_member_epoch,
                    state=bare.state,
                    assigned=bare.assigned,
                    pending_revocation=bare.pending_revocation,
                )
            return
        assert isinstance(value, ConsumerGroupCurrentMemberAssignmentValue)
        member = (old or ConsumerMember(member_id=member_id)).with_assignment(value)
        self.members[member_id] = member
        for partition in member.partitions:
            self.holders[partition] = member_id

    def _release(self, member_id: str) -> None:
        member = self.members.get(member_id)
        if member is not None:
            for partition in member.partitions:
                if self.holders.get(partition) == member_id:
                    del self.holders[partition]

    def _replay_pattern(self, pattern: str, value: Message | None) -> None:
        if value is None:
            self.patterns.pop(pattern, None)
            return
        assert isinstance(value, ConsumerGroupRegularExpressionValue)
        self.patterns[pattern] = MatchedTopics(frozenset(value.topics), value.version, value.timestamp)

    def target_of(self, member_id: str) -> Assignment:
        return self.targets.get(member_id, NO_PARTITIONS)


def _stale(member: ConsumerMember, epoch: int) -> KafkaError:
    """Return the epoch mismatch error of the member's protocol."""
    kind = StaleMemberEpoch if member.classic is None else IllegalGeneration
    return kind(f"member {member.member_id} is in epoch {member.member_epoch}, not {epoch}")


def _tombstones(*keys: Message) -> list[CoordinatorRecord]:
    return [CoordinatorRecord(key, None, -1) for key in keys]
