"""Commits a consumer's offsets: when the application asks, and automatically.

Auto-commit runs when the application polls, which implies that it has processed the earlier records: periodically,
before a revocation, and on close. Commits are sent one at a time, so that a retried one never overwrites a later one.

While `process` runs, an offset that the application passes is *held back* to the limit of `commit_limit.py`. A handler
that commits its own record *claims* it. No commit names that record again while the claim is open or once it is stored,
because the record would be repeated after a crash: a second mail, or a second copy of a transaction's output.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import NamedTuple, Protocol
from weakref import WeakSet

from ottla.client.consumer import finished_list
from ottla.client.consumer.commit_limit import NOTHING, CommitFacts, commit_limit
from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.group.coordinator import CoordinatorLink
from ottla.client.group.gate import PollGate
from ottla.client.group.membership import CLASSIC, REMOVALS, Committed, GroupMembership, GroupSettings, Partitions
from ottla.client.group.offsets import (
    NON_MEMBER,
    GroupMetadata,
    GroupMetadataWithEpochs,
    MemberIdentity,
    OffsetAndMetadata,
    OnEnd,
    commit_offsets,
    topic_id_of,
)
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import Outage, outage_from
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
from ottla.model import EARLIEST_TIMESTAMP, NO_OFFSET, ZERO_TOPIC_ID, TopicPartition
from ottla.system.timeouts import timeout_after

_log = client_logger(__name__)

STALE_EPOCH_ATTEMPTS = 10
"""A commit is retried if the member's epoch or generation advances while it is in flight."""
LAST_COMMIT_SECONDS = 25.0
"""With the time for leaving, closing gives up after 30 seconds, as in Kafka's consumer."""
PROCESS_COMMIT_SECONDS = 15.0
"""The wait for the commit at the end of `process`. The whole stop must fit in the 30 seconds that Kubernetes allows."""
SECOND_TRY_SECONDS = 2.0
"""If that commit has failed, closing waits only this long."""
RENEWAL_SECONDS = 600.0
"""How often an unchanged offset is committed again, if it could otherwise expire."""
REBALANCE_ERRORS = (*REMOVALS, RebalanceInProgress, StaleMemberEpoch)
"""A commit fails with these when the group has moved on, which is no fault."""


class Commit(NamedTuple):
    """The offsets to commit, with each partition's state and topic id at the time of the call.

    A partition gets a new state with each assignment, so a different state later means that it was reassigned.
    """

    offsets: Committed
    states: Mapping[TopicPartition, PartitionState]
    topic_ids: Partitions


class HandlerProgress(Protocol):
    """`Consumer.process` as the group sees it. Its positions run ahead of the finished records."""

    given_up: dict[TopicPartition, int]
    is_transform: bool
    """Whether transactions commit the offsets, so that no other commit may."""

    @property
    def is_in_handler(self) -> bool:
        """Whether the caller is one of its handlers."""

    @property
    def is_in_abandoned_handler(self) -> bool:
        """Whether the caller is one whose record will be read again."""

    def to_commit(self, state: PartitionState) -> tuple[int, str]:
        """Return the offset and the metadata to commit for a partition that has a position."""

    def finished_offset(self, state: PartitionState) -> int:
        """Return only that offset."""

    def list_at(self, state: PartitionState, offset: int) -> str:
        """Return the metadata for a commit of the offset after the first unfinished record."""

    def first_running(self, state: PartitionState, *, only_own: bool) -> int:
        """Return the offset of the first unfinished record if it is running, and otherwise `NO_OFFSET`."""

    async def drain_revoked(self, partitions: Sequence[TopicPartition], max_seconds: float) -> None:
        """End the work on partitions that are being revoked."""


class CommittingMember(Protocol):
    """The consumer's place in its group, which changes while commits are under way."""

    identity: MemberIdentity
    membership: GroupMembership | None
    """None unless the consumer has subscribed."""
    notifying: dict[TopicPartition, str]
    """While the listener runs, whether each of its partitions is "assigned", "revoked" or "lost"."""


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
        self._renewed_at: dict[TopicPartition, float] = {}
        """The loop time at which this consumer has last committed each partition."""
        self._commit_lock = asyncio.Lock()
        self._calls = 0
        """Counts the commits that a caller awaits. A background commit that was prepared before one is dropped."""
        self._keeps_own_offsets = False
        """Whether the application manages the offsets of the partitions that it assigns itself."""
        self._polls_before_assign = 0
        self._last_commit_seconds = LAST_COMMIT_SECONDS
        self._refused_length = math.inf
        """The length of the shortest list of finished records that the broker has refused."""
        self._sending: tuple[Commit, float] | None = None
        """The commit that is under way, and the loop time at which it began."""
        self._has_warned_of_transaction = self._has_warned_of_transform = False
        self._is_transforming = False
        """Whether the running call is one of `transform`, or the last one was."""
        self.committed_at: float | None = None
        """The loop time of the last commit that succeeded."""
        self.is_due = False
        """Whether the next poll must call `commit_in_background`."""
        self.progress: HandlerProgress | None = None
        self._ended: WeakSet[HandlerProgress] = WeakSet()
        """Earlier calls of `process`. One lives on while a thread still runs a handler that it has abandoned."""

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
        if self.progress is not None:
            self._ended.add(self.progress)
        self.progress = progress
        if progress is not None:
            self._is_transforming = progress.is_transform
        for state in self._subscription.states.values():
            state.held_commit = None
        if not self._settings.enable_auto_commit:
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None
            self.set_timer()

    def finished_offset(self, state: PartitionState) -> int:
        return state.position if self.progress is None else self.progress.finished_offset(state)

    def _to_commit(self, state: PartitionState) -> tuple[int, str]:
        if self.progress is None:
            return state.position, state.finished_list_at(state.position)
        return self.progress.to_commit(state)

    def note_stored(self, state: PartitionState, committed: OffsetAndMetadata | None) -> None:
        """Note what the coordinator has stored for a partition, whose position has just been set accordingly."""
        self._stored.pop(state.partition, None)
        if committed is not None:
            self._stored[state.partition] = committed
            state.saved_seek_count = state.seek_count
            if committed.metadata.startswith(finished_list.PREFIX):
                state.finished_list = committed.offset, committed.metadata

    def needs_renewal(self, partition: TopicPartition) -> bool:
        """Return whether to commit a stored offset again, so that it outlasts the next time that the group is empty.

        A classic group keeps its offsets for their retention once it is empty. In any other, that period begins at
        each offset's commit. The age of an offset that another consumer has committed is unknown.
        """
        if partition not in self._stored or (self._is_subscribed and self._settings.group_protocol == CLASSIC):
            return False
        return asyncio.get_running_loop().time() - self._renewed_at.get(partition, -math.inf) >= RENEWAL_SECONDS

    def _is_renewal(self, partition: TopicPartition, offset: OffsetAndMetadata) -> bool:
        return self._is_subscribed and self._stored.get(partition) == offset and self.needs_renewal(partition)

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

    def leave_to_transactions(self) -> None:
        """Stop auto-committing assigned partitions. Raises `ValueError` for a member that auto-commits."""
        if self._is_subscribed and self._settings.enable_auto_commit:
            raise ValueError("committing offsets in a transaction requires GroupSettings(enable_auto_commit=False)")
        self._keeps_own_offsets = True

    def metadata(self) -> GroupMetadataWithEpochs:
        """Return the identity under which the partitions are owned.

        It stays the same after the member is removed, so that the coordinator rejects a late commit.
        """
        metadata = GroupMetadataWithEpochs(self._settings.group_id, self._committer)
        metadata.hold_back = self._hold_back_in_transaction
        metadata.with_epoch = self._with_epoch
        metadata.cluster_id = self._cluster.cluster_id
        return metadata

    # ---- the transactions of `transform`

    def can_commit(self, state: PartitionState) -> bool:
        """Return False if the member has been removed, or the topic has been deleted."""
        membership = self._member.membership
        return (membership is None or membership.removal is None) and not self.is_deleted(state)

    def is_deleted(self, state: PartitionState) -> bool:
        """A transaction names topics without their ids, so its offsets would apply to a new topic of the same name."""
        return self._cluster.partition_info(state.partition) is None or self._is_replaced(state)

    async def look_for_deletions(self) -> None:
        await self._cluster.refresh()

    def stored_offset(self, state: PartitionState) -> int:
        """Return the committed offset, or without one the position at which the partition has started."""
        if (stored := self._stored.get(state.partition)) is not None:
            return stored.offset
        return NO_OFFSET if state.initial_offset is None else state.initial_offset

    def identity_in_transaction(self) -> GroupMetadata:
        return GroupMetadata(self._settings.group_id, self._committer)

    def offset_in_transaction(self, state: PartitionState, offset: int) -> OffsetAndMetadata:
        return self._with_epoch(state.partition, OffsetAndMetadata(offset, self._epoch_at(state, offset)))

    def note_transaction(self, state: PartitionState, offset: int) -> None:
        """Note that a transaction has committed this offset."""
        self._stored[state.partition] = self.offset_in_transaction(state, offset)
        state.commit_outage = None
        self.committed_at = self._renewed_at[state.partition] = asyncio.get_running_loop().time()

    def _is_left_to_transactions(self, state: PartitionState) -> bool:
        """Return whether `transform` runs, or the position has not moved since it ended.

        That position may lie before the offset of a transaction whose outcome is unknown.
        """
        return self._is_transforming and (self.progress is not None or state.position == state.processed_to)

    def _without_forbidden(self, offsets: Committed) -> Committed:
        """Raise for an abandoned handler. It would move the next owner's offset back, and then act on its record."""
        if self.progress is not None and self.progress.is_in_abandoned_handler:
            raise RebalanceInProgress("the handler is abandoned and its record will be read again, so it cannot commit")
        allowed = {key: one for key, one in offsets.items() if commit_limit(self._facts(key)) != NOTHING}
        if len(allowed) < len(offsets) and not self._has_warned_of_transform:
            self._has_warned_of_transform = True
            _log.warning(
                "a commit is ignored, because `transform` commits each offset in the transaction of its outputs"
            )
        return allowed

    # ---- holding back the application's offsets

    def _facts(self, partition: TopicPartition, *, only_own: bool = True) -> CommitFacts:
        state = self._subscription.states.get(partition)
        abandoned_by = next((ended for ended in self._ended if ended.is_in_handler), None)
        progress = abandoned_by or self.progress
        own_record = finished = NO_OFFSET
        if progress is not None and abandoned_by is None and state is not None:
            own_record, finished = progress.first_running(state, only_own=only_own), progress.finished_offset(state)
        return CommitFacts(
            event=self._member.notifying.get(partition),
            is_processing=self.progress is not None,
            is_transforming=self._is_transforming if progress is None else progress.is_transform,
            is_abandoned=abandoned_by is not None,
            is_assigned=state is not None,
            own_record=own_record,
            finished=finished,
            given_up=NO_OFFSET if progress is None else progress.given_up.get(partition, NO_OFFSET),
            ended_at=state.position if state is not None and state.position == state.processed_to else NO_OFFSET,
        )

    def _hold_back(self, partition: TopicPartition, wanted: OffsetAndMetadata) -> OffsetAndMetadata:
        """Return what to commit now for an offset of the application. A later automatic commit makes up the rest."""
        state, facts = self._subscription.states.get(partition), self._facts(partition)
        if (limit := commit_limit(facts)) == NO_OFFSET:
            return wanted
        is_too_far = wanted.offset > limit
        if state is None:
            return OffsetAndMetadata(limit) if is_too_far else wanted
        state.held_commit = wanted if is_too_far and self.progress is not None else None
        would_erase_list = wanted.offset == limit and not wanted.metadata
        if not is_too_far and not would_erase_list:
            return wanted
        if self.progress is not None and facts.own_record != NO_OFFSET:
            metadata = self.progress.list_at(state, limit)
            return OffsetAndMetadata(limit, metadata=metadata if len(metadata) < self._refused_length else "")
        return self._positions([partition], only_changed=False).get(partition, OffsetAndMetadata(limit))

    async def _hold_back_in_transaction(self, offsets: Committed, on_end: OnEnd) -> Committed:
        """Lower the offsets that would pass an unfinished record.

        A handler may leave its transaction to another task or thread. So a caller that sends exactly the offset after
        the first unfinished record, while that is running, counts as its handler.
        """
        offsets = self._without_forbidden(offsets)
        allowed = dict(offsets)
        for partition, wanted in offsets.items():
            facts = self._facts(partition, only_own=False)
            if wanted.offset != facts.own_record + 1:
                facts = self._facts(partition)
            if (limit := commit_limit(facts)) == NO_OFFSET or wanted.offset <= limit:
                continue
            allowed[partition] = OffsetAndMetadata(limit)
            if not self._has_warned_of_transaction:
                self._has_warned_of_transaction = True
                _log.warning(
                    "a transaction commits offset %d of %s instead of %d, because `process` has not finished that "
                    'record, so a crash may repeat its output; use order="partition" to write each output once',
                    limit,
                    partition,
                    wanted.offset,
                )
        sent = self._without_claimed(allowed)
        if claims := self._claim(sent, only_own=False):
            on_end(partial(self._end_claims, claims))
            if asyncio.get_running_loop() is self._cluster.loop_guard.loop:  # a blocking producer has another
                await self.wait_for_earlier()
        return sent

    def _without_claimed(self, offsets: Committed) -> Committed:
        states = self._subscription.states
        if self.progress is None:
            return offsets
        return {key: one for key, one in offsets.items() if key not in states or not states[key].is_claimed(one.offset)}

    def _claim(self, offsets: Committed, *, only_own: bool) -> dict[PartitionState, OffsetAndMetadata]:
        """Claim the running records that these offsets pass, and return those offsets."""
        claims = {}
        for partition, offset in offsets.items():
            own_record = self._facts(partition, only_own=only_own).own_record
            if own_record != NO_OFFSET and offset.offset > own_record:
                state = self._subscription.states[partition]
                state.claimed_record = own_record
                claims[state] = offset
        return claims

    def _end_claims(self, claims: Mapping[PartitionState, OffsetAndMetadata], is_committed: bool) -> None:
        for state, offset in claims.items():
            if not state.is_claimed(offset.offset - 1):  # a seek or a later claim has replaced it
                continue
            if is_committed:
                state.committed_record = state.claimed_record
                self._stored[state.partition] = offset
            else:
                state.claimed_record = NO_OFFSET

    async def wait_for_earlier(self) -> None:
        """Wait for the commits that are under way, which could otherwise overwrite the offsets of a transaction."""
        self._calls += 1
        async with self._commit_lock:
            pass

    def _automatic(self, partitions: Sequence[TopicPartition]) -> Committed:
        """Return what an automatic commit sends: the changed positions, or with auto-commit off the held offsets."""
        if self.auto_commits:
            return self._positions(partitions)
        states = [self._subscription.states[partition] for partition in partitions]
        held = {state.partition: state.held_commit for state in states if state.held_commit is not None}
        return self._allowed(held)

    def _allowed(self, offsets: Committed) -> Committed:
        allowed = {key: self._with_epoch(key, self._hold_back(key, wanted)) for key, wanted in offsets.items()}
        return self._without_claimed(allowed)

    # ---- committing

    async def commit(self, offsets: Mapping[TopicPartition, OffsetAndMetadata] | None = None) -> None:
        """Commit these offsets, or all positions. Raises the first partition error."""
        if offsets is None:
            await self._commit_now(self._positions(list(self._subscription.states), only_changed=False))
            return
        allowed = self._allowed(self._without_forbidden(offsets))
        claims = self._claim(allowed, only_own=True)
        try:
            await self._commit_now(allowed)
        finally:
            for state, offset in claims.items():  # an error may have been another partition's
                stored = self._stored.get(state.partition)
                self._end_claims({state: offset}, stored is not None and stored.offset == offset.offset)

    async def _commit_now(self, offsets: Committed) -> None:
        self._cluster.check_open()
        self._calls += 1
        await self._commit(self._prepare(offsets))

    async def commit_finished(self) -> None:
        """Auto-commit all partitions at the end of `process`."""
        if not await self._auto_commit(list(self._subscription.states), PROCESS_COMMIT_SECONDS):
            self._last_commit_seconds = SECOND_TRY_SECONDS

    def unsaved_starts(self, states: Iterable[PartitionState]) -> list[PartitionState]:
        """Return the partitions in which a restart would skip records, such as those that have started at "latest"."""
        if not self._has_moving_start or not self.auto_commits:
            return []
        return [state for state in states if state.saved_seek_count != state.seek_count and state.has_position]

    def lacks_start(self, state: PartitionState) -> bool:
        """Return whether a partition has an unsaved start and no committed offset at all."""
        return state.partition not in self._stored and bool(self.unsaved_starts([state]))

    async def save_starts(self, states: Sequence[PartitionState]) -> None:
        """Commit these partitions. Raises an error that may pass, and only logs one that will not."""
        seek_counts = {state: state.seek_count for state in states}
        try:
            await self._commit_now(self._positions([state.partition for state in states], is_start=True))
        except KafkaError as error:
            if error.retriable and not isinstance(error, UnknownTopicOrPartition | UnknownTopicId):
                raise
            if self._is_subscribed and isinstance(error, REBALANCE_ERRORS):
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
            offsets = self._automatic(partitions)
            if offsets or self.auto_commits:  # an empty commit still waits for the one that is under way
                async with timeout_after(seconds):
                    await self._commit_now(offsets)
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
        began_at = asyncio.get_running_loop().time()
        try:
            async with self._cluster.time_limit(progress=self._cluster.progress), self._commit_lock:
                self._sending = commit, asyncio.get_running_loop().time()
                try:
                    await self._commit_until_accepted(commit)
                finally:
                    self._sending = None
        except KafkaError as error:
            if not (self._is_subscribed and isinstance(error, REBALANCE_ERRORS)):
                self._note_failure(commit.offsets, outage_from(error)._replace(began_at=began_at))
            raise

    async def _commit_until_accepted(self, commit: Commit) -> None:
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

    def _note_failure(self, offsets: Committed, failure: Outage) -> None:
        for partition, offset in offsets.items():
            state = self._subscription.states.get(partition)
            is_accepted = self._stored.get(partition) == offset  # the error was another partition's
            if state is not None and not is_accepted:
                state.commit_outage = failure.after(state.commit_outage)

    def outage_of(self, state: PartitionState) -> Outage | None:
        """Return a partition's failures since its last commit, including those of a commit that is being retried."""
        failure = self._link.last_failure
        if self._sending is not None and failure is not None:
            commit, began_at = self._sending
            if state.partition in commit.offsets and failure.failed_at >= began_at:
                return failure._replace(began_at=began_at).after(state.commit_outage)
        return state.commit_outage

    def _without_refused(self, offsets: Committed, errors: Mapping[TopicPartition, KafkaError]) -> Committed:
        """Return the offsets whose lists of finished records were too long for the broker, without those lists.

        Kafka 4 responds with UNKNOWN_SERVER_ERROR if the lists of all partitions exceed the size of one record batch.
        """
        refused = {
            partition: one
            for partition, one in offsets.items()
            if isinstance(errors[partition], OffsetMetadataTooLarge | InvalidCommitOffsetSize | UnknownServerError)
            and one.metadata.startswith(finished_list.PREFIX)
        }
        if refused and self._refused_length == math.inf:
            _log.warning(
                "group %s cannot store which records are finished beyond its offsets, so the next owner repeats them; "
                "raise the broker's offset.metadata.max.bytes to %d, or lower max_pending_records: %s",
                self._settings.group_id,
                finished_list.MAX_LENGTH,
                errors[next(iter(refused))],
            )
        for one in refused.values():
            self._refused_length = min(self._refused_length, len(one.metadata))
        return {partition: one._replace(metadata="") for partition, one in refused.items()}

    async def _commit_once(self, commit: Commit) -> dict[TopicPartition, KafkaError]:
        """Commit under the member's current identity, and return the partitions' errors.

        Raises if a partition was taken away since the call, even if it has returned: another member may have committed
        a later offset in between, and the coordinator would let this commit overwrite it.
        """
        membership = self._member.membership
        offsets, states, topic_ids = commit
        if offsets and membership is not None and (removal := membership.removal) is not None:
            raise type(removal)(f"cannot commit: {removal}")
        for partition in offsets:
            if partition in states and states[partition] is not self._subscription.states.get(partition):
                raise RebalanceInProgress(f"cannot commit: {partition} has been taken from this consumer")
            if not self._is_renewal(partition, offsets[partition]):  # its next attempt needs the stored metadata
                self._stored.pop(partition, None)  # unknown if the response is lost
        identity = NON_MEMBER if membership is None else self._member.identity
        results = await commit_offsets(self._link, offsets, identity, topic_ids)
        for partition, error in results.items():
            if error is None and partition in offsets:
                self._stored[partition] = offsets[partition]
                if (state := self._subscription.states.get(partition)) is not None:
                    state.commit_outage = None
                self.committed_at = self._renewed_at[partition] = asyncio.get_running_loop().time()
                self._last_commit_seconds = LAST_COMMIT_SECONDS
            is_still_owned = partition in states and states[partition] is self._subscription.states.get(partition)
            if isinstance(error, UnknownMemberId) and is_still_owned and membership is not None:
                membership.reject(error)
        return {partition: error for partition, error in results.items() if error is not None}

    def _positions(
        self, partitions: Sequence[TopicPartition], *, only_changed: bool = True, is_start: bool = False
    ) -> Committed:
        """Return the positions to commit.

        Automatic commits omit unchanged ones, unless they need renewal. The application's own commit includes them,
        because a previous owner's late commit may have replaced the stored offset.
        """
        positions = {}
        for partition in partitions:
            state = self._subscription.states[partition]
            if not state.has_position or self._is_replaced(state):
                continue
            offset, metadata = self._to_commit(state)
            if state.is_claimed(offset) or (self._is_left_to_transactions(state) and not is_start):
                continue
            held = state.held_commit
            if held is not None and held.offset == offset and held.metadata:
                metadata = held.metadata
            elif len(metadata) >= self._refused_length:
                metadata = ""
            position = OffsetAndMetadata(offset, self._epoch_at(state, offset), metadata)
            if not self._is_stored(state, position):
                positions[partition] = self._with_epoch(partition, position)
            elif not only_changed or self.needs_renewal(partition):
                positions[partition] = self._stored[partition]  # keeps its metadata
        return positions

    @staticmethod
    def _epoch_at(state: PartitionState, offset: int) -> int:
        return state.epochs.before(offset) if offset != state.bare_offset else -1

    def _is_stored(self, state: PartitionState, position: OffsetAndMetadata) -> bool:
        """Return whether the group already has this position as its committed offset.

        The leader epoch must match too: after a truncation, the position can reach the same offset in other records.
        """
        known = self._stored.get(state.partition) if self._is_subscribed else None
        if known is None or known.offset != position.offset:
            return False
        # A finished list must not replace the metadata that the application has committed at this offset.
        has_own_text = known.metadata != "" and not known.metadata.startswith(finished_list.PREFIX)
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
        is_free = self._committing is None or self._committing.done()
        if is_free and (offsets := self._automatic(list(self._subscription.states))):
            commit = self._commit_quietly(self._prepare(offsets), self._calls)
            self._committing = asyncio.get_running_loop().create_task(commit)

    async def _commit_quietly(self, commit: Commit, calls: int) -> None:
        try:
            # The application may have committed between the creation of this task and its start. These older offsets
            # would then overwrite its newer ones.
            if calls == self._calls:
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
            self._timer = None
            self.is_due = False
            try:
                await self.auto_commit(list(self._subscription.states), is_last=True)
            finally:
                self.cancel()
