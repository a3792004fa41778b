"""Reconciliation (KIP-848): a member's next step from its current assignment to its target.

A member first revokes partitions and acknowledges that (UNREVOKED_PARTITIONS). It then moves to the target's epoch and
receives partitions as other members release them (UNRELEASED_PARTITIONS), so no partition ever has two owners.
"""

from __future__ import annotations

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from dataclasses import replace
from typing import NamedTuple

from ottla.broker.groups.assignors import Assignment, TopicIdPartition
from ottla.broker.groups.consumer.member import ConsumerMember, Epochs
from ottla.broker.groups.modern.member import MemberState
from ottla.errors import FencedMemberEpoch
from ottla.model import TopicId


class Target(NamedTuple):
    """A member's target assignment and its epoch."""

    epoch: int
    partitions: Assignment


class ReconcileContext(NamedTuple):
    """The other inputs of a reconciliation step."""

    owned: AbstractSet[TopicIdPartition] | None
    """The partitions that the member reports as owned, or None if omitted."""
    is_held: Callable[[TopicIdPartition], bool]
    """Whether any member has a partition, this one included."""
    wanted: AbstractSet[TopicId]
    """The currently subscribed topics; the target may predate the subscription."""
    has_new_subscription: bool = False
    """Whether this heartbeat changed the subscription."""


def reconcile(member: ConsumerMember, target: Target, context: ReconcileContext) -> ConsumerMember:
    """Return the member after its next step, unchanged if none is possible. Raises `FencedMemberEpoch`."""
    match member.state:
        case MemberState.STABLE:
            if member.member_epoch != target.epoch:
                return _step(member, target, context)
            return _revoke_unsubscribed(member, context) if context.has_new_subscription else member
        case MemberState.UNREVOKED_PARTITIONS:
            if context.has_new_subscription:
                member = _revoke_unsubscribed(member, context)
            if _owns_any(member.pending_revocation, context):
                return member
            return _step(member, target, context)  # the target may have moved on meanwhile
        case MemberState.UNRELEASED_PARTITIONS:
            return _step(member, target, context)
        case MemberState.UNKNOWN:
            return _leave_unknown_state(member, target, context)


def _step(member: ConsumerMember, target: Target, context: ReconcileContext) -> ConsumerMember:
    wanted = frozenset(partition for partition in target.partitions if partition.topic_id in context.wanted)
    kept = {partition: since for partition, since in member.assigned.items() if partition in wanted}
    surplus = {partition: since for partition, since in member.assigned.items() if partition not in wanted}
    if surplus and _owns_any(surplus, context):
        return _at(member, member.member_epoch, MemberState.UNREVOKED_PARTITIONS, kept, surplus)
    released = {*surplus, *member.pending_revocation}
    missing = wanted - kept.keys()
    free = {partition for partition in missing if partition in released or not context.is_held(partition)}
    state = MemberState.STABLE if len(free) == len(missing) else MemberState.UNRELEASED_PARTITIONS
    return _at(member, target.epoch, state, {**kept, **dict.fromkeys(free, target.epoch)}, {})


def _at(
    member: ConsumerMember, epoch: int, state: MemberState, assigned: Epochs, pending_revocation: Epochs
) -> ConsumerMember:
    following = replace(
        member, member_epoch=epoch, state=state, assigned=assigned, pending_revocation=pending_revocation
    )
    return member if following == member else replace(following, previous_member_epoch=member.member_epoch)


def _owns_any(partitions: Epochs, context: ReconcileContext) -> bool:
    """Return whether the member may still own any of these partitions."""
    return context.owned is None or not context.owned.isdisjoint(partitions.keys())


def _revoke_unsubscribed(member: ConsumerMember, context: ReconcileContext) -> ConsumerMember:
    """Revoke partitions of unsubscribed topics without waiting for a new target."""
    kept = {partition: since for partition, since in member.assigned.items() if partition.topic_id in context.wanted}
    if len(kept) == len(member.assigned):
        return member
    unwanted = {partition: since for partition, since in member.assigned.items() if partition not in kept}
    if not _owns_any(unwanted, context):
        return replace(member, assigned=kept)
    return _at(
        member,
        member.member_epoch,
        MemberState.UNREVOKED_PARTITIONS,
        kept,
        {**member.pending_revocation, **unwanted},
    )


def _leave_unknown_state(member: ConsumerMember, target: Target, context: ReconcileContext) -> ConsumerMember:
    """Recover from a newer Kafka's state if no partition can have two owners; otherwise fence the member."""
    owns_more = context.owned is not None and not context.owned <= member.assigned.keys()
    if member.pending_revocation or owns_more:
        raise FencedMemberEpoch("the member is in a state that this broker does not know; it must join again")
    return _step(member, target, context)
