"""`Scene`: the topic `t` on the simulation's broker, with groups whose positions a test sets directly."""

import asyncio
import logging
from inspect import Signature, signature
from unittest.mock import patch

from tests.simulation.loop import DAY
from tests.simulation.required_groups import delete_group, fetch_offset, move_group
from tests.simulation.scripted import simulated
from tests.support.transactions import KIP_890, WireProducer, find_coordinators

REQUIRED = "ottla.required.groups"
LASTING_OFFSETS = {"offsets.retention.minutes": 1_000_000}


class Scene(logging.Handler):
    """A group whose name begins with `share` is a share group."""

    def __init__(self, world, client):
        super().__init__(logging.WARNING)
        self.world, self.client = world, client
        self.warnings = []

    def emit(self, record):
        self.warnings.append(record.getMessage())

    @property
    def broker(self):
        return self.world.machine.process.server.broker

    async def create(self, required="", settings=None, *, partitions=1, segments=4):
        """Create the topic, with ten records in each segment."""
        self.topic = await self.client.create("t", partitions, {REQUIRED: required, "segment.ms": 1} | (settings or {}))
        self.partition = self.topic.partitions[0]
        for partition in self.topic.partitions * segments:
            await self.client.append(partition, 10)
            await asyncio.sleep(5)

    async def configure(self, name, value):
        await self.client.configure(self.topic, name, value)

    async def move(self, group_id, offset, number=0):
        await self.client.must(move_group, self.client, group_id, self.topic.partitions[number], offset)

    async def delete(self, group_id):
        await self.client.must(delete_group, self.client, group_id)

    async def offset(self, group_id, number=0):
        return await self.client.must(fetch_offset, self.client, group_id, self.topic.partitions[number])

    async def producer(self, name):
        await find_coordinators(self.client.connection)
        return await self.client.must(WireProducer(self.client.connection, KIP_890, name).init)

    async def transact(self, *outcomes):
        """Write transactions of one record each, and commit those whose outcome is true."""
        producer = await self.producer("writer")
        with patch("time.time", lambda: self.world.loop.wall_ms() / 1000):
            for is_commit in outcomes:
                await self.client.must(producer.write, b"0")
                await self.client.must(producer.end, is_commit)

    async def start_after(self, seconds=8 * DAY):
        """Let time pass, and return the log start offset."""
        await self.world.loop.leap(seconds)
        await asyncio.sleep(20)
        return await self.client.list_offset(self.partition, -2)

    def backlogs(self):
        return [one.message for one in self.broker.health.problems() if one.kind == "backlog"]

    def missed(self):
        tallies = self.broker.coordinators.unread.losses.tallies
        return {(loss.group_id, loss.cause): tally.records for loss, tally in tallies.items()}


def on_scene(settings=None):
    """Decorate `async def test(scene, ...)`."""

    def decorate(test):
        async def run(world, client, **arguments):
            scene = Scene(world, client)
            with patch.object(logging.getLogger("ottla.server.broker.unread.losses"), "handlers", [scene]):
                await test(scene, **arguments)

        wrapper = simulated({"offsets.retention.check.interval.ms": 3000} | (settings or {}))(run)
        wrapper.__signature__ = Signature(list(signature(test).parameters.values())[1:])
        return wrapper

    return decorate
