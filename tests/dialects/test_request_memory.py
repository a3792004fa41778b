"""Incomplete requests share one memory bound, and ordinary clients keep working at that bound."""

import asyncio

import pytest

from ottla.testing.clock import ManualClock
from tests.support.polling import until
from tests.support.wire import Peer, WireBroker, on_broker

MIB = 1 << 20
SETTINGS = {
    "listeners": "PLAINTEXT://127.0.0.1:0,JAFKA://127.0.0.1:0",
    "queued.max.request.bytes": str(8 * MIB),
    "socket.request.max.bytes": str(8 * MIB),
    "message.max.bytes": str(8 * MIB),
}


def memory(broker):
    return broker.running.server.listeners[0]._memory


@pytest.mark.parametrize("listener", [0, 1], ids=["kafka", "jafka"])
@on_broker(SETTINGS)
async def test_stalled_requests_are_evicted_at_the_ceiling(broker, listener, caplog):
    await broker.create("t")
    peers = [await Peer.connect(f"127.0.0.1:{broker.running.server.listeners[listener].port}") for _ in range(40)]
    for peer in peers:
        peer.write((MIB + 1).to_bytes(4, "big") + bytes(MIB))
    await until(lambda: caplog.text.count("incomplete request") >= 16)
    assert await broker.append("t", bytes(MIB)) == 0
    assert memory(broker).used_bytes <= 24 * MIB
    for peer in peers:
        await peer.close()
    await until(lambda: memory(broker).used_bytes == 0)


@on_broker(SETTINGS)
async def test_large_requests_wait_for_memory_instead_of_failing(broker):
    await broker.create("t")
    producers = [WireBroker(broker.address, await broker.connect()) for _ in range(5)]
    offsets = await asyncio.gather(*(producer.append("t", bytes(7 * MIB)) for producer in producers))
    assert sorted(offsets) == list(range(5))


@on_broker(SETTINGS | {"queued.max.request.bytes": str(2 * MIB)}, clock=ManualClock)
async def test_many_producers_stay_near_the_limit_and_all_finish(broker, monkeypatch):
    await broker.create("t")
    budget, used = memory(broker), []
    update = budget.update
    monkeypatch.setattr(budget, "update", lambda *arguments: update(*arguments) or used.append(budget.used_bytes))
    producers = [WireBroker(broker.address, await broker.connect()) for _ in range(20)]

    async def produce(producer):
        return [await producer.append("t", bytes(900_000), timestamps=[broker.wall_ms()]) for _ in range(2)]

    offsets = await asyncio.gather(*map(produce, producers))
    assert sorted(offset for pair in offsets for offset in pair) == list(range(40))
    assert 2 * MIB < max(used) < 6 * MIB
    assert (budget.used_bytes, budget.evictions) == (0, 0)


@on_broker(SETTINGS | {"queued.max.request.bytes": str(2 * MIB)}, clock=ManualClock)
async def test_a_stalled_large_request_loses_its_place(broker):
    await broker.create("t")
    stalled = await broker.connect()
    stalled.write((3 * MIB + 1).to_bytes(4, "big") + bytes(3 * MIB))
    await until(lambda: memory(broker).used_bytes > 3 * MIB)
    waiting = asyncio.create_task(broker.append("t", bytes(5 * MIB), timestamps=[broker.wall_ms()]))
    await until(lambda: memory(broker)._paused)
    assert memory(broker).used_bytes < 3 * MIB + 100_000
    assert await WireBroker(broker.address, await broker.connect()).bounds("t") == (0, 0)  # small requests pass
    broker.running.advance(11)
    assert await stalled.is_ended()
    assert await waiting == 0
