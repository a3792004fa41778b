"""Decides when a consumer commits its offsets: when the application asks, and automatically.

Auto-commit runs when the application polls, which implies that it has processed the earlier records: periodically,
before a revocation, and on close. `Commits` has three parts, each of which uses only the parts below it:

| Module | Job |
|---|---|
| `commit_hold_back.py` | Lowers the offsets that the application passes while `process` runs |
| `commit_positions.py` | Turns positions, or the progress of `process`, into offsets |
| `commit_sender.py` | Sends and retries commits, and remembers what is stored |
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence

from ottla.client.consumer import finished_list
from ottla.client.consumer.commit_hold_back import HoldBack
from ottla.client.consumer.commit_positions import CommitPositions, HandlerProgress
from ottla.client.consumer.commit_sender import REBALANCE_ERRORS, CommitSender, CommittingMember
from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.group.coordinator import CoordinatorLink
from ottla.client.group.gate import PollGate
from ottla.client.group.membership import Committed, GroupSettings
from ottla.client.group.offsets import (
    GroupMetadata,
    GroupMetadataWithEpochs,
    OffsetAndMetadata,
)
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import Outage
from ottla.common.config.offset_reset import OffsetReset
from ottla.errors import (
    KafkaError,
    RequestTimedOut,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from ottla.model import EARLIEST_TIMESTAMP, NO_OFFSET, TopicPartition

_log = client_logger(__name__)

LAST_COMMIT_SECONDS = 25.0
"""With the time for leaving, closing gives up after 30 seconds, as in Kafka's consumer."""
PROCESS_COMMIT_SECONDS = 15.0
"""The wait for the commit at the end of `process`. The whole stop must fit in the 30 seconds that Kubernetes allows."""
SECOND_TRY_SECONDS = 2.0
"""If that commit has failed, closing waits only this long."""


class Commits:
    """The commits of one consumer."""

    def __init__(
        self,
        link: CoordinatorLink,
        settings: GroupSettings,
        subscription: Subscription,
        gate: PollGate,
        member: CommittingMember,
        reset: OffsetReset,
    ) -> None:
        self._cluster = link.cluster
        self._settings = settings
        self._is_manual = settings.enable_auto_commit is False
        """Whether the program has turned auto-commit off. Without a choice, only a worker can move the positions."""
        self._subscription = subscription
        self._gate = gate
        self._member = member
        self._sender = CommitSender(link, settings, subscription, member, self._note_accepted)
        self._positions = CommitPositions(link.cluster, subscription, self._sender)
        self._hold_back = HoldBack(link.cluster.loop_guard, subscription, member, self._positions, self._sender)
        self._has_moving_start = reset.timestamp_ms() not in (None, EARLIEST_TIMESTAMP)
        """Whether a partition without a committed offset would start at a later record after a restart."""
        self._timer: asyncio.TimerHandle | None = None
        self._committing: asyncio.Task[None] | None = None
        self._keeps_own_offsets = False
        """Whether the application manages the offsets of the partitions that it assigns itself."""
        self._polls_before_assign = 0
        self._last_commit_seconds = LAST_COMMIT_SECONDS
        self.is_due = False
        """Whether the next poll must call `commit_in_background`."""

    # ---- what is finished, and what is stored

    @property
    def progress(self) -> HandlerProgress | None:
        """The running call of `process` or `transform`."""
        return self._positions.progress

    @property
    def committed_at(self) -> float | None:
        """The loop time of the last commit that succeeded."""
        return self._sender.committed_at

    def finished_offset(self, state: PartitionState) -> int:
        return self._positions.finished_offset(state)

    def needs_renewal(self, partition: TopicPartition) -> bool:
        return self._sender.needs_renewal(partition)

    def outage_of(self, state: PartitionState) -> Outage | None:
        return self._sender.outage_of(state)

    def note_stored(self, state: PartitionState, committed: OffsetAndMetadata | None) -> None:
        """Note what the coordinator has stored for a partition, whose position has just been set accordingly."""
        self._sender.stored.pop(state.partition, None)
        if committed is not None:
            self._sender.stored[state.partition] = committed
            state.saved_seek_count = state.seek_count
            if committed.metadata.startswith(finished_list.PREFIX):
                state.finished_list = committed.offset, committed.metadata

    # ---- what is committed automatically

    @property
    def auto_commits(self) -> bool:
        """Whether positions are committed automatically.

        A consumer that assigns itself partitions begins to do so at its first poll, unless it manages its own offsets.
        """
        is_reading = self._gate.polls > self._polls_before_assign and not self._keeps_own_offsets
        return self._is_auto_commit_enabled and (self._member.membership is not None or is_reading)

    @property
    def _is_auto_commit_enabled(self) -> bool:
        return not self._is_manual or self._positions.progress is not None

    def follow(self, progress: HandlerProgress | None) -> None:
        """Commit automatically what `progress` has finished, or with None return to the positions and the settings."""
        self._hold_back.reset()
        self._positions.follow(progress)
        if self._is_manual:
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None
            self.set_timer()

    def note_assign(self, *, keeps_own_offsets: bool) -> None:
        """Note that the application has assigned itself partitions."""
        self._keeps_own_offsets |= keeps_own_offsets
        if self._timer is None:
            self._polls_before_assign = self._gate.polls
            self.set_timer()

    def note_seek(self, partition: TopicPartition) -> None:
        """Turn auto-commit off if a consumer with `assign` seeks away from a committed offset before it polls.

        Such a program may only be inspecting or replaying records, and must not move the group's offsets.
        """
        if partition in self._sender.stored:
            self.note_own_start()

    def note_own_start(self) -> None:
        """Apply the rule that an assigned consumer which chooses its own start does not auto-commit.

        It chooses one if, before its first poll, it seeks in a partition that has a committed offset or calls
        `seek_to_committed`. Such a program replays records or manages its offsets, so they must not move under it.
        """
        is_starting = self._gate.polls == self._polls_before_assign and self._timer is not None
        if is_starting and not self._sender.is_subscribed and not self._keeps_own_offsets:
            self._keeps_own_offsets = True
            _log.warning(
                "auto-commit is off for group %s, because the consumer seeks before its first poll; "
                "set enable_auto_commit=False, and call commit if the group's offsets should move",
                self._settings.group_id,
            )

    def leave_to_transactions(self) -> None:
        """Stop auto-committing assigned partitions. Raises `ValueError` for a member that auto-commits."""
        if self._sender.is_subscribed and not self._is_manual:
            raise ValueError("committing offsets in a transaction requires enable_auto_commit=False")
        self._keeps_own_offsets = True

    def metadata(self) -> GroupMetadataWithEpochs:
        """Return the identity under which the partitions are owned.

        It stays the same after the member is removed, so that the coordinator rejects a late commit.
        """
        metadata = GroupMetadataWithEpochs(self._settings.group_id, self._sender.committer)
        metadata.hold_back = self._hold_back.for_transaction
        metadata.with_epoch = self._positions.with_epoch
        metadata.cluster_id = self._cluster.cluster_id
        return metadata

    # ---- the transactions of `transform`

    def can_commit(self, state: PartitionState) -> bool:
        """Return False if the member has been removed, or the topic has been deleted."""
        membership = self._member.membership
        return (membership is None or membership.removal is None) and not self.is_deleted(state)

    def is_deleted(self, state: PartitionState) -> bool:
        """Return whether the partition's topic is gone, or has been replaced by a topic of the same name.

        A transaction names topics without their ids, so its offsets would apply to the new topic.
        """
        return self._cluster.partition_info(state.partition) is None or self._positions.is_replaced(state)

    async def look_for_deletions(self) -> None:
        await self._cluster.refresh()

    def stored_offset(self, state: PartitionState) -> int:
        """Return the committed offset, or without one the position at which the partition has started."""
        if (stored := self._sender.stored.get(state.partition)) is not None:
            return stored.offset
        return NO_OFFSET if state.initial_offset is None else state.initial_offset

    def identity_in_transaction(self) -> GroupMetadata:
        return GroupMetadata(self._settings.group_id, self._sender.committer)

    def offset_in_transaction(self, state: PartitionState, offset: int) -> OffsetAndMetadata:
        epoch = self._positions.epoch_at(state, offset)
        return self._positions.with_epoch(state.partition, OffsetAndMetadata(offset, epoch))

    def note_transaction(self, state: PartitionState, offset: int) -> None:
        """Note that a transaction has committed this offset."""
        self._sender.note_committed(state.partition, self.offset_in_transaction(state, offset))
        state.commit_outage = None

    async def wait_for_earlier(self) -> None:
        await self._sender.wait_for_earlier()

    # ---- committing

    async def commit(self, offsets: Mapping[TopicPartition, OffsetAndMetadata] | None = None) -> None:
        """Commit these offsets, or all positions. Raises the first partition error."""
        if offsets is None:
            await self._sender.send(self._positions.to_commit(list(self._subscription.states), only_changed=False))
        else:
            await self._hold_back.commit(offsets)

    async def commit_finished(self) -> None:
        """Auto-commit all partitions at the end of `process`."""
        if not await self._auto_commit(list(self._subscription.states), PROCESS_COMMIT_SECONDS):
            self._last_commit_seconds = SECOND_TRY_SECONDS

    def _note_accepted(self) -> None:
        """Give the last commit its full time again, because the coordinator responds."""
        self._last_commit_seconds = LAST_COMMIT_SECONDS

    def unsaved_starts(self, states: Iterable[PartitionState]) -> list[PartitionState]:
        """Return the partitions in which a restart would skip records, such as those that have started at "latest"."""
        if not self._has_moving_start or not self.auto_commits:
            return []
        return [state for state in states if state.saved_seek_count != state.seek_count and state.has_position]

    def lacks_start(self, state: PartitionState) -> bool:
        """Return whether a partition has an unsaved start and no committed offset at all."""
        return state.partition not in self._sender.stored and bool(self.unsaved_starts([state]))

    async def save_starts(self, states: Sequence[PartitionState]) -> None:
        """Commit these partitions. Raises an error that may pass, and only logs one that will not."""
        seek_counts = {state: state.seek_count for state in states}
        try:
            await self._sender.send(self._positions.to_commit([state.partition for state in states], is_start=True))
        except KafkaError as error:
            if error.retriable and not isinstance(error, UnknownTopicOrPartition | UnknownTopicId):
                raise
            if self._sender.is_subscribed and isinstance(error, REBALANCE_ERRORS):
                await asyncio.sleep(self._cluster.retry_delay_seconds(1))
                return  # they stay unsaved until the rebalance has ended
            self._warn_uncommitted(error)
        for state, seek_count in seek_counts.items():
            state.saved_seek_count = seek_count

    async def auto_commit(self, partitions: Sequence[TopicPartition], *, is_last: bool) -> None:
        """Commit the changed positions if auto-commit is on, and log a failure. `is_last` limits the wait."""
        await self._auto_commit(partitions, self._last_commit_seconds if is_last else None)

    async def _auto_commit(self, partitions: Sequence[TopicPartition], seconds: float | None) -> bool:
        """Make an automatic commit within `seconds`. After a failure, log it and return False."""
        began_at = asyncio.get_running_loop().time()
        try:
            offsets = self._automatic(partitions)
            if offsets or self.auto_commits:  # an empty commit still waits for the one that is under way
                async with asyncio.timeout(seconds):
                    await self._sender.send(offsets)
        except TimeoutError:
            last_error = self._cluster.limits.describe_last_error(since=began_at)
            self._warn_uncommitted(RequestTimedOut(f"not confirmed within {seconds:.0f} s{last_error}"))
        except KafkaError as error:
            self._warn_uncommitted(error)
        else:
            return True
        return False

    def _automatic(self, partitions: Sequence[TopicPartition]) -> Committed:
        """Return what an automatic commit sends: the changed positions, or with auto-commit off the held offsets."""
        if self.auto_commits:
            return self._positions.to_commit(partitions)
        return self._hold_back.held_offsets(partitions)

    def _warn_uncommitted(self, error: KafkaError) -> None:
        _log.warning(
            "auto-commit failed for group %s, so records may be read again: %s", self._settings.group_id, error
        )

    # ---- the timer

    def set_timer(self) -> None:
        """Schedule the next periodic commit, if auto-commit is on."""
        self.is_due = False
        if self._is_auto_commit_enabled:
            seconds = self._settings.auto_commit_interval_ms / 1000
            self._timer = asyncio.get_running_loop().call_later(seconds, self._commit_soon)

    def _commit_soon(self) -> None:
        """Commit at the next poll, or now if a poll is waiting."""
        self.is_due = True
        if self._gate.waiting:
            self.commit_in_background()

    def commit_in_background(self) -> None:
        """Start the periodic commit, unless the previous one is still under way, and schedule the next."""
        self.set_timer()
        is_free = self._committing is None or self._committing.done()
        if is_free and (offsets := self._automatic(list(self._subscription.states))):
            self._committing = self._sender.send_in_background(offsets, self._warn_uncommitted)

    def cancel(self) -> None:
        """Stop the timer and the commit that it has started."""
        for pending in (self._committing, self._timer):
            if pending is not None:
                pending.cancel()
        self._committing = self._timer = None
        self.is_due = False

    async def end_assigned(self) -> None:
        """Make the last automatic commit of partitions that the application has assigned itself."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self.is_due = False
            try:
                await self.auto_commit(list(self._subscription.states), is_last=True)
            finally:
                self.cancel()
