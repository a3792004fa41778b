"""A blocking client for the lite protocol, which uses one connection per request.

client = LiteClient("localhost", 9095)
offset = client.produce("events", 0, [b"hello"])
values = client.fetch("events", 0, offset)
"""

import socket
import struct
from collections.abc import Sequence

from ottla.client.arguments.validation import checked_arguments
from ottla.errors import NetworkException, error_for_code


@checked_arguments
class LiteClient:
    """A client for one lite listener.

    Every method raises the broker's `KafkaError`, `NetworkException` for a truncated response, or `OSError`.

    Args:
        host: The listener's host.
        port: The listener's port.
        timeout_seconds: How long a call waits without receiving data.
    """

    def __init__(self, host: str, port: int | str, *, timeout_seconds: float | None = 10.0) -> None:
        self._address = (host, int(port))
        self._timeout_seconds = timeout_seconds

    def produce(self, topic: str, partition: int, values: Sequence[bytes]) -> int:
        """Append records atomically.

        Args:
            topic: The topic name.
            partition: The partition number.
            values: The record values.

        Returns:
            The offset of the first record.
        """
        records = b"".join(struct.pack(">I", len(value)) + value for value in values)
        response = self._request(1, topic, _pack(">II", partition, len(values)) + records, 12)
        return _number(response[4:12])

    def fetch(self, topic: str, partition: int, start_offset: int) -> list[bytes]:
        """Read records without waiting.

        Args:
            topic: The topic name.
            partition: The partition number.
            start_offset: The first offset to read.

        Returns:
            As many values as fit in one response.
        """
        return _values(self._request(2, topic, _pack(">IQ", partition, start_offset), 4))

    def fetch_wait(
        self,
        topic: str,
        partition: int,
        start_offset: int,
        *,
        max_wait_ms: int,
        min_records: int = 1,
        max_bytes: int = 1 << 20,
    ) -> list[bytes]:
        """Read records, waiting for them if necessary.

        Args:
            topic: The topic name.
            partition: The partition number.
            start_offset: The first offset to read.
            max_wait_ms: The longest wait.
            min_records: Return as soon as this many records are available.
            max_bytes: The size limit of the response.

        Returns:
            The values, possibly none.
        """
        body = _pack(">IQIII", partition, start_offset, max_wait_ms, min_records, max_bytes)
        return _values(self._request(4, topic, body, 4))

    def create_topic(self, topic: str, partitions: int) -> int:
        """Create a topic unless it exists.

        Args:
            topic: The topic name.
            partitions: The partition count of a new topic.

        Returns:
            The topic's actual partition count.
        """
        return _number(self._request(3, topic, _pack(">I", partitions), 4))

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        """Look up a partition's offset range.

        Args:
            topic: The topic name.
            partition: The partition number.

        Returns:
            The log start offset and the log end offset.
        """
        response = self._request(5, topic, _pack(">I", partition), 16)
        return _number(response[:8]), _number(response[8:])

    def _request(self, kind: int, topic: str, body: bytes, min_bytes: int) -> bytes:
        """Send a request and return the complete response, or raise its error."""
        name = topic.encode()
        with socket.create_connection(self._address, self._timeout_seconds) as connection:
            connection.sendall(_pack(">HH", kind, len(name)) + name + body)
            connection.shutdown(socket.SHUT_WR)
            with connection.makefile("rb") as stream:
                response = stream.read()
        if response[:4] == b"\xff\xff\xff\xff":
            code = _number(response[8:10])
            raise error_for_code(-1 if code == 0xFFFF else code, response[10:].decode()) or NetworkException()
        _check_length(response, min_bytes)
        return response


def _pack(layout: str, *numbers: int) -> bytes:
    try:
        return struct.pack(layout, *numbers)
    except struct.error:
        raise ValueError(f"one of {numbers} is negative or too large for the lite protocol") from None


def _values(response: bytes) -> list[bytes]:
    values: list[bytes] = []
    position = 4
    for _ in range(_number(response[:4])):
        _check_length(response, position + 4)
        end = position + 4 + _number(response[position : position + 4])
        _check_length(response, end)
        values.append(response[position + 4 : end])
        position = end
    return values


def _check_length(response: bytes, min_bytes: int) -> None:
    if len(response) < min_bytes:
        raise NetworkException("the connection closed before the response was complete")


def _number(data: bytes) -> int:
    return int.from_bytes(data, "big")
