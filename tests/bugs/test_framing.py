"""Frames, versions and parsing: what a peer may say, and what it costs us when it says something else."""

import asyncio
import time
import tracemalloc

import pytest

from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.codec import decode, encode
from ottla.common.protocol.headers import RequestHeader, encode_request_header
from ottla.common.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from ottla.common.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from ottla.common.protocol.messages.describe_acls import DescribeAclsRequest
from ottla.common.protocol.messages.fetch import FetchResponse
from ottla.common.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from ottla.common.protocol.messages.produce import ProduceResponse
from ottla.common.protocol.schema import Message
from tests.support.batches import batch
from tests.support.collector import without_full_collections
from tests.support.wire import Peer, WireBroker, fetch_request, frame, on_broker, produce_request, read_response, sized

pytestmark = pytest.mark.slow

UNSUPPORTED_VERSION = 35
INVALID_REQUEST = 42
UNKNOWN_TOPIC_OR_PARTITION = 3
MIB = 1 << 20
ANY = 1
GIB = 1 << 30


def requested(key: int, version: int, body: bytes, *, is_flexible: bool = False) -> bytes:
    """A frame with any key and version, correlation id 7, client id `test`."""
    head = key.to_bytes(2, "big", signed=True) + version.to_bytes(2, "big") + (7).to_bytes(4, "big") + b"\x00\x04test"
    return sized(head + (b"\x00" if is_flexible else b"") + body)


async def is_served(peer: Peer) -> bool:
    """Whether a connection gets a right response."""
    response = await peer.request(MetadataRequest(topics=[]), 12)
    return len(response.brokers) == 1


@on_broker()
async def test_a_newer_api_versions_request_gets_a_response_in_version_0(broker: WireBroker) -> None:
    """KIP-511; redpanda "kafka: fix api_versions_response for flex versions", IBM/sarama#3337, franz-go "kfake: fix
    ApiVersions handling for unknown (high) versions": the connection was closed, or the error could not be read."""
    broker.peer.write(requested(ApiKey.API_VERSIONS, 127, b"\x05test\x021\x00", is_flexible=True))
    response = read_response(await broker.peer.receive(), ApiVersionsResponse, 0, 7)

    assert response.error_code == UNSUPPORTED_VERSION
    ranges = {row.api_key: (row.min_version, row.max_version) for row in response.api_keys}
    assert ranges[ApiKey.API_VERSIONS] == (0, API[ApiKey.API_VERSIONS].announced[1])
    good = ApiVersionsRequest(client_software_name="test", client_software_version="1")
    assert (await broker.request(good, 3)).error_code == 0
    assert await is_served(broker.peer)


@pytest.mark.parametrize("version", [3, 4])
@on_broker()
async def test_the_header_of_an_api_versions_response_has_no_tags(broker: WireBroker, version: int) -> None:
    """KIP-511; redpanda "kafka: fix api_versions_response for flex versions", ydb-platform/ydb#50358: one byte of tags
    after the correlation id shifts all that follows."""
    broker.peer.send(ApiVersionsRequest(client_software_name="test", client_software_version="1"), version)
    data = await broker.peer.receive()

    assert data[4:6] == b"\x00\x00"
    assert read_response(data, ApiVersionsResponse, version, 1).error_code == 0


@pytest.mark.parametrize("client_id", [None, "", "ä" * 300])
@on_broker()
async def test_a_null_empty_or_long_client_id_is_accepted(broker: WireBroker, client_id: str | None) -> None:
    """redpanda-data/redpanda#6570 "Bugfix for flex reqs w/ no clientid failed", KAFKA-3088, KAFKA-13385: a null or
    empty client id hid the tags behind it, and the whole request was misread."""
    for version in range(14):
        response = await broker.peer.request(MetadataRequest(topics=[]), version, client_id=client_id)
        assert len(response.brokers) == 1, version
    await broker.create("t")
    response = await broker.peer.request(produce_request({"t": {0: batch(b"v")}}), 12, client_id=client_id)
    assert response.responses[0].partition_responses[0].error_code == 0


@pytest.mark.parametrize(
    ("name", "version", "code"),
    [
        ("", "1", INVALID_REQUEST),
        ("-x", "1", INVALID_REQUEST),
        ("a b", "1", INVALID_REQUEST),
        ("a.", "1", INVALID_REQUEST),
        ("a", "", INVALID_REQUEST),
        ("a", "1.0-", INVALID_REQUEST),
        ("apache-kafka.java", "4.4.0", 0),
        ("a", "1", 0),
    ],
)
@on_broker()
async def test_names_of_client_software_are_checked(broker: WireBroker, name: str, version: str, code: int) -> None:
    """franz-go "kfake: validate ApiVersions client software name and version": a broker that takes anything hides the
    bugs of clients."""
    request = ApiVersionsRequest(client_software_name=name, client_software_version=version)
    response = await broker.request(request, 3)

    assert response.error_code == code
    assert await is_served(broker.peer)


LIES = {
    "a tag of 1 GiB in the header": requested(3, 12, b"")[4:-1] + b"\x01\x00\x80\x80\x80\x80\x04",
    "2^31-1 tags in the header": requested(3, 12, b"")[4:] + b"\xff\xff\xff\xff\x07",
    "a tag of 1 GiB in the body": requested(3, 12, b"\x01\x01\x00\x01\x00\x80\x80\x80\x80\x04", is_flexible=True)[4:],
    "an array of 2^31-1": requested(3, 1, b"\x7f\xff\xff\xff")[4:],
    "an array of -2 that cannot be null": requested(3, 0, b"\xff\xff\xff\xfe")[4:],
    "a compact array of 2^31-2": requested(3, 12, b"\xff\xff\xff\xff\x07", is_flexible=True)[4:],
    "a compact array of 2^32-1": requested(3, 12, b"\xff\xff\xff\xff\x0f", is_flexible=True)[4:],
    "a varint that does not end": requested(3, 12, b"\xff" * 20, is_flexible=True)[4:],
    "a string past the end": requested(3, 1, b"\x00\x00\x00\x01\x7f\xff")[4:],
    "a string of -2": requested(3, 1, b"\x00\x00\x00\x01\xff\xfe")[4:],
    "records of 2^31-1": requested(
        0, 3, bytes.fromhex("ffff 0001 00000000 00000001 0001 74 00000001 00000000 7fffffff")
    )[4:],
    "a client id past the end": b"\x00\x03\x00\x01\x00\x00\x00\x07\x7f\xff",
}


@pytest.mark.parametrize("lie", list(LIES))
@on_broker()
async def test_a_false_length_in_a_request_allocates_no_memory(broker: WireBroker, lie: str) -> None:
    """KAFKA-14063 apache/kafka#12399, KAFKA-2878, envoyproxy/envoy#45859, ydb-platform/ydb#50358: memory was allocated
    from a length that nothing stood behind."""
    assert await is_served(broker.peer)
    tracemalloc.start()
    try:
        for _ in range(50):
            liar = await broker.connect()
            liar.write(sized(LIES[lie]))
            assert await liar.is_ended()
            await liar.close()
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak_bytes < 4 * MIB
    assert await is_served(broker.peer)


CLIENT_HELLO = bytes.fromhex("16030102000100")
NOT_FRAMES = {
    "HTTP": b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n",
    "TLS": CLIENT_HELLO + bytes(510),
    "length -1": b"\xff\xff\xff\xff",
    "length 0": bytes(4),
    "length 3": b"\x00\x00\x00\x03abc",
    "length 2^31-1": b"\x7f\xff\xff\xff",
    "one above the limit": (100 * MIB + 1).to_bytes(4, "big"),
}


@pytest.mark.parametrize("name", list(NOT_FRAMES))
@on_broker()
async def test_an_invalid_frame_closes_the_connection_at_once(broker: WireBroker, name: str) -> None:
    """KAFKA-5062 apache/kafka#3359 "Kafka brokers can accept malformed requests which allocate gigabytes of memory"."""
    tracemalloc.start()
    try:
        stranger = await broker.connect()
        stranger.write(NOT_FRAMES[name])
        assert await stranger.is_ended()
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak_bytes < 2 * MIB
    assert await is_served(broker.peer)


@on_broker()
async def test_a_large_frame_takes_memory_only_as_its_bytes_arrive(broker: WireBroker) -> None:
    """apache/kafka#3558, CVE-2022-34917: forty frames of 90 MiB that drip in took the memory of whole ones."""
    assert await is_served(broker.peer)
    tracemalloc.start()
    try:
        for _ in range(40):
            dripping = await broker.connect()
            dripping.write((90 * MIB).to_bytes(4, "big") + bytes(5000))
        for _ in range(40):
            assert await is_served(broker.peer)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak_bytes < 40 * 2 * MIB


UNKNOWN = {
    "api key 9999": requested(9999, 0, b""),
    "api key -1": requested(-1, 0, b""),
    "an api that brokers do not serve": requested(4, 0, b""),
    "Metadata 200": requested(3, 200, b""),
    "Produce 2": requested(0, 2, b""),
}


@pytest.mark.parametrize("name", list(UNKNOWN))
@on_broker()
async def test_an_unsupported_request_closes_only_its_own_connection(broker: WireBroker, name: str) -> None:
    """KAFKA-3088, redpanda "Introduce malformed_header_exception": a worker died, or a response was made up."""
    await broker.create("t")
    stranger = await broker.connect()
    stranger.write(UNKNOWN[name])

    assert await stranger.is_ended()
    await broker.append("t", b"v")
    assert await broker.read_all("t") == [(0, b"v")]


@on_broker()
async def test_old_versions_that_clients_open_with_are_served(broker: WireBroker) -> None:
    """aio-libs/aiokafka#1085, kafka-python-ng#208, ydb-platform/ydb#50358: Metadata 0 and 1 were refused, and clients
    reported that there are no brokers; librdkafka derives codecs from the versions of Produce."""
    for version in (0, 1):
        response = await broker.request(MetadataRequest(topics=[]), version)
        assert len(response.brokers) == 1
    for version in (0, 1, 2):
        response = await broker.request(ApiVersionsRequest(), version)
        ranges = {row.api_key: row.min_version for row in response.api_keys}
        assert ranges[ApiKey.PRODUCE] == 0


@on_broker()
async def test_every_announced_version_is_served(broker: WireBroker) -> None:
    """redpanda-data/redpanda#4473, twmb/franz-go#1312, streamnative/kop#180: an announced version was answered in the
    layout of another. Produce below 3 is announced for librdkafka's sake and, as in Kafka, not served."""
    response = await broker.request(ApiVersionsRequest(), 0)
    ranges = {row.api_key: (row.min_version, row.max_version) for row in response.api_keys}
    assert ranges[ApiKey.METADATA][1] >= 10, "topic ids need Metadata 10"
    for key, (least, most) in ranges.items():
        api = API[key]
        for version in range(max(least, api.min_version), most + 1):
            peer = await broker.connect()
            header = encode_request_header(RequestHeader(key, version, 7, "test"))
            minimal = minimal_request(api.request)
            peer.write(sized(header + encode(minimal, version)))
            if key == ApiKey.PRODUCE:
                continue  # acks=0: silence
            try:
                read_response(await peer.receive(), api.response, version, 7)
            except asyncio.IncompleteReadError as error:
                raise AssertionError(f"{api.name} {version} got no response") from error
            await peer.close()


def minimal_request(request: type[Message]) -> Message:
    """A request of defaults, but for those that no client may send."""
    message = request()
    if isinstance(message, ApiVersionsRequest):
        message.client_software_name = message.client_software_version = "a"
    if isinstance(message, DescribeAclsRequest):
        message.resource_type_filter = message.operation = message.permission_type = ANY
    return message


@on_broker()
async def test_responses_list_every_partition_once_and_in_order(broker: WireBroker) -> None:
    """redpanda "kafka/s: Remove duplicate responses - offset_fetch": six entries for three partitions."""
    await broker.create("t", partitions=3)
    order = [2, 0, 1]
    produced = await broker.request(produce_request({"t": {p: batch(b"v") for p in order}}), 12)
    listed = await broker.request(
        ListOffsetsRequest(
            replica_id=-1,
            topics=[
                ListOffsetsTopic(
                    name="t", partitions=[ListOffsetsPartition(partition_index=p, timestamp=-1) for p in order]
                )
            ],
        ),
        10,
    )
    fetched = await broker.request(fetch_request({"t": dict.fromkeys(order, 0)}), 12)
    deleted = await broker.request(
        DeleteRecordsRequest(
            topics=[
                DeleteRecordsTopic(
                    name="t", partitions=[DeleteRecordsPartition(partition_index=p, offset=-1) for p in order]
                )
            ],
            timeout_ms=1000,
        ),
        2,
    )

    assert [row.index for row in produced.responses[0].partition_responses] == order
    assert [row.partition_index for row in listed.topics[0].partitions] == order
    assert [row.partition_index for row in fetched.responses[0].partitions] == order
    assert sorted(row.partition_index for row in deleted.topics[0].partitions) == [0, 1, 2]


@pytest.mark.parametrize("partition", [-1, -2, -(2**31), 1, 2**31 - 1])
@on_broker()
async def test_partitions_that_do_not_exist_are_unknown(broker: WireBroker, partition: int) -> None:
    """redpanda "kafka/test: add test for fetching from negative partition_ids", KAFKA-7572: a crash; in Python the last
    partition would answer to -1."""
    await broker.create("t")
    fetched = await broker.fetch("t", 0, partition=partition)
    produced = await broker.produce("t", batch(b"v"), partition=partition)
    listed = await broker.list_offset("t", -1, partition=partition)
    deleted, _ = await broker.delete_records("t", -1, partition)

    codes = {fetched.error_code, produced.error_code, listed.error_code, deleted}
    assert codes == {UNKNOWN_TOPIC_OR_PARTITION}
    assert await broker.bounds("t") == (0, 0)


@on_broker()
async def test_produce_with_acks_0_gets_no_response_and_blocks_no_later_one(broker: WireBroker) -> None:
    """franz-go "kfake: do not wedge a connection's later responses after an acks=0 produce", KAFKA-6261."""
    await broker.create("t")
    await broker.append("t", b"first")
    peer = broker.peer
    slow = peer.send(fetch_request({"t": {0: 1}}, max_wait_ms=5000), 12)
    peer.send(produce_request({"t": {0: batch(b"silent")}}, acks=0), 12)
    after = peer.send(MetadataRequest(topics=[]), 12)
    await (await broker.connect()).request(produce_request({"t": {0: batch(b"wakes the fetch")}}), 12)

    await peer.receive_response(FetchResponse, 12, slow)
    await peer.receive_response(MetadataResponse, 12, after)
    assert [value for _, value in await broker.read_all("t")] == [b"first", b"wakes the fetch", b"silent"]


@on_broker({"auto.create.topics.enable": "false"})
async def test_a_produce_error_with_acks_0_closes_the_connection(broker: WireBroker) -> None:
    """KAFKA-6261 and its kind: a producer with acks=0 would never learn that its topic is gone."""
    peer = await broker.connect()
    peer.send(produce_request({"missing": {0: batch(b"v")}}, acks=0), 12)

    assert await peer.is_ended()
    assert await is_served(broker.peer)


@without_full_collections()
@on_broker()
async def test_pipelined_produces_get_ordered_responses_in_bounded_memory(broker: WireBroker) -> None:
    """KAFKA-7639 apache/kafka#5920 "Read one request at a time from socket to avoid OOM": five hundred requests of 1 MB
    were buffered. They are taken one after another, and memory stays within a few of them."""
    await broker.create("t", configs={"max.message.bytes": str(2 * MIB), "retention.bytes": str(64 * MIB)})
    request = produce_request({"t": {0: batch(bytes(MIB))}})
    tracemalloc.start()
    try:

        async def write() -> None:
            for number in range(200):
                broker.peer.write(frame(request, 12, number))
                await broker.peer.writer.drain()

        writing = asyncio.ensure_future(write())
        other = await broker.connect()
        for number in range(200):
            response = await broker.peer.receive_response(ProduceResponse, 12, number)
            assert response.responses[0].partition_responses[0].base_offset == number
            if number % 20 == 0:
                begin = time.thread_time()  # the broker's own work, whatever else this machine does
                assert await is_served(other)
                assert time.thread_time() - begin < 1
        await writing
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak_bytes < 24 * MIB


@on_broker()
async def test_a_topic_named_by_id_alone_is_found(broker: WireBroker) -> None:
    """twmb/franz-go#1312 and its kind: an API by topic id is of no use where Metadata cannot tell ids."""
    topic_id = await broker.create("t")
    response = await broker.request(MetadataRequest(topics=[MetadataRequestTopic(name=None, topic_id=topic_id)]), 12)

    (row,) = response.topics
    assert (row.error_code, row.name, row.topic_id) == (0, "t", topic_id)


def test_every_default_response_decodes_to_its_last_byte() -> None:
    """nisshi-io/nisshi#679, #680 "SyncGroupResponse missing member_assignment payload": every default response decodes
    again to the last byte, in every version."""
    for api in API.values():
        for version in range(api.min_version, api.max_version + 1):
            data = encode(api.response(), version)
            assert encode(decode(api.response, version, memoryview(data)), version) == data, (api.name, version)
