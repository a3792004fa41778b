"""The scripts. Each prepares a broker, calls `begin`, and then causes the file operations at which to crash."""

import asyncio
import re

from tests.simulation.audit import Auditor
from tests.simulation.clients.producers import TransactionalProducer
from tests.simulation.model import Transaction, require
from tests.simulation.scripted import scripted_world
from tests.simulation.sweeps.crashes import Recorder, recover

CI_STEP = 37
SETTINGS = {"ottla.journal.bytes": 65_536, "log.index.interval.bytes": 1, "log.segment.delete.delay.ms": 1_000}
SETTINGS_BY_SCRIPT = {"move": {"log.dirs": "/data,/more"}}


async def _open_transaction(world, partitions):
    producer, transaction = TransactionalProducer(world, "transactional"), Transaction()
    await producer.must(producer.initialize)
    for partition in partitions:
        await producer.write(transaction, partition)
    return producer, transaction


async def _append_to_journal(world, client, partitions):
    """Append to all partitions until the journal has the only durable copy of their latest records."""
    for _ in range(3):  # the first requests flush the logs and create the journal
        await asyncio.sleep(0.1)
        await client.must(client.produce_to_several, {one: client.new_writes(one) for one in partitions})
    disk = world.machine.disk
    for partition in partitions:
        path = max(path for path in disk.contents() if f"/{partition}/" in path and path.endswith(".log"))
        require(disk.durable_files(path)[path] != disk.contents()[path], "outdated script", path, "was synced")


async def commit(world, client, begin):
    """A transaction with records in two partitions and an offset is committed."""
    partitions = (await client.must(client.create, "t", 2, {})).partitions
    producer, transaction = await _open_transaction(world, partitions)
    await producer.send_offset(transaction, partitions[0])
    begin()
    await producer.must(producer.end, transaction, commit=True)
    await asyncio.sleep(1)


async def compaction(world, client, begin):
    """Segments with live and overwritten values, a tombstone and an aborted transaction are compacted into one."""
    settings = {"cleanup.policy": "compact", "segment.ms": 1_000}
    (partition,) = (await client.must(client.create, "t", 1, settings)).partitions

    async def write(key, *, is_tombstone=False):
        record = partition.new_write(world.loop.wall_ms(), key, None)
        record.is_tombstone = is_tombstone
        await client.must(client.produce, partition, [record])

    for key in (b"deleted", b"overwritten", b"only in the first"):
        await write(key)
    producer, transaction = await _open_transaction(world, [partition])
    await producer.must(producer.end, transaction, commit=False)
    await asyncio.sleep(2)
    await write(b"deleted", is_tombstone=True)
    await write(b"overwritten")
    await asyncio.sleep(2)
    await write(b"active")
    begin()
    await asyncio.sleep(55)


async def checkpoint(world, client, begin):
    """Journaled records are flushed and checkpointed, and a trimmed segment is deleted."""
    partitions = (await client.must(client.create, "t", 2, {"segment.ms": 1_000})).partitions
    await client.check_writes(partitions[:1])
    await asyncio.sleep(2)
    await _append_to_journal(world, client, partitions)
    begin()
    await client.must(client.trim, partitions[0], 2)
    await asyncio.sleep(100)


async def shutdown(world, client, begin):
    """A broker with journaled records and an open transaction shuts down."""
    partitions = (await client.must(client.create, "t", 2, {})).partitions
    await _open_transaction(world, partitions[:1])
    await _append_to_journal(world, client, partitions)
    begin()
    await world.machine.stop()


async def recovery(world, client, begin):
    """A broker starts after a kill that left journaled records, and an unsynced roll with a record after it."""
    partitions = (await client.must(client.create, "t", 2, {"segment.ms": 1_000})).partitions
    await _append_to_journal(world, client, partitions)
    await asyncio.sleep(2)
    world.device.triggers["sync"] = world.machine.kill
    await asyncio.gather(client.append(partitions[0]), return_exceptions=True)
    require(not world.machine.is_running, "outdated script", "the append has synced nothing")
    begin()
    require(await world.machine.start() is None, "startup failed")
    await client.check_records()


async def move(world, client, begin):
    """A log moves to the other log directory, and gets a record before its copy is durable."""
    (partition,) = (await client.must(client.create, "t", 1, {})).partitions
    await client.check_writes([partition])
    await asyncio.sleep(100)
    writer = Auditor(world, "writer")
    await writer.check_writes([partition])
    await asyncio.sleep(100)
    begin()
    await asyncio.gather(client.must(client.move, partition, "/more"), writer.check_writes([partition] * 2))
    await asyncio.sleep(5)


SCRIPTS = {
    "commit": (commit, "ottla-journal"),
    "compaction": (compaction, ".log.swap"),
    "checkpoint": (checkpoint, ".log.deleted"),
    "shutdown": (shutdown, ".kafka_cleanshutdown"),
    "recovery": (recovery, "ottla-journal"),
    "move": (move, "moved.tmp"),
}
"""Each with a file that it must touch, which shows that it still does its work."""


def script_world(name):
    return scripted_world(SETTINGS | SETTINGS_BY_SCRIPT.get(name, {}), is_traced=False)


def first_crashes(name):
    """Run a script, and return its crashes."""
    script, file_name = SCRIPTS[name]
    world = script_world(name)
    recorder = Recorder(world)

    async def scenario(_):
        require(await world.machine.start() is None, "startup failed")
        await script(world, Auditor(world, "client"), recorder.start)
        return recorder.stop()

    crashes = world.run(scenario)
    require(any(file_name in path for path in recorder.paths), "outdated script", name, "touched no", file_name)
    return crashes


def sweep(name, step, first_pattern=""):
    """Recover from every crash in a script, and from every `step`th crash in every `step`th of those recoveries.

    `first_pattern` selects first crashes by their description. Returns the numbers of first and second crashes.
    """
    firsts, second_count = [one for one in first_crashes(name) if re.search(first_pattern, one.description)], 0
    require(firsts, "outdated script", name, "has no crash that matches", first_pattern)
    for number, first in enumerate(firsts):
        turn, skipped = divmod(number, step)
        for second in recover(first, is_recorded=not skipped)[turn % step :: step]:
            recover(second)
            second_count += 1
    return len(firsts), second_count
