"""A topic does not inherit the cleaner's offset from a deleted one of the same name."""

from tests.simulation.loop import HOUR
from tests.simulation.scripted import simulated


@simulated()
async def test_a_topic_that_is_recreated_after_a_restart_is_compacted_from_its_start(world, client):
    for _ in range(2):
        topic = await client.must(client.create, "t", 1, {"cleanup.policy": "compact", "segment.ms": 1_000})
        (partition,) = topic.partitions
        for count in (20, 1):  # the second append rolls the segment
            await client.must(client.append, partition, count)
            await world.loop.leap(HOUR, steps=3)
        keys = [record.key for record in await client.read_all(partition)][:-1]
        assert len(keys) == len(set(keys))
        await client.delete(topic)
        await world.machine.stop()
        assert await world.machine.start() is None
