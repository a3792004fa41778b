"""A real server on simulated time and a simulated disk, whose power and internal calls a test controls."""

import asyncio
import functools
import inspect
from random import Random
from unittest.mock import patch

from ottla.common.config.broker_config import BrokerConfig
from ottla.model import EPOCH_BUMP_VERSION
from ottla.server.broker.local_peers import LocalPeers
from ottla.server.server import Server
from ottla.testing.memory import MemoryFileSystem
from tests.behaviour.moved_time import LoopClock, MovedTimeLoop, Threads
from tests.support.transactions import WireProducer, find_coordinators, retrying
from tests.support.wire import Peer, WireBroker

PARTITIONS = 3
SETTINGS = {
    "offsets.topic.num.partitions": "2",
    "transaction.state.log.num.partitions": "2",
    "group.initial.rebalance.delay.ms": "0",
}


class Restartable:
    """A broker that can fail, with topic `t`. `generation` changes at the instant of each failure."""

    def __init__(self, seed=0):
        self.rng = Random(seed)
        self.generation = 0
        self.address = None
        self.is_up = asyncio.Event()
        self.sockets = []
        self.on_request = lambda: None

    async def __aenter__(self):
        await self.start()
        self.is_up.set()
        self.wire = WireBroker(self.address, Connection(self))
        await self.wire.create("t", partitions=PARTITIONS)
        await find_coordinators(self.wire)
        return self

    async def __aexit__(self, *_):
        for socket in self.sockets:
            await socket.close()
        await self.stop()

    def connect(self, on_lost=lambda: None):
        return Connection(self, on_lost)

    async def fail(self):
        self.generation += 1
        self.is_up.clear()
        await self.stop()
        await self.start()
        self.is_up.set()

    async def producer(self, protocol, transactional_id="x", **named):
        return await retrying(WireProducer(Connection(self), protocol, transactional_id).init, **named)


class Connection:
    """Reconnects and repeats a request whose response was lost in a failure, as clients do."""

    def __init__(self, broker, on_lost=lambda: None):
        self._broker = broker
        self._on_lost = on_lost
        self._generation = self.socket = None

    async def request(self, request, version):
        broker = self._broker
        while True:
            while not broker.is_up.is_set():
                await broker.is_up.wait()
            generation = broker.generation
            try:
                if self._generation != generation:
                    if self.socket is not None:
                        await self.socket.close()
                    self.socket, self._generation = await Peer.connect(broker.address), generation
                    broker.sockets.append(self.socket)
                broker.on_request()
                response = await self.socket.request(request, version)
                if generation == broker.generation:
                    return response
            except OSError, EOFError:
                if generation == broker.generation:
                    raise
            self._on_lost()


class SlowDisk:
    """An executor that runs each job on the loop some iterations later, so that flushes finish in any order."""

    def __init__(self, rng):
        self._rng = rng

    def submit(self, job, *arguments):
        self._count_down(self._rng.choice((1, 3, 10, 30)), functools.partial(job, *arguments))

    def _count_down(self, iterations, job):
        if iterations:
            asyncio.get_running_loop().call_soon(self._count_down, iterations - 1, job)
        else:
            job()

    def shutdown(self, wait):
        pass


def deliver(call, reply, may_be_late):
    call(reply)


class ScriptedPeers(LocalPeers):
    """Passes every call through `network.on_verify` or `network.on_markers`, which decide what is delivered."""

    def __init__(self, network, *arguments):
        super().__init__(*arguments)
        self._network = network

    def add_partitions_to_txn(self, request, reply):
        self._network.on_verify(functools.partial(super().add_partitions_to_txn, request), reply, True)

    def write_txn_markers(self, marker, partitions, reply):
        call = functools.partial(super().write_txn_markers, marker, partitions)
        self._network.on_markers(call, reply, marker.transaction_version >= EPOCH_BUMP_VERSION)


class SimulatedBroker(Restartable):
    """Its failures are power cuts: any part of what was not synced is lost."""

    def __init__(self, seed=0, settings=None):
        super().__init__(seed)
        self.clock = LoopClock(asyncio.get_running_loop())
        self.files = MemoryFileSystem(self.clock)
        self.settings = {**SETTINGS, "listeners": "PLAINTEXT://127.0.0.1:0", "log.dirs": "/data", **(settings or {})}
        self.on_verify = self.on_markers = deliver

    async def start(self):
        with (
            patch("ottla.server.broker.runtime.threads.ThreadPoolExecutor", lambda *_, **__: SlowDisk(self.rng)),
            patch("ottla.server.engines.base.LocalPeers", functools.partial(ScriptedPeers, self)),
        ):
            self.server = Server(BrokerConfig.from_properties(self.settings), clock=self.clock, filesystem=self.files)
            self.server._offload._kernel._is_unavailable = True
            await self.server.start()
        self.address = self.server.address

    async def stop(self):
        self.files = self.files.cut_power(self.rng)  # the old server goes on with its own copy, unobserved
        await self.server.stop(0)


def simulate(coroutine):
    """Run a coroutine on a loop whose time jumps to the next timer whenever it is idle."""
    with asyncio.Runner(loop_factory=MovedTimeLoop) as runner, patch("tests.support.wire.SECONDS", 100):
        runner.get_loop().set_default_executor(Threads())
        runner.get_loop().move_time()
        return runner.run(coroutine)


def on_simulated_broker(settings=None):
    """Give an asynchronous test a `SimulatedBroker` as its first argument."""

    def decorate(test):
        async def run(**named):
            async with SimulatedBroker(settings=settings) as broker:
                await test(broker, **named)

        @functools.wraps(test)
        def wrapper(**named):
            simulate(run(**named))

        wrapper.__signature__ = inspect.signature(functools.partial(test, None))
        return wrapper

    return decorate
