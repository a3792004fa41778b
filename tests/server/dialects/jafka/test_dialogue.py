"""A conversation with the real Jafka, byte for byte, and what it does with everything that is no conversation."""

import asyncio
import gzip
import struct
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import uvloop

from ottla.common.records.reading import decode
from ottla.errors import UnsupportedForMessageFormat
from ottla.model import ZERO_TOPIC_ID
from ottla.server.broker.adapters.value_reader import CHUNK_BYTES
from ottla.server.broker.fetch.plan import FetchEntry, FetchPlan
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.partition import PartitionRead, take_bytes
from ottla.server.broker.runtime.purgatory import Waiting
from ottla.server.storage_interface import Pending
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.cluster import RunningBroker, running_broker
from tests.server.dialects.jafka.harness import (
    CLOSED,
    SECONDS,
    SETTINGS,
    Client,
    exchange,
    fetch,
    frame,
    kafka_append,
    kafka_values,
    message,
    offsets,
    produce,
    text16,
)
from tests.support.polling import until
from tests.support.turns import BusyClock

SILENCE_SECONDS = 0.05

HELLO = "0000000b01003610a68668656c6c6f"
WORLD = "0000000c0100718498e8776f726c6421"
PRODUCE_HELLO = f"0000001c 0000 0001 74 00000000 0000000f {HELLO}"
PRODUCE_WORLD = f"0000001d 0000 0001 74 00000000 00000010 {WORLD}"

Test = Callable[[RunningBroker], Awaitable[None]]


def plain(text: str) -> str:
    return text.replace(" ", "")


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request: pytest.FixtureRequest) -> Any:
    def runner(test: Test, settings: Mapping[str, str] = SETTINGS, clock: ManualClock | None = None) -> None:
        async def main() -> None:
            async with running_broker(settings, clock=clock) as running:
                await test(running)

        loop: Callable[[Coroutine[Any, Any, None]], None] = uvloop.run if request.param == "uvloop" else asyncio.run
        loop(main())

    return runner


DIALOGUE: list[tuple[str, str | None]] = [
    ("00000015 0001 0001 74 00000000 0000000000000000 00000400", f"00000021 0000 {HELLO} {WORLD}"),
    ("00000015 0001 0001 74 00000000 000000000000000f 00000400", f"00000012 0000 {WORLD}"),
    ("00000015 0001 0001 74 00000000 000000000000001f 00000400", "00000002 0000"),
    ("00000015 0001 0001 74 00000000 0000000000000020 00000400", "00000002 0001"),
    ("00000015 0001 0001 74 00000000 ffffffffffffffff 00000400", "00000002 0001"),
    ("00000015 0001 0001 74 00000000 0000000000000000 00000014", f"00000016 0000 {HELLO} 0000000c01"),
    ("00000015 0001 0001 74 00000000 0000000000000000 00000000", "00000002 0000"),
    ("00000015 0001 0001 74 00000000 0000000000000000 ffffffff", "00000002 0004"),  # Jafka sends a broken frame
    ("00000015 0001 0001 74 00000002 0000000000000000 00000400", "00000002 0003"),
    ("00000015 0001 0001 74 ffffffff 0000000000000000 00000400", "00000002 0003"),
    ("00000015 0001 0001 78 00000000 0000000000000063 00000400", "00000002 0000"),
    ("00000017 0001 0003 612f62 00000000 0000000000000000 00000400", "00000002 ffff"),
    ("00000014 0001 0000 00000000 0000000000000000 00000400", "00000002 ffff"),
    ("00000014 0001 ffff 00000000 0000000000000000 00000400", CLOSED),
    (
        "00000053 0002 0004"
        " 0001 74 00000000 0000000000000000 00000400"
        " 0001 74 00000009 0000000000000000 00000400"
        " 0004 6e6f7065 00000000 0000000000000000 00000400"
        " 0001 74 00000000 00000000000003e7 00000400",
        f"00000039 0000 00000021 0000 {HELLO} {WORLD} 00000002 0003 00000002 0000 00000002 0001",
    ),
    ("00000004 0002 0000", "00000002 0000"),
    ("00000015 0004 0001 74 00000000 ffffffffffffffff 0000000a", "00000016 0000 00000002 000000000000001f" + "0" * 16),
    ("00000015 0004 0001 74 00000000 fffffffffffffffe 0000000a", "0000000e 0000 00000001 0000000000000000"),
    ("00000015 0004 0001 74 00000000 ffffffffffffffff 00000000", "00000006 0000 00000000"),
    ("00000015 0004 0001 78 00000000 ffffffffffffffff 0000000a", "00000006 0000 00000000"),
    ("00000015 0004 0001 74 00000009 ffffffffffffffff 0000000a", CLOSED),
    ("0000000a 0005 0001 63 00000005 00", "0000000a 0000 00000001 00000005"),
    ("0000000a 0005 0001 74 00000001 00", "0000000a 0000 00000001 00000002"),
    ("0000000a 0005 0001 74 00000004 00", "0000000a 0000 00000001 00000004"),
    ("0000000a 0005 0001 63 ffffffff 00", CLOSED),
    ("00000009 0006 00026d70 000178", "0000000a 0000 00000001 ffffffff"),
    ("0000000d 0006 00026d70 00056a61666b61", "0000000a 0000 00000001 00000002"),
    ("0000000d 0006 00026d70 00056a61666b61", "0000000a 0000 00000001 00000000"),
]
MULTIPRODUCE = (
    "0000003d 0003 0002 00026d70 00000000 0000000b 000000070100e8b7be4361"
    " 00026d70 00000001 00000016 00000007010071beeff962 00000007010006b9df6f63"
)


def test_the_dialogue_with_the_real_server(run: Any) -> None:
    async def test(running: RunningBroker) -> None:
        client = await Client.connect(running)
        for request in (PRODUCE_HELLO, PRODUCE_WORLD, MULTIPRODUCE):
            await client.tell(request)
        assert await client.request(fetch("mp", 1, 0)) == plain(
            "00000018 0000 00000007010071beeff962 00000007010006b9df6f63"
        )
        for request, response in DIALOGUE:
            assert await exchange(running, request) == (None if response is None else plain(response)), request
        client.close()

    run(test)


def test_an_invalid_request_closes_only_its_own_connection(run: Any) -> None:
    bad_crc = message(b"x", crc=1)
    inner = message(b"in")
    requests: list[bytes | str] = [
        "00000000",
        "ffffffff",
        (100001).to_bytes(4, "big"),
        "7fffffff 0001",
        "00000002 0007",
        "00000002 0063",
        "00000002 ffff",
        "00000001 00",
        "00000006 0001 0001 74 00",
        produce("t", 2, bytes.fromhex(HELLO)),
        produce("t", -2, bytes.fromhex(HELLO)),
        produce("../evil", 0, bytes.fromhex(HELLO)),
        produce("", 0, bytes.fromhex(HELLO)),
        produce("t", 0, bad_crc),
        produce("t", 0, bytes.fromhex(HELLO) + bad_crc),
        produce("t", 0, message(b"x", magic=0)),
        produce("t", 0, message(b"x", attributes=2)),
        produce("t", 0, message(b"x", attributes=3)),
        produce("t", 0, message(b"no gzip", attributes=1)),
        produce("t", 0, message(gzip.compress(message(b"x", crc=1)), attributes=1)),
        produce("t", 0, message(gzip.compress(inner[:-1]), attributes=1)),
        produce("t", 0, bytes.fromhex(HELLO)[:-1]),
        produce("t", 0, bytes.fromhex("ffffffff")),
        produce("t", 0, bytes.fromhex("00000005 0100000000")),
        frame(0, text16("t") + struct.pack(">ii", 0, -1)),
        frame(0, text16("t") + struct.pack(">ii", 0, 5000)),
        frame(3, struct.pack(">h", 2) + produce("t", 0, b"")[6:]),
        offsets("a/b", 0, -1),
        frame(5, text16("..") + struct.pack(">ib", 1, 0)),
        frame(5, text16("t") + struct.pack(">ib", 2**31 - 1, 0)),
        frame(5, text16("large") + struct.pack(">ib", 2**31 - 1, 0)),
        produce("__consumer_offsets", 0, bytes.fromhex(HELLO)),
        frame(5, text16("__consumer_offsets") + struct.pack(">ib", 1, 0)),
        frame(6, text16("__consumer_offsets") + text16("jafka")),
    ]

    async def test(running: RunningBroker) -> None:
        other = await Client.connect(running)
        await other.tell(PRODUCE_HELLO)
        for request in requests:
            assert await exchange(running, request) is CLOSED, request
            assert await other.request(fetch("t", 0, 0)) == plain(f"00000011 0000 {HELLO}"), request
        other.close()
        assert not (Path(running.directory).parent / "evil-0").exists()

    run(test)


def test_requests_byte_by_byte_and_many_at_once(run: Any) -> None:
    async def test(running: RunningBroker) -> None:
        client = await Client.connect(running)
        for byte in bytes.fromhex(PRODUCE_HELLO):
            client.writer.write(bytes([byte]))
            await asyncio.sleep(0)
        client.writer.write(fetch("t", 0, 0) * 100)
        expected = bytes.fromhex(plain(f"00000011 0000 {HELLO}")) * 100
        assert await asyncio.wait_for(client.reader.readexactly(len(expected)), SECONDS) == expected
        client.close()

    run(test)


def test_sets_are_kept_as_they_were_sent(run: Any) -> None:
    packed = message(
        gzip.compress(message(b"in1") + message(gzip.compress(message(b"in2")), attributes=1)), attributes=1
    )
    odd = message(b"odd", attributes=0x80)

    async def test(running: RunningBroker) -> None:
        client = await Client.connect(running)
        await client.tell(produce("t", 0, packed + odd + bytes.fromhex(HELLO)[:9]))  # the last entry is cut
        response = await client.request(fetch("t", 0, 0))
        assert response == (struct.pack(">ih", 2 + len(packed + odd), 0) + packed + odd).hex()
        client.close()
        assert kafka_values(running, "t", 0) == [b"in1", b"in2", b"odd"]
        directory = Path(running.directory) / "t-0"
        assert (directory / f"{0:020d}.jafka").read_bytes() == packed + odd
        assert sorted(path.suffix for path in directory.iterdir()) == [".jafka", ".metadata", ".positions"]

    run(test)


def test_an_empty_set_creates_the_topic(run: Any) -> None:
    async def test(running: RunningBroker) -> None:
        client = await Client.connect(running)
        await client.tell(produce("t", -1, b""))
        assert await client.request(fetch("t", 1, 0)) == "000000020000"
        client.close()

    run(test)


def test_partition_minus_one_picks_any_partition(run: Any) -> None:
    async def test(running: RunningBroker) -> None:
        client = await Client.connect(running)
        for _ in range(40):
            await client.tell(produce("t", -1, message(b"x")))
        counts = [len(kafka_values(running, "t", partition)) for partition in range(2)]
        assert sum(counts) == 40
        assert all(counts)
        client.close()

    run(test)


# ---- topics in Jafka's format, for others


def test_kafka_records_in_a_jafka_topic_are_readable_at_once_as_plain_messages(run: Any) -> None:
    settings = {**SETTINGS, "ottla.jafka.flush.messages": "500"}

    async def test(running: RunningBroker) -> None:
        client = await Client.connect(running)
        await client.tell(produce("t", 0, message(b"one", attributes=0x80)))
        kafka_append(running, "t", b"two", key=None)
        expected = message(b"one", attributes=0x80) + message(b"two")
        response: str | None = ""
        while response is not None and len(response) < 2 * (6 + len(expected)):
            response = await client.request(fetch("t", 0, 0))
        assert response == (struct.pack(">ih", 2 + len(expected), 0) + expected).hex()
        with pytest.raises(UnsupportedForMessageFormat):
            kafka_append(running, "t", b"three", key=b"k")
        client.close()

    run(test, settings)


def test_the_lite_dialect_reads_and_writes_a_jafka_topic(run: Any) -> None:
    settings = {**SETTINGS, "listeners": SETTINGS["listeners"] + ",LITE://127.0.0.1:0"}

    async def lite(running: RunningBroker, request: str) -> str:
        requester = await Client.connect(running, 3)
        requester.writer.write(bytes.fromhex(request))
        response = await asyncio.wait_for(requester.reader.read(), SECONDS)
        requester.close()
        return response.hex()

    async def test(running: RunningBroker) -> None:
        client = await Client.connect(running)
        await client.tell(PRODUCE_HELLO)
        await client.tell(produce("t", 0, message(gzip.compress(message(b"in1") + message(b"in2")), attributes=1)))
        assert await lite(running, "0002 0001 74 00000000 0000000000000001") == (
            "00000002" + "00000003" + b"in1".hex() + "00000003" + b"in2".hex()
        )
        assert await lite(running, "0005 0001 74 00000000") == f"{0:016x}{3:016x}"
        assert await lite(running, "0001 0001 74 00000000 00000001 00000001 78") == f"{1:08x}{3:016x}"
        assert kafka_values(running, "t", 0) == [b"hello", b"in1", b"in2", b"x"]
        client.close()

    run(test, settings)


def test_a_fetch_that_waits_is_woken_by_a_jafka_client(run: Any) -> None:
    async def test(running: RunningBroker) -> None:
        client = await Client.connect(running)
        await client.tell(produce("t", 0, b""))
        entry = FetchEntry("t", ZERO_TOPIC_ID, 0, 0, 1000)
        woken: asyncio.Future[list[PartitionRead]] = asyncio.get_running_loop().create_future()
        found = running.broker.fetches.fetch(FetchPlan([entry], 60_000, 1, 1000), woken.set_result)
        assert isinstance(found, Waiting)
        await client.tell(PRODUCE_HELLO)
        (read,) = await asyncio.wait_for(woken, SECONDS)
        assert [record.value for record in decode(take_bytes(read), 0, 1 << 40).records] == [b"hello"]
        client.close()

    run(test)


# ---- topics in Kafka's format


def test_records_of_a_kafka_topic_are_converted_in_order(run: Any) -> None:
    async def test(running: RunningBroker) -> None:
        running.broker.metadata.create_topics([TopicSpec("k", 1)])
        client = await Client.connect(running)
        kafka_append(running, "k", b"one", None)
        await client.tell(produce("k", 0, message(b"two", attributes=0x80)))
        kafka_append(running, "k", b"three")
        expected = message(b"one") + message(b"") + message(b"two", attributes=0x80) + message(b"three")
        assert await client.request(fetch("k", 0, 0)) == (struct.pack(">ih", 2 + len(expected), 0) + expected).hex()
        assert kafka_values(running, "k", 0) == [b"one", b"", b"two", b"three"]
        client.close()

    run(test)


def test_offset_requests_convert_one_chunk_per_time_slice(run: Any) -> None:
    """Twenty questions at once, the peer's end right behind them; time's callbacks are turns."""
    value = b"x" * 10_000

    async def test(running: RunningBroker) -> None:
        running.broker.metadata.create_topics([TopicSpec("k", 1)])
        for _ in range(20):
            kafka_append(running, "k", *[value] * 10)
        client = await Client.connect(running)
        client.writer.write(offsets("k", 0, -1, 1) * 20)
        client.writer.write_eof()
        responses = asyncio.ensure_future(client.reader.read())
        turns = 0
        async with asyncio.timeout(SECONDS):
            while not responses.done():
                await asyncio.sleep(0)
                running.advance(0)
                turns += 1
        places = [struct.unpack(">ihiq", response[:18])[3] for response in batched(responses.result(), 18)]
        assert 0 < places[0] < 2 * CHUNK_BYTES < places[-1] == 200 * len(message(value))
        assert len(places) == 20 and places == sorted(places) and turns > 2
        client.close()

    run(test, clock=BusyClock())


def batched(data: bytes, size: int) -> list[bytes]:
    return [data[start : start + size] for start in range(0, len(data), size)]


def test_offsets_stay_what_they_are_when_kafkas_log_is_trimmed(run: Any) -> None:
    async def test(running: RunningBroker) -> None:
        running.broker.metadata.create_topics([TopicSpec("k", 1)])
        client = await Client.connect(running)
        kafka_append(running, "k", b"one")
        kafka_append(running, "k", b"two")
        assert await client.request(offsets("k", 0, -1)) == plain("00000016 0000 00000002 000000000000001a" + "0" * 16)
        with suppress(Pending):
            running.broker.delete_records("k", 0, 1)
        kafka_append(running, "k", b"three")
        expected = message(b"two") + message(b"three")
        assert await client.request(fetch("k", 0, 13)) == (struct.pack(">ih", 2 + len(expected), 0) + expected).hex()
        client.close()

    run(test)


def test_offsets_stay_what_they_are_over_a_restart(tmp_path: Path) -> None:
    settings = {**SETTINGS, "log.dirs": str(tmp_path / "data"), "ottla.flush.policy": "fsync"}
    packed = message(gzip.compress(message(b"in1") + message(b"in2")), attributes=1)

    async def before() -> None:
        async with running_broker(settings) as running:
            client = await Client.connect(running)
            await client.tell(produce("t", 0, packed))
            client.close()

    async def after() -> None:
        async with running_broker(settings) as running:
            client = await Client.connect(running)
            await client.tell(produce("t", 0, message(b"more")))
            response: str | None = ""
            while response is not None and len(response) < 2 * (6 + len(packed) + 14):
                response = await client.request(fetch("t", 0, 0))
            assert response == (struct.pack(">ih", 2 + len(packed) + 14, 0) + packed + message(b"more")).hex()
            client.close()

    asyncio.run(before())
    asyncio.run(after())


def test_offsets_stay_what_they_are_when_kafkas_log_is_compacted_and_retained(tmp_path: Path) -> None:
    """Compaction takes records away that Jafka's clients have seen; what they see, and where, is left alone."""
    settings = {**SETTINGS, "log.dirs": str(tmp_path / "data"), "log.cleaner.backoff.ms": "1000"}
    configs = {"cleanup.policy": "compact,delete", "internal.segment.bytes": "200", "min.cleanable.dirty.ratio": "0.01"}
    values = [b"%02d" % number for number in range(30)]
    expected = b"".join(message(value) for value in values)

    async def seen(running: RunningBroker) -> bytes:
        client = await Client.connect(running)
        response = await client.request(fetch("k", 0, 0, 100_000))
        assert await client.request(offsets("k", 0, -1)) == f"{22:08x}{0:04x}{2:08x}{12 * len(values):016x}{0:016x}"
        client.close()
        return bytes.fromhex(response or "")[6:]

    async def compact(clock: ManualClock) -> None:
        async with running_broker(settings, clock=clock) as running:
            running.broker.metadata.create_topics([TopicSpec("k", 1, configs=list(configs.items()))])
            for value in values:
                kafka_append(running, "k", value)
            assert await seen(running) == expected
            running.advance(2)
            await until(lambda: len(kafka_values(running, "k", 0)) < 10)
            assert await seen(running) == expected
        async with running_broker(settings, clock=clock) as running:
            assert await seen(running) == expected
            running.advance(8 * 86_400)  # older than retention.ms

            def is_gone() -> bool:
                running.advance(300)  # retention waits for compaction
                return running.broker.partition("k", 0).offsets().log_start_offset == len(values)

            await until(is_gone)
            client = await Client.connect(running)
            kafka_append(running, "k", b"new")
            assert await client.request(produce("k", 0, message(b"no key"))) is CLOSED  # which compaction needs
            client = await Client.connect(running)
            assert await client.request(fetch("k", 0, 12 * len(values))) == f"{15:08x}{0:04x}" + message(b"new").hex()
            client.close()

    asyncio.run(compact(ManualClock(wall_ms=1 << 41)))


# ---- flushes


def test_messages_are_readable_only_after_the_flush_count_or_interval(run: Any) -> None:
    settings = {**SETTINGS, "ottla.jafka.flush.messages": "3", "ottla.jafka.flush.ms": "1000"}

    async def test(running: RunningBroker) -> None:
        client = await Client.connect(running)
        await client.tell(PRODUCE_HELLO)
        assert await client.request(fetch("t", 0, 0)) == "000000020000"
        assert await client.request(fetch("t", 0, 15)) == "000000020001"
        running.advance(1.1)
        assert await client.request(fetch("t", 0, 0)) == plain(f"00000011 0000 {HELLO}")
        for _ in range(3):
            await client.tell(PRODUCE_WORLD)
        assert await client.request(fetch("t", 0, 15, 16)) == plain(f"00000012 0000 {WORLD}")
        client.close()

    run(test, settings, ManualClock(START_WALL_MS))


def test_flush_interval_and_retention_can_be_set_per_topic(run: Any) -> None:
    settings = {
        **SETTINGS,
        "ottla.jafka.flush.messages": "3",
        "ottla.jafka.flush.ms": "1000",
        "ottla.jafka.flush.intervals": "t:5000",
        "ottla.jafka.retention.hours": "t:2",
    }

    async def test(running: RunningBroker) -> None:
        client = await Client.connect(running)
        await client.tell(PRODUCE_HELLO + produce("other", 0, bytes.fromhex(HELLO)).hex())
        running.advance(1.1)
        assert await client.request(fetch("other", 0, 0)) == plain(f"00000011 0000 {HELLO}")
        assert await client.request(fetch("t", 0, 0)) == "000000020000"
        running.advance(4)
        assert await client.request(fetch("t", 0, 0)) == plain(f"00000011 0000 {HELLO}")
        configs = [running.broker.partition(topic, 0).config for topic in ("t", "other")]
        assert [config.retention_ms for config in configs] == [2 * 3_600_000, 168 * 3_600_000]
        client.close()

    run(test, settings, ManualClock(START_WALL_MS))


# ---- HTTP


async def http(running: RunningBroker, request: bytes) -> bytes:
    client = await Client.connect(running, 2)
    client.writer.write(request)
    response = await asyncio.wait_for(client.reader.read(), SECONDS)
    client.close()
    return response


def test_a_post_is_one_message(run: Any) -> None:
    head = b"POST /any HTTP/1.1\r\nkey: PRODUCE\r\ntopic: t\r\npartition: 1\r\n"

    async def test(running: RunningBroker) -> None:
        response = await http(
            running,
            head + b"Content-Length: 3\r\n\r\none" + head + b"Connection: close\r\ncontent-length: 3\r\n\r\ntwo",
        )
        assert response.count(b"HTTP/1.1 200 OK\r\nContent-Type: text/plain; charset=UTF-8\r\n") == 2
        assert response.endswith(b"\r\n\r\nOK")
        assert kafka_values(running, "t", 1) == [b"one", b"two"]
        ignored = head.replace(b"PRODUCE", b"FETCH") + b"Connection: close\r\n\r\n"
        assert (await http(running, ignored)).endswith(b"OK")

    run(test)


def test_other_methods_and_everything_else_over_http(run: Any, caplog: pytest.LogCaptureFixture) -> None:
    good = b"POST / HTTP/1.1\r\nkey: PRODUCE\r\ntopic: t\r\npartition: 0\r\n"
    refused = [
        good.replace(b"partition: 0\r\n", b"") + b"\r\n",
        good.replace(b"partition: 0", b"partition: 1025") + b"\r\n",
        good.replace(b"PRODUCE", b"NOTHING") + b"\r\n",
        good.replace(b"topic: t", b"topic: ../t") + b"\r\n",
        good.replace(b"partition: 0", b"partition: " + b"0" * 5000) + b"\r\n",
        good.replace(b"topic: t", b"topic: __consumer_offsets") + b"\r\n",
        good + b"Content-Length: 999999999999\r\n\r\n",
        good + b"Content-Length: " + b"0" * 5000 + b"\r\n\r\n",
        good + b"Content-Length: -1\r\n\r\n",
        good + b"Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        b"no http at all\r\n\r\n",
        b"x" * 20000,
    ]

    async def test(running: RunningBroker) -> None:
        response = await http(running, b"GET / HTTP/1.1\r\n\r\n")
        assert response.startswith(b"HTTP/1.1 405 ")
        assert response.endswith(b"POST METHOD REQUIRED")
        for request in refused:
            try:
                assert await http(running, request) == b"", request[:80]
            except ConnectionResetError:
                continue

    run(test)
    assert not [record for record in caplog.records if record.levelname == "ERROR"]
