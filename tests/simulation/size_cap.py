"""The drill of the cap on the total size: it is set on the aged broker, under faults, and removed again."""

import asyncio
import re

from tests.simulation.faults import Faults
from tests.simulation.model import DAY_MS, require
from tests.simulation.network import check

BROKER_RESOURCE, DELETE = 4, 1
CAP, POLICY = "ottla.log.max.total.bytes", "ottla.size.cap.policy"
SEGMENT = re.compile(r"/\w+/(?!__cluster_metadata)(?P<partition>[\w-]+-\d+)/\d+\.log")


async def set_cap(client, limit_bytes, policy="delete"):
    """Set the cap and its policy. None stands for the default of either."""
    world = client.world
    if "log.cleaner.dedupe.buffer.size" in world.settings:  # so small that, as in Kafka, no dynamic change is valid
        world.settings[CAP] = -1 if limit_bytes is None else limit_bytes
        world.settings[POLICY] = policy or "block"
        await world.machine.stop()
        require(await world.machine.start() is None, "startup failed")
        return
    configs = [
        {"name": name, "config_operation": DELETE} if value is None else {"name": name, "value": str(value)}
        for name, value in ((CAP, limit_bytes), (POLICY, policy))
    ]
    resource = {"resource_type": BROKER_RESOURCE, "resource_name": "", "configs": configs}
    check((await client.call("INCREMENTAL_ALTER_CONFIGS", resources=[resource])).responses[0].error_code)


def segment_sizes(world):
    """Return the sizes of each partition's segment files, oldest first. Logs of deleted topics do not count."""
    sizes = {}
    for path, data in sorted(world.machine.disk.contents().items()):
        if match := SEGMENT.fullmatch(path):
            sizes.setdefault(match["partition"], []).append(len(data))
    known = {str(partition) for partition in world.model.partitions()}
    return {name: found for name, found in sizes.items() if name in known or name.startswith("__")}


def total_bytes(world):
    return sum(map(sum, segment_sizes(world).values()))


def expose_to_cap(world):
    """Allow the deletion of all current records that the policy `delete` may take, and return their partitions."""
    plain = [one for one in world.model.partitions() if not (one.topic.is_compacted or one.topic.is_jafka)]
    exposed = [one for one in plain if one.topic.retention("ms") is not None]
    for partition in exposed:
        partition.trimmed_to = max(partition.trimmed_to, partition.end_offset)
    return exposed


async def size_cap(world, auditor):
    """By default, no cap deletes. Under `delete`, a tight one is met as far as unprotected records allow."""
    topic = await auditor.must(auditor.create, "capped", 2, {"retention.ms": 10_000 * DAY_MS, "segment.ms": 1})
    await auditor.check_writes(topic.partitions * world.random.randint(1, 5))
    await auditor.must(set_cap, auditor, 100 * total_bytes(world))
    await asyncio.sleep(45)
    await auditor.check_records()
    await auditor.must(set_cap, auditor, total_bytes(world) // 2, None)
    await asyncio.sleep(45)
    await auditor.check_records()

    exposed = expose_to_cap(world)
    limit_bytes = world.random.choice((0, total_bytes(world) - 1, total_bytes(world) - 300))
    await auditor.must(set_cap, auditor, max(limit_bytes, 0))
    faults = Faults(world, (*world.excluded, "client_death"))
    await faults.inject(world.random.uniform(5, 30))
    faults.heal()
    require(await world.machine.start() is None, "startup failed")
    await asyncio.sleep(max(0, world.threads.busy_until - world.loop.now))
    if world.device.has_failed_sync:
        require(await faults.restart() is None, "startup failed")

    async def check_size():
        sizes = segment_sizes(world)
        deletable = [one for one in exposed if any(sizes.get(str(one), [])[:-1])]
        is_at_floor = sum(sum(sizes.get(str(one), [])) for one in exposed) <= limit_bytes // 10
        is_met = total_bytes(world) <= limit_bytes or is_at_floor
        require(is_met or not deletable, "cap exceeded", limit_bytes, deletable, sizes)

    await world.eventually(check_size)
    await auditor.must(set_cap, auditor, None)
    await auditor.check_records()
    await auditor.check_offsets()
    await auditor.must(auditor.delete, topic)
