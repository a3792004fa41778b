"""Settings, listener and poll synchronization shared by both group protocols.

Partitions are revoked only while the application polls, when it has finished with the earlier records. So no two
members process a partition at once, and commits cover only processed records. An application that does not poll for
`max_poll_interval_ms` leaves the group.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from ottla.client.group.assignors import ASSIGNORS
from ottla.client.group.offsets import MemberIdentity
from ottla.client.validation import NON_NEGATIVE, POSITIVE_INT32, check_settings
from ottla.model import TopicPartition

CLASSIC: Final = "classic"
CONSUMER: Final = "consumer"


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupSettings:
    """Group settings, with the names and defaults of Kafka's consumer.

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
        enable_auto_commit: Commit positions periodically, before a revocation and on close.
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
    enable_auto_commit: bool = True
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
    """The consumer as a membership sees it. Methods are called while the `PollGate` is held."""

    @property
    def owned(self) -> Sequence[TopicPartition]:
        """The assigned partitions."""

    async def revoke(self, partitions: Sequence[TopicPartition]) -> None:
        """Auto-commit and stop reading these partitions."""

    async def lose(self) -> None:
        """Drop all partitions without committing."""

    async def assign(self, partitions: Sequence[TopicPartition]) -> None:
        """Add partitions, starting at their committed offsets."""


class PollGate:
    """Synchronizes rebalances with the application, which passes the gate on every poll."""

    def __init__(self, wake: Callable[[], None], max_poll_interval_ms: int) -> None:
        """`wake` makes pending polls pass the gate."""
        self.polls = 0
        """The number of polls so far."""
        self.waiting = 0
        """The number of polls that are waiting for records."""
        self._wake = wake
        self._max_poll_seconds = max_poll_interval_ms / 1000
        self._arrival: asyncio.Future[None] | None = None
        self._passage: asyncio.Future[None] | None = None
        self._seen_polls = 0
        self._seen_at = asyncio.get_running_loop().time()

    @property
    def is_wanted(self) -> bool:
        """Whether a poll must call `pass_by` before returning records."""
        return self._passage is not None or (self._arrival is not None and not self._arrival.done())

    @property
    def is_overdue(self) -> bool:
        """Whether `max_poll_interval_ms` has passed without a poll. Must be checked regularly."""
        now = asyncio.get_running_loop().time()
        if self.waiting or self.polls != self._seen_polls:
            self._seen_polls, self._seen_at = self.polls, now
        return now - self._seen_at > self._max_poll_seconds

    async def pass_by(self) -> None:
        """Let a pending assignment change run, and wait for it."""
        while self.is_wanted:
            if self._arrival is not None and not self._arrival.done():
                self._arrival.set_result(None)
            if self._passage is None:
                return
            await asyncio.shield(self._passage)

    async def await_poll(self) -> None:
        """Wait for the next poll."""
        self._arrival = asyncio.get_running_loop().create_future()
        self._wake()
        try:
            await self._arrival
        finally:
            self._arrival = None

    async def __aenter__(self) -> None:
        """Wait up to `max_poll_interval_ms` for a poll, and block polls until exit."""
        loop = asyncio.get_running_loop()
        self._passage = loop.create_future()
        try:
            async with asyncio.timeout(self._max_poll_seconds):
                await self.await_poll()
        except TimeoutError:
            pass
        except BaseException:
            self._open()
            raise

    async def __aexit__(self, *exception: object) -> None:
        self._open()

    def _open(self) -> None:
        passage, self._passage = self._passage, None
        if passage is not None and not passage.done():
            passage.set_result(None)


class Membership(Protocol):
    """A group protocol implementation."""

    @property
    def identity(self) -> MemberIdentity:
        """The current member id and epoch."""

    async def run(self) -> None:
        """Stay in the group until cancelled. Raises fatal errors."""

    async def leave(self) -> None:
        """Leave the group, ignoring the response's error code."""
