"""Applies group assignments to a consumer and commits its offsets.

New partitions start at the committed offset, or else at `auto_offset_reset`. Auto-commit runs when the application
polls, which implies that it has processed the earlier records: periodically, before a revocation, and on close.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress

from ottla.client.cluster import Cluster
from ottla.client.consumer.subscription import OffsetReset, PartitionState, Subscription
from ottla.client.group.classic import ClassicMembership
from ottla.client.group.consumer import ConsumerMembership
from ottla.client.group.coordinator import GroupLink
from ottla.client.group.membership import CLASSIC, GroupSettings, Membership, PollGate, RebalanceListener
from ottla.client.group.offsets import OffsetAndMetadata, commit_offsets, fetch_committed
from ottla.errors import KafkaError, OffsetOutOfRange, StaleMemberEpoch
from ottla.model import TopicPartition

_log = logging.getLogger(__name__)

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
        self._link = GroupLink(cluster, settings.group_id)
        self._gate = PollGate(wake, settings.max_poll_interval_ms)
        self._listener = RebalanceListener()
        self._membership: Membership | None = None
        self._task: asyncio.Task[None] | None = None
        self._failure: BaseException | None = None
        self._commit_timer: asyncio.TimerHandle | None = None
        self._is_commit_due = False
        self._committing: asyncio.Task[None] | None = None
        self._committed: dict[TopicPartition, int] = {}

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
        await self.unsubscribe()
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
        """Commit, tell the application, and leave."""
        membership, task = self._membership, self._task
        if membership is None or task is None:
            return
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        if self._commit_timer is not None:
            self._commit_timer.cancel()
        if self._committing is not None:
            await asyncio.gather(self._committing, return_exceptions=True)
        if self._failure is None:
            await self.revoke(self.owned)
            with suppress(KafkaError):
                await membership.leave()
        self._membership = self._task = self._failure = None

    async def close(self) -> None:
        """The same; nothing that goes wrong keeps a consumer from ending."""
        try:
            await self.unsubscribe()
        except KafkaError as error:
            _log.warning("leaving a group failed", extra={"group": self._settings.group_id, "error": str(error)})

    def _ended(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled():
            self._failure = task.exception()
            self._wake()

    # ---- called by the application

    async def at_poll(self) -> None:
        """The application asks for records: let a rebalance happen, commit if due. Raises what ended the membership."""
        self._gate.polls += 1
        if self._gate.is_wanted:
            await self._gate.pass_by()
        if self._is_commit_due:
            self._commit_in_background()
        if self._failure is not None:
            raise self._failure

    async def wait(self, news: Awaitable[bool]) -> bool:
        """Wait for records as the application does, which is then at the gate; returns what `news` gives."""
        self._gate.is_waiting = True
        try:
            has_news = await news
            await self.at_poll()
            return has_news
        finally:
            self._gate.is_waiting = False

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
        if partitions:
            await self._listener.on_revoked(partitions)
        gone = set(partitions)
        self._set_assignment([partition for partition in self._subscription.states if partition not in gone])

    async def lose(self) -> None:
        lost = self.owned
        self._set_assignment([])
        if lost:
            await self._listener.on_lost(lost)

    async def assign(self, partitions: Sequence[TopicPartition]) -> None:
        """Add partitions, starting at their committed offsets."""
        for topic in {partition.topic for partition in partitions}:
            await self._cluster.topic(topic)
        committed = await self.committed(partitions) if partitions else {}
        default = self._reset.timestamp_ms()
        for state in self._set_assignment([*self._subscription.states, *partitions]):
            known = committed.get(state.partition)
            if known is not None:
                self._committed[state.partition] = known.offset
                state.seek(known.offset, known.leader_epoch)
            elif default is not None:
                state.seek_to_time(default)
            else:
                group_id = self._settings.group_id
                raise OffsetOutOfRange(
                    f"group {group_id} has no offset for {state.partition} and auto_offset_reset is none"
                )
        await self._listener.on_assigned(partitions)
        self._kick()

    # ---- offsets

    async def commit(self, offsets: Mapping[TopicPartition, OffsetAndMetadata] | None = None) -> None:
        """Commit these offsets, or all positions. Raises the first partition error."""
        wanted = self._positions(list(self._subscription.states)) if offsets is None else offsets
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
        if self._gate.is_waiting:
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
