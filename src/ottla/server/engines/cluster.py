"""The engine of a cluster broker: joins the control plane and the data plane over PostgreSQL and an object store."""

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager

from ottla.common.clock import Clock
from ottla.common.config.broker_config import SINGLE_CAP_IN_CLUSTER, BrokerConfig
from ottla.common.config.size_cap import SINGLE_CAP
from ottla.common.health.health import Health, Problem, ProblemKind
from ottla.common.records.compression import Codec
from ottla.server.broker.broker import Broker
from ottla.server.broker.metadata.image import ListenerImage
from ottla.server.broker.metadata.restore_mark import read_pauses
from ottla.server.cluster.control.plane import ControlPlane
from ottla.server.cluster.data.cache_directory import CacheDirectory
from ottla.server.cluster.data.log import ClusterLog, ClusterStateStore
from ottla.server.cluster.database.failover import naming_missing_standby
from ottla.server.cluster.database.schema import IMPORTING
from ottla.server.cluster.database.stalled_sessions import ending_stalled_sessions
from ottla.server.cluster.errors import ClusterError
from ottla.server.cluster.limits import Limits
from ottla.server.cluster.services import Services, open_services
from ottla.server.engines.base import EngineParts, ObserverFactory, StartError
from ottla.server.storage_interface import Offload, RetentionGuard
lazy from ottla.server.broker.adapters.jafka_topics import ByteLogs
lazy from ottla.server.storage.remote import CapUsage

_log = logging.getLogger(__name__)


class ClusterEngine:
    """The `Engine` for `ottla.cluster.database`. The first of `log.dirs` is its cache."""

    # Set by `open`.
    services: Services
    log: ClusterLog
    control: ControlPlane

    def __init__(self, config: BrokerConfig, clock: Clock, offload: Offload, *, is_read_only: bool) -> None:
        self._config = config
        self._clock = clock
        self._offload = offload
        self._is_read_only = is_read_only
        self._cleanup = AsyncExitStack()
        self._ignored_cap = config.integer(SINGLE_CAP)
        self.health = Health()
        self.limits = Limits.for_lease(config.integer("ottla.cluster.lease.ms"))

    async def open(self) -> EngineParts:
        config = self._config
        if self._is_read_only:
            raise StartError("a cluster broker cannot be read-only; use ACLs, or serve an export")
        cache = CacheDirectory(config.log_dirs[0], self._offload)
        with _as_start_error():
            cache.check()
            self.services = services = await open_services(
                config.text("ottla.cluster.database") or "",
                config.text("ottla.cluster.store") or "",
                cluster_id=config.text("ottla.cluster.id"),
                limits=self.limits,
            )
            self._cleanup.callback(services.database.close)
            services.database.waits = services.store.waits = self.health.waits
            if services.state == IMPORTING:
                raise StartError(f"the import into {services.database.name} is incomplete; run it again to finish it")
            cache.open()
            self._cleanup.callback(cache.close)
            self.log = ClusterLog(config, self._clock, self._offload, services, cache)
            self.health.add_check(self.log.problems)
            self.health.add_check(self._check_store)
            self._cleanup.push_async_callback(self.log.close)
            self.control = ControlPlane(
                config,
                self._offload,
                services,
                self.log,
                clock=self._clock,
                health=self.health,
                probe_cache=cache.probe,
            )
            self._cleanup.push_async_callback(self.control.close)
            async with naming_missing_standby(services.database), ending_stalled_sessions(services.database):
                await self.control.open()
        offsets_codec = Codec.of(config.integer("offsets.topic.compression.codec"))
        return EngineParts(
            log=self.log,
            directories=self.log,
            state=ClusterStateStore(self.log, self._clock, offsets_codec),
            metadata=self.control.metadata,
            membership=self.control.membership,
            health=self.health,
            leadership=self.control.leadership,
            create_peers=self.control.create_peers,
            control=self.control,
            failure=self.control.failure,
        )

    def advertise(self, listener_name: str, host: str, port: int) -> None:
        """Do nothing: all brokers take the addresses from the registration that `activate` writes."""

    async def activate(self, listeners: Sequence[ListenerImage]) -> None:
        with _as_start_error():
            async with naming_missing_standby(self.services.database):
                await self.control.activate(listeners)

    def start_background_tasks(self, guard: Callable[[], RetentionGuard]) -> None:
        self.control.metadata.settings.watch(self.log.apply_settings)
        self.control.metadata.settings.watch(self._warn_of_ignored_cap)
        self.log.consult(guard())  # now, because a failed import in a job would end the lease
        self.log.note_pauses(read_pauses(self.control.metadata.view))
        self.log.start_maintenance()

    def _check_store(self) -> Iterator[Problem]:
        if loss := self.services.store.early_loss:
            yield Problem(ProblemKind.STORE, "marker", f"{loss}; then restart this broker")

    def _warn_of_ignored_cap(self, settings: BrokerConfig) -> None:
        previous, self._ignored_cap = self._ignored_cap, settings.integer(SINGLE_CAP)
        if self._ignored_cap not in (previous, -1):
            _log.warning("%s", SINGLE_CAP_IN_CLUSTER)

    def observe_durations(self, observer_for: ObserverFactory) -> None:
        self.services.database.on_commit = observer_for("commit")
        self.services.store.on_upload = observer_for("upload")

    def backup_status(self) -> None:
        """A cluster is backed up through its database."""

    def cap_usage(self) -> CapUsage:
        return self.log.cap_usage

    def jafka_logs(self) -> ByteLogs:
        raise StartError("a cluster cannot serve Jafka's protocol")

    def resign_coordinators(self, broker: Broker) -> None:
        """The control plane has handed the shards over already."""

    async def close(self) -> None:
        await self._cleanup.aclose()


@contextmanager
def _as_start_error() -> Iterator[None]:
    try:
        yield
    except ClusterError as error:
        raise StartError(str(error)) from error
