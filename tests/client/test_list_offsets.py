"""ListOffsets while leaders change."""

import asyncio

from tests.client.scripted import (
    T0,
    TOPIC,
)
from tests.client.scripted_consumer import a_consumer, filled


def test_list_offsets_waits_until_a_leader_is_known() -> None:
    cluster = filled()

    async def work() -> None:
        async with a_consumer() as consumer:
            await consumer.partitions_of(TOPIC)
            cluster.logs[0].leader = 9  # every broker refuses for a while
            lookup = asyncio.ensure_future(consumer.end_offsets([T0]))
            await asyncio.sleep(10)
            assert not lookup.done()
            cluster.logs[0].leader = 2
            assert await lookup == {T0: 2}

    cluster.run(work)
