"""After a storage error, a producer's later batches do not overtake the failed one."""

import asyncio

import pytest

from ottla.errors import KafkaStorageError, OutOfOrderSequenceNumber
from tests.simulation.clients.producers import Producer
from tests.simulation.loop import DAY
from tests.simulation.scripted import simulated


async def start_producer(world, client):
    (partition,) = (await client.create("t", 1, {"retention.ms": -1})).partitions
    producer = Producer(world, "producer")
    await producer.initialize()
    await client.append(partition)
    return producer, partition


def send(producer, partition, sequence, writes):
    return producer.produce(partition, writes, sequence=sequence)


async def check_order_after_failure(producer, partition, **fault):
    device = producer.world.device
    first, *later = (producer.new_batch(partition) for _ in range(3))
    vars(device).update(fault)
    with pytest.raises(KafkaStorageError):
        await send(producer, partition, *first)
    device.heal()
    await asyncio.sleep(60)
    results = await asyncio.gather(*(send(producer, partition, *one) for one in later), return_exceptions=True)
    assert list(map(type, results)) == [OutOfOrderSequenceNumber] * 2
    await asyncio.gather(*(send(producer, partition, *one) for one in (first, *later)))
    partition.check_order()


@simulated()
async def test_a_new_producer_keeps_its_order_after_an_append_fails_on_a_full_disk(world, client):
    await check_order_after_failure(*await start_producer(world, client), capacity_bytes=0)


@simulated()
async def test_an_expired_producer_keeps_its_order_after_an_append_fails(world, client):
    producer, partition = await start_producer(world, client)
    await send(producer, partition, *producer.new_batch(partition))
    await world.loop.leap(3 * DAY, steps=3)
    producer.connection.close()
    await check_order_after_failure(producer, partition, capacity_bytes=0)


@simulated()
async def test_a_producer_keeps_its_order_after_its_first_append_lacks_descriptors(world, client):
    producer, partition = await start_producer(world, client)
    await world.machine.stop()
    await world.machine.start()
    await check_order_after_failure(producer, partition, max_open_files=0)
