"""A batch that expires or fails does not disturb the later ones."""

import asyncio
from contextlib import suppress

import pytest

from ottla.client import Admin, Consumer, Producer, ProducerSettings
from ottla.client.errors import DeliveryExpired
from ottla.client.producer.queueing import QueueingProducer
from ottla.errors import RequestTimedOut
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged


@staged
async def test_a_written_batch_is_not_repeated_after_an_earlier_one_expires(script):
    await script.fill("t", 0)
    settings = ProducerSettings(linger_ms=0, delivery_timeout_ms=10_000)
    async with Producer(PLAIN_ADDRESS, settings=settings, clock=script.loop) as producer:
        await producer.send_and_wait("t", b"first")
        for socket in script.sockets:
            socket.incoming.put = lambda response: None
        expired = await producer.enqueue("t", b"expired")
        await asyncio.sleep(8)
        later = await producer.enqueue("t", b"later")
        with pytest.raises(DeliveryExpired):
            await expired
        for socket in list(script.sockets):
            socket.abort()
        assert (await later).offset == 2
    async with Consumer(PLAIN_ADDRESS) as consumer:
        assert list((await consumer.end_offsets(await consumer.partitions_of("t"))).values()) == [3]


@pytest.mark.slow
@pytest.mark.parametrize("way", ["send", "send with a timestamp", "enqueue"])
@pytest.mark.parametrize("frozen_seconds", [9.999, 60])
@staged
async def test_a_record_sent_after_a_freeze_has_its_own_delivery_timeout(script, way, frozen_seconds):
    await script.fill("t", 0)
    settings = ProducerSettings(linger_ms=1000, delivery_timeout_ms=10_000)
    timestamp_ms = script.loop.wall_ms() if way == "send with a timestamp" else None
    script.loop.call_soon_threadsafe = script.loop.call_soon
    async with QueueingProducer(PLAIN_ADDRESS, settings=settings, clock=script.loop) as producer:
        await producer.send_and_wait("t", b"first")
        left_over = await producer.enqueue("t", b"left over", timestamp_ms=timestamp_ms)
        script.loop.now += frozen_seconds
        if way == "enqueue":
            delivery = await producer.delivery_of(producer.inbox.offer("t", b"new", None, None, (), None))
        else:
            delivery = await producer.enqueue("t", b"new", timestamp_ms=timestamp_ms)
        assert (await delivery).offset > 0
        with suppress(DeliveryExpired):
            await left_over


@staged
async def test_a_record_enqueued_after_a_freeze_does_not_fail_with_the_lookup_of_an_older_one(script):
    await script.fill("t", 0)
    script.loop.call_soon_threadsafe = script.loop.call_soon
    async with QueueingProducer(PLAIN_ADDRESS, clock=script.loop) as producer:
        left_over = producer.inbox.offer("t", b"left over", None, None, (), None)
        for _ in range(2):
            await asyncio.sleep(0)
        script.loop.now += 100
        new = producer.inbox.offer("t", b"new", None, None, (), None)
        assert (await (await producer.delivery_of(new))).topic == "t"
        with pytest.raises(RequestTimedOut):
            await left_over.delivery


@staged
async def test_written_batches_are_not_repeated_after_a_restart_from_a_snapshot(script):
    await script.fill("t", 0)
    async with Producer(PLAIN_ADDRESS, settings=ProducerSettings(linger_ms=0), clock=script.loop) as producer:
        await producer.send_and_wait("t", b"first")
        for socket in script.sockets:
            socket.incoming.put = lambda response: None
        forgotten = await producer.enqueue("t", b"forgotten")
        await asyncio.sleep(1)
        last = await producer.enqueue("t", b"last")
        await asyncio.sleep(1)
        await script.world.machine.stop()
        assert await script.world.machine.start() is None
        assert [(await forgotten).offset, (await last).offset] == [-1, 2]
        assert (await producer.send_and_wait("t", b"next")).offset == 3


@staged
async def test_a_batch_does_not_overtake_one_that_was_sent_to_a_deleted_topic(script):
    await script.fill("t", 0)
    async with Producer(PLAIN_ADDRESS, settings=ProducerSettings(linger_ms=0), clock=script.loop) as producer:
        await producer.send_and_wait("t", b"first")
        async with Admin(PLAIN_ADDRESS) as admin:
            await admin.delete_topic("t")
        await script.fill("t", 0)
        script.stage.network.delay = lambda: 1
        refreshing = asyncio.create_task(producer._cluster.refresh())
        await asyncio.sleep(1.5)
        earlier = await producer.enqueue("t", b"old id")
        await refreshing
        later = await producer.enqueue("t", b"new id")
        assert [(await earlier).offset, (await later).offset] == [0, 1]
