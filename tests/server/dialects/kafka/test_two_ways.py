"""Produce requests get the same responses and leave the same log whichever of the two ways they go.

A request with a tagged field that nobody knows is not of the usual form, and means the same (KIP-482). So one session
is sent requests as they are, cut anywhere, and another one the same with such a field, one by one.
"""

import os
from pathlib import Path
from random import Random
from typing import Any

import pytest

from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.connection import SCRATCH_BYTES
from ottla.common.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.compression import Codec
from ottla.errors import CorruptMessage, KafkaStorageError
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.dialects.kafka.admission import Interceptor
from tests.server.dialects.kafka.conversation import Conversation
from tests.server.dialects.kafka.handlers.harness import HandlerHarness
from tests.server.storage.harness import ManualOffload
from tests.support.batches import writable_batch

TOPICS = (
    ("plain", ()),
    ("timed", (("message.timestamp.type", "LogAppendTime"),)),
    ("keyed", (("cleanup.policy", "compact"),)),
)
PARTITIONS = 4
UNKNOWN_TAG = b"\x01\x63\x00"
"""One tagged field, number 99, without bytes; in place of the byte that says that there is none."""
TOPIC_ID_FROM = 13


class Side:
    """A broker and a connection to it."""

    def __init__(self, directory: Path, policy: str) -> None:
        self.directory = directory
        self.disk = ManualOffload()
        harness = HandlerHarness(directory, self.disk if policy == "fsync" else None)
        harness.controller.create_topics([TopicSpec(name, PARTITIONS, 1, configs=configs) for name, configs in TOPICS])
        self.connection = Conversation(harness)
        self.topic_ids = {topic: known.topic_id for topic, _ in TOPICS if (known := harness.broker.find_topic(topic))}

    def frame(self, version: int, acks: int, topic: str, partition: int, *batches: bytes) -> bytes:
        """Further batches go to the following partitions."""
        data = [PartitionProduceData(index=partition + at, records=records) for at, records in enumerate(batches)]
        if version >= TOPIC_ID_FROM:
            named = TopicProduceData(topic_id=self.topic_ids.get(topic, b"id of no topic.."), partition_data=data)
        else:
            named = TopicProduceData(name=topic, partition_data=data)
        request = ProduceRequest(acks=acks, timeout_ms=5, topic_data=[named])
        return self.connection.frame(ApiKey.PRODUCE, version, request, expects_response=acks != 0)

    def rows(self) -> list[tuple[Any, ...]]:
        """The responses since the last call, without ids, which differ from side to side."""
        self.disk.run_all()
        rows = []
        for response in self.connection.responses():
            assert isinstance(response.message, ProduceResponse)
            for topic in response.message.responses:
                assert topic.name or topic.topic_id in {*self.topic_ids.values(), b"id of no topic.."}
                rows += [(response.correlation_id, topic.name, repr(row)) for row in topic.partition_responses]
        return rows

    def logs(self) -> dict[str, bytes]:
        return {str(path.relative_to(self.directory)): path.read_bytes() for path in self.directory.rglob("*.log")}


def tagged(frame: bytes) -> bytes:
    assert frame.endswith(b"\0")
    return (len(frame) - 4 + 2).to_bytes(4, "big") + frame[4:-1] + UNKNOWN_TAG


def random_batch(random: Random, next_sequence: dict[int, int], *, is_sound: bool = False) -> bytes:
    producer_id = -1 if is_sound else random.choice((-1, -1, 7, 8))
    sequence = -1
    if producer_id >= 0:
        sequence = max(0, next_sequence.get(producer_id, 0) + random.choice((0, 0, 0, 0, 0, 0, -1, 1)))
    builder = BatchBuilder(
        codec=random.choice((Codec.NONE,) * 6 + (Codec.GZIP,)),
        producer_id=producer_id,
        producer_epoch=0 if producer_id >= 0 else -1,
        base_sequence=sequence,
    )
    count = random.choice((1, 1, 3))
    for _ in range(count):
        key = random.choice((b"k", b"k", b"k", None))
        builder.append(1_750_000_000_000, key, bytes(random.choice((5, 300, 20_000, SCRATCH_BYTES))))
    if producer_id >= 0:
        next_sequence[producer_id] = sequence + count
    records = bytearray(builder.build())
    if not is_sound and random.random() < 0.1:
        records[random.randrange(len(records))] ^= 1 << random.randrange(8)
    return bytes(records)


def choose_request(random: Random, next_sequence: dict[int, int]) -> tuple[Any, ...]:
    is_odd = random.random() < 0.1
    version = random.choice((9, 10, 13))
    if random.random() < 0.05:  # what goes wrong with acks=0 ends the connection
        return version, 0, "plain", 0, random_batch(random, {}, is_sound=True)
    acks = random.choice((1, 5)) if is_odd else random.choice((1, 1, -1))
    topic = random.choice(("nowhere", "timed", "keyed") if is_odd else ("plain", "plain", "plain", "timed", "keyed"))
    partition = random.choice((0, 1, PARTITIONS, -1)) if is_odd else random.choice((0, 0, 0, 1))
    count = random.choice((1, 1, 1, 2, 3))
    return version, acks, topic, partition, *(random_batch(random, next_sequence) for _ in range(count))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_fast_and_general_path_give_the_same_responses_and_logs(tmp_path: Path, seed: int) -> None:
    random, policy = Random(seed), "os" if seed % 3 else "fsync"
    usual, general = Side(tmp_path / "usual", policy), Side(tmp_path / "general", policy)
    next_sequence: dict[int, int] = {}
    stream = bytearray()
    expected: list[tuple[Any, ...]] = []
    while len(expected) < 150:
        request = choose_request(random, next_sequence)
        stream += usual.frame(*request)
        general.connection.send(tagged(general.frame(*request)))
        expected += general.rows()

    while stream:
        size_bytes = random.choice((3, 100, 5_000, 100_000, 1_000_000))
        usual.connection.send(bytes(stream[:size_bytes]))
        del stream[:size_bytes]
        if random.random() < 0.3:
            usual.disk.run_all()

    assert usual.rows() == expected
    assert not usual.connection.channel.is_closed
    assert usual.logs() == general.logs()
    assert sum("error_code=0" in row[2] for row in expected) > 50, "many were taken"


class PathCounter(Interceptor):
    fast_requests = 0

    def allows_fast_path(self, context):
        return True

    def on_fast_path(self, context, requests, request_bytes, seconds):
        self.fast_requests += requests


@pytest.mark.parametrize("acks", [1, -1])
@pytest.mark.parametrize("flush_fails", [False, True])
def test_the_fast_path_responds_after_the_flush_and_reports_its_failure(tmp_path, acks, flush_fails):
    builder = BatchBuilder()
    builder.append(1_750_000_000_000, None, b"value")
    results = []
    for fast_requests, mark in [(4, bytes), (0, tagged)]:
        side, counter = Side(tmp_path / str(fast_requests), "fsync"), PathCounter()
        side.connection.session._admission.attach(counter)
        side.disk.run_all()
        for _ in range(2):
            side.connection.send(
                b"".join(mark(side.frame(9, acks, "plain", 0, bytes(builder.build()))) for _ in range(2))
            )
        side.disk.run_loop()
        assert (side.connection.responses(), counter.fast_requests) == ([], fast_requests)
        if flush_fails:
            side.disk.work.popleft()[1](OSError("the disk failed"))
        results.append(side.rows())

    assert results[0] == results[1]
    assert [f"error_code={KafkaStorageError.code}" in row for _, _, row in results[0]] == [flush_fails] * 4


@pytest.mark.parametrize("policy", ["os", "fsync"])
@pytest.mark.parametrize("corrupt", [None, 0, 1, 2])
def test_a_request_for_several_partitions_appends_each_batch_once(tmp_path, policy, corrupt):
    side, counter = Side(tmp_path, policy), PathCounter()
    side.connection.session._admission.attach(counter)
    batches = [bytes(writable_batch(b"value"))] * 3
    side.connection.send(side.frame(13, -1, "plain", 0, *batches))  # first appends take the general path
    side.rows()
    counter.fast_requests = 0
    mixed = [records[:-1] + b"!" if at == corrupt else records for at, records in enumerate(batches)]

    side.connection.send(side.frame(13, -1, "plain", 0, *mixed) + side.frame(13, -1, "plain", 0, *batches))

    assert policy == "os" or side.connection.responses() == []
    side.disk.run_all()
    results = [
        [(row.error_code, row.base_offset) for row in response.message.responses[0].partition_responses]
        for response in side.connection.responses()
    ]
    assert results[0] == [(CorruptMessage.code, -1) if at == corrupt else (0, 1) for at in range(3)]
    assert results[1] == [(0, 1 if at == corrupt else 2) for at in range(3)]
    assert counter.fast_requests == (2 if corrupt is None else 1)


def test_slow_appends_to_several_partitions_yield_to_other_connections(tmp_path, monkeypatch):
    side = Side(tmp_path, "os")
    batches = [bytes(writable_batch(b"value"))] * PARTITIONS
    side.connection.send(side.frame(13, -1, "plain", 0, *batches))
    side.rows()
    write = os.write
    monkeypatch.setattr(os, "write", lambda *arguments: side.connection.harness.clock.advance(1) or write(*arguments))

    side.connection.send(side.frame(13, -1, "plain", 0, *batches))

    assert side.connection.responses() == []
    for _ in batches:
        side.connection.harness.advance(0)
    assert ["base_offset=1," in row for _, _, row in side.rows()] == [True] * PARTITIONS


@pytest.mark.parametrize("codec", [Codec.GZIP, Codec.SNAPPY, Codec.LZ4, Codec.ZSTD])
def test_compressed_batches_take_the_fast_path_unless_they_are_large_or_the_version_is_old(tmp_path, codec):
    side, counter = Side(tmp_path, "os"), PathCounter()
    side.connection.session._admission.attach(counter)
    frames = b""
    for version, size_bytes in [(9, 100), (9, 100), (9, 1024 * 1024), (9, 100), (6, 100)]:
        builder = BatchBuilder(codec=codec)
        builder.append(1_750_000_000_000, None, bytes(size_bytes))
        frames += side.frame(version, -1, "plain", 0, bytes(builder.build()))

    side.connection.send(frames)

    offsets = [
        response.message.responses[0].partition_responses[0].base_offset for response in side.connection.responses()
    ]
    assert offsets == [0, 1, 2, 3, -1 if codec is Codec.ZSTD else 4]
    assert counter.fast_requests == 3
