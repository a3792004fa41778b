"""Records get buffer space in the order in which they began to wait for it."""

import asyncio
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from ottla.client import ClusterSettings, Producer, ProducerSettings, sync
from ottla.client.errors import BufferFull, ClientClosed
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged
from tests.support.polling import wait_until

SETTINGS = ProducerSettings(batch_size=1000, buffer_memory=20_000, max_block_ms=10_000, max_in_flight=1)
LARGE = bytes(15_000)


@staged
async def test_a_large_record_gets_space_beside_a_bulk_load(script):
    await script.fill("t", 0)
    async with Producer(PLAIN_ADDRESS, settings=SETTINGS, clock=script.loop) as producer:
        await producer.send("t", b"first")
        script.stage.network.delay = lambda: 0.05
        load = asyncio.create_task(producer.send_many("t", [bytes(400)] * 600))
        await asyncio.sleep(1)
        assert (await producer.send("t", LARGE)).offset < 100
        assert await load == 600


@staged
async def test_free_space_wakes_only_the_records_that_may_fit(script):
    tries = Counter()

    class Counting(Producer):
        def _check_placeable(self, record):
            tries[record] += 1
            super()._check_placeable(record)

    await script.fill("t", 0)
    async with Counting(PLAIN_ADDRESS, settings=SETTINGS, clock=script.loop) as producer:
        await producer.send("t", b"first")
        stored = await asyncio.gather(*(producer.send("t", bytes(900)) for _ in range(200)))
    assert [each.offset for each in stored] == list(range(1, 201))
    assert max(tries.values()) <= 5


@staged
async def test_a_close_refuses_the_whole_line_at_once(script):
    await script.fill("t", 0)
    async with Producer(PLAIN_ADDRESS, settings=SETTINGS, clock=script.loop) as producer:
        await producer.send("t", b"first")
        await script.world.machine.stop()
        await producer.enqueue("t", LARGE)
        line = asyncio.gather(*(producer.enqueue("t", LARGE) for _ in range(5)), return_exceptions=True)
        await asyncio.sleep(1)
        close = asyncio.create_task(producer.close())
        assert {type(error) for error in await asyncio.wait_for(line, 0.1)} == {ClientClosed}
        assert await script.world.machine.start() is None
        await close


@pytest.mark.parametrize("end", ["cancelled", "timed out"])
@staged
async def test_a_record_that_gives_up_lets_the_next_one_in_at_once(script, end):
    await script.fill("t", 0)
    async with Producer(PLAIN_ADDRESS, settings=SETTINGS, clock=script.loop) as producer:
        await producer.send("t", b"first")
        await script.world.machine.stop()
        await producer.enqueue("t", LARGE)
        large = asyncio.create_task(producer.enqueue("t", LARGE))
        await asyncio.sleep(5)
        small = asyncio.create_task(producer.enqueue("t", b"small"))
        await asyncio.sleep(1)
        assert not small.done()
        if end == "cancelled":
            large.cancel()
        with pytest.raises(asyncio.CancelledError if end == "cancelled" else BufferFull):
            await large
        await asyncio.wait_for(small, 0.1)
        assert await script.world.machine.start() is None
    assert producer.delivered_count == 3


@staged
async def test_a_record_that_waits_for_its_topic_holds_up_no_other(script):
    await script.fill("t", 0)
    cluster = ClusterSettings(allow_auto_create_topics=False)
    async with Producer(PLAIN_ADDRESS, settings=SETTINGS, cluster=cluster, clock=script.loop) as producer:
        waiting = asyncio.create_task(producer.send("missing", LARGE))
        await asyncio.sleep(1)
        assert await producer.send_many("t", [bytes(400)] * 100) == 100
        assert not waiting.done()
        waiting.cancel()


@pytest.mark.slow
@pytest.mark.parametrize("call", ["send", "enqueue"])
def test_a_large_record_of_one_thread_gets_space_beside_the_loads_of_others(ottla_broker, call):
    is_sent = threading.Event()

    def small_values():
        while not is_sent.is_set():
            yield bytes(4000)

    def enqueue_all(topic):
        for value in small_values():
            producer.enqueue(topic, value)

    ottla_broker.faults.delay("Produce", 0.002)
    settings = ProducerSettings(batch_size=10_000, buffer_memory=200_000, max_block_ms=30_000, max_in_flight=1)
    with sync.Producer(ottla_broker.address, settings=settings) as producer, ThreadPoolExecutor() as pool:
        loads = [pool.submit(producer.send_many, "a", small_values()), *(pool.submit(enqueue_all, it) for it in "bc")]
        try:
            wait_until(lambda: len(producer.written) == 3)
            getattr(producer, call)("t", bytes(190_000))
            wait_until(lambda: len(producer.written) == 4)
        finally:
            is_sent.set()
        for load in loads:
            load.result()
    assert len(ottla_broker.records("t")) == 1
