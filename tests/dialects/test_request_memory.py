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


def memory(room):
    return room.running.server.listeners[0]._memory


@pytest.mark.parametrize("listener", [0, 1], ids=["kafka", "jafka"])
@on_broker(SETTINGS)
async def test_stalled_requests_are_evicted_at_the_ceiling(room, listener, caplog):
    await room.create("t")
    peers = [await Peer.connect(f"127.0.0.1:{room.running.server.listeners[listener].port}") for _ in range(40)]
    for peer in peers:
        peer.write((MIB + 1).to_bytes(4, "big") + bytes(MIB))
    await until(lambda: caplog.text.count("incomplete request") >= 16)
    assert await room.append("t", bytes(MIB)) == 0
    assert memory(room).used_bytes <= 24 * MIB
    for peer in peers:
        await peer.close()
    await until(lambda: memory(room).used_bytes == 0)


@on_broker(SETTINGS)
async def test_large_requests_wait_for_memory_instead_of_failing(room):
    await room.create("t")
    producers = [WireBroker(room.address, await room.connect()) for _ in range(5)]
    offsets = await asyncio.gather(*(producer.append("t", bytes(7 * MIB)) for producer in producers))
    assert sorted(offsets) == list(range(5))


@on_broker(SETTINGS | {"queued.max.request.bytes": str(2 * MIB)}, clock=ManualClock)
async def test_many_producers_stay_near_the_limit_and_all_finish(room, monkeypatch):
    await room.create("t")
    budget, used = memory(room), []
    update = budget.update
    monkeypatch.setattr(budget, "update", lambda *arguments: update(*arguments) or used.append(budget.used_bytes))
    producers = [WireBroker(room.address, await room.connect()) for _ in range(20)]

    async def produce(producer):
        return [await producer.append("t", bytes(900_000), timestamps=[room.wall_ms()]) for _ in range(2)]

    offsets = await asyncio.gather(*map(produce, producers))
    assert sorted(offset for pair in offsets for offset in pair) == list(range(40))
    assert 2 * MIB < max(used) < 6 * MIB
    assert (budget.used_bytes, budget.evictions) == (0, 0)


@on_broker(SETTINGS | {"queued.max.request.bytes": str(2 * MIB)}, clock=ManualClock)
async def test_a_stalled_large_request_loses_its_place(room):
    await room.create("t")
    stalled = await room.connect()
    stalled.write((3 * MIB + 1).to_bytes(4, "big") + bytes(3 * MIB))
    await until(lambda: memory(room).used_bytes > 3 * MIB)
    waiting = asyncio.create_task(room.append("t", bytes(5 * MIB), timestamps=[room.wall_ms()]))
    await until(lambda: memory(room)._paused)
    assert memory(room).used_bytes < 3 * MIB + 100_000
    assert await WireBroker(room.address, await room.connect()).bounds("t") == (0, 0)  # small requests pass
    room.running.advance(11)
    assert await stalled.is_ended()
    assert await waiting == 0
