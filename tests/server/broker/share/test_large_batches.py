"""A fetch that takes a few jobs of a large batch gets only those."""

from random import Random

import pytest

from ottla.common.records.compression import Codec
from tests.support.polling import until
from tests.support.share import ACCEPT, RELEASE, Queue, on_manual_clock
from tests.support.wire import batches_of

JOBS = [Random(number).randbytes(2000) for number in range(20)]


async def sent(worker, max_records, *, strict=True):
    await worker.fetch(max_records, strict=strict)
    return {record.offset: record.value for one in batches_of(worker.rows[0]) for record in one.records()}


@pytest.mark.parametrize("codec", [Codec.NONE, Codec.ZSTD])
@on_manual_clock()
async def test_only_a_strict_limit_gets_an_excerpt(broker, codec):
    queue = await Queue.create(broker)
    await broker.append("q", *JOBS, codec=codec)
    worker = await queue.worker()
    assert await sent(worker, 2) == {0: JOBS[0], 1: JOBS[1]}
    assert await sent(worker, 16) == dict(enumerate(JOBS))
    await worker.ack((1, 1, RELEASE))
    assert await sent(worker, 1) == {1: JOBS[1]}
    assert await sent(worker, 1, strict=False) == dict(enumerate(JOBS))


@pytest.mark.parametrize("codec", [Codec.NONE, Codec.ZSTD])
@pytest.mark.parametrize("batch_count", [1, 2])
@on_manual_clock({"group.share.delivery.count.limit": 10})
async def test_a_fetch_sends_every_job_that_it_acquires_however_the_jobs_are_scattered(broker, codec, batch_count):
    """Released jobs lie apart, and have other delivery counts than new ones. So one fetch acquires several runs."""
    random, queue = Random(batch_count), await Queue.create(broker)
    jobs = [random.randbytes(1000) for _ in range(120)]
    size = len(jobs) // batch_count
    for start in range(0, len(jobs), size):
        await broker.append("q", *jobs[start : start + size], codec=codec)
    worker, excerpts_of_several_runs = await queue.worker(), 0
    while runs := await worker.fetch(random.randint(1, 6), strict=True):
        acquired = [offset for first, last, _ in runs for offset in range(first, last + 1)]
        values = {record.offset: record.value for one in batches_of(worker.rows[0]) for record in one.records()}
        assert [offset for offset in acquired if values.get(offset) != jobs[offset]] == []
        excerpts_of_several_runs += len(runs) > 1 and len(values) < size
        await worker.ack(*((offset, offset, random.choice((ACCEPT, ACCEPT, RELEASE))) for offset in acquired))
    assert excerpts_of_several_runs > 10


@on_manual_clock()
async def test_the_kept_batch_is_freed_when_the_workers_leave(broker):
    queue, excerpts = await Queue.create(broker), broker.running.broker.shares.excerpts
    await broker.append("q", *JOBS)
    worker = await queue.worker()
    await sent(worker, 1)
    assert excerpts.size_bytes
    await worker.close()
    await until(lambda: not excerpts.size_bytes)
