"""DeleteRecords: where a log begins afterwards, also after a restart, and that offsets are never given twice."""

import asyncio
from pathlib import Path

from ottla.model import EARLIEST_TIMESTAMP
from tests.support.batches import batch
from tests.support.wire import WireBroker, on_broker, open_broker, produce_request

OFFSET_OUT_OF_RANGE = 1
POLICY_VIOLATION = 44


def test_deleted_records_stay_deleted(tmp_path: Path) -> None:
    """KAFKA-6975 "Fix replica fetching from non-batch-aligned log start offset", redpanda-data/redpanda#2326 "Kafka
    offsets are off by one after log eviction", KAFKA-9133 apache/kafka#7662, KAFKA-7400."""
    settings = {"log.dirs": str(tmp_path)}

    async def check_start(broker: WireBroker, start: int) -> None:
        assert (await broker.fetch("t", start - 1)).error_code == OFFSET_OUT_OF_RANGE
        assert (await broker.list_offset("t", EARLIEST_TIMESTAMP)).offset == start
        assert [offset for offset, _ in await broker.read_all("t", start=start)] == list(range(start, 50))

    async def main() -> None:
        async with open_broker(settings) as broker:
            await broker.create("t")
            for number in range(5):
                await broker.append("t", *[b"%d" % n for n in range(number * 10, number * 10 + 10)])
            assert await broker.delete_records("t", 25) == (0, 25)
            assert await broker.delete_records("t", 10) == (0, 25), "below the start: nothing to do"
            assert (await broker.delete_records("t", 51))[0] == OFFSET_OUT_OF_RANGE
            assert (await broker.delete_records("t", -5))[0] == OFFSET_OUT_OF_RANGE
            await check_start(broker, 25)
        async with open_broker(settings) as broker:
            await check_start(broker, 25)
            assert await broker.delete_records("t", -1) == (0, 50)
            assert await broker.bounds("t") == (50, 50)
        async with open_broker(settings) as broker:
            assert await broker.bounds("t") == (50, 50)
            assert await broker.append("t", b"next") == 50

    asyncio.run(main())


@on_broker()
async def test_a_compacted_topic_is_not_trimmed_by_offset(broker: WireBroker) -> None:
    """KAFKA-7400, KAFKA-9133: a cleaner that died at a start within a segment; Kafka refuses since KIP-107."""
    await broker.create("compact", configs={"cleanup.policy": "compact"})
    await broker.create("both", configs={"cleanup.policy": "compact,delete"})
    for name in ("compact", "both"):
        await broker.append(name, b"v", keys=[b"k"])

    assert (await broker.delete_records("compact", -1))[0] == POLICY_VIOLATION
    assert await broker.delete_records("both", -1) == (0, 1)
    assert await broker.bounds("compact") == (0, 1)


@on_broker({"log.segment.bytes": str(1 << 20)})
async def test_no_offset_is_given_twice_while_a_log_is_trimmed(broker: WireBroker) -> None:
    """redpanda "s/log: fixed race condition between appends and prefix truncation": the same offset for two batches, or
    an end that goes back."""
    await broker.create("t", configs={"segment.bytes": str(1 << 20)})
    trimming = WireBroker(broker.address, await broker.connect())
    is_over = False
    starts: list[int] = []

    async def trim() -> None:
        while not is_over:
            code, low = await trimming.delete_records("t", -1)
            assert code == 0
            starts.append(low)

    trimming_task = asyncio.ensure_future(trim())
    records = batch(*[bytes(60_000)] * 3)
    given: list[int] = []
    while len(given) < 60 or (len(starts) <= 10 and not trimming_task.done()):  # a trim waits for the disk
        response = await broker.request(produce_request({"t": {0: records}}), 12)
        (row,) = response.responses[0].partition_responses
        assert row.error_code == 0
        given.append(row.base_offset)
    is_over = True
    await trimming_task

    assert given == list(range(0, 3 * len(given), 3))
    assert starts == sorted(starts)
    assert len(starts) > 10
    assert await broker.bounds("t") == (starts[-1], 3 * len(given))
