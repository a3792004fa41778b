"""Workloads that need the broker to themselves. A run performs some between its episodes, on the aged broker."""

import asyncio
from collections import Counter
from contextlib import suppress

from ottla.errors import KafkaStorageError, OutOfOrderSequenceNumber
from tests.simulation.clients.client import Client
from tests.simulation.clients.producers import Producer
from tests.simulation.clients.share import ShareGroup
from tests.simulation.loop import DAY
from tests.simulation.model import require
from tests.simulation.size_cap import expose_to_cap, set_cap


async def share_backlog(world, auditor):
    """A worker takes records from every partition that has a backlog, whatever its pattern of requests."""
    count = world.random.randint(2, 4)
    topic = await auditor.must(auditor.create, "backlog", count, {})
    group = ShareGroup(world, f"backlog{next(world.model.serials)}", topic.name, 1)
    (worker,) = group.members

    async def join():
        await worker.must(worker.step)  # once it has partitions, this also loads their state
        require(worker.assigned_partitions() == topic.partitions, "unfair assignment", group.name, worker.assignment)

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


async def share_contention(world, auditor):
    """Workers compete for one partition's records, which they often release or hold until the locks expire."""
    topic = await auditor.must(auditor.create, "contended", 1, {})
    group = ShareGroup(world, f"contended{next(world.model.serials)}", topic.name, 2)
    for worker in group.members:
        worker.start()
    for _ in range(8):
        await auditor.must(auditor.append, topic.partitions[0], 3)
        await asyncio.sleep(6)
    group.is_finishing = True
    await world.eventually(group.check_liveness)
    for worker in group.members:
        worker.kill()
    await auditor.must(auditor.delete, topic)


async def freeing_a_full_disk(world, auditor):
    """Retention, a lower retention limit, deletions and the size cap free space without needing any, at any age."""
    remedy = world.random.choice(("wait", "configure", "trim", "delete", "cap"))
    retention_ms = {"wait": 15 * DAY * 1000, "cap": 10_000 * DAY * 1000}.get(remedy, -1)
    topic = await auditor.must(auditor.create, "large", 1, {"retention.ms": retention_ms})
    (partition,) = topic.partitions
    await auditor.check_writes([partition] * world.random.randint(1, 5))
    if world.machine.starts > 1:
        await world.machine.stop()
        await world.machine.start()
    await world.loop.leap(world.random.choice((1, 10 * DAY)))
    if remedy == "trim":  # as in Kafka, this never deletes the active segment
        await auditor.must(auditor.configure, topic, "segment.ms", 1)
        await auditor.check_writes([partition])
    elif remedy == "cap":  # setting it may take a restart
        expose_to_cap(world)
        await auditor.must(set_cap, auditor, 0)
    world.trace("fault: full disk; remedy:", remedy)
    world.device.capacity_bytes = world.random.choice((0, world.machine.disk.used_bytes()))
    if remedy == "configure":
        topic.settings["retention.ms"] = 1
        await auditor.must(auditor.configure, topic, "retention.ms", 1)
    elif remedy == "trim":
        with suppress(KafkaStorageError):  # the records go although that cannot be stored
            await auditor.trim(partition, partition.end_offset)
    elif remedy == "delete":
        await auditor.must(auditor.delete, topic)
    await world.loop.leap(80 * DAY, steps=4)
    files = world.machine.disk.contents()
    kept = [path for path, data in files.items() if f"/{partition}" in path and f"{0:020}.log" in path and data]
    require(not kept, "freeing space needs space", remedy, kept)
    world.device.heal()
    if remedy == "cap":
        await auditor.must(set_cap, auditor, None)
    if not topic.is_deleted:
        await auditor.check_writes([partition])
        await auditor.must(auditor.delete, topic)


async def failed_first_batch(world, auditor):
    """The disk recovers between two batches of a new or expired producer. The second waits for the first's retry."""
    topic = await auditor.must(auditor.create, "ordered", 1, {"retention.ms": -1})
    (partition,), producer = topic.partitions, Producer(world, "ordered")
    await producer.must(producer.initialize)
    producer.sequences[partition] = world.random.choice((0, 7))
    first, second = producer.new_batch(partition), producer.new_batch(partition)
    world.device.capacity_bytes = 0
    with suppress(KafkaStorageError):
        await producer.must_finish(producer.produce(partition, first[1], sequence=first[0]))
    world.device.heal()
    for sequence, writes in (second, first, second):
        with suppress(OutOfOrderSequenceNumber):
            await producer.must(producer.produce, partition, writes, sequence=sequence)
    require(len(partition.by_offset) == len(partition.writes), "overtaken batch", partition, first, second)
    producer.kill()
    await auditor.must(auditor.delete, topic)


async def burst(world, auditor):
    """Appends arrive faster than the disk syncs, so that flushes, frames and checkpoints of one log overlap."""
    topic = await auditor.must(auditor.create, "burst", 2, {"flush.ms": 10})
    process = world.machine.process

    async def append(client):
        for _ in range(25):
            await client.must(client.append, world.random.choice(topic.partitions))
            if world.chance(0.3):  # as with a checkpoint interval of milliseconds
                process.call_soon(world.machine.logs.loader.journals.maintain)
            await asyncio.sleep(world.random.random() * 0.02)
        client.kill()

    world.threads.slowest_seconds = 0.05
    await asyncio.gather(*(append(Client(world, f"burst{number}")) for number in range(4)))
    world.threads.slowest_seconds = 0
    await auditor.must(auditor.delete, topic)


async def outage(world, auditor):
    """A lasting fault shows in readiness, which returns without requests: a load balancer would send none."""
    fault, value = world.random.choice((("capacity_bytes", 0), ("max_open_files", 0), ("error_rate", 1)))
    world.trace("fault:", fault, value)
    setattr(world.device, fault, value)
    await auditor.check_failures_are_reported()
    world.device.heal()
    await world.eventually(auditor.check_ready)
