"""Once retention has deleted a producer's batches, a snapshot is the only copy of its state."""

import asyncio

from tests.simulation.clients.producers import Producer
from tests.simulation.loop import DAY, HOUR
from tests.simulation.scripted import simulated

SETTINGS = {"log.retention.check.interval.ms": 5_000}


async def retry_after(world, client, interruption):
    (partition,) = (await client.create("t", 1, {})).partitions
    producer = Producer(world, "producer")
    producer.age_ms = 30 * DAY * 1000
    await producer.retry(producer.initialize)
    for _ in range(5):  # an unsynced file survives some power cuts
        sequence, writes = producer.new_batch(partition)
        await producer.must(producer.produce, partition, writes, sequence=sequence)
        await asyncio.sleep(40)
        assert not await client.read_all(partition)
        await interruption()
        assert await world.machine.start() is None
        await producer.must(producer.produce, partition, writes, sequence=sequence)  # the model checks the offsets


@simulated(SETTINGS)
async def test_a_retry_is_recognized_after_a_power_cut(world, client):
    async def cut_power():
        world.machine.cut_power()

    await retry_after(world, client, cut_power)


@simulated(SETTINGS)
async def test_a_retry_is_recognized_after_a_shutdown_on_a_full_disk(world, client):
    async def stop():
        world.device.capacity_bytes = 0
        await world.machine.stop()
        world.device.heal()

    await retry_after(world, client, stop)


@simulated(SETTINGS | {"producer.id.expiration.check.interval.ms": 1_000})
async def test_a_retry_is_recognized_if_the_clock_steps_after_a_restart(world, client):
    async def restart_and_step():
        world.machine.kill()
        await world.machine.start()
        await client.check_records()
        world.loop.step_wall_clock(2 * HOUR)
        await asyncio.sleep(5)

    await retry_after(world, client, restart_and_step)
