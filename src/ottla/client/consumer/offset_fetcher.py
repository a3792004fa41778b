"""Resolves missing positions and validates existing ones after a leader change.

Validation asks the new leader where the last fetched leader epoch ends (KIP-320). An end before the position means that
the log was truncated: the consumer resumes at the divergent offset or raises `LogTruncated`. A partition is validated
once the application polls after its last buffered record, and nothing is fetched for it until then.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final

from ottla.client.consumer.epochs import EpochEnd
from ottla.client.consumer.fetch_buffer import FetchBuffer
from ottla.client.consumer.fetch_errors import FetchErrors, log_reset
from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.errors import LogTruncated
from ottla.client.network.cluster import Cluster
from ottla.client.network.connection import Connection
from ottla.client.requests.leaders import call_leaders, no_leader_error
from ottla.client.requests.list_offsets import OffsetAndTimestamp, list_offsets
from ottla.client.runtime.logs import client_logger
from ottla.common.config.offset_reset import OffsetReset
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from ottla.errors import KafkaError, LeaderNotAvailable, UnsupportedVersion, error_for_code
from ottla.model import LATEST_TIMESTAMP, IsolationLevel, TopicPartition

_log = client_logger(__name__)

NO_LEADER: Final = -1
NO_RETRY: Final = 0.0
"""A deadline in the past. `FetchErrors` retries each partition separately, so one cannot delay the others."""


type EpochEnds = dict[TopicPartition, "EpochEnd | KafkaError"]


async def find_epoch_ends(cluster: Cluster, epochs: Mapping[TopicPartition, int]) -> EpochEnds:
    """Return the end of each partition's leader epoch, or an error. Does not retry."""
    leader_epochs = {partition: cluster.leader_epoch_of(partition) for partition in epochs}
    return await call_leaders(cluster, epochs, partial(_request_epoch_ends, epochs, leader_epochs), NO_RETRY)


async def _request_epoch_ends(
    epochs: Mapping[TopicPartition, int],
    leader_epochs: Mapping[TopicPartition, int],
    connection: Connection,
    partitions: list[TopicPartition],
) -> EpochEnds:
    topics: defaultdict[str, list[OffsetForLeaderPartition]] = defaultdict(list)
    for partition in partitions:
        topics[partition.topic].append(
            OffsetForLeaderPartition(
                partition=partition.partition,
                current_leader_epoch=leader_epochs[partition],
                leader_epoch=epochs[partition],
            )
        )
    request = OffsetForLeaderEpochRequest(
        replica_id=-1, topics=[OffsetForLeaderTopic(topic=name, partitions=rows) for name, rows in topics.items()]
    )
    response = await connection.call(ApiKey.OFFSET_FOR_LEADER_EPOCH, request, OffsetForLeaderEpochResponse)
    return {
        TopicPartition(topic.topic, row.partition): error_for_code(row.error_code)
        or EpochEnd(row.leader_epoch, row.end_offset)
        for topic in response.topics
        for row in topic.partitions
    }


class OffsetFetcher:
    """Resolves and validates the positions of one consumer."""

    def __init__(
        self,
        cluster: Cluster,
        subscription: Subscription,
        isolation_level: IsolationLevel,
        reset: OffsetReset,
        buffer: FetchBuffer,
        errors: FetchErrors,
    ) -> None:
        self._cluster = cluster
        self._subscription = subscription
        self._isolation_level = isolation_level
        self._reset = reset
        self._buffer = buffer
        self._errors = errors
        self.before_reset: Callable[[Sequence[PartitionState]], Awaitable[None]] | None = None
        """Called before looked-up positions are applied. A partition that it moves is left alone."""

    def must_validate(self, state: PartitionState) -> bool:
        """Return whether the position has not been validated with the current leader."""
        return state.has_position and state.must_validate(self._cluster.leader_epoch_of(state.partition))

    def leader_of(self, state: PartitionState) -> int:
        """Return the partition's leader, or `NO_LEADER`."""
        leader = self._cluster.leader_of(state.partition)
        return NO_LEADER if leader is None else leader

    def _led_by(self, leader: int) -> list[PartitionState]:
        return [state for state in self._subscription.states.values() if self.leader_of(state) == leader]

    async def find_positions(self, leader: int) -> None:
        """Look up and validate the positions of one leader's partitions. For `NO_LEADER`, look for their leaders."""
        try:
            if leader == NO_LEADER:
                await self._find_leaders()
            else:
                await self._look_up(leader)
                await self._validate(leader)
        except KafkaError as error:
            for state in self._led_by(leader):
                self._errors.fail(state, error)

    async def look_up_ends(self) -> dict[PartitionState, OffsetAndTimestamp | KafkaError]:
        """Return the end of each assigned partition, or an error. Does not retry."""
        states = self._subscription.states
        timestamps = dict.fromkeys(states, LATEST_TIMESTAMP)
        try:
            results = await list_offsets(self._cluster, timestamps, self._isolation_level, NO_RETRY)
        except KafkaError as error:
            return dict.fromkeys(states.values(), error)
        return {states[partition]: result for partition, result in results.items()}

    async def _find_leaders(self) -> None:
        self._cluster.want(partition.topic for partition in self._subscription.states)
        await self._cluster.refresh()
        for state in self._led_by(NO_LEADER):
            self._errors.fail(state, no_leader_error(self._cluster, state.partition))

    async def _look_up(self, leader: int) -> None:
        states = [state for state in self._subscription.without_position() if self.leader_of(state) == leader]
        requested = {state.partition: state.discard_count for state in states}
        timestamps = {state.partition: state.reset_timestamp_ms or 0 for state in states}
        epochs = {partition: self._cluster.leader_epoch_of(partition) for partition in timestamps}
        results = await list_offsets(self._cluster, timestamps, self._isolation_level, NO_RETRY, checks_epoch=True)
        if self.before_reset is not None:
            await self.before_reset([one for one in states if not isinstance(results[one.partition], KafkaError)])
        for state in states:
            if state.discard_count == requested[key := state.partition]:
                self._apply_position(state, results[key], timestamps[key], epochs[key])

    def _apply_position(
        self, state: PartitionState, result: OffsetAndTimestamp | KafkaError, requested_ms: int, leader_epoch: int
    ) -> None:
        if isinstance(result, KafkaError):
            self._errors.take(state, result)
        elif result.offset < 0:  # no record is late enough
            assert requested_ms != LATEST_TIMESTAMP
            state.seek_to_time(LATEST_TIMESTAMP)
        else:
            log_reset(state, result.offset)
            state.seek(result.offset)
            state.epochs.add(result.offset, result.leader_epoch)
            state.leader_epoch = leader_epoch
            self._buffer.wake()

    async def _validate(self, leader: int) -> None:
        """Check the positions of partitions with a new leader for truncation."""

        def facts(state: PartitionState) -> tuple[int, int, int]:
            return state.discard_count, state.fetch_offset, self._cluster.leader_epoch_of(state.partition)

        requested = {one: facts(one) for one in self._led_by(leader) if one.is_drained and self.must_validate(one)}
        ends = await find_epoch_ends(self._cluster, {state.partition: state.epochs.latest for state in requested})
        for state, before in requested.items():
            # Meanwhile an earlier fetch may have brought further records, or this leader may have been replaced too.
            if facts(state) == before:
                self._apply_epoch_end(state, ends[state.partition], self._cluster.leader_epoch_of(state.partition))

    def _apply_epoch_end(self, state: PartitionState, end: EpochEnd | KafkaError, leader_epoch: int) -> None:
        """Accept the position, or move it back to where the leader's log diverges."""
        state.preferred_replica = None  # the new leader chooses again
        if isinstance(end, UnsupportedVersion):  # old brokers cannot validate
            state.leader_epoch = leader_epoch
        elif isinstance(end, KafkaError):
            self._errors.take(state, end)
        elif self._may_be_replaced(state, leader_epoch):
            what = f"the known leader has epoch {leader_epoch}, but the position is from epoch {state.epochs.latest}"
            self._errors.take(state, LeaderNotAvailable(what))
        elif end.leader_epoch < 0 and state.position == state.bare_offset:  # a log in an old format has no epochs
            state.leader_epoch = leader_epoch
        elif end.leader_epoch < 0:
            self._handle_unknown_divergence(state)
        else:
            self._handle_divergence(state, end, leader_epoch)

    def _may_be_replaced(self, state: PartitionState, leader_epoch: int) -> bool:
        """Return whether to wait for newer metadata, because the position is from a later epoch than its leader.

        The wait is limited. An offset that was copied from another cluster may have an epoch that is never reached.
        """
        seconds = asyncio.get_running_loop().time() - state.failing_since if state.failures else 0.0
        is_in_time = seconds < self._cluster.api_timeout_ms / 1000 / 2
        return state.epochs.latest > leader_epoch and len(self._cluster.brokers) > 1 and is_in_time

    def _handle_unknown_divergence(self, state: PartitionState) -> None:
        if (reset := self._reset.timestamp_ms()) is None:
            self._report_truncation(state, -1)
        else:
            self._errors.reset(state, reset, f"the new leader's log differs before offset {state.position}")

    def _handle_divergence(self, state: PartitionState, end: EpochEnd, leader_epoch: int) -> None:
        offset = min(state.epochs.divergence(end), state.fetch_offset)
        if offset < state.position and self._reset.timestamp_ms() is None:
            self._report_truncation(state, offset)
            return
        if offset < state.position:
            _log.warning(
                "%s: the new leader lacks offsets %d to %d, which were already read; continuing at the first of them",
                state.partition,
                offset,
                state.position - 1,
            )
        if state.epochs.may_differ_earlier(end):
            _log.warning(
                "%s: the new leader has no records of leader epoch %d; if any were read before offset %d, "
                "those that replace them are skipped",
                state.partition,
                state.epochs.before(offset),
                offset,
            )
        if offset < state.fetch_offset:
            state.rewind(min(offset, state.position))
            state.initial_offset = min(offset, state.initial_offset or 0)
        state.epochs.add(state.fetch_offset, end.leader_epoch)
        state.leader_epoch, state.failures = leader_epoch, 0

    def _report_truncation(self, state: PartitionState, offset: int) -> None:
        known = f"from offset {offset} on" if offset >= 0 else "at an unknown offset"
        what = f"{state.partition}: the log of the new leader differs {known}, before position {state.position}"
        self._errors.fail(state, LogTruncated(what, offset))
