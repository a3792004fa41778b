"""`simulated`: runs a scripted test on the simulation's broker, disk and clients."""

import asyncio

from tests.simulation.audit import Auditor
from tests.simulation.settings import SHARD_COUNTS
from tests.simulation.world import World


def simulated(settings=None):
    """Decorate `async def test(world, client)`. The broker is running, and the model checks every response."""

    def decorate(test):
        async def scenario(world):
            assert await world.machine.start() is None
            await test(world, Auditor(world, "client"))
            world.device.heal()
            await asyncio.sleep(1)
            await world.machine.stop()

        def run():
            world = World(0, settings=dict.fromkeys(SHARD_COUNTS, 1) | (settings or {}), is_traced=True)
            world.has_metrics, world.device.block_bytes = False, 1
            world.run(scenario)

        return run

    return decorate
