"""One Kafka connection without a socket: the order of responses, what waits, and what closes the connection."""

import os
import struct
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest

from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.connection import FrameReader, ReceiveBuffers, ReceivedResponse
from ottla.common.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from ottla.common.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from ottla.common.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from ottla.common.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.compression import Codec
from ottla.errors import CorruptMessage, InvalidFetchSessionEpoch, OutOfOrderSequenceNumber, UnknownTopicId
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.metadata.delete_topics import TopicReference
from ottla.server.broker.runtime.time_slices import TimeSlices
from ottla.server.dialects.kafka.admission import Interceptor
from ottla.server.dialects.kafka.cluster_gate import run_handler
from ottla.server.dialects.kafka.handlers.produce_fast_path import RUN_REQUESTS
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.server.dialects.kafka.router import Router
from ottla.server.dialects.kafka.session import HELD_BYTES, MAX_ELEMENTS, MAX_INLINE_ELEMENTS, KafkaSession
from ottla.server.dialects.session import Part, Peer
from ottla.server.storage.log.segment import SPAN_FROM_BYTES
from tests.server.dialects.kafka.conversation import (
    TOPIC,
    Conversation,
    RecordingChannel,
    base_offsets,
    batch,
    fetch,
    produce,
)
from tests.server.dialects.kafka.handlers.harness import HandlerHarness
from tests.server.storage.harness import ManualOffload
from tests.support.batches import writable_batch
from tests.support.turns import BusyClock
from tests.support.wire import produce_request


@pytest.fixture
def connection(tmp_path: Path) -> Conversation:
    harness = HandlerHarness(tmp_path)
    harness.controller.create_topics([TopicSpec(TOPIC, 1, 1)])
    return Conversation(harness)


def test_pipelined_requests_get_their_responses_in_order(connection: Conversation) -> None:
    connection.send(b"".join(connection.frame(ApiKey.PRODUCE, 9, produce(acks=1)) for _ in range(3)))

    assert base_offsets(connection.responses()) == [0, 1, 2]


def test_a_produced_batch_is_fetched_byte_for_byte(connection: Conversation) -> None:
    connection.send(
        connection.frame(ApiKey.PRODUCE, 9, produce(b"hello", acks=1)) + connection.frame(ApiKey.FETCH, 12, fetch())
    )

    _, response = connection.responses()
    assert isinstance(response.message, FetchResponse)
    records = response.message.responses[0].partitions[0].records
    assert isinstance(records, memoryview)
    assert bytes(records[12:16]) == struct.pack(">i", 0), "the leader epoch was stamped"
    assert bytes(records[16:]) == batch(b"hello")[16:]


def test_a_waiting_fetch_delays_later_requests_of_its_connection(connection: Conversation) -> None:
    connection.send(
        connection.frame(ApiKey.FETCH, 12, fetch()) + connection.frame(ApiKey.API_VERSIONS, 0, ApiVersionsRequest())
    )
    assert connection.responses() == []

    other = Conversation(connection.harness)
    other.send(other.frame(ApiKey.PRODUCE, 9, produce(acks=1)))
    connection.harness.broker.offload.run_loop()

    first, second = connection.responses()
    assert isinstance(first.message, FetchResponse)
    assert isinstance(second.message, ApiVersionsResponse)


def test_a_waiting_fetch_fails_if_its_session_has_advanced(connection: Conversation, tmp_path: Path) -> None:
    """Otherwise the session would assume that the later fetch's client has seen this response."""
    harness = connection.harness
    opening = fetch()
    opening.session_epoch = 0
    connection.send(connection.frame(ApiKey.FETCH, 12, opening))
    harness.advance(1)
    (opened,) = connection.responses()
    assert isinstance(opened.message, FetchResponse)
    session_id = opened.message.session_id

    def following(epoch: int) -> FetchRequest:
        return FetchRequest(max_wait_ms=500, min_bytes=1, session_id=session_id, session_epoch=epoch)

    connection.send(connection.frame(ApiKey.FETCH, 12, following(1)))
    other, writer = Conversation(harness), Conversation(harness)
    other.send(other.frame(ApiKey.FETCH, 12, following(2)))
    writer.send(writer.frame(ApiKey.PRODUCE, 9, produce(bytes(SPAN_FROM_BYTES), acks=1)))

    (response,), (later,) = connection.responses(), other.responses()
    assert isinstance(response.message, FetchResponse)
    assert (response.message.error_code, response.message.responses) == (InvalidFetchSessionEpoch.code, [])
    assert response.message.session_id == session_id
    assert isinstance(later.message, FetchResponse)
    assert later.message.responses[0].partitions[0].high_watermark == 1
    harness.controller.delete_topics([TopicReference(name=TOPIC)])
    assert not [path for path in open_files() if str(tmp_path) in path and f"/{TOPIC}-0" in path], "all is given back"


def open_files() -> Iterator[str]:
    for name in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):
            yield os.readlink(f"/proc/self/fd/{name}")


def test_reading_pauses_above_held_bytes_while_a_request_waits(connection: Conversation) -> None:
    connection.send(connection.frame(ApiKey.FETCH, 12, fetch()))
    connection.send(bytes(HELD_BYTES))
    assert connection.channel.is_reading

    connection.send(bytes(1))

    assert not connection.channel.is_reading


def test_no_request_starts_while_the_channel_is_congested(connection: Conversation) -> None:
    connection.channel.is_congested = True
    connection.send(connection.frame(ApiKey.PRODUCE, 9, produce(acks=1)))
    assert connection.harness.broker.partition(TOPIC, 0).offsets().log_end_offset == 0

    connection.channel.is_congested = False
    connection.session.resume()

    assert base_offsets(connection.responses()) == [0]


def test_acks_0_gets_no_response(connection: Conversation) -> None:
    connection.send(connection.frame(ApiKey.PRODUCE, 9, produce(acks=0), expects_response=False))
    connection.send(connection.frame(ApiKey.PRODUCE, 9, produce(acks=1)))

    assert base_offsets(connection.responses()) == [1]


def test_an_error_with_acks_0_ends_the_connection(connection: Conversation) -> None:
    connection.send(connection.frame(ApiKey.PRODUCE, 9, produce(acks=0, topic="nowhere"), expects_response=False))

    assert connection.channel.is_closed
    assert connection.responses() == []


def test_earlier_responses_are_sent_before_an_invalid_frame_closes_the_connection(connection: Conversation) -> None:
    connection.send(connection.frame(ApiKey.PRODUCE, 9, produce(acks=1)) + b"\xff\xff\xff\xff")

    assert connection.channel.is_closed
    assert base_offsets(connection.responses()) == [0]


@pytest.mark.parametrize(
    "frame",
    [
        "ffffffff",
        "00000000",
        "00000007" + "00" * 7,
        "0000000a" + "03e7" + "0000" + "00000000" + "ffff",  # there is no API 999
        "0000000a" + "0000" + "0002" + "00000000" + "ffff",  # Produce v2 is announced and not served
        "0000000a" + "0003" + "0001" + "00000000" + "ffff",  # Metadata v1 without a body
    ],
)
def test_an_invalid_request_closes_the_connection(connection: Conversation, frame: str) -> None:
    connection.send(bytes.fromhex(frame))

    assert connection.channel.is_closed
    assert connection.responses() == []


@pytest.mark.parametrize("version", [6, 99, 32767, -1])
def test_api_versions_gets_a_response_in_every_version(connection: Conversation, version: int) -> None:
    tags = b"\x00" if version > 0 else b""
    body = struct.pack(">hhih", 18, version, 0, -1) + tags
    connection.send(struct.pack(">i", len(body)) + body)

    assert connection.channel.said[8:] == bytes.fromhex("002300000001001200000005")
    assert not connection.channel.is_closed


def test_shutdown_completes_a_waiting_fetch_at_once(connection: Conversation) -> None:
    connection.send(connection.frame(ApiKey.FETCH, 12, fetch()))

    connection.session.finish()

    (response,) = connection.responses()
    assert isinstance(response.message, FetchResponse)
    assert connection.channel.is_closed


def test_a_disconnect_cancels_a_waiting_fetch(connection: Conversation) -> None:
    connection.send(connection.frame(ApiKey.FETCH, 12, fetch()))

    connection.session.lost()
    other = Conversation(connection.harness)
    other.send(other.frame(ApiKey.PRODUCE, 9, produce(acks=1)))

    assert connection.channel.said == b""
    assert base_offsets(other.responses()) == [0]


def test_an_idle_session_is_closed_at_once_when_the_server_stops(connection: Conversation) -> None:
    connection.session.finish()

    assert connection.channel.is_closed


def test_an_unsupported_version_closes_the_connection(connection: Conversation) -> None:
    frame = bytearray(connection.frame(ApiKey.LIST_OFFSETS, 1, ListOffsetsRequest(replica_id=-1)))
    frame[6:8] = struct.pack(">h", 12)
    connection.send(bytes(frame))

    assert connection.channel.is_closed


def random_frames(connection: Conversation, rng: Random, count: int) -> list[bytes]:
    """Requests of all kinds that a producer's connection may have in one read, most of them usual."""
    frames = []
    sequence = 0
    for _ in range(count):
        kind = rng.choice(["plain"] * 8 + ["idempotent", "damaged", "offset", "unknown", "silent", "versions", "list"])
        builder = BatchBuilder()
        if kind == "idempotent":
            builder = BatchBuilder(producer_id=9, producer_epoch=0, base_sequence=sequence)
            sequence += 1
        for _ in range(rng.choice([1, 2, 30])):
            builder.append(1_750_000_000_000 + rng.randrange(1000), None, b"v" * rng.choice([1, 50, 700]))
        records = bytearray(builder.build())
        if kind == "damaged":
            records[-1] ^= 1
        elif kind == "offset":
            records[7] = 5
        data = PartitionProduceData(index=rng.choice([0, 0, 0, 0, 1, 7]), records=bytes(records))
        topic = TopicProduceData(name="nowhere" if kind == "unknown" else TOPIC, partition_data=[data])
        request: Message = ProduceRequest(acks=rng.choice([1, 1, 1, 1, -1]), timeout_ms=1000, topic_data=[topic])
        key, version = ApiKey.PRODUCE, 9
        if kind == "silent":
            request = ProduceRequest(acks=0, timeout_ms=1000, topic_data=[topic])
            data.index = 0
        elif kind == "versions":
            key, version, request = ApiKey.API_VERSIONS, 0, ApiVersionsRequest()
        elif kind == "list":
            partition = ListOffsetsPartition(partition_index=0, timestamp=-1)
            listed = ListOffsetsTopic(name=TOPIC, partitions=[partition])
            key, version, request = ApiKey.LIST_OFFSETS, 5, ListOffsetsRequest(topics=[listed])
        frames.append(connection.frame(key, version, request, expects_response=kind != "silent"))
    return frames


OF_TOPICS: tuple[dict[str, str], ...] = (
    {},
    {"internal.segment.bytes": "25000"},
    {"internal.segment.bytes": "25000", "message.timestamp.type": "LogAppendTime"},
    {"message.timestamp.type": "LogAppendTime"},
    {"internal.segment.bytes": "25000", "compression.type": "gzip"},
)


@pytest.mark.slow
@pytest.mark.parametrize("configs", OF_TOPICS, ids=["plain", "rolling", "rolling append time", "append time", "packed"])
@pytest.mark.parametrize("seed", range(12))
def test_requests_of_one_read_have_the_same_effects_as_one_by_one(
    tmp_path: Path, seed: int, configs: dict[str, str]
) -> None:
    """Pipelined batches share one write, which does not change their responses."""
    rng = Random(seed)
    said, kept = [], []
    settings = {"log.segment.bytes": "1048576", "log.index.interval.bytes": "200", "auto.create.topics.enable": "false"}
    frames = random_frames(Conversation(HandlerHarness(tmp_path / "frames")), rng, 40)
    for name, pieces in (("together", [b"".join(frames)]), ("one by one", frames)):
        harness = HandlerHarness(tmp_path / name, None, **settings)
        harness.controller.create_topics([TopicSpec(TOPIC, 2, 1, configs=tuple(configs.items()))])
        connection = Conversation(harness)
        for piece in pieces:
            connection.send(piece)
            harness.broker.offload.run_all()  # it compresses the large batches
        said.append(bytes(connection.channel.said))
        logs = sorted((tmp_path / name).glob(f"{TOPIC}-*/*.log"))
        kept.append([log.read_bytes() for log in logs])
        assert not connection.channel.is_closed
    assert said[0] == said[1]
    assert kept[0] == kept[1]
    assert len(kept[0]) >= 2
    assert all(kept[0])


def test_pipelined_batches_of_one_partition_are_one_write(
    connection: Conversation, monkeypatch: pytest.MonkeyPatch
) -> None:
    writes: list[int] = []
    writev = os.writev

    def note(descriptor: int, parts: Sequence[memoryview]) -> int:
        writes.append(len(parts))
        return writev(descriptor, parts)

    monkeypatch.setattr(os, "writev", note)
    connection.send(connection.frame(ApiKey.PRODUCE, 9, produce(acks=1)))

    connection.send(b"".join(connection.frame(ApiKey.PRODUCE, 9, produce(acks=1)) for _ in range(RUN_REQUESTS + 3)))

    assert writes == [RUN_REQUESTS, 3]
    assert base_offsets(connection.responses()) == list(range(RUN_REQUESTS + 4))


@pytest.mark.parametrize("version", [9, 13])
def test_a_rejected_batch_does_not_affect_pipelined_ones(connection: Conversation, version: int) -> None:
    """Those before it and behind it are appended in their order, whatever way they go."""
    topic = connection.harness.broker.find_topic(TOPIC)
    assert topic is not None
    known: dict[str, Any] = {"topic_id": topic.topic_id} if version == 13 else {"name": TOPIC}
    frames = []
    for number in range(6):
        records = bytearray(batch(b"%d" % number))
        if number in (0, 3):
            records[-1] ^= 1
        data = PartitionProduceData(index=0, records=bytes(records))
        request = ProduceRequest(acks=1, timeout_ms=5, topic_data=[TopicProduceData(partition_data=[data], **known)])
        frames.append(connection.frame(ApiKey.PRODUCE, version, request))
    connection.send(b"".join(frames))

    rows = []
    for response in connection.responses():
        assert isinstance(response.message, ProduceResponse)
        row = response.message.responses[0].partition_responses[0]
        rows.append((row.error_code, row.base_offset))
    assert rows == [(CorruptMessage.code, -1), (0, 0), (0, 1), (CorruptMessage.code, -1), (0, 2), (0, 3)]


class CallbackChannel(RecordingChannel):
    """A channel that calls a function as soon as the session writes."""

    def __init__(self, act: Callable[[], object]) -> None:
        super().__init__()
        self._act = act

    def write_parts(self, parts: Sequence[Part]) -> None:
        super().write_parts(parts)
        self._act()

    def write(self, data: bytes) -> None:
        super().write(data)
        self._act()


@pytest.mark.parametrize("version", [9, 13])
def test_a_topic_deleted_during_a_pipelined_run_gets_no_more_appends(connection: Conversation, version: int) -> None:
    """The first append wakes a fetch, behind which its client may have asked to delete the topic and make another."""
    harness = connection.harness
    topic = harness.broker.find_topic(TOPIC)
    assert topic is not None

    def act() -> None:
        harness.controller.delete_topics([TopicReference(name=TOPIC)])
        harness.controller.create_topics(
            [TopicSpec(TOPIC, 1, 1, configs=(("message.timestamp.type", "LogAppendTime"),))]
        )

    other = Conversation(harness)
    channel = CallbackChannel(act)
    context = RequestContext(harness.broker, Peer("PLAINTEXT", "localhost", 50_000))
    other.session = KafkaSession(Router(), context, channel, FrameReader(ReceiveBuffers()))
    other.send(other.frame(ApiKey.FETCH, 12, fetch()))
    known: dict[str, Any] = {"topic_id": topic.topic_id} if version == 13 else {"name": TOPIC}
    frames = []
    for number in range(3):
        data = PartitionProduceData(index=0, records=batch(b"%d" % number))
        request = ProduceRequest(acks=1, timeout_ms=5, topic_data=[TopicProduceData(partition_data=[data], **known)])
        frames.append(connection.frame(ApiKey.PRODUCE, version, request))
    connection.send(b"".join(frames))

    assert channel.said, "the fetch was woken"
    rows = [response.message.responses[0].partition_responses[0] for response in connection.responses()]  # type: ignore[attr-defined]
    if version == 13:
        assert [row.error_code for row in rows] == [0, UnknownTopicId.code, UnknownTopicId.code]
        assert harness.broker.partition(TOPIC, 0).offsets().log_end_offset == 0
    else:
        assert [(row.error_code, row.base_offset) for row in rows] == [(0, 0), (0, 0), (0, 1)]
        assert [row.log_append_time_ms >= 0 for row in rows] == [False, True, True], "by the new topic's rules"


def test_an_invalid_frame_size_closes_the_connection_after_earlier_responses(connection: Conversation) -> None:
    frames = [connection.frame(ApiKey.PRODUCE, 9, produce(acks=1)) for _ in range(3)]
    connection.send(b"".join(frames) + struct.pack(">i", -5) + b"what follows")

    assert base_offsets(connection.responses()) == [0, 1, 2]
    assert connection.channel.is_closed


def test_a_pending_response_is_sent_before_an_acks_0_error_closes_the_connection(tmp_path: Path) -> None:
    """With acks=0 an error closes the connection, which must not cost the earlier request its response."""
    disk = ManualOffload()
    harness = HandlerHarness(tmp_path, disk)
    harness.controller.create_topics([TopicSpec(TOPIC, 1, 1)])
    connection = Conversation(harness)
    refused = produce(acks=0, topic="nowhere")
    connection.send(
        connection.frame(ApiKey.PRODUCE, 9, produce())
        + connection.frame(ApiKey.PRODUCE, 9, refused, expects_response=False)
        + connection.frame(ApiKey.PRODUCE, 9, produce())
    )
    was_closed = [connection.channel.is_closed]
    connection.send(b"\0\0")

    disk.run_all()

    assert base_offsets(connection.responses()) == [0]
    assert [*was_closed, connection.channel.is_closed] == [False, True]
    assert harness.broker.partition(TOPIC, 0).offsets().log_end_offset == 1


def test_the_responses_of_one_sync_share_a_write(tmp_path: Path) -> None:
    disk = ManualOffload()
    harness = HandlerHarness(tmp_path, disk)
    harness.controller.create_topics([TopicSpec(TOPIC, 1, 1)])
    disk.run_all()
    conversation, writes = Conversation(harness), []
    conversation.channel.write = lambda data: writes.append([data])
    conversation.channel.write_parts = writes.append
    for _ in range(3):
        conversation.send(conversation.frame(ApiKey.PRODUCE, 9, produce()))

    disk.run_all()

    assert [len(parts) for parts in writes] == [3]


def test_a_finished_fetch_response_is_sent_while_the_close_waits_for_a_flush(tmp_path: Path) -> None:
    """The disk may take its time, and files that were read from stay open until they were sent from."""
    disk = ManualOffload()
    harness = HandlerHarness(tmp_path, disk)
    harness.controller.create_topics([TopicSpec(TOPIC, 1, 1)])
    writer, connection = Conversation(harness), Conversation(harness)
    writer.send(writer.frame(ApiKey.PRODUCE, 9, produce(bytes(SPAN_FROM_BYTES))))
    disk.run_all()

    connection.send(
        connection.frame(ApiKey.FETCH, 12, fetch())
        + connection.frame(ApiKey.PRODUCE, 9, produce())
        + struct.pack(">i", -5)
    )

    (response,) = connection.responses()
    assert isinstance(response.message, FetchResponse)
    assert not connection.channel.is_closed
    disk.run_all()
    assert base_offsets(connection.responses()) == [1]
    assert connection.channel.is_closed


def test_a_sequence_gap_is_rejected_on_a_log_append_time_topic(tmp_path: Path) -> None:
    harness = HandlerHarness(tmp_path)
    harness.controller.create_topics([TopicSpec(TOPIC, 1, 1, configs=(("message.timestamp.type", "LogAppendTime"),))])
    connection = Conversation(harness)
    for sequence in (0, 1, 5):
        builder = BatchBuilder(producer_id=7, producer_epoch=0, base_sequence=sequence)
        builder.append(1_750_000_000_000, None, b"v")
        data = PartitionProduceData(index=0, records=bytes(builder.build()))
        request = ProduceRequest(acks=1, timeout_ms=5, topic_data=[TopicProduceData(name=TOPIC, partition_data=[data])])
        connection.send(connection.frame(ApiKey.PRODUCE, 9, request))

    codes = []
    for response in connection.responses():
        assert isinstance(response.message, ProduceResponse)
        codes.append(response.message.responses[0].partition_responses[0].error_code)
    assert codes == [0, 0, OutOfOrderSequenceNumber.code]


MANY = MAX_INLINE_ELEMENTS + 1


class BusyBroker:
    """Two connections on a broker whose clock advances whenever it is read, so that time slices end."""

    def __init__(self, directory: Path, disk: ManualOffload | None = None, *, partitions: int = 1) -> None:
        self.harness = HandlerHarness(directory, disk)
        self.harness.controller.create_topics([TopicSpec(TOPIC, partitions, 1)])
        self.clock = BusyClock()
        self.harness.broker.time_slices = TimeSlices(self.harness.timers, self.clock)
        self.one = Conversation(self.harness)
        self.other = Conversation(self.harness)

    def turn(self) -> None:
        self.harness.timers.run_due(self.clock.monotonic())

    def until_response(self, count: int) -> tuple[list[ReceivedResponse], int]:
        """Run the loop until `one` has this many responses. `other` is served at once in every iteration."""
        responses = self.one.responses()
        turns = 0
        while len(responses) < count:
            self.other.send(self.other.frame(ApiKey.API_VERSIONS, 0, ApiVersionsRequest()))
            assert len(self.other.responses()) == 1
            self.turn()
            self.harness.broker.offload.run_loop()
            responses += self.one.responses()
            turns += 1
            assert turns < 10_000
        return responses, turns


Begin = Callable[..., BusyBroker]


@pytest.fixture
def begin(tmp_path: Path) -> Iterator[Begin]:
    """Makes such loops; their logs are closed at the end."""
    made: list[BusyBroker] = []

    def make(disk: ManualOffload | None = None, *, partitions: int = 1) -> BusyBroker:
        made.append(BusyBroker(tmp_path, disk, partitions=partitions))
        return made[-1]

    yield make
    for busy in made:
        busy.harness.broker.time_slices.close()
        busy.harness.controller.delete_topics([TopicReference(TOPIC)])


def metadata_of(names: int) -> MetadataRequest:
    topics = [MetadataRequestTopic(name=f"n{number}") for number in range(names)]
    return MetadataRequest(topics=topics, allow_auto_topic_creation=False)


def produce_to(partitions: int, *, acks: int = -1, records: bytes | None = None) -> ProduceRequest:
    rows = [PartitionProduceData(index=number, records=records or batch(b"v")) for number in range(partitions)]
    return ProduceRequest(acks=acks, timeout_ms=1000, topic_data=[TopicProduceData(name=TOPIC, partition_data=rows)])


@pytest.mark.slow
@pytest.mark.parametrize("key", [ApiKey.API_VERSIONS, ApiKey.PRODUCE])
def test_pipelined_requests_are_spread_over_time_slices(begin: Begin, key: ApiKey) -> None:
    busy = begin()
    request = ApiVersionsRequest() if key == ApiKey.API_VERSIONS else produce(acks=1)
    version = 0 if key == ApiKey.API_VERSIONS else 9
    count = 3000 if key == ApiKey.PRODUCE else 500
    busy.one.send(b"".join(busy.one.frame(key, version, request) for _ in range(count)))

    responses, turns = busy.until_response(count)

    assert len(responses) == count and turns >= 4
    if key == ApiKey.PRODUCE:
        assert base_offsets(responses) == list(range(count))


def test_a_long_fetch_reads_its_socket_while_it_waits(begin):
    busy, request = begin(), fetch()
    request.max_wait_ms = 3_600_000
    request.topics[0].partitions += [FetchPartition(partition=number) for number in range(1, 2000)]
    busy.one.send(busy.one.frame(ApiKey.FETCH, 12, request))
    assert not busy.one.channel.is_reading

    for _ in range(100):
        busy.turn()

    assert busy.one.channel.is_reading and not busy.one.responses()


def test_a_disconnect_ends_the_wait_of_a_long_fetch_and_frees_its_memory(begin):
    busy = begin()
    memory = busy.harness.broker.responses
    busy.one.send(busy.one.frame(ApiKey.FETCH, 12, fetch_from(1000, max_wait_ms=3_600_000)))
    for _ in range(100):
        busy.turn()
    assert memory.held_bytes > 0 and len(busy.harness.timers) == 1

    busy.one.session.lost()

    assert (memory.held_bytes, len(busy.harness.timers), busy.one.channel.said) == (0, 0, b"")


@pytest.mark.slow
def test_reading_pauses_while_buffered_requests_wait_for_a_time_slice(begin: Begin) -> None:
    busy = begin()
    frame = busy.one.frame(ApiKey.API_VERSIONS, 0, ApiVersionsRequest())
    busy.one.send(frame * (HELD_BYTES // len(frame)) + frame * 100)
    assert not busy.one.channel.is_reading

    while not busy.one.channel.is_reading:
        busy.turn()


def test_a_request_with_many_elements_is_spread_over_time_slices(begin: Begin) -> None:
    busy = begin()
    frames = [busy.one.frame(ApiKey.METADATA, 9, metadata_of(count)) for count in (5000, 1)]
    busy.one.send(b"".join(frames))

    (long, short), turns = busy.until_response(2)

    assert turns > 10
    assert isinstance(long.message, MetadataResponse) and isinstance(short.message, MetadataResponse)
    assert [row.name for row in long.message.topics] == [f"n{number}" for number in range(5000)]
    assert [row.name for row in short.message.topics] == ["n0"]


@pytest.mark.slow
@pytest.mark.parametrize("acks", [1, -1])
def test_a_produce_to_many_partitions_is_spread_over_time_slices_in_order(begin: Begin, acks: int) -> None:
    disk = ManualOffload()
    busy = begin(disk, partitions=MANY)
    frames = [busy.one.frame(ApiKey.PRODUCE, 9, produce_to(MANY, acks=acks)) for _ in range(2)]
    frames.append(busy.one.frame(ApiKey.PRODUCE, 9, produce(acks=acks)))
    busy.one.send(b"".join(frames))

    responses: list[ReceivedResponse] = []
    turns = 0
    while len(responses) < 3:
        busy.turn()
        disk.run_all()
        responses += busy.one.responses()
        turns += 1

    assert turns > 2 * MANY / 5
    for number, response in enumerate(responses[:2]):
        assert isinstance(response.message, ProduceResponse)
        rows = response.message.responses[0].partition_responses
        assert [(row.index, row.base_offset, row.error_code) for row in rows] == [(n, number, 0) for n in range(MANY)]
    assert base_offsets(responses[2:]) == [2]


def test_the_first_request_level_error_fails_all_of_a_large_produce(begin: Begin) -> None:
    busy = begin(partitions=1)
    request = produce_to(MANY)
    for magic in (7, 8):
        unknown = bytearray(batch(b"v"))
        unknown[16] = magic
        data = PartitionProduceData(index=0, records=bytes(unknown))
        request.topic_data.append(TopicProduceData(name=f"u{magic}", partition_data=[data]))
    busy.one.send(busy.one.frame(ApiKey.PRODUCE, 9, request))

    (response,), _ = busy.until_response(1)

    assert isinstance(response.message, ProduceResponse)
    rows = [row for topic in response.message.responses for row in topic.partition_responses]
    assert {(row.error_code, row.error_message) for row in rows} == {
        (2, "invalid record batch magic 7 (expected 0 to 2)")
    }


def test_a_large_produce_with_acks_0_that_fails_closes_the_connection(begin: Begin) -> None:
    busy = begin(partitions=2)
    busy.one.send(busy.one.frame(ApiKey.PRODUCE, 9, produce_to(MANY, acks=0), expects_response=False))
    for _ in range(1000):
        busy.turn()
    assert busy.one.channel.is_closed and busy.harness.broker.partition(TOPIC, 1).offsets().log_end_offset == 1


def test_too_many_elements_close_the_connection_after_earlier_responses(begin: Begin) -> None:
    busy = begin()
    many = MAX_ELEMENTS // 2 + 1
    frame = struct.pack(">hhih", ApiKey.LIST_OFFSETS, 1, 9, -1) + struct.pack(">i", -1)
    body = struct.pack(">ih", 1, 0) + struct.pack(">i", 2 * many) + bytes(12 * 2 * many)
    busy.one.send(busy.one.frame(ApiKey.API_VERSIONS, 0, ApiVersionsRequest()))
    busy.one.send(struct.pack(">i", len(frame) + len(body)) + frame + body)
    for _ in range(10):
        busy.turn()
    assert len(busy.one.responses()) == 1 and busy.one.channel.is_closed


def test_a_server_that_stops_finishes_a_long_request(begin: Begin) -> None:
    busy = begin()
    busy.one.send(busy.one.frame(ApiKey.METADATA, 9, metadata_of(5000)))
    busy.one.session.finish()
    assert not busy.one.channel.is_closed

    responses, _ = busy.until_response(1)

    assert len(responses) == 1 and busy.one.channel.is_closed


def test_a_large_produce_completes_after_a_disconnect(begin: Begin) -> None:
    busy = begin(partitions=2)
    busy.one.send(busy.one.frame(ApiKey.PRODUCE, 9, produce_to(MANY)))
    busy.one.session.lost()
    assert busy.harness.broker.partition(TOPIC, 1).offsets().log_end_offset == 0
    for _ in range(1000):
        busy.turn()
    assert busy.harness.broker.partition(TOPIC, 1).offsets().log_end_offset == 1
    assert busy.one.channel.said == b"" and len(busy.harness.timers) == 0


def test_a_large_produce_that_fails_after_a_disconnect_leaves_nothing_behind(begin: Begin) -> None:
    busy = begin(partitions=2)
    busy.one.send(busy.one.frame(ApiKey.PRODUCE, 9, produce_to(MANY, acks=0), expects_response=False))
    busy.one.session.lost()
    for _ in range(1000):
        busy.turn()
    assert busy.harness.broker.partition(TOPIC, 1).offsets().log_end_offset == 1
    assert busy.one.channel.said == b"" and len(busy.harness.timers) == 0


def fetch_from(partitions: int, *, max_wait_ms: int, topic: str = TOPIC) -> FetchRequest:
    rows = [FetchPartition(partition=number, partition_max_bytes=1 << 20) for number in range(partitions)]
    return FetchRequest(
        max_wait_ms=max_wait_ms,
        min_bytes=1,
        max_bytes=1 << 20,
        session_epoch=-1,
        topics=[FetchTopic(topic=topic, partitions=rows)],
    )


@pytest.mark.slow
@pytest.mark.parametrize("ends_by", ["append", "time", "stop"])
def test_a_fetch_of_many_partitions_is_spread_over_time_slices_around_its_wait(begin: Begin, ends_by: str) -> None:
    busy = begin(partitions=MANY)
    busy.one.send(busy.one.frame(ApiKey.FETCH, 12, fetch_from(MANY, max_wait_ms=500)))
    for _ in range(100):
        busy.turn()
    assert busy.one.responses() == [] and len(busy.harness.timers) == 1, "it waits"

    if ends_by == "append":
        busy.other.send(busy.other.frame(ApiKey.PRODUCE, 9, produce(acks=1)))
        assert len(busy.other.responses()) == 1
    elif ends_by == "time":
        busy.harness.timers.run_due(busy.clock.monotonic() + 1)
    else:
        busy.one.session.finish()
    (response,), turns = busy.until_response(1)

    assert turns > 0 and isinstance(response.message, FetchResponse)  # idle partitions are encoded, not read again
    rows = response.message.responses[0].partitions
    assert [row.partition_index for row in rows] == list(range(MANY))
    assert [bool(row.records) for row in rows] == [ends_by == "append"] + [False] * (MANY - 1)
    assert busy.one.channel.is_closed == (ends_by == "stop")


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="asks Linux which files are open")
def test_a_disconnect_during_a_large_fetch_releases_its_files(begin: Begin, tmp_path: Path) -> None:
    """A file that is leased stays open, even if its topic is deleted."""
    busy = begin(partitions=MANY)
    busy.other.send(busy.other.frame(ApiKey.PRODUCE, 9, produce(bytes(500_000), acks=1)))
    busy.one.send(busy.one.frame(ApiKey.FETCH, 12, fetch_from(MANY, max_wait_ms=0)))
    busy.one.session.lost()
    for _ in range(100):
        busy.turn()
    busy.harness.controller.delete_topics([TopicReference(TOPIC)])

    opened = [os.readlink(link) for link in Path("/proc/self/fd").iterdir() if link.is_symlink()]
    assert not [path for path in opened if str(tmp_path) in path and f"/{TOPIC}-" in path]


class Hold(Interceptor):
    """Yields one wait per request, without checking afterwards that it has ended."""

    def __init__(self, connection):
        self.resumers = []
        connection.router.admission.attach(self)

    def on_request(self, exchange):
        yield self.resumers.append
        return (yield from run_handler(exchange))


def test_a_wait_in_the_first_step_holds_back_later_requests(connection):
    hold = Hold(connection)
    connection.send(connection.frame(ApiKey.METADATA, 12, MetadataRequest()))
    assert connection.channel.is_reading
    connection.send(connection.frame(ApiKey.METADATA, 12, MetadataRequest()))
    assert not connection.channel.is_reading
    assert (len(hold.resumers), connection.responses()) == (1, [])
    hold.resumers[0]()
    connection.harness.broker.offload.run_loop()
    hold.resumers[1]()
    assert len(connection.responses()) == 2
    assert connection.channel.is_reading


class FailAfterPauses(Interceptor):
    """Makes each request's steps raise, once they have used up some time slices."""

    def on_request(self, exchange):
        for _ in range(1000):
            yield
        raise RuntimeError("a fault in a handler")


def test_a_pending_response_is_sent_before_failed_steps_close_the_connection(begin, caplog):
    disk = ManualOffload()
    busy = begin(disk)
    busy.one.send(busy.one.frame(ApiKey.PRODUCE, 9, produce()))
    busy.one.router.admission.attach(FailAfterPauses())
    busy.one.send(busy.one.frame(ApiKey.PRODUCE, 9, produce_to(MAX_INLINE_ELEMENTS + 1)))
    assert "a fault in a handler" not in caplog.text

    for _ in range(1000):
        busy.turn()
    assert "a fault in a handler" in caplog.text and not busy.one.channel.is_closed
    disk.run_all()

    assert base_offsets(busy.one.responses()) == [0] and busy.one.channel.is_closed


def test_a_disconnect_during_a_wait_releases_the_files_of_the_response(connection, tmp_path):
    connection.send(connection.frame(ApiKey.PRODUCE, 9, produce(bytes(SPAN_FROM_BYTES), acks=1)))
    hold = Hold(connection)
    connection.send(connection.frame(ApiKey.FETCH, 12, fetch()))
    connection.session.lost()
    hold.resumers[0]()
    connection.harness.controller.delete_topics([TopicReference(name=TOPIC)])
    assert not [path for path in open_files() if str(tmp_path) in path and f"/{TOPIC}-0" in path]


def test_a_disconnect_releases_the_files_of_a_response_that_awaits_its_write(tmp_path):
    disk = ManualOffload()
    harness = HandlerHarness(tmp_path, disk)
    harness.controller.create_topics([TopicSpec(TOPIC, 1, 1)])
    disk.run_all()
    connection, waiting = Conversation(harness), fetch()
    waiting.min_bytes = 1 << 20
    for _ in range(2):
        connection.send(connection.frame(ApiKey.PRODUCE, 9, produce(bytes(SPAN_FROM_BYTES))))
    while not harness.broker.partition(TOPIC, 0).offsets().high_watermark:
        disk.run_loop()
        disk.run_work()
    connection.send(connection.frame(ApiKey.FETCH, 12, waiting))
    connection.session._queue.give_up_memory()
    connection.session.lost()
    disk.run_all()
    harness.controller.delete_topics([TopicReference(name=TOPIC)])
    disk.run_all()
    assert not [path for path in open_files() if str(tmp_path) in path and f"/{TOPIC}-0" in path]


def test_large_requests_that_arrive_one_per_read_end_the_time_slice(begin):
    busy, request = begin(), produce_to(1, acks=1, records=batch(bytes(600_000)))
    sent = 0
    while busy.one.channel.is_reading and sent < 10:
        busy.one.send(busy.one.frame(ApiKey.PRODUCE, 9, request))
        sent += 1

    assert not busy.one.channel.is_reading
    busy.turn()
    assert busy.one.channel.is_reading
    assert base_offsets(busy.one.responses()) == list(range(sent))


def test_a_small_request_gives_way_between_slow_batches(tmp_path):
    busy = BusyBroker(tmp_path, partitions=20)
    records = bytes(writable_batch(bytes(100_000), codec=Codec.ZSTD))
    request = produce_request({TOPIC: dict.fromkeys(range(20), records)})
    busy.one.send(busy.one.frame(ApiKey.PRODUCE, 9, request))
    busy.one.session.get_buffer()[:5000] = bytes(5000)  # the shared buffer is reused meanwhile

    (response,), turns = busy.until_response(1)

    rows = response.message.responses[0].partition_responses
    assert [(row.index, row.error_code, row.base_offset) for row in rows] == [(index, 0, 0) for index in range(20)]
    assert turns >= 5
