"""Starts, stops and crashes successive servers on the same ports and directories."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Callable, Mapping
from contextlib import ExitStack, closing, suppress
from typing import Final, NamedTuple, TypeVar

from ottla.broker.broker import Broker
from ottla.broker.runtime.loop import run_steps
from ottla.broker.runtime.time_slices import Steps
from ottla.config.broker_config import BrokerConfig
from ottla.config.listeners import Listener
from ottla.dialects.kafka.admission import Interceptor
from ottla.engines.local import LocalEngine
from ottla.server import Server
from ottla.testing.arguments import parse_config
from ottla.testing.error_log import ErrorLog
from ottla.testing.faults.disk import ScratchDisk
from ottla.testing.faults.fault import Fault
from ottla.testing.loop_thread import BrokerThread
from ottla.testing.time_travel import OffsetClock, TimestampShift

T = TypeVar("T")

DRAIN_SECONDS: Final = 0.2
QUIET_ITERATIONS: Final = 20
"""Event-loop iterations without a due timer after which chains of callbacks are taken to have ended."""
MAX_ITERATIONS: Final = 2000
"""Ends the wait for those if clients keep the broker busy."""


class _Server(Server):
    """A server that can crash and catch up with a clock jump."""

    @property
    def _local_engine(self) -> LocalEngine:
        assert isinstance(self._engine, LocalEngine), "an embedded broker stores its data on the local disk"
        return self._engine

    async def shut_down(self, *, crash: bool) -> None:
        for listener in self.listeners:
            listener.stop_accepting()
        await asyncio.sleep(0)  # connections that were just accepted register with their listener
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
            await self._local_engine.wait_until_idle()
            await asyncio.sleep(0)

    async def jump(self, clock: OffsetClock, seconds: float) -> None:
        clock.offset_seconds += seconds
        self.timers.call_at(-1.0, lambda: None)  # re-arms the loop's timer, which did not jump
        await self.settle()
        for _ in range(2):  # the first pass only discovers the compacted logs that are not open
            self._local_engine.run_maintenance()
            await self.settle()


class _Run(NamedTuple):
    thread: BrokerThread
    server: _Server
    disk: ScratchDisk


class BrokerHost:
    """Owns what outlives a restart. Any thread may call it, and waits while another holds `lock`."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.clock = OffsetClock()
        self.error_log = ErrorLog()
        self.disk_faults: list[Fault] = []
        self.address = ""
        self._listeners: list[Listener] = []
        self._interceptors: list[Interceptor] = []
        self._timestamp_shift = TimestampShift(self.clock)
        self._reserved_ports = ExitStack()
        self._run: _Run | None = None

    @property
    def is_running(self) -> bool:
        return self._run is not None

    def start(self, properties: Mapping[str, str]) -> None:
        """Start a server, on the ports of the previous one. Raises `ConfigError` and `StartError`."""
        if self._listeners:
            properties = {**properties, "listeners": ",".join(map(str, self._listeners))}
        config = parse_config(properties)
        if self.clock.offset_seconds:
            self.intercept(self._timestamp_shift)
        with self.lock, ExitStack() as on_failure:
            disk = on_failure.enter_context(closing(ScratchDisk()))
            thread = on_failure.enter_context(closing(BrokerThread()))
            self._reserved_ports.close()
            self._run = _Run(thread, thread.run(self._start_server(config, disk)), disk)
            on_failure.pop_all()

    async def _start_server(self, config: BrokerConfig, disk: ScratchDisk) -> _Server:
        server = _Server(config, clock=self.clock, filesystem=disk)
        server.admission.attach(self.error_log, first=True, fast_path=False)
        for interceptor in self._interceptors:
            server.admission.attach(interceptor)
        await server.start()
        disk.full = self.disk_faults
        ports = {listener.name: listener.port for listener in server.listeners}
        self._listeners = [
            listener._replace(port=ports.get(listener.name, listener.port))
            for listener in (*config.listeners, *config.controller_listeners)
        ]
        self.address = server.address
        return server

    def stop(self, *, crash: bool) -> None:
        """Stop the server if it runs, and keep its ports from being assigned to other sockets."""
        with self.lock:
            run, self._run = self._run, None
            if run is None:
                return
            run.disk.full = ()
            with closing(run.disk), closing(run.thread):
                run.thread.run(run.server.shut_down(crash=crash))
            for listener in run.server.listeners:
                family = socket.AF_INET6 if ":" in listener.host else socket.AF_INET
                placeholder = self._reserved_ports.enter_context(socket.socket(family))
                placeholder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                with suppress(OSError):  # `start` reports it if the port is still taken then
                    placeholder.bind((listener.host, listener.port))

    def release_ports(self) -> None:
        """Give up the ports of a stopped server."""
        self._reserved_ports.close()
        self._listeners = []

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

    def call(self, function: Callable[[Broker], T]) -> T:
        """Call a function on the broker's event loop. Raises `RuntimeError` if it is stopped."""

        def steps(broker: Broker) -> Steps[T]:
            yield from ()
            return function(broker)

        return self.run(steps)

    def run(self, steps: Callable[[Broker], Steps[T]]) -> T:
        """As `call`, for work that may wait."""

        async def complete(broker: Broker) -> T:
            return await run_steps(broker.time_slices, steps(broker))

        with self.lock:
            if self._run is None:
                raise RuntimeError("the broker is not running; use it in a `with` block or call start()")
            return self._run.thread.run(complete(self._run.server.broker))
