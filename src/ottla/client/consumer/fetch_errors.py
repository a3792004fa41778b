"""Handles partition errors from fetches and offset lookups: retry, reset the offset, or report."""

import asyncio
from collections.abc import Callable
from typing import Final

from ottla.client.consumer.fetch_buffer import FetchBuffer
from ottla.client.consumer.subscription import PartitionState
from ottla.client.errors import silent_seconds_before
from ottla.client.network.cluster import Cluster
from ottla.client.network.retry import Reaction, reaction_to
from ottla.client.runtime.logs import client_logger, records_text
from ottla.client.runtime.outage import outage_from
from ottla.common.config.offset_reset import OffsetReset
from ottla.errors import CorruptMessage, KafkaError, OffsetOutOfRange, UnknownTopicOrPartition
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, NO_OFFSET, TopicId

_log = client_logger(__name__)

SHORT_RETRY_SECONDS: Final = 5.0
"""How long corrupt data and deleted topics are retried. They are reported sooner, since no failover will cure them."""


class FetchErrors:
    """The error policy of one consumer."""

    def __init__(
        self, cluster: Cluster, reset: OffsetReset, buffer: FetchBuffer, on_retry: Callable[[KafkaError], object] | None
    ) -> None:
        self._on_retry = on_retry
        self._cluster = cluster
        self._reset = reset
        self._buffer = buffer

    def take(self, state: PartitionState, error: KafkaError, *, is_from_follower: bool = False) -> None:
        """Handle a partition's error code."""
        reset = self._reset.timestamp_ms()
        if isinstance(error, OffsetOutOfRange) and (is_from_follower or not state.is_drained):
            # A follower may merely lag, and a reset would discard the buffered records. The leader is asked again.
            state.retry_at = self._retry_at(1)
        elif isinstance(error, OffsetOutOfRange) and reset == EARLIEST_TIMESTAMP:
            _give_up_position(state, reset)  # `log_reset` follows, when the number of lost records is known
        elif isinstance(error, OffsetOutOfRange) and reset is not None:
            self.reset(state, reset, f"offset {state.position} is out of range")
        else:
            if reaction_to(error) is Reaction.REFRESH:
                self._cluster.refresh_soon()
            self.fail(state, error)

    def reset(self, state: PartitionState, timestamp_ms: int, reason: str) -> None:
        """Move a position that is no longer valid, and log that records are skipped or read again."""
        targets = {EARLIEST_TIMESTAMP: "the beginning", LATEST_TIMESTAMP: "the end"}
        target = targets.get(timestamp_ms, f"timestamp {timestamp_ms}")
        _log.warning("%s: %s; continuing at %s, so records may be skipped or repeated", state.partition, reason, target)
        if timestamp_ms == EARLIEST_TIMESTAMP:
            state.seek_to_time(timestamp_ms)
        else:
            _give_up_position(state, timestamp_ms)

    def restart(self, state: PartitionState, topic_id: TopicId) -> None:
        """Start at the beginning of a topic that was deleted and created again, because all its records are new."""
        reason = f"the topic was deleted at offset {state.position} and created again"
        state.topic_id, state.initial_offset = topic_id, None
        state.high_watermark = state.last_stable_offset = state.log_start_offset = -1
        if self._reset.timestamp_ms() is not None:
            self.reset(state, EARLIEST_TIMESTAMP, reason)
        else:
            state.seek(NO_OFFSET)
            self._buffer.add_failure(state, OffsetOutOfRange(f"{reason}, and auto_offset_reset is none; seek first"))

    def fail(self, state: PartitionState, error: KafkaError) -> None:
        """Schedule a retry. Report the error if it is permanent or has lasted for `api_timeout_ms`."""
        now = asyncio.get_running_loop().time()
        if state.failures == 0:
            state.failing_since = now - silent_seconds_before(error)
        state.failures += 1
        state.read_outage = outage_from(error).after(state.read_outage)
        state.retry_at = self._retry_at(state.failures)
        if now - state.failing_since >= self._retry_seconds(state, error):
            state.failing_since = now
            self._buffer.add_failure(state, error)
        elif self._on_retry is not None:
            asyncio.get_running_loop().call_soon(self._on_retry, error)

    def _retry_seconds(self, state: PartitionState, error: KafkaError) -> float:
        if not error.retriable:
            return 0.0
        seconds = self._cluster.api_timeout_ms / 1000
        is_deleted = isinstance(error, UnknownTopicOrPartition) and state.partition.topic in self._cluster.topic_errors
        return min(seconds, SHORT_RETRY_SECONDS) if is_deleted or isinstance(error, CorruptMessage) else seconds

    def _retry_at(self, failures: int) -> float:
        return asyncio.get_running_loop().time() + self._cluster.retry_delay_seconds(failures)


def _give_up_position(state: PartitionState, timestamp_ms: int) -> None:
    position = state.position
    state.seek_to_time(timestamp_ms)
    state.invalid_offset = position


def log_reset(state: PartitionState, new_offset: int) -> None:
    """Say what it costs to continue at the beginning, if the partition does so because its position is out of range."""
    invalid = state.invalid_offset
    if invalid == NO_OFFSET or state.reset_timestamp_ms != EARLIEST_TIMESTAMP:
        return
    if invalid < new_offset:
        lost = records_text(new_offset - invalid)
        outcome = f"and losing {lost}: offsets {invalid} to {new_offset - 1} were deleted before they were read"
    else:
        outcome = "so records may be skipped or repeated"
    _log.warning("%s: offset %d is out of range; continuing at the beginning, %s", state.partition, invalid, outcome)
