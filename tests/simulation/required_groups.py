"""The drill of `ottla.required.groups`: groups commit, rewind and are deleted under faults, while records expire."""

import asyncio

from ottla import errors
from tests.simulation.clients.client import GROUP, TRANSACTION, Client, topics_field
from tests.simulation.faults import Faults
from tests.simulation.loop import DAY, MINUTE
from tests.simulation.model import require
from tests.simulation.network import check

EARLIEST, LATEST = -2, -1
ENDED_TRANSACTION = (errors.ProducerFenced, errors.InvalidProducerEpoch, errors.InvalidTxnState)


async def move_group(client, group_id, partition, offset):
    """Commit an offset, or reset the start offset if the group's name begins with `share`."""
    await client.find_coordinator(GROUP, group_id)
    (topic,) = topics_field(partition, committed_offset=offset, start_offset=offset)
    if group_id.startswith("share"):
        topics = [topic | {"topic_name": partition.topic.name}]
        response = await client.call("ALTER_SHARE_GROUP_OFFSETS", group_id=group_id, topics=topics)
        check(response.error_code or response.responses[0].partitions[0].error_code)
    else:
        response = await client.call("OFFSET_COMMIT", 9, group_id=group_id, topics=[topic])
        check(response.topics[0].partitions[0].error_code)


async def delete_group(client, group_id):
    await client.find_coordinator(GROUP, group_id)
    (result,) = (await client.call("DELETE_GROUPS", groups_names=[group_id])).results
    if result.error_code != errors.GroupIdNotFound.code:
        check(result.error_code)


async def fetch_offset(client, group_id, partition):
    await client.find_coordinator(GROUP, group_id)
    response = await client.call(
        "OFFSET_FETCH", 7, group_id=group_id, topics=topics_field(partition), require_stable=True
    )
    check(response.error_code or response.topics[0].partitions[0].error_code)
    return response.topics[0].partitions[0].committed_offset


class RequiredGroups(Client):
    """Appends records and moves the groups. It repeats each move until it is acknowledged."""

    PAUSE_SECONDS = 1

    def __init__(self, world, partition, group_ids):
        super().__init__(world, "required")
        self.partition = partition
        self.positions = dict.fromkeys(group_ids, 0)
        self.deletable_to = 0
        """The highest offset that all groups may have finished since the log start was last seen."""

    async def step(self):
        group_id, end_offset = self.random.choice(list(self.positions)), self.partition.end_offset
        offset = self.random.choice((end_offset, self.random.randint(0, end_offset)))
        await self.add_records()
        if self.world.chance(0.15):
            await self.move(group_id, 0)  # a retry that finds no group does not show that the deletion is durable
            await self.retry(delete_group, self, group_id)
        elif group_id.startswith("share") or self.world.chance(0.5):
            await self.move(group_id, offset)
        else:
            await self._move_in_transaction(group_id, offset)
        await self.check_start()

    async def add_records(self):
        await self.retry(self.append, self.partition, 2)

    async def move(self, group_id, offset):
        self._allow(group_id, offset)
        await self.retry(move_group, self, group_id, self.partition, offset)
        self.positions[group_id] = offset

    async def _move_in_transaction(self, group_id, offset):
        async def transact():
            await self.find_coordinator(GROUP, group_id)
            await self.find_coordinator(TRANSACTION, group_id)
            begun = await self.call("INIT_PRODUCER_ID", 5, transactional_id=group_id, transaction_timeout_ms=900_000)
            check(begun.error_code)
            fields = {"producer_id": begun.producer_id, "producer_epoch": begun.producer_epoch}
            fields |= {"transactional_id": group_id, "group_id": group_id}
            topics = topics_field(self.partition, committed_offset=offset)
            sent = await self.call("TXN_OFFSET_COMMIT", 5, **fields, topics=topics)
            check(sent.topics[0].partitions[0].error_code)
            await asyncio.sleep(3)
            await self.check_start()
            if is_commit:
                self.positions[group_id] = max(offset, self.positions[group_id])  # a lost response leaves either
                self._allow(group_id, offset)
            check((await self.call("END_TXN", 5, **fields, committed=is_commit)).error_code)

        is_commit = self.world.chance(0.6)
        try:
            await self.retry(transact)
        except ENDED_TRANSACTION:  # the clock has stepped past its timeout
            await self.move(group_id, offset)
        if is_commit:
            self.positions[group_id] = offset

    def _allow(self, group_id, offset):
        self.deletable_to = max(self.deletable_to, min((self.positions | {group_id: offset}).values()))

    async def check_start(self):
        start_offset = await self.retry(self.list_offset, self.partition, EARLIEST)
        require(start_offset <= self.deletable_to, "unfinished record deleted", start_offset, self.positions)
        self.deletable_to = max(start_offset, min(self.positions.values()))
        return start_offset


def choose_group_ids(world):
    serial = next(world.model.serials)
    return world.random.sample([f"first{serial}", f"second{serial}", f"share{serial}"], world.random.randint(1, 2))


async def required_groups(world, auditor):
    """Age deletes only what all required groups have finished, and their offsets outlast any pause."""
    group_ids = choose_group_ids(world)
    settings = {"ottla.required.groups": ", ".join(group_ids), "retention.ms": 1, "segment.ms": 1}
    topic = await auditor.must(auditor.create, "required", 1, settings)
    groups = RequiredGroups(world, topic.partitions[0], group_ids)
    await work_under_faults(world, groups)

    await groups.must(groups.append, groups.partition)
    await world.loop.leap(100 * DAY)
    await world.loop.leap(DAY, steps=2)
    start_offset = await groups.must_finish(groups.check_start())
    for group_id, position in groups.positions.items():
        if not group_id.startswith("share"):
            offset = await groups.must(fetch_offset, groups, group_id, groups.partition)
            require(offset == max(position, start_offset), "wrong start", group_id, offset, position, start_offset)
    problems = world.machine.process.server.broker.health.problems
    end_offset = await groups.must(groups.list_offset, groups.partition, LATEST)

    async def check_reported():
        named = [one.message for one in problems() if one.kind == "backlog"]
        require(all(one in str(named) for one in group_ids), "silent backlog", group_ids, named)

    async def check_released():
        require(await groups.check_start() == end_offset, "retention stopped", groups.partition)
        require(all(one.kind != "backlog" for one in problems()), "false alarm", problems())

    await world.eventually(check_reported)
    for group_id in group_ids:
        await groups.must_finish(groups.move(group_id, end_offset))
    await world.loop.leap(10 * MINUTE)
    await world.eventually(check_released)
    groups.kill()
    await auditor.must(auditor.delete, topic)


async def work_under_faults(world, groups):
    async def check_retention_often():
        while True:
            await asyncio.sleep(world.random.uniform(0, 6))
            if world.machine.is_accepting:
                world.machine.process.call_soon(world.machine.logs.run_maintenance)

    checks, faults = world.loop.spawn(check_retention_often()), Faults(world, (*world.excluded, "client_death"))
    groups.start()
    await asyncio.sleep(10)
    await faults.inject(world.random.uniform(10, 40))
    faults.heal()
    checks.cancel()
    require(await world.machine.start() is None, "startup failed")
    await asyncio.sleep(max(0, world.threads.busy_until - world.loop.now))
    if world.device.has_failed_sync:
        require(await faults.restart() is None, "startup failed")
    await groups.finish()
    require(await faults.restart() is None, "startup failed")
