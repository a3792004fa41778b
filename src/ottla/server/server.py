"""The composition root: builds an engine, a broker and its listeners from a configuration.

Startup opens the engine, binds the listeners, activates the engine and then accepts connections. Stored data is not
modified until the listeners are bound. Shutdown stops accepting, completes pending requests and closes the engine.
"""

import asyncio
import errno
import logging
from typing import Final

from ottla.common.clock import Clock, SystemClock
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.listeners import SECURITY_PROTOCOLS
from ottla.common.config.values import ConfigError
from ottla.common.health.health import Problem, ProblemKind
from ottla.common.health.waits import TICK_SECONDS
from ottla.common.system.addresses import IPV4_LOOPBACK, describe_taken_twin, format_address
from ottla.errors import KafkaStorageError
from ottla.server.broker.broker import Broker
from ottla.server.broker.metadata.image import ListenerImage
from ottla.server.broker.metadata.refusal import MetadataRefused
from ottla.server.broker.readiness import readiness_problems
from ottla.server.broker.runtime.loop import LoopOffload, LoopTimers, run_steps
from ottla.server.broker.security.review import review_security
from ottla.server.dialects.choice import Dialects
from ottla.server.dialects.connection_gate import ConnectionGate, check_descriptors
from ottla.server.dialects.kafka.admission import Admission
from ottla.server.dialects.listener import HostNames, IdleConnections, ProtocolListener, SocketSettings
from ottla.server.dialects.request_memory import RequestMemory
from ottla.server.engines.base import Engine, EngineParts, StartError
from ottla.server.engines.host_name import local_host_name
from ottla.server.engines.local import METADATA_FORMAT_LEVEL, LocalEngine
from ottla.server.storage.fs.files import FileSystem
lazy from ottla.server.broker.metadata.declared_topics import create_declared_topics
lazy from ottla.server.broker.security.credentials import create_initial_users
lazy from ottla.server.broker.security.delegation_tokens import DelegationTokens
lazy from ottla.server.cluster.control.plane import ControlPlane
lazy from ottla.server.dialects.kafka.cluster_gate import ClusterGate
lazy from ottla.server.dialects.own_listeners import OwnListeners
lazy from ottla.server.dialects.peer_listener import create_peer_listener, peer_hosts
lazy from ottla.server.dialects.secure import SecureListeners
lazy from ottla.server.engines.cluster import ClusterEngine
lazy from ottla.server.metrics.broker import BrokerMetrics

__all__ = ["DRAIN_SECONDS", "METADATA_FORMAT_LEVEL", "PortInUse", "Server", "StartError"]


DRAIN_SECONDS: Final = 2.0
HEALTH_CHECK_SECONDS: Final = 10

_log = logging.getLogger("ottla")


class PortInUse(StartError):
    """Another program has the port of a listener. The caller knows how its users choose another."""


class Server:
    """One broker with its listeners. `start` and `stop` are called once each, on its event loop."""

    def __init__(
        self,
        config: BrokerConfig,
        *,
        clock: Clock | None = None,
        filesystem: FileSystem | None = None,
        is_read_only: bool = False,
        with_metrics: bool = False,
        loads_in_background: bool = False,
    ) -> None:
        """With `is_read_only` the log directories are served without being modified.

        With `loads_in_background`, `start` does not wait for the coordinators' shards. Requests wait for them, but
        code that reads the coordinators directly has to do so itself.
        """
        self._loads_in_background = loads_in_background
        self.config = config
        self.clock: Clock = clock if clock is not None else SystemClock()
        self._is_read_only = is_read_only
        self._with_metrics = with_metrics
        self.metrics: BrokerMetrics | None = None
        """Set by `start` if `with_metrics` was given."""
        self.admission = Admission()
        """Where interceptors of Kafka requests attach."""
        self.listeners: list[ProtocolListener] = []
        self.secure_listeners: SecureListeners | None = None
        self.control: ControlPlane | None = None
        """Set once a cluster broker has opened its engine."""
        self.failure: asyncio.Future[str] | None = None
        """Completes with the reason if the broker can never serve again and should be stopped, or if `stop` finds that
        data was lost. Set by `start`."""
        self._peer_listener: ProtocolListener | None = None
        loop = asyncio.get_running_loop()
        self.timers = LoopTimers(loop, self.clock)
        self._offload = LoopOffload(loop)
        self._offload.stalls = self.timers.stalls
        self._idle = IdleConnections(self.timers, self.clock, config.connections_max_idle_ms / 1000)
        self.request_memory: RequestMemory | None = None
        self._engine = self._create_engine(filesystem)
        self.waits = self._offload.waits = self._engine.health.waits
        self._broker: Broker | None = None
        self._next_tick: asyncio.TimerHandle | None = None
        self._next_check: asyncio.TimerHandle | None = None

    def _create_engine(self, filesystem: FileSystem | None) -> Engine:
        """The engine factory: the only code here that knows where data is stored."""
        if self.config.is_clustered:
            return ClusterEngine(self.config, self.clock, self._offload, is_read_only=self._is_read_only)
        return LocalEngine(
            self.config, self.clock, self.timers, self._offload, filesystem=filesystem, is_read_only=self._is_read_only
        )

    @property
    def broker(self) -> Broker:
        """The broker. Available after `start`."""
        assert self._broker is not None
        return self._broker

    @property
    def address(self) -> str:
        """The bound `host:port` of the first listener."""
        listener = self.listeners[0]
        return format_address(listener.host, listener.port)

    def own_listeners(self) -> OwnListeners:
        """Return the listeners through which the broker's console and registry can reach it. Call it after `start`."""
        return OwnListeners(self.config, self.broker, self.listeners, self.secure_listeners)

    def readiness_problems(self) -> list[str]:
        """Return why the started broker cannot serve its clients; an empty list if it can."""
        return self.broker.health.outages()

    def _check_membership(self) -> list[Problem]:
        messages = (self.control.problems() if self.control else []) or readiness_problems(self.broker)
        return [Problem(ProblemKind.MEMBERSHIP, "broker", message, is_outage=True) for message in messages]

    def _tick(self) -> None:
        """Runs from startup to the end of the shutdown, in real time: moving a test's clock makes no disk slow."""
        self._next_tick = asyncio.get_running_loop().call_later(TICK_SECONDS, self._tick)
        self._engine.health.waits.tick()
        self._engine.health.check_waits()

    def _run_health_checks(self) -> None:
        """Without this, a problem that only a check finds would seem to begin when somebody first looks."""
        self._next_check = asyncio.get_running_loop().call_later(HEALTH_CHECK_SECONDS, self._run_health_checks)
        self._engine.health.run_checks()

    # -- start ----------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Start serving.

        Raises:
            StartError: Startup failed. No directory stays locked and no port stays bound.
        """
        self._tick()
        try:
            await self._open()
            await self.create_declared_topics()
            for listener in self.listeners:
                await self._listen(listener)
            if self.control is not None:
                pairs = zip(self.config.listeners, self.listeners, strict=True)
                self.control.watch_addresses([configured._replace(port=one.port) for configured, one in pairs])
            if self.config.explicit("listeners") is None:
                await self._listen_at_ipv6_loopback()
        except (ConfigError, KafkaStorageError, MetadataRefused, OSError) as error:
            await self.stop(0)
            raise StartError(str(error)) from error
        except BaseException:
            await self.stop(0)
            raise
        # The brokers of a new cluster start one by one, so the first finds too few for its replication factors.
        expected = readiness_problems(self.broker) if self.control is not None else []
        for problem in self.readiness_problems():
            _log.log(logging.INFO if problem in expected else logging.ERROR, "not ready: %s", problem)
        self._next_check = asyncio.get_running_loop().call_later(HEALTH_CHECK_SECONDS, self._run_health_checks)

    async def create_declared_topics(self) -> None:
        """Create the missing topics of `ottla.topics`, as `start` does. Raises `ConfigError`."""
        if self.config.text("ottla.topics"):
            await run_steps(self.broker.time_slices, create_declared_topics(self.broker.metadata))

    @staticmethod
    async def _listen(listener: ProtocolListener) -> None:
        try:
            await listener.start()
        except OSError as error:  # two processes can bind the same port, but only one can listen
            raise _cannot_listen(listener.host, listener.port, error) from error

    async def _listen_at_ipv6_loopback(self) -> None:
        """Let the default listener answer at both addresses of `localhost`. The broker can do without the second."""
        (listener,) = self.listeners
        try:
            if twin := await listener.bind_ipv6_twin():
                # The machine decides at which address a client of `localhost` arrives. If that changed the client's
                # host, an ACL that allows 127.0.0.1 would lock the client out, and one that denies it would let it in.
                twin.client_host = IPV4_LOOPBACK
                self.listeners.append(twin)
                await twin.start()
        except OSError:
            _log.warning("%s", describe_taken_twin(listener.port))

    async def _open(self) -> None:
        parts = await self._engine.open()
        self.control, self.failure = parts.control, parts.failure
        self._broker = self._new_broker(parts)
        await self._bind(self._broker)
        if self.control is not None:
            await self._attach_cluster(self.control)
        await self._engine.activate(self._advertise())
        self._broker.load()
        if self.control is not None:
            self.control.leadership.start(self._broker)
        if not self._loads_in_background:
            await run_steps(self._broker.time_slices, self._broker.coordinators.background.finish())
        if not self._is_read_only:
            await self._prepare_credentials(self._broker)
        review_security(self._broker.metadata)
        parts.health.add_check(self._check_membership)
        parts.health.add_check(check_descriptors)
        self._engine.start_background_tasks(lambda: self.broker.coordinators.unread.guard)
        if self._with_metrics:
            self.metrics = BrokerMetrics(self, self._engine)

    async def _prepare_credentials(self, broker: Broker) -> None:
        if users := self.config.text("ottla.scram.initial.users"):
            await run_steps(broker.time_slices, create_initial_users(broker.metadata, users))
        if self.config.text("delegation.token.secret.key"):
            DelegationTokens(broker.metadata, self.clock).schedule_removal(self.timers, broker.time_slices)

    def _new_broker(self, parts: EngineParts) -> Broker:
        return Broker(
            log=parts.log,
            directories=parts.directories,
            state=parts.state,
            metadata=parts.metadata,
            membership=parts.membership,
            offload=self._offload,
            create_peers=parts.create_peers,
            leadership=parts.leadership,
            timers=self.timers,
            stalls=self.timers.stalls,
            health=parts.health,
            clock=self.clock,
            is_read_only=self._is_read_only,
        )

    async def _attach_cluster(self, control: ControlPlane) -> None:
        """Add what only a cluster broker has: the gate for clients' requests, and the listener for its peers."""
        self.admission.attach_last(ClusterGate(self.broker, control.leadership))
        control.on_lapse = self._disconnect_clients
        bound, advertised = peer_hosts(self.config, self.listeners)
        port = self.config.integer("ottla.cluster.peer.port")
        listener = create_peer_listener(
            self.broker, control.leadership, control.network.secrets.key_pair, control.network
        )
        self._peer_listener = listener
        try:
            await listener.bind(bound, port)
            await listener.start()
        except OSError as error:
            raise StartError(f"cannot listen at {bound}:{port} (ottla.cluster.peer.port): {error.strerror}") from error
        control.advertise_peer(advertised or local_host_name(), listener.port)

    def _disconnect_clients(self) -> None:
        for listener in self.listeners:
            listener.disconnect_all()

    async def _bind(self, broker: Broker) -> None:
        memory = self.request_memory = RequestMemory(self.config, self.timers, self.clock, broker.heap)
        dialects = Dialects(broker, self._engine.jafka_logs, self.admission, memory.buffers)
        gate = ConnectionGate(broker.config, self.timers, self.clock, HostNames(self._offload).resolve)
        broker.metadata.settings.watch(gate.configure)
        gate.follow(broker.image.client_quotas)
        for configured in self.config.listeners:
            dialect = dialects.of(configured)
            if configured.is_secured:
                self.secure_listeners = self.secure_listeners or SecureListeners(broker, self._offload, local_host_name)
                dialect = await self.secure_listeners.secure(configured, dialect)
            listener = ProtocolListener(
                configured.name,
                dialect,
                gate=gate,
                idle=self._idle,
                memory=memory,
                responses=broker.responses,
                offload=self._offload,
                clock=self.clock,
                sockets=SocketSettings.from_config(broker.config),
            )
            try:
                await listener.bind(configured.host, configured.port)
            except OSError as error:
                raise _cannot_listen(configured.host, configured.port, error) from error
            self.listeners.append(listener)

    def _advertise(self) -> list[ListenerImage]:
        """Advertise each listener at its configured address, by default the bound one."""
        images = []
        for listener, advertised in zip(self.listeners, self.config.advertised_listeners, strict=True):
            host = advertised.host or local_host_name()
            port = advertised.port or listener.port
            self._engine.advertise(listener.name, host, port)
            if advertised.speaks_kafka:
                protocol = SECURITY_PROTOCOLS.index(advertised.security_protocol)
                images.append(ListenerImage(listener.name, host, port, protocol))
        return images

    # -- stop -----------------------------------------------------------------------------------------------------

    async def stop(self, drain_seconds: float = DRAIN_SECONDS) -> None:
        """Complete pending requests for at most `drain_seconds`, then flush and close the storage."""
        if self._next_check is not None:
            self._next_check.cancel()
        try:
            await self._stop_serving(drain_seconds)
        finally:  # records that were acknowledged without a flush depend on this
            await self._engine.close()
        if self._broker is not None:
            self._broker.time_slices.close()
        if self._next_tick is not None:
            self._next_tick.cancel()
        self.timers.close()
        self._offload.close()

    async def _stop_serving(self, drain_seconds: float) -> None:
        if self.control is not None:
            await self.control.hand_over()
        listeners = self.listeners if self._peer_listener is None else [*self.listeners, self._peer_listener]
        for listener in listeners:
            listener.stop_accepting()
        await asyncio.gather(*(listener.drain(drain_seconds) for listener in listeners))
        if self.metrics is not None:
            await self.metrics.close()
        if self._broker is not None:
            self._engine.resign_coordinators(self._broker)
            self._broker.close()


def _cannot_listen(host: str, port: int, error: OSError) -> StartError:
    if error.errno == errno.EADDRINUSE:
        return PortInUse(f"cannot listen at {host}:{port}: the port is in use")
    return StartError(f"cannot listen at {host}:{port}: {error.strerror}")
