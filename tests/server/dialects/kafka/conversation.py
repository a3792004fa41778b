"""A Kafka session without a socket, and requests for it."""

from collections.abc import Sequence

from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.connection import ClientConnection, FrameReader, ReceiveBuffers, ReceivedResponse
from ottla.common.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla.common.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.server.dialects.kafka.router import Router
from ottla.server.dialects.kafka.session import KafkaSession
from ottla.server.dialects.session import Part, Peer
from tests.server.dialects.kafka.handlers.harness import HandlerHarness
from tests.support.batches import writable_batch

TOPIC = "t"


class RecordingChannel:
    """A channel that records a session's output. The test sets `is_congested`."""

    def __init__(self) -> None:
        self.said = bytearray()
        self.is_congested = False
        self.is_reading = True
        self.is_closed = False

    def write(self, data: bytes) -> None:
        self.said += data

    def write_parts(self, parts: Sequence[Part]) -> None:
        for part in parts:
            if isinstance(part, bytes | memoryview):
                self.said += part
            else:
                self.said += part.read()
                part.release()

    def pause_reading(self) -> None:
        self.is_reading = False

    def resume_reading(self) -> None:
        self.is_reading = True

    def close(self) -> None:
        self.is_closed = True

    def abort(self) -> None:
        self.is_closed = True


class Conversation:
    """A client's protocol state, connected directly to a session without a socket."""

    def __init__(self, harness: HandlerHarness) -> None:
        self.harness = harness
        self.channel = RecordingChannel()
        context = RequestContext(harness.broker, Peer("PLAINTEXT", "localhost", 50_000))
        self.router = Router()
        self.session = KafkaSession(self.router, context, self.channel, FrameReader(ReceiveBuffers()))
        self.client = ClientConnection("test")

    def frame(self, key: ApiKey, version: int, request: Message, *, expects_response: bool = True) -> bytes:
        return b"".join(self.client.send(key, version, request, expects_response=expects_response)[1])

    def send(self, data: bytes) -> None:
        while data:
            buffer = self.session.get_buffer()
            size_bytes = min(len(buffer), len(data))
            buffer[:size_bytes] = data[:size_bytes]
            data = data[size_bytes:]
            self.session.received(size_bytes)

    def responses(self) -> list[ReceivedResponse]:
        said, self.channel.said = bytes(self.channel.said), bytearray()
        return self.client.receive(said)


def batch(value: bytes) -> bytes:
    return bytes(writable_batch(value))


def produce(value: bytes = b"v", *, acks: int = -1, topic: str = TOPIC) -> ProduceRequest:
    data = PartitionProduceData(index=0, records=batch(value))
    return ProduceRequest(acks=acks, timeout_ms=1000, topic_data=[TopicProduceData(name=topic, partition_data=[data])])


def fetch(offset: int = 0) -> FetchRequest:
    partition = FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1 << 20)
    return FetchRequest(max_wait_ms=500, min_bytes=1, topics=[FetchTopic(topic=TOPIC, partitions=[partition])])


def base_offsets(responses: list[ReceivedResponse]) -> list[int]:
    offsets = []
    for response in responses:
        assert isinstance(response.message, ProduceResponse)
        offsets.append(response.message.responses[0].partition_responses[0].base_offset)
    return offsets
