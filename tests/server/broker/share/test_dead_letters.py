"""Dead letters that take several batches, and those whose writes are slow or fail."""

import asyncio

import pytest

from ottla.errors import KafkaStorageError
from ottla.server.broker.runtime.share_state import ARCHIVING
from ottla.server.broker.share.dead_letters import RETRY_MS, DeadLetters
from tests.simulation.clients.share import GROUP_RESOURCE, REJECT, ShareGroup
from tests.simulation.loop import MINUTE
from tests.simulation.scripted import simulated
from tests.support.polling import until
from tests.support.share import HeldWrites, Queue, on_manual_clock
from tests.support.wire import batches_of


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
    (share,) = world.machine.process.server.broker.shares._groups["g"].partitions.values()
    assert any(share._window.in_state(ARCHIVING)), "a power cut would now lose the letter"

    world.device.heal()
    await asyncio.sleep(MINUTE)
    assert letters.offsets().high_watermark == 1


async def acquired(broker, values, configs=None):
    await broker.create("dlq.q", configs={"errors.deadletterqueue.group.enable": "true", **(configs or {})})
    settings = {"errors.deadletterqueue.topic.name": "dlq.q", "errors.deadletterqueue.copy.record.enable": True}
    queue = await Queue.create(broker, settings)
    for value in values:
        await broker.append("q", value)
    worker = await queue.worker()
    while await worker.fetch():
        pass
    return queue, worker


async def letters_of(broker):
    """Return the offset in the source and the value of each."""
    records, (_, end) = [], await broker.bounds("dlq.q")
    while len(records) < end:
        records += [one for batch in batches_of(await broker.fetch("dlq.q", len(records))) for one in batch.records()]
    return [(int(dict(one.headers)["__dlq.errors.offset"]), one.value) for one in records]


@pytest.mark.parametrize(
    ("sizes", "batch_bytes"),
    [([300, 600, 1, 5000, 300], 1200), ([900_000] * 6, 10_000_000)],
    ids=["small batches", "large records"],
)
@on_manual_clock()
async def test_dead_letters_are_written_in_as_many_batches_as_they_need(broker, sizes, batch_bytes):
    values = [bytes(size) for size in sizes]
    queue, worker = await acquired(broker, values, {"max.message.bytes": str(batch_bytes)})
    await worker.ack((0, len(values) - 1, REJECT))
    await queue.finished()
    found = [(offset, value and len(value)) for offset, value in await letters_of(broker)]
    assert found == [(offset, size if size < batch_bytes else None) for offset, size in enumerate(sizes)]


@on_manual_clock()
async def test_a_record_that_is_deleted_before_its_rejection_gets_a_letter_without_a_value(broker):
    _, worker = await acquired(broker, [b"deleted", b"kept"])
    await broker.delete_records("q", 1)
    await worker.ack((0, 1, REJECT))
    await until(lambda: broker.running.broker.partition("dlq.q", 0).offsets().high_watermark == 2)
    assert await letters_of(broker) == [(0, None), (1, b"kept")]


@on_manual_clock()
async def test_a_dead_letter_waits_until_the_rejection_is_stored(broker, monkeypatch):
    queue, worker = await acquired(broker, [b"job"])
    with monkeypatch.context() as patch:
        writes = HeldWrites(broker, patch)
        rejecting = asyncio.create_task(worker.ack((0, 0, REJECT)))
        await until(lambda: writes.calls)
        bystander = await queue.worker("b")
        await bystander.fetch()
        await bystander.close()  # any change looks for letters to write
        assert not broker.running.broker.partition("dlq.q", 0).offsets().log_end_offset
    await writes.deliver()
    await rejecting
    await queue.finished()
    assert await letters_of(broker) == [(0, b"job")]


@on_manual_clock()
async def test_a_dead_letter_that_cannot_be_written_yet_is_written_later_although_its_group_has_left(
    broker, monkeypatch
):
    def fail(*_):
        raise KafkaStorageError("the disk is full")

    queue, worker = await acquired(broker, [b"job"])
    with monkeypatch.context() as patch:
        patch.setattr(DeadLetters, "_produce", fail)
        await worker.close((0, 0, REJECT))
        await until(broker.running.broker.health.problems)
    broker.running.advance(RETRY_MS / 1000)
    await queue.finished()
    assert await letters_of(broker) == [(0, b"job")]
