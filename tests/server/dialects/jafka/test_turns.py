"""Large requests of Jafka's clients, on a loop on which every look at the time takes some: others get their turn."""

import asyncio
import gzip
import struct
from collections.abc import Awaitable, Callable
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from ottla.common.records.jafka import PIECE_BYTES
from ottla.errors import UnknownTopicOrPartition
from ottla.server.broker.adapters.jafka_topics import JafkaTopics, JafkaTopicSettings
from ottla.server.broker.adapters.value_reader import read_values
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.runtime.time_slices import run_to_completion
from ottla.testing.cluster import RunningBroker, running_broker
from tests.server.dialects.jafka.harness import (
    SECONDS,
    SETTINGS,
    Client,
    fetch,
    frame,
    kafka_append,
    message,
    offsets,
    produce,
    text16,
)
from tests.support.turns import BusyClock

LARGE_LIMITS = {"listener.name.jafka.socket.request.max.bytes": "100000000", "ottla.jafka.file.size": "1000000000"}


@pytest.fixture
def run(tmp_path: Path) -> Callable[[Callable[[RunningBroker], Awaitable[None]]], None]:
    def runner(test: Callable[[RunningBroker], Awaitable[None]]) -> None:
        async def main() -> None:
            settings = SETTINGS | LARGE_LIMITS | {"log.dirs": str(tmp_path)}
            async with running_broker(settings, clock=BusyClock()) as running, asyncio.timeout(6 * SECONDS):
                await test(running)

        asyncio.run(main())

    return runner


async def turns_for(running: RunningBroker, request: bytes, size_bytes: int) -> tuple[bytes, int]:
    """Return a request's response and the number of time slices it took. Another client is served first."""
    client, other = await Client.connect(running), await Client.connect(running)
    client.writer.write(request)
    response = asyncio.ensure_future(client.reader.readexactly(size_bytes))
    question = asyncio.ensure_future(other.request(offsets("nobody", 0, -1)))
    turns = 0
    while not response.done():
        await asyncio.sleep(0)
        running.advance(0)
        turns += 1
    assert question.done() and question.result() == "00000006000000000000"
    client.close()
    other.close()
    return response.result(), turns


async def in_turns(running: RunningBroker, call: Awaitable[Any]) -> Any:
    response = asyncio.ensure_future(call)
    while not response.done():
        await asyncio.sleep(0)
        running.advance(0)
    return response.result()


async def end_of(running: RunningBroker, topic: str) -> int:
    client = await Client.connect(running)
    response = await in_turns(running, client.request(offsets(topic, 0, -1, 1)))
    client.close()
    return int(response[-16:], 16)


def all_values(running: RunningBroker, topic: str) -> list[bytes]:
    """Return what Kafka's clients see in partition 0, however much that is."""
    values: list[bytes] = []
    partition = running.broker.partition(topic, 0)
    while len(values) < partition.offsets().high_watermark:
        values += read_values(partition, len(values)).values
    return values


def test_a_large_multiproduce_is_spread_over_time_slices(run: Any) -> None:
    async def test(running: RunningBroker) -> None:
        parts = b"".join(
            text16("t") + struct.pack(">ii", 0, len(one)) + one for one in (message(b"%d" % n) for n in range(300))
        )
        request = frame(3, struct.pack(">h", 300) + parts) + offsets("t", 0, -1, 1)
        response, turns = await turns_for(running, request, 18)
        assert turns > 300 / 10
        assert int.from_bytes(response[-8:]) == sum(len(message(b"%d" % n)) for n in range(300))
        assert all_values(running, "t") == [b"%d" % n for n in range(300)]

    run(test)


def test_a_large_multifetch_is_spread_over_time_slices(run: Any) -> None:
    async def test(running: RunningBroker) -> None:
        client = await Client.connect(running)
        await in_turns(running, client.tell(produce("t", 0, message(b"v"))))
        client.close()
        parts = b"".join(fetch("t", 0, 0)[6:] for _ in range(300))
        one = struct.pack(">ih", 2 + len(message(b"v")), 0) + message(b"v")
        response, turns = await turns_for(running, frame(2, struct.pack(">h", 300) + parts), 6 + 300 * len(one))
        assert turns > 300 / 10 and response[6:] == one * 300

    run(test)


def test_pipelined_requests_are_spread_over_time_slices(run: Any) -> None:
    async def test(running: RunningBroker) -> None:
        creates = b"".join(frame(5, text16(f"t{number}") + struct.pack(">ib", 1, 0)) for number in range(40))
        response, turns = await turns_for(running, creates, 40 * 14)
        assert turns > 40 / 6 and response == struct.pack(">ihii", 10, 0, 1, 1) * 40

    run(test)


@pytest.mark.slow
@pytest.mark.parametrize("is_kafka_topic", [False, True])
@pytest.mark.parametrize("is_packed", [False, True])
def test_a_large_set_is_checked_and_appended_in_steps(run: Any, is_kafka_topic: bool, is_packed: bool) -> None:
    values = [bytes([65 + number % 26]) * 1000 for number in range(2 * PIECE_BYTES // 1000)]
    inner = [b"".join(message(value) for value in values[at : at + 500]) for at in range(0, len(values), 500)]
    data = b"".join(message(gzip.compress(one), attributes=1) if is_packed else one for one in inner)

    async def test(running: RunningBroker) -> None:
        if is_kafka_topic:
            running.broker.metadata.create_topics([TopicSpec("t", 1)])
        _, turns = await turns_for(running, produce("t", 0, data + b"cut") + offsets("x", 0, -1, 1), 10)
        assert turns > len(values) / 256 / 5
        assert all_values(running, "t") == values
        if not is_kafka_topic:
            assert await end_of(running, "t") == len(data)

    run(test)


@pytest.mark.parametrize("is_kafka_topic", [False, True])
def test_a_large_set_with_a_corrupt_end_appends_nothing(run: Any, is_kafka_topic: bool) -> None:
    data = message(bytes(1000)) * (2 * PIECE_BYTES // 1000) + message(b"x", crc=1)

    async def test(running: RunningBroker) -> None:
        if is_kafka_topic:
            running.broker.metadata.create_topics([TopicSpec("t", 1)])
        client = await Client.connect(running)
        assert await in_turns(running, client.request(produce("t", 0, data))) is None
        assert (running.broker.find_topic("t") is not None) == is_kafka_topic
        assert not is_kafka_topic or all_values(running, "t") == []
        client.close()

    run(test)


def test_a_set_is_refused_if_its_topic_is_created_in_kafkas_format_during_its_check(run: Any) -> None:
    """The check has then collected no records, and the topic's limits have not been applied."""
    data = message(bytes(1000)) * (4 * PIECE_BYTES // 1000)

    async def test(running: RunningBroker) -> None:
        broker = running.broker
        topics = JafkaTopics(broker, None, JafkaTopicSettings.from_config(running.server.config))
        steps = topics.produce("t", lambda: broker.partition("t", 0), data)
        next(steps)
        broker.metadata.create_topics([TopicSpec("t", 1)])
        with pytest.raises(UnknownTopicOrPartition, match="recreated"):
            run_to_completion(steps)
        assert broker.partition("t", 0).offsets().log_end_offset == 0

    run(test)


def test_a_started_produce_completes_after_its_client_disconnects(run: Any) -> None:
    data = message(bytes(1000)) * (2 * PIECE_BYTES // 1000)

    async def test(running: RunningBroker) -> None:
        running.broker.metadata.create_topics([TopicSpec("t", 1)])
        client = await Client.connect(running)
        client.writer.write(produce("t", 0, data))
        await client.writer.drain()
        client.writer.write_eof()
        client.close()
        while len(all_values(running, "t")) < 2 * PIECE_BYTES // 1000:
            await asyncio.sleep(0)
            running.advance(0)

    run(test)


@pytest.mark.parametrize("request_bytes", [fetch("t", 0, 0), offsets("t", 0, -1, 1)], ids=["fetch", "offsets"])
def test_kafka_records_are_converted_while_other_work_fills_every_time_slice(run: Any, request_bytes: bytes) -> None:
    async def test(running: RunningBroker) -> None:
        running.broker.metadata.create_topics([TopicSpec("t", 1)])
        client = await Client.connect(running)
        empty = await in_turns(running, client.request(request_bytes))
        kafka_append(running, "t", b"value")
        load = (None for _ in count())
        running.broker.time_slices.run(load, lambda _: None, pytest.fail)
        response = await in_turns(running, client.request(request_bytes))
        load.close()
        client.close()
        assert response != empty

    run(test)
