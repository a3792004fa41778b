"""Backups at every file operation of a script: of the running broker, and of the disks that its crashes leave."""

import asyncio
import contextvars
from dataclasses import replace
from unittest.mock import patch

from tests.simulation.audit import Auditor
from tests.simulation.backups import Backup, CommandFiles, creating, new_disk, restored_disk
from tests.simulation.model import require
from tests.simulation.scripted import scripted_world
from tests.simulation.sweeps.crashes import dump, load, recover
from tests.simulation.sweeps.scripts import SCRIPTS, first_crashes, script_world

SECONDS_PER_STEP = 2
"""Slow enough for the script's work to meet the hold."""
WITH_RESTART = ("shutdown", "recovery")


def _back_up_at(name, operation):
    """Run a script with a backup that begins at its Nth operation. Returns None if the script has fewer."""
    world, running = script_world(name), []
    backup = Backup(world, SECONDS_PER_STEP)

    def begin():
        world.device.triggers[world.device.operations + operation] = start

    def start():
        """A new context, because this is called in the broker's process."""
        running.append(contextvars.Context().run(world.loop.spawn, backup.run()))

    async def scenario(_):
        require(await world.machine.start() is None, "startup failed")
        client = Auditor(world, "client")
        await SCRIPTS[name][0](world, client, begin)
        world.device.triggers.clear()
        if not running:
            return None
        await running[0]
        await asyncio.sleep(5)
        await client.check_records()  # the deferred work has done no harm
        return backup.as_crash(f"a backup from operation {operation} of {name}")

    with patch("ottla.server.storage.backup.responder.HELD_POLL_SECONDS", 0.5):  # fewer polls make the sweep faster
        return world.run(scenario)


def _back_up_stopped(crash):
    world = scripted_world(crash.settings, is_traced=False)
    disk = load(world, crash.disk)
    files = CommandFiles(new_disk(world.loop), lambda: disk)
    for _ in creating(world, files)[1]:
        pass
    restored = dump(world, restored_disk(world, files.backup_disk))
    world.loop.close()
    return replace(crash, description=f"a backup after {crash.description}", disk=restored, is_restored=True)


def sweep_backups(name, step):
    """Audit the restored copy of every `step`th backup. Returns the numbers of online and offline backups."""
    online = 0
    while name not in WITH_RESTART and (crash := _back_up_at(name, 1 + online * step)) is not None:
        recover(crash)
        online += 1
    crashes = first_crashes(name)[step // 2 :: step]
    for crash in crashes:
        recover(_back_up_stopped(crash))
    return online, len(crashes)
