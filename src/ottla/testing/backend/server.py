"""The server of a test broker."""

import asyncio
from typing import Final

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.values import ConfigError
from ottla.common.system.addresses import IPV6_LOOPBACK
from ottla.common.system.system import CAN_SHARE_BOUND_PORTS
from ottla.server.broker.runtime.loop import run_steps
from ottla.server.dialects.kafka.dialect import KafkaDialect
from ottla.server.dialects.kafka.router import Router
from ottla.server.engines.local import LocalEngine
from ottla.server.server import Server, StartError
from ottla.testing.backend.error_log import ErrorLog
from ottla.testing.backend.nodes.topology import NodeTopology
from ottla.testing.backend.ports import ReservedPorts
from ottla.testing.backend.time_travel import OffsetClock
from ottla.testing.backend.versions.cap import VersionCap
from ottla.testing.faults.disk import ScratchDisk
lazy from ottla.testing.backend.nodes.node_set import NodeSet

DRAIN_SECONDS: Final = 0.2
QUIET_ITERATIONS: Final = 20
"""Event-loop iterations without a due timer after which chains of callbacks are taken to have ended."""
MAX_ITERATIONS: Final = 2000
"""Ends the wait for those if clients keep the broker busy."""


class ControlledServer(Server):
    """A server that can crash, catch up with a clock jump, and pose as several nodes or an older Kafka."""

    def __init__(
        self,
        config: BrokerConfig,
        clock: OffsetClock,
        disk: ScratchDisk,
        topology: NodeTopology,
        cap: VersionCap | None,
        ports: ReservedPorts | None = None,
    ) -> None:
        super().__init__(config, clock=clock, filesystem=disk)
        self._topology = topology
        self._cap = cap
        self._ports = ports
        self.nodes: NodeSet | None = None
        self.error_log: ErrorLog | None = None
        """Records refused logins and idle connections, which no interceptor sees. Set it before `start`."""
        self.localhost_listener: str | None = None
        """The name of an IPv4 listener that clients know as `localhost`. Set it before `start`."""
        self.serves_registry = False
        """Set it before `start`."""

    async def start(self) -> None:
        await super().start()
        if self.nodes is not None:
            for node_id in sorted(self._topology.stopped):
                await self.nodes.stop(node_id)

    async def _open(self) -> None:
        await super()._open()
        self.broker.metadata.serves_registry |= self.serves_registry
        if self._cap is not None:
            self._cap.install(self._find_router())
        if self._topology.count > 1:
            self.nodes = NodeSet(self, self._topology)
            await self.nodes.open(self._find_router())
        await self._bind_ipv6_loopback()
        if self.error_log is not None:
            self._idle.on_close = self.error_log.add_idle_connection
        self._watch_logins()
        if self._ports is not None and CAN_SHARE_BOUND_PORTS:
            self._ports.reserve(self.listeners)  # before they listen

    async def _listen_at_ipv6_loopback(self) -> None:
        """Do nothing, since each node has a listener here. `_bind_ipv6_loopback` adds the twins that are needed."""

    async def _bind_ipv6_loopback(self) -> None:
        """Some clients try only the first address of `localhost`, which is ::1 on many machines."""
        for listener in [one for one in self.listeners if one.name == self.localhost_listener]:
            try:
                twin = await listener.bind_ipv6_twin()
            except OSError as error:
                raise StartError(f"port {listener.port} is in use at {IPV6_LOOPBACK}") from error
            if twin is None:  # this machine has no IPv6
                return
            self.listeners.append(twin)
            if self.nodes is not None:
                self.nodes.add_twin(listener, twin)

    def _watch_logins(self) -> None:
        if self.error_log is not None and self.secure_listeners is not None:
            for sasl in self.secure_listeners.sasl.values():
                sasl.on_failure = self.error_log.add_refused_login
            for tls in self.secure_listeners.tls.values():
                tls.on_failure = self.error_log.add_failed_handshake

    def _find_router(self) -> Router:
        """All Kafka listeners share one, below their layers of security."""
        dialects = [listener.dialect for listener in self.listeners]
        if (secure := self.secure_listeners) is not None:
            dialects += [*(tls.inner for tls in secure.tls.values()), *(sasl.kafka for sasl in secure.sasl.values())]
        for dialect in dialects:
            if isinstance(dialect, KafkaDialect):
                return dialect.router
        raise ConfigError("several brokers and older API versions need a listener for Kafka's protocol")

    @property
    def _local_engine(self) -> LocalEngine:
        assert isinstance(self._engine, LocalEngine), "an embedded broker stores its data on the local disk"
        return self._engine

    async def shut_down(self, *, crash: bool) -> None:
        for listener in self.listeners:
            listener.stop_accepting()
        if crash:
            await asyncio.gather(*(listener.abort() for listener in self.listeners))
            self._local_engine.abandon()
        await self.stop(DRAIN_SECONDS)

    async def settle(self) -> None:
        """Run due timers and wait for the work that they start."""
        quiet = 0
        for _ in range(MAX_ITERATIONS):
            quiet = 0 if self.timers.run_due(self.clock.monotonic()) else quiet + 1
            if quiet == QUIET_ITERATIONS:
                break
            await run_steps(self.broker.time_slices, self.broker.coordinators.background.finish())
            await self._local_engine.wait_until_idle()
            await asyncio.sleep(0)

    async def jump(self, clock: OffsetClock, seconds: float) -> None:
        clock.offset_seconds += seconds
        # Offsets must expire before the sessions do. Otherwise the group of a running consumer would be empty for a
        # moment and be deleted, and librdkafka takes the loss of its group for a fatal error.
        await self._expire_offsets(seconds)
        self.timers.call_at(-1.0, lambda: None)  # re-arms the loop's timer, which did not jump
        await self.settle()
        for _ in range(2):  # the first pass only discovers the compacted logs that are not open
            self._local_engine.run_maintenance()
            await self.settle()

    async def _expire_offsets(self, skipped_seconds: float) -> None:
        # Kafka would not have checked during a short jump, so a test may still describe or delete a group without
        # members or offsets.
        is_short = skipped_seconds * 1000 < self.config.integer("offsets.retention.check.interval.ms")
        self.broker.groups.expire_offsets(keeps_groups_without_offsets=is_short)
        await run_steps(self.broker.time_slices, self.broker.coordinators.background.finish())
