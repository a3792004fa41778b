"""Reads the records that are waiting, and tells when there are no more.

A partition's end is looked up when it is first found assigned. The partition is paused when its next record is past
that end, so no later record is returned or committed. If the leader changes before the end is reached, or a fetch
shows a shorter log, the end is looked up again. It may only move back, because such a log might never grow that far.

An end may lie behind an open transaction. `open_transactions.py` explains how the read waits for it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple, Protocol

from ottla.client.arguments.forms import Partitions
from ottla.client.consumer.fetch_collector import FetchCollector
from ottla.client.consumer.fetcher import STALLED_FETCHES, describe_stall
from ottla.client.consumer.open_transactions import OpenTransactions, describe_blocked
from ottla.client.consumer.records import ConsumerBatch
from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.errors import BlockedByTransaction
from ottla.client.group.offsets import topic_id_of
from ottla.client.network.cluster import Cluster
from ottla.client.requests.list_offsets import OffsetAndTimestamp
from ottla.errors import RequestTimedOut
from ottla.model import TopicId, TopicPartition

CHECK_MS: Final = 100
"""How often the end is checked while no record arrives. The last offsets may be transaction markers."""


class LogVersion(NamedTuple):
    """A partition's log may get shorter only when one of these changes."""

    topic_id: TopicId
    leader_epoch: int


class Poll(Protocol):
    """Waits until `take` has a result."""

    async def __call__[T](self, take: Callable[[], T | None], timeout_ms: int | None) -> T | None: ...


class BacklogReader(Protocol):
    """The public calls of `Consumer` that a backlog uses."""

    async def end_offsets(self, partitions: Iterable[TopicPartition]) -> Mapping[TopicPartition, int]: ...

    async def offsets_for_times(
        self, timestamps_ms: Mapping[TopicPartition, int]
    ) -> Mapping[TopicPartition, OffsetAndTimestamp | None]: ...

    def pause(self, *partitions: Partitions) -> None: ...

    def resume(self, *partitions: Partitions) -> None: ...


class Backlog:
    """One read of a consumer's partitions up to their current ends, or up to the time `until_ms`."""

    def __init__(
        self,
        consumer: BacklogReader,
        cluster: Cluster,
        subscription: Subscription,
        collector: FetchCollector,
        open_transactions: OpenTransactions,
        *,
        poll: Poll,
        is_settled: Callable[[Sequence[TopicPartition]], Awaitable[bool]],
        is_busy: Callable[[], bool],
        until_ms: int | None,
    ) -> None:
        """`is_settled` returns whether the group's assignment is final and each given partition has an owner.

        While `is_busy` returns True, the end is not reached: a rebalance may yet put unfinished records back.
        """
        self._is_busy = is_busy
        self._consumer = consumer
        self._cluster = cluster
        self._subscription = subscription
        self._collector = collector
        self._open_transactions = open_transactions
        self._poll = poll
        self._is_settled = is_settled
        self._until_ms = until_ms
        self._ends: dict[TopicPartition, int] = {}
        self._versions: dict[TopicPartition, LogVersion] = {}
        """The log in which each end was looked up."""
        self._held: set[PartitionState] = set()
        """The partitions that are paused because they have reached their ends."""
        self._has_record_waiting = False
        """Whether the last poll has found a record below its end. A busy worker leaves it in the buffer."""
        self.refused_commits = 0
        """How often the group has refused the commit at the end, so that the read had to go on."""

    async def next[T](self, take: Callable[[int], T | None]) -> T | None:
        """Wait for a result of `take`, which gets the offset to stop at. Return None at the end."""
        take_waiting = partial(self._take, take)
        result = await self._poll(take_waiting, 0)
        if result is None and self._has_record_waiting:
            # This is not the end. `is_finished` would find that out too, but only by visiting every partition.
            result = await self._poll(take_waiting, CHECK_MS)
        while result is None and not await self.is_finished():
            result = await self._poll(take_waiting, CHECK_MS)
        return result

    async def next_batch(self, timeout_ms: int) -> ConsumerBatch | None:
        """Poll once, for callers that check `is_finished` between polls."""
        return await self._poll(partial(self._take, self._collector.take_batch), min(timeout_ms, CHECK_MS))

    async def ends(self) -> Mapping[TopicPartition, int]:
        """Return the offsets at which reading stops. A change of leader may lower them later."""
        await self._update_ends()
        return dict(self._ends)

    async def is_finished(self) -> bool:
        """Return whether every partition is at its end or paused by the application, and no other will be assigned.

        Raises `RequestTimedOut` if a broker keeps returning nothing below an end, and `BlockedByTransaction` if only
        records behind lasting transactions are left.
        """
        await self._update_ends()
        self._raise_if_stalled()
        for state in self._held:
            if not self._is_validated(state):  # validation would wait for the buffered records to be read
                self._collector.forget(state)
                state.rewind(state.position)
        self._release([state for state in self._held if not self._is_at_end(state)])  # moved by a seek, or unvalidated
        self._raise_if_blocked()
        return self._is_read() and await self._is_settled(list(self._ends)) and self._is_read()

    def is_holding(self, state: PartitionState) -> bool:
        """Return whether a partition is paused because it has reached its end."""
        return state in self._held

    def close(self) -> None:
        """Resume the partitions that were paused at their ends."""
        self._release(list(self._held))

    async def _update_ends(self) -> None:
        versions = {
            partition: version
            for partition, state in self._subscription.states.items()
            if ((version := self._version_of(partition)) != self._versions.get(partition) or self._has_run_out(state))
            and not self._is_at_end(state)
        }
        for partition, end in (await self._find_ends(list(versions))).items() if versions else ():
            if self._version_of(partition) == versions[partition]:  # otherwise it is unknown which leader responded
                self._ends[partition] = min(end, self._ends.get(partition, end))
                self._versions[partition] = versions[partition]

    def _has_run_out(self, state: PartitionState) -> bool:
        """Return whether the last fetch has shown no further offset, although the end is not reached.

        Without topic ids or leader epochs, nothing else reveals a recreated topic or a truncation.
        """
        return not state.is_paused and 0 <= state.high_watermark == state.position < self._ends.get(state.partition, 0)

    def _raise_if_stalled(self) -> None:
        since = asyncio.get_running_loop().time() - self._cluster.api_timeout_ms / 1000
        for state in self._subscription.states.values():
            is_stalled = state.empty_fetches >= STALLED_FETCHES and state.empty_since <= since and not state.is_paused
            if is_stalled and state.fetch_offset < (end := self._ends.get(state.partition, 0)):
                raise RequestTimedOut(describe_stall(state, end))

    def _raise_if_blocked(self) -> None:
        """Give up on lasting transactions, but only after the work on all other records, which may end them."""
        blocked: dict[TopicPartition, int] = {}
        for state in self._subscription.states.values():
            if state.is_paused or self._is_at_end(state):
                continue
            is_waiting = state.last_stable_offset <= state.position < self._ends.get(state.partition, 0)
            if not (is_waiting and self._open_transactions.is_overdue(state)):
                return
            blocked[state.partition] = state.last_stable_offset
        if blocked and not self._is_busy():
            raise BlockedByTransaction(describe_blocked(blocked))

    def _version_of(self, partition: TopicPartition) -> LogVersion:
        return LogVersion(topic_id_of(self._cluster, partition.topic), self._cluster.leader_epoch_of(partition))

    async def _find_ends(self, partitions: Sequence[TopicPartition]) -> Mapping[TopicPartition, int]:
        hidden = await self._open_transactions.hidden_ends(partitions, self._until_ms)
        ends = dict(await self._consumer.end_offsets(partitions))
        if self._until_ms is not None:
            found = await self._consumer.offsets_for_times(dict.fromkeys(partitions, self._until_ms))
            ends |= {partition: result.offset for partition, result in found.items() if result is not None}
        return {**ends, **hidden}

    def _take[T](self, take: Callable[[int], T | None]) -> T | None:
        self._has_record_waiting = False
        while (state := self._collector.peek_partition()) is not None:
            if (end := self._ends.get(state.partition)) is None:
                return None
            if (record := self._collector.peek_record()) is not None and record.offset < end:
                self._has_record_waiting = True
                return take(end)
            state.position = max(state.position, end)  # only markers and aborted records lie between
            self._held.add(state)
            self._consumer.pause(state.partition)
        return None

    def _is_read(self) -> bool:
        states = self._subscription.states.values()
        return not self._is_busy() and all(state.is_paused or self._is_at_end(state) for state in states)

    def _is_at_end(self, state: PartitionState) -> bool:
        """Return whether the partition has been read up to the end that was looked up.

        A position past that end may be out of range. It counts only once a fetch has shown that the log reaches it.
        """
        end = self._ends.get(state.partition)
        is_there = end is not None and (state.position == end or end < state.position <= state.high_watermark)
        return is_there and self._is_validated(state)

    def _is_validated(self, state: PartitionState) -> bool:
        """Return whether the position is valid in the log whose end was looked up."""
        leader_epoch = self._versions[state.partition].leader_epoch
        return state.leader_epoch > leader_epoch or not state.must_validate(leader_epoch)

    def _release(self, states: Sequence[PartitionState]) -> None:
        self._held.difference_update(states)
        assigned = self._subscription.states
        if partitions := [state.partition for state in states if assigned.get(state.partition) is state]:
            self._consumer.resume(partitions)
