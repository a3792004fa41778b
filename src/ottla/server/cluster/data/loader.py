"""Restores the partitions that a broker has been assigned. Those requested together share their queries and GETs."""

import asyncio
import logging
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from ottla.common.config.log_config import LogConfig
from ottla.common.health.health import Problem, ProblemKind
from ottla.errors import KafkaError, KafkaStorageError, NotLeaderOrFollower
from ottla.model import TopicPartition
from ottla.server.broker.metadata.topic_names import INTERNAL_TOPICS
from ottla.server.cluster.data.manifest import Manifest, read_manifests
from ottla.server.cluster.data.partition import LedPartition, cache_config
from ottla.server.cluster.data.resources import Resources
from ottla.server.cluster.data.restore import CONCURRENT_DOWNLOADS, download_tails, open_log
from ottla.server.cluster.data.segments import download_segment
from ottla.server.cluster.data.tasks import LoggedBackoff, Tasks, for_each, new_ticket
from ottla.server.cluster.data.wal import PartitionKey
from ottla.server.cluster.data.writer import LeaseWriter
from ottla.server.cluster.errors import CorruptData, ServiceError, StoreError
from ottla.server.storage_interface import Ticket

MAX_ATTEMPTS: Final = 3
"""Data that seems to be missing may have been packed since the manifest was read."""
REPLAY_GROUP: Final = 32
"""Partitions per hop to a thread."""
PAUSE_SHARE: Final = 0.1
"""Of the time for which the store has refused a load. Each attempt downloads the partition's other objects again."""
MAX_PAUSE_SECONDS: Final = 60.0

_log = logging.getLogger(__name__)


@dataclass(eq=False)
class _Load:
    partition: TopicPartition
    key: PartitionKey
    config: LogConfig
    ticket: Ticket
    directory: str = ""
    failures: int = 0
    store_error: StoreError | None = None

    @property
    def is_internal(self) -> bool:
        return self.partition.topic in INTERNAL_TOPICS

    @property
    def is_pending(self) -> bool:
        return not self.ticket.is_durable and self.ticket.error is None


class Loader:
    """Adds each restored partition to `serving` and then completes its ticket."""

    def __init__(
        self, resources: Resources, writer: LeaseWriter, tasks: Tasks, serving: dict[TopicPartition, LedPartition]
    ) -> None:
        self.resigned: set[PartitionKey] = set()
        """Only these partitions can have runs in this lease's own WAL when they are loaded."""
        self._resources = resources
        self._writer = writer
        self._tasks = tasks
        self._serving = serving
        self._session = resources.services.database.session()
        self._loads: dict[TopicPartition, _Load] = {}
        self._queue: list[_Load] = []

    def load(self, partition: TopicPartition, after: Ticket | None) -> Ticket:
        """Start loading, once the handover `after` has drained."""
        load = self._loads.get(partition)
        if load is None:
            topic_id, config = self._resources.known[partition]
            ticket = new_ticket(self._resources.context.offload)
            load = self._loads[partition] = _Load(
                partition, (topic_id, partition.partition), cache_config(config), ticket
            )
            if after is None:
                self._enqueue(load)
            else:
                after.on_done(lambda: self._enqueue(load))
        return load.ticket

    def cancel(self, partition: TopicPartition, error: KafkaError) -> None:
        if (load := self._loads.pop(partition, None)) is not None:
            load.ticket.settle(error)

    def problems(self) -> Iterator[Problem]:
        """Give the cause for each partition that is still loading because a download failed."""
        for partition, load in self._loads.items():
            if load.store_error is not None:
                yield Problem(ProblemKind.READ, partition, f"cannot load {partition}: {load.store_error}")

    def close(self) -> None:
        self._session.close()
        for partition in list(self._loads):
            self.cancel(partition, NotLeaderOrFollower())

    def _enqueue(self, load: _Load) -> None:
        if not self._queue:
            self._tasks.spawn(self._load_queued())
        self._queue.append(load)

    async def _load_queued(self) -> None:
        loads, self._queue = self._queue, []
        cache, backoff = self._resources.cache, LoggedBackoff("a restore")
        started_at = time.monotonic()
        while loads := [load for load in loads if load.is_pending]:
            for load in loads:
                load.directory = cache.new_path(str(load.partition))
            try:
                await self._attempt(loads)
            except ServiceError as error:
                await backoff.wait(error)
            finally:
                for load in loads:
                    if not load.ticket.is_durable:
                        cache.remove_later(load.directory)
            if any(load.is_pending and load.store_error for load in loads):
                await asyncio.sleep(min((time.monotonic() - started_at) * PAUSE_SHARE, MAX_PAUSE_SECONDS))

    async def _attempt(self, loads: Sequence[_Load]) -> None:
        manifests = await self._read_manifests(loads)
        internal: dict[_Load, Manifest] = {}
        others: dict[_Load, Manifest] = {}
        for load in loads:
            manifest = manifests.get(load.key)
            if manifest is None or manifest.lease != self._writer.lease:
                if load.is_pending:
                    self.cancel(load.partition, NotLeaderOrFollower())
            elif load.is_internal and (manifest.tail or manifest.segments or manifest.damaged_rows):
                internal[load] = manifest
            elif manifest.tail or manifest.damaged_rows:
                others[load] = manifest
            else:
                self._finish(load, self._open(load, manifest))
        # Coordinators first. An object that the store refuses delays only the partitions that need it.
        if errors := [error for group in (internal, others) if group for error in await self._restore(group)]:
            raise errors[0]

    async def _read_manifests(self, loads: Sequence[_Load]) -> dict[PartitionKey, Manifest]:
        keys, paged = [load.key for load in loads], {load.key for load in loads if not load.is_internal}
        unused_lease = self._writer.lease if self.resigned.isdisjoint(keys) else None
        async with self._session.use_patiently() as connection:
            await connection.execute("begin isolation level repeatable read")
            manifests = await read_manifests(connection, keys, unused_lease, paged)
            await connection.execute("commit")
            await self._writer.confirm_reads(connection)
        return manifests

    async def _restore(self, manifests: dict[_Load, Manifest]) -> list[StoreError]:
        store, loads = self._resources.services.store, list(manifests)
        directories = {load.key: load.directory for load in loads}
        failures = await download_tails(store, self._session, manifests.values(), directories)

        async def download_sealed(load: _Load) -> None:
            try:
                for sealed in manifests[load].segments:
                    await download_segment(store, sealed, load.directory)
            except (CorruptData, StoreError) as error:
                failures[load.key] = error

        def replay(group: Sequence[_Load]) -> dict[_Load, LedPartition | CorruptData | StoreError]:
            return {load: failures.get(load.key) or self._open(load, manifests[load]) for load in group}

        await for_each([load for load in loads if load.is_internal], download_sealed, CONCURRENT_DOWNLOADS)
        for start in range(0, len(loads), REPLAY_GROUP):
            for load, result in (await asyncio.to_thread(replay, loads[start : start + REPLAY_GROUP])).items():
                if isinstance(result, StoreError):
                    load.store_error = result
                else:
                    self._finish(load, result)
        return [error for error in failures.values() if isinstance(error, StoreError)]

    def _open(self, load: _Load, manifest: Manifest) -> LedPartition | CorruptData:
        context = self._resources.context
        try:
            log, rolled = open_log(
                context,
                load.partition,
                load.directory,
                load.config,
                manifest,
                has_sealed_files=load.is_internal,
                producer_expiration_ms=self._resources.settings.integer("producer.id.expiration.ms"),
            )
        except CorruptData as error:
            return error
        return LedPartition(log, manifest, rolled)

    def _finish(self, load: _Load, result: LedPartition | CorruptData) -> None:
        if not load.is_pending:
            return
        if isinstance(result, LedPartition):
            result.log.configure(cache_config(self._resources.known[load.partition].config))  # it may have changed
            self._serving[load.partition] = result
            del self._loads[load.partition]
            load.ticket.settle()
            return
        load.failures += 1
        if load.failures >= MAX_ATTEMPTS:
            error = KafkaStorageError(f"{load.partition} cannot be restored: {result}")
            _log.error("%s", error)
            self.cancel(load.partition, error)
