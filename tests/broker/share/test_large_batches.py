"""A fetch that takes a few jobs of a large batch gets only those."""

from random import Random

import pytest

from ottla.records.compression import Codec
from tests.support.polling import until
from tests.support.share import RELEASE, Queue, on_manual_clock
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


@on_manual_clock()
async def test_the_kept_batch_is_freed_when_the_workers_leave(broker):
    queue, excerpts = await Queue.create(broker), broker.running.broker.shares.excerpts
    await broker.append("q", *JOBS)
    worker = await queue.worker()
    await sent(worker, 1)
    assert excerpts.size_bytes
    await worker.close()
    await until(lambda: not excerpts.size_bytes)
