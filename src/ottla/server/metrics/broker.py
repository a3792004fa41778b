"""`BrokerMetrics`: attaches the counters to a broker and renders all its metrics."""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from prometheus_client import PROCESS_COLLECTOR

from ottla._build import build_kind
from ottla._version import __version__
from ottla.server.broker.broker import Broker
from ottla.server.broker.runtime.histogram import Histogram
from ottla.server.dialects.kafka.admission import Admission
from ottla.server.dialects.kafka.request_monitor import RequestMonitor
from ottla.server.dialects.listener import ProtocolListener
from ottla.server.dialects.request_memory import RequestMemory
from ottla.server.engines.base import Engine, StorageOperation
from ottla.server.metrics.groups import collect_given_up, collect_groups
from ottla.server.metrics.lag import LagReader
from ottla.server.metrics.mirrors import collect_mirrors
from ottla.server.metrics.network import collect_listeners, collect_memory, collect_requests
from ottla.server.metrics.scrape import Family, FormattedSeries, Scrape
from ottla.server.metrics.topics import collect_topics
from ottla.server.metrics.transactions import TransactionMetrics
from ottla.server.metrics.unread import collect_missed
lazy from ottla.server.cluster.control.plane import ControlPlane
lazy from ottla.server.dialects.secure import SecureListeners
lazy from ottla.server.metrics.remote_logs import RemoteLogs

LOOP_PROBE_SECONDS: Final = 0.25

INFO: Final = Family("ottla_info", "The broker's identity.", ("cluster_id", "node_id", "version", "build"))
READY: Final = Family("ottla_ready", "1 if the broker can serve its clients.")
PROBLEMS: Final = Family("ottla_problems", "Current problems; absent if there are none.", ("kind", "severity"))
BROKERS: Final = Family("kafka_brokers", "Live brokers in the cluster.")
LOOP_LAG: Final = Family("ottla_event_loop_lag_seconds", "Delay of a timer that is due four times a second.")
STALLS: Final = Family("ottla_stalls_total", "Times that one piece of work blocked all clients for 100 ms.", ("cause",))
STALL_TIME: Final = Family("ottla_stall_seconds_total", "The duration of those stalls.", ("cause",))
DISK_SIZE: Final = Family("ottla_disk_size_bytes", "Size of a log directory's volume.", ("directory",))
DISK_FREE: Final = Family("ottla_disk_free_bytes", "Usable space on a log directory's volume.", ("directory",))
CAP: Final = Family("ottla_log_cap_bytes", "The cap on the size of the broker or cluster; absent without one.")
CAP_USED: Final = Family("ottla_log_cap_used_bytes", "Size of all segments at the cap's last check.")
CAP_OCCUPIED: Final = Family(
    "ottla_cluster_cap_occupied_bytes", "The same with copies and space not yet freed. Producers wait at twice the cap."
)
CAP_DELETED: Final = Family("ottla_log_cap_deleted_bytes_total", "Bytes that the cap deleted early.", ("topic",))
LAST_BACKUP: Final = Family("ottla_last_backup_timestamp_seconds", "When a backup last succeeded; 0 if never.")
FAILED_BACKUP: Final = Family("ottla_backup_failure_timestamp_seconds", "When the backup job last failed; 0 if never.")
BACKUP_HOLD: Final = Family("ottla_backup_hold_seconds", "For how long a running backup has held back retention.")
STORAGE: Final[dict[StorageOperation, Family]] = {
    "flush": Family("ottla_flush_duration_seconds", "Duration of an fsync of a partition or the journal."),
    "commit": Family("ottla_cluster_commit_duration_seconds", "Duration of a database commit, with retries."),
    "upload": Family("ottla_cluster_upload_duration_seconds", "Duration of an upload to the object store."),
}


class MonitoredServer(Protocol):
    """The parts of `ottla.server.server.Server` that metrics read."""

    admission: Admission
    listeners: list[ProtocolListener]
    secure_listeners: SecureListeners | None
    control: ControlPlane | None
    request_memory: RequestMemory | None

    @property
    def broker(self) -> Broker: ...

    def readiness_problems(self) -> Sequence[str]: ...


class BrokerMetrics:
    """Create it before the listeners accept connections, and use it only on the broker's event loop."""

    def __init__(self, server: MonitoredServer, engine: Engine) -> None:
        self._server = server
        self._broker = server.broker
        self._engine = engine
        self.clients = RequestMonitor()
        server.admission.attach(self.clients, first=True, fast_path=False)
        self._histograms = {LOOP_LAG: Histogram()}
        engine.observe_durations(self._observer)
        remote = None
        if server.control is not None:
            remote = RemoteLogs(self._broker, server.control.network)
        self._lag = LagReader(self._broker, remote)
        self._transactions = TransactionMetrics(self._broker)
        self._formatted: FormattedSeries = {}
        self._administration = self._broker.administration  # imported now, not while clients wait for a scrape
        self._rendering: asyncio.Task[bytes] | None = None
        self._probe = asyncio.create_task(self._probe_loop())

    async def render(self) -> bytes:
        """Return all metrics in Prometheus' text format. Concurrent callers share one scrape."""
        if self._rendering is None or self._rendering.done():
            self._rendering = asyncio.create_task(self._render())
        return await asyncio.shield(self._rendering)

    async def close(self) -> None:
        """Stop measuring. A running scrape finishes first, because it may hold leased files."""
        self._probe.cancel()
        await asyncio.wait([task for task in (self._probe, self._rendering) if task is not None])

    def _observer(self, operation: StorageOperation) -> Callable[[float], None]:
        return self._histograms.setdefault(STORAGE[operation], Histogram()).observe

    async def _probe_loop(self) -> None:
        loop = asyncio.get_running_loop()
        stalls = self._broker.time_slices.stalls
        while True:
            due_at, started_at = loop.time() + LOOP_PROBE_SECONDS, stalls.begin() + LOOP_PROBE_SECONDS
            await asyncio.sleep(LOOP_PROBE_SECONDS)
            self._histograms[LOOP_LAG].observe(max(0.0, loop.time() - due_at))
            if stalls.is_stall(started_at):  # in work that is not measured, or in many short pieces
                stalls.report(started_at, "other")

    async def _render(self) -> bytes:
        scrape = Scrape(self._broker.time_slices, self._formatted)
        collect_requests(scrape, self.clients)
        collect_listeners(scrape, self._server.listeners, self._server.secure_listeners)
        collect_memory(scrape, self._server.request_memory, self._broker)
        await collect_groups(scrape, self._broker, self._lag)
        await collect_given_up(scrape, self._broker)
        await collect_missed(scrape, self._broker)
        unstable = await collect_topics(scrape, self._broker)  # after the groups, so that no commit exceeds its end
        self._transactions.collect(scrape, unstable)
        await collect_mirrors(scrape, self._broker)
        self._collect_broker(scrape)  # after the topics, because opening a log can reveal a problem
        self._collect_cap(scrape)
        if (backups := self._engine.backup_status()) is not None:
            scrape.add(LAST_BACKUP, backups.last_backup_ms / 1000)
            scrape.add(FAILED_BACKUP, backups.last_failure_ms / 1000)
            scrape.add(BACKUP_HOLD, backups.held_seconds)
        self._formatted = scrape.formatted
        return await scrape.format(PROCESS_COLLECTOR.collect())

    def _collect_cap(self, scrape: Scrape) -> None:
        usage = self._engine.cap_usage()
        if usage is None:
            return
        if usage.limit_bytes >= 0:
            scrape.add(CAP, usage.limit_bytes)
            scrape.add(CAP_USED, usage.size_bytes)
            if usage.occupied_bytes is not None:
                scrape.add(CAP_OCCUPIED, usage.occupied_bytes)
        for topic, size_bytes in usage.deleted_bytes.items():
            scrape.add(CAP_DELETED, size_bytes, topic)

    def _collect_broker(self, scrape: Scrape) -> None:
        broker = self._broker
        scrape.add(INFO, 1, broker.cluster_id, str(broker.node_id), __version__, build_kind())
        scrape.add(READY, not self._server.readiness_problems())
        problems = Counter((one.kind, "outage" if one.is_outage else "warning") for one in broker.health.problems())
        for labels, count in problems.items():
            scrape.add(PROBLEMS, count, *labels)
        scrape.add(BROKERS, len(broker.membership.brokers(self._server.listeners[0].name)))
        stalls = broker.time_slices.stalls
        for cause, count in stalls.counts.items():
            scrape.add(STALLS, count, cause)
            scrape.add(STALL_TIME, stalls.seconds[cause], cause)
        for family, histogram in self._histograms.items():
            scrape.add_histogram(family, histogram)
        for directory in self._administration.log_directories():
            if directory.total_bytes >= 0:
                scrape.add(DISK_SIZE, directory.total_bytes, directory.path)
                scrape.add(DISK_FREE, directory.usable_bytes, directory.path)
