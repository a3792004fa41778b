"""Runs `ottla backup` beside the simulated broker, and audits a broker on the restored copy.

The copy is judged by what the clients knew at the cut, exactly as the disk after a kill at that instant would be.
"""

import asyncio
import errno
import gc
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from random import Random
from unittest.mock import patch

from ottla.server.storage.backup.create import BackupWriter
from ottla.server.storage.backup.cut import Survey
from ottla.server.storage.backup.files import BackupError
from ottla.server.storage.backup.manifest import read_manifest
from ottla.server.storage.backup.restore import restore
from ottla.testing.memory import MemoryFileSystem, MemoryLock
from tests.simulation.clients.admin import Admin
from tests.simulation.clients.producers import PlainProducer, Producer, TransactionalProducer
from tests.simulation.disk import Device, Disk
from tests.simulation.faults import Faults
from tests.simulation.model import require
from tests.simulation.settings import SHARD_COUNTS
from tests.simulation.sweeps.crashes import Crash, dump, dump_knowledge, recover

BACKUP = "/backup"
DEFAULT_SHARDS = 50


def new_disk(clock):
    return Disk(clock, Device(Random(0), lambda *_: None))


class CommandFiles:
    """What the command sees: `BACKUP` on a disk of its own, and the log directories without their faults."""

    def __init__(self, backup_disk, find_data_disk, data_class=MemoryFileSystem):
        self.backup_disk = backup_disk
        self.is_dead = False
        self._find_data_disk = find_data_disk
        self._data_class = data_class

    def _disk(self, path):
        return self.backup_disk if path.startswith(BACKUP) else self._find_data_disk()

    def __getattr__(self, name):
        def call(path, *arguments, **options):
            if self.is_dead:
                raise OSError(errno.ESRCH, "the command was killed")
            disk = self._disk(path)
            methods = Disk if disk is self.backup_disk else self._data_class
            return getattr(methods, name)(disk, path, *arguments, **options)

        return call

    def sync_directory(self, path):
        for disk in (self.backup_disk, self._find_data_disk()) if path == "/" else (self._disk(path),):
            if disk is self.backup_disk or self._data_class is Disk:
                disk.sync_directory(path)

    def boot_id(self):
        return ""

    def descriptor_limit(self):
        return 1024

    def open_read_only(self, path):
        return self.open(path)

    def read_only_view(self):
        return self

    def lock_shared(self, path):
        return None if path in self._disk(path)._locks else MemoryLock(set(), path)

    def link(self, source, target):
        """The content is shared, so that a later change of a linked segment shows."""
        self.write(target, b"")
        original, linked = self._disk(source)._inode(source), self.backup_disk._inode(target)
        linked.data, linked.modified_ms = original.data, original.modified_ms

    def set_modified_ms(self, path, modified_ms):
        self._disk(path)._inode(path).modified_ms = modified_ms

    def make_private(self, path):
        pass

    def create_public(self, path, data):
        if self.exists(path):
            raise FileExistsError(path)
        self.write(path, data)


def log_dirs(world):
    return world.settings["log.dirs"].split(",")


def creating(world, files):
    """Return the `BackupWriter` and its steps."""
    writer = BackupWriter(files, world.loop, BACKUP, lambda _: lambda _: None)
    return writer, writer.run(log_dirs(world), lambda _: ())


def restore_to(world, backup_disk, disk):
    files = CommandFiles(backup_disk, lambda: disk, Disk)
    return restore(files, BACKUP, read_manifest(files, BACKUP), log_dirs(world), lambda _: None)


def restored_disk(world, backup_disk):
    """Return a restored copy. The power is cut after the backup and after the restore, which must both be durable."""
    damage = restore_to(world, backup_disk.lose_unsynced(), disk := new_disk(world.loop))
    require(not damage, "a crash or a running broker passes for damage", damage)
    disk = disk.lose_unsynced()
    disk.device = world.device
    return disk


class Backup:
    """One run of `ottla backup create` on the running broker."""

    def __init__(self, world, seconds_per_step=0.001):
        self.files = CommandFiles(new_disk(world.loop), lambda: world.machine.disk)
        self.writer, self._steps = creating(world, self.files)
        self.seconds_per_step = seconds_per_step
        self._world = world
        self._knowledge = None

    @property
    def has_cut(self):
        return self._knowledge is not None

    async def run(self):
        """Raises `BackupError`, or `OSError` if it was killed."""
        machine, take_cut = self._world.machine, Survey.take_cut

        def note_cut(*arguments):
            self._knowledge = dump_knowledge(self._world)
            return take_cut(*arguments)

        with patch.object(Survey, "take_cut", note_cut), closing(self._steps):
            for number, seconds in enumerate(self._steps):
                if seconds and number % 10 == 0:
                    look_for_requests(machine)
                await asyncio.sleep(seconds or self.seconds_per_step)

    def as_crash(self, description="a backup"):
        """Return the restored copy, for `recover`."""
        world = self._world
        settings = dict.fromkeys(SHARD_COUNTS, DEFAULT_SHARDS) | world.settings
        disk = dump(world, restored_disk(world, self.files.backup_disk))
        return Crash(description, disk, world.device.boots, settings, self._knowledge, is_restored=True)

    def audit(self):
        """The second broker needs an event loop of its own, and so a thread. This world stands still meanwhile."""
        with ThreadPoolExecutor(1) as thread:
            thread.submit(recover, self.as_crash()).result()
        gc.disable()  # as `World.run` had it


def look_for_requests(machine):
    """`World` slows down the broker's polling, which would take most of a run's time."""
    if machine.is_accepting:
        machine.process.call_soon(machine.process.server._engine._backups.poll)


async def check_not_held(world):
    look_for_requests(world.machine)
    require(not world.machine.logs.hold.is_active, "endless hold")


async def backup(world, auditor):
    """The drill: backups beside busy clients, first under faults and perhaps killed, and then undisturbed."""
    random, machine = world.random, world.machine
    clients = [Admin(world, "busy admin"), Producer(world, "busy producer"), TransactionalProducer(world, "busy")]
    clients += [PlainProducer(world, "busy plain")] * world.has_jafka_topic
    for client in clients:
        client.PAUSE_SECONDS /= 4
        client.start()
    await asyncio.sleep(random.uniform(0, 20))

    async def attempt(one):
        await one.run()
        if not one.writer.offline:
            one.audit()

    first, faults = Backup(world, random.choice((0.001, 0.3))), Faults(world, (*world.excluded, "client_death"))
    if world.chance(0.2):
        world.loop.call_later(random.uniform(0, 3), partial(setattr, first.files, "is_dead", True))
    injecting = world.loop.spawn(faults.inject(random.uniform(0, 10)))
    with suppress(BackupError, OSError):
        await attempt(first)
    await injecting
    faults.heal()
    require(await machine.start() is None, "startup failed")
    await asyncio.sleep(max(0, world.threads.busy_until - world.loop.now))
    if world.device.has_failed_sync:
        require(await faults.restart() is None, "startup failed")
    await world.eventually(check_not_held, world)
    await world.eventually(auditor.check_ready)
    try:
        await attempt(Backup(world, random.choice((0.001, 0.1, 0.3))))
    except BackupError as error:
        require("records in Jafka's format were deleted" in str(error), "backup failed", error)
    await asyncio.gather(*(client.finish() for client in clients))
    await auditor.check_writes([one for one in world.model.partitions() if one.writes])
    await world.eventually(auditor.check_transactions_ended)
    await auditor.check_records()
    await auditor.check_offsets()
