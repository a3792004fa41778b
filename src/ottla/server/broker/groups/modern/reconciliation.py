"""Reconciliation (KIP-848): a member's next step from its current assignment to its target.

A member first revokes partitions or tasks and acknowledges that (UNREVOKED_PARTITIONS). It then moves to the target's
epoch and receives new ones as other members release them (UNRELEASED_PARTITIONS), so none ever has two owners.
"""

from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace
from typing import Any

from ottla.server.broker.groups.modern.member import MemberState
from ottla.server.broker.groups.modern.ownership import Owner


class AssignmentStep[UnitT]:
    """The difference between an assignment and its target. A group type may adjust it before calling `take`."""

    __slots__ = ("blocked", "granted", "kept", "surplus")

    def __init__(self, member: Owner[UnitT], target: frozenset[UnitT], is_held: Callable[[UnitT], bool]) -> None:
        """`is_held` tells whether a unit that the member lacks must first be released."""
        self.kept = {unit: since for unit, since in member.assigned.items() if unit in target}
        self.surplus = {unit: since for unit, since in member.assigned.items() if unit not in target}
        missing = target.difference(self.kept)
        self.blocked = frozenset(filter(is_held, missing))
        self.granted = missing - self.blocked

    def must_revoke(self, owned: AbstractSet[UnitT] | None) -> bool:
        return bool(self.surplus) and may_own_any(owned, self.surplus)

    def take[OwnerT: Owner[Any]](self, member: OwnerT, target_epoch: int, owned: AbstractSet[UnitT] | None) -> OwnerT:
        """Return the member after this step, given what it reports as `owned`."""
        if self.must_revoke(owned):
            return move(member, member.member_epoch, MemberState.UNREVOKED_PARTITIONS, self.kept, self.surplus)
        state = MemberState.UNRELEASED_PARTITIONS if self.blocked else MemberState.STABLE
        return move(member, target_epoch, state, self.kept | dict.fromkeys(self.granted, target_epoch), {})


def can_step[UnitT](member: Owner[UnitT], target_epoch: int, owned: AbstractSet[UnitT] | None) -> bool:
    """Return False if the member has reached its target or must first acknowledge a revocation."""
    if member.state is MemberState.UNREVOKED_PARTITIONS:
        return not may_own_any(owned, member.pending_revocation)
    return not member.is_reconciled_to(target_epoch)


def may_own_any[UnitT](owned: AbstractSet[UnitT] | None, units: Mapping[UnitT, int]) -> bool:
    """Return whether a member that reports `owned` (None if omitted) may still own any of `units`."""
    return owned is None or not owned.isdisjoint(units)


def move[OwnerT: Owner[Any], UnitT](
    member: OwnerT, epoch: int, state: MemberState, assigned: Mapping[UnitT, int], revoked: Mapping[UnitT, int]
) -> OwnerT:
    """Return the member with a new assignment, remembering its previous epoch if anything changed."""
    following = replace(member, member_epoch=epoch, state=state, assigned=assigned, pending_revocation=revoked)
    return member if following == member else replace(following, previous_member_epoch=member.member_epoch)
