"""A classic group: its members and state machine.

    Empty -> PreparingRebalance -> CompletingRebalance -> Stable

A membership change returns the group to PreparingRebalance; see `TRANSITIONS`. The generation, members and assignments
are stored in one record, so a restart during a rebalance restores the previous generation. Waiting requests and
sessions exist only in memory. `rebalance` implements the protocol.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from ottla.common.protocol.codec import decode
from ottla.common.protocol.internal.consumer_protocol import ConsumerProtocolSubscription
from ottla.common.protocol.internal.framing import INT16_BYTES, CoordinatorRecord
from ottla.common.protocol.internal.group_records import GroupMetadataKey, GroupMetadataValue, MemberMetadata
from ottla.common.protocol.primitives import DecodeError
from ottla.errors import (
    FencedInstanceId,
    IllegalGeneration,
    KafkaError,
    NonEmptyGroup,
    NotCoordinator,
    RebalanceInProgress,
    UnknownMemberId,
)
from ottla.server.broker.groups.classic.requests import (
    AssignmentProtocol,
    JoiningMember,
    JoinOutcome,
    JoinReply,
    SyncOutcome,
    SyncReply,
)
from ottla.server.broker.groups.group import GroupType, MemberClaim
from ottla.server.broker.groups.offsets import OffsetToCommit
from ottla.server.broker.runtime.deadlines import Deadline

CONSUMER_PROTOCOL_TYPE: Final = "consumer"
VALUE_VERSION: Final = 3
NO_TIMESTAMP_MS: Final = -1


class ClassicState(StrEnum):
    """Group states, with Kafka's names."""

    EMPTY = "Empty"
    PREPARING_REBALANCE = "PreparingRebalance"
    COMPLETING_REBALANCE = "CompletingRebalance"
    STABLE = "Stable"
    DEAD = "Dead"
    """No group has this state. DescribeGroups reports it for a group that does not exist."""


class ClassicEvent(StrEnum):
    """Events that change a group's state."""

    REBALANCE = "a member joins, changes or goes"
    JOINED = "all members have joined"
    DESERTED = "no members remain"
    ASSIGNED = "the leader has assigned"


_EMPTY, _PREPARING, _COMPLETING, _STABLE, _ = ClassicState

TRANSITIONS: Final[dict[tuple[ClassicState, ClassicEvent], ClassicState]] = {
    (_EMPTY, ClassicEvent.REBALANCE): _PREPARING,
    (_STABLE, ClassicEvent.REBALANCE): _PREPARING,
    (_COMPLETING, ClassicEvent.REBALANCE): _PREPARING,
    (_PREPARING, ClassicEvent.JOINED): _COMPLETING,
    (_PREPARING, ClassicEvent.DESERTED): _EMPTY,
    (_COMPLETING, ClassicEvent.ASSIGNED): _STABLE,
}
"""All valid transitions."""

SYNC_REFUSALS: Final[dict[ClassicState, type[KafkaError]]] = {
    _EMPTY: UnknownMemberId,
    _PREPARING: RebalanceInProgress,
}
"""SyncGroup errors by state."""

HEARTBEAT_REFUSALS: Final[dict[ClassicState, type[KafkaError]]] = {
    _EMPTY: UnknownMemberId,
    _PREPARING: RebalanceInProgress,
}
"""Heartbeat errors by state. CompletingRebalance has none, because consumers may heartbeat early."""


@dataclass(slots=True, eq=False)
class ClassicMember:
    """A member with its metadata, assignment and waiting requests."""

    member_id: str
    group_instance_id: str | None
    client_id: str
    client_host: str
    rebalance_timeout_ms: int
    session_timeout_ms: int
    protocols: Sequence[AssignmentProtocol]
    assignment: bytes = b""
    is_new: bool = False
    """True until its first JoinGroup completes; it cannot heartbeat without its member id."""
    join_reply: JoinReply | None = None
    sync_reply: SyncReply | None = None
    session: Deadline | None = None
    _decoded: tuple[bytes, frozenset[str] | None] = (b"", None)
    """The subscription that was decoded last, and its topics."""

    @property
    def instance_id(self) -> str | None:
        return self.group_instance_id

    @property
    def is_awaiting_join(self) -> bool:
        return self.join_reply is not None

    @property
    def is_awaiting_response(self) -> bool:
        """Whether it is waiting for a response, and so is not expected to heartbeat."""
        return not self.is_new and (self.join_reply is not None or self.sync_reply is not None)

    def metadata(self, protocol_name: str | None) -> bytes:
        """Return its metadata for a protocol, empty if it does not support it."""
        return next((protocol.metadata for protocol in self.protocols if protocol.name == protocol_name), b"")

    def topics(self, protocol_name: str) -> frozenset[str] | None:
        """Return the topics of a consumer's subscription for a protocol; None when it cannot be read."""
        subscription = self.metadata(protocol_name)
        if subscription != self._decoded[0]:
            self._decoded = subscription, _subscribed_topics(subscription)
        return self._decoded[1]

    def vote(self, candidates: frozenset[str]) -> str:
        """Return its preferred protocol among `candidates`."""
        return next(protocol.name for protocol in self.protocols if protocol.name in candidates)

    def complete_join(self, outcome: JoinOutcome) -> None:
        """Complete the waiting JoinGroup, if any."""
        reply, self.join_reply = self.join_reply, None
        if reply is not None:
            reply(outcome)

    def complete_sync(self, outcome: SyncOutcome) -> None:
        """Complete the waiting SyncGroup, if any."""
        reply, self.sync_reply = self.sync_reply, None
        if reply is not None:
            reply(outcome)

    def dismiss(
        self, join_error: KafkaError, sync_error: KafkaError | None = None, *, include_id: bool = False
    ) -> None:
        """Fail the waiting requests of a removed member and end its session."""
        self.complete_join(JoinOutcome(member_id=self.member_id if include_id else "", error=join_error))
        self.complete_sync(SyncOutcome(error=sync_error or join_error))
        if self.session is not None:
            self.session.cancel()


@dataclass(slots=True, eq=False)
class ClassicGroup:
    """A group that uses JoinGroup and SyncGroup, or a simple group that only commits offsets."""

    group_id: str
    state: ClassicState = ClassicState.EMPTY
    previous_state: ClassicState = ClassicState.EMPTY
    state_timestamp_ms: int = NO_TIMESTAMP_MS
    protocol_type: str = ""
    generation_id: int = 0
    protocol_name: str | None = None
    leader: str | None = None
    members: dict[str, ClassicMember] = field(default_factory=dict)
    static_members: dict[str, str] = field(default_factory=dict)
    """Member ids by group instance id."""
    pending_joins: dict[str, Deadline] = field(default_factory=dict)
    """Issued member ids that have not joined yet, with their deadlines (KIP-394)."""
    pending_syncs: set[str] = field(default_factory=set)
    """Members of the current generation that have not sent SyncGroup yet."""
    subscribed_topics: frozenset[str] | None = None
    """The subscribed topics, or None if unknown."""
    has_new_member: bool = False
    """Whether a member joined during the initial rebalance delay."""
    remaining_delay_ms: int = 0
    """How much further the initial rebalance delay may be extended."""
    join_deadline: Deadline | None = None
    sync_deadline: Deadline | None = None

    # -- the Group interface ----------------------------------------------------------------------------------------

    @property
    def group_type(self) -> GroupType:
        return GroupType.CLASSIC

    @property
    def state_name(self) -> str:
        return self.state.value

    @property
    def is_empty(self) -> bool:
        return self.state is ClassicState.EMPTY

    @property
    def may_expire(self) -> bool:
        """A new group is still empty between the two JoinGroup requests of its first member."""
        return self.is_empty and not self.pending_joins

    @property
    def uses_consumer_protocol(self) -> bool:
        return self.protocol_type == CONSUMER_PROTOCOL_TYPE

    def is_subscribed_to(self, topic: str) -> bool:
        if self.subscribed_topics is None:
            return self.uses_consumer_protocol
        return topic in self.subscribed_topics

    def check_offset_commit(self, claim: MemberClaim, *, is_transactional: bool) -> None:
        """Raise if the commit is not allowed. An empty group accepts commits from non-members."""
        if claim.epoch < 0 and self.is_empty:
            return
        if claim.epoch >= 0 or claim.member_id or claim.group_instance_id is not None:
            self.check_member(claim.member_id, claim.group_instance_id)
            self.check_generation(claim.epoch)
        elif not is_transactional and not self.is_empty:
            raise UnknownMemberId(f"group {self.group_id} has members; only they may commit offsets")
        if not is_transactional and self.state is ClassicState.COMPLETING_REBALANCE:
            raise RebalanceInProgress

    def check_committed_partitions(self, claim: MemberClaim, offsets: Iterable[OffsetToCommit]) -> None:
        """Allow any partition: assignments are opaque to the broker."""

    def check_offset_fetch(self, claim: MemberClaim) -> None:
        """Allow any client."""

    def check_offset_delete(self) -> None:
        if not self.is_empty and not self.uses_consumer_protocol:
            raise NonEmptyGroup(f"group {self.group_id} has members with unknown subscriptions")

    def check_delete(self) -> None:
        if not self.is_empty:
            raise NonEmptyGroup(f"group {self.group_id} has members")

    def retention_start_ms(self, commit_timestamp_ms: int) -> int | None:
        """Return when the group became empty, or the commit time for simple groups and unsubscribed topics."""
        if not self.protocol_type:
            return commit_timestamp_ms
        if self.is_empty:
            return commit_timestamp_ms if self.state_timestamp_ms == NO_TIMESTAMP_MS else self.state_timestamp_ms
        is_known = self.uses_consumer_protocol and self.subscribed_topics is not None
        return commit_timestamp_ms if is_known and self.state is ClassicState.STABLE else None

    def touch(self, member_id: str) -> None:
        if self.state in (ClassicState.STABLE, ClassicState.PREPARING_REBALANCE):
            self.extend_session(member_id)

    def tombstones(self) -> list[CoordinatorRecord]:
        return [CoordinatorRecord(GroupMetadataKey(group=self.group_id), None, -1)]

    def close(self) -> None:
        for deadline in (self.join_deadline, self.sync_deadline, *self.pending_joins.values()):
            if deadline is not None:
                deadline.cancel()
        for member in list(self.members.values()):
            member.dismiss(NotCoordinator(), include_id=True)

    # -- checks ---------------------------------------------------------------------------------------------------

    def check_member(self, member_id: str, group_instance_id: str | None) -> None:
        """Raise `UnknownMemberId`, or `FencedInstanceId` for a replaced static member."""
        if group_instance_id is not None:
            known = self.static_members.get(group_instance_id)
            if known is None:
                raise UnknownMemberId
            if known != member_id:
                raise FencedInstanceId
        if member_id not in self.members:
            raise UnknownMemberId

    def check_generation(self, generation_id: int) -> None:
        if generation_id != self.generation_id:
            raise IllegalGeneration

    def supports(self, protocol_type: str, protocols: Sequence[AssignmentProtocol]) -> bool:
        """Return whether a member with these protocols may join."""
        if self.state is ClassicState.EMPTY:
            return bool(protocol_type and protocols)
        if protocol_type != self.protocol_type:
            return False
        if not self.members:  # all members left while an issued member id is still pending
            return bool(protocols)
        names = {protocol.name for protocol in protocols}
        if names.issuperset(protocol.name for protocol in next(iter(self.members.values())).protocols):
            return True  # the common protocols are among any member's, so a large group need not be searched
        return not names.isdisjoint(self.common_protocols())

    # -- state ----------------------------------------------------------------------------------------------------

    def step(self, event: ClassicEvent, now_ms: int) -> None:
        """Apply a state transition."""
        following = TRANSITIONS[self.state, event]
        self.previous_state, self.state = self.state, following
        self.state_timestamp_ms = now_ms

    def can_rebalance(self) -> bool:
        return (self.state, ClassicEvent.REBALANCE) in TRANSITIONS

    def is_in(self, *states: ClassicState) -> bool:
        return self.state in states

    # -- members --------------------------------------------------------------------------------------------------

    def add(self, member: ClassicMember, protocol_type: str) -> None:
        """Add a member. The first one sets the protocol type and becomes the leader."""
        if not self.members:
            self.protocol_type = protocol_type
        if self.leader is None:
            self.leader = member.member_id
        self._enter(member)
        self.decode_subscription(member)

    def decode_subscription(self, member: ClassicMember) -> None:
        """Decode it as the member joins. Decoding all of a large group's for its generation would stall clients."""
        if self.uses_consumer_protocol and member.protocols:
            member.topics(self.protocol_name or member.protocols[0].name)

    def remove(self, member_id: str) -> ClassicMember | None:
        """Remove a member or a pending member id, choosing a new leader if needed."""
        member = self.members.pop(member_id, None)
        if member is not None and member.group_instance_id is not None:
            self.static_members.pop(member.group_instance_id, None)
        if self.leader == member_id:
            self.leader = next(iter(self.members), None)
        deadline = self.pending_joins.pop(member_id, None)
        if deadline is not None:
            deadline.cancel()
        self.pending_syncs.discard(member_id)
        return member

    def replace_static_member(self, instance_id: str, new_member_id: str) -> ClassicMember:
        """Give a static member a new member id and fence the old one."""
        old = self.members.pop(self.static_members[instance_id])
        old.dismiss(FencedInstanceId(), include_id=True)
        member = ClassicMember(
            new_member_id,
            instance_id,
            old.client_id,
            old.client_host,
            old.rebalance_timeout_ms,
            old.session_timeout_ms,
            old.protocols,
            old.assignment,
        )
        if self.leader == old.member_id:
            self.leader = new_member_id
        if old.member_id in self.pending_syncs:
            self.pending_syncs.remove(old.member_id)
        self._enter(member)
        return member

    def _enter(self, member: ClassicMember) -> None:
        self.members[member.member_id] = member
        if member.group_instance_id is not None:
            self.static_members[member.group_instance_id] = member.member_id

    def is_leader(self, member_id: str) -> bool:
        return self.leader == member_id

    def extend_session(self, member_id: str) -> None:
        """Restart a member's session timeout."""
        member = self.members.get(member_id)
        if member is not None and member.session is not None:
            member.session.set(member.session_timeout_ms)

    @property
    def rebalance_timeout_ms(self) -> int:
        """The largest rebalance timeout of any member."""
        return max((member.rebalance_timeout_ms for member in self.members.values()), default=0)

    @property
    def awaiting_join_count(self) -> int:
        return sum(member.is_awaiting_join for member in self.members.values())

    def have_all_joined(self) -> bool:
        return not self.pending_joins and all(member.is_awaiting_join for member in self.members.values())

    def elect_leader(self) -> bool:
        """Ensure that the leader is a member that has rejoined; return False if none has."""
        if self.leader is None:
            return False
        leader = self.members.get(self.leader)  # a stored leader may not be a member
        if leader is None or not leader.is_awaiting_join:
            rejoined = next((member for member in self.members.values() if member.is_awaiting_join), None)
            if rejoined is None:
                return False
            self.leader = rejoined.member_id
        return True

    def members_for_leader(self) -> list[JoiningMember]:
        """Return the member list for the leader's JoinGroup response."""
        return [
            JoiningMember(member.member_id, member.group_instance_id, member.metadata(self.protocol_name))
            for member in self.members.values()
        ]

    # -- generations ----------------------------------------------------------------------------------------------

    def common_protocols(self) -> frozenset[str]:
        """Return the protocols that all members support."""
        counts = Counter(name for member in self.members.values() for name in {p.name for p in member.protocols})
        return frozenset(name for name, count in counts.items() if count == len(self.members))

    def choose_protocol(self) -> str:
        """Return the protocol with the most votes; the first one voted for wins a tie."""
        candidates = self.common_protocols()
        votes = Counter(member.vote(candidates) for member in self.members.values())
        return votes.most_common(1)[0][0]

    def begin_generation(self, now_ms: int) -> None:
        """Start the next generation and choose its protocol."""
        self.generation_id += 1
        self.protocol_name = self.choose_protocol() if self.members else None
        self.subscribed_topics = self._find_subscribed_topics()
        self.pending_syncs.clear()
        self.step(ClassicEvent.JOINED if self.members else ClassicEvent.DESERTED, now_ms)

    def _find_subscribed_topics(self) -> frozenset[str] | None:
        if not self.uses_consumer_protocol:
            return None
        if not self.members:
            return frozenset()
        if self.protocol_name is None:
            return None
        subscriptions = [member.topics(self.protocol_name) for member in self.members.values()]
        return None if None in subscriptions else frozenset().union(*filter(None, subscriptions))

    # -- the log --------------------------------------------------------------------------------------------------

    def record(self, assignments: dict[str, bytes]) -> CoordinatorRecord:
        """Return the record of this generation with these assignments by member id."""
        value = GroupMetadataValue(
            protocol_type=self.protocol_type,
            generation=self.generation_id,
            protocol=self.protocol_name,
            leader=self.leader,
            current_state_timestamp=self.state_timestamp_ms,
            members=[
                MemberMetadata(
                    member_id=member.member_id,
                    group_instance_id=member.group_instance_id,
                    client_id=member.client_id,
                    client_host=member.client_host,
                    rebalance_timeout=member.rebalance_timeout_ms,
                    session_timeout=member.session_timeout_ms,
                    subscription=member.metadata(self.protocol_name),
                    assignment=assignments.get(member.member_id, b""),
                )
                for member in self.members.values()
            ],
        )
        return CoordinatorRecord(GroupMetadataKey(group=self.group_id), value, VALUE_VERSION)

    def assignments(self) -> dict[str, bytes]:
        return {member.member_id: member.assignment for member in self.members.values()}

    def replay(self, value: GroupMetadataValue) -> None:
        """Apply a stored generation. Existing members keep their waiting requests."""
        self.protocol_type = value.protocol_type
        self.generation_id = value.generation
        self.protocol_name = value.protocol
        self.leader = value.leader
        self.state_timestamp_ms = value.current_state_timestamp
        known = self.members
        self.members, self.static_members = {}, {}
        for stored in value.members:
            member = known.pop(stored.member_id, None) or _stored_member(stored, value.protocol)
            member.assignment = stored.assignment
            self._enter(member)
        for member in known.values():
            member.dismiss(UnknownMemberId())
        self.previous_state = self.state
        self.state = ClassicState.STABLE if self.members else ClassicState.EMPTY
        self.subscribed_topics = self._find_subscribed_topics()


def _stored_member(stored: MemberMetadata, protocol_name: str | None) -> ClassicMember:
    """Build a member from the log, which stores only the chosen protocol."""
    rebalance_timeout_ms = stored.rebalance_timeout if stored.rebalance_timeout >= 0 else stored.session_timeout
    return ClassicMember(
        stored.member_id,
        stored.group_instance_id,
        stored.client_id,
        stored.client_host,
        rebalance_timeout_ms,
        stored.session_timeout,
        [AssignmentProtocol(protocol_name or "", stored.subscription)],
    )


def _subscribed_topics(subscription: bytes) -> frozenset[str] | None:
    """Return the topics of a subscription, or None if it is unreadable.

    Like Kafka, this reads only version 0, with which every version begins. Some clients, such as @platformatic/kafka,
    name a later version without sending its fields.
    """
    try:
        return frozenset(decode(ConsumerProtocolSubscription, 0, subscription, INT16_BYTES).topics)
    except DecodeError:
        return None
