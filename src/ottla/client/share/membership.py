"""Share group membership. Partitions are not exclusive, so a new assignment applies at once."""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final
from uuid import uuid4

from ottla.client.errors import raise_error
from ottla.client.group.consumer import JOIN_EPOCH, LEAVE_EPOCH, ending_with_group
from ottla.client.group.coordinator import GROUP_CHANNEL, CoordinatorLink
from ottla.client.group.membership import wait_for_event
from ottla.client.runtime.outage import LASTING_SECONDS
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse
from ottla.errors import FencedMemberEpoch, KafkaError, UnknownMemberId
from ottla.model import TopicId, format_uuid

FIRST_DELAY_SECONDS: Final = 0.05
DELAY_GROWTH: Final = 1.5

type PartitionId = tuple[TopicId, int]


class ShareMembership:
    """Sends heartbeats and tracks the assignment."""

    def __init__(
        self, link: CoordinatorLink, on_assignment: Callable[[], None], report: Callable[[KafkaError], None]
    ) -> None:
        self.member_id = format_uuid(uuid4().bytes)
        self.assignment: list[PartitionId] = []
        self.topics: list[str] = []
        self.confirmed_at: float | None = None
        """The loop time of the last heartbeat that has succeeded."""
        self._link = link
        self._on_assignment = on_assignment
        self._report = report
        self._epoch = JOIN_EPOCH
        self._may_be_member = False
        self._changed = asyncio.Event()
        self._delay_seconds = FIRST_DELAY_SECONDS

    def subscribe(self, topics: Iterable[str]) -> None:
        self.topics = sorted(set(topics))
        self._delay_seconds = FIRST_DELAY_SECONDS
        self._changed.set()

    async def run(self) -> None:
        """Stay in the group until cancelled. Errors that need attention go to the next poll."""
        attempt = 0
        while True:
            self._changed.clear()
            try:
                response = await self._heartbeat(self._epoch)
            except UnknownMemberId, FencedMemberEpoch:
                self._epoch, self._delay_seconds = JOIN_EPOCH, FIRST_DELAY_SECONDS
                continue
            except KafkaError as error:
                attempt += 1
                await self._link.pause_or_report(error, attempt, self._report)
                continue
            attempt, self.confirmed_at = 0, asyncio.get_running_loop().time()
            self._epoch = response.member_epoch
            if response.assignment is not None:
                rows = response.assignment.topic_partitions
                self.assignment = [(TopicId(row.topic_id), number) for row in rows for number in row.partitions]
                self._on_assignment()
            # Partitions are assigned shortly after a join, so the first heartbeats do not wait a whole interval.
            self._delay_seconds = min(self._delay_seconds * DELAY_GROWTH, response.heartbeat_interval_ms / 1000)
            await wait_for_event(self._changed, self._delay_seconds)

    def describe_absence(self) -> str | None:
        """Return why a subscribed consumer cannot count on being a member, or None if it can."""
        failure, group_id = self._link.last_failure, self._link.key
        if self.confirmed_at is None:
            absence = f"the consumer has not joined group {group_id} yet"
        elif failure is not None and failure.failed_at - self.confirmed_at >= LASTING_SECONDS:
            absence = f"group {group_id} has confirmed no heartbeat for {failure.failed_at - self.confirmed_at:.0f} s"
        else:
            return None
        return absence if failure is None else f"{absence}; the last error: {failure.reason}"

    async def leave(self) -> None:
        if self._may_be_member:
            await self._heartbeat(LEAVE_EPOCH)

    async def _heartbeat(self, epoch: int) -> ShareGroupHeartbeatResponse:
        """Always names the topics, which makes the coordinator repeat an assignment whose response was lost."""
        connection = await self._link.connection(GROUP_CHANNEL)
        request = ShareGroupHeartbeatRequest(
            group_id=self._link.key, member_id=self.member_id, member_epoch=epoch, subscribed_topic_names=self.topics
        )
        self._may_be_member = True
        response = await connection.call(ApiKey.SHARE_GROUP_HEARTBEAT, request, ShareGroupHeartbeatResponse)
        with ending_with_group(epoch, self._report):
            raise_error(response.error_code, response.error_message)
        return response
