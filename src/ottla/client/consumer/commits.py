"""Commits a consumer's offsets: when the application asks, and automatically.

Auto-commit runs when the application polls, which implies that it has processed the earlier records: periodically,
before a revocation, and on close. Commits are sent one at a time, so that a retried one never overwrites a later one.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from ottla.client.consumer import handover
from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.group.coordinator import CoordinatorLink
from ottla.client.group.gate import PollGate
from ottla.client.group.membership import REMOVALS, Committed, GroupMembership, GroupSettings, Partitions
from ottla.client.group.offsets import (
    NON_MEMBER,
    GroupMetadata,
    GroupMetadataWithEpochs,
    MemberIdentity,
    OffsetAndMetadata,
    commit_offsets,
    topic_id_of,
)
from ottla.client.logs import client_logger
from ottla.config.offset_reset import OffsetReset
from ottla.errors import (
    IllegalGeneration,
    InvalidCommitOffsetSize,
    KafkaError,
    OffsetMetadataTooLarge,
    RebalanceInProgress,
    RequestTimedOut,
    StaleMemberEpoch,
    UnknownMemberId,
    UnknownServerError,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from ottla.model import EARLIEST_TIMESTAMP, ZERO_TOPIC_ID, TopicPartition

_log = client_logger(__name__)

STALE_EPOCH_ATTEMPTS = 10
"""A commit is retried if the member's epoch or generation advances while it is in flight."""
LAST_COMMIT_SECONDS = 25.0
"""With the time for leaving, closing gives up after 30 seconds, as in Kafka's consumer."""
PROCESS_COMMIT_SECONDS = 15.0
"""The wait for the commit at the end of `process`. The whole stop must fit in the 30 seconds that Kubernetes allows."""
SECOND_TRY_SECONDS = 2.0
"""If that commit has failed, closing waits only this long."""


class Commit(NamedTuple):
    """The offsets to commit, with each partition's state and topic id at the time of the call.

    A partition gets a new state with each assignment, so a different state later means that it was reassigned.
    """

    offsets: Committed
    states: Mapping[TopicPartition, PartitionState]
    topic_ids: Partitions


class HandlerProgress(Protocol):
    """`Consumer.process` as the group sees it. Its positions run ahead of the finished records."""

    def to_commit(self, state: PartitionState) -> tuple[int, str]:
        """Return the offset and the metadata to commit for a partition that has a position."""

    async def drain(self, partitions: Sequence[TopicPartition], max_seconds: float) -> None:
        """End the work on partitions that are being revoked."""


class CommittingMember(Protocol):
    """The consumer's place in its group, which changes while commits are under way."""

    identity: MemberIdentity
    membership: GroupMembership | None
    """None unless the consumer has subscribed."""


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
        self._link = link
        self._cluster = link.cluster
        self._settings = settings
        self._subscription = subscription
        self._gate = gate
        self._member = member
        self._has_moving_start = reset.timestamp_ms() not in (None, EARLIEST_TIMESTAMP)
        """Whether a partition without a committed offset would start at a later record after a restart."""
        self._timer: asyncio.TimerHandle | None = None
        self._committing: asyncio.Task[None] | None = None
        self._stored: dict[TopicPartition, OffsetAndMetadata] = {}
        """What the coordinator is known to have stored for each partition."""
        self._commit_lock = asyncio.Lock()
        self._calls = 0
        self._keeps_own_offsets = False
        """Whether the application manages the offsets of the partitions that it assigns itself."""
        self._polls_before_assign = 0
        self._last_commit_seconds = LAST_COMMIT_SECONDS
        self._refused_length = math.inf
        """The length of the shortest list of finished records that the broker has refused."""
        self.committed_at: float | None = None
        """The loop time of the last commit that succeeded."""
        self.is_due = False
        """Whether the next poll must call `commit_in_background`."""
        self.progress: HandlerProgress | None = None

    # ---- what is committed automatically

    @property
    def _is_subscribed(self) -> bool:
        return self._member.membership is not None

    @property
    def auto_commits(self) -> bool:
        """Whether positions are committed automatically.

        A consumer that assigns itself partitions begins to do so at its first poll, unless it manages its own offsets.
        """
        is_reading = self._gate.polls > self._polls_before_assign and not self._keeps_own_offsets
        return self._is_auto_commit_enabled and (self._is_subscribed or is_reading)

    @property
    def _is_auto_commit_enabled(self) -> bool:
        return self._settings.enable_auto_commit or self.progress is not None

    def follow(self, progress: HandlerProgress | None) -> None:
        """Commit automatically what `progress` has finished, or with None return to the positions and the settings."""
        self.progress = progress
        if not self._settings.enable_auto_commit:
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None
            self.set_timer()

    def finished_offset(self, state: PartitionState) -> int:
        return self._to_commit(state)[0]

    def _to_commit(self, state: PartitionState) -> tuple[int, str]:
        if self.progress is None:
            return state.position, state.handover_at(state.position)
        return self.progress.to_commit(state)

    def note_stored(self, state: PartitionState, committed: OffsetAndMetadata | None) -> None:
        """Note what the coordinator has stored for a partition, whose position has just been set accordingly."""
        self._stored.pop(state.partition, None)
        if committed is not None:
            self._stored[state.partition] = committed
            state.saved_seek_count = state.seek_count
            if committed.metadata.startswith(handover.PREFIX):
                state.handover = committed.offset, committed.metadata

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
        if partition in self._stored:
            self.note_own_start()

    def note_own_start(self) -> None:
        """Apply the rule that an assigned consumer which chooses its own start does not auto-commit.

        It chooses one if, before its first poll, it seeks in a partition that has a committed offset or calls
        `seek_to_committed`. Such a program replays records or manages its offsets, so they must not move under it.
        """
        is_starting = self._gate.polls == self._polls_before_assign and self._timer is not None
        if is_starting and not self._is_subscribed and not self._keeps_own_offsets:
            self._keeps_own_offsets = True
            _log.warning(
                "auto-commit is off for group %s, because the consumer seeks before its first poll; "
                "set enable_auto_commit=False, and call commit if the group's offsets should move",
                self._settings.group_id,
            )

    def metadata(self) -> GroupMetadata:
        """Return the identity under which the partitions are owned.

        It stays the same after the member is removed, so that the coordinator rejects a late commit.
        """
        if self._is_subscribed and self._settings.enable_auto_commit:
            raise ValueError("committing offsets in a transaction requires GroupSettings(enable_auto_commit=False)")
        self._keeps_own_offsets = True
        metadata = GroupMetadataWithEpochs(self._settings.group_id, self._committer)
        metadata.with_epoch, metadata.cluster_id = self._with_epoch, self._cluster.cluster_id
        return metadata

    # ---- committing

    async def commit(self, offsets: Mapping[TopicPartition, OffsetAndMetadata] | None = None) -> None:
        """Commit these offsets, or all positions. Raises the first partition error."""
        if offsets is None:
            offsets = self._positions(list(self._subscription.states), only_changed=False)
        wanted = {partition: self._with_epoch(partition, offset) for partition, offset in offsets.items()}
        self._cluster.check_open()
        self._calls += 1
        await self._commit(self._prepare(wanted))

    async def commit_finished(self) -> None:
        """Auto-commit all partitions at the end of `process`."""
        if not await self._auto_commit(list(self._subscription.states), PROCESS_COMMIT_SECONDS):
            self._last_commit_seconds = SECOND_TRY_SECONDS

    def unsaved_starts(self, states: Iterable[PartitionState]) -> list[PartitionState]:
        """Return the partitions in which a restart would skip records, such as those that have started at "latest"."""
        if not self._has_moving_start or not self.auto_commits:
            return []
        return [state for state in states if state.saved_seek_count != state.seek_count and state.has_position]

    async def save_starts(self, states: Sequence[PartitionState]) -> None:
        """Commit these partitions. Raises an error that may pass, and only logs one that will not."""
        seek_counts = {state: state.seek_count for state in states}
        try:
            await self.commit(self._positions([state.partition for state in states]))
        except KafkaError as error:
            if error.retriable and not isinstance(error, UnknownTopicOrPartition | UnknownTopicId):
                raise
            if self._is_subscribed and isinstance(error, (*REMOVALS, RebalanceInProgress, StaleMemberEpoch)):
                await asyncio.sleep(self._cluster.retry_delay_seconds(1))
                return  # they stay unsaved until the rebalance has ended
            self._warn_uncommitted(error)
        for state, seek_count in seek_counts.items():
            state.saved_seek_count = seek_count

    async def auto_commit(self, partitions: Sequence[TopicPartition], *, is_last: bool) -> None:
        """Commit the changed positions if auto-commit is on, and log a failure. `is_last` limits the wait."""
        await self._auto_commit(partitions, self._last_commit_seconds if is_last else None)

    async def _auto_commit(self, partitions: Sequence[TopicPartition], seconds: float | None) -> bool:
        """Return False after a failure."""
        try:
            if self.auto_commits:
                async with asyncio.timeout(seconds):
                    await self.commit(self._positions(partitions))
        except TimeoutError:
            self._warn_uncommitted(RequestTimedOut(f"not confirmed within {seconds:.0f} s"))
        except KafkaError as error:
            self._warn_uncommitted(error)
        else:
            return True
        return False

    @property
    def _committer(self) -> MemberIdentity:
        """Partitions that the application assigned itself are committed as a non-member."""
        return NON_MEMBER if self._subscription.states and not self._is_subscribed else self._member.identity

    def _prepare(self, offsets: Committed) -> Commit:
        assigned = self._subscription.states
        states = {partition: assigned[partition] for partition in offsets if partition in assigned}
        topic_ids = {partition: state.topic_id for partition, state in states.items()}
        return Commit(offsets, states if self._is_subscribed else {}, topic_ids)

    async def _commit(self, commit: Commit) -> None:
        async with self._cluster.time_limit(progress=self._cluster.progress), self._commit_lock:
            attempt = 0
            while errors := await self._commit_once(commit):
                commit = commit._replace(offsets={key: one for key, one in commit.offsets.items() if key in errors})
                if shorter := self._without_refused(commit.offsets, errors):
                    commit = commit._replace(offsets={**commit.offsets, **shorter})
                    continue
                attempt += 1
                error = next(iter(errors.values()))
                is_overtaken = isinstance(error, StaleMemberEpoch) or (
                    isinstance(error, RebalanceInProgress | IllegalGeneration) and errors.keys() <= commit.states.keys()
                )
                if not is_overtaken or attempt == STALE_EPOCH_ATTEMPTS:
                    raise error
                await asyncio.sleep(self._cluster.retry_delay_seconds(attempt))

    def _without_refused(self, offsets: Committed, errors: Mapping[TopicPartition, KafkaError]) -> Committed:
        """Return the offsets whose lists of finished records were too long for the broker, without those lists.

        Kafka 4 responds with UNKNOWN_SERVER_ERROR if the lists of all partitions exceed the size of one record batch.
        """
        refused = {
            partition: one
            for partition, one in offsets.items()
            if isinstance(errors[partition], OffsetMetadataTooLarge | InvalidCommitOffsetSize | UnknownServerError)
            and one.metadata.startswith(handover.PREFIX)
        }
        if refused and self._refused_length == math.inf:
            _log.warning(
                "group %s cannot store which records are finished beyond its offsets, so the next owner repeats them; "
                "raise the broker's offset.metadata.max.bytes to %d, or lower max_pending_records: %s",
                self._settings.group_id,
                handover.MAX_LENGTH,
                errors[next(iter(refused))],
            )
        self._refused_length = min([self._refused_length, *(len(one.metadata) for one in refused.values())])
        return {partition: one._replace(metadata="") for partition, one in refused.items()}

    async def _commit_once(self, commit: Commit) -> dict[TopicPartition, KafkaError]:
        """Commit under the member's current identity, and return the partitions' errors.

        Raises if a partition was taken away since the call, even if it has returned: another member may have committed
        a later offset in between, and the coordinator would let this commit overwrite it.
        """
        membership, (offsets, states, topic_ids) = self._member.membership, commit
        if offsets and membership is not None and (removal := membership.removal) is not None:
            raise type(removal)(f"cannot commit: {removal}")
        for partition in offsets:
            if partition in states and states[partition] is not self._subscription.states.get(partition):
                raise RebalanceInProgress(f"cannot commit: {partition} has been taken from this consumer")
            self._stored.pop(partition, None)  # unknown if the response is lost
        identity = NON_MEMBER if membership is None else self._member.identity
        results = await commit_offsets(self._link, offsets, identity, topic_ids)
        for partition, error in results.items():
            if error is None and partition in offsets:
                self._stored[partition] = offsets[partition]
                self.committed_at, self._last_commit_seconds = asyncio.get_running_loop().time(), LAST_COMMIT_SECONDS
            is_still_owned = partition in states and states[partition] is self._subscription.states.get(partition)
            if isinstance(error, UnknownMemberId) and is_still_owned and membership is not None:
                membership.reject(error)
        return {partition: error for partition, error in results.items() if error is not None}

    def _positions(self, partitions: Sequence[TopicPartition], *, only_changed: bool = True) -> Committed:
        """Return the positions to commit.

        Automatic commits omit unchanged ones, so an idle member sends none. The application's own commit includes
        them, because a previous owner's late commit may have replaced the stored offset.
        """
        positions = {}
        for partition in partitions:
            state = self._subscription.states[partition]
            if not state.has_position or self._is_replaced(state):
                continue
            offset, metadata = self._to_commit(state)
            leader_epoch = state.epochs.before(offset) if offset != state.bare_offset else -1
            position = OffsetAndMetadata(offset, leader_epoch, metadata if len(metadata) < self._refused_length else "")
            if not self._is_stored(state, position):
                positions[partition] = self._with_epoch(partition, position)
            elif not only_changed:
                positions[partition] = self._stored[partition]  # keeps its metadata
        return positions

    def _is_stored(self, state: PartitionState, position: OffsetAndMetadata) -> bool:
        """Return whether the group already has this position as its committed offset.

        The leader epoch must match too: after a truncation, the position can reach the same offset in other records.
        """
        known = self._stored.get(state.partition) if self._is_subscribed else None
        if known is None or known.offset != position.offset:
            return False
        has_own_text = bool(handover.without_list(known.metadata))  # no list replaces the application's text
        is_same_log = known.leader_epoch in (-1, state.epochs.before(known.offset))
        return is_same_log and (has_own_text or known.metadata == position.metadata)

    def _with_epoch(self, partition: TopicPartition, offset: OffsetAndMetadata) -> OffsetAndMetadata:
        """Add the leader epoch to an offset that lacks it, so that the next owner notices a truncation.

        Only a partition with several replicas can have an unclean election. Other offsets are stored as they are given.
        """
        state, info = self._subscription.states.get(partition), self._cluster.partition_info(partition)
        is_unreplicated = info is not None and len(info.replicas) < 2  # stale metadata may lack the topic
        if state is None or is_unreplicated or self._is_replaced(state):
            return offset
        is_missing = offset.leader_epoch < 0 and 0 <= offset.offset <= state.fetch_offset
        return offset._replace(leader_epoch=state.epochs.before(offset.offset)) if is_missing else offset

    def _is_replaced(self, state: PartitionState) -> bool:
        """Return whether the position belongs to an earlier topic of the same name."""
        current = topic_id_of(self._cluster, state.partition.topic)
        return (
            current != state.topic_id
            and current != ZERO_TOPIC_ID
            and (state.is_pinned or state.topic_id != ZERO_TOPIC_ID)
        )

    # ---- the timer

    def set_timer(self) -> None:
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
        self.set_timer()
        positions = self._positions(list(self._subscription.states))
        if positions and self.auto_commits and (self._committing is None or self._committing.done()):
            commit = self._commit_quietly(self._prepare(positions), self._calls)
            self._committing = asyncio.get_running_loop().create_task(commit)

    async def _commit_quietly(self, commit: Commit, calls: int) -> None:
        try:
            if calls == self._calls:  # else a later commit has overtaken this task
                await self._commit(commit)
        except KafkaError as error:
            self._warn_uncommitted(error)

    def _warn_uncommitted(self, error: KafkaError) -> None:
        _log.warning(
            "auto-commit failed for group %s, so records may be read again: %s", self._settings.group_id, error
        )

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
            self._timer, self.is_due = None, False
            try:
                await self.auto_commit(list(self._subscription.states), is_last=True)
            finally:
                self.cancel()
