"""The periodic work on the partitions of one lease."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator
from typing import Final

from ottla.common.health.health import Problem, ProblemKind
from ottla.server.cluster.data.cache_watch import CacheWatch
from ottla.server.cluster.data.collector import Collector, delete_delay_ms
from ottla.server.cluster.data.committer import Committer
from ottla.server.cluster.data.compactor import Compactor
from ottla.server.cluster.data.old_snapshots import OldSnapshots
from ottla.server.cluster.data.packer import Packer
from ottla.server.cluster.data.pager import Pager
from ottla.server.cluster.data.partition import LedPartition
from ottla.server.cluster.data.resources import Resources
from ottla.server.cluster.data.retention import apply_retention
from ottla.server.cluster.data.sealer import EARLY_SEAL_BYTES, MAX_TAIL_BYTES
from ottla.server.cluster.data.size_cap import ClusterCap
from ottla.server.cluster.data.tasks import LoggedBackoff, Tasks
from ottla.server.cluster.data.vacuum import PromptVacuum
from ottla.server.cluster.data.writer import LeaseWriter
from ottla.server.cluster.errors import ServiceError

BUDGET_INTERVAL_MS: Final = 1000
SUMMARY_INTERVAL_MS: Final = 1000
SNAPSHOT_INTERVAL_MS: Final = 10_000
CACHE_INTERVAL_MS: Final = 10_000
PACK_INTERVAL_MS: Final = 60_000
ORPHAN_INTERVAL_MS: Final = 3_600_000
ORPHAN_TIME_SHARE: Final = 0.01
"""The search lists the whole store, so it runs less often when that takes long."""
REPORT_AFTER_SECONDS: Final = 60


class Maintenance:
    """Runs each job in its own task. An outage delays a job; any other failure ends the lease."""

    def __init__(
        self,
        resources: Resources,
        writer: LeaseWriter,
        committer: Committer,
        pager: Pager,
        partitions: Collection[LedPartition],
        *,
        cache_watch: CacheWatch,
    ) -> None:
        """`partitions` is a live view of the partitions being served."""
        services, settings = resources.services, resources.settings
        self._resources = resources
        self._clock = resources.context.clock
        self._writer = writer
        self._committer = committer
        self._pager = pager
        self._partitions = partitions
        self._cache_watch = cache_watch
        self._orphan_interval_ms = ORPHAN_INTERVAL_MS
        self._failures: dict[str, tuple[float, str]] = {}
        """Since when each failing job has been failing, and its last error."""
        self._session = services.database.session(is_background=True)
        self.sealer = committer.sealer
        self._collected_bytes = 0
        self._vacuumed_changes = 0, 0
        """The number of the last commit, and `_collected_bytes`, when vacuuming was last considered."""
        self._packer = Packer(writer, services.store, self._session)
        self._compactor = Compactor(writer, services.store, pager, resources.context, resources.cache)
        self._old_snapshots = OldSnapshots(self._session, self._clock)
        self.cap = ClusterCap(resources, self._session, writer, committer, pager, partitions)
        self._vacuums = [PromptVacuum(self._session, self._clock, table) for table in ("wal", "chunk")]
        delay_ms = delete_delay_ms(settings, services)
        self.collector = Collector(services, self._session, writer.lease, delay_ms, self.vacuum)

    def start(self, tasks: Tasks) -> None:
        resources = self._resources
        retention_ms = resources.settings.integer("log.retention.check.interval.ms")
        expiration_ms = resources.settings.integer("producer.id.expiration.check.interval.ms")
        collection_ms = round(resources.services.database.limits.collection_seconds * 1000)
        jobs: dict[str, tuple[Callable[[], Awaitable[None]], Callable[[], int]]] = {
            "sealing": (self.seal, lambda: 0),
            "the backlog check": (self._limit_backlog, lambda: 0),
            "the inline budget check": (self.adjust_budget, lambda: BUDGET_INTERVAL_MS),
            "the size cap": (self.cap.check_if_due, lambda: 0),
            "freeing space": (self.free_space, lambda: 0),
            "the cache check": (self.check_cache, lambda: CACHE_INTERVAL_MS),
            "packing": (self.pack, lambda: 0 if self._packer.is_behind else PACK_INTERVAL_MS),
            "summarising old segments": (self.summarise, lambda: SUMMARY_INTERVAL_MS),
            "retention": (self.apply_retention, lambda: retention_ms),
            "compaction": (self.compact, lambda: resources.settings.integer("log.cleaner.backoff.ms")),
            "producer expiry": (self.expire_producers, lambda: expiration_ms),
            "collection": (self.collector.collect, lambda: collection_ms),
            "the search for orphans": (self._find_orphans, lambda: self._orphan_interval_ms),
        }
        if resources.services.store.is_in_database:
            jobs["collecting sealed records"] = self.collect_sealed, lambda: 0
            jobs["vacuuming"] = self.vacuum_after_changes, lambda: 0
            jobs["the snapshot check"] = self.check_snapshots, lambda: SNAPSHOT_INTERVAL_MS
        self.cap.hold_until_checked()
        for name, (job, interval_ms) in jobs.items():
            tasks.spawn(self._repeat(name, job, interval_ms))

    def close(self) -> None:
        self._session.close()
        self.cap.close()

    def problems(self) -> Iterator[Problem]:
        yield from self.cap.problems()
        for name, (since, error) in self._failures.items():
            if self._clock.monotonic() - since >= REPORT_AFTER_SECONDS:
                yield Problem(ProblemKind.MAINTENANCE, name, f"{name} keeps failing: {error}")
        for partition in self._partitions:
            if partition.compaction_failure is not None and partition.log.config.is_compacted:
                yield Problem(ProblemKind.COMPACTION, partition.log.partition, partition.compaction_failure)

    async def seal(self) -> None:
        await self.sealer.seal(self._partitions)

    async def collect_sealed(self) -> None:
        """Delete WAL rows soon after their sealing. That reads all rows, so it waits until a third may be dead."""
        new_bytes = self.sealer.sealed_bytes - self._writer.direct_bytes - self._collected_bytes
        if new_bytes >= EARLY_SEAL_BYTES and 2 * new_bytes >= sum(one.tail_bytes for one in self._partitions):
            await self.collector.collect_wal(self._writer.lease)
            self._collected_bytes += new_bytes

    async def vacuum_after_changes(self) -> None:
        """An idle broker has nothing to vacuum, so it does not ask the database."""
        changes = self._writer.confirmed_seq, self._collected_bytes
        if changes != self._vacuumed_changes:
            await self.vacuum()
            self._vacuumed_changes = changes

    async def vacuum(self) -> None:
        if self.sealer.has_old_snapshot:  # each run would visit all pages that have changed since a backup began
            return
        for table in self._vacuums:
            await table.run_if_due()

    async def free_space(self) -> None:
        """Collect and vacuum ahead of schedule if producers would otherwise have to wait for the cap."""
        resources = self._resources
        if self.cap.needs_space:
            await self.collector.collect(delete_delay_ms(resources.settings, resources.services, is_urgent=True))
            if not self.sealer.has_old_snapshot:
                for table in self._vacuums:
                    await table.run()

    async def check_snapshots(self) -> None:
        self.sealer.has_old_snapshot = await self._old_snapshots.exist()

    async def _limit_backlog(self) -> None:
        self._committer.hold_producers(self.sealer.check_backlog(self._partitions))

    async def adjust_budget(self) -> None:
        async with self._session.use() as connection:
            query = "select count(*), pg_table_size('wal') from lease where not fenced"
            ((brokers, table_bytes),) = await connection.fetch(query)
        if self._resources.services.store.is_in_database:  # large runs stay in the table until they are sealed
            table_bytes = max(table_bytes - brokers * MAX_TAIL_BYTES, 0)
        self._committer.budget.adjust(self._resources.inline_bytes_per_second, brokers, table_bytes)

    async def check_cache(self) -> None:
        await self._cache_watch.check_all(self._partitions)

    async def pack(self) -> None:
        await self._packer.pack(self._partitions)

    async def summarise(self) -> None:
        await self._pager.summarise(self._partitions)

    async def apply_retention(self) -> None:
        await apply_retention(
            self._writer, self._pager, self._resources.context.retention_guard(), self._partitions, self._clock
        )

    async def compact(self) -> None:
        if self._resources.settings.boolean("log.cleaner.enable"):
            is_urgent = self.cap.needs_compaction
            await self._compactor.compact(self._partitions, self._resources.settings, is_urgent=is_urgent)

    async def expire_producers(self) -> None:
        for partition in list(self._partitions):
            partition.log.producers.expiration_ms = self._resources.settings.integer("producer.id.expiration.ms")
            partition.log.producers.expire(self._clock.wall_ms())
            await asyncio.sleep(0)

    async def _find_orphans(self) -> None:
        started_at = self._clock.monotonic()
        await self.collector.find_orphans()
        elapsed_ms = (self._clock.monotonic() - started_at) * 1000
        self._orphan_interval_ms = max(ORPHAN_INTERVAL_MS, int(elapsed_ms / ORPHAN_TIME_SHARE))

    async def _repeat(self, name: str, job: Callable[[], Awaitable[None]], interval_ms: Callable[[], int]) -> None:
        """Poll, because intervals change. The first run is within `log.initial.task.delay.ms`."""
        last_run, backoff = self._clock.monotonic(), LoggedBackoff(name)
        max_wait_ms: float = self._resources.settings.integer("log.initial.task.delay.ms")
        while True:
            await asyncio.sleep(self._resources.services.database.limits.maintenance_tick_seconds)
            if (self._clock.monotonic() - last_run) * 1000 >= min(interval_ms(), max_wait_ms):
                try:
                    await job()
                except ServiceError as error:
                    since, _ = self._failures.get(name, (self._clock.monotonic(), ""))
                    self._failures[name] = since, str(error)
                    await backoff.wait(error)
                else:
                    self._failures.pop(name, None)
                    last_run, backoff, max_wait_ms = self._clock.monotonic(), LoggedBackoff(name), float("inf")
