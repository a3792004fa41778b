"""A member that starts at "latest" skips nothing in silence when its group has lost its offsets."""

import asyncio
from contextlib import suppress

import pytest

from ottla.client import Admin, Consumer, Producer
from ottla.errors import GroupIdNotFound
from tests.simulation.applications.members import PROTOCOLS
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import Script, staged
from tests.support.polling import until
from tests.support.process import OTTLA, started

pytestmark = pytest.mark.slow


async def lose_the_group(script, partitions=1):
    """While the members are cut off, delete their group and write a record to each partition."""

    async def operate():
        async with Admin(PLAIN_ADDRESS) as admin:
            assert not any((await admin.groups.delete(["g"])).values())
        for partition in range(partitions):
            await script.append("t", 1, partition=partition)

    script.stage.network.unreachable.append(script)
    await asyncio.sleep(55)
    await Script(script.stage, "operator").run(operate())
    script.stage.network.heal()


async def read(member):
    offsets = []
    for _ in range(6):
        with suppress(GroupIdNotFound):
            batch = await member.next_batch(10_000)
            offsets += [record.offset for record in batch.records] if batch else []
    return offsets


@pytest.mark.parametrize("commits", [True, False])
@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_a_member_continues_at_its_own_position_unless_it_never_commits(script, protocol, commits):
    await script.fill("t", 3)
    async with script.consumer(protocol, reset="latest", enable_auto_commit=commits) as member:
        await member.subscribe("t")
        assert await read(member) == []
        await lose_the_group(script)
        assert await read(member) == ([3] if commits else [])


@staged
async def test_a_member_warns_of_a_partition_whose_position_only_another_knew(script):
    await script.fill("t", 0, partitions=2)
    async with script.consumer("consumer", reset="latest") as member:
        async with script.consumer("consumer", reset="latest") as other:
            await asyncio.gather(member.subscribe("t"), other.subscribe("t"))
            await asyncio.gather(read(member), read(other))
            await lose_the_group(script, partitions=2)
        assert await read(member) == [0]
    assert str(script.warnings).count("so records may be skipped") == 1


@pytest.mark.parametrize("saved", [0, 2])
def test_a_worker_whose_group_is_younger_than_the_backup_handles_every_new_record(tmp_path, saved):
    settings = ("offsets.topic.num.partitions=1", "group.initial.rebalance.delay.ms=0")
    data, backup, handled = tmp_path / "data", tmp_path / "backup", []

    async def ottla(*words):
        assert await (await asyncio.create_subprocess_exec(*OTTLA, *words)).wait() == 0

    async def write(broker, values):
        async with Producer(broker.address) as producer:
            for value in values:
                await producer.enqueue("t", value)

    async def handle(record):
        handled.append(record.value)

    async def outlive(original):
        await write(original, [b"saved"] * saved)
        await ottla("backup", "create", backup, "--data", data)
        await ottla("backup", "restore", backup, "--in-place")
        with started(backup, *settings) as unseen:
            await write(unseen, [b"new"] * 5)
        async with Consumer(original.address, group="g", auto_offset_reset="latest") as consumer:
            await consumer.subscribe("t")
            worker = asyncio.create_task(consumer.process(handle))
            while not handled:
                await write(original, [b"lost"])
            original.kill()
            with started(backup, *settings, listen=original.address):
                await until(lambda: handled.count(b"new") >= 5)
                await consumer.close()
                await worker

    with started(data, *settings, "ottla.topics=t") as original:
        asyncio.run(outlive(original))
    assert b"saved" not in handled
