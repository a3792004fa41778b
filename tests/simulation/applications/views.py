"""Applications with a `TableView`: it shows only committed records, and after a refresh all that were stored before."""

import asyncio

from ottla.client import Admin, Producer, TableView, TopicPartition
from ottla.client.admin import ConfigResource
from ottla.client.errors import BlockedByTransaction
from ottla.common.protocol.apis import ApiKey
from ottla.errors import KafkaError, RequestTimedOut, UnknownTopicOrPartition
from tests.simulation.applications.front import DOOMED
from tests.simulation.applications.process import Application
from tests.simulation.applications.stage import FICKLE, STEADY, VIEW_KEY
from tests.simulation.model import COMMITTED, require

TABLE = "table"
TABLE_SETTINGS = {
    "cleanup.policy": "compact,delete",
    "segment.ms": 1000,
    "min.cleanable.dirty.ratio": 0,
    "delete.retention.ms": 5000,
}


class Viewer(Application):
    """Looks at its view now and then, often after a refresh."""

    def __init__(self, topic_name, stage, name):
        super().__init__(stage, name)
        self.topic_name = topic_name
        self.view = None
        self.EXPECTED_ERRORS = (BlockedByTransaction,)  # a killed producer leaves its transaction open
        if topic_name != STEADY:
            self.EXPECTED_ERRORS = (RequestTimedOut, UnknownTopicOrPartition)

    async def main(self):
        view = TableView(self.address, self.topic_name, value_deserializer=int, cluster=self.cluster, clock=self.loop)
        await self._check_after(view.start, view)
        try:
            self.view = view
            while not self.is_stopping:
                await asyncio.sleep(self.random.uniform(0, 10))
                began = self.loop.now
                try:
                    self._shown_writes(view)
                    if self.stage.is_wild:  # afterwards it must follow by itself
                        await self._check_after(view.refresh, view)
                except KafkaError as error:
                    self.tolerate(error, began)
                self.maybe_fail(0.02)
        finally:
            self.view = None
            await view.close()

    def _shown_writes(self, view):
        """Return the write behind each value, with its partition."""
        shown = {}
        for key, serial in view.items():
            if key.startswith(VIEW_KEY):
                partitions = (one for topic in self.stage.topics for one in topic.partitions)
                partition = next(one for one in partitions if serial in one.writes)
                write = partition.writes[serial]
                require((write.key, partition.topic.name) == (key, self.topic_name), "invented record", self, write)
                write.transaction.observe_commit((self, write))
                shown[key] = partition, write
        require(len({one.topic for one, _ in shown.values()}) <= 1, "mixed topics", self, shown)
        return shown

    async def _check_after(self, wait, view):
        """After `wait`, no key has an older value than one that was known to be stored before."""
        began, topic = self.loop.now, self.world.model.topics.get(self.topic_name)
        ends = self.stage.known_ends() if self.stage.network.cluster else {}  # an unclean election hides records
        known = {
            write.key: (partition, write)
            for partition in (topic.partitions if topic else ())
            for offset, write in sorted(partition.by_offset.items())
            if write.transaction.state == COMMITTED and offset < ends.get((topic.topic_id, partition.index), offset + 1)
        }
        deleted_to = {partition: partition.deleted_to for partition in (topic.partitions if topic else ())}
        await wait()
        shown = self._shown_writes(view)
        if topic is None or topic.is_deleted or (topic.name == FICKLE and self.stage.was_disturbed(began)):
            return  # a stale node may still name the earlier topic
        for partition, write in shown.values():
            is_trimmed = write.offset is not None and write.offset < deleted_to.get(partition, 0)
            require(not is_trimmed, "stale view", self, "has the trimmed", write)
        for key, (partition, write) in known.items():
            if key and key.startswith(VIEW_KEY) and write.offset >= partition.trimmed_to:
                not_older = [
                    one
                    for one in partition.writes.values()
                    if one.key == key and (one.offset is None or one.offset >= write.offset)
                ]
                is_deleted = key not in shown and any(one.is_tombstone for one in not_older)
                is_shown = key in shown and shown[key][1] in not_older
                require(is_deleted or is_shown, "stale view", self, shown.get(key), "after", write)


class Deleter(Application):
    """Deletes records of a topic of its own in every way, and compares a running view with a new one after each."""

    async def main(self):
        async with (
            Admin(self.address, cluster=self.cluster) as self.admin,
            Producer(self.address, cluster=self.cluster, clock=self.loop) as self.producer,
            self._new_view() as view,
        ):
            for delete in self.random.sample((self._trim, self._expire, self._hide_tombstone), 3):
                written = [await self._write(b"%d" % self.random.randrange(6)) for _ in range(8)]
                await view.refresh()
                self.trace(delete.__name__)
                await delete(view, written)
                await self.random.choice((view.refresh, lambda: asyncio.sleep(8)))()
                shown = dict(view)
                async with self._new_view() as new:
                    require(shown == new, "stale view", self, "after", delete.__name__, shown, dict(new))

    def _new_view(self):
        return TableView(self.address, TABLE, cluster=self.cluster, clock=self.loop)

    async def _write(self, key):
        await asyncio.sleep(self.random.choice((0, 2)))
        return await self.producer.send(TABLE, b"%f" % self.loop.now, key=key)

    async def _trim(self, view, written):
        record = self.random.choice(written)
        await self.admin.delete_records({TopicPartition(TABLE, record.partition): record.offset + 1})

    async def _expire(self, view, written):
        for retention_ms, seconds in ((self.random.choice((1000, 12_000)), 10), (-1, 1)):
            await self.admin.alter_configs({ConfigResource.topic(TABLE): {"retention.ms": str(retention_ms)}})
            await asyncio.sleep(seconds)

    async def _hide_tombstone(self, view, written):
        """The view gets no records until compaction has had the time to remove a tombstone."""
        network, key = self.stage.network, self.random.choice([key for key in sorted(view) if key.isdigit()])
        network.is_silent = lambda socket, api_key: api_key == ApiKey.FETCH and socket in self.sockets
        await asyncio.sleep(2)
        deleted = await self.producer.send(TABLE, None, key=key)
        for _ in range(8):
            await asyncio.sleep(8)
            await self.producer.send(
                TABLE, b"rolls the segment", key=b"other-%d" % deleted.partition, partition=deleted.partition
            )
        network.heal()


async def check_views(operator, services):
    """Once nothing is written any more, each view has the last value of every key that is in its topic."""
    for service in services:
        viewer = service.application
        topic = viewer and operator.model.topics.get(viewer.topic_name)
        require(viewer and (viewer.view is not None or topic is None), "no progress", service.describe())
        if topic is None:
            continue
        stored = {}
        for partition in topic.partitions:
            for record in await operator.must(operator.read_all, partition):
                stored[record.key] = record.value and int(record.value)
        try:
            shown = dict(viewer.view.items())
        except KafkaError as error:
            require(False, "no progress", service.describe(), repr(error))
        require(DOOMED not in shown, "stale view", viewer, "has a record that was truncated")
        for key in stored.keys() | shown.keys():
            if key and key.startswith(VIEW_KEY):
                require(shown.get(key) == stored.get(key), "stale view", viewer, key, shown, stored)
