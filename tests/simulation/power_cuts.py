"""The drills that cut the power while the journal has the only copy of records."""

import asyncio

from tests.simulation.clients.admin import Admin
from tests.simulation.clients.producers import Producer, TransactionalProducer
from tests.simulation.model import require

CUTS = 4


async def power_cuts(world, auditor):
    """Busy clients keep the journal in use, and most cuts are followed by another during recovery."""
    if world.settings.get("ottla.flush.policy") == "os":
        return
    device, machine, random = world.device, world.machine, world.random

    def cut_within(operations):
        device.triggers[device.operations + random.randint(1, operations)] = machine.cut_power

    clients = [Admin(world, "busy admin"), Producer(world, "busy producer"), TransactionalProducer(world, "busy")]
    for client in clients:
        client.PAUSE_SECONDS /= 4
        client.start()
    for _ in range(CUTS):
        await asyncio.sleep(random.uniform(2, 20))
        cut_within(60)
        await asyncio.sleep(2)
        cut_within(200)
        await machine.start()
        device.heal()
        error = await machine.start()
        require(error is None, "startup failed", error)
    await asyncio.gather(*(client.finish() for client in clients))
    await auditor.check_writes([one for one in world.model.partitions() if one.writes])
    await world.eventually(auditor.check_transactions_ended)
    await auditor.check_records()
    await auditor.check_offsets()


async def unmounted_partition(world, auditor):
    """A partition's volume is missing after a power cut, and returns after the broker has run without it."""
    if world.settings.get("ottla.flush.policy") == "os":
        return
    machine = world.machine

    def mount(source, target):
        machine.disk.rename(source, target)
        for parent in ("/", path.rpartition("/")[0]):
            machine.disk.sync_directory(parent)

    topic = await auditor.must(auditor.create, "unmounted", 2, {"retention.ms": -1})
    await auditor.check_writes(topic.partitions * world.random.randint(2, 6))
    topic.is_tampered_with = True
    machine.cut_power()
    (path,) = filter(machine.disk.exists, (f"{one}/unmounted-0" for one in world.settings["log.dirs"].split(",")))
    mount(path, "/volume")
    machine.disk.make_directory(path)
    for _ in range(world.random.randint(1, 2)):
        require(await machine.start() is None, "startup failed", "without a volume")
        await asyncio.sleep(world.random.choice((1, 100)))
        await machine.stop()
    mount(path, "/covered")
    machine.disk.remove_tree("/covered")
    mount("/volume", path)
    require(await machine.start() is None, "startup failed", "with the volume")
    await auditor.check_writes(topic.partitions)
    await auditor.check_records()
    auditor.check_journals_applied()
    await auditor.must(auditor.delete, topic)
