"""The cluster's `SharedLog`: routes each call to the partition's cached log, the committer or the store."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from uuid import UUID

from ottla.common.clock import Clock
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.common.config.size_cap import CLUSTER_CAP, CapSettings
from ottla.common.health.health import Problem
from ottla.common.records.compression import Codec
from ottla.common.records.validation import ValidatedBatch
from ottla.common.system.pauses import Pause
from ottla.errors import KafkaError, KafkaStorageError, LogDirNotFound, NotLeaderOrFollower, UnknownTopicOrPartition
from ottla.model import (
    MAX_TIMESTAMP,
    NO_LEADER_EPOCH,
    NO_TIMESTAMP_MS,
    AppendOrigin,
    TopicId,
    TopicPartition,
    TxnMarker,
)
from ottla.server.cluster.data.block_cache import BlockCache
from ottla.server.cluster.data.cache_directory import CacheDirectory
from ottla.server.cluster.data.cold_reads import ColdReader
from ottla.server.cluster.data.leadership import PartitionLeadership
from ottla.server.cluster.data.partition import LedPartition, cache_config
from ottla.server.cluster.data.resources import KnownPartition, Resources
from ottla.server.cluster.data.tasks import new_ticket
from ottla.server.cluster.leased_log import LateCommit, LeaseListener
from ottla.server.cluster.services import Services
from ottla.server.storage.remote import (
    CapUsage,
    LocalStateStore,
    PartitionLog,
    SearchPaused,
    Segment,
    cache_context,
    describe_producer,
    marker_batch,
)
from ottla.server.storage_interface import (
    AbortedTransaction,
    EpochEndOffset,
    LogDirectoryInfo,
    LogOffsets,
    Offload,
    Pending,
    ProducerSummary,
    ReadLimit,
    ReadResult,
    RecordLog,
    RetentionGuard,
    Shard,
    StartOffsetsReply,
    StateBatch,
    Ticket,
    TimestampOffset,
)


class ClusterLog:
    """Also the broker's `LogDirectories`, with the cache as the only directory."""

    _cold: ColdReader

    def __init__(
        self, config: BrokerConfig, clock: Clock, offload: Offload, services: Services, cache: CacheDirectory
    ) -> None:
        self._context = cache_context(clock, cache.filesystem, offload)
        self._resources = Resources(services, cache, self._context, config)
        self._known = self._resources.known
        self.blocks = BlockCache(services.store, cache, clock, offload, self._resources.cache_share_bytes)
        self._leadership: PartitionLeadership | None = None
        self._is_maintained = False
        self.space = self._context.space
        self._configure_cap()

    # ---- the lease

    def attach(self, lease: UUID, listener: LeaseListener) -> None:
        """Start writing under a new lease, whose row is committed."""
        self.detach()
        self._leadership = PartitionLeadership(self._resources, lease, listener)
        self._cold = ColdReader(self.blocks, self._leadership.pager)
        if self._is_maintained:
            self.start_maintenance()

    def detach(self) -> None:
        """Abandon the lease: fail all tickets with `NotLeaderOrFollower` and discard the cached logs."""
        if self._leadership is not None:
            self._leadership.close()

    @property
    def leadership(self) -> PartitionLeadership | None:
        """The state under the current lease, if there is one."""
        leadership = self._leadership
        return None if leadership is None or leadership.is_closed else leadership

    @property
    def confirmed_seq(self) -> int:
        """The last commit of the current lease that the database confirmed."""
        return 0 if self.leadership is None else self.leadership.writer.confirmed_seq

    def new_object(self) -> AbstractContextManager[str]:
        """See `LeaseWriter.new_object`. Call it only after `attach`."""
        assert self._leadership is not None
        return self._leadership.writer.new_object()

    def consult(self, guard: RetentionGuard) -> None:
        """Make retention and the size cap ask this guard before they delete."""
        self._context.retention_guard = lambda: guard

    def note_pauses(self, pauses: Sequence[Pause]) -> None:
        """Have retention and compaction leave out these times."""
        self._context.pauses = pauses

    def start_maintenance(self) -> None:
        """Run the periodic jobs, under this lease and all later ones."""
        self._is_maintained = True
        if self.leadership is not None:
            self.leadership.maintenance.start(self.leadership.tasks)

    def problems(self) -> Iterator[Problem]:
        """A check for `Health`. None of these is an outage of the broker: another would fare no better."""
        yield from self.blocks.problems()
        if self.leadership is not None:
            yield from self.leadership.loader.problems()
            yield from self.leadership.maintenance.problems()

    @property
    def cap_usage(self) -> CapUsage:
        return self._resources.cap_usage

    def apply_settings(self, settings: BrokerConfig) -> None:
        self._resources.settings = settings
        self._configure_cap()

    def _configure_cap(self) -> None:
        cap = CapSettings.read(self._resources.settings, CLUSTER_CAP)
        if cap != self._context.cap:
            self._context.cap = cap
            for led in () if self.leadership is None else self.leadership.serving.values():
                led.log.configure(led.log.config)

    async def close(self) -> None:
        self.detach()
        await self.blocks.close()
        if self._leadership is not None:
            await self._leadership.tasks.wait()

    # ---- leadership

    def lead(self, partition: TopicPartition, leader_epoch: int) -> Ticket:
        """The epoch needs no check here: the database must name this lease as the owner."""
        if self.leadership is None or partition not in self._known:
            return self._settled(NotLeaderOrFollower())
        return self.leadership.lead(partition) or self._settled(None)

    def resign(self, partition: TopicPartition) -> Ticket:
        if self.leadership is None:  # a commit with an unknown outcome may still arrive; only fencing stops it
            return self._settled(NotLeaderOrFollower())
        return self.leadership.resign(partition) or self._settled(None)

    def backpressure(self) -> Ticket | None:
        leadership = self.leadership
        return None if leadership is None else leadership.committer.backpressure()

    def late_commit(self) -> LateCommit | None:
        leadership = self.leadership
        return None if leadership is None else leadership.commit_watch.late_commit()

    def led(self, partition: TopicPartition) -> LedPartition:
        """Return a partition that is being served. Raises `NotLeaderOrFollower`, `UnknownTopicOrPartition`."""
        led = self._find(partition)
        if led is None:
            raise NotLeaderOrFollower if partition in self._known else UnknownTopicOrPartition
        return led

    def log(self, partition: TopicPartition) -> PartitionLog:
        """Return the cached part of a log. Raises as `led`."""
        return self.led(partition).log

    def require_cached(self, led: LedPartition, segments: Iterable[Segment]) -> None:
        """Call this before reading a served partition's cached segments. See `CacheWatch.require`."""
        assert self._leadership is not None
        self._leadership.cache_watch.require(led, segments)

    def _find(self, partition: TopicPartition) -> LedPartition | None:
        leadership = self.leadership
        return None if leadership is None else leadership.serving.get(partition)

    def _settled(self, error: KafkaError | None) -> Ticket:
        ticket = new_ticket(self._context.offload)
        ticket.settle(error)
        return ticket

    # ---- partitions

    def create(self, partition: TopicPartition, topic_id: TopicId, config: LogConfig) -> None:
        if partition in self._known and self._known[partition].topic_id != topic_id:
            self.delete(partition)
        self._known[partition] = KnownPartition(topic_id, config)
        if (led := self._find(partition)) is not None:
            led.log.configure(cache_config(config))

    def configure(self, partition: TopicPartition, config: LogConfig) -> None:
        if partition in self._known:
            self.create(partition, self._known[partition].topic_id, config)

    def delete(self, partition: TopicPartition) -> None:
        self._known.pop(partition, None)
        self.cap_usage.deleted_bytes.pop(partition.topic, None)
        if self.leadership is not None:
            self.leadership.drop(partition, UnknownTopicOrPartition(f"{partition} was deleted"))

    def for_format(self, config: LogConfig) -> RecordLog:
        return self

    def contains(self, partition: TopicPartition) -> bool:
        return partition in self._known

    def is_unused(self, partition: TopicPartition) -> bool:
        """Another broker may have written any known partition."""
        return not self.contains(partition)

    def partitions(self) -> Mapping[TopicPartition, TopicId]:
        return {partition: known.topic_id for partition, known in self._known.items()}

    def on_advance(self, callback: Callable[[TopicPartition], None]) -> None:
        self._context.on_advance = callback

    # ---- writing

    def begin_append(
        self,
        partition: TopicPartition,
        batch: bytearray | memoryview,
        leader_epoch: int,
        origin: AppendOrigin = AppendOrigin.CLIENT,
        log_append_time_ms: int = NO_TIMESTAMP_MS,
        transaction_version: int = 0,
    ) -> Ticket:
        led = self.led(partition)
        try:
            ticket = led.log.append(batch, leader_epoch, origin, log_append_time_ms, transaction_version)
        except KafkaStorageError as error:
            self._surrender(error)
            raise
        if not ticket.is_duplicate:
            self._commit_later(led, len(batch), 1, is_urgent=origin is AppendOrigin.COORDINATOR)
        return ticket

    def begin_appends(
        self, partition: TopicPartition, batches: Sequence[ValidatedBatch], leader_epoch: int
    ) -> Sequence[Ticket]:
        led = self._find(partition)
        if led is None:
            return ()
        size_before = led.log.active.size_bytes
        try:
            tickets = led.log.append_together(batches, leader_epoch)
        except KafkaStorageError as error:
            self._surrender(error)
            raise
        if tickets:
            self._commit_later(led, led.log.active.size_bytes - size_before, len(tickets), is_urgent=False)
        return tickets

    def append_marker(self, partition: TopicPartition, marker: TxnMarker, leader_epoch: int) -> Ticket:
        batch = marker_batch(marker, self._context.clock.wall_ms())
        origin, version = AppendOrigin.COORDINATOR, marker.transaction_version
        return self.begin_append(partition, batch, leader_epoch, origin, NO_TIMESTAMP_MS, version)

    def _commit_later(self, led: LedPartition, size_bytes: int, batches: int, *, is_urgent: bool) -> None:
        assert self._leadership is not None
        led.note_append(self._context.clock.wall_ms())
        self._leadership.committer.add(led, size_bytes, batches, is_urgent)

    def _surrender(self, error: KafkaStorageError) -> None:
        """The cache is full or broken. Giving up the lease clears it and lets other brokers take over."""
        assert self._leadership is not None
        self._context.offload.call_soon(partial(self._leadership.fail, error))

    def delete_records(self, partition: TopicPartition, before_offset: int) -> int:
        led = self.led(partition)
        if led.log.log_start_offset < before_offset <= led.log.high_watermark:
            assert self._leadership is not None
            raise Pending(self._leadership.delete_records(led, before_offset))
        return led.log.delete_records(before_offset)  # changes nothing, or rejects the offset

    # ---- reading

    def offsets(self, partition: TopicPartition) -> LogOffsets:
        return self.led(partition).log.offsets()

    def read_start_offsets(self, partitions: Sequence[TopicPartition], done: StartOffsetsReply) -> None:
        if self.leadership is None:
            done({})
        else:
            self.leadership.read_start_offsets(partitions, done)

    def read(self, partition: TopicPartition, offset: int, limit: ReadLimit) -> ReadResult:
        led = self.led(partition)
        if offset < limit.up_to_offset:
            self.require_cached(led, led.segments_to_read(offset))
        try:
            if led.log.log_start_offset <= offset < min(led.local_start, limit.up_to_offset):
                return self._cold.read(led, offset, limit)
            return led.log.read(offset, limit)
        except Pending as pending:
            return ReadResult((), 0, pending=pending.ticket)
        except OSError as error:
            raise KafkaStorageError(f"{partition} cannot be read at {offset}: {error}") from error

    def aborted_transactions(
        self, partition: TopicPartition, first_offset: int, up_to_offset: int
    ) -> Sequence[AbortedTransaction]:
        led = self.led(partition)
        return self._cold.aborted_transactions(led, first_offset, up_to_offset)

    def offset_for_timestamp(self, partition: TopicPartition, timestamp_ms: int) -> TimestampOffset | None:
        led = self.led(partition)
        if timestamp_ms >= 0 or timestamp_ms == MAX_TIMESTAMP:  # the others need no file
            self.require_cached(led, led.log.segments)
        try:
            return self._cold.offset_for_timestamp(led, timestamp_ms)
        except OSError as error:
            raise KafkaStorageError(f"{partition} cannot be searched by timestamp: {error}") from error
        except SearchPaused:
            next_iteration = new_ticket(self._context.offload)
            self._context.offload.call_soon(next_iteration.settle)
            raise Pending(next_iteration) from None

    def end_offset_for_epoch(self, partition: TopicPartition, leader_epoch: int) -> EpochEndOffset:
        return self.log(partition).end_offset_for_epoch(leader_epoch)

    def latest_leader_epoch(self, partition: TopicPartition) -> int | None:
        latest_epoch = self.log(partition).epochs.latest_epoch
        return None if latest_epoch == NO_LEADER_EPOCH else latest_epoch

    def size_bytes(self, partition: TopicPartition) -> int:
        """Return the size of the whole log, or 0 if this broker does not lead it."""
        led = self._find(partition)
        return 0 if led is None else led.size_bytes

    def producers(self, partition: TopicPartition) -> Iterable[ProducerSummary]:
        return map(describe_producer, list(self.log(partition).producers))

    def find_producer(self, partition: TopicPartition, producer_id: int) -> ProducerSummary | None:
        state = self.log(partition).producers.find(producer_id)
        return None if state is None else describe_producer(state)

    # ---- directories

    def describe_directories(self) -> Sequence[LogDirectoryInfo]:
        cache = self._resources.cache
        partitions = [] if self.leadership is None else list(self.leadership.serving)
        return [LogDirectoryInfo(cache.path, *cache.filesystem.volume_bytes(cache.path), partitions)]

    def move_to_directory(self, partition: TopicPartition, path: str) -> None:
        if path != self._resources.cache.path:
            raise LogDirNotFound

    def on_moved(self, callback: Callable[[TopicPartition, bytes], None]) -> None:
        """Logs never move, because there is one directory."""


class ClusterStateStore(LocalStateStore):
    """Coordinator state on a `ClusterLog`. A load runs in steps, so it holds off compaction until it ends."""

    def __init__(self, log: ClusterLog, clock: Clock, offsets_codec: Codec) -> None:
        super().__init__(log, clock, offsets_codec)
        self._log = log

    def load(self, shard: Shard) -> Iterator[StateBatch]:
        led = self._log.led(TopicPartition(shard.topic, shard.partition))
        self._log.require_cached(led, led.log.segments)
        led.scans += 1
        try:
            yield from super().load(shard)
        finally:
            led.scans -= 1
