"""Consumer group members that use the classic protocol (online migration, KIP-848).

Their generation is their member epoch, and there is no leader. JoinGroup reconciles the member one step, SyncGroup
returns its assignment, and Heartbeat asks it to rejoin when another step is possible. A member that does not comply
within its rebalance timeout is removed.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from ottla.common.protocol.primitives import DecodeError
from ottla.errors import (
    FencedInstanceId,
    IllegalGeneration,
    InconsistentGroupProtocol,
    KafkaError,
    MemberIdRequired,
    RebalanceInProgress,
    UnknownMemberId,
)
from ottla.server.broker.groups.assignors import Assignment
from ottla.server.broker.groups.classic.rebalance import GroupServices
from ottla.server.broker.groups.classic.requests import (
    AssignmentProtocol,
    JoinOutcome,
    JoinReply,
    JoinRequest,
    LeaveOutcome,
    LeavingMember,
    SyncOutcome,
    SyncReply,
    SyncRequest,
)
from ottla.server.broker.groups.consumer.classic_codec import decode_subscription, encode_assignment, owned_partitions
from ottla.server.broker.groups.consumer.group import PROTOCOL_TYPE, ConsumerGroup
from ottla.server.broker.groups.consumer.heartbeat import (
    HeartbeatContext,
    maybe_assign,
    reconcile_member,
    update_member,
)
from ottla.server.broker.groups.consumer.member import ClassicMetadata, ConsumerMember
from ottla.server.broker.groups.consumer.service import ConsumerProtocol
from ottla.server.broker.groups.group import GroupType
from ottla.server.broker.groups.member_log import log_join, log_leave
from ottla.server.broker.groups.modern.draft import Draft, check_size
from ottla.server.broker.groups.modern.member import MemberState
from ottla.server.broker.groups.modern.membership import take_over_instance
from ottla.server.broker.groups.modern.targets import is_assignment_due
from ottla.server.broker.groups.shard import GroupShard


class ClassicMembers:
    """Serves the classic members of the consumer groups of one shard."""

    __slots__ = ("_consumer", "_services", "_shard")

    def __init__(self, shard: GroupShard, services: GroupServices, consumer: ConsumerProtocol) -> None:
        self._shard = shard
        self._services = services
        self._consumer = consumer

    # -- JoinGroup ------------------------------------------------------------------------------------------------

    def join(self, group: ConsumerGroup, request: JoinRequest, reply: JoinReply) -> None:
        """Add or reconcile a member; `reply` is called once the result is durable."""
        try:
            outcome = self._join(group, request)
        except KafkaError as error:
            reply(JoinOutcome(member_id="", error=error))
            return
        self._shard.when_durable(
            lambda error: reply(outcome if error is None else JoinOutcome(member_id="", error=error))
        )

    def _join(self, group: ConsumerGroup, request: JoinRequest) -> JoinOutcome:
        if self._consumer.settings.migration_policy == "disabled":
            raise InconsistentGroupProtocol(
                f"group {group.group_id} is a consumer group, and group.consumer.migration.policy is disabled"
            )
        context = self._consumer.heartbeat_context(group.group_id)
        check_size(group, request.member_id, context.max_size, request.group_instance_id)
        _check_protocols(group, request)
        instance_id = request.group_instance_id
        if not request.member_id and instance_id is None and request.must_know_member_id:
            return JoinOutcome(member_id=self._new_id(request), error=MemberIdRequired())
        draft = Draft(group)
        member_id = request.member_id or self._new_id(request)
        reason = None if member_id in group.members else group.explain_join(member_id, instance_id)
        if not request.member_id:
            take_over_instance(draft, member_id, instance_id, is_classic=True)
        elif instance_id is not None:
            group.get_static_member(instance_id, member_id)
        before = draft.group.member_or_new(member_id)
        try:
            subscription = decode_subscription(request.protocols[0].metadata)
        except DecodeError as error:
            raise InconsistentGroupProtocol(f"the subscription cannot be read: {error}") from None
        updated = replace(
            before,
            instance_id=instance_id,
            rack_id=subscription.rack_id or before.rack_id,
            client_id=request.client_id,
            client_host=request.client_host,
            rebalance_timeout_ms=request.rebalance_timeout_ms,
            subscribed_topics=frozenset(subscription.topics),
            subscribed_pattern="",
            classic=ClassicMetadata(request.session_timeout_ms, tuple(request.protocols)),
        )
        member = self._commit_join(draft, before, updated, owned_partitions(subscription, context.topics), context)
        if reason is not None:
            log_join(group.group_id, GroupType.CLASSIC, member, reason, request.reason)
        return JoinOutcome(
            member_id=member.member_id,
            generation_id=member.member_epoch,
            protocol_type=PROTOCOL_TYPE,
            protocol_name=request.protocols[0].name,
        )

    def _commit_join(
        self,
        draft: Draft[ConsumerGroup],
        before: ConsumerMember,
        member: ConsumerMember,
        owned: Assignment,
        context: HeartbeatContext,
    ) -> ConsumerMember:
        """Store and reconcile a joining member, and return it. Downgrade the group if all members are now classic."""
        update_member(draft, before, member, context)
        if not self._consumer.is_downgrade_due(draft.group):
            maybe_assign(draft, context)
            member = reconcile_member(draft, before, member, owned, context)
            self._consumer.commit(draft)
            self._expect_sync(draft.group.group_id, member)
        elif _has_undelivered_partitions(draft.group, member.member_id):
            self._consumer.downgrade(draft, must_rebalance=True)
        else:
            member = reconcile_member(draft, before, member, owned, context)
            self._consumer.downgrade(draft, must_rebalance=False)
        return member

    def _new_id(self, request: JoinRequest) -> str:
        return f"{request.group_instance_id or request.client_id}-{self._services.new_uuid()}"

    def _expect_sync(self, group_id: str, member: ConsumerMember) -> None:
        self._consumer.start_session(group_id, member)
        timers = self._consumer.timers_of(group_id, member.member_id)
        timers.cancel("rejoin")
        timers.cancel("revocation")
        self._consumer.set_deadline(group_id, member.member_id, "sync", member.rebalance_timeout_ms)

    # -- SyncGroup and Heartbeat ----------------------------------------------------------------------------------

    def sync(self, group: ConsumerGroup, request: SyncRequest, reply: SyncReply) -> None:
        """Return the member's current assignment."""
        try:
            member, classic = _claimed(group, request.member_id, request.group_instance_id)
            _check_generation(member, request.generation_id)
            protocol = classic.protocols[0]
            if request.protocol_type not in (None, PROTOCOL_TYPE) or request.protocol_name not in (None, protocol.name):
                raise InconsistentGroupProtocol
            if member.member_epoch < group.assignment_epoch and member.state is not MemberState.UNREVOKED_PARTITIONS:
                self._expect_rejoin(group, member)
                raise RebalanceInProgress
        except KafkaError as error:
            reply(SyncOutcome(error=error))
            return
        self._consumer.timers_of(group.group_id, member.member_id).cancel("sync")
        self._consumer.start_session(group.group_id, member)
        assignment = encode_assignment(frozenset(member.assigned), protocol.metadata, self._consumer.topics)
        outcome = SyncOutcome(
            protocol_type=request.protocol_type, protocol_name=request.protocol_name, assignment=assignment
        )
        self._shard.when_durable(lambda error: reply(outcome if error is None else SyncOutcome(error=error)))

    def heartbeat(
        self, group: ConsumerGroup, member_id: str, group_instance_id: str | None, generation_id: int
    ) -> None:
        """Extend a member's session. Raises `RebalanceInProgress` if it should rejoin."""
        member, _ = _claimed(group, member_id, group_instance_id)
        _check_generation(member, generation_id)
        self._consumer.start_session(group.group_id, member)
        if _should_rejoin(group, member) or self._needs_join_to_assign(group):
            self._expect_rejoin(group, member)
            raise RebalanceInProgress

    def _needs_join_to_assign(self, group: ConsumerGroup) -> bool:
        """Return whether an assignment is due that only a JoinGroup can start, because all members are classic."""
        context = self._consumer.heartbeat_context(group.group_id)
        is_due = is_assignment_due(group, context.assignment_interval_ms, context.now_ms)
        return is_due and group.has_only_classic_members()

    def _expect_rejoin(self, group: ConsumerGroup, member: ConsumerMember) -> None:
        if "rejoin" not in self._consumer.timers_of(group.group_id, member.member_id).deadlines:
            self._consumer.set_deadline(group.group_id, member.member_id, "rejoin", member.rebalance_timeout_ms)

    # -- LeaveGroup -----------------------------------------------------------------------------------------------

    def leave(self, group: ConsumerGroup, leaving: Sequence[LeavingMember]) -> list[LeaveOutcome]:
        """Remove members of either protocol; administrators use this request too."""
        outcomes: list[LeaveOutcome] = []
        removed: dict[str, tuple[ConsumerMember, LeavingMember]] = {}
        for one in leaving:
            try:
                member = _leaving_member(group, one)
                removed[member.member_id] = member, one
                outcomes.append(LeaveOutcome(one.member_id, one.group_instance_id, None))
            except KafkaError as error:
                outcomes.append(LeaveOutcome(one.member_id, one.group_instance_id, error))
        if removed:
            self._consumer.remove_all(group, removed)
        for member, one in removed.values():
            protocol = GroupType.CLASSIC if member.is_classic else GroupType.CONSUMER
            log_leave(group.group_id, protocol, member, one.cause, one.reason)
        return outcomes


def _leaving_member(group: ConsumerGroup, leaving: LeavingMember) -> ConsumerMember:
    if leaving.group_instance_id is None:
        return group.get_member(leaving.member_id)
    member = group.find_static_member(leaving.group_instance_id)
    if member is None:
        raise UnknownMemberId
    if leaving.member_id not in ("", member.member_id):
        raise FencedInstanceId
    return member


def _claimed(group: ConsumerGroup, member_id: str, instance_id: str | None) -> tuple[ConsumerMember, ClassicMetadata]:
    """Return the claimed classic member. Raises `UnknownMemberId`, also for a consumer protocol member."""
    member = group.get_claimed_member(member_id, instance_id)
    if member.classic is None:
        raise UnknownMemberId(f"member {member_id} does not use the classic protocol")
    return member, member.classic


def _check_generation(member: ConsumerMember, generation_id: int) -> None:
    if generation_id != member.member_epoch:
        raise IllegalGeneration(f"member {member.member_id} is in generation {member.member_epoch}")


def _should_rejoin(group: ConsumerGroup, member: ConsumerMember) -> bool:
    if member.member_epoch < group.assignment_epoch or member.state is MemberState.UNREVOKED_PARTITIONS:
        return True
    missing = group.target_of(member.member_id) - member.assigned.keys()
    is_waiting = any(partition in group.holders for partition in missing)
    return member.state is MemberState.UNRELEASED_PARTITIONS and not is_waiting


def _has_undelivered_partitions(group: ConsumerGroup, joining_id: str) -> bool:
    """Return whether the target is outdated, or a member other than the joining one still waits for a part of it.

    In a stable classic group, nothing would ever hand those partitions out.
    """
    others = (member for member in group.members.values() if member.member_id != joining_id)
    is_waiting = any(member.state is MemberState.UNRELEASED_PARTITIONS for member in others)
    return is_waiting or group.assignment_epoch < group.group_epoch


def _check_protocols(group: ConsumerGroup, request: JoinRequest) -> None:
    """Raise `InconsistentGroupProtocol` unless the member shares a protocol with all classic members."""
    common = _common_protocols(member.classic.protocols for member in group.members.values() if member.classic)
    names = {protocol.name for protocol in request.protocols}
    if request.protocol_type != PROTOCOL_TYPE or not names or (common is not None and not names & common):
        raise InconsistentGroupProtocol


def _common_protocols(protocols: Iterable[Iterable[AssignmentProtocol]]) -> set[str] | None:
    """Return the protocol names common to all members, or None without members."""
    sets = [{protocol.name for protocol in one} for one in protocols]
    return set.intersection(*sets) if sets else None
