"""Sends a consumer's commits, and remembers what the coordinator has stored. Its callers choose the offsets.

Commits are sent one at a time and in order, so that a retried commit never overwrites a later one.
"""

import asyncio
import math
from collections.abc import Callable, Mapping
from typing import NamedTuple, Protocol

from ottla.client.consumer import finished_list
from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.group.coordinator import CoordinatorLink
from ottla.client.group.membership import CLASSIC, REMOVALS, Committed, GroupMembership, GroupSettings, Partitions
from ottla.client.group.offsets import (
    NON_MEMBER,
    MemberIdentity,
    OffsetAndMetadata,
    commit_offsets,
)
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import Outage, outage_from
from ottla.errors import (
    IllegalGeneration,
    InvalidCommitOffsetSize,
    KafkaError,
    OffsetMetadataTooLarge,
    RebalanceInProgress,
    StaleMemberEpoch,
    UnknownMemberId,
    UnknownServerError,
)
from ottla.model import TopicPartition

_log = client_logger(__name__)

STALE_EPOCH_ATTEMPTS = 10
"""A commit is retried if the member's epoch or generation advances while it is in flight."""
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


class CommittingMember(Protocol):
    """The consumer's place in its group, which changes while commits are under way."""

    identity: MemberIdentity
    membership: GroupMembership | None
    """None unless the consumer has subscribed."""
    notifying: dict[TopicPartition, str]
    """While the listener runs, whether each of its partitions is "assigned", "revoked" or "lost"."""


class CommitSender:
    """The OffsetCommit requests of one consumer. Calls `on_accepted` whenever the coordinator accepts an offset."""

    def __init__(
        self,
        link: CoordinatorLink,
        settings: GroupSettings,
        subscription: Subscription,
        member: CommittingMember,
        on_accepted: Callable[[], None],
    ) -> None:
        self._link = link
        self._cluster = link.cluster
        self._settings = settings
        self._subscription = subscription
        self._member = member
        self._on_accepted = on_accepted
        self.stored: dict[TopicPartition, OffsetAndMetadata] = {}
        """What the coordinator is known to have stored for each partition."""
        self._renewed_at: dict[TopicPartition, float] = {}
        """The loop time at which this consumer has last committed each partition."""
        self._commit_lock = asyncio.Lock()
        self._calls = 0
        """Counts the commits that a caller awaits. A background commit that was prepared before one is dropped."""
        self._refused_length = math.inf
        """The length of the shortest list of finished records that the broker has refused."""
        self._sending: tuple[Commit, float] | None = None
        """The commit that is under way, and the loop time at which it began."""
        self.committed_at: float | None = None
        """The loop time of the last commit that succeeded."""

    @property
    def is_subscribed(self) -> bool:
        return self._member.membership is not None

    @property
    def committer(self) -> MemberIdentity:
        """The identity that commits name. A consumer that assigns itself partitions commits as a non-member."""
        return NON_MEMBER if self._subscription.states and not self.is_subscribed else self._member.identity

    # ---- what is stored

    def note_committed(self, partition: TopicPartition, offset: OffsetAndMetadata) -> None:
        """Note that this consumer has just committed an offset, directly or in a transaction."""
        self.stored[partition] = offset
        self.committed_at = self._renewed_at[partition] = asyncio.get_running_loop().time()

    def needs_renewal(self, partition: TopicPartition) -> bool:
        """Return whether to commit a stored offset again, so that it outlasts the next time that the group is empty.

        A classic group keeps its offsets for their retention once it is empty. In any other, that period begins at
        each offset's commit. The age of an offset that another consumer has committed is unknown.
        """
        if partition not in self.stored or (self.is_subscribed and self._settings.group_protocol == CLASSIC):
            return False
        return asyncio.get_running_loop().time() - self._renewed_at.get(partition, -math.inf) >= RENEWAL_SECONDS

    def _is_renewal(self, partition: TopicPartition, offset: OffsetAndMetadata) -> bool:
        return self.is_subscribed and self.stored.get(partition) == offset and self.needs_renewal(partition)

    def storable(self, finished: str) -> str:
        """Return a finished list unchanged, or "" if the broker has refused a list that was no longer."""
        return finished if len(finished) < self._refused_length else ""

    # ---- sending

    async def send(self, offsets: Committed) -> None:
        """Commit these offsets after the commits that are under way. Raises the first partition error."""
        self._cluster.check_open()
        self._calls += 1
        await self._commit(self._prepare(offsets))

    def send_in_background(self, offsets: Committed, on_error: Callable[[KafkaError], None]) -> asyncio.Task[None]:
        """Start a task that commits these offsets, and that passes a failure to `on_error`."""
        sending = self._commit_unless_overtaken(self._prepare(offsets), self._calls, on_error)
        return asyncio.get_running_loop().create_task(sending)

    async def _commit_unless_overtaken(
        self, commit: Commit, calls: int, on_error: Callable[[KafkaError], None]
    ) -> None:
        try:
            # The application may have committed between the creation of this task and its start. These older offsets
            # would then overwrite its newer ones.
            if calls == self._calls:
                await self._commit(commit)
        except KafkaError as error:
            on_error(error)

    async def wait_for_earlier(self) -> None:
        """Wait for the commits that are under way, which could otherwise overwrite the offsets of a transaction."""
        self._calls += 1
        async with self._commit_lock:
            pass

    def _prepare(self, offsets: Committed) -> Commit:
        assigned = self._subscription.states
        states = {partition: assigned[partition] for partition in offsets if partition in assigned}
        topic_ids = {partition: state.topic_id for partition, state in states.items()}
        return Commit(offsets, states if self.is_subscribed else {}, topic_ids)

    async def _commit(self, commit: Commit) -> None:
        """Send a commit in its turn and within the time limit, and note a failure for `outage_of`."""
        began_at = asyncio.get_running_loop().time()
        try:
            async with self._cluster.time_limit(progress=self._cluster.progress), self._commit_lock:
                self._sending = commit, asyncio.get_running_loop().time()
                try:
                    await self._commit_until_accepted(commit)
                finally:
                    self._sending = None
        except KafkaError as error:
            if not (self.is_subscribed and isinstance(error, REBALANCE_ERRORS)):
                self._note_failure(commit.offsets, outage_from(error)._replace(began_at=began_at))
            raise

    async def _commit_until_accepted(self, commit: Commit) -> None:
        """Send a commit, and retry the partitions that fail for a new epoch or for too long a finished list."""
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
                self.stored.pop(partition, None)  # unknown if the response is lost
        identity = NON_MEMBER if membership is None else self._member.identity
        results = await commit_offsets(self._link, offsets, identity, topic_ids)
        for partition, error in results.items():
            if error is None and partition in offsets:
                self.note_committed(partition, offsets[partition])
                if (state := self._subscription.states.get(partition)) is not None:
                    state.commit_outage = None
                self._on_accepted()
            is_still_owned = partition in states and states[partition] is self._subscription.states.get(partition)
            if isinstance(error, UnknownMemberId) and is_still_owned and membership is not None:
                membership.reject(error)
        return {partition: error for partition, error in results.items() if error is not None}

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

    # ---- failures, for the consumer's status

    def _note_failure(self, offsets: Committed, failure: Outage) -> None:
        """Add a failure to the commit outage of each partition whose offset was not stored."""
        for partition, offset in offsets.items():
            state = self._subscription.states.get(partition)
            is_accepted = self.stored.get(partition) == offset  # the error was another partition's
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
