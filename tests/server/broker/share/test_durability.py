"""Share state on a slow disk: nothing depends on a change before it is durable."""

import asyncio

from ottla.server.broker.metadata.topic_names import SHARE_GROUP_STATE_TOPIC
from tests.simulation.clients.share import ACCEPT, ShareGroup
from tests.simulation.loop import MINUTE
from tests.simulation.scripted import simulated


async def accept_records(world, client, count):
    """Yield the offsets of the state's log after each confirmation."""
    (partition,) = (await client.create("t", 1, {})).partitions
    (worker,) = ShareGroup(world, "g", "t", 1).members
    await worker.step()
    for _ in range(count):
        await client.check_writes([partition])
        offsets = (await worker.retry(worker.acquire, [partition], 1))[partition]
        world.machine.disk.sync_fails = lambda _: world.threads.sleep(1)
        await worker.acknowledge(partition, offsets, [ACCEPT])
        yield state_offsets(world)


def state_offsets(world):
    return world.machine.process.server.broker.partition(SHARE_GROUP_STATE_TOPIC, 0).offsets()


@simulated()
async def test_an_acknowledgement_is_confirmed_only_once_it_is_durable(world, client):
    async for offsets in accept_records(world, client, 1):
        assert offsets.high_watermark == offsets.log_end_offset
    world.machine.disk.sync_fails = None


@simulated()
async def test_old_state_is_deleted_only_once_its_snapshot_is_durable(world, client):
    async for _ in accept_records(world, client, 3):
        pass
    async with asyncio.timeout(10 * MINUTE):
        while not (offsets := state_offsets(world)).log_start_offset:
            await asyncio.sleep(0.2)
    assert offsets.high_watermark > offsets.log_start_offset
    world.machine.disk.sync_fails = None
