"""`send_many` and a loop over `enqueue` store records as they go, although their source blocks the event loop."""

import asyncio
from types import SimpleNamespace

import pytest
import time_machine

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


def rows(script, row_seconds, count, before_each=lambda: None):
    for _ in range(count):
        before_each()
        script.loop.now += row_seconds
        yield b"row"


@pytest.mark.parametrize("clock", ["the system's, frozen", "a frozen argument"])
@pytest.mark.parametrize(("row_seconds", "count"), PACES)
@staged
async def test_a_slow_source_is_noticed_although_the_timestamps_stand_still(script, row_seconds, count, clock):
    await script.fill("t", 0)
    now_ms = script.loop.wall_ms()
    frozen = SimpleNamespace(wall_ms=lambda: now_ms, monotonic=lambda: 0.0)
    with time_machine.travel(now_ms / 1000, tick=False):
        async with Producer(PLAIN_ADDRESS, clock=frozen if clock == "a frozen argument" else None) as producer:
            for row in rows(script, row_seconds, count):
                await producer.enqueue("t", row)
            assert producer.delivered_count >= count / 2


@pytest.mark.parametrize(("row_seconds", "count"), PACES)
@staged
async def test_send_many_stores_as_it_goes_and_lets_other_tasks_run(script, row_seconds, count):
    await script.fill("t", 0)
    turns, seen = [], []

    async def tick():
        while True:
            turns.append(None)
            await asyncio.sleep(0.001)

    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        ticker = asyncio.create_task(tick())
        source = rows(script, row_seconds, count, lambda: seen.append((producer.delivered_count, len(turns))))
        assert await producer.send_many("t", source) == count
        ticker.cancel()
    delivered_count, turn_count = seen[-1]
    assert delivered_count >= count / 2
    assert turn_count >= count / 4


@staged
async def test_full_batches_of_a_quick_source_share_requests(script):
    await script.fill("t", 0, partitions=4)
    async with Producer(PLAIN_ADDRESS, settings=ProducerSettings(batch_size=0), clock=script.loop) as producer:
        await producer.send("t", b"first")
        script.stage.network.delay = lambda: 1
        began = script.loop.now
        for number in range(20):  # five requests may be in flight, so four partitions must share each
            await producer.enqueue("t", b"row", partition=number % 4)
        await producer.flush()
        assert script.loop.now - began < 5


@staged
async def test_a_record_does_not_overtake_one_that_waits_for_a_turn(script):
    await script.fill("t", 0)
    with time_machine.travel(script.loop.wall_ms() / 1000, tick=False) as traveller:
        async with Producer(PLAIN_ADDRESS) as producer:
            await producer.send("t", b"first")

            async def send(number):
                script.loop.now += 0.0003
                traveller.shift(0.0003)  # so only some of the records read the loop's clock
                return (await producer.send("t", b"row")).offset

            assert await asyncio.gather(*map(send, range(300))) == list(range(1, 301))


@staged
async def test_send_many_stores_a_slow_first_value_before_it_reads_the_second(script):
    await script.fill("t", 0)
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        await producer.send("t", b"first")
        seen = []
        await producer.send_many("t", rows(script, 5, 3, lambda: seen.append(producer.delivered_count)))
    assert seen == [1, 2, 3]


@staged
async def test_a_quick_source_fills_batches_beyond_their_linger_time(script):
    await script.fill("t", 0, partitions=40)
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        await producer.send("t", b"first")
        deliveries = []
        for number, row in enumerate(rows(script, 0.0002, 2000)):
            deliveries.append(await producer.enqueue("t", row, partition=number % 40))
    assert len({delivery._batch for delivery in deliveries}) < 500
