"""A partition that gets no records keeps its offset for as long as its group is in use.

Only a classic group's retention counts from the time at which it became empty. Any other counts from each commit.
"""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest

from ottla.client import Admin, Consumer, FetchSettings, GroupSettings, OffsetAndMetadata, Producer, ProducerSettings
from ottla.client.consumer.commit_sender import RENEWAL_SECONDS
from ottla.client.group.offsets import commit_offsets
from ottla.errors import KafkaError
from tests.client.worker.processing import T0, committed, distinct, fill
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged

DAY_SECONDS = 86_400
CHECK_SECONDS = 600
"""How often the broker looks for expired offsets."""


@asynccontextmanager
async def worker(script, call, *, assigns=False, until_end=False):
    group = GroupSettings(group_id="g", group_protocol="consumer", enable_auto_commit=True)
    settings = FetchSettings(fetch_max_wait_ms=20_000, isolation_level="read_committed")
    async with (
        Producer(PLAIN_ADDRESS, settings=ProducerSettings(transactional_id="stage"), clock=script.loop) as producer,
        Consumer(PLAIN_ADDRESS, group=group, auto_offset_reset="earliest", settings=settings) as consumer,
    ):
        await (consumer.assign([T0]) if assigns else consumer.subscribe("t"))

        async def work():
            if call == "process":
                await consumer.process(lambda _: None, until_end=until_end)
            elif call == "transform":
                await consumer.transform(lambda _: None, producer, until_end=until_end)
            else:
                async for _ in consumer.records(until_end=until_end):
                    pass

        task = asyncio.create_task(work())
        yield task
    await task


@pytest.mark.parametrize("assigns", [False, True])
@staged
async def test_a_scheduled_stage_that_finds_no_new_record_keeps_its_offset(script, assigns):
    await fill(script, distinct(3))
    for _ in range(2):
        async with worker(script, "transform", assigns=assigns, until_end=True) as task:
            await task
        script.loop.step_wall_clock(4 * DAY_SECONDS)
    await asyncio.sleep(CHECK_SECONDS)
    assert await committed() == [3]


@pytest.mark.slow
@pytest.mark.parametrize("call", ["process", "transform", "records"])
@staged
async def test_an_offset_outlasts_a_restart_after_a_quiet_week(script, call):
    await fill(script, distinct(3))
    async with worker(script, call):
        await asyncio.sleep(30)
        script.loop.step_wall_clock(8 * DAY_SECONDS)
        await asyncio.sleep(RENEWAL_SECONDS)
    await asyncio.sleep(CHECK_SECONDS)
    assert await committed() == [3]


@staged
async def test_a_renewal_that_fails_keeps_the_applications_metadata(script):
    await fill(script, distinct(3))
    async with script.consumer("consumer", enable_auto_commit=False) as consumer:
        await consumer.assign([T0])
        await consumer.commit({T0: OffsetAndMetadata(3, metadata="file 17")})
    failures = [KafkaError("the response is lost")]

    async def fail_once(*arguments):
        if failures:
            raise failures.pop()
        return await commit_offsets(*arguments)

    with patch("ottla.client.consumer.commit_sender.commit_offsets", fail_once):
        async with worker(script, "records"):
            await asyncio.sleep(30)
    assert not failures
    async with Admin(PLAIN_ADDRESS) as admin:
        assert (await admin.groups.committed("g"))[T0].metadata == "file 17"
