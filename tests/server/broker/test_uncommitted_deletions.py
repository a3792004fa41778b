"""A topic whose deletion is undone by a power cut returns with all that the coordinators knew about it."""

import asyncio
import os
from contextlib import suppress

import pytest

from ottla.errors import KafkaError, KafkaStorageError
from ottla.model import TopicPartition
from tests.simulation.clients.client import GROUP
from tests.simulation.clients.producers import TransactionalProducer
from tests.simulation.clients.share import ShareGroup
from tests.simulation.model import Transaction
from tests.simulation.scripted import simulated


async def fail_to_delete(world, client, name):
    await asyncio.sleep(1)
    world.machine.disk.sync_fails = lambda path: "__cluster_metadata" in path
    response = await client.call("DELETE_TOPICS", 5, topic_names=[name], timeout_ms=30_000)
    assert response.responses[0].error_code == KafkaStorageError.code


async def cut_power(world):
    """Lose everything that is not synced."""
    await asyncio.sleep(5)
    world.random.random = lambda: 0
    world.machine.cut_power()
    del world.random.random
    assert await world.machine.start() is None


@simulated()
async def test_committed_offsets_remain(world, client):
    topic = await client.create("t", 1, {})
    await client.must(client.find_coordinator, GROUP, "g")
    await client.must(client.commit_offset, "g", topic.partitions[0])
    await fail_to_delete(world, client, "t")
    await cut_power(world)
    await client.must(client.check_committed_offsets, "g", topic)


@simulated()
async def test_a_share_group_keeps_its_progress(world, client):
    (partition,) = (await client.create("t", 1, {})).partitions
    (worker,) = ShareGroup(world, "g", "t", 1).members
    await worker.step()
    await client.check_writes([partition] * 3)
    await worker.acknowledge(partition, (await worker.retry(worker.acquire, [partition], 10))[partition])

    async def start_offset():
        groups = [{"group_id": "g", "topics": [{"topic_name": "t", "partitions": [0]}]}]
        (group,) = (await client.call("DESCRIBE_SHARE_GROUP_OFFSETS", groups=groups)).groups
        return group.topics[0].partitions[0].start_offset

    before = await client.must(start_offset)
    await fail_to_delete(world, client, "t")
    await cut_power(world)
    assert await client.must(start_offset) == before >= 0


@simulated()
async def test_a_transaction_that_ended_meanwhile_gets_its_marker(world, client):
    (partition,) = (await client.create("t", 1, {})).partitions
    producer, transaction = TransactionalProducer(world, "x"), Transaction()
    await producer.retry(producer.initialize)
    await producer.write(transaction, partition)
    await fail_to_delete(world, client, "t")
    with suppress(KafkaError, TimeoutError):
        await asyncio.wait_for(producer.end(transaction, commit=True), 5)
    await cut_power(world)
    await world.eventually(client.check_transactions_ended)
    await client.must(client.read_all, partition)


@pytest.mark.parametrize(("source", "destination"), [("/data", "/more"), ("/more", "/data")])
@pytest.mark.parametrize("has_ended", [False, True], ids=["moving", "moved"])
@simulated({"log.dirs": "/data,/more", "log.roll.ms": 1})
async def test_a_moved_or_moving_log_returns_with_all_its_records(world, client, source, destination, has_ended):
    """The move has left a second `-delete` directory, which lacks the latest records."""
    logs = world.machine.logs
    logs.directory_admin.move_to_directory(TopicPartition("t", 0), source)
    (partition,) = (await client.create("t", 1, {})).partitions
    await client.check_writes([partition])
    if not has_ended:
        logs.hold.begin()  # as a backup does, which keeps the move from ending
    await client.must(client.move, partition, destination)
    await asyncio.sleep(1)
    await client.check_writes([partition])
    await fail_to_delete(world, client, "t")
    for path in world.machine.disk.contents():
        if "-delete/" in path:  # the kernel writes these files in its own time
            world.machine.disk.sync_file(path)
            world.machine.disk.sync_directory(os.path.dirname(path))
    for path in (source, destination):
        world.machine.disk.sync_directory(path)
    await cut_power(world)
    assert len(await client.must(client.read_all, partition)) == 2
