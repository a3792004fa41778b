"""A member joins again if its group was deleted while it was cut off."""

import asyncio

import pytest

from ottla.client import Admin, ShareConsumer
from ottla.errors import GroupIdNotFound
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import Script, staged


async def delete_group():
    async with Admin(PLAIN_ADDRESS) as admin:
        assert not any((await admin.groups.delete(["g"])).values())


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["consumer", "share"])
@staged
async def test_a_member_is_told_once_and_recreates_its_group(script, protocol):
    await script.fill("t", 0)
    network = script.stage.network
    async with ShareConsumer(PLAIN_ADDRESS, group="g") if protocol == "share" else script.consumer(protocol) as member:
        await member.subscribe("t")
        assert not await member.next_batch(5_000)
        network.unreachable.append(script)
        await asyncio.sleep(55)
        await Script(script.stage, "operator").run(delete_group())
        network.heal()
        with pytest.raises(GroupIdNotFound, match="may skip or repeat records"):
            await member.next_batch(30_000)
        assert not await member.next_batch(10_000)
        await script.append("t", 1)
        assert await member.next_batch(30_000)
