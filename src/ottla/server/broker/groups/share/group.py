"""A share group: its members, and which of its partitions have state at the share coordinator."""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from itertools import repeat
from typing import Any, NamedTuple, NoReturn

from ottla.common.protocol.internal import share_group_records as stored
from ottla.common.protocol.internal.framing import CoordinatorRecord
from ottla.errors import GroupIdNotFound
from ottla.model import TopicId
from ottla.server.broker.groups.assignors import NO_PARTITIONS, Assignment
from ottla.server.broker.groups.consumer.member import by_topic, of_topics
from ottla.server.broker.groups.group import GroupType, MemberClaim
from ottla.server.broker.groups.group_topics import GroupTopics
from ottla.server.broker.groups.modern.group import ModernGroup, RecordKeys
from ottla.server.broker.groups.modern.member import VALUE_VERSION, ModernMember
from ottla.server.broker.groups.offsets import OffsetToCommit
from ottla.server.broker.groups.shard import tombstone


@dataclass(frozen=True, slots=True, kw_only=True)
class ShareMember(ModernMember):
    """A member. It shares its partitions with others, so it never has to revoke any."""

    assigned: Assignment = NO_PARTITIONS

    def subscription_record(self, group_id: str) -> CoordinatorRecord:
        key = stored.ShareGroupMemberMetadataKey(group_id=group_id, member_id=self.member_id)
        value = stored.ShareGroupMemberMetadataValue(
            rack_id=self.rack_id,
            client_id=self.client_id,
            client_host=self.client_host,
            subscribed_topic_names=sorted(self.subscribed_topics),
        )
        return CoordinatorRecord(key, value, VALUE_VERSION)

    def assignment_record(self, group_id: str) -> CoordinatorRecord:
        key = stored.ShareGroupCurrentMemberAssignmentKey(group_id=group_id, member_id=self.member_id)
        value = stored.ShareGroupCurrentMemberAssignmentValue(
            member_epoch=self.member_epoch,
            previous_member_epoch=self.previous_member_epoch,
            assigned_partitions=_rows(stored.TopicPartitions, self.assigned),
        )
        return CoordinatorRecord(key, value, VALUE_VERSION)

    def with_subscription(self, value: stored.ShareGroupMemberMetadataValue) -> ShareMember:
        return replace(
            self,
            rack_id=value.rack_id,
            client_id=value.client_id,
            client_host=value.client_host,
            subscribed_topics=frozenset(value.subscribed_topic_names),
        )

    def with_assignment(self, value: stored.ShareGroupCurrentMemberAssignmentValue) -> ShareMember:
        return replace(
            self,
            member_epoch=value.member_epoch,
            previous_member_epoch=value.previous_member_epoch,
            assigned=_partitions(value.assigned_partitions),
        )


class StatePartitions(NamedTuple):
    """Intentions are recorded before the share coordinator is called, so that a crash orphans no state."""

    initializing: Assignment = NO_PARTITIONS
    initialized: Assignment = NO_PARTITIONS
    """Only these are assigned."""
    deleting: frozenset[TopicId] = frozenset()

    @property
    def topic_ids(self) -> frozenset[TopicId]:
        return self.deleting | {topic_id for topic_id, _ in self.initializing | self.initialized}

    def without(self, topic_ids: frozenset[TopicId]) -> StatePartitions:
        removed = {partition for partition in self.initializing | self.initialized if partition.topic_id in topic_ids}
        return StatePartitions(self.initializing - removed, self.initialized - removed, self.deleting - topic_ids)

    def record(self, group_id: str, topics: GroupTopics) -> CoordinatorRecord:
        """Return the record, which omits deleted topics."""

        def rows(partitions: Assignment) -> list[stored.TopicPartitionsInfo]:
            return [
                stored.TopicPartitionsInfo(topic_id=topic_id, topic_name=name, partitions=numbers)
                for topic_id, numbers in by_topic(partitions).items()
                if (name := topics.name_of(topic_id))
            ]

        value = stored.ShareGroupStatePartitionMetadataValue(
            initializing_topics=rows(self.initializing),
            initialized_topics=rows(self.initialized),
            deleting_topics=[
                stored.TopicInfo(topic_id=topic_id, topic_name=name)
                for topic_id in sorted(self.deleting)
                if (name := topics.name_of(topic_id))
            ],
        )
        return CoordinatorRecord(stored.ShareGroupStatePartitionMetadataKey(group_id=group_id), value, VALUE_VERSION)


@dataclass(eq=False)
class ShareGroup(ModernGroup[ShareMember, Assignment]):
    """It has no committed offsets and never expires."""

    TYPE = GroupType.SHARE
    KEYS = RecordKeys(
        stored.ShareGroupMetadataKey,
        stored.ShareGroupTargetAssignmentMetadataKey,
        stored.ShareGroupMemberMetadataKey,
        stored.ShareGroupTargetAssignmentMemberKey,
        stored.ShareGroupCurrentMemberAssignmentKey,
        stored.ShareGroupStatePartitionMetadataKey,
    )

    partitions: StatePartitions = field(default_factory=StatePartitions)
    complete_epoch: int = 0
    """The last group epoch in which every subscribed partition was initialized and assigned. Not stored."""

    @property
    def state_name(self) -> str:
        return "Empty" if self.is_empty else "Stable"

    def is_subscribed_to(self, topic: str) -> bool:
        return topic in self.subscribed_topics()

    def check_offset_commit(self, claim: MemberClaim, *, is_transactional: bool) -> None:
        self.check_offset_delete()

    def check_committed_partitions(self, claim: MemberClaim, offsets: Iterable[OffsetToCommit]) -> None:
        self.check_offset_delete()

    def check_offset_fetch(self, claim: MemberClaim) -> None:
        """Allow the request, which finds no offsets."""

    def check_offset_delete(self) -> NoReturn:
        raise GroupIdNotFound(f"group {self.group_id} is a share group, which has no committed offsets")

    def new_member(self, member_id: str) -> ShareMember:
        return ShareMember(member_id=member_id)

    def subscribed_topics(self) -> frozenset[str]:
        return frozenset(self.subscriber_counts)

    def epoch_record(self, epoch: int, metadata_hash: int) -> CoordinatorRecord:
        value = stored.ShareGroupMetadataValue(epoch=epoch, metadata_hash=metadata_hash)
        return CoordinatorRecord(self.KEYS.epoch(group_id=self.group_id), value, VALUE_VERSION)

    def assignment_epoch_record(self, epoch: int, timestamp_ms: int) -> CoordinatorRecord:
        value = stored.ShareGroupTargetAssignmentMetadataValue(
            assignment_epoch=epoch, assignment_timestamp=timestamp_ms
        )
        return CoordinatorRecord(self.KEYS.assignment_epoch(group_id=self.group_id), value, VALUE_VERSION)

    def target_record(self, member_id: str, target: Assignment) -> CoordinatorRecord:
        value = stored.ShareGroupTargetAssignmentMemberValue(topic_partitions=_rows(stored.TopicPartition, target))
        return CoordinatorRecord(self.KEYS.target(group_id=self.group_id, member_id=member_id), value, VALUE_VERSION)

    def read_target(self, value: stored.ShareGroupTargetAssignmentMemberValue) -> Assignment:
        return _partitions(value.topic_partitions)

    def tombstones(self) -> list[CoordinatorRecord]:
        keys = self.KEYS.assignment_epoch, self.KEYS.extra, self.KEYS.epoch
        return [tombstone(key(group_id=self.group_id)) for key in keys]

    def replay_extra(self, key: object, value: stored.ShareGroupStatePartitionMetadataValue | None) -> None:
        value = value or stored.ShareGroupStatePartitionMetadataValue()
        self.partitions = StatePartitions(
            _partitions(value.initializing_topics),
            _partitions(value.initialized_topics),
            frozenset(TopicId(topic.topic_id) for topic in value.deleting_topics),
        )


def partitions_of(names: Iterable[str], topics: GroupTopics, *, without: Assignment = NO_PARTITIONS) -> Assignment:
    """Return the partitions of the named topics that exist. This is cheap for topics that are wholly in `without`."""
    rows = ((topic.topic_id, range(len(topic.partitions))) for topic in topics.find(names))
    return of_topics(row for row in rows if not without.issuperset(zip(repeat(row[0]), row[1]))) - without


def _rows(row_type: type[Any], partitions: Assignment) -> list[Any]:
    return [row_type(topic_id=topic_id, partitions=numbers) for topic_id, numbers in by_topic(partitions).items()]


def _partitions(rows: Iterable[Any]) -> Assignment:
    return of_topics((row.topic_id, row.partitions) for row in rows)
