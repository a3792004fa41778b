"""The Produce fast path parses requests and encodes responses exactly as the general codec does."""

from random import Random

import pytest
from librt.strings import BytesWriter

from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.codec import DecodeError, decode
from ottla.common.protocol.connection import FrameReader, ReceiveBuffers
from ottla.common.protocol.headers import (
    RequestHeader,
    decode_request_header,
    encode_request_frame,
    encode_response_frame,
)
from ottla.common.protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
    TopicProduceResponse,
)
from ottla.common.protocol.produce_frame import (
    FLEXIBLE_FROM,
    MAX_PARTITIONS,
    MAX_SHARED_BYTES,
    MAX_VERSION,
    MIN_VERSION,
    TOPIC_ID_FROM,
    ProduceFrame,
    read_produce_frame,
)
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.compression import Codec
from tests.common.protocol.kafka_data import golden_cases
from tests.common.protocol.receiving import received
from tests.support.batches import writable_batch

VERSIONS = range(MIN_VERSION, MAX_VERSION + 1)


def batch(*, value: bytes = b"v", codec: Codec = Codec.NONE, is_transactional: bool = False) -> bytes:
    return bytes(writable_batch(value, key=b"k", codec=codec, producer=(1, 0, 0), is_transactional=is_transactional))


def usual(*, records: bytes | None = None, topic: str = "orders", partition: int = 3, acks: int = -1) -> ProduceRequest:
    data = PartitionProduceData(index=partition, records=batch() if records is None else records)
    return ProduceRequest(acks=acks, timeout_ms=5, topic_data=[TopicProduceData(name=topic, partition_data=[data])])


def several(*batches):
    """A request with these batches for the partitions 0, 1 and so on."""
    data = [PartitionProduceData(index=index, records=records) for index, records in enumerate(batches)]
    return ProduceRequest(acks=-1, timeout_ms=5, topic_data=[TopicProduceData(name="orders", partition_data=data)])


def topic_id_of(name: str) -> bytes:
    return name.encode()[:16].ljust(16, b"-")


def frame_of(request: ProduceRequest, version: int, client_id: str = "client") -> bytes:
    """The frame without its size; topics go by name or by id, as the version has it."""
    if version >= TOPIC_ID_FROM:
        topics = [
            TopicProduceData(topic_id=topic_id_of(topic.name), partition_data=topic.partition_data)
            for topic in request.topic_data
        ]
        request = ProduceRequest(
            transactional_id=request.transactional_id,
            acks=request.acks,
            timeout_ms=request.timeout_ms,
            topic_data=topics,
        )
    parts = encode_request_frame(RequestHeader(ApiKey.PRODUCE, version, 77, client_id), request)
    return b"".join(bytes(part) for part in parts if isinstance(part, bytes | memoryview))[4:]


def reader_of(*frames: bytes) -> FrameReader:
    """A reader that has received these frames, and part of the next one."""
    reader = FrameReader(ReceiveBuffers())
    data = b"".join(len(frame).to_bytes(4, "big") + frame for frame in frames) + bytes(3)
    for _ in received(reader, data):
        if not reader.front():
            assert reader.next_frame() is None, "a large frame grows"
    return reader


def read(frame: bytes) -> ProduceFrame | None:
    return read_produce_frame(reader_of(frame))


def batches_of(parsed, frame):
    reader = reader_of(frame)
    return [(one.partition, bytes(reader.view(one.start, one.end))) for one in parsed.batches]


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("size", [1, 100, 300, 20_000, 3_000_000])
def test_a_usual_request_is_read_as_the_codec_reads_it(version: int, size: int) -> None:
    records = batch(value=b"x" * size)
    frame = frame_of(usual(records=records, topic="naïve-тема"), version)

    decoded = read(frame)

    assert decoded is not None
    assert decoded.frame_bytes == 4 + len(frame)
    assert (decoded.api_version, decoded.acks) == (version, -1)
    is_by_id = version >= TOPIC_ID_FROM
    assert decoded.topic == (None if is_by_id else "naïve-тема")
    assert decoded.topic_id == (topic_id_of("naïve-тема") if is_by_id else None)
    assert batches_of(decoded, frame) == [(3, records)]


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("count", [2, 126, 127, MAX_PARTITIONS])
def test_the_batches_of_several_partitions_are_found(version, count):
    batches = [batch(value=bytes(20_000 if index == 1 else index)) for index in range(count)]
    frame = frame_of(several(*batches), version)
    assert batches_of(read(frame), frame) == list(enumerate(batches))


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("count", [1, 2, 126, 127, MAX_PARTITIONS])
def test_the_response_equals_the_codecs(version: int, count: int) -> None:
    decoded = read(frame_of(several(*[batch()] * count), version))
    rows = [
        PartitionProduceResponse(
            index=index, error_code=56, base_offset=1 << 40, log_append_time_ms=1_750_000_000_000, log_start_offset=9
        )
        for index in range(count)
    ]
    topic = TopicProduceResponse(name="orders", partition_responses=rows)
    if version >= TOPIC_ID_FROM:
        topic = TopicProduceResponse(topic_id=topic_id_of("orders"), partition_responses=rows)
    parts = encode_response_frame(ApiKey.PRODUCE, version, 77, ProduceResponse(responses=[topic]))

    assert decoded is not None
    out = BytesWriter()
    decoded.begin_response(out)
    for index in range(count):
        decoded.write_partition(out, index, 56, 1 << 40, 1_750_000_000_000, 9)
    decoded.end_response(out)
    assert out.getvalue() == b"".join(bytes(part) for part in parts if isinstance(part, bytes))


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize(
    "request_",
    [
        usual(acks=0),
        usual(acks=2),
        usual(records=batch(value=Random(0).randbytes(64 * 1024), codec=Codec.GZIP)),
        usual(records=batch(is_transactional=True)),
        usual(records=b"short"),
        usual(records=b""),
        ProduceRequest(transactional_id="x", acks=-1, topic_data=usual().topic_data),
        ProduceRequest(acks=-1, topic_data=[*usual().topic_data, *usual(topic="other").topic_data]),
        ProduceRequest(
            acks=-1, topic_data=[TopicProduceData(name="t", partition_data=usual().topic_data[0].partition_data * 2)]
        ),
        ProduceRequest(acks=-1),
        several(),
        several(batch(), None),
        several(batch(), batch(codec=Codec.GZIP)),
        several(batch(), batch(is_transactional=True)),
        several(batch(), batch() * 2),
        several(batch(), batch()[:-1]),
        several(batch(), batch()[:16] + b"\3" + batch()[17:]),
        several(*[batch()] * (MAX_PARTITIONS + 1)),
        several(*[batch(value=bytes(MAX_SHARED_BYTES // 2))] * 2),
    ],
)
def test_unusual_requests_fall_back_to_the_general_path(version: int, request_: ProduceRequest) -> None:
    assert read(frame_of(request_, version)) is None


@pytest.mark.parametrize("version", range(MIN_VERSION, TOPIC_ID_FROM))
@pytest.mark.parametrize("topic", ["", "t" * 600])
def test_invalid_topic_names_fall_back_to_the_general_path(version: int, topic: str) -> None:
    assert read(frame_of(usual(topic=topic), version)) is None


@pytest.mark.parametrize("version", [MIN_VERSION, FLEXIBLE_FROM, MAX_VERSION])
@pytest.mark.parametrize("count", [1, 3])
def test_a_truncated_or_overlong_frame_falls_back_to_the_general_path(version: int, count: int) -> None:
    frame = frame_of(several(*[batch()] * count), version)

    assert all(read(frame[:end]) is None for end in range(8, len(frame)))
    assert read(frame + b"\0") is None


@pytest.mark.slow
@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("count", [1, 2])
def test_whatever_byte_is_changed_both_ways_read_the_same(version: int, count: int) -> None:
    """No corruption makes the short way see another request than the codec, or fail."""
    frame = frame_of(several(*[batch()] * count), version)
    for at in range(len(frame)):
        for value in (0, 1, 2, 0x7F, 0x80, 0xFF):
            damaged = frame[:at] + bytes([value]) + frame[at + 1 :]
            decoded = read(damaged)
            if decoded is None or (decoded.topic is None and decoded.topic_id is None):
                continue
            header, body_at = decode_request_header(memoryview(damaged))
            request = decode(ProduceRequest, header.api_version, memoryview(damaged), body_at)
            assert (header.api_version, request.acks) == (decoded.api_version, decoded.acks)
            topic = request.topic_data[0]
            assert topic.name == (decoded.topic or "")
            assert decoded.topic_id is None or decoded.topic_id == topic.topic_id
            assert [(data.index, data.records) for data in topic.partition_data] == batches_of(decoded, damaged)


def test_kafkas_sample_requests_are_parsed_or_left_to_the_general_path() -> None:
    for case in golden_cases("requests.jsonl.gz")["ProduceRequest"]:
        header = RequestHeader(ApiKey.PRODUCE, case["v"], 1, "c")
        parts = encode_request_frame(header, ProduceRequest())
        prefix = b"".join(bytes(part) for part in parts if isinstance(part, bytes))[4:]
        _, body_at = decode_request_header(memoryview(prefix))
        decoded = read(prefix[:body_at] + bytes.fromhex(case["hex"]))
        assert decoded is None or len(case["json"]["topicData"]) == 1, case["case"]


def test_other_apis_are_not_looked_at() -> None:
    for api in API.values():
        frame = bytearray(frame_of(usual(), 7))
        frame[:2] = int(api.key).to_bytes(2, "big")
        try:
            decoded = read(bytes(frame))
        except DecodeError:  # it must not even try
            pytest.fail(api.name)
        assert (decoded is not None) == (api.key == ApiKey.PRODUCE)


def plain(
    *, producer_id: int = -1, acks: int = 1, topic: str = "orders", partition: int = 3, version: int = 9
) -> ProduceFrame:
    builder = BatchBuilder(producer_id=producer_id, producer_epoch=min(producer_id, 0), base_sequence=producer_id)
    builder.append(1_750_000_000_000, b"k", b"v")
    request = usual(records=bytes(builder.build()), acks=acks, topic=topic, partition=partition)
    decoded = read(frame_of(request, version))
    assert decoded is not None
    return decoded


def test_requests_are_combined_only_for_the_same_partition_acks_and_version() -> None:
    assert plain().is_like(plain())
    assert plain(producer_id=0).is_like(plain()), "which batches go together is the log's to know"
    assert not plain(acks=-1).is_like(plain())
    assert not plain(topic="order").is_like(plain())
    assert not plain(partition=4).is_like(plain())
    assert not read(frame_of(several(batch(), batch()), 9)).is_like(plain(acks=-1, partition=0))
    assert not plain(version=10).is_like(plain()), "their responses would share one format"


def test_a_later_request_is_parsed_without_consuming_earlier_ones() -> None:
    frames = [frame_of(usual(records=batch(value=b"%d" % number), topic="orders"), 9) for number in range(3)]
    reader = reader_of(*frames)
    behind_bytes = 0
    for number in range(3):
        decoded = read_produce_frame(reader, behind_bytes)
        assert decoded is not None
        assert bytes(reader.view(decoded.batches[0].start, decoded.batches[0].end)) == batch(value=b"%d" % number)
        behind_bytes += decoded.frame_bytes
    assert read_produce_frame(reader, behind_bytes) is None, "it is not all there"
    reader.skip(4 + len(frames[0]))
    assert bytes(reader.next_frame() or b"") == frames[1]
