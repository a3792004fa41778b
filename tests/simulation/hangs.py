"""A log directory whose file operations hang for minutes, and what readiness must say meanwhile."""

import asyncio

from ottla.common.health.waits import AWAITED_SECONDS
from tests.simulation.model import require

NOTICED_SECONDS = AWAITED_SECONDS + 2


def hang_disk(world, directory, seconds):
    """From now on, a job that touches `directory` completes only when `seconds` have passed."""
    world.trace("fault: hung_disk", directory, seconds)
    until = world.loop.now + seconds
    world.threads.busy_until = max(world.threads.busy_until, until)

    def delay(path):
        if world.loop.now < until and f"{path}/".startswith(f"{directory}/"):
            world.threads.hang_until(until)

    world.device.delay = delay
    world.loop.spawn(_check_readiness(world, until))


async def _check_readiness(world, until):
    """Count seconds as they pass, because a leap of the clock takes the broker no time."""
    seconds = {}
    while world.loop.now < until:
        seconds = {sync: seconds.get(sync, 0) + 1 for sync in world.threads.hanging_syncs if sync.process.is_alive}
        is_awaited = world.settings.get("ottla.flush.policy") != "os"
        if is_awaited and world.machine.is_accepting and max(seconds.values(), default=0) > NOTICED_SECONDS:
            require(world.machine.readiness_problems(), "false readiness", "an fsync hangs")
        await asyncio.sleep(1)
