"""A loop over `enqueue` stores its records as it goes, although its source blocks the event loop."""

import pytest

from ottla.client import Producer, ProducerSettings
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged

PACES = [pytest.param(0.01, 200, id="a cursor"), pytest.param(5, 4, id="a slow API")]


async def load(script, producer, row_seconds, count):
    for _ in range(count):
        script.loop.now += row_seconds
        await producer.enqueue("t", b"row")


@pytest.mark.parametrize("transactional_id", [None, "id"])
@pytest.mark.parametrize(("row_seconds", "count"), PACES)
@staged
async def test_records_are_stored_during_the_load(script, row_seconds, count, transactional_id):
    await script.fill("t", 0)
    settings = ProducerSettings(transactional_id=transactional_id)
    async with Producer(PLAIN_ADDRESS, settings=settings, clock=script.loop) as producer:
        if transactional_id:
            await producer.begin_transaction()
        began = script.loop.now
        await load(script, producer, row_seconds, count)
        assert producer.delivered_count >= count / 2
        assert script.loop.now - began < 1.2 * count * row_seconds


@pytest.mark.parametrize(("row_seconds", "count"), PACES)
@staged
async def test_records_are_stored_again_after_a_restart_of_the_broker(script, row_seconds, count):
    await script.fill("t", 0)
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        await producer.send("t", b"first")
        await script.world.machine.stop()
        await load(script, producer, row_seconds, count)
        assert await script.world.machine.start() is None
        await load(script, producer, row_seconds, count)
        assert producer.delivered_count > count
