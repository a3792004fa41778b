"""Keeps the offsets that the application commits during `process` from skipping or repeating a record.

Handlers end in any order. If the handler of record 7 commits offset 8 while record 5 is running, a crash would skip
record 5. So the offset is *held back*: 5 is committed now, and automatic commits make up the rest. `commit_limit.py`
decides the limit.

If the handler of record 5 commits offset 6, it *claims* its record. The record still counts as unfinished until the
handler returns, so an automatic commit would move the offset back to 5, and a crash would then send a second mail. So
no commit names a claimed record. A claim is withdrawn if its commit fails or its transaction aborts.
"""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from weakref import WeakSet

from ottla.client.consumer.commit_limit import NOTHING, CommitFacts, commit_limit
from ottla.client.consumer.commit_positions import CommitPositions, HandlerProgress
from ottla.client.consumer.commit_sender import CommitSender, CommittingMember
from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.group.membership import Committed
from ottla.client.group.offsets import (
    OffsetAndMetadata,
    OnEnd,
)
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.loop_guard import LoopGuard
from ottla.errors import (
    RebalanceInProgress,
)
from ottla.model import NO_OFFSET, TopicPartition

_log = client_logger(__name__)


class HoldBack:
    """Checks and lowers the offsets that the application passes to `commit` or to a transaction."""

    def __init__(
        self,
        loop_guard: LoopGuard,
        subscription: Subscription,
        member: CommittingMember,
        positions: CommitPositions,
        sender: CommitSender,
    ) -> None:
        self._loop_guard = loop_guard
        self._subscription = subscription
        self._member = member
        self._positions = positions
        self._sender = sender
        self._has_warned_of_transaction = self._has_warned_of_transform = False
        self._ended: WeakSet[HandlerProgress] = WeakSet()
        """Earlier calls of `process`. One lives on while a thread still runs a handler that it has abandoned."""

    def reset(self) -> None:
        """Forget the held offsets, because a call of `process` is about to begin or end."""
        if self._positions.progress is not None:
            self._ended.add(self._positions.progress)
        for state in self._subscription.states.values():
            state.held_commit = None

    async def commit(self, offsets: Committed) -> None:
        """Commit as much of these offsets as is allowed now. Raises the first partition error."""
        allowed = self._allowed(self._without_forbidden(offsets))
        claims = self._claim(allowed, only_own=True)
        try:
            await self._sender.send(allowed)
        finally:
            for state, offset in claims.items():  # an error may have been another partition's
                stored = self._sender.stored.get(state.partition)
                self._end_claims({state: offset}, stored is not None and stored.offset == offset.offset)

    async def for_transaction(self, offsets: Committed, on_end: OnEnd) -> Committed:
        """Return the offsets that a transaction may commit, lowering any that would pass an unfinished record.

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
            if asyncio.get_running_loop() is self._loop_guard.loop:  # a blocking producer has another
                await self._sender.wait_for_earlier()
        return sent

    def held_offsets(self, partitions: Sequence[TopicPartition]) -> Committed:
        """Return what may be committed by now of the offsets that were held back."""
        states = [self._subscription.states[partition] for partition in partitions]
        held = {state.partition: state.held_commit for state in states if state.held_commit is not None}
        return self._allowed(held)

    # ---- limits

    def _facts(self, partition: TopicPartition, *, only_own: bool = True) -> CommitFacts:
        """Gather the facts for `commit_limit`. Without `only_own`, the caller counts as any record's handler."""
        state = self._subscription.states.get(partition)
        abandoned_by = next((ended for ended in self._ended if ended.is_in_handler), None)
        progress = abandoned_by or self._positions.progress
        own_record = finished = NO_OFFSET
        if progress is not None and abandoned_by is None and state is not None:
            own_record, finished = progress.first_running(state, only_own=only_own), progress.finished_offset(state)
        return CommitFacts(
            event=self._member.notifying.get(partition),
            is_processing=self._positions.progress is not None,
            is_transforming=self._positions.is_transforming if progress is None else progress.is_transform,
            is_abandoned=abandoned_by is not None,
            is_assigned=state is not None,
            own_record=own_record,
            finished=finished,
            given_up=NO_OFFSET if progress is None else progress.given_up.get(partition, NO_OFFSET),
            ended_at=state.position if state is not None and state.position == state.processed_to else NO_OFFSET,
        )

    def _without_forbidden(self, offsets: Committed) -> Committed:
        """Leave out the partitions that only the transactions of `transform` may commit, and warn of them once.

        Raises for an abandoned handler, which would move the next owner's offset back and then act on its record.
        """
        if self._positions.progress is not None and self._positions.progress.is_in_abandoned_handler:
            raise RebalanceInProgress("the handler is abandoned and its record will be read again, so it cannot commit")
        allowed = {key: one for key, one in offsets.items() if commit_limit(self._facts(key)) != NOTHING}
        if len(allowed) < len(offsets) and not self._has_warned_of_transform:
            self._has_warned_of_transform = True
            _log.warning(
                "a commit is ignored, because `transform` commits each offset in the transaction of its outputs"
            )
        return allowed

    def _allowed(self, offsets: Committed) -> Committed:
        """Return the offsets to send now: held back, with leader epochs, and without claimed records."""
        allowed = {
            key: self._positions.with_epoch(key, self._hold_back(key, wanted)) for key, wanted in offsets.items()
        }
        return self._without_claimed(allowed)

    def _hold_back(self, partition: TopicPartition, wanted: OffsetAndMetadata) -> OffsetAndMetadata:
        """Return what to commit now for an offset of the application. A later automatic commit makes up the rest."""
        state, facts = self._subscription.states.get(partition), self._facts(partition)
        if (limit := commit_limit(facts)) == NO_OFFSET:
            return wanted
        is_too_far = wanted.offset > limit
        if state is None:
            return OffsetAndMetadata(limit) if is_too_far else wanted
        state.held_commit = wanted if is_too_far and self._positions.progress is not None else None
        would_erase_list = wanted.offset == limit and not wanted.metadata
        if not is_too_far and not would_erase_list:
            return wanted
        if self._positions.progress is not None and facts.own_record != NO_OFFSET:
            finished = self._positions.progress.list_at(state, limit)
            return OffsetAndMetadata(limit, metadata=self._sender.storable(finished))
        return self._positions.to_commit([partition], only_changed=False).get(partition, OffsetAndMetadata(limit))

    # ---- claims

    def _without_claimed(self, offsets: Committed) -> Committed:
        """Leave out the offsets that would move the group back to a claimed record."""
        states = self._subscription.states
        if self._positions.progress is None:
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
        """Make these claims permanent if their offsets were committed, and otherwise withdraw them."""
        for state, offset in claims.items():
            if not state.is_claimed(offset.offset - 1):  # a seek or a later claim has replaced it
                continue
            if is_committed:
                state.committed_record = state.claimed_record
                self._sender.stored[state.partition] = offset
            else:
                state.claimed_record = NO_OFFSET
