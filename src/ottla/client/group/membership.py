"""The settings, the listener and the life cycle of a member, shared by both group protocols.

Partitions are revoked only while the application polls, when it has finished with the earlier records. So no two
members process a partition at once, and commits cover only processed records. An application that does not poll for
`max_poll_interval_ms` leaves the group.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Protocol

from ottla.client.arguments.validation import NON_NEGATIVE, POSITIVE_INT32, check_settings
from ottla.client.errors import silent_seconds_before
from ottla.client.group.gate import PollGate
from ottla.client.group.lease import MemberLease
from ottla.client.group.offsets import MemberIdentity, OffsetAndMetadata, fetch_committed
from ottla.client.runtime.logs import client_logger
from ottla.errors import (
    FencedInstanceId,
    FencedMemberEpoch,
    IllegalGeneration,
    KafkaError,
    UnknownMemberId,
    UnstableOffsetCommit,
)
from ottla.model import TopicId, TopicPartition
lazy from ottla.client.group.assignors import ASSIGNORS
lazy from ottla.client.group.coordinator import CoordinatorLink
lazy from ottla.client.group.new_partitions import NewPartitions
lazy from ottla.client.group.unmatched import matches

_log = client_logger(__name__)


CLASSIC: Final = "classic"
CONSUMER: Final = "consumer"

LEAVE_TIMEOUT_SECONDS: Final = 5.0
"""Leaving only speeds up the next rebalance, so it must not delay closing for long."""

REMOVALS: Final = (UnknownMemberId, IllegalGeneration, FencedMemberEpoch, FencedInstanceId)
"""The errors by which a coordinator says that the member no longer owns its partitions."""

type Committed = Mapping[TopicPartition, OffsetAndMetadata]
type Partitions = Mapping[TopicPartition, TopicId]
"""Partitions with their topic's id, since a topic that is created again under its name is a different one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupSettings:
    """Group settings. Most have the names and defaults of Kafka's consumer.

    Attributes:
        group_id: The group's name.
        group_protocol: "classic" or "consumer" (KIP-848).
        group_instance_id: Makes the member static, so that it keeps its partitions across restarts (KIP-345).
        session_timeout_ms: The member is removed after this long without a heartbeat. Classic only.
        heartbeat_interval_ms: The time between heartbeats. Classic only.
        assignors: "range", "roundrobin" or "cooperative-sticky", in order of preference. Rebalancing is cooperative
            only if all listed assignors are. Classic only.
        group_remote_assignor: "uniform", "range" or None for the broker's default. Consumer protocol only.
        max_poll_interval_ms: The member leaves after this long without a poll.
        enable_auto_commit: Whether a loop's positions are committed periodically, before a revocation and on close.
            With None, only `process` and `transform` may read, and they need no such setting.
        auto_commit_interval_ms: The time between automatic commits.

    Raises:
        ValueError: A setting is invalid.
    """

    group_id: str
    group_protocol: str = CLASSIC
    group_instance_id: str | None = None
    session_timeout_ms: int = 45_000
    heartbeat_interval_ms: int = 3_000
    assignors: Sequence[str] = ("range", "cooperative-sticky")
    group_remote_assignor: str | None = None
    max_poll_interval_ms: int = 300_000
    enable_auto_commit: bool | None = None
    auto_commit_interval_ms: int = 5_000

    def __post_init__(self) -> None:
        check_settings(
            self,
            session_timeout_ms=POSITIVE_INT32,
            max_poll_interval_ms=POSITIVE_INT32,
            heartbeat_interval_ms=NON_NEGATIVE,
            auto_commit_interval_ms=NON_NEGATIVE,
        )
        if self.group_protocol not in (CLASSIC, CONSUMER):
            raise ValueError(f"group_protocol {self.group_protocol!r} is neither {CLASSIC} nor {CONSUMER}")
        unknown = [name for name in self.assignors if name not in ASSIGNORS]
        if unknown or not self.assignors:
            raise ValueError(f"assignors must be among {', '.join(ASSIGNORS)}, not {', '.join(unknown) or 'none'}")
        if self.heartbeat_interval_ms >= self.session_timeout_ms:
            raise ValueError("heartbeat_interval_ms must be below session_timeout_ms")


class RebalanceListener:
    """Callbacks for assignment changes. Override them with `async def` or plain methods.

    No records are returned while a callback runs. It may commit, seek and pause, but not poll or change the
    subscription. If it raises, the rebalance completes and the next poll raises the exception.
    """

    async def on_revoked(self, partitions: Sequence[TopicPartition]) -> None:
        """Called before partitions are given up, while their offsets can still be committed.

        Args:
            partitions: The partitions being revoked.
        """

    async def on_assigned(self, partitions: Sequence[TopicPartition]) -> None:
        """Called before new partitions are read, so `seek` can set their start.

        Args:
            partitions: The added partitions.
        """

    async def on_lost(self, partitions: Sequence[TopicPartition]) -> None:
        """Called after the group has removed this member. Offsets can no longer be committed.

        Args:
            partitions: The lost partitions.
        """


class Assigner(Protocol):
    """The consumer as a membership sees it. The coroutines run as changes of the `PollGate`."""

    identity: MemberIdentity
    """The identity for commits. It outlasts the membership, so that the coordinator rejects late ones."""
    lease: MemberLease

    @property
    def owned(self) -> Partitions:
        """The assigned partitions."""

    async def revoke(self, partitions: Sequence[TopicPartition]) -> None:
        """Auto-commit and stop reading these partitions."""

    async def lose(self) -> None:
        """Drop all partitions without committing."""

    async def assign(self, partitions: Partitions, committed: Committed) -> None:
        """Add partitions, starting at their committed offsets."""

    def report(self, error: KafkaError) -> None:
        """Have the next poll raise an error."""


class GroupMembership(ABC):
    """A member of a group. Heartbeats, rebalances and the poll timeout are separate tasks, so none delays another."""

    def __init__(
        self,
        link: CoordinatorLink,
        settings: GroupSettings,
        topics: Sequence[str],
        pattern: str | None,
        assigner: Assigner,
        gate: PollGate,
    ) -> None:
        """`pattern` is an optional regular expression for further topics."""
        self.new_partitions = NewPartitions(link.cluster, is_pattern_re2=settings.group_protocol == CONSUMER)
        self.removal: KafkaError | None = None
        """Why the member is out of the group, until a poll has dropped its partitions."""
        self.has_changed_topics = False
        """Whether the consumer was just subscribed to other topics."""
        self._link = link
        self._settings = settings
        self._topics = sorted(set(topics))
        self._pattern = pattern
        self._assigner = assigner
        self._gate = gate
        self._lease = assigner.lease
        self._lease.end()
        self._rejections: asyncio.Queue[KafkaError] = asyncio.Queue()
        self._failing_since = 0.0
        self._outage: KafkaError | None = None
        """The last error of a request that has failed for `api_timeout_ms`. A join or heartbeat clears it."""

    def subscribes_to(self, topics: Sequence[str], pattern: str | None) -> bool:
        return set(topics) == set(self._topics) and pattern == self._pattern

    def includes(self, topic: str) -> bool:
        """Return whether the subscription names or matches a topic."""
        is_re2 = self._settings.group_protocol == CONSUMER
        return topic in self._topics or (self._pattern is not None and matches(self._pattern, topic, is_re2=is_re2))

    def possible_orphans(self) -> Sequence[TopicPartition]:
        """Return the partitions for which this member will start a rebalance if it finds them without an owner."""
        return ()

    @abstractmethod
    async def _send_heartbeats(self) -> None:
        """Keep the session alive. Raises one of `REMOVALS`."""

    @abstractmethod
    async def _support_lease(self) -> None:
        """Send the requests that the lease needs besides the heartbeats, until cancelled."""

    @abstractmethod
    async def _follow_assignments(self) -> None:
        """Apply each new assignment through the gate. Raises one of `REMOVALS`."""

    @abstractmethod
    async def _send_leave(self, *, is_closing: bool) -> None:
        """Ask the coordinator to remove the member, ignoring the response's error code."""

    @abstractmethod
    def _reset(self, removal: KafkaError) -> None:
        """Prepare to join again."""

    async def run(self) -> None:
        """Stay in the group until cancelled, and join again after a removal. Raises `FencedInstanceId`."""
        await self._retry(partial(self.new_partitions.take_stock, self._topics, self._pattern, self._assigner.report))
        while True:
            try:
                self._rejections = asyncio.Queue()
                await race(
                    self._send_heartbeats(),
                    self._support_lease(),
                    self._follow_assignments(),
                    self._gate.wait_overdue(),
                    self._raise_rejection(),
                )
                is_overdue = True
                removal: KafkaError = UnknownMemberId(
                    f"the consumer left group {self._link.key} because it did not poll for max_poll_interval_ms "
                    f"({self._settings.max_poll_interval_ms}); poll more often or raise that setting"
                )
            except REMOVALS as error:
                is_overdue = False
                removal = type(error)(f"the consumer was removed from group {self._link.key}: {error}")
            _log.warning("%s", removal)
            self.removal = removal
            self._lease.end()
            lost = self._gate.submit(self._lose)
            if is_overdue:
                await self.leave(is_closing=False)
            await lost
            if isinstance(removal, FencedInstanceId):
                raise removal
            self._reset(removal)

    def reject(self, error: KafkaError) -> None:
        """End the membership, because a commit's response says that the member was removed.

        The next heartbeat would say the same, but it may be stuck on a dead connection.
        """
        self._lease.end()
        self._rejections.put_nowait(error)

    def raise_outage(self) -> None:
        """Raise the last error if the member's requests have failed for `api_timeout_ms`. Each error is raised once."""
        outage, self._outage = self._outage, None
        if outage is not None:
            raise outage

    def _note_failure(self, error: KafkaError, since: float) -> None:
        """Keep an error for `raise_outage` once `api_timeout_ms` have passed after the loop time `since`."""
        if asyncio.get_running_loop().time() - since >= self._link.cluster.api_timeout_ms / 1000:
            self._outage = error

    def _forget_outage(self) -> None:
        self._outage = None

    async def _raise_rejection(self) -> None:
        raise await self._rejections.get()

    async def _lose(self) -> None:
        await self._assigner.lose()
        if not isinstance(self.removal, FencedInstanceId):
            self.removal = None

    async def leave(self, *, is_closing: bool = True) -> None:
        """Leave the group, if the coordinator can be reached soon."""
        with suppress(KafkaError, TimeoutError):
            async with asyncio.timeout(LEAVE_TIMEOUT_SECONDS):
                await self._send_leave(is_closing=is_closing)

    async def _fetch_committed(self, partitions: Sequence[TopicPartition]) -> Committed:
        """Look up the offsets of new partitions. Polls go on meanwhile, since an open transaction can delay this."""
        return await self._retry(partial(fetch_committed, self._link, partitions)) if partitions else {}

    async def _retry[T](self, call: Callable[[], Awaitable[T]]) -> T:
        attempt = 0
        while True:
            try:
                return await call()
            except KafkaError as error:
                attempt += 1
                await self._back_off(error, attempt)

    async def _back_off(self, error: KafkaError, attempt: int) -> None:
        """Wait before a retry, or raise a removal. Errors that need attention go to the next poll."""
        if isinstance(error, REMOVALS):
            raise error
        is_unstable = isinstance(error, UnstableOffsetCommit)  # an open transaction ends or times out
        if attempt == 1 or is_unstable:
            self._failing_since = asyncio.get_running_loop().time() - silent_seconds_before(error)
        if error.retriable and (attempt > 1 or silent_seconds_before(error)) and not is_unstable:
            self._note_failure(error, self._failing_since)
        await self._link.pause_or_report(error, attempt, self._assigner.report)


async def race(*coroutines: Coroutine[Any, Any, object]) -> None:
    """Run coroutines until the first ends, then cancel the others. Raises the exception of any that failed."""
    tasks = [asyncio.create_task(coroutine) for coroutine in coroutines]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        errors = [task.exception() for task in tasks if not task.cancel() and not task.cancelled()]
    for error in errors:
        if error is not None:
            raise error


async def wait_for_event(event: asyncio.Event, seconds: float) -> None:
    """Wait until the event is set or the time has passed."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()
