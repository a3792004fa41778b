"""Joining, fencing and static membership in consumer and streams groups."""

from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace
from typing import Any

from ottla.errors import FencedMemberEpoch, InvalidRequest, UnreleasedInstanceId
from ottla.server.broker.groups.member_log import LEFT, log_leave
from ottla.server.broker.groups.modern.draft import Draft
from ottla.server.broker.groups.modern.member import JOIN_EPOCH, LEAVE_EPOCH, STATIC_LEAVE_EPOCH
from ottla.server.broker.groups.modern.ownership import Owner, OwnerGroup
from ottla.server.broker.groups.modern.service import ModernProtocol


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnerHeartbeat[UnitT]:
    """The common part of a heartbeat. None means unchanged."""

    group_id: str
    member_id: str
    member_epoch: int
    """0 to join, -1 to leave, -2 to leave temporarily, otherwise the member's current epoch."""
    instance_id: str | None
    rack_id: str | None
    client_id: str
    client_host: str
    """As Kafka shows it: `/` and the address."""
    rebalance_timeout_ms: int | None
    owned: AbstractSet[UnitT] | None
    """The partitions or tasks that the member currently owns."""

    @property
    def is_joining(self) -> bool:
        return self.member_epoch == JOIN_EPOCH

    @property
    def is_leaving(self) -> bool:
        return self.member_epoch in (LEAVE_EPOCH, STATIC_LEAVE_EPOCH)

    def check_common_fields(self) -> None:
        """Validate all fields except the member id. Raises `InvalidRequest`."""
        check_not_blank("group id", self.group_id)
        check_not_blank("instance id", self.instance_id)
        check_not_blank("rack id", self.rack_id)
        if self.is_joining and self.rebalance_timeout_ms is None:
            raise InvalidRequest("a joining member must send its rebalance timeout")
        if self.is_joining and (self.owned is None or self.owned):
            raise InvalidRequest("a joining member must send an empty list of owned partitions or tasks")
        if self.member_epoch == STATIC_LEAVE_EPOCH and self.instance_id is None:
            raise InvalidRequest("leaving with member epoch -2 requires an instance id")
        if self.member_epoch < STATIC_LEAVE_EPOCH:
            raise InvalidRequest(f"invalid member epoch {self.member_epoch}")

    def update[OwnerT: Owner[Any]](self, member: OwnerT) -> OwnerT:
        """Return the member with the common metadata of this heartbeat."""
        return replace(
            member,
            instance_id=newer(self.instance_id, member.instance_id),
            rack_id=newer(self.rack_id, member.rack_id),
            client_id=self.client_id,
            client_host=self.client_host,
            rebalance_timeout_ms=newer(self.rebalance_timeout_ms, member.rebalance_timeout_ms),
        )


def newer[T](updated: T | None, known: T) -> T:
    return known if updated is None else updated


def check_not_blank(what: str, value: str | None) -> None:
    if value is not None and not value.strip():
        raise InvalidRequest(f"the {what} is empty")


def admit[GroupT: OwnerGroup[Any, Any]](draft: Draft[GroupT], beat: OwnerHeartbeat[Any]) -> None:
    """Raise unless the sender may join, or is a member with the right epoch."""
    if beat.is_joining:
        take_over_instance(draft, beat.member_id, beat.instance_id)
    else:
        _check_epoch(draft.group.get_claimed_member(beat.member_id, beat.instance_id), beat)


def take_over_instance[GroupT: OwnerGroup[Any, Any]](
    draft: Draft[GroupT], member_id: str, instance_id: str | None, *, is_classic: bool = False
) -> None:
    """Let a joining member replace the static member that has its instance id, if any.

    Raises `UnreleasedInstanceId` if that member has not left, unless either side uses the classic protocol, which has
    no temporary leave.
    """
    group = draft.group
    holder: Owner[Any] | None = None if instance_id is None else group.find_static_member(instance_id)
    if holder is None:
        return
    if not (holder.has_left_temporarily or is_classic or holder.is_classic):
        raise UnreleasedInstanceId(f"instance id {instance_id} is still used by member {holder.member_id}")
    member = replace(holder, member_id=member_id, member_epoch=JOIN_EPOCH, previous_member_epoch=JOIN_EPOCH)
    draft.apply(
        *group.member_tombstones(holder.member_id),
        member.subscription_record(group.group_id),
        group.target_record(member_id, group.target_of(holder.member_id)),
        member.assignment_record(group.group_id),
    )


def _check_epoch[UnitT](member: Owner[UnitT], beat: OwnerHeartbeat[UnitT]) -> None:
    """Raise `FencedMemberEpoch` if the member's epoch is wrong.

    The previous epoch is accepted, as a response may have been lost, if the member owns only what it is assigned.
    """
    if beat.member_epoch == member.member_epoch:
        return
    is_one_behind = beat.member_epoch == member.previous_member_epoch and beat.member_epoch < member.member_epoch
    if not is_one_behind or beat.owned is None or not beat.owned <= member.assigned.keys():
        raise FencedMemberEpoch(
            f"member {member.member_id} is in epoch {member.member_epoch}, not {beat.member_epoch}; it must join again"
        )


def leave[GroupT: OwnerGroup[Any, Any]](protocol: ModernProtocol[GroupT, Any], beat: OwnerHeartbeat[Any]) -> None:
    """Remove a member, or keep a static member's assignment until it rejoins or its session expires."""
    group = protocol.get(beat.group_id)
    member: Owner[Any] = group.get_claimed_member(beat.member_id, beat.instance_id)
    if beat.member_epoch == LEAVE_EPOCH:
        protocol.remove(group, member.member_id, LEFT)
        return
    assigned = dict.fromkeys(member.assigned, JOIN_EPOCH)
    left = replace(member, member_epoch=STATIC_LEAVE_EPOCH, assigned=assigned, pending_revocation={})
    draft = Draft(group)
    draft.apply(left.assignment_record(group.group_id))
    protocol.commit(draft)
    log_leave(group.group_id, group.TYPE, member, "it is restarting, and keeps its assignment for its session timeout")
    protocol.timers_of(group.group_id, member.member_id).cancel("revocation")
