"""While the broker compresses a batch for its topic, it serves other clients, and anything may change."""

import asyncio
import struct
import threading
from compression import zstd

import pytest

from ottla.client.admin.admin import Admin
from ottla.common.protocol.messages.produce import ProduceResponse
from ottla.common.records.compression import Codec
from ottla.errors import (
    InvalidRecord,
    MessageTooLarge,
    NotLeaderOrFollower,
    OutOfOrderSequenceNumber,
    UnknownTopicOrPartition,
)
from ottla.server.broker.runtime.lease import Lease
from ottla.server.broker.runtime.loop import run_steps
from ottla.server.broker.runtime.work_queue import MAX_THREADS
from ottla.server.registry.storage.broker_topic import BrokerTopic
from ottla.server.registry.storage.topic import Attempt
from ottla.testing.clock import ManualClock
from tests.server.dialects.jafka import harness as jafka
from tests.support.batches import batch
from tests.support.polling import until
from tests.support.transactions import KIP_98, WireProducer, find_coordinators, retrying
from tests.support.wire import SECONDS, batches_of, frame, on_broker, produce_request

ZSTD = {"compression.type": "zstd"}
LARGE = b"a record " * 2000
DIALECTS = {"listeners": "PLAINTEXT://127.0.0.1:0,LITE://127.0.0.1:0,JAFKA://127.0.0.1:0,JAFKA_HTTP://127.0.0.1:0"}


class SlowZstd:
    """Holds each thread that compresses `LARGE`, until `finish`."""

    def __init__(self):
        self._compress = zstd.compress
        self._may_finish = threading.Event()
        self.threads = []

    def compress(self, data, level):
        if LARGE in data:
            self.threads.append(threading.current_thread())
            if threading.current_thread() is not threading.main_thread():
                self._may_finish.wait(60)
        return self._compress(data, level)

    async def begun(self, count=1):
        await until(lambda: len(self.threads) >= count, "the compression")
        assert threading.main_thread() not in self.threads, "the event loop has compressed the batch"

    def finish(self):
        self._may_finish.set()


@pytest.fixture
def slow(monkeypatch):
    slow = SlowZstd()
    monkeypatch.setattr(zstd, "compress", slow.compress)
    yield slow
    slow.finish()


def send(peer, wanted, **options):
    return peer.send(produce_request(wanted, **options), 12)


async def outcomes(peer, correlation_id):
    """Return the error code and base offset of each partition."""
    response = await peer.receive_response(ProduceResponse, 12, correlation_id)
    return [(row.error_code, row.base_offset) for topic in response.responses for row in topic.partition_responses]


async def values(broker, topic="t"):
    return [value for _, value in await broker.read_all(topic)]


async def create_again(broker):
    async with Admin(broker.address) as admin:
        await admin.delete_topic("t")
    await broker.create("t", configs=ZSTD)


@pytest.mark.parametrize("codec", [Codec.NONE, Codec.GZIP])
@on_broker()
async def test_other_connections_are_served_but_later_requests_wait(broker, slow, codec):
    await broker.create("t", configs=ZSTD)
    peer = await broker.connect()
    first, second = (send(peer, {"t": {0: records}}) for records in (batch(LARGE, codec=codec), batch(b"later")))
    await slow.begun()
    await broker.append("t", b"other")  # it also overwrites the receive buffer
    slow.finish()
    assert [await outcomes(peer, first), await outcomes(peer, second)] == [[(0, 1)], [(0, 2)]]
    assert await values(broker) == [b"other", LARGE, b"later"]
    assert {one.codec for one in batches_of(await broker.fetch("t", 0))} == {Codec.ZSTD}


@pytest.mark.parametrize(("level", "is_on_loop"), [("3", True), ("19", False)])
@on_broker()
async def test_a_small_batch_needs_a_thread_only_at_a_level_of_its_own(broker, monkeypatch, level, is_on_loop):
    await broker.create("t", configs=ZSTD | {"compression.zstd.level": level})
    await broker.append("t", b"first")  # only a log that is in use takes several batches at once
    on_loop, compress = [], zstd.compress

    def note_thread(data, level):
        on_loop.append(threading.current_thread() is threading.main_thread())
        return compress(data, level)

    monkeypatch.setattr(zstd, "compress", note_thread)
    requests = [produce_request({"t": {0: batch(bytes(size))}}) for size in (100, 10_000)]
    broker.peer.write(b"".join(frame(request, 12) for request in requests))
    assert [await outcomes(broker.peer, 1) for _ in requests] == [[(0, 1)], [(0, 2)]]
    assert on_loop == [True, is_on_loop]


@on_broker()
async def test_each_batch_of_a_request_is_appended_once_or_gets_its_own_error(broker):
    await broker.create("plain")
    await broker.create("t", partitions=3, configs=ZSTD | {"cleanup.policy": "compact"})
    batches = {0: batch(LARGE + b"0", key=b"k"), 1: batch(LARGE), 2: batch(LARGE + b"2", key=b"k")}
    sent = send(broker.peer, {"plain": {0: batch(b"x")}, "t": batches})
    assert await outcomes(broker.peer, sent) == [(0, 0), (0, 0), (InvalidRecord.code, -1), (0, 0)]
    assert await values(broker, "plain") == [b"x"]
    assert await broker.read_all("t", partition=2) == [(0, LARGE + b"2")]


@on_broker()
async def test_a_batch_that_outgrows_the_limit_without_its_codec_is_refused(broker):
    await broker.create("t", configs={"compression.type": "uncompressed", "max.message.bytes": "1000"})
    assert (await broker.produce("t", batch(LARGE, codec=Codec.GZIP))).error_code == MessageTooLarge.code


@on_broker()
async def test_a_producer_without_acks_may_disconnect_at_once(broker, slow):
    await broker.create("t", configs=ZSTD)
    peer = await broker.connect()
    send(peer, {"t": {0: batch(LARGE)}}, acks=0)
    await slow.begun()
    send(peer, {"t": {0: batch(b"last")}}, acks=0)
    await peer.close()
    await broker.append("t", b"other")
    slow.finish()
    await until(lambda: broker.running.broker.partition("t", 0).offsets().high_watermark == 3)
    assert await values(broker) == [b"other", LARGE, b"last"]


@on_broker()
async def test_compression_leaves_threads_for_the_flushes_of_other_clients(broker, slow):
    await broker.create("t", configs=ZSTD)
    peers = [await broker.connect() for _ in range(10)]
    sent = [send(peer, {"t": {0: batch(LARGE)}}) for peer in peers]
    await slow.begun(MAX_THREADS)
    await broker.append("t", b"other")
    assert len(slow.threads) == MAX_THREADS
    slow.finish()
    assert sorted([(await outcomes(*one))[0][1] for one in zip(peers, sent, strict=True)]) == list(range(1, 11))


@on_broker()
async def test_a_high_level_does_not_hold_up_the_batches_of_other_topics(broker, slow):
    await broker.create("t", configs=ZSTD | {"compression.zstd.level": "19"})
    await broker.create("other", configs={"compression.type": "lz4"})
    for _ in range(MAX_THREADS):
        send(await broker.connect(), {"t": {0: batch(LARGE)}})
    await slow.begun(MAX_THREADS)
    assert (await broker.produce("other", batch(b"small", codec=Codec.GZIP))).base_offset == 0
    assert await values(broker) == []


@on_broker()
async def test_a_retry_that_arrives_meanwhile_is_stored_once(broker, slow):
    await broker.create("t", configs=ZSTD)
    peers, records = [await broker.connect(), await broker.connect()], batch(LARGE, producer=(7, 0, 0))
    sent = [send(peer, {"t": {0: records}}) for peer in peers]
    await slow.begun(2)
    slow.finish()
    assert [await outcomes(*one) for one in zip(peers, sent, strict=True)] == [[(0, 0)], [(0, 0)]]
    assert await values(broker) == [LARGE]


@on_broker()
async def test_a_batch_does_not_follow_the_marker_that_ended_its_transaction(broker, slow):
    await broker.create("t", configs=ZSTD)
    await find_coordinators(broker.peer)
    producer = await retrying(WireProducer(broker.peer, KIP_98).init)
    await producer.write(b"first")
    peer = await broker.connect()
    sent = peer.send(*producer.produce_request(LARGE))
    await slow.begun()
    await producer.end(commit=False)
    partition = broker.running.broker.partition("t", 0)
    await until(lambda: partition.offsets().last_stable_offset == 2, "the marker")
    slow.finish()
    response = await peer.receive_response(ProduceResponse, 11, sent)
    assert response.responses[0].partition_responses[0].error_code
    assert partition.offsets().log_end_offset == 2


@on_broker()
async def test_batches_from_an_earlier_leader_epoch_are_refused_and_not_overtaken(broker, slow):
    await broker.create("t", partitions=2, configs=ZSTD)
    first, second = batch(LARGE, producer=(7, 0, 0)), batch(b"second", producer=(7, 0, 1))
    peer = await broker.connect()
    sent = [send(peer, {"t": {0: first, 1: batch(b"x")}}), send(peer, {"t": {0: second}})]
    await slow.begun()
    for partition in broker.running.broker.partitions_of("t"):
        partition.leader_epoch += 1  # as when a cluster's broker loses its lease, and gets its partitions back
    slow.finish()
    assert await outcomes(peer, sent[0]) == [(NotLeaderOrFollower.code, -1)] * 2
    assert await outcomes(peer, sent[1]) == [(OutOfOrderSequenceNumber.code, -1)]
    assert [(await broker.produce("t", records)).base_offset for records in (first, second)] == [0, 1]


@on_broker()
async def test_a_batch_is_refused_if_the_lease_has_run_out_meanwhile(broker, slow):
    await broker.create("t", configs=ZSTD)
    inner, peer = broker.running.broker, await broker.connect()
    sent = send(peer, {"t": {0: batch(LARGE, producer=(7, 0, 0))}})
    await slow.begun()
    partition = inner.partition("t", 0)
    partition.lease = Lease()
    slow.finish()
    assert await outcomes(peer, sent) == [(NotLeaderOrFollower.code, -1)]
    partition.lease = None  # as if it had been renewed
    assert (await broker.produce("t", batch(b"next", producer=(7, 0, 1)))).error_code == OutOfOrderSequenceNumber.code


@on_broker()
async def test_the_registry_waits_for_a_thread_too(broker, slow):
    topic_id, inner = await broker.create("_schemas", configs=ZSTD), broker.running.broker
    topic = BrokerTopic(lambda steps: run_steps(inner.time_slices, steps(inner)))
    appending = asyncio.create_task(topic.append(Attempt(topic_id, 0, b"token", [(b"key", LARGE)])))
    await slow.begun()
    slow.finish()
    await appending
    assert await values(broker, "_schemas") == [LARGE]


@on_broker()
async def test_a_batch_does_not_reach_a_new_topic_of_the_same_name(broker, slow):
    await broker.create("t", configs=ZSTD)
    inner, peer = broker.running.broker, await broker.connect()
    sent = send(peer, {"t": {0: batch(LARGE)}})
    steps = inner.append_in_steps(inner.partition("t", 0), memoryview(bytearray(batch(LARGE))))
    appending = run_steps(inner.time_slices, steps)
    await slow.begun(2)
    await create_again(broker)
    slow.finish()
    assert await outcomes(peer, sent) == [(NotLeaderOrFollower.code, -1)]
    with pytest.raises(UnknownTopicOrPartition):
        await appending
    assert await values(broker) == []


@on_broker()
async def test_nothing_is_appended_once_the_broker_has_closed(broker, slow):
    await broker.create("t", configs=ZSTD)
    inner = broker.running.broker
    send(await broker.connect(), {"t": {0: batch(LARGE)}})
    await slow.begun()
    inner.close()
    slow.finish()
    await until(lambda: not inner._quick_compressors._running)
    assert inner.partition("t", 0).offsets().log_end_offset == 0


@on_broker(clock=ManualClock)
async def test_the_append_time_is_that_of_the_append(broker, slow):
    await broker.create("t", configs=ZSTD | {"message.timestamp.type": "LogAppendTime"})
    peer = await broker.connect()
    sent = send(peer, {"t": {0: batch(LARGE)}})
    await slow.begun()
    broker.running.broker.clock.advance(5)
    slow.finish()
    response = await peer.receive_response(ProduceResponse, 12, sent)
    (stored,) = batches_of(await broker.fetch("t", 0))
    assert stored.max_timestamp == response.responses[0].partition_responses[0].log_append_time_ms == broker.wall_ms()


POST = b"POST / HTTP/1.1\r\nkey: PRODUCE\r\ntopic: t\r\npartition: 0\r\nContent-Length: %d\r\n\r\n" % len(LARGE)
REQUESTS = {
    "LITE": struct.pack(">HH1sIII", 1, 1, b"t", 0, 1, len(LARGE)) + LARGE,
    "JAFKA": jafka.produce("t", 0, jafka.message(LARGE)) + jafka.offsets("t", 0, -1),
    "JAFKA_HTTP": POST + LARGE,
}


@pytest.mark.parametrize("dialect", REQUESTS)
@on_broker(DIALECTS | {"ottla.jafka.flush.messages": "1"})
async def test_the_other_dialects_wait_for_a_thread_too(broker, slow, dialect):
    await broker.create("t", configs=ZSTD)
    listener = next(one for one in broker.running.server.listeners if one.name == dialect)
    reader, writer = await asyncio.open_connection(listener.host, listener.port)
    writer.write(REQUESTS[dialect])
    await slow.begun()
    await broker.append("t", b"other")
    slow.finish()
    assert await asyncio.wait_for(reader.read(1), SECONDS)
    writer.close()
    await broker.append("t", b"last")  # its response waits for the flush of all earlier records
    assert await values(broker) == [b"other", LARGE, b"last"]
    client = await jafka.Client.connect(broker.running, 2)
    fetched = await client.request(jafka.fetch("t", 0, 0, 100_000))
    client.close()
    assert bytes.fromhex(fetched)[6:] == b"".join(map(jafka.message, (b"other", LARGE, b"last")))
