"""The classic group protocol: JoinGroup, SyncGroup, Heartbeat and LeaveGroup, with assignment by the group leader.

Eager members revoke all partitions before rejoining. Cooperative members (KIP-429) revoke only those that move, and
then rejoin so that these can be reassigned.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

from ottla.client.errors import raise_error
from ottla.client.group.assignors import ASSIGNORS, SubscribedMember, is_cooperative
from ottla.client.group.coordinator import GROUP_CHANNEL, CoordinatorLink
from ottla.client.group.gate import PollGate
from ottla.client.group.membership import Assigner, GroupMembership, GroupSettings, race
from ottla.client.group.offsets import MemberIdentity, topic_id_of
from ottla.client.network.connection import Connection
from ottla.client.network.metadata import by_topic
from ottla.config.values import INT32_MAX
from ottla.errors import (
    GroupMaxSizeReached,
    IllegalGeneration,
    InconsistentGroupProtocol,
    InvalidSessionTimeout,
    KafkaError,
    MemberIdRequired,
    RebalanceInProgress,
    UnknownMemberId,
    error_for_code,
)
from ottla.model import ZERO_TOPIC_ID, TopicId, TopicPartition
from ottla.protocol.apis import ApiKey
from ottla.protocol.internal.consumer_protocol import (
    ConsumerProtocolAssignment,
    ConsumerProtocolAssignmentTopicPartition,
    ConsumerProtocolSubscription,
    ConsumerProtocolSubscriptionTopicPartition,
)
from ottla.protocol.internal.framing import decode_versioned, encode_versioned
from ottla.protocol.messages.describe_groups import (
    DescribedGroup,
    DescribedGroupMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
)
from ottla.protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from ottla.protocol.messages.join_group import (
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    JoinGroupResponse,
    JoinGroupResponseMember,
)
from ottla.protocol.messages.leave_group import LeaveGroupRequest
from ottla.protocol.messages.leave_group import MemberIdentity as LeavingMember
from ottla.protocol.messages.sync_group import (
    SyncGroupRequest,
    SyncGroupRequestAssignment,
    SyncGroupResponse,
)
from ottla.protocol.primitives import DecodeError

PROTOCOL_TYPE: Final = "consumer"
SUBSCRIPTION_VERSION: Final = 3
ASSIGNMENT_VERSION: Final = 3
NO_GENERATION: Final = -1
JOIN_GRACE_MS: Final = 5_000
"""Added to the rebalance timeout, for which the coordinator may hold a JoinGroup."""
HELD_JOIN_SECONDS: Final = 1.0
"""A JoinGroup that has not failed by then may be waiting in a rebalance, so earlier errors are no longer raised."""
LONG_JOIN_SECONDS: Final = 10.0
"""A coordinator that holds a JoinGroup this long is working. It is more than a group's initial rebalance delay."""
SEVERAL_MEMBERS_FROM: Final = 3
MIN_PATTERN_SECONDS: Final = 0.1


class TopicShape(NamedTuple):
    """The facts about a topic that an assignment depends on. A change in either needs a rebalance."""

    topic_id: TopicId
    partitions: int


class ClassicMembership(GroupMembership):
    """A member of a classic group."""

    def __init__(
        self,
        link: CoordinatorLink,
        settings: GroupSettings,
        topics: Sequence[str],
        pattern: str | None,
        assigner: Assigner,
        gate: PollGate,
    ) -> None:
        super().__init__(link, settings, topics, pattern, assigner, gate)
        self._is_cooperative = is_cooperative(settings.assignors)
        self._member_id = ""
        self._generation_id = NO_GENERATION
        self._synced: MemberIdentity | None = None
        """The identity for heartbeats. None while joining, when the coordinator itself keeps the session alive."""
        self._must_rejoin = asyncio.Event()
        self._assigned_topics: dict[str, TopicShape | None] = {}
        """On the leader, the group's topics as of the assignment; None for one that did not exist."""
        self._may_have_orphans = False
        """On the leader, whether a partition may be left without an owner."""
        self._subscribed = self._topics
        """With the topics that matched the pattern at the last join."""
        self._is_first_join = True
        self._lease.set_timeouts(settings.session_timeout_ms, self._rebalance_timeout_ms)

    @property
    def _identity(self) -> MemberIdentity:
        return MemberIdentity(self._member_id, self._generation_id, self._settings.group_instance_id)

    def _reset(self, removal: KafkaError) -> None:
        self._generation_id, self._synced = NO_GENERATION, None
        if isinstance(removal, UnknownMemberId):
            self._member_id = ""

    async def _send_leave(self, *, is_closing: bool) -> None:
        if not self._member_id or self._settings.group_instance_id is not None:
            return  # a static member keeps its partitions until its session expires
        connection = await self._link.connection()  # a JoinGroup may be blocking the group's channel
        version = connection.version_for(ApiKey.LEAVE_GROUP)
        reason = "the consumer is being closed" if is_closing else "max.poll.interval.ms has passed without a poll"
        request = (
            LeaveGroupRequest(
                group_id=self._link.key, members=[LeavingMember(member_id=self._member_id, reason=reason)]
            )
            if version >= SEVERAL_MEMBERS_FROM
            else LeaveGroupRequest(group_id=self._link.key, member_id=self._member_id)
        )
        await connection.send(ApiKey.LEAVE_GROUP, request, version)
        self._member_id = ""

    # ---- heartbeats

    async def _send_heartbeats(self) -> None:
        attempt = 0
        while True:
            if not attempt:
                await asyncio.sleep(max(1, self._settings.heartbeat_interval_ms) / 1000)
            identity = self._synced
            try:
                if identity is not None:
                    await self._heartbeat(identity)
                    self._forget_outage()
                    if self._may_have_orphans:
                        await self._find_orphans(identity)
                attempt = 0
            except KafkaError as error:
                if self._synced is not identity:
                    attempt = 0  # the response is about an earlier generation
                elif isinstance(error, RebalanceInProgress):
                    attempt = 0
                    self._must_rejoin.set()
                else:
                    attempt += 1
                    await self._back_off(error, attempt)

    async def _heartbeat(self, identity: MemberIdentity) -> None:
        self._watch_topics()
        connection = await self._link.connection(GROUP_CHANNEL)
        if self._synced is identity:  # behind a JoinGroup it would time out and close the connection
            await self._renew_lease(connection, identity)

    async def _renew_lease(self, connection: Connection, identity: MemberIdentity) -> None:
        """Send one heartbeat, and raise its error."""
        request = HeartbeatRequest(
            group_id=self._link.key,
            generation_id=identity.epoch,
            member_id=identity.member_id,
            group_instance_id=identity.instance_id,
        )
        # The successor of a frozen coordinator waits for the member for only one session.
        timeout_ms = min(connection.request_timeout_ms, self._settings.session_timeout_ms)
        sent_at = self._lease.now()
        response = await connection.call(ApiKey.HEARTBEAT, request, HeartbeatResponse, timeout_ms)
        error = error_for_code(response.error_code)
        if error is None or isinstance(error, RebalanceInProgress):
            self._lease.renew(sent_at, is_rebalancing=error is not None)
        if error is not None:
            raise error

    async def _support_lease(self) -> None:
        """Send heartbeats on another connection while joining, since a held JoinGroup looks the same as a lost one.

        A cooperative member thus works on through a rebalance that lasts longer than its session.
        """
        while True:
            await asyncio.sleep(max(1, self._settings.heartbeat_interval_ms) / 1000)
            if self._synced is None and self._generation_id != NO_GENERATION and self._lease.is_watched.is_set():
                with suppress(KafkaError):  # the JoinGroup gets the same error
                    await self._renew_lease(await self._link.connection(), self._identity)

    def _watch_topics(self) -> None:
        """Rebalance when a topic changes. The leader looks for missing topics with every heartbeat."""
        shapes, owned = self._shapes(self._assigned_topics), self._assigner.owned
        is_replaced = any(
            topic_id_of(self._link.cluster, one.topic) not in (owned[one], ZERO_TOPIC_ID) for one in owned
        )
        if is_replaced or shapes != self._assigned_topics:
            self._must_rejoin.set()
        elif None in shapes.values():
            self._link.cluster.refresh_soon()

    async def _find_orphans(self, identity: MemberIdentity) -> None:
        """Rebalance if a partition is neither assigned nor about to be revoked.

        A static member restarts without a rebalance. Its previous run may have been about to start one, because it had
        revoked a partition or, as the leader, had seen a topic grow. That partition would stay without an owner.
        """
        request = DescribeGroupsRequest(groups=[self._link.key])
        connection = await self._link.connection(GROUP_CHANNEL)
        if self._synced is not identity:
            return
        (group,) = (await connection.call(ApiKey.DESCRIBE_GROUPS, request, DescribeGroupsResponse)).groups
        if self._synced is not identity or group.group_state != "Stable":
            return
        unassigned = set(self._all_partitions())
        unassigned.difference_update(*(_decode_assignment(row.member_assignment) for row in group.members))
        self._may_have_orphans = bool(unassigned)
        if unassigned.difference(*(_read_member(row, row.member_metadata).owned for row in group.members)):
            self._must_rejoin.set()

    def possible_orphans(self) -> Sequence[TopicPartition]:
        return self._all_partitions() if self._may_have_orphans else ()

    def _all_partitions(self) -> list[TopicPartition]:
        shapes = self._assigned_topics.items()
        return [TopicPartition(name, number) for name, shape in shapes if shape for number in range(shape.partitions)]

    def _shapes(self, names: Iterable[str]) -> dict[str, TopicShape | None]:
        topics = {name: self._link.cluster.topics.get(name) for name in names}
        return {name: topic and TopicShape(topic.topic_id, len(topic.partitions)) for name, topic in topics.items()}

    # ---- a rebalance

    async def _follow_assignments(self) -> None:
        while True:
            if not self._is_cooperative and self._assigner.owned:
                await self._gate.submit(lambda: self._assigner.revoke(list(self._assigner.owned)))
            assigned = await self._rebalance()
            await race(self._apply(assigned), self._must_rejoin.wait())
            await race(self._must_rejoin.wait(), *([] if self._pattern is None else [self._watch_pattern()]))
            await self._gate.wait_idle()

    async def _watch_pattern(self) -> None:
        """Return once other topics match."""
        while True:
            await asyncio.sleep(max(self._link.cluster.settings.metadata_max_age_ms / 1000, MIN_PATTERN_SECONDS))
            with suppress(KafkaError):  # heartbeats report an outage
                if await self._matching_topics() != self._subscribed:
                    return

    async def _matching_topics(self) -> list[str]:
        """Return the subscribed names and those that match the pattern, which excludes internal topics."""
        if self._pattern is None:
            return self._topics
        rows = (await self._link.cluster.ask_metadata(None)).topics
        names = (row.name for row in rows if row.name is not None and not row.is_internal)
        return sorted({*self._topics, *filter(re.compile(self._pattern).fullmatch, names)})

    async def _rebalance(self) -> list[TopicPartition]:
        """Join the next generation and return the assignment."""
        self._synced = None
        attempt = 0
        while True:
            try:
                self._subscribed = await self._matching_topics()
                self._link.cluster.want(self._subscribed)
                assigned = await self._sync(await self._join())
            except RebalanceInProgress:
                continue
            except KafkaError as error:
                attempt += 1
                await self._back_off(error, attempt)
            else:
                if self._is_inherited(assigned):
                    continue
                self._synced = self._identity
                self._forget_outage()
                self._must_rejoin.clear()
                return assigned

    def _is_inherited(self, assigned: Sequence[TopicPartition]) -> bool:
        """Return whether this assignment may belong to an earlier subscription, so that the member must join again.

        The coordinator gives a restarted static member its stored assignment, even if its topics have changed.
        """
        is_first, self._is_first_join = self._is_first_join, False
        is_foreign = not {partition.topic for partition in assigned}.issubset(self._subscribed)
        return is_first and self._settings.group_instance_id is not None and (is_foreign or self.has_changed_topics)

    async def _sync(self, joined: JoinGroupResponse) -> list[TopicPartition]:
        self._assigned_topics, self._may_have_orphans = {}, False
        assignments = await self._assign(joined) if joined.leader == self._member_id else []
        connection = await self._link.connection(GROUP_CHANNEL)
        request = SyncGroupRequest(
            group_id=self._link.key,
            generation_id=self._generation_id,
            member_id=self._member_id,
            group_instance_id=self._settings.group_instance_id,
            protocol_type=PROTOCOL_TYPE,
            protocol_name=joined.protocol_name,
            assignments=assignments,
        )
        sent_at = self._lease.now()
        with self._watching_brokers():
            response = await connection.call(ApiKey.SYNC_GROUP, request, SyncGroupResponse, self._join_timeout_ms)
        raise_error(response.error_code)
        self._lease.renew(sent_at)
        return _decode_assignment(response.assignment)

    @property
    def _rebalance_timeout_ms(self) -> int:
        """Return the poll interval plus one heartbeat interval, which it can take to learn of a rebalance."""
        return min(self._settings.max_poll_interval_ms + self._settings.heartbeat_interval_ms, INT32_MAX)

    @property
    def _join_timeout_ms(self) -> int:
        return self._rebalance_timeout_ms + JOIN_GRACE_MS

    async def _join(self) -> JoinGroupResponse:
        while True:
            connection = await self._link.connection(GROUP_CHANNEL)
            request = JoinGroupRequest(
                group_id=self._link.key,
                session_timeout_ms=self._settings.session_timeout_ms,
                rebalance_timeout_ms=self._rebalance_timeout_ms,
                member_id=self._member_id,
                group_instance_id=self._settings.group_instance_id,
                protocol_type=PROTOCOL_TYPE,
                protocols=[
                    JoinGroupRequestProtocol(name=name, metadata=self._subscription())
                    for name in self._settings.assignors
                ],
            )
            with self._ending_outage_if_held(), self._watching_brokers():
                response = await connection.call(ApiKey.JOIN_GROUP, request, JoinGroupResponse, self._join_timeout_ms)
            error = error_for_code(response.error_code)
            if isinstance(error, MemberIdRequired):
                self._member_id = response.member_id
                continue
            if error is not None:
                raise await self._explained(error, connection)
            has_missed_one = response.generation_id > self._generation_id + 1
            if has_missed_one and self._assigner.owned and self._settings.group_instance_id is not None:
                raise IllegalGeneration(
                    "a rebalance ended without this static member, and may have moved its partitions"
                )
            self._member_id, self._generation_id = response.member_id, response.generation_id
            if self._assigner.owned:  # a cooperative member commits its partitions in the new generation
                self._assigner.identity = self._identity
            return response

    async def _explained(self, error: KafkaError, connection: Connection) -> KafkaError:
        """Add the settings at fault to the refusal of a JoinGroup, whose response has no room for a message."""
        refusal = f"cannot join group {self._link.key!r}"
        if isinstance(error, InvalidSessionTimeout):
            return InvalidSessionTimeout(
                f"{refusal}: session_timeout_ms is {self._settings.session_timeout_ms}; choose a value between the "
                "broker's group.min.session.timeout.ms and group.max.session.timeout.ms"
            )
        if isinstance(error, GroupMaxSizeReached):
            return GroupMaxSizeReached(
                f"{refusal}: it is full; see the broker's group.max.size or group.consumer.max.size"
            )
        if isinstance(error, InconsistentGroupProtocol):
            return InconsistentGroupProtocol(f"{refusal}: {await self._describe_mismatch(connection)}")
        return error

    async def _describe_mismatch(self, connection: Connection) -> str:
        """Say what the group's members use, if the coordinator tells, and what this member offers."""
        group = DescribedGroup()
        with suppress(KafkaError):
            request = DescribeGroupsRequest(groups=[self._link.key])
            response = await connection.call(ApiKey.DESCRIBE_GROUPS, request, DescribeGroupsResponse)
            group = next(iter(response.groups), group)
        if group.protocol_type not in ("", PROTOCOL_TYPE):
            return f"its members are no consumers, but of the type {group.protocol_type!r}; choose another group id"
        offered = f"this member offers the assignors {', '.join(self._settings.assignors)}"
        remedy = "GroupSettings.assignors (partition.assignment.strategy)"
        if group.protocol_data in ASSIGNORS:
            return f"{offered}, and the group uses {group.protocol_data}; add that to {remedy}"
        if group.protocol_data:
            return (
                f"{offered}, and the group uses {group.protocol_data!r}, which this client lacks; "
                f"first give the other members one of the {remedy}"
            )
        return (
            f"{offered}, and the group's members share none of them, or it is no consumer group; "
            f"add theirs to {remedy}, such as roundrobin for aiokafka"
        )

    @contextmanager
    def _ending_outage_if_held(self) -> Iterator[None]:
        """End the current outage if the coordinator holds a JoinGroup, which shows that it is working.

        Otherwise the errors before and after a long rebalance would count as one long outage. A JoinGroup that times
        out shows nothing.
        """
        loop = asyncio.get_running_loop()
        sent_at = loop.time()
        timer = loop.call_later(HELD_JOIN_SECONDS, self._forget_outage)
        try:
            yield
        finally:
            timer.cancel()
            if LONG_JOIN_SECONDS <= loop.time() - sent_at < self._rebalance_timeout_ms / 1000:
                self._failing_since = loop.time()

    @contextmanager
    def _watching_brokers(self) -> Iterator[None]:
        """Refresh the metadata while the coordinator holds a request, which it may do for minutes.

        A frozen coordinator looks like a long rebalance. A refresh disconnects once the cluster has fenced it.
        """
        loop, cluster = asyncio.get_running_loop(), self._link.cluster
        seconds = cluster.settings.connection.request_timeout_ms / 1000
        timer: asyncio.TimerHandle

        def refresh() -> None:
            nonlocal timer
            timer = loop.call_later(seconds, refresh)
            if len(cluster.brokers) > 1:
                cluster.refresh_soon()

        timer = loop.call_later(seconds, refresh)
        try:
            yield
        finally:
            timer.cancel()

    def _subscription(self) -> bytes:
        owned = self._assigner.owned if self._is_cooperative else ()
        subscription = ConsumerProtocolSubscription(
            topics=list(self._subscribed),
            owned_partitions=[
                ConsumerProtocolSubscriptionTopicPartition(topic=topic, partitions=numbers)
                for topic, numbers in by_topic(sorted(owned)).items()
            ],
            generation_id=self._generation_id,
        )
        return encode_versioned(subscription, SUBSCRIPTION_VERSION)

    async def _assign(self, joined: JoinGroupResponse) -> list[SyncGroupRequestAssignment]:
        """Assign for all members, as the leader. A restarted static leader only resumes watching the topics."""
        members = {row.member_id: _read_member(row, row.metadata) for row in joined.members}
        wanted = sorted({topic for member in members.values() for topic in member.topics})
        self._link.cluster.want(wanted)
        await self._link.cluster.refresh()
        self._assigned_topics = self._shapes(wanted)
        if joined.skip_assignment:
            self._may_have_orphans = True
            return []
        counts = {name: shape.partitions for name, shape in self._assigned_topics.items() if shape is not None}
        assigned = ASSIGNORS[joined.protocol_name or ""](members, counts)
        is_partial = sum(map(len, assigned.values())) < sum(counts.values())
        self._may_have_orphans = is_partial and any(member.instance_id for member in members.values())
        return [
            SyncGroupRequestAssignment(member_id=member_id, assignment=_encode_assignment(partitions))
            for member_id, partitions in assigned.items()
        ]

    async def _apply(self, assigned: Sequence[TopicPartition]) -> None:
        owned, cluster = self._assigner.owned, self._link.cluster
        if not owned.keys() >= set(assigned):
            await self._retry(cluster.refresh)  # the leader may know of a newer topic
        target = {partition: topic_id_of(cluster, partition.topic) for partition in assigned}
        revoked = sorted(partition for partition, _ in owned.items() - target.items())
        # A partition whose topic was replaced returns with the next rebalance, which looks up its id and offset again.
        added = {partition: target[partition] for partition in sorted(target.keys() - owned.keys())}
        committed = await self._fetch_committed(list(added))

        async def change() -> None:
            self._assigner.identity = self._identity
            if revoked:
                await self._assigner.revoke(revoked)
                self._must_rejoin.set()  # so that they can be reassigned
            await self._assigner.assign(added, committed)

        await self._gate.submit(change)


def _read_member(row: JoinGroupResponseMember | DescribedGroupMember, metadata: bytes) -> SubscribedMember:
    """Decode a member's subscription. Raises `InconsistentGroupProtocol` if it is malformed."""
    try:
        subscription = decode_versioned(ConsumerProtocolSubscription, metadata)
    except DecodeError as error:
        raise InconsistentGroupProtocol(
            f"the subscription of member {row.member_id} cannot be read: {error}"
        ) from error
    owned = [TopicPartition(one.topic, number) for one in subscription.owned_partitions for number in one.partitions]
    return SubscribedMember(subscription.topics, row.group_instance_id, owned, subscription.generation_id)


def _encode_assignment(partitions: Iterable[TopicPartition]) -> bytes:
    topics = [
        ConsumerProtocolAssignmentTopicPartition(topic=topic, partitions=numbers)
        for topic, numbers in by_topic(sorted(partitions)).items()
    ]
    return encode_versioned(ConsumerProtocolAssignment(assigned_partitions=topics), ASSIGNMENT_VERSION)


def _decode_assignment(data: bytes) -> list[TopicPartition]:
    if not data:
        return []
    try:
        assigned = decode_versioned(ConsumerProtocolAssignment, data).assigned_partitions
    except DecodeError as error:
        raise InconsistentGroupProtocol(f"the group leader's assignment cannot be read: {error}") from error
    return [TopicPartition(topic.topic, number) for topic in assigned for number in topic.partitions]
