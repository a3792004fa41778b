"""The drill of a size cap or a disk that fills while required groups are behind.

It checks one promise: Ottla does not delete a record that a required group has not finished. If space runs out,
producers wait, and consumers go on. Dead letters, in a topic with `retention.ms=-1`, must stay as well.
Under the default policy of the cap, so must all other records.
"""

import asyncio
from unittest.mock import patch

from ottla.errors import InvalidTimestamp, KafkaStorageError
from tests.simulation.clients.client import Client
from tests.simulation.loop import MINUTE
from tests.simulation.model import WEEK_MS, require
from tests.simulation.required_groups import EARLIEST, LATEST, RequiredGroups, choose_group_ids, work_under_faults
from tests.simulation.size_cap import set_cap, total_bytes

BATCH_RECORDS = 300
MAX_BATCHES = 500
"""Far more than any limit of this drill has room for."""
ANY_OFFSET = 1 << 62


class BusyProducer(Client):
    RESETTING_ERRORS = (InvalidTimestamp,)  # the clock can step back while a request is under way
    PAUSE_SECONDS = 2

    def __init__(self, world, partition):
        super().__init__(world, f"busy-{partition}")
        self.partition = partition

    async def step(self):
        await self.append(self.partition, self.random.randint(1, BATCH_RECORDS))


class Consumers(RequiredGroups):
    """Moves the groups without producing, so that a refused producer does not hold them up."""

    async def add_records(self):
        pass


class Drill:
    def __init__(self, world, auditor):
        self.world, self.auditor = world, auditor
        self._stepped_back_before_ms = world.loop.stepped_back_ms

    async def create_topics(self, retention_ms):
        group_ids = choose_group_ids(self.world)
        required = {"ottla.required.groups": ",".join(group_ids), "retention.ms": retention_ms}
        self.orders = await self._create("orders", required | {"segment.ms": 1})
        self.clicks = await self._create("clicks", {"segment.ms": 1})
        self.letters = await self._create("letters", {"retention.ms": -1, "segment.ms": 1})
        self.consumers = Consumers(self.world, self.orders, group_ids)
        await self.auditor.check_writes([self.letters, self.orders] * 3)

    async def _create(self, name, settings):
        topic = await self.auditor.must(self.auditor.create, name, 1, settings)
        return topic.partitions[0]

    async def set_cap(self, limit_bytes, policy):
        """The model goes on protecting all that the policy must not delete, and `Consumers` checks the orders."""
        for partition in self.world.model.partitions():
            if policy == "delete" and partition.topic.retention("ms") is not None:
                partition.trimmed_to = ANY_OFFSET
        await self.auditor.must(set_cap, self.auditor, limit_bytes, policy)

    async def work_under_faults(self, *busy_partitions):
        producers = [BusyProducer(self.world, partition) for partition in busy_partitions]
        for producer in producers:
            producer.start()
        await work_under_faults(self.world, self.consumers)
        for producer in producers:
            producer.kill()

    async def check_kept(self):
        await self.consumers.must_finish(self.consumers.check_start())
        await self.auditor.check_records()

    async def check_producers_wait_and_consumers_go_on(self):
        world, auditor, consumers = self.world, self.auditor, self.consumers
        await auditor.must(auditor.list_offset, self.orders, LATEST)  # the log may still be recovering
        await self._produce_until_refused()
        await self.check_kept()
        await auditor.check_ready()
        await auditor.check_writes([self.letters])

        end_offset = await auditor.must(auditor.list_offset, self.orders, LATEST)
        for group_id in consumers.positions:
            await consumers.must_finish(consumers.move(group_id, end_offset))
        # If a fault has set the clock back, the backlog is dated in the future, and retention keeps it until then.
        stepped_back_ms = world.loop.stepped_back_ms - self._stepped_back_before_ms
        await world.loop.leap(10 * MINUTE + stepped_back_ms / 1000)
        await auditor.check_writes([self.orders])
        await world.eventually(self._check_no_wait_is_reported)
        await self.check_kept()

    async def _check_no_wait_is_reported(self):
        await self.world.machine.look_at_free_space()
        require(not self._is_wait_reported(), "false alarm", "producers to orders are said to wait")

    def _is_wait_reported(self):
        problems = self.world.machine.process.server.broker.health.problems()
        return any("producers to orders wait" in one.message for one in problems)

    async def _produce_until_refused(self):
        """The refusal must be explained, and must last."""
        for _ in range(MAX_BATCHES):
            if await self._is_refused():
                await self.world.loop.leap(10 * MINUTE)  # retention may still have had something to delete
                await asyncio.sleep(MINUTE)
                if await self._is_refused():
                    break
            await asyncio.sleep(2)
        require(self._is_wait_reported(), "producers do not wait", total_bytes(self.world))

    async def _is_refused(self):
        self.auditor.connection.close()  # the broker may have closed it during a leap
        try:
            await self.auditor.append(self.orders, BATCH_RECORDS)
        except KafkaStorageError:
            return True
        return False


async def busy_topic_at_the_cap(drill):
    """The policy `delete` spares the protected records, and deletes the clicks instead."""
    world, auditor = drill.world, drill.auditor
    await drill.create_topics(world.random.choice((1, WEEK_MS)))
    await drill.set_cap(2 * total_bytes(world), "delete")
    await drill.work_under_faults(drill.clicks)
    start_offset = await auditor.must(auditor.list_offset, drill.clicks, EARLIEST)
    for _ in range(MAX_BATCHES):
        await auditor.must(auditor.append, drill.clicks, BATCH_RECORDS)
        await asyncio.sleep(2)
        if await auditor.must(auditor.list_offset, drill.clicks, EARLIEST) > start_offset:
            break
    else:
        require(False, "cap exceeded", total_bytes(world))
    await drill.check_kept()


async def backlog_at_a_cap_that_blocks(drill):
    """Under the default policy, only retention makes room, so the orders expire as soon as they are finished."""
    world = drill.world
    retention_ms = world.random.choice((1, WEEK_MS))
    await drill.create_topics(retention_ms)
    policy = None if retention_ms == 1 else "delete"
    await drill.set_cap(2 * total_bytes(world) + world.random.randint(20_000, 40_000), policy)
    await drill.work_under_faults(drill.orders, drill.clicks)
    await drill.check_producers_wait_and_consumers_go_on()


async def backlog_on_a_full_disk(drill):
    world, device = drill.world, drill.world.device
    await drill.create_topics(retention_ms=1)
    reserve_bytes = 400_000 + 400 * device.block_bytes  # enough for restarts, and for the coordinators' first files
    with (
        patch("ottla.server.storage.disk_reserve.RESERVE_BYTES", reserve_bytes),
        patch("ottla.server.storage.logdir.reserve.RESERVE_BYTES", 4096),  # as in production, a small part of the other
    ):
        device.size_bytes = world.machine.disk.used_bytes() + reserve_bytes + world.random.randint(0, 5_000)
        device.heal()
        await drill.work_under_faults(drill.orders, drill.clicks)
        await drill.check_producers_wait_and_consumers_go_on()


async def out_of_space(world, auditor):
    variants = [busy_topic_at_the_cap, backlog_at_a_cap_that_blocks]
    if "metadata.log.segment.ms" not in world.settings:  # its preallocated segments would use up so small a reserve
        variants.append(backlog_on_a_full_disk)
    variant = world.random.choice(variants)
    world.trace("variant:", variant.__name__)
    drill = Drill(world, auditor)
    await variant(drill)
    drill.consumers.kill()
