"""The base of consumer and streams groups, whose members own units of work (partitions or tasks) and commit offsets."""

from abc import abstractmethod
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from ottla.errors import IllegalGeneration, KafkaError, StaleMemberEpoch, UnsupportedVersion
from ottla.server.broker.groups.group import MemberClaim
from ottla.server.broker.groups.modern.group import ModernGroup
from ottla.server.broker.groups.modern.member import ModernMember
from ottla.server.broker.groups.offsets import OffsetToCommit


class GroupState(StrEnum):
    """Group states, with Kafka's names."""

    EMPTY = "Empty"
    NOT_READY = "NotReady"
    ASSIGNING = "Assigning"
    RECONCILING = "Reconciling"
    STABLE = "Stable"


@dataclass(frozen=True, slots=True, kw_only=True)
class Owner[UnitT](ModernMember):
    """A member that owns both `assigned` and `pending_revocation`.

    Each unit maps to the member epoch in which it was assigned (KIP-1251).
    """

    assigned: Mapping[UnitT, int] = field(default_factory=dict)
    pending_revocation: Mapping[UnitT, int] = field(default_factory=dict)

    @property
    def owned(self) -> list[UnitT]:
        return [*self.assigned, *self.pending_revocation]

    @property
    def is_classic(self) -> bool:
        """Whether the member uses the classic protocol."""
        return False


@dataclass(eq=False)
class OwnerGroup[OwnerT: Owner[Any], UnitT](ModernGroup[OwnerT, frozenset[UnitT]]):
    """Tracks ownership and fences the offset requests of former owners."""

    holders: dict[UnitT, tuple[str, ...]] = field(default_factory=dict)
    """The ids of the members that own each unit. Only standby tasks have several."""

    @property
    def is_ready(self) -> bool:
        """Whether everything that an assignment requires exists."""
        return True

    @property
    def state(self) -> GroupState:
        if not self.members:
            return GroupState.EMPTY
        if not self.is_ready:
            return GroupState.NOT_READY
        if self.group_epoch > self.assignment_epoch:
            return GroupState.ASSIGNING
        if all(member.is_reconciled_to(self.assignment_epoch) for member in self.members.values()):
            return GroupState.STABLE
        return GroupState.RECONCILING

    @property
    def state_name(self) -> str:
        return self.state.value

    def target_of(self, member_id: str) -> frozenset[UnitT]:
        return self.targets.get(member_id, frozenset())

    def on_reassigned(self, old: OwnerT, new: OwnerT | None) -> None:
        alone = (old.member_id,)
        for unit in old.owned:
            holders = self.holders.pop(unit, ())
            if holders != alone and (others := tuple(holder for holder in holders if holder != old.member_id)):
                self.holders[unit] = others
        for unit in () if new is None else new.owned:
            self.holders[unit] = self.holders.get(unit, ()) + alone

    # -- offsets --------------------------------------------------------------------------------------------------

    def check_offset_commit(self, claim: MemberClaim, *, is_transactional: bool) -> None:
        """Raise if the commit is not allowed. An empty group accepts commits from non-members."""
        is_non_member = claim.epoch < 0 and not claim.member_id and claim.group_instance_id is None
        if (claim.epoch < 0 and self.is_empty) or (is_transactional and is_non_member):
            return
        member = self.get_member(claim.member_id)
        if not (member.is_classic or is_transactional or claim.knows_member_epochs):
            raise UnsupportedVersion(f"members of a {self.TYPE} group must use OffsetCommit v9 or later")
        if claim.epoch > member.member_epoch:
            raise _stale(member, claim.epoch)

    def check_committed_partitions(self, claim: MemberClaim, offsets: Iterable[OffsetToCommit]) -> None:
        """Reject a commit from an earlier epoch, unless the member has owned the partitions ever since."""
        member = self.members.get(claim.member_id)
        if member is None or claim.epoch >= member.member_epoch:
            return
        for offset in offsets:
            since = self.owned_since(member, offset)
            if since is None or since > claim.epoch:
                raise _stale(member, claim.epoch)

    @abstractmethod
    def owned_since(self, member: OwnerT, offset: OffsetToCommit) -> int | None:
        """Return the epoch in which the member was assigned an offset's partition, or None if it does not own it."""

    def check_offset_fetch(self, claim: MemberClaim) -> None:
        """Validate the member epoch, if the request claims membership."""
        if claim.epoch < 0 and not claim.member_id:
            return
        member = self.get_member(claim.member_id)
        if claim.epoch != member.member_epoch:
            raise _stale(member, claim.epoch)

    def check_offset_delete(self) -> None:
        """Allow the request: subscriptions are known, so each topic is checked separately."""


def _stale(member: Owner[Any], epoch: int) -> KafkaError:
    """Return the epoch mismatch error of the member's protocol."""
    kind = IllegalGeneration if member.is_classic else StaleMemberEpoch
    return kind(f"member {member.member_id} is in epoch {member.member_epoch}, not {epoch}")
