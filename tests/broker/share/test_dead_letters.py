"""Dead letters on a disk that fails."""

import asyncio

from tests.simulation.clients.share import GROUP_RESOURCE, REJECT, ShareGroup
from tests.simulation.loop import MINUTE
from tests.simulation.scripted import simulated


async def acquire_a_record(world, client):
    (partition,) = (await client.create("t", 1, {})).partitions
    configs = [{"name": "errors.deadletterqueue.topic.name", "value": "dlq.t"}]
    resource = {"resource_type": GROUP_RESOURCE, "resource_name": "g", "configs": configs}
    await client.call("INCREMENTAL_ALTER_CONFIGS", resources=[resource])
    (worker,) = ShareGroup(world, "g", "t", 1).members
    await worker.step()
    await client.check_writes([partition])
    return worker, partition, (await worker.retry(worker.acquire, [partition], 1))[partition]


@simulated({"errors.deadletterqueue.auto.create.topics.enable": "true"})
async def test_no_dead_letter_is_written_after_its_share_partition_has_closed(world, client):
    worker, partition, offsets = await acquire_a_record(world, client)
    world.machine.disk.sync_fails = lambda path: "__cluster_metadata" in path and world.threads.sleep(5)
    await worker.acknowledge(partition, offsets, [REJECT])
    await asyncio.sleep(1)  # the dead letter topic is being created
    await client.delete(partition.topic)
    await asyncio.sleep(MINUTE)
    world.machine.disk.sync_fails = None
    assert world.machine.process.server.broker.partition("dlq.t", 0).offsets().log_end_offset == 0


@simulated()
async def test_a_dead_letter_is_not_repeated_while_its_flush_waits(world, client):
    await client.create("dlq.t", 1, {"errors.deadletterqueue.group.enable": "true"})
    worker, partition, offsets = await acquire_a_record(world, client)
    letters = world.machine.process.server.broker.partition("dlq.t", 0)

    def run_out_of_descriptors_after_the_append():
        if letters.produced_records:
            world.device.max_open_files = 0  # the first flush opens the partition's directory
        else:
            world.device.triggers[world.device.operations + 1] = run_out_of_descriptors_after_the_append

    run_out_of_descriptors_after_the_append()
    await worker.acknowledge(partition, offsets, [REJECT])
    await asyncio.sleep(MINUTE)
    assert letters.offsets().high_watermark == 0
    assert world.machine.readiness_problems()

    world.device.heal()
    await asyncio.sleep(MINUTE)
    assert letters.offsets().high_watermark == 1
