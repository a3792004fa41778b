"""Reading what is waiting. Kafka's Java consumer has no such call."""

import asyncio

import pytest

from ottla.client import IsolationLevel
from tests.client.reference.scene import balance, offsets

pytestmark = pytest.mark.slow


async def waiting(consumer):
    return [record[1:3] async for record in consumer.iterate("records", until_end=True)]


async def test_a_member_reads_to_the_end_commits_and_can_go_on(scene, protocol):
    await scene.fill(3)
    consumer, seen = await scene.member(), []
    async for record in consumer.iterate("records", until_end=True):
        seen.append(record.offset)
        await scene.fill(1)
    assert (seen, await scene.committed()) == ([0, 1, 2], 3)
    assert await waiting(consumer) == [(0, 3), (0, 4), (0, 5)]
    assert await waiting(consumer) == []


async def test_later_records_of_one_partition_wait_while_another_is_read(scene):
    await scene.fill(1)
    await scene.fill(30, scene.second)
    consumer, sizes = await scene.consumer(group=False), []
    await consumer.assign(scene.both)
    async for batch in consumer.iterate("batches", max_records=4, until_end=True):
        sizes.append(len(batch.records))
        await scene.fill(1)
    assert (sum(sizes), max(sizes)) == (31, 4)
    assert await consumer.paused() == []
    assert await offsets(consumer, 1) == [1]


async def test_without_auto_commit_nothing_is_committed(scene):
    await scene.fill(1)
    assert await waiting(await scene.reader(enable_auto_commit=False)) == [(0, 0)]
    assert await scene.committed() is None


async def test_markers_are_passed_and_an_open_transaction_is_awaited(scene):
    producer = await scene.transactional_producer()
    for end in (producer.commit_transaction, producer.abort_transaction, None):
        await producer.begin_transaction()
        await scene.fill(1, producer=producer)
        if end is not None:
            await end()
    consumer = await scene.reader(fetch={"isolation_level": IsolationLevel.READ_COMMITTED})
    job = asyncio.create_task(waiting(consumer))
    assert not (await asyncio.wait([job], timeout=0.5))[0]
    await producer.commit_transaction()
    assert await job == [(0, 0), (0, 4)]
    assert await scene.committed() in (5, 6)  # the last marker is passed if it came with the record


async def test_an_offset_past_the_end_is_reset_first(scene):
    await scene.fill(1)
    await scene.admin.groups.commit(scene.name, {scene.first: 9})
    assert await waiting(await scene.reader()) == [(0, 0)]


@pytest.mark.parametrize(("protocol", "assignor"), [("classic", "range"), ("consumer", "range")])
async def test_a_member_waits_for_partitions_that_another_still_holds(scene, protocol, assignor):
    busy = await scene.member(assignors=[assignor])
    await balance(scene.both, busy)
    for partition in scene.both:
        await scene.fill(1, partition)
    job = asyncio.create_task(waiting(await scene.member(assignors=[assignor])))
    assert not (await asyncio.wait([job], timeout=0.3))[0]
    await busy.close()
    assert sorted(await job) == [(0, 0), (1, 0)]


@pytest.mark.parametrize(
    ("protocol", "assignor"), [("classic", "range"), ("classic", "cooperative-sticky"), ("consumer", "range")]
)
async def test_more_jobs_than_partitions_read_each_record_once(scene, protocol, assignor):
    for partition in scene.both:
        await scene.fill(5, partition)

    async def job():
        consumer = await scene.member(assignors=[assignor])
        seen = await waiting(consumer)
        await consumer.close()
        return seen

    seen = [one for share in await asyncio.gather(job(), job(), job()) for one in share]
    assert sorted(seen) == [(partition, offset) for partition in range(2) for offset in range(5)]
