"""A failed fsync leaves pages that read correctly but are not on disk. No later record may depend on them."""

import asyncio
from random import Random

import pytest

from ottla.errors import KafkaStorageError
from ottla.server.storage.fs.file_names import FLUSH_FAILED_MARKER
from tests.simulation.loop import DAY
from tests.simulation.scripted import simulated


def fail_once(world, suffix):
    failures = iter([True])
    world.machine.disk.sync_fails = lambda path: path.endswith(suffix) and next(failures, False)
    return failures


async def restart(world, *, is_recorded=False):
    """Kill the broker, by default as if that happened before it could record the failure."""
    world.machine.kill()
    for path in world.machine.disk.contents():
        if path.endswith(FLUSH_FAILED_MARKER) and not is_recorded:
            world.machine.disk.remove(path)
    assert await world.machine.start() is None


async def check_later_records_survive(world, client, partition):
    for _ in range(4):  # the first is flushed, and the others go through the journal
        await client.append(partition)
        await asyncio.sleep(1)
    world.machine.cut_power()
    assert await world.machine.start() is None
    assert not world.machine.process.server.broker.health.problems()
    assert len(await client.read_all(partition)) == 5


@pytest.mark.parametrize(
    ("log_format", "name", "is_recorded"),
    [
        ("kafka", "partition.metadata", True),
        ("kafka", "partition.metadata", False),
        ("kafka", f"{0:020}.log", False),
        ("jafka", f"{0:020}.jafka", False),
    ],
)
@simulated({"ottla.journal.bytes": 32_768})
async def test_a_file_of_a_log_is_written_again(world, client, log_format, name, is_recorded):
    (partition,) = (await client.create("t", 1, {"ottla.format": log_format})).partitions
    fail_once(world, f"/t-0/{name}")
    with pytest.raises(KafkaStorageError):
        await client.append(partition)
    await restart(world, is_recorded=is_recorded)
    await check_later_records_survive(world, client, partition)
    assert any(world.machine.disk.read("/data/t-0/partition.metadata"))


@pytest.mark.slow
@simulated()
async def test_a_log_is_written_again_after_a_sync_of_the_volume(world, client):
    partition, *_ = (await client.create("t", 300, {})).partitions
    await asyncio.sleep(1)
    world.device.can_sync_volume = True
    fail_once(world, f"/t-0/{0:020}.log")
    with pytest.raises(KafkaStorageError):
        await client.append(partition)
    await restart(world)
    await check_later_records_survive(world, client, partition)


@pytest.mark.slow
@simulated()
async def test_a_retry_is_not_acknowledged_by_a_sync_of_the_volume(world, client):
    partition, *_ = (await client.create("t", 300, {})).partitions
    await asyncio.sleep(1)
    world.device.can_sync_volume = True
    writes, path = client.new_writes(partition, producer=(7, 0)), f"/data/t-0/{0:020}.log"
    fail_once(world, path)
    with pytest.raises(KafkaStorageError):
        await client.produce(partition, writes, sequence=0)
    await restart(world)
    await client.produce(partition, writes, sequence=0)
    disk = world.machine.disk
    assert all(disk.cut_power(Random(seed)).read(path) == disk.read(path) for seed in range(5))


@simulated()
async def test_a_retry_is_not_acknowledged_before_the_topic_id_is_durable(world, client):
    (partition,) = (await client.create("t", 1, {})).partitions
    writes, path = client.new_writes(partition, producer=(7, 0)), "/data/t-0/partition.metadata"
    fail_once(world, path)
    with pytest.raises(KafkaStorageError):
        await client.produce(partition, writes, sequence=0)
    await restart(world)
    await client.produce(partition, writes, sequence=0)
    assert world.machine.disk.durable_files(path) == {path: world.machine.disk.read(path)}


@simulated()
async def test_the_metadata_log_is_written_again(world, client):
    await asyncio.sleep(1)
    fail_once(world, f"/__cluster_metadata-0/{0:020}.log")
    with pytest.raises(KafkaStorageError):
        await client.create("unacknowledged", 1, {})
    await restart(world)
    (partition,) = (await client.create("t", 1, {})).partitions
    await client.append(partition)
    await check_later_records_survive(world, client, partition)


@simulated()
async def test_the_metadata_log_is_written_again_before_a_power_cut_is_fully_recovered(world, client):
    (partition,) = (await client.create("t", 1, {})).partitions
    await client.append(partition)
    world.machine.cut_power()
    world.machine.disk.sync_fails = lambda path: "/t-0/" in path  # its recovery does not finish
    assert await world.machine.start() is None
    await asyncio.sleep(1)
    world.machine.disk.sync_fails = lambda path: path.endswith(".log")
    with pytest.raises(KafkaStorageError):
        await client.create("unacknowledged", 1, {})
    await restart(world)
    await check_later_records_survive(world, client, partition)


@simulated()
async def test_the_snapshot_that_replaces_expired_segments_is_written_again(world, client):
    (partition,) = (await client.create("t", 1, {"retention.ms": 1})).partitions
    await client.append(partition)
    failures = fail_once(world, f"{1:020}.snapshot")
    await world.loop.leap(DAY, steps=3)
    snapshot = world.machine.disk.read(f"/data/t-0/{1:020}.snapshot")
    assert not list(failures) and not world.machine.disk.exists(f"/data/t-0/{0:020}.log")
    world.machine.cut_power()
    assert world.machine.disk.read(f"/data/t-0/{1:020}.snapshot") == snapshot
