"""Workloads that need the broker to themselves. A run performs some between its episodes, on the aged broker."""

import asyncio
from collections import Counter

from tests.simulation.audit import EARLIEST
from tests.simulation.clients.share import ShareGroup
from tests.simulation.loop import DAY, HOUR
from tests.simulation.model import require


async def share_backlog(world, auditor):
    """A worker takes records from every partition that has a backlog, whatever its pattern of requests."""
    count = world.random.randint(2, 4)
    topic = await auditor.must(auditor.create, "backlog", count, {})
    group = ShareGroup(world, f"backlog{next(world.model.serials)}", topic.name, 1)
    (worker,) = group.members

    async def join():
        await worker.must(worker.step)
        await group.check_liveness()

    await world.eventually(join)
    await auditor.check_writes(topic.partitions * 2 * count)
    served, fetches_per_acknowledgement = Counter(), world.random.randint(1, 3)
    for number in range(2 * count):
        for partition, offsets in (await worker.must(worker.acquire, topic.partitions, 1)).items():
            served[partition] += 1
            if number % fetches_per_acknowledgement == 0:
                await worker.acknowledge(partition, offsets)
    require(len(served) == count, "starved partition", served, "of", topic.partitions)
    worker.kill()
    await auditor.must(auditor.delete, topic)


async def retention_on_a_full_disk(world, auditor):
    """Retention frees space without needing any."""
    topic = await auditor.must(auditor.create, "expiring", 1, {"retention.ms": HOUR * 1000})
    (partition,) = topic.partitions
    await auditor.check_writes([partition] * world.random.randint(1, 5))
    await asyncio.sleep(1)
    world.device.capacity_bytes = world.machine.disk.used_bytes()
    await world.loop.leap(DAY, steps=4)
    start_offset = await auditor.must(auditor.list_offset, partition, EARLIEST)
    files = world.machine.disk.contents()
    kept = [path for path, data in files.items() if f"/{partition}/" in path and ".log" in path and data]
    require(start_offset == partition.end_offset and not kept, "retention needs space", partition, start_offset, kept)
    world.device.heal()
    await auditor.check_writes([partition])
    await auditor.must(auditor.delete, topic)


async def outage(world, auditor):
    """A lasting fault shows in readiness, which returns without requests: a load balancer would send none."""
    fault, value = world.random.choice((("capacity_bytes", 0), ("max_open_files", 0), ("error_rate", 1)))
    world.trace("fault:", fault, value)
    setattr(world.device, fault, value)
    await auditor.check_failures_are_reported()
    world.device.heal()
    await world.eventually(auditor.check_ready)
