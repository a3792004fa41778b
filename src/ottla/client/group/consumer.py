"""The consumer group protocol (KIP-848): heartbeats report the owned partitions and return the target assignment.

The coordinator reassigns a partition only after its revocation is reported. Heartbeats continue while a revocation
waits for the application to poll.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final
from uuid import uuid4

from ottla.client.errors import raise_error
from ottla.client.group.coordinator import GROUP_CHANNEL, CoordinatorLink
from ottla.client.group.gate import PollGate
from ottla.client.group.membership import Assigner, GroupMembership, GroupSettings, Partitions, race, wait_for_event
from ottla.client.group.offsets import MemberIdentity
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicPartitions,
)
from ottla.common.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from ottla.errors import GroupIdNotFound, KafkaError, UnknownMemberId, UnreleasedInstanceId
from ottla.model import TopicId, TopicPartition, format_uuid

JOIN_EPOCH: Final = 0
LEAVE_EPOCH: Final = -1
STATIC_LEAVE_EPOCH: Final = -2
FIRST_INTERVAL_MS: Final = 1_000
"""The heartbeat interval until the coordinator sets one."""
MAX_SESSION_SECONDS: Final = 60.0
"""The default of the broker's `group.consumer.max.session.timeout.ms`."""
DEFAULT_SESSION_MS: Final = 45_000
"""Assumed if the group's configuration cannot be read. By default, brokers allow no shorter session."""
SESSION_SETTING: Final = "consumer.session.timeout.ms"
GROUP_RESOURCE: Final = 32

type Target = frozenset[tuple[TopicId, int]]
"""An assignment as the coordinator gives it: the topic id and number of each partition."""


@contextmanager
def ending_with_group(member_epoch: int, report: Callable[[KafkaError], None]) -> Iterator[None]:
    """Surround a heartbeat. If the member's group is gone, report that, and raise as if the member was removed.

    A group can expire or be deleted while its last member is cut off. For a join, the error means another group type.
    """
    try:
        yield
    except GroupIdNotFound as error:
        if member_epoch <= JOIN_EPOCH:
            raise
        outcome = "its offsets are gone, so this member starts as in a new group and may skip or repeat records"
        report(GroupIdNotFound(f"{str(error).rstrip('.')}; {outcome}"))
        raise UnknownMemberId("the group no longer exists") from error


class ConsumerMembership(GroupMembership):
    """A member of a KIP-848 group.

    The broker matches a subscribed pattern against the topics at most every ten seconds. So a run with `until_end` can
    miss a topic that was created just before it.
    """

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
        self._member_id = format_uuid(uuid4().bytes)
        self._epoch = JOIN_EPOCH
        self._interval_ms = FIRST_INTERVAL_MS
        self._session_ms = DEFAULT_SESSION_MS
        self._may_be_member = False
        """Whether a heartbeat has been sent since the last leave, even if its response has not arrived."""
        self._needs_full_request = True
        self._owned: Partitions = {}
        self._reported: Partitions | None = None
        self._target: Target = frozenset()
        self._has_target = False
        """Whether `_target` has arrived since the last join. After a removal, even an equal assignment is new."""
        self._is_announced = False
        """Whether the listener has had its first assignment, which it gets even if that is empty."""
        self._has_new_target = asyncio.Event()
        self._must_acknowledge = asyncio.Event()

    def _reset(self, removal: KafkaError) -> None:
        self._epoch, self._needs_full_request, self._owned, self._is_announced = JOIN_EPOCH, True, {}, False
        self._has_target = False
        self._has_new_target.clear()

    async def _send_leave(self, *, is_closing: bool) -> None:
        if self._may_be_member:
            instance_id = self._settings.group_instance_id
            request = ConsumerGroupHeartbeatRequest(
                group_id=self._link.key,
                member_id=self._member_id,
                member_epoch=STATIC_LEAVE_EPOCH if is_closing and instance_id is not None else LEAVE_EPOCH,
                instance_id=instance_id,
            )
            connection = await self._link.connection(GROUP_CHANNEL)
            await connection.call(ApiKey.CONSUMER_GROUP_HEARTBEAT, request, ConsumerGroupHeartbeatResponse)
            self._may_be_member = False

    # ---- heartbeats

    async def _support_lease(self) -> None:
        """Read the session timeout from the group's configuration, because no heartbeat response has it."""
        resource = DescribeConfigsResource(
            resource_type=GROUP_RESOURCE, resource_name=self._link.key, configuration_keys=[SESSION_SETTING]
        )
        request = DescribeConfigsRequest(resources=[resource])
        while True:
            await self._lease.is_watched.wait()
            pause_ms = max(self._link.cluster.settings.metadata_max_age_ms, DEFAULT_SESSION_MS)
            try:
                response = await self._link.call(ApiKey.DESCRIBE_CONFIGS, request, DescribeConfigsResponse, lambda _: 0)
            except KafkaError:  # heartbeats report an outage
                pause_ms = self._interval_ms
            else:
                for row in (row for result in response.results for row in result.configs):  # none without permission
                    if row.name == SESSION_SETTING and row.value and row.value.isdecimal():
                        self._session_ms = int(row.value)
                        self._set_lease_timeouts()
            await asyncio.sleep(pause_ms / 1000)

    def _set_lease_timeouts(self) -> None:
        """The time for a revocation counts from the heartbeat that announces it, one interval after the last."""
        self._lease.set_timeouts(self._session_ms, self._interval_ms + self._settings.max_poll_interval_ms)

    async def _send_heartbeats(self) -> None:
        attempt = 0
        expired_by: float | None = None
        while True:
            try:
                await self._heartbeat()
            except UnreleasedInstanceId as error:  # the previous instance's session has not expired yet, or it is alive
                expired_by = expired_by or asyncio.get_running_loop().time() + MAX_SESSION_SECONDS
                self._note_failure(error, expired_by)
            except KafkaError as error:
                attempt += 1
                self._needs_full_request = True
                expired_by = None  # a new coordinator restarts the sessions
                await self._back_off(error, attempt)
                continue
            else:
                expired_by = None
                self._forget_outage()
            attempt = 0
            await wait_for_event(self._must_acknowledge, self._interval_ms / 1000)

    async def _heartbeat(self) -> None:
        """Send one heartbeat and note the response, or raise its error."""
        connection = await self._link.connection(GROUP_CHANNEL)
        self._must_acknowledge.clear()
        owned = self._owned
        request = ConsumerGroupHeartbeatRequest(
            group_id=self._link.key,
            member_id=self._member_id,
            member_epoch=self._epoch,
            instance_id=self._settings.group_instance_id,
        )
        if self._needs_full_request:
            request.rebalance_timeout_ms = self._settings.max_poll_interval_ms
            request.server_assignor = self._settings.group_remote_assignor
            request.subscribed_topic_names = self._topics
            request.subscribed_topic_regex = self._pattern
        if self._needs_full_request or owned is not self._reported:
            request.topic_partitions = _by_topic_id(owned)
        self._may_be_member = True
        sent_at = self._lease.now()
        response = await connection.call(ApiKey.CONSUMER_GROUP_HEARTBEAT, request, ConsumerGroupHeartbeatResponse)
        with ending_with_group(request.member_epoch, self._assigner.report):
            raise_error(response.error_code, response.error_message)
        self._needs_full_request, self._reported = False, owned
        self._member_id = response.member_id or self._member_id
        self._interval_ms = response.heartbeat_interval_ms or self._interval_ms
        if response.member_epoch != self._epoch:
            self._epoch = response.member_epoch
            self._assigner.identity = MemberIdentity(self._member_id, self._epoch, self._settings.group_instance_id)
        if response.assignment is not None:
            self._set_target(response.assignment.topic_partitions)
            self._reported = None  # the coordinator may be waiting for a partition that was never taken
        is_revoking = any((topic_id, one.partition) not in self._target for one, topic_id in owned.items())
        self._set_lease_timeouts()
        self._lease.renew(sent_at, is_rebalancing=is_revoking)

    # ---- reconciliation

    def _set_target(self, rows: Sequence[TopicPartitions]) -> None:
        """Start to apply an assignment, unless it is the one that the member already has.

        The coordinator may repeat an assignment in every response until the member has applied it. If each repetition
        started the work again, a lookup of offsets that takes longer than the heartbeat interval would never end.
        """
        target = frozenset((TopicId(row.topic_id), number) for row in rows for number in row.partitions)
        if not self._has_target or target != self._target:
            self._target, self._has_target = target, True
            self._has_new_target.set()

    async def _follow_assignments(self) -> None:
        while True:
            await self._has_new_target.wait()
            await self._gate.wait_idle()
            self._has_new_target.clear()
            await race(self._reconcile(self._target), self._has_new_target.wait())

    async def _reconcile(self, target: Target) -> None:
        """Apply an assignment, and again whenever the metadata reveals more of its topics."""
        cluster = self._link.cluster
        await self._look_up(target)
        while True:
            names = {topic_id: cluster.topic_name(topic_id) for topic_id, _ in target}
            cluster.want(filter(None, names.values()))
            await self._apply(
                {TopicPartition(name, number): topic_id for topic_id, number in target if (name := names[topic_id])}
            )
            if all(names.values()):
                return
            await asyncio.sleep(self._interval_ms / 1000)
            await self._look_up(target)

    async def _look_up(self, target: Target) -> None:
        """Fetch the metadata of all topics if an id is unknown."""
        cluster = self._link.cluster
        if any(cluster.topic_name(topic_id) is None for topic_id, _ in target):
            try:
                cluster.update(await cluster.ask_metadata(None))
            except KafkaError as error:
                await self._back_off(error, 1)

    async def _apply(self, target: Partitions) -> None:
        """Revoke, then assign. A newer assignment supersedes a step that has not started."""
        revoked = sorted(partition for partition, _ in self._owned.items() - target.items())
        added = dict(sorted(target.items() - self._owned.items()))

        async def revoke() -> None:
            if not self._has_new_target.is_set():
                await self._assigner.revoke(revoked)
                self._acknowledge(dict(self._owned.items() & target.items()))

        async def assign() -> None:
            if not self._has_new_target.is_set():
                self._is_announced = True
                self._acknowledge(target)
                await self._assigner.assign(added, committed)

        if revoked:
            await self._gate.submit(revoke)
        if added or not self._is_announced:
            committed = await self._fetch_committed(list(added))
            await self._gate.submit(assign)

    def _acknowledge(self, owned: Partitions) -> None:
        self._owned = owned
        self._must_acknowledge.set()


def _by_topic_id(partitions: Partitions) -> list[TopicPartitions]:
    topics: defaultdict[TopicId, list[int]] = defaultdict(list)
    for partition, topic_id in sorted(partitions.items()):
        topics[topic_id].append(partition.partition)
    return [TopicPartitions(topic_id=topic_id, partitions=numbers) for topic_id, numbers in topics.items()]
