"""The consumer group protocol (KIP-848): heartbeats report the owned partitions and return the target assignment.

The coordinator reassigns a partition only after its revocation is reported. Heartbeats continue while a revocation
waits for the application to poll.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Iterable, Sequence
from contextlib import suppress
from typing import Final
from uuid import uuid4

from ottla.client.errors import raise_error
from ottla.client.group.coordinator import GROUP_CHANNEL, CoordinatorLink
from ottla.client.group.membership import Assigner, GroupSettings, PollGate
from ottla.client.group.offsets import MemberIdentity, cached_identity
from ottla.errors import (
    FencedMemberEpoch,
    KafkaError,
    UnknownMemberId,
    UnreleasedInstanceId,
)
from ottla.model import TopicId, TopicPartition, format_uuid
from ottla.protocol.apis import ApiKey
from ottla.protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicPartitions,
)

JOIN_EPOCH: Final = 0
LEAVE_EPOCH: Final = -1
STATIC_LEAVE_EPOCH: Final = -2
FIRST_INTERVAL_MS: Final = 1_000
"""The heartbeat interval until the coordinator sets one."""


class ConsumerMembership:
    """A member of a KIP-848 group."""

    def __init__(
        self,
        link: CoordinatorLink,
        settings: GroupSettings,
        topics: Sequence[str],
        pattern: str | None,
        assigner: Assigner,
        gate: PollGate,
    ) -> None:
        """`pattern` is an optional RE2 expression, matched by the broker."""
        self._link = link
        self._settings = settings
        self._topics = sorted(set(topics))
        self._pattern = pattern
        self._assigner = assigner
        self._gate = gate
        self._member_id = format_uuid(uuid4().bytes)
        self._epoch = JOIN_EPOCH
        self._interval_ms = FIRST_INTERVAL_MS
        self._target: list[TopicPartition] | None = None
        self._needs_full_request = True
        self._reported: list[TopicPartition] | None = None

    @property
    def identity(self) -> MemberIdentity:
        return cached_identity(self._member_id, self._epoch or -1, self._settings.group_instance_id)

    # ---- lifecycle

    async def run(self) -> None:
        """Send heartbeats and reconcile the assignment."""
        attempt = 0
        while True:
            try:
                await self._heartbeat()
                attempt = 0
                has_changed = await self._reconcile()
            except (UnknownMemberId, FencedMemberEpoch):
                await self._rejoin()
                continue
            except UnreleasedInstanceId:
                has_changed = False  # the previous instance's session has not expired yet
            except KafkaError as error:
                attempt += 1
                self._needs_full_request = True
                await self._link.pause_after(error, attempt)
                continue
            if not has_changed:
                await asyncio.sleep(self._interval_ms / 1000)
                if self._gate.is_overdue:
                    with suppress(KafkaError):
                        await self._leave(LEAVE_EPOCH)
                    await self._gate.await_poll()
                    await self._rejoin()

    async def leave(self) -> None:
        await self._leave(LEAVE_EPOCH if self._settings.group_instance_id is None else STATIC_LEAVE_EPOCH)

    async def _leave(self, epoch: int) -> None:
        if self._epoch > JOIN_EPOCH:
            connection = await self._link.connection(GROUP_CHANNEL)
            request = ConsumerGroupHeartbeatRequest(
                group_id=self._link.key,
                member_id=self._member_id,
                member_epoch=epoch,
                instance_id=self._settings.group_instance_id,
            )
            await connection.call(ApiKey.CONSUMER_GROUP_HEARTBEAT, request, ConsumerGroupHeartbeatResponse)
            self._epoch = JOIN_EPOCH

    async def _rejoin(self) -> None:
        """Drop all partitions and rejoin after being fenced."""
        self._epoch = JOIN_EPOCH
        self._needs_full_request = True
        self._target = None
        if self._assigner.owned:
            async with self._gate:
                await self._assigner.lose()

    # ---- heartbeats

    async def _heartbeat(self) -> None:
        """Send one heartbeat and apply the response, or raise its error."""
        is_complete = self._needs_full_request
        owned = [] if self._epoch == JOIN_EPOCH else sorted(self._assigner.owned)
        request = ConsumerGroupHeartbeatRequest(
            group_id=self._link.key,
            member_id=self._member_id,
            member_epoch=self._epoch,
            instance_id=self._settings.group_instance_id,
            rebalance_timeout_ms=self._settings.max_poll_interval_ms if is_complete else -1,
            server_assignor=self._settings.group_remote_assignor if is_complete else None,
            topic_partitions=await self._topic_partitions(owned) if is_complete or owned != self._reported else None,
        )
        if is_complete:
            request.subscribed_topic_names = self._topics
            request.subscribed_topic_regex = self._pattern
        connection = await self._link.connection(GROUP_CHANNEL)
        response = await connection.call(ApiKey.CONSUMER_GROUP_HEARTBEAT, request, ConsumerGroupHeartbeatResponse)
        raise_error(response.error_code, response.error_message)
        self._needs_full_request = False
        self._reported = owned
        self._epoch = response.member_epoch
        self._member_id = response.member_id or self._member_id
        self._interval_ms = response.heartbeat_interval_ms or self._interval_ms
        if response.assignment is not None:
            self._target = await self._resolve_names(response.assignment.topic_partitions)

    async def _reconcile(self) -> bool:
        """Apply the target assignment. Return whether there is a change to acknowledge."""
        if self._target is None:
            return False
        target, self._target = self._target, None
        owned = set(self._assigner.owned)
        revoked, added = sorted(owned - set(target)), sorted(set(target) - owned)
        if revoked:
            await self._with_heartbeats(self._revoke(revoked))
        if not self._has_newer_target() and (added or not owned):
            await self._with_heartbeats(self._assign(added))
        return bool(revoked or added)

    def _has_newer_target(self) -> bool:
        """Return whether another assignment arrived during reconciliation."""
        return self._target is not None

    async def _revoke(self, partitions: Sequence[TopicPartition]) -> None:
        async with self._gate:
            await self._assigner.revoke(partitions)

    async def _assign(self, partitions: Sequence[TopicPartition]) -> None:
        async with self._gate:
            await self._assigner.assign(partitions)

    async def _with_heartbeats(self, work: Awaitable[None]) -> None:
        """Keep sending heartbeats while `work` waits for the application."""
        task = asyncio.ensure_future(work)
        try:
            while not task.done():
                await asyncio.wait([task], timeout=self._interval_ms / 1000)
                if not task.done():
                    await self._send_keepalive()
            await task
        finally:
            task.cancel()

    async def _send_keepalive(self) -> None:
        connection = await self._link.connection(GROUP_CHANNEL)
        request = ConsumerGroupHeartbeatRequest(
            group_id=self._link.key,
            member_id=self._member_id,
            member_epoch=self._epoch,
            instance_id=self._settings.group_instance_id,
        )
        response = await connection.call(ApiKey.CONSUMER_GROUP_HEARTBEAT, request, ConsumerGroupHeartbeatResponse)
        raise_error(response.error_code)
        self._epoch = response.member_epoch
        if response.assignment is not None:
            self._target = await self._resolve_names(response.assignment.topic_partitions)

    # ---- ids and names

    async def _topic_partitions(self, partitions: Iterable[TopicPartition]) -> list[TopicPartitions]:
        topics: defaultdict[str, list[int]] = defaultdict(list)
        for partition in partitions:
            topics[partition.topic].append(partition.partition)
        known = self._link.cluster.topics
        return [
            TopicPartitions(topic_id=known[topic].topic_id, partitions=numbers)
            for topic, numbers in topics.items()
            if topic in known
        ]

    async def _resolve_names(self, topics: Iterable[TopicPartitions]) -> list[TopicPartition]:
        """Resolve topic ids to names, skipping deleted and not yet known topics."""
        rows = list(topics)
        cluster = self._link.cluster
        if any(cluster.topic_name(TopicId(row.topic_id)) is None for row in rows):
            cluster.update(await cluster.ask_metadata(None))
        named = [(cluster.topic_name(TopicId(row.topic_id)), row.partitions) for row in rows]
        cluster.want(name for name, _ in named if name is not None)
        return [TopicPartition(name, number) for name, numbers in named if name is not None for number in numbers]
