"""What streams groups add to `modern.reconciliation`.

A process has at most one copy of a task, and a task that changes its role on one member keeps its state stores open.
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace
from functools import partial
from typing import Any, Final

from ottla.errors import FencedMemberEpoch
from ottla.server.broker.groups.modern.member import MemberState
from ottla.server.broker.groups.modern.reconciliation import AssignmentStep, can_step
from ottla.server.broker.groups.streams.group import StreamsGroup
from ottla.server.broker.groups.streams.member import StreamsMember
from ottla.server.broker.groups.streams.tasks import Role, Task

_ROLES: Final = tuple(Role)


def reconcile(group: StreamsGroup, member: StreamsMember, owned: AbstractSet[Task] | None) -> StreamsMember:
    """Return the member after its next step, unchanged if none is possible. Raises `FencedMemberEpoch`."""
    if member.state is MemberState.UNKNOWN and (owned is None or owned):
        raise FencedMemberEpoch("the member is in a state that this broker does not know; it must join again")
    if not can_step(member, group.assignment_epoch, owned):
        return member
    step = AssignmentStep(member, group.target_of(member.member_id), partial(_is_held, group, member))
    _change_roles_in_place(step, owned)
    following = step.take(member, group.assignment_epoch, owned)
    if member.state is following.state is MemberState.UNREVOKED_PARTITIONS:  # a second revocation has its own epoch
        following = replace(following, member_epoch=member.member_epoch + 1)
    return replace(following, previous_member_epoch=member.member_epoch)


def _is_held(group: StreamsGroup, member: StreamsMember, task: Task) -> bool:
    if task in group.holders and task.role is Role.ACTIVE:
        return True
    holders: Mapping[Any, tuple[str, ...]] = group.holders
    for role in _ROLES:
        copy = task.subtopology_id, task.partition, role  # equal to a `Task`, and several times faster to build
        for holder in holders.get(copy, ()):
            if copy not in member.assigned and group.members[holder].process_id == member.process_id:
                return True
    return False


def _change_roles_in_place(step: AssignmentStep[Task], owned: AbstractSet[Task] | None) -> None:
    """Demote tasks together with their revocation, and keep a standby task until it can be promoted."""
    promoted = {}
    for task, since in list(step.surplus.items()):
        active, standby = task.as_role(Role.ACTIVE), task.as_role(Role.STANDBY)
        if standby in step.granted:
            step.kept[standby] = since
        elif active in step.blocked:
            step.kept[task] = step.surplus.pop(task)
        elif active in step.granted:
            promoted[task] = step.surplus.pop(task)
    if step.must_revoke(owned):  # nothing is granted yet
        step.kept |= promoted
