"""Test a broker through Kafka requests, valid or not.

`Peer` is one connection, which sends frames or raw bytes. `WireBroker` adds the usual steps: create a topic, produce,
fetch and list offsets. `on_broker` gives a test its own.
"""

import asyncio
import functools
import inspect
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

from ottla.common.clock import Clock
from ottla.common.protocol.apis import API
from ottla.common.protocol.codec import decode_with_end, encode
from ottla.common.protocol.headers import RequestHeader, decode_response_header, encode_request_header
from ottla.common.protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
)
from ottla.common.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from ottla.common.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic, PartitionData
from ottla.common.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from ottla.common.protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    TopicProduceData,
)
from ottla.common.protocol.schema import Message
from ottla.common.records.batch import RecordBatch, split_batches
from ottla.common.records.crc32c import crc32c
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP
from ottla.testing.cluster import RunningBroker, running_broker
from tests.support.batches import batch

SECONDS: Final = 10.0
"""No response takes longer; a test that waits that long has failed."""

PRODUCE_VERSION: Final = 12
FETCH_VERSION: Final = 12
LIST_OFFSETS_VERSION: Final = 10
CREATE_TOPICS_VERSION: Final = 7

NONE: Final = 0
ACKS_ALL: Final = -1


class Peer:
    """One connection to the broker."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self._correlation_ids = itertools.count(1)

    @classmethod
    async def connect(cls, address: str) -> Peer:
        host, port = address.rsplit(":", 1)
        return cls(*await asyncio.open_connection(host, int(port)))

    def write(self, data: bytes) -> None:
        """Send bytes as they are."""
        self.writer.write(data)

    def send(self, request: Message, version: int, *, client_id: str | None = "test") -> int:
        """Send a request without waiting for its response; returns its correlation id."""
        correlation_id = next(self._correlation_ids)
        self.write(frame(request, version, correlation_id, client_id=client_id))
        return correlation_id

    async def receive(self) -> bytes:
        """Return the next frame without its size. Raises when the broker hangs up first."""
        async with asyncio.timeout(SECONDS):
            size = int.from_bytes(await self.reader.readexactly(4), "big")
            return await self.reader.readexactly(size)

    async def receive_response(self, response: type[Message], version: int, correlation_id: int) -> Any:
        """Return the next response, which must be the one to `correlation_id` and fill its frame."""
        return read_response(await self.receive(), response, version, correlation_id)

    async def request(self, request: Message, version: int, *, client_id: str | None = "test") -> Any:
        """Send a request and return its response."""
        correlation_id = self.send(request, version, client_id=client_id)
        key = type(request).SCHEMA.key
        assert key is not None
        return await self.receive_response(API[key].response, version, correlation_id)

    @property
    def has_received(self) -> bool:
        """Whether unread bytes have arrived."""
        return bool(self.reader._buffer)  # type: ignore[attr-defined]  # asyncio has no other way to ask

    async def is_ended(self) -> bool:
        """Return True if the broker closes the connection, and False if it responds."""
        try:
            async with asyncio.timeout(SECONDS):
                return not await self.reader.read(1)
        except ConnectionError:
            return True

    async def close(self) -> None:
        """Hang up, whatever the broker has done meanwhile."""
        self.writer.close()
        with suppress(ConnectionError):
            await self.writer.wait_closed()


def frame(request: Message, version: int, correlation_id: int = 1, *, client_id: str | None = "test") -> bytes:
    """Return a whole request frame, size first."""
    key = type(request).SCHEMA.key
    assert key is not None
    header = encode_request_header(RequestHeader(key, version, correlation_id, client_id))
    return sized(header + encode(request, version))


def sized(body: bytes) -> bytes:
    """Return bytes with their size in front."""
    return len(body).to_bytes(4, "big") + body


def read_response(data: bytes, response: type[Message], version: int, correlation_id: int) -> Any:
    """Decode a frame that must be the response to `correlation_id` and hold nothing behind it."""
    key = response.SCHEMA.key
    assert key is not None
    received_id, position = decode_response_header(memoryview(data), API[key].response_header_version(version))
    assert received_id == correlation_id
    message, end = decode_with_end(response, version, memoryview(data), position)
    assert end == len(data), f"{len(data) - end} bytes follow the {response.__name__} of version {version}"
    return message


class WireBroker:
    """A broker, and a connection to it that most steps use."""

    def __init__(self, address: str, peer: Peer, running: RunningBroker | None = None) -> None:
        self.address = address
        self.peer = peer
        self._peers = [peer]
        self._running = running

    @property
    def running(self) -> RunningBroker:
        """The broker where it is in this process."""
        assert self._running is not None
        return self._running

    async def connect(self) -> Peer:
        """Open another connection; it is closed at the end."""
        peer = await Peer.connect(self.address)
        self._peers.append(peer)
        return peer

    async def close(self) -> None:
        for peer in self._peers:
            await peer.close()

    async def request(self, request: Message, version: int) -> Any:
        return await self.peer.request(request, version)

    async def create(self, name: str, *, partitions: int = 1, configs: Mapping[str, str] | None = None) -> bytes:
        """Create a topic and return its id."""
        topic = CreatableTopic(
            name=name,
            num_partitions=partitions,
            replication_factor=1,
            configs=[CreatableTopicConfig(name=key, value=value) for key, value in (configs or {}).items()],
        )
        response = await self.request(CreateTopicsRequest(topics=[topic]), CREATE_TOPICS_VERSION)
        (row,) = response.topics
        assert row.error_code == NONE, row.error_message
        topic_id: bytes = row.topic_id
        return topic_id

    async def produce(
        self, topic: str, records: bytes | None, *, partition: int = 0, acks: int = ACKS_ALL, version: int = 12
    ) -> PartitionProduceResponse:
        """Produce to one partition and return its row."""
        response = await self.request(produce_request({topic: {partition: records}}, acks=acks), version)
        row: PartitionProduceResponse = response.responses[0].partition_responses[0]
        return row

    async def append(self, topic: str, *values: bytes, partition: int = 0, **of_batch: Any) -> int:
        """Produce one batch that must be taken; returns its base offset."""
        row = await self.produce(topic, batch(*values, **of_batch), partition=partition)
        assert row.error_code == NONE, (row.error_code, row.error_message)
        return row.base_offset

    async def fetch(
        self,
        topic: str,
        offset: int,
        *,
        partition: int = 0,
        max_bytes: int = 1 << 20,
        max_wait_ms: int = 0,
        leader_epoch: int = -1,
        isolation_level: int = 0,
    ) -> PartitionData:
        """Fetch from one partition and return its row."""
        wanted = {topic: {partition: offset}}
        request = fetch_request(wanted, max_wait_ms=max_wait_ms, max_bytes=max_bytes, leader_epoch=leader_epoch)
        request.isolation_level = isolation_level
        response = await self.request(request, FETCH_VERSION)
        row: PartitionData = response.responses[0].partitions[0]
        return row

    async def read_all(self, topic: str, *, partition: int = 0, start: int = 0) -> list[tuple[int, bytes | None]]:
        """Return offset and value of every record from an offset on."""
        found: list[tuple[int, bytes | None]] = []
        position = start
        while True:
            row = await self.fetch(topic, position, partition=partition)
            if not row.records and position < row.high_watermark:  # a cluster's broker is downloading the segment
                row = await self.fetch(topic, position, partition=partition, max_wait_ms=30_000)
            assert row.error_code == NONE, row.error_code
            batches = batches_of(row)
            if not batches:
                return found
            for one in batches:
                found += [(r.offset, r.value) for r in one.records() if r.offset >= position]
            position = batches[-1].next_offset

    async def list_offset(
        self,
        topic: str,
        timestamp: int,
        *,
        partition: int = 0,
        version: int = LIST_OFFSETS_VERSION,
        isolation_level: int = 0,
        leader_epoch: int = -1,
    ) -> ListOffsetsPartitionResponse:
        wanted = ListOffsetsPartition(partition_index=partition, timestamp=timestamp, current_leader_epoch=leader_epoch)
        request = ListOffsetsRequest(
            replica_id=-1,
            isolation_level=isolation_level,
            topics=[ListOffsetsTopic(name=topic, partitions=[wanted])],
        )
        response = await self.request(request, version)
        row: ListOffsetsPartitionResponse = response.topics[0].partitions[0]
        return row

    async def bounds(self, topic: str, partition: int = 0) -> tuple[int, int]:
        """Return the partition's first offset and its end."""
        start = await self.list_offset(topic, EARLIEST_TIMESTAMP, partition=partition)
        end = await self.list_offset(topic, LATEST_TIMESTAMP, partition=partition)
        assert (start.error_code, end.error_code) == (NONE, NONE)
        return start.offset, end.offset

    async def delete_records(self, topic: str, before: int, partition: int = 0) -> tuple[int, int]:
        """Delete records below an offset; returns error code and low watermark."""
        rows = [DeleteRecordsPartition(partition_index=partition, offset=before)]
        request = DeleteRecordsRequest(topics=[DeleteRecordsTopic(name=topic, partitions=rows)], timeout_ms=5000)
        response = await self.request(request, 2)
        row = response.topics[0].partitions[0]
        return row.error_code, row.low_watermark

    def wall_ms(self) -> int:
        """The broker's idea of now."""
        return self.running.server.clock.wall_ms()


@asynccontextmanager
async def open_broker(
    settings: Mapping[str, str] | None = None, *, clock: Clock | None = None
) -> AsyncIterator[WireBroker]:
    """Start a broker and connect to it."""
    async with running_broker(settings, clock=clock) as running, broker_at(running.address, running) as broker:
        yield broker


@asynccontextmanager
async def broker_at(address: str, running: RunningBroker | None = None) -> AsyncIterator[WireBroker]:
    """Connect to a broker that is there already."""
    broker = WireBroker(address, await Peer.connect(address), running)
    try:
        yield broker
    finally:
        await broker.close()


def on_broker(
    settings: Mapping[str, str] | None = None, *, clock: Callable[[], Clock] | None = None
) -> Callable[[Callable[..., Awaitable[None]]], Callable[..., None]]:
    """Give an asynchronous test a `WireBroker` of its own as its first argument; the others stay pytest's."""

    def decorate(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
        async def run(*arguments: Any, **named: Any) -> None:
            async with open_broker(settings, clock=None if clock is None else clock()) as broker:
                await test(broker, *arguments, **named)

        @functools.wraps(test)
        def wrapper(*arguments: Any, **named: Any) -> None:
            asyncio.run(run(*arguments, **named))

        signature = inspect.signature(test)
        parameters = list(signature.parameters.values())[1:]
        wrapper.__signature__ = signature.replace(parameters=parameters)  # type: ignore[attr-defined]
        return wrapper

    return decorate


def sign(records: bytes | bytearray) -> bytes:
    """Return one batch with a checksum that fits its bytes as they are now."""
    whole = bytearray(records)
    whole[17:21] = crc32c(whole[21:]).to_bytes(4, "big")
    return bytes(whole)


def batches_of(row: PartitionData) -> list[RecordBatch]:
    """Return the batches of a fetched partition, each of which must have a right checksum."""
    records = row.records
    if records is None:
        return []
    assert isinstance(records, memoryview)
    found = list(split_batches(records))
    assert all(one.is_crc_valid() for one in found)
    return found


def produce_request(
    wanted: Mapping[str, Mapping[int, bytes | None]], *, acks: int = ACKS_ALL, transactional_id: str | None = None
) -> ProduceRequest:
    """Return a request that carries these records, by topic and partition."""
    return ProduceRequest(
        transactional_id=transactional_id,
        acks=acks,
        timeout_ms=5000,
        topic_data=[
            TopicProduceData(
                name=topic,
                partition_data=[PartitionProduceData(index=number, records=data) for number, data in rows.items()],
            )
            for topic, rows in wanted.items()
        ],
    )


def fetch_request(
    wanted: Mapping[str, Mapping[int, int]],
    *,
    max_wait_ms: int = 0,
    min_bytes: int = 1,
    max_bytes: int = 1 << 20,
    partition_max_bytes: int = 1 << 20,
    session: tuple[int, int] = (0, -1),
    leader_epoch: int = -1,
) -> FetchRequest:
    """Return a request that reads from these offsets, by topic and partition. `session` is its id and epoch."""
    return FetchRequest(
        replica_id=-1,
        max_wait_ms=max_wait_ms,
        min_bytes=min_bytes,
        max_bytes=max_bytes,
        session_id=session[0],
        session_epoch=session[1],
        topics=[
            FetchTopic(
                topic=topic,
                partitions=[
                    FetchPartition(
                        partition=number,
                        fetch_offset=offset,
                        partition_max_bytes=partition_max_bytes,
                        current_leader_epoch=leader_epoch,
                    )
                    for number, offset in rows.items()
                ],
            )
            for topic, rows in wanted.items()
        ],
    )
