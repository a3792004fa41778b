"""A blocking connection for loads that send particular requests with little client overhead."""

import socket
import time
from collections.abc import Iterable, Mapping
from typing import Any, Final, Self, cast

from ottla.common.protocol.apis import API
from ottla.common.protocol.codec import Message, decode
from ottla.common.protocol.headers import RequestHeader, decode_response_header, encode_request_frame
from ottla.common.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla.common.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from ottla.common.records.builder import BatchBuilder

TIMEOUT_S: Final = 180


class Frame:
    """An encoded request that can be sent many times."""

    def __init__(self, request: Message, version: int, client_id: str = "bench") -> None:
        self._key = cast(int, type(request).SCHEMA.key)
        self._version = version
        parts = encode_request_frame(RequestHeader(self._key, version, 0, client_id), request)
        self.data = b"".join(cast("list[bytes]", parts))

    def decode(self, response: bytes) -> Any:
        api = API[self._key]
        _, body_at = decode_response_header(memoryview(response), api.response_header_version(self._version))
        return decode(api.response, self._version, response, body_at)


class Connection:
    def __init__(self, address: str, timeout_s: float = TIMEOUT_S) -> None:
        host, _, port = address.rpartition(":")
        self._socket = socket.create_connection((host, int(port)), timeout_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._input = self._socket.makefile("rb", 512)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._input.close()
        self._socket.close()

    def send(self, *frames: Frame) -> None:
        self._socket.sendall(b"".join(frame.data for frame in frames))

    def receive(self) -> bytes:
        """Return the next response without decoding it. Raises `OSError`."""
        size = self._input.read(4)
        if len(size) < 4:
            raise ConnectionError("the broker closed the connection")
        return self._input.read(int.from_bytes(size))

    def call(self, request: Message, version: int) -> Any:
        frame = Frame(request, version)
        self.send(frame)
        return frame.decode(self.receive())


def fetch_request(offsets: Mapping[str, Mapping[int, int]], **fields: int) -> FetchRequest:
    """Return a request that fetches from these offsets, given by topic and partition."""
    topics = [
        FetchTopic(
            topic=topic,
            partitions=[
                FetchPartition(partition=partition, fetch_offset=offset, partition_max_bytes=1 << 20)
                for partition, offset in partitions.items()
            ],
        )
        for topic, partitions in offsets.items()
    ]
    return FetchRequest(topics=topics, min_bytes=1, **fields)


def produce_request(topic: str, partitions: Iterable[int], ahead_ms: int = 0, **batch_fields: Any) -> ProduceRequest:
    """Return an acks=all request with one record of 100 bytes for each partition, dated `ahead_ms` from now."""
    builder = BatchBuilder(**batch_fields)
    builder.append(int(time.time() * 1000) + ahead_ms, None, bytes(100))
    records = bytes(builder.build())
    data = [PartitionProduceData(index=partition, records=records) for partition in partitions]
    return ProduceRequest(
        acks=-1, timeout_ms=TIMEOUT_S * 1000, topic_data=[TopicProduceData(name=topic, partition_data=data)]
    )


def check_produced(response: Any) -> None:
    """Raise `ConnectionError` if a Produce response has an error."""
    for result in response.responses[0].partition_responses:
        if result.error_code:
            raise ConnectionError(f"Produce failed with error {result.error_code}")
