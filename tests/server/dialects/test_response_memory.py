"""Responses stay within their budget on every listener, and still arrive whole."""

import asyncio
import socket
import struct

import pytest

from ottla.common.protocol.messages.fetch import FetchResponse
from ottla.errors import FetchSessionIdNotFound
from ottla.model import TopicPartition
from ottla.server.broker.adapters.value_fetch import ValueFetch
from ottla.server.broker.runtime.response_memory import ENTRY_BYTES, FETCH_PATIENCE_SECONDS
from ottla.testing.clock import ManualClock
from tests.support.batches import append_values, batch
from tests.support.polling import until
from tests.support.wire import (
    SECONDS,
    Peer,
    batches_of,
    fetch_request,
    frame,
    on_broker,
    produce_request,
    read_response,
    sized,
)

MIB = 1 << 20
SETTINGS = {
    "listeners": "PLAINTEXT://127.0.0.1:0,LITE://127.0.0.1:0,JAFKA://127.0.0.1:0",
    "ottla.flush.policy": "os",
    "socket.send.buffer.bytes": "65536",
    "ottla.queued.max.response.bytes": str(MIB),
}


def everything(partitions, **fields):
    return fetch_request({"t": dict.fromkeys(range(partitions), 0)}, max_bytes=50 * MIB, **fields)


class Full:
    def give_up_memory(self):
        raise AssertionError("nothing should have waited")


@pytest.mark.slow
@pytest.mark.parametrize("partitions", [100, 300], ids=["at once", "in steps"])
@on_broker(SETTINGS)
async def test_paused_consumers_hold_spans_and_later_get_every_partition(broker, partitions):
    await broker.create("t", partitions=partitions)
    values = [bytes([number % 256]) * 10_000 for number in range(partitions)]
    await broker.request(produce_request({"t": dict(enumerate(map(batch, values)))}), 12)
    memory, consumers = broker.running.broker.responses, []
    for _ in range(3):
        consumers.append(consumer := await broker.connect())
        consumer.writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        consumer.write(frame(everything(partitions), 12))
        await until(lambda: len(memory._holders) == len(consumers))
    assert memory.held_bytes < MIB / 2
    for consumer in consumers:
        rows = read_response(await consumer.receive(), FetchResponse, 12, 1).responses[0].partitions
        assert [batches_of(row)[0].decode()[0].value for row in rows] == values
    await until(lambda: memory.held_bytes == memory.claimed_bytes == 0)


@on_broker(SETTINGS)
async def test_a_request_is_no_longer_counted_once_its_response_waits_for_the_client(broker):
    await broker.create("t")
    await broker.append("t", bytes(MIB - 1000))
    consumer = await broker.connect()
    consumer.writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
    consumer.send(everything(5000), 12)
    await until(lambda: broker.running.broker.responses.held_bytes)
    assert broker.running.server.request_memory.used_bytes == 0


@on_broker(SETTINGS)
async def test_a_fetch_that_has_to_copy_ends_at_its_allowance(broker):
    await broker.create("t", partitions=10, configs={"ottla.format": "jafka"})
    await broker.request(produce_request({"t": dict.fromkeys(range(10), batch(bytes(100_000)))}), 12)
    rows = (await broker.request(everything(10), 12)).responses[0].partitions
    assert [bool(row.records) for row in rows] == [True] * 3 + [False] * 7


@on_broker(SETTINGS, clock=ManualClock)
async def test_a_waiting_fetch_is_counted_and_ends_early_for_other_work(broker):
    await broker.create("t")
    memory, first, second = broker.running.broker.responses, await broker.connect(), await broker.connect()
    request = everything(MIB // ENTRY_BYTES + 200, max_wait_ms=600_000)
    sent_at = broker.running.broker.clock.monotonic()
    first.send(request, 12)
    await until(lambda: memory.is_full)
    second.send(request, 12)
    await until(lambda: memory._patience)
    broker.running.advance(2 * FETCH_PATIENCE_SECONDS)
    await until(lambda: memory.evictions)
    assert not second.has_received  # later it may have to give way to the first in turn
    async with asyncio.timeout(SECONDS):
        while not first.has_received:
            broker.running.advance(0.01)
            await asyncio.sleep(0)
    await first.receive()
    assert broker.running.broker.clock.monotonic() - sent_at < 600


@on_broker(SETTINGS)
async def test_fetch_sessions_share_a_limit_and_go_with_their_connection(broker):
    await broker.create("t")
    half, first = MIB // ENTRY_BYTES // 2 + 1, await broker.connect()
    assert (await first.request(everything(half, session=(0, 0)), 12)).session_id
    assert not (await broker.request(everything(half, session=(0, 0)), 12)).session_id
    await first.close()
    await until(lambda: not broker.running.broker.fetch_sessions.entry_count)
    session_id = (await broker.request(everything(half, session=(0, 0)), 12)).session_id
    grown = await broker.request(everything(2 * half, session=(session_id, 1)), 12)
    assert (grown.error_code, broker.running.broker.fetch_sessions.entry_count) == (FetchSessionIdNotFound.code, 0)


JAFKA_FETCH = sized(struct.pack(">hh1siqi", 1, 1, b"t", 0, 0, 50 * MIB))


@on_broker(SETTINGS | {"ottla.queued.max.response.bytes": str(16 * MIB)})
async def test_a_jafka_fetch_returns_less_while_memory_is_short(wire_broker):
    await wire_broker.create("t", configs={"ottla.format": "jafka"})
    broker = wire_broker.running.broker
    for _ in range(6):
        await wire_broker.append("t", bytes(MIB // 2))
    peer = await Peer.connect(f"127.0.0.1:{wire_broker.running.server.listeners[2].port}")
    peer.write(JAFKA_FETCH)
    assert len(await peer.receive()) > 3 * MIB
    broker.responses.hold(Full(), 17 * MIB)
    peer.write(JAFKA_FETCH)
    assert len(await peer.receive()) == MIB + 2
    assert broker.responses.claimed_bytes == 0
    await peer.close()


@on_broker(SETTINGS | {"ottla.queued.max.response.bytes": str(4 * MIB)})
async def test_a_value_fetch_returns_less_while_memory_is_short(wire_broker):
    await wire_broker.create("t")
    broker = wire_broker.running.broker
    for _ in range(6):
        append_values(broker, "t", bytes(MIB // 2))

    async def count():
        done = asyncio.get_running_loop().create_future()
        limits = {"max_bytes": 50 * MIB, "min_count": 6, "max_wait_ms": 600_000}
        ValueFetch(
            broker, TopicPartition("t", 0), 0, **limits, encode=b"".join, on_done=lambda n, _: done.set_result(n)
        )
        return await done

    assert await count() == 6
    broker.responses.hold(Full(), 5 * MIB)
    assert (await count(), broker.responses.claimed_bytes) == (1, 0)
