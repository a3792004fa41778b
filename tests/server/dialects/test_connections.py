"""What holds for connections, over real sockets: order, independence, limits, and their end when nothing is said."""

import asyncio
import random
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path

import pytest

from ottla.common.protocol.messages.fetch import FetchResponse
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataResponse
from ottla.common.protocol.messages.produce import ProduceResponse
from ottla.testing.clock import ManualClock
from tests.support.batches import batch
from tests.support.wire import Peer, WireBroker, fetch_request, frame, on_broker, produce_request

MIB = 1 << 20
FIRST_ID = 2
"""Correlation id of the first request after that which created the topic."""


async def is_served(peer: Peer) -> bool:
    response = await peer.request(MetadataRequest(topics=[]), 12)
    return len(response.brokers) == 1


@pytest.mark.parametrize("policy", ["os", "fsync"])
def test_produces_of_one_connection_overlap_and_their_responses_keep_order(policy: str) -> None:
    """Many in flight, to several partitions, of several sizes, the last one followed by something else."""

    @on_broker({"ottla.flush.policy": policy})
    async def test(broker: WireBroker) -> None:
        await broker.create("t", partitions=3)
        rng = random.Random(3)
        sent: list[int] = []
        for number in range(300):
            partition = rng.randrange(3)
            sent.append(partition)
            records = batch(bytes(rng.choice([1, 100, 10_000])), b"%d" % number)
            assert broker.peer.send(produce_request({"t": {partition: records}}), 12) == number + FIRST_ID
        last = broker.peer.send(MetadataRequest(topics=[]), 12)
        ends = dict.fromkeys(range(3), 0)
        for number, partition in enumerate(sent):
            response = await broker.peer.receive_response(ProduceResponse, 12, number + FIRST_ID)
            (row,) = response.responses[0].partition_responses
            assert (row.index, row.error_code, row.base_offset) == (partition, 0, ends[partition])
            ends[partition] += 2
        await broker.peer.receive_response(MetadataResponse, 12, last)

    test()


def test_produces_wait_for_the_disk_together() -> None:
    """Under fsync the second request is appended while the first one waits: one flush serves both."""

    @on_broker({"ottla.flush.policy": "fsync"})
    async def test(broker: WireBroker) -> None:
        await broker.create("t")
        await broker.append("t", b"first")
        partition = broker.running.broker.partition("t", 0)
        for number in range(50):
            broker.peer.send(produce_request({"t": {0: batch(b"%d" % number)}}), 12)
        waiting_at_most = 0
        acknowledged = 0
        while acknowledged < 50:
            response = await broker.peer.receive_response(ProduceResponse, 12, FIRST_ID + 1 + acknowledged)
            acknowledged += 1
            assert response.responses[0].partition_responses[0].base_offset == acknowledged
            offsets = partition.offsets()
            assert offsets.high_watermark > acknowledged, "acknowledged before it was durable"
            waiting_at_most = max(waiting_at_most, offsets.log_end_offset - acknowledged)
        assert waiting_at_most > 1

    test()


def test_a_metadata_request_between_produces_does_not_stall_them() -> None:
    """A produce that is begun when the one before it is acknowledged is acknowledged itself, with nobody else about."""

    @on_broker({"ottla.flush.policy": "fsync"})
    async def test(broker: WireBroker) -> None:
        await broker.create("t")
        for number in range(20):
            broker.peer.send(produce_request({"t": {0: batch(b"%d" % number)}}), 12)
            broker.peer.send(MetadataRequest(topics=[]), 12)
        for number in range(20):
            response = await broker.peer.receive_response(ProduceResponse, 12, FIRST_ID + 2 * number)
            assert response.responses[0].partition_responses[0].base_offset == number
            await broker.peer.receive_response(MetadataResponse, 12, FIRST_ID + 2 * number + 1)

    test()


def test_responses_to_acks_1_and_acks_all_keep_their_order() -> None:
    """A response that is ready may not overtake one that waits."""

    @on_broker({"ottla.flush.policy": "fsync"})
    async def test(broker: WireBroker) -> None:
        await broker.create("t")
        for number in range(40):
            broker.peer.send(produce_request({"t": {0: batch(b"v")}}, acks=1 if number % 2 else -1), 12)
        for number in range(40):
            response = await broker.peer.receive_response(ProduceResponse, 12, FIRST_ID + number)
            assert response.responses[0].partition_responses[0].base_offset == number

    test()


@on_broker()
async def test_a_fetch_that_waits_holds_up_its_own_connection_only(broker: WireBroker) -> None:
    await broker.create("t")
    waiting = broker.peer.send(fetch_request({"t": {0: 0}}, max_wait_ms=10_000), 12)
    behind = broker.peer.send(MetadataRequest(topics=[]), 12)
    other = await broker.connect()
    for _ in range(20):
        assert await is_served(other)
    assert await other.request(produce_request({"t": {0: batch(b"v")}}), 12)
    await broker.peer.receive_response(FetchResponse, 12, waiting)
    await broker.peer.receive_response(MetadataResponse, 12, behind)


@on_broker()
async def test_a_frame_may_come_in_any_pieces(broker: WireBroker) -> None:
    await broker.create("t")
    whole = frame(produce_request({"t": {0: batch(bytes(3000))}}), 12, 1) + frame(MetadataRequest(topics=[]), 12, 2)
    for cuts in ([1], [3, 4], [4, 5], list(range(1, 40)), [100, 3000], [len(whole) - 1]):
        peer = await broker.connect()
        for begin, end in zip([0, *cuts], [*cuts, len(whole)], strict=True):
            peer.write(whole[begin:end])
            await peer.writer.drain()
            assert await is_served(broker.peer)
        await peer.receive_response(ProduceResponse, 12, 1)
        await peer.receive_response(MetadataResponse, 12, 2)


@on_broker()
async def test_garbage_on_one_connection_does_not_affect_others(broker: WireBroker) -> None:
    """Random bytes, random frames, cut frames and sudden ends beside two connections that work."""
    await broker.create("t")
    rng = random.Random(9)
    good = frame(produce_request({"g": {0: batch(b"v")}}), 12, 1)
    written = 0
    for number in range(300):
        stranger = await broker.connect()
        kind = number % 4
        if kind == 0:
            stranger.write(rng.randbytes(rng.randrange(1, 200)))
        elif kind == 1:
            body = rng.randbytes(rng.randrange(8, 100))
            stranger.write(len(body).to_bytes(4, "big") + body)
        elif kind == 2:
            stranger.write(good[: rng.randrange(1, len(good))])
        else:
            broken = bytearray(good)
            broken[rng.randrange(4, len(broken))] ^= 1 << rng.randrange(8)
            stranger.write(bytes(broken))
        if rng.random() < 0.5:
            stranger.writer.transport.abort()
        if number % 10 == 0:
            assert await broker.append("t", b"%d" % written) == written
            written += 1

    assert [value for _, value in await broker.read_all("t")] == [b"%d" % number for number in range(written)]


@pytest.mark.parametrize(
    "begin",
    [
        lambda peer: None,
        lambda peer: peer.write(b"\x00"),
        lambda peer: peer.write((50 * MIB).to_bytes(4, "big") + bytes(1000)),
    ],
    ids=["said nothing", "one byte", "half a frame"],
)
@on_broker({"connections.max.idle.ms": "5000"}, clock=ManualClock)
async def test_half_open_connections_end_when_their_time_is_over(
    broker: WireBroker, begin: Callable[[Peer], None]
) -> None:
    silent = await broker.connect()
    begin(silent)
    for _ in range(3):
        assert await is_served(broker.peer)
    broker.running.advance(4.0)
    assert await is_served(broker.peer)
    broker.running.advance(2.0)

    assert await silent.is_ended()
    assert await is_served(broker.peer), "who spoke 2 s ago stays"


@on_broker({"connections.max.idle.ms": "5000"}, clock=ManualClock)
async def test_a_client_that_stops_reading_is_closed_as_idle(broker: WireBroker) -> None:
    await broker.create("t", partitions=8)
    for number in range(8):
        await broker.append("t", bytes(MIB - 1024), partition=number, timestamps=[broker.wall_ms()])
    stuck = await broker.connect()
    for _ in range(10):
        stuck.send(fetch_request({"t": dict.fromkeys(range(8), 0)}, max_bytes=8 * MIB), 12)
    for _ in range(20):
        assert await is_served(broker.peer)
    broker.running.advance(4.0)
    assert await is_served(broker.peer)
    broker.running.advance(2.0)
    for _ in range(5):
        assert await is_served(broker.peer)

    assert broker.running.server.listeners[0].connection_count == 1


@on_broker({"max.connections": "3"})
async def test_max_connections_holds_newcomers_back(broker: WireBroker) -> None:
    second, third = await broker.connect(), await broker.connect()
    assert await is_served(second)
    assert await is_served(third)
    fourth = await broker.connect()
    pending = fourth.send(MetadataRequest(topics=[]), 12)
    for _ in range(10):
        assert await is_served(broker.peer)
    assert not fourth.has_received
    await second.close()

    await fourth.receive_response(MetadataResponse, 12, pending)


@on_broker({"max.connections.per.ip": "2"})
async def test_max_connections_per_ip_refuses_newcomers(broker: WireBroker) -> None:
    second = await broker.connect()
    assert await is_served(second)
    third = await broker.connect()
    assert await third.is_ended()
    await second.close()
    while broker.running.server.listeners[0].connection_count > 1:
        await asyncio.sleep(0)

    assert await is_served(await broker.connect())


@on_broker({"max.connection.creation.rate": "2", "quota.window.num": "2"}, clock=ManualClock)
async def test_connections_come_no_faster_than_their_rate(broker: WireBroker) -> None:
    assert await is_served(broker.peer)
    newcomers = [await broker.connect() for _ in range(6)]
    pending = [newcomer.send(MetadataRequest(topics=[]), 12) for newcomer in newcomers]
    for _ in range(20):
        assert await is_served(broker.peer)
    let_in = [sum(newcomer.has_received for newcomer in newcomers)]
    for _ in range(6):
        broker.running.advance(1.0)
        for _ in range(20):
            assert await is_served(broker.peer)
        let_in.append(sum(newcomer.has_received for newcomer in newcomers))

    assert let_in[0] < 6
    assert all(later - earlier <= 2 for earlier, later in pairwise(let_in))
    assert let_in[-1] == 6
    for newcomer, correlation_id in zip(newcomers, pending, strict=True):
        await newcomer.receive_response(MetadataResponse, 12, correlation_id)


def test_closed_connections_leave_no_state_in_the_listener(tmp_path: Path) -> None:
    """Sessions, waiting fetches and half-received frames of a thousand connections leave nothing in the listener."""

    @on_broker({"log.dirs": str(tmp_path)})
    async def test(broker: WireBroker) -> None:
        await broker.create("t")
        for number in range(200):
            peer = await broker.connect()
            peer.send(fetch_request({"t": {0: 0}}, max_wait_ms=60_000), 12)
            if number % 2:
                peer.write(bytes(3))
            await peer.writer.drain()
            peer.writer.transport.abort()
        while broker.running.server.listeners[0].connection_count > 1:
            await asyncio.sleep(0)
        assert await is_served(broker.peer)
        await broker.append("t", b"v")

    test()
