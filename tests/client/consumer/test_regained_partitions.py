"""A fetch session outlives the consumer's state of a partition, and reports only what has changed."""

import asyncio

import pytest

from ottla.client import Consumer
from ottla.model import TopicPartition
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged


@pytest.mark.slow
@pytest.mark.parametrize("is_other_busy", [False, True])
@staged
async def test_an_idle_partition_that_is_regained_during_a_fetch_gets_its_high_watermark(script, is_other_busy):
    regained, kept = TopicPartition("t", 0), TopicPartition("t", 1)
    await script.fill("t", 3, partitions=2)
    async with Consumer(PLAIN_ADDRESS, auto_offset_reset="latest") as consumer:
        for _ in range(2):
            await consumer.assign([kept])
            await consumer.assign([kept, regained])
            for _ in range(26):
                await script.append("t", int(is_other_busy), partition=kept.partition)
                await consumer.next_batch(0)
                await asyncio.sleep(0.2)
            assert consumer.high_watermark(regained) == 3
