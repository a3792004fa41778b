"""Request decoding and response encoding. `docs/extras/lite.md` specifies the format.

Requests have no length prefix, so `read_request` is a generator: it yields the number of bytes that it needs and is
sent exactly those. No memory is allocated for a length that a client merely declares.
"""

import struct
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from ottla.errors import InvalidRequest, KafkaError, MessageTooLarge, UnsupportedVersion

CODES: Final = {2: 2, 3: 3, 10: 10, 17: 42, 18: 10, 29: 29, 35: 35, 37: 42, 42: 42, 56: 56}
"""Maps Kafka's error codes to the subset that this protocol uses. All others become 65535."""
CHUNK_BYTES: Final = 16 * 1024
SIZE: Final = struct.Struct(">I")


@dataclass(frozen=True, slots=True)
class Produce:
    topic: str
    partition: int
    values: Sequence[bytes]


@dataclass(frozen=True, slots=True)
class Fetch:
    """Fetch or FetchWait; a plain Fetch has no wait."""

    topic: str
    partition: int
    start_offset: int
    max_wait_ms: int = 0
    min_records: int = 0
    max_bytes: int = 0xFFFFFFFF


@dataclass(frozen=True, slots=True)
class CreateTopic:
    topic: str
    partitions: int


@dataclass(frozen=True, slots=True)
class Offsets:
    topic: str
    partition: int


type Request = Produce | Fetch | CreateTopic | Offsets


def read_request(max_bytes: int, batch_bytes: Callable[[str, int], int]) -> Generator[int, bytes, Request]:
    """Read one request. Raises `KafkaError` if it is malformed or a Produce exceeds `max_bytes`.

    `batch_bytes` returns a partition's batch size limit, or raises. Values beyond it are read and discarded.
    """
    kind = _number((yield 2))
    if not 1 <= kind <= 5:
        raise UnsupportedVersion(f"unknown request type {kind}")
    try:
        topic = (yield _number((yield 2))).decode()
    except UnicodeDecodeError:
        raise InvalidRequest("the topic is not UTF-8") from None
    number = _number((yield 4))
    if kind == 1:
        return Produce(topic, number, (yield from _read_values(max_bytes, partial(batch_bytes, topic, number))))
    if kind == 3:
        return CreateTopic(topic, number)
    if kind == 5:
        return Offsets(topic, number)
    start_offset = _number((yield 8))
    return Fetch(topic, number, start_offset, *(struct.unpack(">III", (yield 12)) if kind == 4 else ()))


def _read_values(max_bytes: int, batch_bytes: Callable[[], int]) -> Generator[int, bytes, list[bytes]]:
    """Read the values, reading ahead by no more than the four bytes that each remaining value must have."""
    count = _number((yield 4))
    if count == 0:
        raise InvalidRequest("a Produce needs at least one record")
    if 4 * count > max_bytes:
        raise MessageTooLarge(f"the Produce request exceeds {max_bytes} bytes")
    rejection: KafkaError = MessageTooLarge("the values exceed the topic's max.message.bytes")
    try:
        capacity = batch_bytes()
    except KafkaError as error:
        rejection, capacity = error, -1
    values: list[bytes] = []
    data, position, left = b"", 0, max_bytes - 4 * count
    for remaining in reversed(range(count)):
        if len(data) < position + 4:
            data, position = data[position:] + (yield position + 4 - len(data) + min(4 * remaining, CHUNK_BYTES)), 0
        (size,) = SIZE.unpack_from(data, position)
        left -= size
        if left < 0:
            raise MessageTooLarge(f"the Produce request exceeds {max_bytes} bytes")
        end = position + 4 + size
        if len(data) < end:
            data, end = data[position:] + (yield end - len(data) + min(4 * remaining, CHUNK_BYTES)), 4 + size
            position = 0
        capacity -= 4 + size
        if capacity >= 0:
            values.append(data[position + 4 : end])
        position = end
    if capacity < 0:
        raise rejection
    return values


def _number(data: bytes) -> int:
    return int.from_bytes(data, "big")


def encode_values(values: Sequence[bytes]) -> bytes:
    """Encode length-prefixed values."""
    return b"".join(struct.pack(">I", len(value)) + value for value in values)


def encode_error(error: KafkaError) -> bytes:
    message = str(error).encode()
    return struct.pack(">IIH", 0xFFFFFFFF, 2 + len(message), CODES.get(error.code, 0xFFFF)) + message
