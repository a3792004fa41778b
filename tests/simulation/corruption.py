"""The corruption drill: acknowledged bytes change while the broker is down, and an operator repairs the partition."""

import asyncio

from ottla.common.records.batch import CRC_AT, split_batches
from ottla.errors import KafkaStorageError
from ottla.server.storage.tools.repair import repair_partition
from tests.simulation.clients.producers import TransactionalProducer
from tests.simulation.loop import MINUTE
from tests.simulation.model import Transaction, require


async def corruption(world, auditor):
    """Either the journal restores the bytes, or the partition is offline until a repair that names every loss."""
    machine = world.machine
    topic = await auditor.must(auditor.create, "corrupt", 1, {"segment.ms": 2**40, "retention.ms": -1})
    (partition,) = topic.partitions
    await _write_transactions(world, auditor, partition)
    path = max(name for name in machine.disk.contents() if f"/{partition}/" in name and name.endswith(".log"))
    original = machine.disk.read(path)
    topic.is_tampered_with = True
    offsets = _corrupt(world, path, original, may_zero=await _crash(world, path, original))
    machine.disk.remove(f"{path.rpartition('/')[0]}/resume-points")  # what they skip is left to the scrubber
    require(await machine.start() is None, "corruption prevents startup")
    if machine.disk.read(path) != original:
        await _check_offline(world, auditor, partition)
        require(len(machine.disk.read(path)) == len(original), "corrupt segment was truncated", path)
        machine.kill()
        findings = repair_partition(machine.disk, path.rpartition("/")[0])
        world.trace("repair:", findings)
        _accept_loss(partition, offsets, " ".join(finding.problem for finding in findings))
        require(await machine.start() is None, "repair prevents startup")
    end_offset = partition.end_offset
    await auditor.check_writes([partition])
    require(partition.end_offset > end_offset, "reused offset", partition)
    await auditor.must(auditor.read_all, partition)
    await auditor.must(auditor.delete, topic)


async def _write_transactions(world, auditor, partition):
    producer = TransactionalProducer(world, f"corrupt{next(world.model.serials)}")
    producer.age_ms = 0
    await producer.retry(producer.initialize)
    for _ in range(world.random.randint(2, 5)):
        transaction = Transaction()
        for _ in range(world.random.randint(1, 2)):
            await producer.write(transaction, partition)
        await producer.retry(producer.end, transaction, commit=world.chance(0.5))
    producer.kill()
    await world.eventually(auditor.check_transactions_ended)
    await auditor.check_writes([partition])


async def _crash(world, path, data):
    """Returns False after a power cut that could explain zeros, because no checkpoint has followed the writes."""
    machine = world.machine
    if world.chance(0.6):  # empties the journal and moves the recovery point
        await machine.stop()
        await machine.start()
    if world.settings.get("ottla.flush.policy") != "os" and world.chance(0.5):
        waits = bytes(24) in data or not any(data[(len(data) - 1) // 512 * 512 :]) or world.chance(0.5)
        await asyncio.sleep(2 * MINUTE * waits)
        machine.disk.sync_file(path)
        machine.disk.sync_directory(path.rsplit("/", 2)[0])  # the boot record, which the kernel writes within seconds
        machine.cut_power()
        return waits
    machine.kill()
    return True


def _corrupt(world, path, data, *, may_zero):
    """Flip a bit or zero a range that is followed by an intact batch. Returns the affected offsets."""
    batches = list(split_batches(data))
    number = world.random.randrange(len(batches))
    start = sum(batch.size_in_bytes for batch in batches[:number])
    if not may_zero or number == len(batches) - 1 or world.chance(0.5):
        hit = [batches[number]]
        start += world.random.randrange(CRC_AT, hit[0].size_in_bytes)
        replacement = bytes([data[start] ^ 1 << world.random.randrange(8)])
    else:
        hit = batches[number:-1][: world.random.randint(1, 3)]
        replacement = bytes(sum(batch.size_in_bytes for batch in hit))
    world.trace("fault: corrupt", path, start, len(replacement))
    file = world.machine.disk.open(path)
    file.pwrite(replacement, start)
    file.sync()
    file.close()
    return range(hit[0].base_offset, hit[-1].last_offset + 1)


async def _check_offline(world, auditor, partition):
    async def is_rejected():
        try:
            await auditor.append(partition)
        except KafkaStorageError:
            return True
        return False

    require(await auditor.must(is_rejected), "corruption went unnoticed", partition)
    require(str(partition) in "".join(world.machine.readiness_problems()), "false readiness", partition, "is corrupt")
    if world.has_metrics:
        require((await world.machine.metrics())["ottla_offline_partitions"] == 1, "false metric", partition)


def _accept_loss(partition, offsets, report):
    """Stop expecting the corrupt records, and the earlier ones of the transactions that the repair has aborted."""
    writes = partition.by_offset
    aborted = {write.transaction for offset, write in writes.items() if f"from offset {offset} may have" in report}
    for offset, write in list(writes.items()):
        if offset in offsets or (offset < offsets.start and write.transaction in aborted):
            del writes[offset]
