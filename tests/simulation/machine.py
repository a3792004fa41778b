"""The machine under the broker: starts the production `Server`, stops it, kills it and cuts its power."""

import asyncio
import contextvars

from ottla.common.config.broker_config import BrokerConfig
from ottla.server.broker.runtime.stalls import Stalls
from ottla.server.server import Server, StartError
from ottla.testing.faults.filesystem import PowerCut
from tests.simulation.disk import Disk
from tests.simulation.loop import PROCESS
from tests.simulation.lost_files import check_inventories
from tests.simulation.verdicts import compare_verdicts, saved_files, verify


class Process:
    """One run of the broker."""

    def __init__(self, loop):
        self.server = None
        self.is_alive = True
        self.is_started = False
        self.transports = {}
        self._loop = loop
        self._exit = loop.create_future()
        self._context = contextvars.Context()
        self._context.run(PROCESS.set, self)

    def call_soon(self, callback, *arguments):
        self._loop.call_soon(callback, *arguments, context=self._context)

    async def run(self, coroutine):
        """Run a coroutine inside the process. Raises `PowerCut` if the process dies first."""
        task = self._loop.create_task(coroutine, context=self._context)
        await asyncio.wait([task, self._exit], return_when=asyncio.FIRST_COMPLETED)
        if not self.is_alive:
            raise PowerCut
        return task.result()

    def exit(self):
        self.is_alive = False
        self._exit.set_result(None)
        for transport in list(self.transports):
            transport.abort()


class Machine:
    def __init__(self, world):
        self.disk = Disk(world.loop, world.device)
        self.process = None
        self.starts = 0
        self.has_lost_files = False
        """True while a drill has taken files away."""
        self._world = world

    @property
    def is_running(self):
        return self.process is not None and self.process.is_alive

    @property
    def is_accepting(self):
        return self.is_running and self.process.is_started and self.process.server.listeners[0].is_accepting

    @property
    def logs(self):
        return self.process.server._engine._log

    async def start(self):
        """Start the broker unless it is running. Returns the reason if that fails."""
        if self.is_running:
            return None
        self._world.trace("machine: start")
        self._world.device.has_failed_sync = False
        self.starts += 1
        verdict, saved = verify(self._world, self.disk), saved_files(self.disk)
        try:
            await self.start_unchecked()
        except (StartError, PowerCut) as error:
            self.kill()
            return error
        compare_verdicts(verdict, self.logs, self.disk, saved, has_lost_files=self.has_lost_files)
        return None

    async def start_unchecked(self):
        """Start the broker without asking `verify` first. Raises `StartError`, `PowerCut`."""
        self.process = Process(self._world.loop)
        await self.process.run(self._serve())

    async def _serve(self):
        world, process = self._world, self.process
        config = BrokerConfig.from_properties({name: str(value) for name, value in world.settings.items()})
        process.server = Server(
            config, clock=world.loop, filesystem=self.disk, with_metrics=world.has_metrics, loads_in_background=True
        )
        # Stalls are measured in real time. Each adds a series to a scrape, which then takes more simulated time.
        process.server.timers.stalls = Stalls(now=lambda: 0.0, cpu=lambda: 0.0)
        await process.server.start()
        process.is_started = True

    async def stop(self):
        """Shut down as a service manager does, which kills a process that takes too long."""
        if self.is_accepting:
            self._world.trace("machine: stop")
            try:
                async with asyncio.timeout(30):
                    await self.process.run(self.process.server.stop())
            except (OSError, PowerCut) as error:
                self._world.trace("machine: the shutdown failed:", repr(error))
        self.kill()

    def kill(self):
        self._crash("kill", self.disk.kill())

    def cut_power(self):
        self._world.device.boots += 1
        self._crash("power cut", self.disk.cut_power(self._world.random))

    def _crash(self, kind, surviving_disk):
        self._world.trace("machine:", kind)
        self.disk.is_detached = True
        self.disk = surviving_disk
        if not self.has_lost_files:
            check_inventories(surviving_disk)
        if self.is_running:
            self.process.exit()

    async def look_at_free_space(self):
        """Stands in for the check of each second, which `SimulatedThreads` leaves out."""

        async def look():
            for directory in self.logs.all_directories:
                self.logs.reserve.note(directory, self.logs.reserve.look_at(directory))

        await self.process.run(look())

    def readiness_problems(self):
        return self.process.server.readiness_problems()

    async def metrics(self):
        """Scrape the broker and return the value of each series."""
        text = await self.process.run(self.process.server.metrics.render())
        samples = (line.rpartition(" ") for line in text.decode().splitlines() if not line.startswith("#"))
        return {series: float(value) for series, _, value in samples}
