"""The cost drill: repeats one operation, whose last repetitions must cost no more than the first."""

import gc
from collections import Counter, deque
from contextlib import suppress
from statistics import median_high
from types import FunctionType, ModuleType
from unittest.mock import patch

from ottla.errors import UnknownMemberId
from tests.simulation.clients.client import GROUP
from tests.simulation.clients.consumers import ClassicMember, ConsumerMember, Group, StreamsMember
from tests.simulation.clients.producers import Producer, TransactionalProducer
from tests.simulation.clients.share import ShareGroup
from tests.simulation.loop import DAY, HOUR
from tests.simulation.model import Transaction, require

REPETITIONS = 40
"""In each round. Memory is counted after each, once its state has had time to expire."""
MAX_LATER_ROUNDS = 3
"""Tells a leak from growth that ends: each of a coordinator's 50 partitions gains a segment at its first roll."""
FOREIGN_MODULES = ("tests.", "logging", "asyncio", "_asyncio", "_weakrefset")
BOUNDED = {"entries in Segment", "entries in OpenFiles", "SegmentFile"}
"""Caches whose limits a round is too short to reach."""


async def transaction(world, auditor, partition):
    producer = TransactionalProducer(world, f"cost{next(world.model.serials)}")
    producer.bumps_epoch, producer.age_ms, attempt = True, 0, Transaction()
    await producer.retry(producer.initialize)
    await producer.write(attempt, partition)
    await producer.retry(producer.end, attempt, commit=False)
    producer.kill()


async def new_producer(world, auditor, partition):
    producer = Producer(world, "cost")
    await producer.initialize()
    await producer.produce(partition, producer.new_writes(partition, producer=producer.identity), sequence=0)
    await producer.fetch(partition, partition.end_offset - 1)
    producer.kill()


async def new_group(world, auditor, partition):
    name = f"cost{next(world.model.serials)}"
    for member_class in (ClassicMember, ConsumerMember, StreamsMember):
        (member,) = Group(world, name + member_class.__name__, member_class, partition.topic.name, 1).members
        await member.find_coordinator(GROUP, name)
        with suppress(UnknownMemberId):  # as in Kafka, expiry deletes an empty group even between a member's two joins
            await member.heartbeat()
        await member.leave()
        member.kill()


async def share_delivery(world, auditor, partition):
    (worker,) = ShareGroup(world, "cost-share", partition.topic.name, 1).members
    await auditor.append(partition)
    await worker.find_coordinator(GROUP, worker.group.name)
    await worker.heartbeat()
    for offsets in (await worker.retry(worker.acquire, [partition], 10)).values():
        await worker.acknowledge(partition, offsets)
    await worker.leave()
    worker.kill()


async def new_topic(world, auditor, partition):
    topic = await auditor.create(f"cost.{next(world.model.serials)}", 1, {})
    await auditor.append(topic.partitions[0])
    await auditor.find_coordinator(GROUP, "cost")
    await auditor.commit_offset("cost", topic.partitions[0])
    await auditor.delete(topic)


async def constant_cost(world, auditor):
    operations = (transaction, transaction, new_producer, new_group, share_delivery, new_topic)
    with patch(
        "ottla.server.storage.log.resume_points.INTERVAL_BYTES", 1 << 20
    ):  # a lowered one makes flushes write more
        await check_cost(world, auditor, world.random.choice(operations))


async def check_cost(world, auditor, operation):
    topic = await auditor.must(auditor.create, "cost", 1, {"segment.ms": DAY * 1000})
    first_sizes, first_timers = await _round(world, auditor, operation, topic.partitions[0])
    for rounds in range(1, MAX_LATER_ROUNDS + 1):
        sizes, timers = await _round(world, auditor, operation, topic.partitions[0])
        require(timers - first_timers < REPETITIONS / 2, "growing timers", operation.__name__, first_timers, timers)
        growth = sizes - first_sizes
        grown = {name: count for name, count in growth.items() if count >= rounds * REPETITIONS and name not in BOUNDED}
        if not grown:
            break
    require(not grown, "growing memory", operation.__name__, grown)
    await auditor.must(auditor.delete, topic)


async def _round(world, auditor, operation, partition):
    """Repeat the operation and let its state expire. Returns the counts of objects and of timers."""
    device, written, frames = world.device, [], []
    for _ in range(REPETITIONS):
        before, device.journal_writes = device.written_bytes, []
        await auditor.must(operation, world, auditor, partition)
        written.append(device.written_bytes - before - sum(device.journal_writes))
        frames += device.journal_writes
    require(not _grows(written), "growing writes", operation.__name__, written)
    # The journal is measured per frame, because only some commits use it: a segment's first is flushed instead.
    require(not frames or not _grows(frames), "growing journal frames", operation.__name__, frames)
    await world.loop.leap(HOUR, steps=2)
    await world.loop.leap(400 * DAY, steps=4)
    await world.loop.leap(HOUR)
    server = world.machine.process.server
    return _count_objects(server), len(server.timers)


def _grows(sizes):
    """The minimum ignores rolls, checkpoints and snapshots, whose cost is shared by many operations."""
    return min(sizes[-10:]) > 1.25 * median_high(sizes[:10])


def _count_objects(server):
    """Count the broker's objects by class, and the entries of its containers by the class that holds them."""
    counts, seen, queue = Counter(), {id(server)}, deque([(server, "")])
    while queue:
        item, owner = queue.popleft()
        if type(item).__module__.startswith("ottla."):
            owner = type(item).__name__
            counts[owner] += 1
        elif isinstance(item, dict | list | set | deque):
            counts[f"entries in {owner}"] += len(item)
        for child in (item.__closure__ or ()) if isinstance(item, FunctionType) else gc.get_referents(item):
            is_foreign = isinstance(child, type | ModuleType) or type(child).__module__.startswith(FOREIGN_MODULES)
            if id(child) not in seen and not is_foreign:
                seen.add(id(child))
                queue.append((child, owner))
    return counts
