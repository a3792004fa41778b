"""`World`: everything in one run, derived from its seed."""

import asyncio
import gc
import hashlib
import importlib
import logging
from contextlib import ExitStack
from random import Random
from unittest.mock import patch

from tests.simulation.disk import Device
from tests.simulation.durability import Durability
from tests.simulation.loop import HOUR, MINUTE, SimulatedLoop, SimulatedThreads
from tests.simulation.machine import Machine
from tests.simulation.model import Model, Violation
from tests.simulation.network import SimulatedListener
from tests.simulation.settings import REQUIRED, broker_settings
from tests.simulation.thresholds import shrink_thresholds

RECOVERY_SECONDS = 10 * MINUTE
"""How long anything may take without faults. The longest timeout in the protocols is five minutes."""


class World:
    def __init__(self, seed, *, settings=None, is_traced=False):
        """`settings` replaces the broker settings that the seed would choose, and keeps the real thresholds."""
        self.seed = seed
        self.random = Random(seed)
        self.hang_random = Random(f"hangs {seed}")
        """Separate, so that a run without a hang does not depend on how hangs are chosen."""
        self.is_traced = is_traced
        self.digest = hashlib.sha256()
        """Of all responses, to show that a replay is exact."""
        self.settings = broker_settings(self.random) if settings is None else REQUIRED | settings
        self.thresholds = shrink_thresholds(self.random) if settings is None else {}
        self.has_metrics = self.chance(0.4)  # they disable the fast paths, and a scrape opens every log
        self.has_jafka_topic = self.chance(0.3)
        self.response_loss_rate = 0
        self.excluded = ()
        """The names of the faults and drills that this run leaves out."""
        self.loop = SimulatedLoop(tick_seconds=self.random.choice((1e-6, 1e-6, 0.002)))
        self.threads = SimulatedThreads(self.loop, self.random)
        self.device = Device(self.random, self.trace)
        self.machine = Machine(self)
        self.model = Model(self.loop, self.settings)
        self.durability = Durability(self)
        self.device.on_journal_release = self.durability.check_everything

    def chance(self, probability):
        return self.random.random() < probability

    def trace(self, *parts):
        if self.is_traced:
            print(f"{self.loop.now:.3f}", *parts)

    async def within_limit(self, awaitable, kind, describe):
        """Await something that must finish, now that there are no faults."""
        try:
            async with asyncio.timeout(RECOVERY_SECONDS):
                return await awaitable
        except TimeoutError:
            raise Violation(kind, describe()) from None

    async def eventually(self, verify, *arguments):
        """Repeat a check until it passes, and raise its violation if it never does."""
        deadline, pause = self.loop.now + RECOVERY_SECONDS, 1
        while True:
            try:
                return await verify(*arguments)
            except Violation:
                if self.loop.now > deadline:
                    raise
            await asyncio.sleep(pause)
            pause *= 1.4

    def run(self, scenario):
        """Run `scenario(world)` with every source of nondeterminism replaced."""
        logger = logging.getLogger("ottla")
        replacements = {
            "ottla.server.server.LoopOffload": lambda _: self.threads,
            "ottla.server.server.ProtocolListener": SimulatedListener,
            "ottla.server.metrics.broker.LOOP_PROBE_SECONDS": HOUR,
            "ottla.server.metrics.lag.monotonic": lambda: 0.0,
            "ottla.server.storage.backup.responder.POLL_SECONDS": HOUR,  # `backups.py` makes the broker look
            "ottla.server.storage.backup.responder.MIN_FREE_BYTES": 1024,
            "ottla.server.storage.disk_reserve.RESERVE_BYTES": 256,
            "ottla.common.config.validators.PLAUSIBLE_LIMIT_BYTES": 0,
            "os.urandom": Random(self.random.random()).randbytes,
            "time.sleep": self.threads.sleep,
            **self.thresholds,
        }
        if self.device.can_sync_volume:  # recover as with hundreds of logs
            replacements |= {
                "ottla.server.storage.loader.MANY_LOGS": 1,
                "ottla.server.storage.journal.replay._MANY_SEGMENTS": 1,
            }
        for target in replacements:  # a module that is imported later could copy a replacement, and keep it for good
            importlib.import_module(target.rpartition(".")[0])
        with ExitStack() as stack:
            for target, replacement in replacements.items():
                stack.enter_context(patch(target, replacement))
            stack.enter_context(patch.multiple(logger, handlers=[_BrokerLog(self)], propagate=False))
            gc.disable()  # a collection would run the `finally` blocks of dead processes at arbitrary times
            stack.callback(gc.enable)
            self.trace("settings:", self.settings, self.thresholds)
            return self.loop.run(scenario(self))


class _BrokerLog(logging.Handler):
    """Fails the run if the broker logs an exception that no fault explains."""

    def __init__(self, world):
        super().__init__()
        self._world = world

    def emit(self, record):
        error = record.exc_info[1] if record.exc_info else None
        self._world.trace("log:", record.levelname, record.getMessage(), repr(error) if error else "")
        for one in (error, *(record.args or ())):
            if isinstance(one, Exception) and type(one).__module__ == "builtins" and not isinstance(one, OSError):
                self._world.loop.fail(one)
