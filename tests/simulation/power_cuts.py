"""The power cut drill: busy clients keep the journal in use, and most cuts are followed by another during recovery."""

import asyncio

from tests.simulation.clients.admin import Admin
from tests.simulation.clients.producers import Producer, TransactionalProducer
from tests.simulation.model import require

CUTS = 4


async def power_cuts(world, auditor):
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
