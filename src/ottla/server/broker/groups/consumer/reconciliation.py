"""What consumer groups add to `modern.reconciliation`: a subscription can change before the target does."""

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from dataclasses import replace
from typing import NamedTuple

from ottla.errors import FencedMemberEpoch
from ottla.model import TopicId
from ottla.server.broker.groups.assignors import Assignment, TopicIdPartition
from ottla.server.broker.groups.consumer.member import ConsumerMember
from ottla.server.broker.groups.modern.member import MemberState
from ottla.server.broker.groups.modern.reconciliation import AssignmentStep, can_step, may_own_any, move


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
    if member.state is MemberState.UNKNOWN:
        return _leave_unknown_state(member, target, context)
    if can_step(member, target.epoch, context.owned):
        return _step(member, target, context)
    return _revoke_unsubscribed(member, context) if context.has_new_subscription else member


def _step(member: ConsumerMember, target: Target, context: ReconcileContext) -> ConsumerMember:
    def is_held(partition: TopicIdPartition) -> bool:
        return partition not in member.pending_revocation and context.is_held(partition)

    wanted = frozenset(partition for partition in target.partitions if partition.topic_id in context.wanted)
    return AssignmentStep(member, wanted, is_held).take(member, target.epoch, context.owned)


def _revoke_unsubscribed(member: ConsumerMember, context: ReconcileContext) -> ConsumerMember:
    """Revoke partitions of unsubscribed topics without waiting for a new target."""
    kept = {partition: since for partition, since in member.assigned.items() if partition.topic_id in context.wanted}
    if len(kept) == len(member.assigned):
        return member
    unwanted = {partition: since for partition, since in member.assigned.items() if partition not in kept}
    revoked = {**member.pending_revocation, **unwanted}
    if not may_own_any(context.owned, revoked):
        return replace(member, assigned=kept)
    return move(member, member.member_epoch, MemberState.UNREVOKED_PARTITIONS, kept, revoked)


def _leave_unknown_state(member: ConsumerMember, target: Target, context: ReconcileContext) -> ConsumerMember:
    """Recover from a newer Kafka's state if no partition can have two owners; otherwise fence the member."""
    owns_more = context.owned is not None and not context.owned <= member.assigned.keys()
    if member.pending_revocation or owns_more:
        raise FencedMemberEpoch("the member is in a state that this broker does not know; it must join again")
    return _step(member, target, context)
