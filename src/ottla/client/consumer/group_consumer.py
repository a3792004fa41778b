"""Applies group assignments to a consumer and commits its offsets.

New partitions start at the committed offset, or else at `auto_offset_reset`. Auto-commit runs when the application
polls, which implies that it has processed the earlier records: periodically, before a revocation, and on close.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress

from ottla.client.cluster import Cluster
from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.group.classic import ClassicMembership
from ottla.client.group.consumer import ConsumerMembership
from ottla.client.group.coordinator import CoordinatorLink
from ottla.client.group.membership import CLASSIC, GroupSettings, Membership, PollGate, RebalanceListener
from ottla.client.group.offsets import NON_MEMBER, GroupMetadata, OffsetAndMetadata, commit_offsets, fetch_committed
from ottla.config.offset_reset import OffsetReset
from ottla.errors import (
    FencedMemberEpoch,
    IllegalGeneration,
    KafkaError,
    OffsetOutOfRange,
    RebalanceInProgress,
    StaleMemberEpoch,
    UnknownMemberId,
)
from ottla.model import TopicPartition

_log = logging.getLogger(__name__)

LEAVE_TIMEOUT_SECONDS = 5.0
"""Leaving only speeds up the next rebalance, so it must not delay closing for long."""

STALE_EPOCH_ATTEMPTS = 10
"""A commit is retried if the member epoch advances while it is in flight."""


class GroupConsumer:
    """The group side of one consumer (`membership.Assigner`)."""

    def __init__(
        self,
        cluster: Cluster,
        settings: GroupSettings,
        subscription: Subscription,
        *,
        set_assignment: Callable[[Sequence[TopicPartition]], Sequence[PartitionState]],
        kick: Callable[[], None],
        wake: Callable[[], None],
        reset: OffsetReset,
    ) -> None:
        """`set_assignment` returns the added partitions, `kick` starts fetching and `wake` wakes pending polls."""
        self._cluster = cluster
        self._settings = settings
        self._subscription = subscription
        self._set_assignment = set_assignment
        self._kick = kick
        self._wake = wake
        self._reset = reset
        self._link = CoordinatorLink(cluster, settings.group_id)
        self._gate = PollGate(wake, settings.max_poll_interval_ms)
        self._listener = RebalanceListener()
        self._membership: Membership | None = None
        self._task: asyncio.Task[None] | None = None
        self._failure: BaseException | None = None
        self._commit_timer: asyncio.TimerHandle | None = None
        self._is_commit_due = False
        self._committing: asyncio.Task[None] | None = None
        self._committed: dict[TopicPartition, int] = {}
        self._subscription_lock = asyncio.Lock()
        self._commit_lock = asyncio.Lock()
        self._listener_task: asyncio.Task[object] | None = None
        self._listener_error: Exception | None = None
        self._polled_as = NON_MEMBER

    # ---- lifecycle

    @property
    def is_subscribed(self) -> bool:
        return self._membership is not None

    async def subscribe(self, topics: Sequence[str], pattern: str | None, listener: RebalanceListener) -> None:
        """Join the group. Raises `ValueError` for an empty or unsupported subscription."""
        if not topics and pattern is None:
            raise ValueError("nothing to subscribe to")
        if pattern is not None and self._settings.group_protocol == CLASSIC:
            raise ValueError("patterns need group_protocol='consumer'")
        self._reject_listener("subscribe")
        async with self._subscription_lock:
            await self._leave()
            self._join(topics, pattern, listener)

    def _join(self, topics: Sequence[str], pattern: str | None, listener: RebalanceListener) -> None:
        self._listener = listener
        self._cluster.want(topics)
        self._membership = (
            ClassicMembership(self._link, self._settings, topics, self, self._gate)
            if self._settings.group_protocol == CLASSIC
            else ConsumerMembership(self._link, self._settings, topics, pattern, self, self._gate)
        )
        self._task = asyncio.get_running_loop().create_task(self._membership.run())
        self._task.add_done_callback(self._ended)
        self._set_commit_timer()

    async def unsubscribe(self) -> None:
        """Auto-commit, notify the listener and leave the group. Raises the listener's exception afterwards."""
        self._reject_listener("unsubscribe")
        async with self._subscription_lock:
            await self._leave()
        self._raise_listener_error()

    async def _leave(self) -> None:
        membership, task = self._membership, self._task
        if membership is None or task is None:
            return
        task.cancel()
        try:
            await asyncio.wait([task])
            if self._committing is not None:
                await self._committing
            if self._failure is None:
                await self.revoke(self.owned)
            with suppress(KafkaError, TimeoutError):
                async with asyncio.timeout(LEAVE_TIMEOUT_SECONDS):
                    await membership.leave()
        finally:
            if self._commit_timer is not None:
                self._commit_timer.cancel()
            self._membership = self._task = self._failure = self._committing = None
            self._is_commit_due = False
            self._set_assignment([])

    def _ended(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled():
            self._failure = task.exception()
            self._wake()

    # ---- called by the application

    async def at_poll(self) -> None:
        """Let a pending rebalance or auto-commit run. Raises a listener's exception or a fatal membership error."""
        while not self.try_poll():
            self._reject_listener("poll")
            await self._gate.pass_by()
            if self._subscription_lock.locked():
                async with self._subscription_lock:
                    pass

    def try_poll(self) -> bool:
        """Like `at_poll`, but return False instead of waiting for a rebalance or a subscription change."""
        self._gate.polls += 1
        if self._gate.is_wanted or self._subscription_lock.locked():
            return False
        if self._is_commit_due:
            self._commit_in_background()
        if self._listener_error is not None:
            self._raise_listener_error()
        if self._failure is not None:
            raise self._failure
        if not self._settings.enable_auto_commit:
            self._polled_as = NON_MEMBER if self._membership is None else self._membership.identity
        return True

    async def wait(self, change: Awaitable[bool]) -> bool:
        """Await `change` while counting as a poll in progress."""
        self._gate.waiting += 1
        try:
            return await change
        finally:
            self._gate.waiting -= 1

    def metadata(self) -> GroupMetadata:
        """Return the identity as of the last poll.

        The member may since have lost its partitions and rejoined; its new identity would defeat the fencing.
        """
        if self.is_subscribed and self._settings.enable_auto_commit:
            raise ValueError("committing offsets in a transaction requires GroupSettings(enable_auto_commit=False)")
        return GroupMetadata(self._settings.group_id, self._polled_as)

    # ---- the listener

    @property
    def is_in_listener(self) -> bool:
        """Whether the caller is a rebalance listener."""
        return self._listener_task is not None and self._listener_task is asyncio.current_task()

    def _reject_listener(self, action: str) -> None:
        if self.is_in_listener:
            raise RuntimeError(f"a rebalance listener cannot {action}: the call would wait for the listener itself")

    async def _notify(
        self, callback: Callable[[Sequence[TopicPartition]], object], partitions: Sequence[TopicPartition]
    ) -> None:
        """Run a listener method, keeping its exception for the application so that the rebalance completes."""
        task = self._listener_task = asyncio.current_task()
        assert task is not None
        try:
            result = callback(list(partitions))
            if inspect.isawaitable(result):
                await result
        except (RebalanceInProgress, IllegalGeneration, UnknownMemberId, FencedMemberEpoch) as error:
            _log.warning("a commit during a rebalance of group %s failed: %s", self._settings.group_id, error)
        except Exception as error:
            self._listener_error = self._listener_error or error
        except asyncio.CancelledError:
            if task.cancelling():
                raise
            self._listener_error = RuntimeError("the rebalance listener awaited a cancelled task or future")
        finally:
            self._listener_task = None

    def _raise_listener_error(self) -> None:
        error, self._listener_error = self._listener_error, None
        if error is not None:
            raise error

    # ---- called by the membership

    @property
    def owned(self) -> Sequence[TopicPartition]:
        return list(self._subscription.states) if self.is_subscribed else []

    async def revoke(self, partitions: Sequence[TopicPartition]) -> None:
        """Auto-commit, notify the listener and stop reading these partitions."""
        if self._settings.enable_auto_commit:
            try:
                await self.commit(self._positions(partitions))
            except KafkaError as error:
                _log.warning("auto-commit failed", extra={"partitions": partitions, "error": str(error)})
        if partitions and self._membership is not None:
            self._polled_as = self._membership.identity  # still the owner, so the listener may send offsets
            await self._notify(self._listener.on_revoked, partitions)
        gone = set(partitions)
        self._set_assignment([partition for partition in self._subscription.states if partition not in gone])

    async def lose(self) -> None:
        lost = self.owned
        self._set_assignment([])
        if lost:
            await self._notify(self._listener.on_lost, lost)

    async def assign(self, partitions: Sequence[TopicPartition]) -> None:
        """Add partitions, starting at their committed offsets."""
        await self._cluster.require_topics((partition.topic for partition in partitions), patience_ms=None)
        committed = await self.committed(partitions) if partitions else {}
        for state in self._set_assignment([*self._subscription.states, *partitions]):
            self.start_at(state, committed.get(state.partition))
        await self._notify(self._listener.on_assigned, partitions)
        self._kick()

    def start_at(self, state: PartitionState, committed: OffsetAndMetadata | None) -> None:
        """Seek to a committed offset, or apply `auto_offset_reset` if there is none."""
        self._committed.pop(state.partition, None)
        if committed is not None:
            self._committed[state.partition] = committed.offset
            state.seek(committed.offset, committed.leader_epoch)
        elif state.initial_offset is not None:
            state.seek(state.initial_offset)  # resolving "latest" again would skip the records read since
        elif (default := self._reset.timestamp_ms()) is not None:
            state.seek_to_time(default)
        else:
            raise OffsetOutOfRange(
                f"group {self._settings.group_id} has no offset for {state.partition} and auto_offset_reset is none"
            )

    # ---- offsets

    async def commit(self, offsets: Mapping[TopicPartition, OffsetAndMetadata] | None = None) -> None:
        """Commit these offsets, or all positions. Raises the first partition error."""
        wanted = self._positions(list(self._subscription.states)) if offsets is None else offsets
        self._cluster.check_open()
        async with self._commit_lock:  # a retried commit must not overwrite a later one
            await self._commit_with_retries(wanted)

    async def _commit_with_retries(self, wanted: Mapping[TopicPartition, OffsetAndMetadata]) -> None:
        for attempt in range(STALE_EPOCH_ATTEMPTS):
            results = await self._commit_once(wanted)
            errors = {partition: error for partition, error in results.items() if error is not None}
            if not errors:
                return
            error = next(iter(errors.values()))
            if not isinstance(error, StaleMemberEpoch):
                raise error
            wanted = {partition: wanted[partition] for partition in errors if partition in wanted}
            await asyncio.sleep(self._cluster.retry_delay_seconds(attempt + 1))
        raise StaleMemberEpoch("the member epoch changed during every commit attempt; commit again")

    async def _commit_once(
        self, offsets: Mapping[TopicPartition, OffsetAndMetadata]
    ) -> Mapping[TopicPartition, KafkaError | None]:
        membership = self._membership
        if membership is None:
            results = await commit_offsets(self._link, offsets)
        else:
            results = await commit_offsets(self._link, offsets, membership.identity)
        for partition, error in results.items():
            if error is None and partition in offsets:
                self._committed[partition] = offsets[partition].offset
        return results

    async def committed(self, partitions: Sequence[TopicPartition]) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the committed offsets of these partitions, or of all if none is given."""
        return await fetch_committed(self._link, partitions or None)

    def _positions(self, partitions: Sequence[TopicPartition]) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the positions that changed since the last commit."""
        states = [self._subscription.states[partition] for partition in partitions]
        return {
            state.partition: OffsetAndMetadata(state.position, state.position_epoch)
            for state in states
            if state.has_position and self._committed.get(state.partition) != state.position
        }

    def _set_commit_timer(self) -> None:
        self._is_commit_due = False
        if self._settings.enable_auto_commit:
            seconds = self._settings.auto_commit_interval_ms / 1000
            self._commit_timer = asyncio.get_running_loop().call_later(seconds, self._commit_soon)

    def _commit_soon(self) -> None:
        """Commit at the next poll, or now if a poll is waiting."""
        self._is_commit_due = True
        if self._gate.waiting:
            self._commit_in_background()

    def _commit_in_background(self) -> None:
        self._set_commit_timer()
        positions = self._positions(list(self._subscription.states))
        if positions and (self._committing is None or self._committing.done()):
            self._committing = asyncio.get_running_loop().create_task(self._commit_quietly(positions))

    async def _commit_quietly(self, positions: Mapping[TopicPartition, OffsetAndMetadata]) -> None:
        try:
            await self.commit(positions)
        except KafkaError as error:
            _log.warning("auto-commit failed", extra={"group": self._settings.group_id, "error": str(error)})
