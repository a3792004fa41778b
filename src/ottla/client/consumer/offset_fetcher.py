"""Resolves missing positions and validates existing ones after a leader change.

Validation asks the new leader for the end offset of the last consumed leader epoch (KIP-320). An end before the
position means that the log was truncated: the consumer resumes at the divergent offset or raises `LogTruncated`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from functools import partial
from typing import Final, NamedTuple

from ottla.client.cluster import Cluster
from ottla.client.connection import Connection
from ottla.client.consumer.fetch_buffer import FetchBuffer
from ottla.client.consumer.fetch_errors import FetchErrors
from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.errors import LogTruncated
from ottla.client.leaders import call_leaders, no_leader_error
from ottla.client.list_offsets import OffsetAndTimestamp, list_offsets
from ottla.client.logs import client_logger
from ottla.config.offset_reset import OffsetReset
from ottla.errors import KafkaError, UnsupportedVersion, error_for_code
from ottla.model import LATEST_TIMESTAMP, IsolationLevel, TopicPartition
from ottla.protocol.apis import ApiKey
from ottla.protocol.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)

_log = client_logger(__name__)

NO_RETRY: Final = 0.0
"""A deadline in the past. `FetchErrors` retries each partition separately, so one cannot delay the others."""


class EpochEnd(NamedTuple):
    """The highest epoch up to the requested one, and its end offset; -1 if unknown."""

    leader_epoch: int
    end_offset: int


EpochEnds = dict[TopicPartition, "EpochEnd | KafkaError"]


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

    def must_validate(self, state: PartitionState) -> bool:
        """Return whether the position needs validation. Requires the topic's metadata."""
        return state.has_position and state.must_validate(self._cluster.leader_epoch_of(state.partition))

    async def find_positions(self) -> None:
        """Find leaders, ask for the offsets of partitions that have no position, and validate those that have one."""
        states = self._subscription.without_position()
        requested = {state.partition: state.seek_count for state in states}
        timestamps = {state.partition: state.reset_timestamp_ms or 0 for state in states}
        try:
            topics = {state.partition.topic for state in self._subscription.states.values()}
            if any(self._cluster.leader_of(partition) is None for partition in self._subscription.states):
                self._cluster.want(topics)
                await self._cluster.refresh()
            results = await list_offsets(self._cluster, timestamps, self._isolation_level, NO_RETRY)
            for state in states:
                if state.seek_count == requested[state.partition]:
                    self._apply_position(state, results[state.partition], timestamps[state.partition])
            await self._validate()
            for state in self._subscription.states.values():
                if self._cluster.leader_of(state.partition) is None:
                    self._errors.fail(state, no_leader_error(self._cluster, state.partition))
        except KafkaError as error:
            for state in self._subscription.states.values():
                self._errors.fail(state, error)

    def _apply_position(
        self, state: PartitionState, result: OffsetAndTimestamp | KafkaError, requested_ms: int
    ) -> None:
        if isinstance(result, KafkaError):
            self._errors.take(state, result)
        elif result.offset < 0:  # no record is late enough
            assert requested_ms != LATEST_TIMESTAMP
            state.seek_to_time(LATEST_TIMESTAMP)
        else:
            state.seek(result.offset)
            self._buffer.wake()

    async def _validate(self) -> None:
        """Check the positions of partitions with a new leader for truncation."""
        states = [
            state
            for state in self._subscription.states.values()
            if self._cluster.leader_of(state.partition) is not None and state.is_drained and self.must_validate(state)
        ]
        requested = {
            state.partition: (state.seek_count, self._cluster.leader_epoch_of(state.partition)) for state in states
        }
        ends = await find_epoch_ends(self._cluster, {state.partition: state.position_epoch for state in states})
        for state in states:
            seek_count, leader_epoch = requested[state.partition]
            if state.seek_count == seek_count:
                self._apply_epoch_end(state, ends[state.partition], leader_epoch)

    def _apply_epoch_end(self, state: PartitionState, end: EpochEnd | KafkaError, leader_epoch: int) -> None:
        """Accept the position, or handle truncation as Kafka's consumer does."""
        reset = self._reset.timestamp_ms()
        if isinstance(end, UnsupportedVersion):  # old brokers cannot validate
            state.leader_epoch = leader_epoch
        elif isinstance(end, KafkaError):
            self._errors.take(state, end)
        elif end.leader_epoch >= 0 and state.position <= end.end_offset:
            state.failures = 0
            state.leader_epoch = leader_epoch
        elif reset is None:
            known = f"from offset {end.end_offset} on" if end.leader_epoch >= 0 else "at an unknown offset"
            what = f"{state.partition}: the log of the new leader differs {known}, before position {state.position}"
            self._errors.fail(state, LogTruncated(what, end.end_offset))
        elif end.leader_epoch < 0:
            self._errors.reset(state, reset, f"the new leader's log differs before offset {state.position}")
        else:
            _log.warning(
                "%s: the new leader lacks offsets %d to %d, which were already read; continuing at the first of them",
                state.partition,
                end.end_offset,
                state.position - 1,
            )
            state.seek(end.end_offset, end.leader_epoch)
            state.leader_epoch = leader_epoch
