"""Everything that a broker holds under one lease. None of it outlives the lease."""

import logging
import time
from collections.abc import Sequence
from typing import Final
from uuid import UUID

from ottla.errors import KafkaError, NotLeaderOrFollower
from ottla.model import ProducerIdentity, TopicPartition
from ottla.server.cluster.data.cache_watch import CacheWatch
from ottla.server.cluster.data.commit_watch import CommitWatch
from ottla.server.cluster.data.committer import Committer
from ottla.server.cluster.data.loader import Loader
from ottla.server.cluster.data.maintenance import Maintenance
from ottla.server.cluster.data.pager import Pager
from ottla.server.cluster.data.partition import LedPartition
from ottla.server.cluster.data.resources import Resources
from ottla.server.cluster.data.retention import advance_log_start
from ottla.server.cluster.data.sealer import Sealer
from ottla.server.cluster.data.tasks import Tasks, new_ticket
from ottla.server.cluster.data.writer import LeaseWriter
from ottla.server.cluster.errors import ClusterError, CommitsLost, DatabaseError, LeaseLost, StoreError
from ottla.server.cluster.leased_log import LeaseListener
from ottla.server.storage_interface import StartOffsetsReply, Ticket

_LOG_STARTS: Final = """select topic_id, number, coalesce(log_start, 0)
    from unnest($1::bytea[], $2::int[]) as wanted (topic_id, number) left join partition using (topic_id, number)"""

_log = logging.getLogger(__name__)


class PartitionLeadership:
    """A partition is loading, then serving, then draining. A failure of any task ends all of them."""

    def __init__(self, resources: Resources, lease: UUID, listener: LeaseListener) -> None:
        self._resources = resources
        self._offload = resources.context.offload
        self._listener = listener
        self._draining: dict[TopicPartition, tuple[LedPartition, Ticket]] = {}
        self.serving: dict[TopicPartition, LedPartition] = {}
        self.is_closed = False
        self.tasks = Tasks(self.fail)
        self.commit_watch = CommitWatch(resources.services.database.limits, self._offload, time.monotonic)
        self.writer = LeaseWriter(resources.services, lease, self.commit_watch)
        sealer = Sealer(self.writer, resources.services.store, resources.context.clock, resources.cache_share_bytes)
        self.committer = Committer(resources, self.writer, sealer, self.tasks, self._on_discarded)
        self._reads = resources.services.database.session()
        self.pager = Pager(self.writer, self._reads, self.tasks, self._offload)
        self.cache_watch = CacheWatch(self._offload, listener.on_cache_lost)
        self.maintenance = Maintenance(
            resources, self.writer, self.committer, self.pager, self.serving.values(), cache_watch=self.cache_watch
        )
        self.loader = Loader(resources, self.writer, self.tasks, self.serving)

    def lead(self, partition: TopicPartition) -> Ticket | None:
        """See `SharedLog.lead`. Returns None if the partition is being served already."""
        return None if partition in self.serving else self.loader.load(partition, after=self._handover(partition))

    def resign(self, partition: TopicPartition) -> Ticket | None:
        """See `SharedLog.resign`. Returns None if there is nothing to drain."""
        self.loader.cancel(partition, NotLeaderOrFollower())
        if (led := self.serving.pop(partition, None)) is not None:
            led.is_serving = False
            self.loader.resigned.add(led.key)
            self._draining[partition] = led, new_ticket(self._offload)
            self.tasks.spawn(self._drain(led))
        return self._handover(partition)

    def _on_discarded(self, discarded: list[LedPartition], error: StoreError) -> None:
        partitions = {led.log.partition for led in discarded}
        for partition in partitions:
            self.resign(partition)
        self._listener.on_discarded(partitions, error)

    def _handover(self, partition: TopicPartition) -> Ticket | None:
        return self._draining[partition][1] if partition in self._draining else None

    async def _drain(self, led: LedPartition) -> None:
        await led.wait_committed(led.log.log_end_offset)
        await self.writer.wait_for_earlier_commits()  # a seal or compaction may be committing
        if not led.is_closed:
            _, ticket = self._draining.pop(led.log.partition)
            self._expect_retries(led)
            self._discard(led, NotLeaderOrFollower())
            ticket.settle()

    def _expect_retries(self, drained: LedPartition) -> None:
        """Name each producer's first discarded batch. After a drain, only discarded batches are uncommitted."""
        log = drained.log
        if log.high_watermark == log.log_end_offset:
            return
        expires_ms = self._resources.context.clock.wall_ms() + log.producers.expiration_ms
        for state in log.producers:
            if batches := [one for one in state.batches if one.first_offset >= log.high_watermark]:
                producer = ProducerIdentity(state.producer_id, state.producer_epoch)
                self._listener.expect_retry(log.partition, producer, batches[0].first_sequence, expires_ms)

    def read_start_offsets(self, partitions: Sequence[TopicPartition], done: StartOffsetsReply) -> None:
        """See `RecordLog.read_start_offsets`. A leader commits a new log start offset before it applies it."""
        known = self._resources.known
        keys = {(known[name].topic_id, name.partition): name for name in partitions if name in known}

        async def read() -> None:
            try:
                async with self._reads.use() as connection:
                    rows = await connection.fetch(_LOG_STARTS, [key[0] for key in keys], [key[1] for key in keys])
            except DatabaseError:
                done({})
            else:
                done({keys[topic_id, number]: log_start for topic_id, number, log_start in rows})

        self.tasks.spawn(read())

    def delete_records(self, led: LedPartition, before_offset: int) -> Ticket:
        """Commit a new log start offset. If an earlier change is in progress, return its ticket instead."""

        async def commit() -> None:
            await advance_log_start(self.writer, self.pager, led, before_offset)
            led.finish_start_change()

        if led.start_change is None:
            led.start_change = new_ticket(self._offload)
            self.tasks.spawn(commit())
        return led.start_change

    def drop(self, partition: TopicPartition, error: KafkaError) -> None:
        """Abandon a partition without draining it, and fail all its tickets."""
        self.loader.cancel(partition, error)
        if partition in self.serving:
            self._discard(self.serving.pop(partition), error)
        elif partition in self._draining:
            led, ticket = self._draining.pop(partition)
            self._discard(led, error)
            ticket.settle(error)

    def _discard(self, led: LedPartition, error: KafkaError) -> None:
        self.committer.forget(led)
        self._resources.cache.remove_later(led.log.directory)
        led.close(error)

    def fail(self, error: BaseException) -> None:
        """Report why the lease cannot continue, and close."""
        if self.is_closed:
            return
        try:
            if isinstance(error, LeaseLost):
                self._listener.on_fenced()
            elif isinstance(error, CommitsLost):
                self._listener.on_regression(str(error))
            else:
                if not isinstance(error, ClusterError | KafkaError | OSError):
                    _log.error("unexpected failure in the data plane", exc_info=error)
                self._listener.on_storage_failure(str(error))
        finally:
            self.close()

    def close(self) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        self.tasks.cancel()
        self.writer.close()
        self.maintenance.close()
        self.loader.close()
        for partition in [*self.serving, *self._draining]:
            self.drop(partition, NotLeaderOrFollower())
        self.pager.close()
        self.committer.close()
