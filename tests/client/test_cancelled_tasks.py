"""A program may cancel all other tasks, as shutdown code often does. The client then goes on or raises."""

import asyncio

import pytest

from ottla.client import ShareConsumer
from tests.client.scripted import T0, TOPIC
from tests.client.scripted_consumer import a_consumer, filled
from tests.client.scripted_producer import a_producer
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged

STEPS = range(40)


async def cancel_others_after(steps):
    for _ in range(steps):
        await asyncio.sleep(0)
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        task.cancel()
    await asyncio.sleep(1)


def test_a_consumer_reads_on():
    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await cancel_others_after(steps)
            assert (await consumer.next_record(5000)).value == b"a", steps

    for steps in STEPS:  # noqa: B007
        filled().run(work)


def test_a_producer_sends_on():
    async def work():
        async with a_producer() as producer:
            first = asyncio.create_task(producer.enqueue(TOPIC, b"first"))
            await cancel_others_after(steps)
            async with asyncio.timeout(5):
                await producer.flush()
                await producer.send_and_wait(TOPIC, b"second")
            assert first.cancelled() or first.result().is_done

    for steps in STEPS:  # noqa: B007
        filled().run(work)


def test_a_producer_delivers_its_buffer_if_its_close_is_cancelled_before_it_starts():
    async def load(buffered):
        async with a_producer(linger_ms=5000) as producer:
            await producer.send(TOPIC, b"first")
            buffered.set_result(await producer.enqueue(TOPIC, b"second"))

    async def work():
        buffered = asyncio.get_running_loop().create_future()
        loading = asyncio.create_task(load(buffered))
        delivery = await buffered
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        await asyncio.wait([loading])
        assert delivery.result().offset > 0

    filled().run(work)


@staged
async def test_a_share_consumer_raises(script):
    async with ShareConsumer(PLAIN_ADDRESS, group="g") as consumer:
        await consumer.subscribe("t")
        assert await consumer.next_record(1000) is None
        for task in script.tasks.keys() - {asyncio.current_task()}:
            task.cancel()
        with pytest.raises(RuntimeError, match="was cancelled; use a new consumer"):
            await consumer.next_record(1000)
