"""Starts, stops and crashes successive servers on the same ports and directories."""

import logging
import threading
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from typing import Any, NamedTuple

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.listeners import Listener
from ottla.common.system.addresses import IPV4_LOOPBACK
from ottla.model import TopicPartition
from ottla.server.broker.broker import Broker
from ottla.server.broker.runtime.loop import run_steps
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.admission import Interceptor
from ottla.testing.backend.addresses import client_address, client_listener
from ottla.testing.backend.clock_skew import ClockSkew, ReadTime
from ottla.testing.backend.config import check_secure, parse_config, with_fixed_ports
from ottla.testing.backend.consumer_log import ConsumerLog
from ottla.testing.backend.disturbances import Disturbances
from ottla.testing.backend.error_log import ErrorLog
from ottla.testing.backend.kept_connections import KeptConnections
from ottla.testing.backend.last_subscriptions import LastSubscriptions
from ottla.testing.backend.loop_thread import BrokerThread
from ottla.testing.backend.nodes.topology import NodeTopology
from ottla.testing.backend.ports import ReservedPorts, check_free
from ottla.testing.backend.positions import Positions
from ottla.testing.backend.request_log import RequestLog
from ottla.testing.backend.server import ControlledServer
from ottla.testing.backend.time_travel import OffsetClock, TimestampShift
from ottla.testing.backend.versions.cap import VersionCap
from ottla.testing.backend.warning_log import WarningLog
from ottla.testing.faults.disk import ScratchDisk
from ottla.testing.faults.fault import Fault
from ottla.testing.options import Options
lazy from ottla.testing.backend.nodes.node_set import NodeSet


class _Run(NamedTuple):
    thread: BrokerThread
    server: ControlledServer
    disk: ScratchDisk


class BrokerHost:
    """Owns what outlives a restart. Any thread may call it, and waits while another holds `lock`."""

    def __init__(self, options: Options, read_test_time: ReadTime | None) -> None:
        self.lock = threading.RLock()
        self.clock = OffsetClock()
        self.error_log = ErrorLog()
        self.disk_faults: list[Fault] = []
        self.registry_faults: list[Fault] = []
        self._serves_registry = False
        self.disturbances = Disturbances()
        self.consumer_log = ConsumerLog()
        self.last_subscriptions = LastSubscriptions()
        self.warning_log = WarningLog()
        self.topology = NodeTopology(options.brokers)
        self.request_log = RequestLog(self.topology.node_of)
        self.positions = Positions()
        self.addresses: dict[int, str] = {}
        self.fixed_ports = range(0)
        """The port of each node, or nothing if the nodes take free ports."""
        self.directory = ""
        self._next_producer_id = 0
        self.clock_skew = ClockSkew(read_test_time or self.clock.wall_ms)
        self._serves_test = read_test_time is not None
        self._is_secure = options.password is not None
        self._cap: VersionCap | None = None
        if options.kafka_version is not None or options.max_versions:
            self._cap = VersionCap(options.kafka_version, options.max_versions)
        self._listeners: list[Listener] = []
        self._interceptors: list[Interceptor] = [] if self._cap is None else [self._cap]
        self._timestamp_shift = TimestampShift(self.clock)
        self._reserved_ports = ReservedPorts()
        self._kept_connections = KeptConnections()
        self._run: _Run | None = None

    @property
    def is_running(self) -> bool:
        return self._run is not None

    @property
    def server(self) -> ControlledServer:
        """Raises `RuntimeError` if it is stopped."""
        return self._current_run().server

    def start(self, properties: Mapping[str, str]) -> None:
        """Start a server, on the ports of the previous one. Raises `ConfigError` and `StartError`."""
        if self._listeners:
            properties = {**properties, "listeners": ",".join(map(str, self._listeners))}
        config = parse_config(properties)
        if self._is_secure:
            check_secure(config)
        if self.fixed_ports and not self._listeners:
            config = with_fixed_ports(config, self.fixed_ports)
            check_free(self.fixed_ports)
        if self.clock.offset_seconds:
            self.intercept(self._timestamp_shift)
        with self.lock, ExitStack() as on_failure:
            disk = on_failure.enter_context(closing(ScratchDisk()))
            thread = on_failure.enter_context(closing(BrokerThread()))
            logging.root.addHandler(self.warning_log)
            on_failure.callback(logging.root.removeHandler, self.warning_log)
            self._reserved_ports.make_way()
            self._run = _Run(thread, thread.run(self._start_server(config, disk)), disk)
            on_failure.pop_all()

    async def _start_server(self, config: BrokerConfig, disk: ScratchDisk) -> ControlledServer:
        self.warning_log.thread_id = threading.get_ident()
        self.topology.node_id = config.node_id
        for_clients = client_listener(config, has_fixed_port=bool(self.fixed_ports))
        for node_id, port in zip(self.topology.node_ids, self.fixed_ports, strict=False):
            self.topology.ports[node_id, for_clients.name] = port
        server = ControlledServer(config, self.clock, disk, self.topology, self._cap, self._reserved_ports)
        server.error_log = self.error_log
        server.serves_registry = self._serves_registry
        if self.fixed_ports and for_clients.host in (IPV4_LOOPBACK, "0.0.0.0"):
            server.localhost_listener = for_clients.name
        server.timers.stalls.is_logged = False
        server.admission.attach(self.error_log, first=True, fast_path=False)
        server.admission.attach(self.consumer_log, first=True)
        if self._serves_test:
            server.admission.attach(self.last_subscriptions)
            server.admission.attach(self.clock_skew)
            server.admission.attach(self.positions, first=True)
            server.admission.attach(self.request_log, first=True)
        for interceptor in self._interceptors:
            server.admission.attach(interceptor)
        await server.start()
        if server.broker.image.next_producer_id < self._next_producer_id:
            # A producer may outlive a reset. If a new one got its id, records would be dropped as duplicates.
            await run_steps(
                server.broker.time_slices, server.broker.metadata.raise_producer_ids(self._next_producer_id)
            )
        self.clock_skew.reapply(server.broker)
        disk.full = self.disk_faults
        ports = {listener.name: listener.port for listener in server.listeners[: len(config.listeners)]}
        self._listeners = [
            listener._replace(port=ports.get(listener.name, listener.port))
            for listener in (*config.listeners, *config.controller_listeners)
        ]
        bound = server.listeners[config.listeners.index(for_clients)]
        self.addresses = {
            node_id: client_address(bound.host, self.topology.ports.get((node_id, bound.name), bound.port))
            for node_id in self.topology.node_ids
        }
        self.directory = config.log_dirs[0]
        await self._kept_connections.give_to(server.listeners)
        return server

    def stop(self, *, crash: bool) -> None:
        """Stop the server if it runs, and keep its ports from being assigned to other sockets."""
        with self.lock:
            run, self._run = self._run, None
            if run is None:
                return
            run.disk.full = ()
            logging.root.removeHandler(self.warning_log)
            with closing(run.disk), closing(run.thread):
                run.thread.run(run.server.shut_down(crash=crash))
            self._next_producer_id = max(self._next_producer_id, run.server.broker.image.next_producer_id)
            self._reserved_ports.reserve(run.server.listeners)

    @contextmanager
    def keeping_connections(self) -> Iterator[None]:
        """Let the server that starts in this block take over the idle connections of the one that runs now."""
        with self.lock, closing(self._kept_connections):
            if (run := self._run) is not None:
                self.call(lambda _: self._kept_connections.take_from(run.server.listeners))
            yield

    def release_ports(self) -> None:
        """Give up the ports of a stopped server."""
        self._reserved_ports.release()
        self._listeners = []
        self._serves_registry = False
        self.positions.clear()
        self.consumer_log.clear()
        self.last_subscriptions.clear()
        self.topology.ports.clear()
        self.topology.reset()

    def reset(self, advanced_seconds: float, skews_ms: Mapping[TopicPartition, int]) -> None:
        """Forget the history of a stopped server."""
        self.clock.offset_seconds = advanced_seconds
        self.clock_skew.skews_ms = dict(skews_ms)
        self.error_log.clear()
        self.request_log.clear()
        self.positions.clear()
        self.consumer_log.clear()
        self.last_subscriptions.clear()
        self.disturbances.arm(self.disturbances.armed)
        self.warning_log.lines.clear()
        self.topology.reset()

    def note_registry(self) -> None:
        """Have the running server and all later ones protect the registry's topic, as `ottla serve --registry` does."""
        self._serves_registry = self.server.broker.metadata.serves_registry = True

    def intercept(self, interceptor: Interceptor) -> None:
        """Attach an interceptor to the current and all later servers, unless it is attached already."""
        with self.lock:
            if interceptor not in self._interceptors:
                self._interceptors.append(interceptor)
                if (run := self._run) is not None:
                    self.call(lambda _: run.server.admission.attach(interceptor))

    def advance(self, seconds: float) -> None:
        """Move the clock and wait for what falls due."""
        with self.lock:
            self.intercept(self._timestamp_shift)
            if self._run is None:
                self.clock.offset_seconds += seconds
            else:
                self._run.thread.run(self._run.server.jump(self.clock, seconds))

    def call[T](self, function: Callable[[Broker], T]) -> T:
        """Call a function on the broker's event loop. Raises `RuntimeError` if it is stopped."""

        def steps(broker: Broker) -> Steps[T]:
            yield from ()
            return function(broker)

        return self.run(steps)

    def run[T](self, steps: Callable[[Broker], Steps[T]]) -> T:
        """As `call`, for work that may wait."""

        async def complete(broker: Broker) -> T:
            await run_steps(broker.time_slices, broker.coordinators.background.finish())  # such as loading a shard
            return await run_steps(broker.time_slices, steps(broker))

        with self.lock:
            run = self._current_run()
            return run.thread.run(complete(run.server.broker))

    def change_nodes[T](self, change: Callable[[NodeSet], Coroutine[Any, Any, T]]) -> T:
        """Run a change on the broker's event loop. Raises `RuntimeError` if it is stopped or has only one node."""
        with self.lock:
            run = self._current_run()
            if run.server.nodes is None:
                raise RuntimeError("this broker has one node; pass brokers=3 to the ottla marker or to EmbeddedBroker")
            run.disk.full = ()  # a real controller has a disk of its own
            try:
                return run.thread.run(change(run.server.nodes))
            finally:
                run.disk.full = self.disk_faults

    def _current_run(self) -> _Run:
        if self._run is None:
            raise RuntimeError("the broker is not running; use it in a `with` block or call start()")
        return self._run
