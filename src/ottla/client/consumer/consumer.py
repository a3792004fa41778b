"""The consumer's public interface.

    async with Consumer("localhost:9092", group="billing") as consumer:
        await consumer.subscribe("orders")
        async for record in consumer:
            print(record.offset, record.value)

Records are prefetched within a memory limit. The position advances when a record or batch is returned.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from dataclasses import replace
from types import TracebackType
from typing import TYPE_CHECKING, Self

from ottla.client.cluster import Cluster, ClusterSettings
from ottla.client.consumer.fetch_buffer import FetchBuffer
from ottla.client.consumer.fetch_collector import FetchCollector
from ottla.client.consumer.fetcher import Fetcher, FetchSettings
from ottla.client.consumer.records import ConsumerBatch, ConsumerRecord
from ottla.client.consumer.subscription import OffsetReset, PartitionState, Subscription
from ottla.client.errors import NotAssigned
from ottla.client.group.membership import GroupSettings, RebalanceListener
from ottla.client.group.offsets import OffsetAndMetadata
from ottla.client.list_offsets import OffsetAndTimestamp, OffsetResults, list_offsets
from ottla.client.serializers import Deserializer
from ottla.clock import Clock, SystemClock
from ottla.errors import KafkaError, OffsetOutOfRange, UnknownTopicOrPartition
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, IsolationLevel, TopicPartition

if TYPE_CHECKING:
    from ottla.client.consumer.group_consumer import GroupConsumer


class Consumer:
    """Reads assigned partitions, or subscribed topics as a member of a group.

    Tasks on one event loop may share a consumer; each record goes to exactly one of them.

    Args:
        bootstrap: HOST:PORT addresses, as a list or separated by commas.
        settings: Fetch settings.
        auto_offset_reset: Overrides the value in `settings`.
        isolation_level: Overrides the value in `settings`.
        key_deserializer: Converts the keys of single records. Batches always hold bytes.
        value_deserializer: The same for values.
        group: A group id or `GroupSettings`. Required to subscribe or commit.
        cluster: Connection and retry settings.
        clock: The time source for `by_duration` resets.
        on_retry: Called on the event loop with the error of each partition fetch that will be retried.

    Raises:
        ValueError: An address or setting is invalid.
    """

    def __init__(
        self,
        bootstrap: str | Iterable[str],
        *,
        settings: FetchSettings | None = None,
        auto_offset_reset: str | None = None,
        isolation_level: IsolationLevel | None = None,
        key_deserializer: Deserializer | None = None,
        value_deserializer: Deserializer | None = None,
        group: GroupSettings | str | None = None,
        cluster: ClusterSettings | None = None,
        clock: Clock | None = None,
    ) -> None:
        fetching = _with_overrides(settings or FetchSettings(), auto_offset_reset, isolation_level)
        self._settings = fetching
        self._cluster = Cluster(bootstrap, cluster or ClusterSettings(allow_auto_create_topics=False))
        self._subscription = Subscription()
        self._reset = OffsetReset(fetching.auto_offset_reset, (clock or SystemClock()).wall_ms)
        self._buffer = FetchBuffer()
        self._fetcher = Fetcher(self._cluster, self._subscription, fetching, self._reset, self._buffer)
        self._collector = FetchCollector(
            self._buffer,
            self._subscription,
            kick=self._fetcher.kick,
            key_deserializer=key_deserializer,
            value_deserializer=value_deserializer,
        )
        self._group_settings = GroupSettings(group_id=group) if isinstance(group, str) else group
        self._group: GroupConsumer | None = None

    # ---- lifecycle

    async def start(self) -> None:
        """Connect to the cluster.

        Raises:
            ClusterUnreachable: No bootstrap address responds.
        """
        await self._cluster.start()

    async def close(self) -> None:
        """Auto-commit if enabled, leave the group and disconnect.

        Iteration ends in all tasks, and other pending calls raise `ClientClosed`. An exception from the rebalance
        listener is raised after the consumer has closed.
        """
        if self._group is not None:
            await self._group.close()
        await self._fetcher.close()
        await self._cluster.close()

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()

    # ---- assignment

    async def assign(self, partitions: Iterable[TopicPartition]) -> None:
        """Replace the assignment. Retained partitions keep their position; new ones start at `auto_offset_reset`.

        Args:
            partitions: The partitions to read.

        Raises:
            UnknownTopicOrPartition: A partition does not exist.
            ValueError: The consumer is subscribed.
        """
        if self._group is not None and self._group.is_subscribed:
            raise ValueError("this consumer has subscribed; its group assigns its partitions")
        wanted = list(dict.fromkeys(partitions))
        for name in dict.fromkeys(partition.topic for partition in wanted):
            await self._cluster.topic(name, patience_ms=0)
        for partition in wanted:
            count = len(self._cluster.topics[partition.topic].partitions)
            if not 0 <= partition.partition < count:
                raise UnknownTopicOrPartition(f"{partition} does not exist; the topic has {count} partitions")
        default = self._reset.timestamp_ms()
        for state in self._set_assignment(wanted):
            if default is not None:
                state.seek_to_time(default)
        self._fetcher.kick_soon()

    def _set_assignment(self, wanted: Sequence[TopicPartition]) -> Sequence[PartitionState]:
        """Replace the assignment and return the new partitions, which have no position yet."""
        before = dict(self._subscription.states)
        new = self._subscription.assign(wanted)
        for partition in before.keys() - self._subscription.states.keys():
            self._collector.forget(before[partition])
        return new

    async def assign_topics(self, *topics: str) -> None:
        """Assign all current partitions of some topics.

        Args:
            *topics: The topic names.

        Raises:
            UnknownTopicOrPartition: A topic does not exist.
            ValueError: The consumer is subscribed.
        """
        await self.assign([partition for topic in topics for partition in await self.partitions_of(topic)])

    async def partitions_of(self, topic: str) -> list[TopicPartition]:
        """Look up a topic's partitions.

        Args:
            topic: The topic name.

        Returns:
            The partitions in order.

        Raises:
            UnknownTopicOrPartition: The topic does not exist.
        """
        info = await self._cluster.topic(topic, patience_ms=0)
        return [TopicPartition(topic, row.partition) for row in info.partitions]

    @property
    def assignment(self) -> Sequence[TopicPartition]:
        return list(self._subscription.states)

    # ---- the group

    async def subscribe(
        self, *topics: str, pattern: str | None = None, listener: RebalanceListener | None = None
    ) -> None:
        """Join the group and read from its committed offsets, replacing any earlier subscription.

        Args:
            *topics: The topic names.
            pattern: An RE2 pattern of topic names. Requires `group_protocol="consumer"`.
            listener: Notified of assignment changes.

        Raises:
            ValueError: There is no group, neither topic nor pattern, or the protocol does not support patterns.
        """
        await self._require_group().subscribe(topics, pattern, listener or RebalanceListener())

    async def unsubscribe(self) -> None:
        """Leave the group."""
        if self._group is not None:
            await self._group.unsubscribe()

    async def commit(self, offsets: Mapping[TopicPartition, int | OffsetAndMetadata] | None = None) -> None:
        """Commit offsets for the group.

        Args:
            offsets: The next offset to read for each partition; by default the current positions.

        Raises:
            KafkaError: The coordinator rejected an offset.
            ValueError: The consumer has no group.
        """
        await self._require_group().commit(
            None
            if offsets is None
            else {
                partition: committed if isinstance(committed, OffsetAndMetadata) else OffsetAndMetadata(committed)
                for partition, committed in offsets.items()
            }
        )

    async def committed(self, *partitions: TopicPartition) -> Mapping[TopicPartition, OffsetAndMetadata]:
        """Fetch the group's committed offsets, waiting for pending transactional commits.

        Args:
            *partitions: The partitions; all if none is given.

        Returns:
            The offset of each partition that has one.

        Raises:
            KafkaError: The lookup failed.
            ValueError: The consumer has no group.
        """
        return await self._require_group().committed(partitions)

    def _require_group(self) -> GroupConsumer:
        if self._group is None:
            if self._group_settings is None:
                raise ValueError("this consumer has no group; give it one: Consumer(..., group=...)")
            from ottla.client.consumer.group_consumer import (
                GroupConsumer,  # imported lazily: many consumers have no group
            )

            self._group = GroupConsumer(
                self._cluster,
                self._group_settings,
                self._subscription,
                set_assignment=self._set_assignment,
                kick=self._fetcher.kick_soon,
                wake=self._buffer.wake,
                reset=self._reset,
            )
        return self._group

    # ---- positions

    def seek(self, partition: TopicPartition, offset: int | OffsetAndMetadata) -> None:
        """Set a partition's position.

        Args:
            partition: An assigned partition.
            offset: The next offset to read. With a leader epoch, the log is first checked for truncation.

        Raises:
            NotAssigned: The partition is not assigned.
            OffsetOutOfRange: The offset is negative.
        """
        place = offset if isinstance(offset, OffsetAndMetadata) else OffsetAndMetadata(offset)
        if place.offset < 0:
            raise OffsetOutOfRange(f"{partition}: offset {place.offset} is negative")
        state = self._subscription.state(partition)
        self._collector.forget(state)
        state.seek(place.offset, place.leader_epoch)
        self._fetcher.kick_soon()

    def seek_to_beginning(self, *partitions: TopicPartition) -> None:
        """Seek to the first record.

        Args:
            *partitions: The partitions; all if none is given.

        Raises:
            NotAssigned: A partition is not assigned.
        """
        self._seek_to_time(partitions, EARLIEST_TIMESTAMP)

    def seek_to_end(self, *partitions: TopicPartition) -> None:
        """Seek past the last record.

        Args:
            *partitions: The partitions; all if none is given.

        Raises:
            NotAssigned: A partition is not assigned.
        """
        self._seek_to_time(partitions, LATEST_TIMESTAMP)

    def seek_to_time(self, timestamp_ms: int, *partitions: TopicPartition) -> None:
        """Seek to the first record at or after a time, or to the end if there is none.

        Args:
            timestamp_ms: Milliseconds since the Unix epoch.
            *partitions: The partitions; all if none is given.

        Raises:
            NotAssigned: A partition is not assigned.
        """
        self._seek_to_time(partitions, timestamp_ms)

    def _seek_to_time(self, partitions: Sequence[TopicPartition], timestamp_ms: int) -> None:
        for state in self._subscription.chosen(partitions):
            self._collector.forget(state)
            state.seek_to_time(timestamp_ms)
        self._fetcher.kick_soon()

    async def position(self, partition: TopicPartition) -> int:
        """Get a partition's position, waiting for a pending offset lookup.

        Args:
            partition: An assigned partition.

        Returns:
            The next offset to read.

        Raises:
            NotAssigned: The partition is not assigned.
            KafkaError: The lookup failed.
        """
        state = self._subscription.state(partition)
        if state.reset_timestamp_ms is None and not state.has_position:
            raise OffsetOutOfRange(f"{partition} has no position and auto_offset_reset is none; seek first")
        while not state.has_position:
            self._fetcher.kick_soon()
            self._buffer.raise_error_of(partition)
            await self._buffer.wait_until(None)
        return state.position

    def known_position(self, partition: TopicPartition) -> int | None:
        """Get a partition's position without waiting.

        Args:
            partition: An assigned partition.

        Returns:
            The next offset to read, or None if not known yet.

        Raises:
            NotAssigned: The partition is not assigned.
        """
        state = self._subscription.state(partition)
        return state.position if state.has_position else None

    async def beginning_offsets(self, partitions: Iterable[TopicPartition]) -> Mapping[TopicPartition, int]:
        """Look up log start offsets.

        Args:
            partitions: Any partitions, assigned or not.

        Returns:
            The first offset of each.

        Raises:
            KafkaError: A lookup failed.
        """
        return await self._offsets_at(partitions, EARLIEST_TIMESTAMP)

    async def end_offsets(self, partitions: Iterable[TopicPartition]) -> Mapping[TopicPartition, int]:
        """Look up end offsets.

        Args:
            partitions: Any partitions, assigned or not.

        Returns:
            The high watermark of each, or the last stable offset under READ_COMMITTED.

        Raises:
            KafkaError: A lookup failed.
        """
        return await self._offsets_at(partitions, LATEST_TIMESTAMP)

    async def offsets_for_times(
        self, timestamps_ms: Mapping[TopicPartition, int]
    ) -> Mapping[TopicPartition, OffsetAndTimestamp | None]:
        """Look up offsets by time.

        Args:
            timestamps_ms: A timestamp for each partition.

        Returns:
            The first record at or after each timestamp, or None if there is none.

        Raises:
            KafkaError: A lookup failed.
        """
        await self._know_topics(timestamps_ms)
        results = _or_raise(await list_offsets(self._cluster, timestamps_ms, self._settings.isolation_level))
        return {partition: result if result.offset >= 0 else None for partition, result in results.items()}

    async def _offsets_at(self, partitions: Iterable[TopicPartition], timestamp_ms: int) -> dict[TopicPartition, int]:
        asked = dict.fromkeys(partitions, timestamp_ms)
        await self._know_topics(asked)
        results = _or_raise(await list_offsets(self._cluster, asked, self._settings.isolation_level))
        return {partition: result.offset for partition, result in results.items()}

    async def _know_topics(self, partitions: Iterable[TopicPartition]) -> None:
        for name in {partition.topic for partition in partitions}:
            await self._cluster.topic(name, patience_ms=0)

    # ---- pausing and lag

    def pause(self, *partitions: TopicPartition) -> None:
        """Stop returning records of some partitions until `resume`. Prefetched records are kept.

        Args:
            *partitions: The partitions; all if none is given.

        Raises:
            NotAssigned: A partition is not assigned.
        """
        for state in self._subscription.chosen(partitions):
            state.is_paused = True
            self._collector.park(state)

    def resume(self, *partitions: TopicPartition) -> None:
        """Resume paused partitions.

        Args:
            *partitions: The partitions; all if none is given.

        Raises:
            NotAssigned: A partition is not assigned.
        """
        for state in self._subscription.chosen(partitions):
            state.is_paused = False
        self._fetcher.kick_soon()
        self._buffer.wake()

    @property
    def paused(self) -> Sequence[TopicPartition]:
        return [partition for partition, state in self._subscription.states.items() if state.is_paused]

    def high_watermark(self, partition: TopicPartition) -> int | None:
        """Get the high watermark from the latest Fetch response.

        Args:
            partition: An assigned partition.

        Returns:
            The offset, or None before the first response.

        Raises:
            NotAssigned: The partition is not assigned.
        """
        high_watermark = self._subscription.state(partition).high_watermark
        return high_watermark if high_watermark >= 0 else None

    def lag(self, partition: TopicPartition) -> int | None:
        """Get the distance from the position to the high watermark.

        Args:
            partition: An assigned partition.

        Returns:
            The number of offsets, or None if not known yet.

        Raises:
            NotAssigned: The partition is not assigned.
        """
        return self._subscription.state(partition).lag

    # ---- records

    async def next_batch(self, timeout_ms: int | None = None) -> ConsumerBatch | None:
        """Read the next batch of any assigned partition. This is much cheaper than reading single records.

        Args:
            timeout_ms: How long to wait; None waits indefinitely.

        Returns:
            The batch, or None on timeout.

        Raises:
            NotAssigned: There is no assignment or subscription.
            ClientClosed: The consumer is closed.
            KafkaError: A partition failed permanently or for `api_timeout_ms`. The consumer stays usable; after
                `CorruptMessage`, seek past the batch.
        """
        if self._group is not None:
            await self._group.at_poll()
        rest = self._collector.take_rest()
        return rest if rest is not None else await self._await_batch(timeout_ms)

    async def _await_batch(self, timeout_ms: int | None) -> ConsumerBatch | None:
        group = self._group
        if not self._subscription.states and (group is None or not group.is_subscribed):
            raise NotAssigned("nothing is assigned to this consumer; call subscribe, assign or assign_topics first")
        deadline = None if timeout_ms is None else asyncio.get_running_loop().time() + timeout_ms / 1000
        while (batch := self._collector.take_batch()) is None:
            if group is None:
                if not await self._buffer.wait_until(deadline):
                    return None
            elif not await group.wait(self._buffer.wait_until(deadline)):
                return None
        return batch

    async def batches(self) -> AsyncIterator[ConsumerBatch]:
        """Iterate over batches for ever."""
        while True:
            batch = await self.next_batch()
            if batch is not None:
                yield batch

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> ConsumerRecord:
        """Return the next record, waiting for ever. Raises what `next_batch` raises."""
        while True:
            if self._group is not None:
                await self._group.at_poll()
            record = self._collector.take_record()
            if record is not None:
                return record
            await self._open_batch(None)

    async def next_record(self, timeout_ms: int) -> ConsumerRecord | None:
        """Return the next record, None when none came in time."""
        while True:
            if self._group is not None:
                await self._group.at_poll()
            record = self._collector.take_record()
            if record is not None:
                return record
            if not await self._open_batch(timeout_ms):
                return None

    async def _open_batch(self, timeout_ms: int | None) -> bool:
        """Have another batch that single records come from; False when none came in time."""
        if not self._collector.open_parked():
            batch = await self._await_batch(timeout_ms)
            if batch is None:
                return False
            self._collector.open(batch)
        return True


def _with_overrides(
    settings: FetchSettings, auto_offset_reset: str | None, isolation_level: IsolationLevel | None
) -> FetchSettings:
    if auto_offset_reset is not None:
        settings = replace(settings, auto_offset_reset=auto_offset_reset)
    if isolation_level is not None:
        settings = replace(settings, isolation_level=isolation_level)
    return settings


def _or_raise(results: OffsetResults) -> dict[TopicPartition, OffsetAndTimestamp]:
    for result in results.values():
        if isinstance(result, KafkaError):
            raise result
    return {partition: result for partition, result in results.items() if not isinstance(result, KafkaError)}
