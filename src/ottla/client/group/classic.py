"""A member of a classic group, which uses JoinGroup, SyncGroup, Heartbeat and LeaveGroup.

A classic group works in *generations*. When a member comes or goes, the coordinator starts a *rebalance*: every member
must join again, and one of them, the *leader*, computes the assignment of the next generation. Two things can go wrong:

* If a member gives up a partition before it has committed its work, the next owner repeats that work. So a partition
  is given up only during a poll, when the application has finished its records. `gate.py` arranges that.
* That poll may be minutes away, and a member without heartbeats is removed after one session timeout. So heartbeats
  have a task of their own, and go on while the rebalance waits for the application.

The member is in one of four states:

                     SyncGroup succeeds
    start --> JOINING ----------------> SYNCED
               ^   ^                      |
               |   |                      | the group is rebalancing, or
               |   | an eager member has  | this member needs a rebalance
               |   | revoked everything   v
               |   +----------------- PREPARING
               |
               | a poll has dropped the partitions
               |
            REMOVED <-- from any state: the coordinator rejects the member, or the application stops polling

| State | Shown by | `_send_heartbeats` sends |
|---|---|---|
| JOINING | `_synced_identity` is None | No |
| SYNCED | `_synced_identity` is set | Yes |
| PREPARING | `_synced_identity` is still set, and `_must_rejoin` is set or the pattern matches other topics | Yes |
| REMOVED | `removal`, in the base class, is set | No |

While the coordinator holds a member's JoinGroup or SyncGroup, it keeps that member's session alive. Between those two
requests the session timeout runs, so the work between them must be short.

`GroupMembership.run` starts the three tasks of this class, and cancels them when the member is removed:

* `_follow_assignments` walks through the first three states.
* `_send_heartbeats` keeps the session alive, and sets `_must_rejoin` when it learns that a rebalance is due.
* `_support_lease` sends heartbeats in the state JOINING, but only while a worker runs. A worker depends on the member's
  *lease*, which is the time for which the member can be sure that it still owns its partitions (`lease.py`).

This is one rebalance, in which member A owns partitions 0 and 1, and member B arrives:

1. B sends JoinGroup. The coordinator holds that request, and answers A's next heartbeat with `RebalanceInProgress`.
2. A's heartbeat task sets `_must_rejoin`, which wakes `_follow_assignments`.
3. A submits the revocation of both partitions to the gate. The application's next poll runs it: the positions are
   committed, and `on_revoked` is called.
4. A sends JoinGroup. The coordinator answers both members, and names the new generation and its leader.
5. Both members send SyncGroup, in which the leader includes the assignment. A gets partition 0, and B partition 1.
6. Each member fetches the committed offset of its partition, and submits the assignment to the gate. The next poll
   calls `on_assigned`, and reading goes on from that offset.

That is an *eager* rebalance. A *cooperative* member (KIP-429) skips step 3, and reads on during the rebalance. The
leader then gives partition 1 to nobody, because A still owns it. A revokes that partition in step 6 and joins again,
and the second rebalance gives the partition to B.
"""

import asyncio
import re
from collections.abc import Coroutine, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple

from ottla.client.errors import raise_error
from ottla.client.group.assignors import ASSIGNORS, is_cooperative
from ottla.client.group.classic_format import (
    PROTOCOL_TYPE,
    decode_assignment,
    decode_subscription,
    encode_assignment,
    encode_subscription,
)
from ottla.client.group.coordinator import GROUP_CHANNEL, CoordinatorLink
from ottla.client.group.gate import PollGate
from ottla.client.group.join_refusals import explain_refusal
from ottla.client.group.membership import Assigner, GroupMembership, GroupSettings, race
from ottla.client.group.offsets import MemberIdentity, topic_id_of
from ottla.client.network.connection import Connection
from ottla.common.config.values import INT32_MAX
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.describe_groups import DescribeGroupsRequest, DescribeGroupsResponse
from ottla.common.protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from ottla.common.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse
from ottla.common.protocol.messages.leave_group import LeaveGroupRequest
from ottla.common.protocol.messages.leave_group import MemberIdentity as LeavingMember
from ottla.common.protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse
from ottla.errors import (
    IllegalGeneration,
    KafkaError,
    MemberIdRequired,
    RebalanceInProgress,
    UnknownMemberId,
    error_for_code,
)
from ottla.model import ZERO_TOPIC_ID, TopicId, TopicPartition

NO_GENERATION: Final = -1
JOIN_GRACE_MS: Final = 5_000
"""Added to the rebalance timeout, for which the coordinator may hold a JoinGroup."""
HELD_JOIN_SECONDS: Final = 1.0
"""A JoinGroup that has not failed after this time is probably being held for a rebalance."""
LONG_JOIN_SECONDS: Final = 10.0
"""A coordinator that holds a JoinGroup this long is working. The time exceeds a group's initial rebalance delay."""
SEVERAL_MEMBERS_FROM: Final = 3
"""The first version of LeaveGroup that takes a list of members."""
MIN_PATTERN_SECONDS: Final = 0.1


class TopicShape(NamedTuple):
    """The facts about a topic that an assignment depends on. A change in either needs a rebalance."""

    topic_id: TopicId
    partitions: int


class ClassicMembership(GroupMembership):
    """One subscription's membership of a classic group."""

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
        self._synced_identity: MemberIdentity | None = None
        """The identity with which the last SyncGroup has succeeded, or None while the member is joining.

        A join may begin during any `await` of the heartbeat task. So that task keeps this object, and after each wait
        checks that it is still the current one.
        """
        self._must_rejoin = asyncio.Event()
        """Set when a rebalance is due. A successful join clears it, since that join has served all earlier reasons."""
        self._shapes_at_assignment: dict[str, TopicShape | None] = {}
        """On the leader, the group's topics as of the assignment; None for one that did not exist."""
        self._may_have_orphans = False
        """On the leader, whether there may be an *orphan*: a partition that has no owner and would not get one."""
        self._joined_topics = self._topics
        """The topics of the last JoinGroup: the subscribed names, and those that matched the pattern at that time."""
        self._is_first_join = True
        self._lease.set_timeouts(settings.session_timeout_ms, self._rebalance_timeout_ms)

    @property
    def _identity(self) -> MemberIdentity:
        return MemberIdentity(self._member_id, self._generation_id, self._settings.group_instance_id)

    @property
    def _heartbeat_seconds(self) -> float:
        return max(1, self._settings.heartbeat_interval_ms) / 1000

    @property
    def _rebalance_timeout_ms(self) -> int:
        """The poll interval plus one heartbeat interval, which it can take to learn of a rebalance."""
        return min(self._settings.max_poll_interval_ms + self._settings.heartbeat_interval_ms, INT32_MAX)

    @property
    def _join_timeout_ms(self) -> int:
        return self._rebalance_timeout_ms + JOIN_GRACE_MS

    # ---- the life of a member

    async def _follow_assignments(self) -> None:
        while True:
            # PREPARING
            if not self._is_cooperative and self._assigner.owned:
                await self._gate.submit(self._revoke_all)

            # JOINING
            assigned = await self._rebalance()

            # SYNCED. `race` waits for the first of its arguments, and cancels the other. So if the next rebalance is
            # due before a poll has taken this assignment, the assignment is withdrawn.
            await race(self._apply_assignment(assigned), self._must_rejoin.wait())
            await self._wait_until_rebalance_is_due()

            # PREPARING. A change that a poll has begun is not withdrawn. Wait for its end, because the member must
            # know which partitions it owns before it joins.
            await self._gate.wait_idle()

    async def _revoke_all(self) -> None:
        await self._assigner.revoke(list(self._assigner.owned))

    async def _wait_until_rebalance_is_due(self) -> None:
        reasons: list[Coroutine[Any, Any, object]] = [self._must_rejoin.wait()]
        if self._pattern is not None:
            reasons.append(self._watch_pattern())
        await race(*reasons)

    def _reset(self, removal: KafkaError) -> None:
        self._generation_id = NO_GENERATION
        self._synced_identity = None
        if isinstance(removal, UnknownMemberId):
            self._member_id = ""

    async def _send_leave(self, *, is_closing: bool) -> None:
        if not self._member_id or self._settings.group_instance_id is not None:
            return  # a static member keeps its partitions until its session expires
        connection = await self._link.connection()  # a JoinGroup may be blocking the group's channel
        version = connection.version_for(ApiKey.LEAVE_GROUP)
        reason = "the consumer is being closed" if is_closing else "max.poll.interval.ms has passed without a poll"
        if version >= SEVERAL_MEMBERS_FROM:
            member = LeavingMember(member_id=self._member_id, reason=reason)
            request = LeaveGroupRequest(group_id=self._link.key, members=[member])
        else:
            request = LeaveGroupRequest(group_id=self._link.key, member_id=self._member_id)
        await connection.send(ApiKey.LEAVE_GROUP, request, version)
        self._member_id = ""

    # ---- joining

    async def _rebalance(self) -> list[TopicPartition]:
        """Join the next generation and return the assignment."""
        self._synced_identity = None
        attempt = 0
        while True:
            try:
                self._joined_topics = await self._matching_topics()
                self._link.cluster.want(self._joined_topics)
                joined = await self._join()
                assigned = await self._sync(joined)
            except RebalanceInProgress:
                continue  # the next rebalance has begun before this one has ended
            except KafkaError as error:
                attempt += 1
                await self._back_off(error, attempt)
                continue
            is_inherited = self._is_first_join and self._may_be_inherited(assigned)
            self._is_first_join = False
            if not is_inherited:
                self._synced_identity = self._identity
                self._forget_outage()
                self._must_rejoin.clear()
                return assigned

    def _may_be_inherited(self, assigned: Sequence[TopicPartition]) -> bool:
        """Return whether a first assignment may belong to an earlier subscription, so that the member must join again.

        The coordinator gives a restarted static member its stored assignment, even if its topics have changed.
        """
        if self._settings.group_instance_id is None:
            return False
        assigned_topics = {partition.topic for partition in assigned}
        # `has_changed_topics` is set if this membership replaces an earlier one, because `subscribe` was called again.
        return self.has_changed_topics or not assigned_topics.issubset(self._joined_topics)

    async def _join(self) -> JoinGroupResponse:
        """Send JoinGroup, and wait until the coordinator has heard from all members and begins a generation."""
        while True:
            connection = await self._link.connection(GROUP_CHANNEL)
            kept = self._assigner.owned if self._is_cooperative else ()
            subscription = encode_subscription(self._joined_topics, kept, self._generation_id)
            request = JoinGroupRequest(
                group_id=self._link.key,
                session_timeout_ms=self._settings.session_timeout_ms,
                rebalance_timeout_ms=self._rebalance_timeout_ms,
                member_id=self._member_id,
                group_instance_id=self._settings.group_instance_id,
                protocol_type=PROTOCOL_TYPE,
                protocols=[
                    JoinGroupRequestProtocol(name=name, metadata=subscription) for name in self._settings.assignors
                ],
            )
            with self._ending_outage_if_held():
                response = await connection.call(ApiKey.JOIN_GROUP, request, JoinGroupResponse, self._join_timeout_ms)
            error = error_for_code(response.error_code)
            if isinstance(error, MemberIdRequired):  # a new member first gets its id, and then joins with it
                self._member_id = response.member_id
                continue
            if error is not None:
                raise await explain_refusal(error, self._settings, connection)

            # The coordinator does not remove a static member that misses a rebalance. Another member may have owned
            # this member's partitions in the missed generation, so this member's positions can be outdated.
            has_missed_generation = response.generation_id > self._generation_id + 1
            if has_missed_generation and self._assigner.owned and self._settings.group_instance_id is not None:
                raise IllegalGeneration(
                    "a rebalance ended without this static member, and may have moved its partitions"
                )
            self._member_id = response.member_id
            self._generation_id = response.generation_id
            if self._assigner.owned:  # a cooperative member commits its partitions in the new generation
                self._assigner.identity = self._identity
            return response

    async def _sync(self, joined: JoinGroupResponse) -> list[TopicPartition]:
        """Send SyncGroup, and wait until the coordinator has this member's assignment from the leader."""
        self._shapes_at_assignment = {}
        self._may_have_orphans = False
        is_leader = joined.leader == self._member_id
        assignments = await self._assign_as_leader(joined) if is_leader else []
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
        response = await connection.call(ApiKey.SYNC_GROUP, request, SyncGroupResponse, self._join_timeout_ms)
        raise_error(response.error_code)
        self._lease.renew(sent_at)
        return decode_assignment(response.assignment)

    async def _assign_as_leader(self, joined: JoinGroupResponse) -> list[SyncGroupRequestAssignment]:
        """Compute the assignments of all members, and remember the topics on which they are based."""
        members = {row.member_id: decode_subscription(row, row.metadata) for row in joined.members}
        wanted = sorted({topic for member in members.values() for topic in member.topics})
        self._link.cluster.want(wanted)
        await self._link.cluster.refresh()
        shapes = self._shapes_at_assignment = self._current_shapes(wanted)
        if joined.skip_assignment:  # a static leader has restarted, and the group keeps its assignment (KIP-814)
            self._may_have_orphans = True
            return []
        counts = {name: shape.partitions for name, shape in shapes.items() if shape is not None}
        assigned = ASSIGNORS[joined.protocol_name or ""](members, counts)

        # A cooperative assignor leaves out the partitions that their owners must first revoke.
        is_partial = sum(map(len, assigned.values())) < sum(counts.values())
        has_static_member = any(member.instance_id for member in members.values())
        self._may_have_orphans = is_partial and has_static_member
        return [
            SyncGroupRequestAssignment(member_id=member_id, assignment=encode_assignment(partitions))
            for member_id, partitions in assigned.items()
        ]

    @contextmanager
    def _ending_outage_if_held(self) -> Iterator[None]:
        """Keep the time for which the coordinator holds a JoinGroup from counting as an outage.

        An *outage* is a series of failed requests that has lasted for `api_timeout_ms`, counted from `_failing_since`.
        The base class then stores the last error, which a worker or a read with `until_end` raises.

        A long rebalance must not look like an outage, which could happen in two ways:

        * An error was stored before this JoinGroup, and would be raised although the coordinator is back. So the error
          is forgotten after `HELD_JOIN_SECONDS`. That may be done early, because the next failure stores one again.
        * One request fails before the rebalance and one after it, and all the time between them would count. So the
          count restarts if the JoinGroup was held for `LONG_JOIN_SECONDS`. That needs more certainty, or a coordinator
          that fails each JoinGroup slowly would never be reported. A JoinGroup that has timed out proves nothing.
        """
        loop = asyncio.get_running_loop()
        sent_at = loop.time()
        timer = loop.call_later(HELD_JOIN_SECONDS, self._forget_outage)
        try:
            yield
        finally:
            timer.cancel()
            held_seconds = loop.time() - sent_at
            has_timed_out = held_seconds >= self._rebalance_timeout_ms / 1000
            if held_seconds >= LONG_JOIN_SECONDS and not has_timed_out:
                self._failing_since = loop.time()  # matters only if a later request of this join fails

    # ---- applying an assignment

    async def _apply_assignment(self, assigned: Sequence[TopicPartition]) -> None:
        """Have the next poll revoke the partitions that this member has lost, and add the new ones."""
        owned, cluster = self._assigner.owned, self._link.cluster
        if any(partition not in owned for partition in assigned):
            await self._retry(cluster.refresh)  # the leader may know of a newer topic
        topic_ids = {partition: topic_id_of(cluster, partition.topic) for partition in assigned}

        # A partition is revoked if it is no longer assigned, or if its topic id has changed. The id changes when the
        # topic is deleted and created again.
        revoked = sorted(partition for partition, topic_id in owned.items() if topic_ids.get(partition) != topic_id)
        # A partition with a changed id is still in `owned`, so it is not added here. Its start offset would be looked
        # up below, before the revocation's commit, and so could be outdated. It returns with the next rebalance.
        added = {partition: topic_ids[partition] for partition in sorted(topic_ids) if partition not in owned}

        # An open transaction delays this lookup, and the application may have to return from its poll to end that
        # transaction. So the lookup must not run in the gate.
        committed = await self._fetch_committed(list(added))

        async def change() -> None:
            self._assigner.identity = self._identity
            if revoked:
                await self._assigner.revoke(revoked)
                self._must_rejoin.set()  # so that they can be reassigned
            await self._assigner.assign(added, committed)

        await self._gate.submit(change)

    # ---- heartbeats

    async def _send_heartbeats(self) -> None:
        failures = 0
        while True:
            if not failures:  # after a failure, `_back_off` has waited
                await asyncio.sleep(self._heartbeat_seconds)
            identity = self._synced_identity
            try:
                if identity is not None:
                    self._watch_topics()
                    await self._heartbeat(identity)
                    self._forget_outage()
                    if self._may_have_orphans:
                        await self._find_orphans(identity)
                failures = 0
            except KafkaError as error:
                if self._synced_identity is not identity:
                    # The member has begun to join since it sent the request. The error is about the old generation,
                    # and acting on it could drop the partitions of the new one.
                    failures = 0
                elif isinstance(error, RebalanceInProgress):
                    failures = 0
                    self._must_rejoin.set()
                else:
                    failures += 1
                    await self._back_off(error, failures)

    async def _heartbeat(self, identity: MemberIdentity) -> None:
        connection = await self._link.connection(GROUP_CHANNEL)
        # A join may have begun during that wait. The coordinator handles one request of a connection at a time, so a
        # heartbeat behind the JoinGroup would time out. That would close the connection, and fail the JoinGroup.
        if self._synced_identity is identity:
            await self._renew_lease(connection, identity)

    async def _renew_lease(self, connection: Connection, identity: MemberIdentity) -> None:
        """Send one heartbeat, and raise its error."""
        request = HeartbeatRequest(
            group_id=self._link.key,
            generation_id=identity.epoch,
            member_id=identity.member_id,
            group_instance_id=identity.instance_id,
        )
        # If the coordinator freezes, another broker takes over, and removes each member that it does not hear from
        # within one session timeout. So wait no longer than that, or the member would look for that broker too late.
        timeout_ms = min(connection.request_timeout_ms, self._settings.session_timeout_ms)
        sent_at = self._lease.now()
        response = await connection.call(ApiKey.HEARTBEAT, request, HeartbeatResponse, timeout_ms)
        error = error_for_code(response.error_code)
        if error is None or isinstance(error, RebalanceInProgress):
            self._lease.renew(sent_at, is_rebalancing=error is not None)
        if error is not None:
            raise error

    async def _support_lease(self) -> None:
        """Send heartbeats on another connection while the member is joining, if a worker depends on its lease.

        A worker starts no record once its lease has ended (`lease.py`). A JoinGroup that the coordinator holds looks
        the same as a lost one, so it cannot renew the lease. With these heartbeats, a cooperative member's worker goes
        on through a rebalance that lasts longer than the session.
        """
        while True:
            await asyncio.sleep(self._heartbeat_seconds)
            is_rejoining = self._synced_identity is None and self._generation_id != NO_GENERATION
            if is_rejoining and self._lease.is_watched.is_set():
                with suppress(KafkaError):  # the JoinGroup gets the same error
                    await self._renew_lease(await self._link.connection(), self._identity)

    # ---- rebalances that this member starts
    # The coordinator of a classic group does not watch the topics, so the members must notice their changes.

    def _watch_topics(self) -> None:
        """Rebalance if an owned topic was replaced or, on the leader, if any of the group's topics has changed."""
        shapes = self._current_shapes(self._shapes_at_assignment)
        if shapes != self._shapes_at_assignment or self._owns_replaced_topic():
            self._must_rejoin.set()
        elif None in shapes.values():  # look for the missing topics with every heartbeat
            self._link.cluster.refresh_soon()

    def _owns_replaced_topic(self) -> bool:
        """Return whether the topic of an owned partition was deleted and created again."""
        for partition, owned_id in self._assigner.owned.items():
            current_id = topic_id_of(self._link.cluster, partition.topic)
            if current_id not in (owned_id, ZERO_TOPIC_ID):
                return True
        return False

    def _current_shapes(self, names: Iterable[str]) -> dict[str, TopicShape | None]:
        shapes: dict[str, TopicShape | None] = {}
        for name in names:
            topic = self._link.cluster.topics.get(name)
            shapes[name] = None if topic is None else TopicShape(topic.topic_id, len(topic.partitions))
        return shapes

    async def _watch_pattern(self) -> None:
        """Return once the pattern matches other topics than at the last join."""
        while True:
            await asyncio.sleep(max(self._link.cluster.settings.metadata_max_age_ms / 1000, MIN_PATTERN_SECONDS))
            with suppress(KafkaError):  # heartbeats report an outage
                if await self._matching_topics() != self._joined_topics:
                    return

    async def _matching_topics(self) -> list[str]:
        """Return the subscribed names and those that match the pattern, which excludes internal topics."""
        if self._pattern is None:
            return self._topics
        rows = (await self._link.cluster.ask_metadata(None)).topics
        names = (row.name for row in rows if row.name is not None and not row.is_internal)
        return sorted({*self._topics, *filter(re.compile(self._pattern).fullmatch, names)})

    async def _find_orphans(self, identity: MemberIdentity) -> None:
        """Rebalance if a partition is neither assigned nor about to be revoked.

        A static member restarts without a rebalance. Its previous run may have been about to start one, because it had
        revoked a partition or, as the leader, had seen a topic grow. That partition would stay without an owner.
        """
        request = DescribeGroupsRequest(groups=[self._link.key])
        connection = await self._link.connection(GROUP_CHANNEL)
        if self._synced_identity is not identity:  # as in `_heartbeat`
            return
        (group,) = (await connection.call(ApiKey.DESCRIBE_GROUPS, request, DescribeGroupsResponse)).groups
        if self._synced_identity is not identity or group.group_state != "Stable":
            return  # a rebalance is already under way
        unassigned = set(self._all_partitions())
        for member in group.members:
            unassigned.difference_update(decode_assignment(member.member_assignment))
        self._may_have_orphans = bool(unassigned)

        # A member that joined while it owned an unassigned partition will revoke it, and then start a rebalance itself.
        being_revoked: set[TopicPartition] = set()
        for member in group.members:
            being_revoked.update(decode_subscription(member, member.member_metadata).owned)
        if unassigned - being_revoked:
            self._must_rejoin.set()

    def possible_orphans(self) -> Sequence[TopicPartition]:
        return self._all_partitions() if self._may_have_orphans else ()

    def _all_partitions(self) -> list[TopicPartition]:
        """Return the partitions of all the group's topics, as of the assignment. Only the leader knows them."""
        return [
            TopicPartition(name, number)
            for name, shape in self._shapes_at_assignment.items()
            if shape is not None
            for number in range(shape.partitions)
        ]
