"""Jafka requests and a client that sends them."""

import asyncio
import struct
import zlib

from ottla.common.records.reading import decode
from ottla.model import IsolationLevel
from ottla.server.broker.partition import take_bytes
from ottla.testing.cluster import RunningBroker
from tests.support.batches import append_values

SETTINGS = {
    "listeners": "PLAINTEXT://127.0.0.1:0,JAFKA://127.0.0.1:0,JAFKA_HTTP://127.0.0.1:0",
    "num.partitions": "2",
    "ottla.jafka.flush.messages": "1",
    "ottla.jafka.password": "plain:jafka",
    "listener.name.jafka.socket.request.max.bytes": "100000",
}
SECONDS = 10.0
CLOSED = None


def message(payload: bytes, *, magic: int = 1, attributes: int = 0, crc: int | None = None) -> bytes:
    return (
        struct.pack(">ibBI", 6 + len(payload), magic, attributes, zlib.crc32(payload) if crc is None else crc) + payload
    )


def text16(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def frame(kind: int, body: bytes) -> bytes:
    return struct.pack(">ih", 2 + len(body), kind) + body


def produce(topic: str, partition: int, messages: bytes) -> bytes:
    return frame(0, text16(topic) + struct.pack(">ii", partition, len(messages)) + messages)


def fetch(topic: str, partition: int, offset: int, max_bytes: int = 1024) -> bytes:
    return frame(1, text16(topic) + struct.pack(">iqi", partition, offset, max_bytes))


def offsets(topic: str, partition: int, time_ms: int, count: int = 10) -> bytes:
    return frame(4, text16(topic) + struct.pack(">iqi", partition, time_ms, count))


class Client:
    """One connection to the Jafka listener."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    @classmethod
    async def connect(cls, running: RunningBroker, listener: int = 1) -> Client:
        return cls(*await asyncio.open_connection("127.0.0.1", running.server.listeners[listener].port))

    async def request(self, request: bytes | str) -> str | None:
        """Return the response in hex, None when the connection was closed instead."""
        self.writer.write(bytes.fromhex(request) if isinstance(request, str) else request)
        try:
            size = await asyncio.wait_for(self.reader.readexactly(4), SECONDS)
            response = size + await asyncio.wait_for(self.reader.readexactly(int.from_bytes(size, "big")), SECONDS)
        except asyncio.IncompleteReadError, ConnectionError:
            self.close()
            return CLOSED
        return response.hex()

    async def tell(self, request: bytes | str) -> None:
        """Send a request that has no response, and wait for the response to a later one."""
        self.writer.write(bytes.fromhex(request) if isinstance(request, str) else request)
        assert await self.request(offsets("nobody", 0, -1)) == "00000006000000000000"

    def close(self) -> None:
        self.writer.close()


def kafka_values(running: RunningBroker, topic: str, number: int) -> list[bytes]:
    """Return the values in a partition as Kafka's clients see them."""
    partition = running.broker.partition(topic, number)
    start = partition.offsets().log_start_offset
    read = partition.read(start, 1 << 20, IsolationLevel.READ_UNCOMMITTED, at_least_one_batch=True)
    return [record.value or b"" for record in decode(take_bytes(read), start, 1 << 40).records]


def kafka_append(running: RunningBroker, topic: str, *values: bytes | None, key: bytes | None = b"key") -> None:
    append_values(running.broker, topic, *values, key=key)


async def exchange(running: RunningBroker, request: bytes | str) -> str | None:
    client = await Client.connect(running)
    response = await client.request(request)
    client.close()
    return response
