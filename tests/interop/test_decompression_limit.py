"""Java limits a batch by its compressed size, so repetitive records can exceed the decompression limit."""

import asyncio

from tests.interop.clients.client import run
from tests.interop.clients.jvm import OUR_CLASS_PATH, java
from tests.support.process import started
from tests.support.wire import broker_at

RECORDS = 40_000


def test_java_splits_such_batches_and_loses_no_record(tmp_path):
    async def bounds(address):
        async with broker_at(address) as broker:
            return await broker.bounds("t")

    with started(tmp_path, "ottla.flush.policy=os") as broker:
        command = java(OUR_CLASS_PATH, "RepetitiveProducer", broker.address, "t", str(RECORDS))
        command.insert(command.index("-cp"), "-Xmx1g")  # each piece of a split batch gets a buffer of batch.size
        printed = run(command)
        failed, splits = map(int, printed.splitlines()[-1].split())
        assert failed == 0
        assert splits > 0
        assert asyncio.run(bounds(broker.address)) == (0, RECORDS)
