"""The operator, who makes topics appear, grow, shrink and vanish under the applications."""

import asyncio

from ottla.errors import InvalidTimestamp
from tests.simulation.applications.producers import Writer, check_confirmed_writes
from tests.simulation.applications.stage import FICKLE, LATE, STEADY
from tests.simulation.audit import Auditor

GROUP_RESOURCE = 32
SHARE_SETTINGS = {"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}


class Operator(Auditor):
    """It sends raw requests, so what it reads does not depend on the client under test."""

    PAUSE_SECONDS = 10

    def __init__(self, stage):
        super().__init__(stage.world, "operator")
        self.stage = stage

    async def step(self):
        name = self.random.choice((STEADY, LATE) if self.stage.network.versions else (STEADY, LATE, FICKLE, FICKLE))
        topic = self.model.topics.get(name)
        if topic is None:
            await self.add(name)
        elif name == FICKLE and self.world.chance(0.7):
            await self.remove(topic)
            if self.world.chance(0.6):
                await self.add(name)
        elif self.world.chance(0.5) and len(topic.partitions) < 4:
            began = self.world.loop.now
            await self.retry(self.grow, topic)
            self._note_logs(began)
        else:
            partition = self.random.choice(topic.partitions)
            await self.trim(partition, self.random.randint(0, await self.retry(self.read_stable, partition)))

    def _note_logs(self, requested_at):
        for log in self.stage.logs():
            self.stage.requested_at.setdefault(log, requested_at)

    async def add(self, name):
        began = self.world.loop.now
        topic = await self.retry(self.create, name, self.random.randint(1, 3), {"retention.ms": -1})
        self.stage.topics.append(topic)
        self.stage.writable.append(topic)
        self._note_logs(began)
        for _ in range(self.random.choice((0, 1, 3))):  # before any consumer can know of the topic
            await self.retry(self.append, self.random.choice(topic.partitions), self.random.randint(1, 8))

    async def append(self, partition, count=1):
        """The broker rightly refuses records as too new if its clock is set back while they are on their way."""
        stepped_back_ms = self.world.loop.stepped_back_ms
        try:
            await super().append(partition, count)
        except InvalidTimestamp:
            if self.world.loop.stepped_back_ms == stepped_back_ms:
                raise
            await self.append(partition, count)

    async def remove(self, topic):
        """Writers finish first. Otherwise nobody could tell which topic of this name a record was meant for."""
        self.stage.writable.remove(topic)
        while any(one.topic is topic for writer in self._writers() for one in writer.in_progress):
            await asyncio.sleep(2)
        for partition in topic.partitions:
            await self.retry(self.read_stable, partition)
        await self.retry(self.delete, topic)
        self.stage.deleted_ids.add(topic.topic_id)

    def _writers(self):
        return [one for one in self.stage.processes if isinstance(one, Writer) and one.is_alive]

    async def read_stable(self, partition):
        """Teach the model all committed records, before they are deleted. Returns the offset that follows them."""
        previous, offset = -1, 0
        while offset > previous:
            previous = offset
            offset, _ = await self.fetch(partition, offset)
        return previous

    async def audit(self, partition):
        await self.must(self.read_all, partition)
        check_confirmed_writes(partition)

    async def configure_queue(self, name):
        configs = [{"name": setting, "value": value} for setting, value in SHARE_SETTINGS.items()]
        resource = {"resource_type": GROUP_RESOURCE, "resource_name": name, "configs": configs}
        await self.call("INCREMENTAL_ALTER_CONFIGS", resources=[resource])

    async def committed_offset(self, group_id, partition):
        topics = [{"name": partition.topic.name, "partition_indexes": [partition.index]}]
        response = await self.call("OFFSET_FETCH", 7, group_id=group_id, topics=topics)
        return response.topics[0].partitions[0].committed_offset if response.topics else -1
