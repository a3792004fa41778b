"""The classic rebalance protocol: JoinGroup, SyncGroup, Heartbeat, LeaveGroup and their timeouts.

A membership change starts a rebalance. The join phase ends when all members have rejoined or the rebalance timeout
expires; missing members are then removed, except static ones, which only their session timeout removes. A new group
first waits `group.initial.rebalance.delay.ms`. Each member must then send SyncGroup within the rebalance timeout. The
leader's request carries the assignment, which is returned once durable.
"""

import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from ottla.common.clock import Clock
from ottla.common.config.current_config import CurrentConfig
from ottla.common.protocol.internal.framing import CoordinatorRecord
from ottla.common.protocol.internal.group_records import GroupMetadataKey, GroupMetadataValue
from ottla.common.system.pauses import Pause
from ottla.errors import (
    GroupMaxSizeReached,
    InconsistentGroupProtocol,
    KafkaError,
    MemberIdRequired,
    RebalanceInProgress,
    UnknownMemberId,
)
from ottla.server.broker.groups.classic.group import (
    HEARTBEAT_REFUSALS,
    SYNC_REFUSALS,
    ClassicEvent,
    ClassicGroup,
    ClassicMember,
    ClassicState,
)
from ottla.server.broker.groups.classic.requests import (
    JoinOutcome,
    JoinReply,
    JoinRequest,
    LeaveOutcome,
    LeavingMember,
    SyncOutcome,
    SyncReply,
    SyncRequest,
)
from ottla.server.broker.groups.member_log import NEW_MEMBER, TIMEOUTS, log_join, log_leave, log_mismatch, replacing
from ottla.server.broker.groups.shard import GroupShard
from ottla.server.broker.runtime.deadlines import Deadline

_log = logging.getLogger(__name__)

NEW_MEMBER_JOIN_TIMEOUT_MS: Final = 5 * 60 * 1000
"""The session timeout of a new member, which cannot heartbeat yet and may have given up (KAFKA-7610)."""


@dataclass(frozen=True, slots=True)
class GroupServices:
    """The dependencies of the group state machines."""

    clock: Clock
    settings: CurrentConfig
    new_uuid: Callable[[], str]
    """Returns a random UUID in hyphenated form."""
    pauses: Sequence[Pause] = ()
    """The times for which the offsets have rested in a backup."""

    def integer(self, setting: str) -> int:
        """Return the current value of a broker setting."""
        return self.settings.values.integer(setting)


class ClassicProtocol:
    """Serves the classic groups of one shard."""

    __slots__ = ("_services", "_shard")

    def __init__(self, shard: GroupShard, services: GroupServices) -> None:
        self._shard = shard
        self._services = services
        shard.on_replay(GroupMetadataKey, self._replay)
        shard.on_loaded(self._start_sessions)

    # -- groups ---------------------------------------------------------------------------------------------------

    def get(self, group_id: str) -> ClassicGroup:
        """Return a classic group that is known to exist."""
        group = self._shard.groups[group_id]
        assert isinstance(group, ClassicGroup)
        return group

    def _new_group(self, group_id: str) -> ClassicGroup:
        return ClassicGroup(group_id, state_timestamp_ms=self._now_ms())

    def _replay(self, record: CoordinatorRecord) -> None:
        key, value = record.key, record.value
        assert isinstance(key, GroupMetadataKey)
        if value is not None:
            assert isinstance(value, GroupMetadataValue)
            found = self._shard.groups.get(key.group)
            if not isinstance(found, ClassicGroup):  # as in Kafka, even if another type's tombstone is missing
                found = self._shard.groups[key.group] = self._new_group(key.group)
            found.replay(value)
            return
        group = self._shard.groups.get(key.group)
        if isinstance(group, ClassicGroup):
            del self._shard.groups[key.group]
            group.close()

    def _start_sessions(self) -> None:
        """Start the sessions of all loaded members."""
        for group in list(self._shard.groups.values()):
            if isinstance(group, ClassicGroup):
                self.start_sessions(group)

    def start_sessions(self, group: ClassicGroup) -> None:
        """Start the sessions of a loaded or converted group; rebalance if it exceeds `group.max.size`."""
        for member in group.members.values():
            self._start_session(group, member, member.session_timeout_ms)
        if len(group.members) > self._services.integer("group.max.size"):
            self.prepare_rebalance(group, "the group is larger than group.max.size")

    # -- JoinGroup ------------------------------------------------------------------------------------------------

    def join(self, request: JoinRequest, reply: JoinReply) -> None:
        """Add a member to the next generation; `reply` is called when that starts."""
        try:
            group = self._group_to_join(request)
            if not request.member_id:
                self._join_new_member(group, request, reply)
            else:
                self._join_known_member(group, request, reply)
        except GroupMaxSizeReached as error:
            reply(JoinOutcome(member_id="", error=error))
        except KafkaError as error:
            reply(JoinOutcome(member_id=request.member_id, error=error))
        else:
            self._maybe_complete_join(group)

    def _group_to_join(self, request: JoinRequest) -> ClassicGroup:
        """Return the group, storing it if it is new. Raises if the member may not join."""
        found = self._shard.groups.get(request.group_id)
        if found is None and request.member_id:
            raise UnknownMemberId
        group = self._new_group(request.group_id) if found is None else found
        assert isinstance(group, ClassicGroup)
        if not self._has_capacity(group, request.member_id):
            if (member := group.remove(request.member_id)) is not None:
                log_leave(group.group_id, group.group_type, member, "the group has reached group.max.size")
            raise GroupMaxSizeReached
        if found is None:
            self._shard.commit([group.record({})])  # even if the first member is rejected, as in Kafka
        if not group.supports(request.protocol_type, request.protocols):
            offered = _describe_protocols(request.protocol_type, (protocol.name for protocol in request.protocols))
            expected = _describe_protocols(group.protocol_type, group.common_protocols() if group.members else ())
            log_mismatch(group.group_id, request.client_id, offered, expected)
            raise InconsistentGroupProtocol
        return self.get(request.group_id)

    def _has_capacity(self, group: ClassicGroup, member_id: str) -> bool:
        """Check the size limit. During a rebalance, the members that rejoin first stay."""
        max_size = self._services.integer("group.max.size")
        if len(group.members) < max_size:
            return True
        member = group.members.get(member_id)
        match group.state:
            case ClassicState.EMPTY | ClassicState.DEAD:
                return True
            case ClassicState.PREPARING_REBALANCE:
                return (member is not None and member.is_awaiting_join) or group.awaiting_join_count < max_size
            case ClassicState.COMPLETING_REBALANCE | ClassicState.STABLE:
                return member is not None

    def _join_new_member(self, group: ClassicGroup, request: JoinRequest, reply: JoinReply) -> None:
        instance_id = request.group_instance_id
        member_id = f"{instance_id or request.client_id}-{self._services.new_uuid()}"
        if instance_id is not None and instance_id in group.static_members:
            self._replace_static_member(group, member_id, request, reply)
        elif instance_id is None and request.must_know_member_id:
            group.pending_joins[member_id] = pending = self._shard.log.member_deadline(
                partial(self._expire_pending_join, group, member_id)
            )
            pending.set(request.session_timeout_ms)
            reply(JoinOutcome(member_id=member_id, error=MemberIdRequired()))
        else:
            self._add_member(group, member_id, request, reply)

    def _join_known_member(self, group: ClassicGroup, request: JoinRequest, reply: JoinReply) -> None:
        if request.member_id in group.pending_joins:
            if request.group_instance_id is not None:
                raise UnknownMemberId("a static member cannot join with a pending member id")
            group.pending_joins.pop(request.member_id).cancel()
            self._add_member(group, request.member_id, request, reply)
            return
        group.check_member(request.member_id, request.group_instance_id)
        member = group.members[request.member_id]
        is_unchanged = list(member.protocols) == list(request.protocols)
        is_leader = group.is_leader(member.member_id)
        if group.is_empty:
            raise UnknownMemberId
        if group.state is ClassicState.COMPLETING_REBALANCE and is_unchanged:
            reply(self._generation(group, member, is_leader=is_leader))  # a retry after a lost response
        elif group.state is ClassicState.STABLE and is_unchanged and not is_leader:
            reply(self._generation(group, member, is_leader=False))
        else:
            if group.can_rebalance():  # otherwise it only follows a rebalance that has begun
                reason = "the leader asked for a rebalance" if is_unchanged else "its metadata changed"
                log_join(group.group_id, group.group_type, member, reason, request.reason)
            self._update_member(group, member, request, reply)
            self._maybe_prepare_rebalance(group, f"member {member.member_id} rejoined")

    def _add_member(self, group: ClassicGroup, member_id: str, request: JoinRequest, reply: JoinReply) -> None:
        member = ClassicMember(
            member_id,
            request.group_instance_id,
            request.client_id,
            request.client_host,
            request.rebalance_timeout_ms,
            request.session_timeout_ms,
            request.protocols,
            is_new=True,
            join_reply=reply,
        )
        if group.state is ClassicState.PREPARING_REBALANCE and group.previous_state is ClassicState.EMPTY:
            group.has_new_member = True
        group.add(member, request.protocol_type)
        log_join(group.group_id, group.group_type, member, NEW_MEMBER, request.reason)
        self._start_session(group, member, NEW_MEMBER_JOIN_TIMEOUT_MS)
        self._maybe_prepare_rebalance(group, f"member {member_id} joined")

    def _update_member(
        self, group: ClassicGroup, member: ClassicMember, request: JoinRequest, reply: JoinReply
    ) -> None:
        """Update a member from its request, and fail its earlier JoinGroup if one is waiting."""
        member.complete_join(JoinOutcome(member_id=member.member_id, error=RebalanceInProgress()))
        member.protocols = request.protocols
        group.decode_subscription(member)
        member.rebalance_timeout_ms = request.rebalance_timeout_ms
        member.session_timeout_ms = request.session_timeout_ms
        member.join_reply = reply

    def _replace_static_member(
        self, group: ClassicGroup, member_id: str, request: JoinRequest, reply: JoinReply
    ) -> None:
        """Handle a restarted static member, without a rebalance if possible (KIP-345)."""
        assert request.group_instance_id is not None
        old_leader, old_id = group.leader, group.static_members[request.group_instance_id]
        member = group.replace_static_member(request.group_instance_id, member_id)
        restarted = replace(member, client_id=request.client_id, client_host=request.client_host)
        log_join(group.group_id, group.group_type, restarted, replacing(old_id), request.reason)
        self._update_member(group, member, request, reply)
        self._start_session(group, member, member.session_timeout_ms)
        if group.state is not ClassicState.STABLE:
            # The leader is assigning to the old member id, so the new one would get nothing.
            if group.state is ClassicState.COMPLETING_REBALANCE:
                self.prepare_rebalance(group, f"static member {request.group_instance_id} rejoined")
            return
        if group.choose_protocol() != group.protocol_name:
            self._maybe_prepare_rebalance(group, f"static member {request.group_instance_id} changed its protocols")
            return
        try:
            self._shard.commit([group.record(group.assignments())])
        except KafkaError as error:  # a member that still awaited its response would never expire
            member.complete_join(JoinOutcome(member_id="", error=error))
            return
        is_leader = request.can_skip_assignment and group.is_leader(member_id)
        outcome = self._generation(group, member, is_leader=is_leader, skip_assignment=is_leader)
        if not request.can_skip_assignment:
            # An older client would compute a new assignment if it saw itself as the leader.
            outcome = replace(outcome, leader=old_leader or "")

        def respond(error: KafkaError | None) -> None:
            if error is None:  # the session may have lapsed during the wait
                self._start_session(group, member, member.session_timeout_ms)
            member.complete_join(outcome if error is None else JoinOutcome(member_id="", error=error))

        self._shard.when_durable(respond)

    def _generation(
        self, group: ClassicGroup, member: ClassicMember, *, is_leader: bool, skip_assignment: bool = False
    ) -> JoinOutcome:
        """Return a member's JoinGroup result for the current generation."""
        return JoinOutcome(
            member_id=member.member_id,
            generation_id=group.generation_id,
            protocol_type=group.protocol_type,
            protocol_name=group.protocol_name,
            leader=group.leader or "",
            skip_assignment=skip_assignment,
            members=group.members_for_leader() if is_leader else (),
        )

    # -- rebalance ------------------------------------------------------------------------------------------------

    def _maybe_prepare_rebalance(self, group: ClassicGroup, reason: str) -> None:
        """Start a rebalance, or check whether the current join phase is complete."""
        if group.can_rebalance():
            self.prepare_rebalance(group, reason)
        else:
            self._maybe_complete_join(group)

    def prepare_rebalance(self, group: ClassicGroup, reason: str) -> None:
        """Start a rebalance, which makes all members rejoin."""
        if group.state is ClassicState.COMPLETING_REBALANCE:
            self._fail_syncs(group, RebalanceInProgress())
        if group.sync_deadline is not None:
            group.sync_deadline.cancel()
        is_first = group.is_empty
        group.step(ClassicEvent.REBALANCE, self._now_ms())
        _log.info("rebalancing group", extra={"group": group.group_id, "reason": reason})
        if is_first:
            delay_ms = self._services.integer("group.initial.rebalance.delay.ms")
            group.remaining_delay_ms = max(group.rebalance_timeout_ms - delay_ms, 0)
            group.has_new_member = False
            self._delay_first_join(group, delay_ms)
        elif group.have_all_joined():
            self._complete_join(group)
        else:
            self._await_rejoins(group)

    def _delay_first_join(self, group: ClassicGroup, milliseconds: int) -> None:
        deadline = self._shard.log.deadline(partial(self._end_joining, group))
        _replace_join_deadline(group, deadline, milliseconds)

    def _await_rejoins(self, group: ClassicGroup) -> None:
        deadline = self._shard.log.member_deadline(partial(self._end_joining, group))
        _replace_join_deadline(group, deadline, group.rebalance_timeout_ms)

    def _end_joining(self, group: ClassicGroup) -> None:
        """End the join phase, or extend the initial delay while new members keep arriving."""
        if group.has_new_member and group.remaining_delay_ms:
            group.has_new_member = False
            delay_ms = self._services.integer("group.initial.rebalance.delay.ms")
            next_delay_ms = min(delay_ms, group.remaining_delay_ms)
            group.remaining_delay_ms = max(group.remaining_delay_ms - delay_ms, 0)
            self._delay_first_join(group, next_delay_ms)
        else:
            self._complete_join(group)

    def _maybe_complete_join(self, group: ClassicGroup) -> None:
        """End the join phase if all members have joined, except during the initial delay."""
        if (
            group.state is ClassicState.PREPARING_REBALANCE
            and group.previous_state is not ClassicState.EMPTY
            and group.have_all_joined()
        ):
            self._complete_join(group)

    def _complete_join(self, group: ClassicGroup) -> None:
        """Start the next generation with the members that joined."""
        if group.join_deadline is not None:
            group.join_deadline.cancel()
        for member in list(group.members.values()):
            if not member.is_awaiting_join and member.group_instance_id is None:
                _remove(group, member.member_id, TIMEOUTS["rejoin"])
        if not group.elect_leader() and group.members:
            self._await_rejoins(group)  # wait for the static members' sessions
            return
        group.has_new_member = False
        group.begin_generation(self._now_ms())
        if group.is_empty:
            self._shard.log.retries.run(f"store the empty group {group.group_id!r}", partial(self._store_empty, group))
            return
        for member in list(group.members.values()):
            group.pending_syncs.add(member.member_id)
            member.is_new = False
            self._start_session(group, member, member.session_timeout_ms)
            member.complete_join(self._generation(group, member, is_leader=group.is_leader(member.member_id)))
        if group.sync_deadline is None:
            group.sync_deadline = self._shard.log.member_deadline(partial(self._expire_syncs, group))
        group.sync_deadline.cancel()
        group.sync_deadline.set(group.rebalance_timeout_ms)

    def _store_empty(self, group: ClassicGroup) -> None:
        if group.is_empty and self._shard.groups.get(group.group_id) is group:  # may have changed before a retry
            self._shard.commit([group.record({})])

    # -- SyncGroup ------------------------------------------------------------------------------------------------

    def sync(self, request: SyncRequest, reply: SyncReply) -> None:
        """Return a member's assignment, now or once the leader has sent it."""
        try:
            group = self._check_sync(request)
        except KafkaError as error:
            reply(SyncOutcome(error=error))
            return
        member = group.members[request.member_id]
        member.complete_sync(SyncOutcome(error=RebalanceInProgress()))
        member.sync_reply = reply
        group.pending_syncs.discard(request.member_id)
        if not group.pending_syncs and group.sync_deadline is not None:
            group.sync_deadline.cancel()
        if group.state is ClassicState.STABLE:
            self._complete_syncs(group, [member])
        elif group.is_leader(request.member_id):
            self._assign(group, {member_id: request.assignments.get(member_id, b"") for member_id in group.members})

    def _check_sync(self, request: SyncRequest) -> ClassicGroup:
        group = self._shard.groups.get(request.group_id)
        if not isinstance(group, ClassicGroup):
            raise UnknownMemberId
        group.check_member(request.member_id, request.group_instance_id)
        group.check_generation(request.generation_id)
        if request.protocol_type not in (None, group.protocol_type):
            raise InconsistentGroupProtocol
        if request.protocol_name not in (None, group.protocol_name):
            raise InconsistentGroupProtocol
        refusal = SYNC_REFUSALS.get(group.state)
        if refusal is not None:
            raise refusal
        return group

    def _assign(self, group: ClassicGroup, assignments: dict[str, bytes]) -> None:
        now_ms = self._now_ms()
        try:
            self._shard.commit([group.record(assignments)])
        except KafkaError as error:
            self._fail_syncs(group, error)
            self._maybe_prepare_rebalance(group, "the assignment cannot be stored")
            return
        group.state_timestamp_ms = now_ms
        self._complete_syncs(group, list(group.members.values()))

    def _complete_syncs(self, group: ClassicGroup, members: Sequence[ClassicMember]) -> None:
        """Complete waiting SyncGroup requests once the assignment is durable."""
        waiting = [(member, reply) for member in members if (reply := member.sync_reply) is not None]
        outcomes = [
            SyncOutcome(
                protocol_type=group.protocol_type, protocol_name=group.protocol_name, assignment=member.assignment
            )
            for member, _ in waiting
        ]
        for member, _ in waiting:
            member.sync_reply = None
            self._start_session(group, member, member.session_timeout_ms)

        def respond(error: KafkaError | None) -> None:
            for (_, reply), outcome in zip(waiting, outcomes, strict=True):
                reply(outcome if error is None else SyncOutcome(error=error))

        self._shard.when_durable(respond)

    def _fail_syncs(self, group: ClassicGroup, error: KafkaError) -> None:
        """Fail the waiting SyncGroup requests of an abandoned generation."""
        for member in group.members.values():
            member.assignment = b""
            if member.sync_reply is not None:
                self._start_session(group, member, member.session_timeout_ms)
                member.complete_sync(SyncOutcome(error=error))

    def _expire_syncs(self, group: ClassicGroup) -> None:
        """Remove members that did not send SyncGroup in time."""
        if not group.is_in(ClassicState.COMPLETING_REBALANCE, ClassicState.STABLE) or not group.pending_syncs:
            return
        for member_id in list(group.pending_syncs):
            _remove(group, member_id, TIMEOUTS["sync"])
        self.prepare_rebalance(group, "members did not send SyncGroup in time")

    # -- Heartbeat ------------------------------------------------------------------------------------------------

    def heartbeat(self, group_id: str, member_id: str, group_instance_id: str | None, generation_id: int) -> None:
        """Extend a member's session. Raises `RebalanceInProgress` or a membership error."""
        group = self._shard.groups.get(group_id)
        if not isinstance(group, ClassicGroup):
            raise UnknownMemberId
        group.check_member(member_id, group_instance_id)
        group.check_generation(generation_id)
        group.extend_session(member_id)
        refusal = HEARTBEAT_REFUSALS.get(group.state)
        if refusal is not None:
            raise refusal

    # -- LeaveGroup -----------------------------------------------------------------------------------------------

    def leave(self, group_id: str, leaving: Sequence[LeavingMember]) -> list[LeaveOutcome]:
        """Remove members and rebalance the rest."""
        group = self._shard.groups.get(group_id)
        outcomes = []
        for one in leaving:
            try:
                if not isinstance(group, ClassicGroup):
                    raise UnknownMemberId
                self._leave(group, one)
                outcomes.append(LeaveOutcome(one.member_id, one.group_instance_id, None))
            except KafkaError as error:
                outcomes.append(LeaveOutcome(one.member_id, one.group_instance_id, error))
        if isinstance(group, ClassicGroup) and any(outcome.error is None for outcome in outcomes):
            self._after_removal(group, "members left")
        return outcomes

    def empty(self, group_id: str, reason: str) -> None:
        """Remove all members of a group that is being loaded, if it is a classic one. Raises `NotCoordinator`."""
        group = self._shard.groups.get(group_id)
        if not isinstance(group, ClassicGroup):
            return
        emptied = self._new_group(group_id)
        emptied.protocol_type = group.protocol_type
        emptied.generation_id = group.generation_id + 1
        members = list(group.members.values())
        group.close()
        self._shard.commit([emptied.record({})])
        for member in members:
            log_leave(group_id, group.group_type, member, reason)

    def _leave(self, group: ClassicGroup, leaving: LeavingMember) -> None:
        member_id = leaving.member_id
        if not member_id:
            if leaving.group_instance_id is None or leaving.group_instance_id not in group.static_members:
                raise UnknownMemberId
            member_id = group.static_members[leaving.group_instance_id]
        elif member_id not in group.pending_joins:
            group.check_member(member_id, leaving.group_instance_id)
        _remove(group, member_id, leaving.cause, leaving.reason)

    def _after_removal(self, group: ClassicGroup, reason: str) -> None:
        if group.is_in(ClassicState.STABLE, ClassicState.COMPLETING_REBALANCE):
            self._maybe_prepare_rebalance(group, reason)
        elif group.state is ClassicState.PREPARING_REBALANCE:
            self._maybe_complete_join(group)

    # -- time -----------------------------------------------------------------------------------------------------

    def _start_session(self, group: ClassicGroup, member: ClassicMember, milliseconds: int) -> None:
        if member.session is None:
            member.session = self._shard.log.member_deadline(partial(self._expire_session, group, member))
        member.session.set(milliseconds)

    def _expire_session(self, group: ClassicGroup, member: ClassicMember) -> None:
        """Remove a member whose session expired, unless it is waiting for a response."""
        if member.is_awaiting_response or group.members.get(member.member_id) is not member:
            return
        _remove(group, member.member_id, TIMEOUTS["session"])
        self._after_removal(group, f"the session of member {member.member_id} expired")

    def _expire_pending_join(self, group: ClassicGroup, member_id: str) -> None:
        """Discard an issued member id that was never used."""
        group.remove(member_id)
        if group.state is ClassicState.PREPARING_REBALANCE:
            self._maybe_complete_join(group)

    def _now_ms(self) -> int:
        return self._services.clock.wall_ms()


def _replace_join_deadline(group: ClassicGroup, deadline: Deadline, milliseconds: int) -> None:
    if group.join_deadline is not None:
        group.join_deadline.cancel()
    group.join_deadline = deadline
    deadline.set(milliseconds)


def _describe_protocols(protocol_type: str | None, names: Iterable[str]) -> str:
    return f"{protocol_type}: {', '.join(sorted(names))}"


def _remove(group: ClassicGroup, member_id: str, reason: str, client_reason: str | None = None) -> None:
    """Remove a member or an issued member id, and fail its waiting requests."""
    member = group.remove(member_id)
    if member is not None:
        log_leave(group.group_id, group.group_type, member, reason, client_reason)
        member.dismiss(UnknownMemberId())
