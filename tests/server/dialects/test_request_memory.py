"""Incomplete requests share one memory bound, and ordinary clients keep working at that bound."""

import asyncio
from collections import Counter

import pytest

from ottla.common.clock import Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.server.dialects.request_memory import TICK_SECONDS, RequestMemory, expected_size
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


@pytest.mark.slow
@pytest.mark.parametrize("listener", [0, 1], ids=["kafka", "jafka"])
@on_broker(SETTINGS, clock=ManualClock)
async def test_stalled_requests_are_evicted_at_the_ceiling(broker, listener, caplog):
    async def tick_until(condition):
        while not condition():
            broker.running.advance(TICK_SECONDS)
            await broker.bounds("t")  # a small request, during which the broker reads the others too

    await broker.create("t")
    peers = [await Peer.connect(f"127.0.0.1:{broker.running.server.listeners[listener].port}") for _ in range(40)]
    for peer in peers:
        peer.write((MIB + 1).to_bytes(4, "big") + bytes(MIB))
    await tick_until(lambda: caplog.text.count("incomplete request") >= 16)
    producer = WireBroker(broker.address, await broker.connect())
    appending = asyncio.create_task(producer.append("t", bytes(MIB), timestamps=[broker.wall_ms()]))
    await tick_until(appending.done)
    assert await appending == 0
    assert memory(broker).used_bytes <= 24 * MIB
    for peer in peers:
        await peer.close()
    await until(lambda: memory(broker).used_bytes == 0)


@pytest.mark.slow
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
    await until(lambda: memory(broker)._line)
    assert memory(broker).used_bytes < 3 * MIB + 100_000
    assert await WireBroker(broker.address, await broker.connect()).bounds("t") == (0, 0)  # small requests pass
    broker.running.advance(11)
    assert await stalled.is_ended()
    assert await waiting == 0


class Sender:
    """Sends one request after another at a steady rate, while the memory lets it be read."""

    def __init__(self, network, request_bytes, bytes_per_tick):
        self.request_bytes, self.bytes_per_tick = request_bytes, bytes_per_tick
        self.received_bytes = 0
        self.is_receiving = True
        self.last_active = 0
        self._network = network

    def expected_bytes(self):
        return expected_size(self.received_bytes, self.request_bytes)

    def wait_for_memory(self, must_wait):
        self.is_receiving, self.last_active = not must_wait, self._network.clock.monotonic()

    def abort(self):
        self._network.senders.remove(self)

    def send(self):
        memory, left_bytes = self._network.memory, self.bytes_per_tick
        while left_bytes and self.is_receiving:
            size = min(left_bytes, memory.read_bytes(self.received_bytes), self.request_bytes - self.received_bytes)
            left_bytes -= size
            self.received_bytes = (self.received_bytes + size) % self.request_bytes
            self.last_active = self._network.clock.monotonic()
            self._network.completed[self] += not self.received_bytes
            memory.update(self, self.received_bytes)


class Network:
    """Senders that share the request memory, on a manual clock."""

    def __init__(self, memory_bytes=16 * MIB):
        self.clock, self._timers = ManualClock(), Timers()
        config = BrokerConfig.from_properties({"queued.max.request.bytes": str(memory_bytes)})
        self.memory = RequestMemory(config, self._timers, self.clock)
        self.senders, self.completed, self.peak_bytes = [], Counter(), 0

    def add(self, count, request_bytes, bytes_per_second):
        added = [Sender(self, request_bytes, bytes_per_second // 10) for _ in range(count)]
        self.senders += added
        return added

    def run(self, seconds):
        for _ in range(round(seconds * 10)):
            self.clock.advance(0.1001)
            for sender in list(self.senders):
                sender.send()
            self.peak_bytes = max(self.peak_bytes, self.memory.used_bytes)
            self._timers.run_due(self.clock.monotonic())


@pytest.mark.slow
@pytest.mark.parametrize(("count", "request_bytes"), [(75, 1_000_000), (300, 200_000), (20, 4_000_000)])
def test_slow_senders_complete_as_many_requests_as_the_memory_holds(count, request_bytes):
    network, seconds_per_request, rounds = Network(), 16, 5
    senders = network.add(count, request_bytes, request_bytes // seconds_per_request)
    network.run(rounds * seconds_per_request + 1)
    assert network.completed.total() >= rounds * (16 * MIB // request_bytes)
    assert all(network.completed[sender] for sender in senders)
    assert network.peak_bytes < 32 * MIB + request_bytes
    assert network.memory.evictions == 0


def test_a_higher_limit_admits_more_large_requests():
    network = Network(256 * MIB)
    senders = network.add(30, 8 * MIB, 8 * MIB)
    network.run(1.1)
    assert all(network.completed[sender] for sender in senders)


def test_a_declared_size_reserves_little_until_its_bytes_arrive():
    network = Network()
    network.add(4, 100 * MIB, 40_000)
    network.run(1)
    senders = network.add(5, 1_000_000, 1_000_000)
    network.run(1)
    assert all(network.completed[sender] for sender in senders)


def test_silent_senders_lose_their_reservations_before_their_connections():
    network = Network()
    silent = network.add(40, 1_000_000, 400_000)
    network.run(0.1)
    for sender in silent:
        sender.bytes_per_tick = 0
    senders = network.add(10, 1_000_000, 1_000_000)
    network.run(6)
    assert all(network.completed[sender] for sender in senders)
    assert network.memory.evictions == 0


@pytest.mark.parametrize("bytes_per_second", [10, 1_000])
def test_trickling_senders_do_not_keep_others_from_unused_memory(bytes_per_second):
    network = Network()
    trickling = network.add(40, 1_000_000, 400_000)
    network.run(0.1)
    for sender in trickling:
        sender.bytes_per_tick = bytes_per_second // 10
    (fast,) = network.add(1, 1_000_000, 1_000_000)
    network.run(20)
    assert network.completed[fast] >= 15
    assert network.memory.evictions == 0


def test_trickling_senders_that_fill_the_memory_all_finish():
    network = Network()
    senders = network.add(40, 1_000_000, 12_000)
    network.run(200)
    assert all(network.completed[sender] for sender in senders)
