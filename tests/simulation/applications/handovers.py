"""Two handovers of busy partitions, which end each run of `process` because its random part seldom reaches them."""

import asyncio
import math
from functools import partial

from ottla.client import Batched
from tests.simulation.applications.process import Service
from tests.simulation.applications.processors import Processor
from tests.simulation.model import require

BATCH_WAIT_SECONDS = 6


class SerialProcessor(Processor):
    """It has one handler, and reads ahead. A batch waits long enough to get records from every partition."""

    def __init__(self, group, stage, name):
        super().__init__(group, stage, name)
        self.options |= {"concurrency": 1, "max_pending_records": 1000, "drain_timeout_ms": 2000}
        if stage.has_batches:
            self._handler = Batched(self.handle, max_wait_ms=BATCH_WAIT_SECONDS * 1000)


class Handovers:
    """The group's earlier members must have stopped. `catch_up(services)` waits until all records are finished."""

    def __init__(self, stage, operator, group, catch_up):
        self._stage = stage
        self._operator = operator
        self._group = group
        self._services = []
        self._catch_up = partial(catch_up, self._services)

    async def run(self):
        for topic in self._group.topics:
            if topic not in self._stage.world.model.topics:
                await self._operator.add(topic)
        self._add_member()
        await self._catch_up()
        await self._revoke_from_hanging_handler()
        await self._catch_up()
        await self._cut_off_owner()
        await self._catch_up()
        await asyncio.gather(*(service.stop() for service in self._services))

    async def _revoke_from_hanging_handler(self):
        """The handler is cancelled. Its batch's records of the partitions that stay must then run again."""
        owner = await self._stage.world.eventually(self._find_owner)
        owner.next_handler_hangs = True
        await self._pile_up()
        self._add_member()

    async def _cut_off_owner(self):
        """Once the other member has taken over, the owner must not start the records that it has read ahead."""
        owner = await self._stage.world.eventually(self._find_owner)
        self._stage.disturbed_until = math.inf
        await asyncio.gather(owner.cut_off_with_backlog(), self._pile_up())
        self._stage.disturbed_until = self._stage.world.loop.now

    async def _find_owner(self):
        owners = self._group.owners()
        require(owners, "no progress", "no member owns a partition")
        return owners[0]

    def _add_member(self):
        name = f"{self._group.name}{len(self._services)}"
        self._services.append(Service(self._stage, name, partial(SerialProcessor, self._group)))

    async def _pile_up(self):
        """Write records that start a handler, and then more that wait behind it."""
        partitions = [one for topic in self._group.topics for one in self._stage.world.model.partitions(topic)]
        for _ in range(2):
            for partition in partitions:
                await self._operator.must(self._operator.append, partition, 2)
            await asyncio.sleep(BATCH_WAIT_SECONDS + 1)
