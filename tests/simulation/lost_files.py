"""The drill of lost files, and the rule that an inventory never lists too much."""

import asyncio
from types import SimpleNamespace

from ottla.errors import CorruptMessage, KafkaStorageError
from ottla.server.engines.storage_tools import take_survey
from ottla.server.storage.from_backup.repair import Backup, RepairFromBackup
from ottla.server.storage.fs.file_names import INVENTORY
from ottla.server.storage.log.inventory import read_inventory, segment_path
from tests.simulation.loop import MINUTE
from tests.simulation.model import require
from tests.simulation.verdicts import DiskCopy


def check_inventories(disk):
    """Whenever the broker dies, each inventory lists only what its log has. That holds for unopened logs too."""
    contents = disk.contents()
    without_faults = SimpleNamespace(read=contents.__getitem__)
    for directory, _, name in (path.rpartition("/") for path in contents):
        if name == INVENTORY and not directory.endswith("-delete"):
            for listed in read_inventory(without_faults, directory).segments:
                size_bytes = len(contents.get(segment_path(directory, listed.base_offset), b""))
                require(size_bytes >= listed.size_bytes, "false loss", directory, listed, size_bytes)


async def lost_segment(world, auditor):
    """A segment vanishes or is cut short. Its offsets are refused through crashes, until it is put back."""
    machine = world.machine
    topic = await auditor.must(auditor.create, "holed", 1, {"segment.ms": 1, "retention.ms": -1})
    (partition,) = topic.partitions
    for _ in range(world.random.randint(3, 5)):
        await auditor.check_writes([partition])
        await asyncio.sleep(1)
    topic.is_tampered_with = True
    await machine.stop()
    segments = sorted(path for path in machine.disk.contents() if f"/{partition}/" in path and path.endswith(".log"))
    path = world.random.choice(segments)
    original, first_offset = machine.disk.read(path), int(path[-24:-4])
    backup = DiskCopy(world.loop, machine.disk)
    world.trace("fault: lose", path)
    _store(machine.disk, path, world.random.choice((None, b"", original[:30])))
    machine.has_lost_files = True
    for _ in range(world.random.randint(1, 3)):
        require(await machine.start() is None, "a lost segment prevents startup")
        require(await _fails(auditor, CorruptMessage, auditor.fetch, partition, first_offset), "skipped a loss", path)
        is_read_only = await _fails(auditor, KafkaStorageError, auditor.append, partition)
        require(is_read_only == (path == segments[-1]), "wrong refusal of writes", path)
        await asyncio.sleep(world.random.choice((0, 2 * MINUTE)))
        if world.settings.get("ottla.flush.policy") != "os" and world.chance(0.5):
            machine.cut_power()
        else:
            machine.kill()
    if world.chance(0.5):
        _store(machine.disk, path, original)
    else:
        _repair_from(backup, machine.disk, world.settings["log.dirs"].split(","))
    machine.has_lost_files = False
    require(await machine.start() is None, "a restored segment prevents startup")
    await auditor.check_writes([partition])
    await auditor.must(auditor.read_all, partition)
    auditor.check_journals_applied()
    await auditor.must(auditor.delete, topic)


def _repair_from(backup, disk, paths):
    repair = RepairFromBackup(disk, paths, Backup(backup, paths), take_survey, is_dry_run=False)
    outcome = repair.run(lambda _: lambda _: None)
    require(not outcome.remaining, "a repair leaves out what the backup has", outcome)


def _store(disk, path, data):
    if data is None:
        disk.remove(path)
    else:
        disk.write(path, data)
        disk.sync_file(path)
    disk.sync_directory(path.rpartition("/")[0])


async def _fails(auditor, error, operation, *arguments):
    async def attempt():
        try:
            await operation(*arguments)
        except error:
            return True
        return False

    return await auditor.must(attempt)
