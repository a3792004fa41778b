"""`simulated`: runs a scripted test on the simulation's broker, disk and clients."""

import asyncio
from functools import partial
from inspect import Signature, signature

from tests.simulation.audit import Auditor
from tests.simulation.settings import SHARD_COUNTS
from tests.simulation.world import World


def scripted_world(settings=None, *, is_traced=True):
    """Return a world in which no seed chooses the broker's settings or the kind of disk."""
    world = World(0, settings=dict.fromkeys(SHARD_COUNTS, 1) | (settings or {}), is_traced=is_traced)
    world.has_metrics = world.has_jafka_topic = world.device.can_sync_volume = False
    world.device.block_bytes = 1
    return world


def simulated(settings=None):
    """Decorate `async def test(world, client, ...)`. The broker is running, and the model checks every response."""

    def decorate(test):
        async def scenario(world, **arguments):
            assert await world.machine.start() is None
            await test(world, Auditor(world, "client"), **arguments)
            world.device.heal()
            await asyncio.sleep(1)
            await world.machine.stop()

        def run(**arguments):
            scripted_world(settings).run(partial(scenario, **arguments))

        run.__signature__ = Signature(list(signature(test).parameters.values())[2:])  # for pytest's parameters
        return run

    return decorate
