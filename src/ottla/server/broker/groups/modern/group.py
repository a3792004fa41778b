"""The base of groups whose members reconcile towards a target assignment. State changes only by replay.

The *group epoch* increases when members, subscriptions or topics change. The *assignment epoch* is the group epoch of
the target assignment. A *member epoch* is the assignment epoch that a member has reached.
"""

from abc import ABC, abstractmethod
from copy import copy
from dataclasses import dataclass, field
from typing import Any, ClassVar, Final, NamedTuple, Self

from ottla.common.protocol.internal.framing import CoordinatorRecord
from ottla.errors import FencedInstanceId, NonEmptyGroup, UnknownMemberId
from ottla.server.broker.groups.group import GroupType
from ottla.server.broker.groups.member_log import NEW_MEMBER, replacing
from ottla.server.broker.groups.modern.member import ModernMember
from ottla.server.broker.groups.shard import tombstone

FIRST_EPOCH: Final = 1
"""The epoch of a new group; member epoch 0 is reserved for joining."""
NEVER: Final = 0
UNKNOWN_VERSION: Final = -1


class RecordKeys(NamedTuple):
    """The key classes of a group type. The corresponding records of all types have the same field names."""

    epoch: type[Any]
    assignment_epoch: type[Any]
    subscription: type[Any]
    target: type[Any]
    assignment: type[Any]
    extra: type[Any]
    """The record that is particular to the type."""


@dataclass(eq=False)
class ModernGroup[MemberT: ModernMember, TargetT](ABC):
    """Subclasses complete the `Group` interface."""

    TYPE: ClassVar[GroupType]
    KEYS: ClassVar[RecordKeys]

    group_id: str
    group_epoch: int = FIRST_EPOCH
    metadata_hash: int = 0
    assignment_epoch: int = FIRST_EPOCH
    assignment_timestamp_ms: int = NEVER
    members: dict[str, MemberT] = field(default_factory=dict)
    static_members: dict[str, str] = field(default_factory=dict)
    """Member ids by group instance id."""
    targets: dict[str, TargetT] = field(default_factory=dict)
    """Target assignments by member id."""
    subscriber_counts: dict[str, int] = field(default_factory=dict)
    """How many members subscribe to each topic by name, so that a heartbeat need not visit them all."""
    hashed_version: int = UNKNOWN_VERSION
    """The version of the metadata that `metadata_hash` was last compared with. Not stored."""
    is_being_assigned: bool = False
    """True while a target assignment is computed in the background. Not stored."""

    @property
    def group_type(self) -> GroupType:
        return self.TYPE

    @property
    def protocol_type(self) -> str:
        return self.TYPE.value

    @property
    def is_empty(self) -> bool:
        return not self.members

    @property
    def may_expire(self) -> bool:
        return self.is_empty and self.group_type is not GroupType.SHARE

    def check_delete(self) -> None:
        if self.members:
            raise NonEmptyGroup(f"group {self.group_id} has members")

    def retention_start_ms(self, commit_timestamp_ms: int) -> int | None:
        return commit_timestamp_ms

    def touch(self, member_id: str) -> None:
        """Do nothing: only heartbeats extend a session in this protocol."""

    def close(self) -> None:
        """Do nothing: `ModernProtocol` owns the timers."""

    # -- members --------------------------------------------------------------------------------------------------

    def explain_join(self, member_id: str, instance_id: str | None = None) -> str:
        """Return why a member joins, for the log. Call it before the group changes."""
        if member_id in self.members:
            return "it starts over, after a restart or because it was fenced"
        holder = None if instance_id is None else self.find_static_member(instance_id)
        return NEW_MEMBER if holder is None else replacing(holder.member_id)

    def get_member(self, member_id: str) -> MemberT:
        """Return a member. Raises `UnknownMemberId`."""
        member = self.members.get(member_id)
        if member is None:
            raise UnknownMemberId(f"there is no member {member_id} in group {self.group_id}")
        return member

    def member_or_new(self, member_id: str) -> MemberT:
        return self.members.get(member_id) or self.new_member(member_id)

    def find_static_member(self, instance_id: str) -> MemberT | None:
        member_id = self.static_members.get(instance_id)
        return None if member_id is None else self.members[member_id]

    def get_static_member(self, instance_id: str, member_id: str) -> MemberT:
        """Return a static member. Raises `UnknownMemberId`, or `FencedInstanceId` if it was replaced."""
        member = self.find_static_member(instance_id)
        if member is None:
            raise UnknownMemberId(f"there is no instance {instance_id} in group {self.group_id}")
        if member.member_id != member_id:
            raise FencedInstanceId(f"member {member.member_id} has replaced {member_id} as {instance_id}")
        return member

    def get_claimed_member(self, member_id: str, instance_id: str | None) -> MemberT:
        """Return the claimed member, by instance id if there is one."""
        return self.get_member(member_id) if instance_id is None else self.get_static_member(instance_id, member_id)

    @abstractmethod
    def new_member(self, member_id: str) -> MemberT: ...

    @abstractmethod
    def subscribed_topics(self) -> frozenset[str]:
        """Return the topics whose metadata the assignment depends on."""

    # -- records --------------------------------------------------------------------------------------------------

    @abstractmethod
    def epoch_record(self, epoch: int, metadata_hash: int) -> CoordinatorRecord: ...

    @abstractmethod
    def assignment_epoch_record(self, epoch: int, timestamp_ms: int) -> CoordinatorRecord: ...

    @abstractmethod
    def target_record(self, member_id: str, target: TargetT) -> CoordinatorRecord: ...

    @abstractmethod
    def read_target(self, value: Any) -> TargetT:
        """Return the target assignment in a record's value."""

    def member_tombstones(self, member_id: str) -> list[CoordinatorRecord]:
        """Return the records that remove a member."""
        keys = self.KEYS.assignment, self.KEYS.target, self.KEYS.subscription
        return [tombstone(key(group_id=self.group_id, member_id=member_id)) for key in keys]

    # -- replay ---------------------------------------------------------------------------------------------------

    def copy(self) -> Self:
        """Return a copy for a `Draft` to modify. Fields must be immutable, or dictionaries of immutable values."""
        other = copy(self)
        vars(other).update({name: dict(value) for name, value in vars(self).items() if isinstance(value, dict)})
        return other

    def replay(self, record: CoordinatorRecord) -> None:
        """Apply one record. Any order is valid, because compaction keeps only each key's newest record."""
        key: Any = record.key
        value: Any = record.value
        match type(key), value:
            case self.KEYS.extra, _:
                self.replay_extra(key, value)
            case self.KEYS.subscription, _:
                self._replay_subscription(key.member_id, value)
            case self.KEYS.target, None:
                self.targets.pop(key.member_id, None)
            case _, None:
                pass  # the same batch removes the member or the group
            case self.KEYS.target, _:
                self.targets[key.member_id] = self.read_target(value)
            case self.KEYS.assignment, _:
                old = self.member_or_new(key.member_id)
                new = self.members[key.member_id] = old.with_assignment(value)
                self.on_reassigned(old, new)
            case self.KEYS.epoch, _:
                self.group_epoch, self.metadata_hash = value.epoch, value.metadata_hash
            case self.KEYS.assignment_epoch, _:
                self.assignment_epoch, self.assignment_timestamp_ms = value.assignment_epoch, value.assignment_timestamp

    @abstractmethod
    def replay_extra(self, key: Any, value: Any) -> None:
        """Apply a record of `KEYS.extra`; `value` is None for a tombstone."""

    def on_reassigned(self, old: MemberT, new: MemberT | None) -> None:
        """Update any index of owners, after a member's assignment has changed or the member was removed."""

    def _count_subscriber(self, member: MemberT, change: int) -> None:
        for topic in member.subscribed_topics:
            if count := self.subscriber_counts.pop(topic, 0) + change:
                self.subscriber_counts[topic] = count

    def _replay_subscription(self, member_id: str, value: Any) -> None:
        old = self.member_or_new(member_id)
        if old.instance_id is not None and self.static_members.get(old.instance_id) == member_id:
            del self.static_members[old.instance_id]
        self._count_subscriber(old, -1)
        if value is None:
            self.members.pop(member_id, None)
            self.on_reassigned(old, None)
            return
        member = self.members[member_id] = old.with_subscription(value)
        self._count_subscriber(member, 1)
        if member.instance_id is not None:
            self.static_members[member.instance_id] = member_id
