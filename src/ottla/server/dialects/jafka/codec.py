"""Jafka's request and response formats. Integers are signed and big-endian.

A request is `i32 size, i16 type, body` and a response `i32 size, i16 error, body`; the size excludes itself. A string
is an `i16` length (-1 for null) and UTF-8. There are no versions, correlation ids or client ids. Trailing bytes in a
request are ignored.
"""

import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from ottla.server.broker.runtime.time_slices import Steps

PARTS_PER_STEP: Final = 64


_I16: Final = struct.Struct(">h")
_I32: Final = struct.Struct(">i")
_I64: Final = struct.Struct(">q")
_RESPONSE_HEADER: Final = struct.Struct(">ih")


class RequestType(IntEnum):
    """The first two bytes of a request."""

    PRODUCE = 0
    FETCH = 1
    MULTIFETCH = 2
    MULTIPRODUCE = 3
    OFFSETS = 4
    CREATE = 5
    DELETE = 6


class ErrorCode(IntEnum):
    """Error codes of fetch responses. Any other failed request closes the connection."""

    UNKNOWN = -1
    NONE = 0
    OFFSET_OUT_OF_RANGE = 1
    WRONG_PARTITION = 3
    INVALID_FETCH_SIZE = 4


class Malformed(ValueError):
    """An invalid request, which closes the connection."""


@dataclass(frozen=True, slots=True)
class JafkaProduce:
    topic: str
    partition: int
    """-1 selects a random partition."""
    messages: bytes | memoryview
    """A memoryview for large requests."""


@dataclass(frozen=True, slots=True)
class JafkaFetch:
    topic: str
    partition: int
    offset: int
    max_bytes: int


@dataclass(frozen=True, slots=True)
class MultiProduce:
    produces: Sequence[JafkaProduce]


@dataclass(frozen=True, slots=True)
class MultiFetch:
    fetches: Sequence[JafkaFetch]


@dataclass(frozen=True, slots=True)
class JafkaOffsets:
    topic: str
    partition: int
    time_ms: int
    max_count: int


@dataclass(frozen=True, slots=True)
class Create:
    topic: str
    partitions: int


@dataclass(frozen=True, slots=True)
class Delete:
    topic: str
    password: str


type Request = JafkaProduce | JafkaFetch | MultiProduce | MultiFetch | JafkaOffsets | Create | Delete


class _RequestReader:
    """Reads a request's fields in order. Raises `Malformed` if it is truncated."""

    __slots__ = ("_data", "_position")

    def __init__(self, data: bytes | memoryview) -> None:
        self._data = data
        self._position = 0

    def number(self, form: struct.Struct) -> int:
        (value,) = form.unpack(self.take(form.size))
        return int(value)

    def text(self) -> str:
        size = self.number(_I16)
        try:
            return bytes(self.take(size)).decode()
        except UnicodeDecodeError:
            raise Malformed("a string is not UTF-8") from None

    def take(self, size: int) -> bytes | memoryview:
        end = self._position + size
        if size < 0 or end > len(self._data):
            raise Malformed(f"a field of {size} bytes does not fit in the request")
        piece = self._data[self._position : end]
        self._position = end
        return piece


def decode_request(frame: bytes | memoryview) -> Steps[Request]:
    """Decode a request without its size prefix. Raises `Malformed`."""
    reader = _RequestReader(frame)
    kind = reader.number(_I16)
    if kind == RequestType.PRODUCE:
        return _produce(reader)
    if kind == RequestType.FETCH:
        return _fetch(reader)
    if kind == RequestType.MULTIPRODUCE:
        return MultiProduce((yield from _parts(reader, _produce)))
    if kind == RequestType.MULTIFETCH:
        return MultiFetch((yield from _parts(reader, _fetch)))
    if kind == RequestType.OFFSETS:
        return JafkaOffsets(reader.text(), reader.number(_I32), reader.number(_I64), reader.number(_I32))
    if kind == RequestType.CREATE:
        create = Create(reader.text(), reader.number(_I32))
        reader.take(1)  # the enlarge flag; topics are always enlarged
        return create
    if kind == RequestType.DELETE:
        return Delete(reader.text(), reader.text())
    raise Malformed(f"unknown request type {kind}")


def _parts[PartT](reader: _RequestReader, read: Callable[[_RequestReader], PartT]) -> Steps[list[PartT]]:
    parts: list[PartT] = []
    for _ in range(reader.number(_I16)):
        parts.append(read(reader))
        if len(parts) % PARTS_PER_STEP == 0:
            yield
    return parts


def _produce(reader: _RequestReader) -> JafkaProduce:
    return JafkaProduce(reader.text(), reader.number(_I32), reader.take(reader.number(_I32)))


def _fetch(reader: _RequestReader) -> JafkaFetch:
    return JafkaFetch(reader.text(), reader.number(_I32), reader.number(_I64), reader.number(_I32))


def encode_messages(error: ErrorCode, messages: bytes) -> bytes:
    """Encode a FETCH response, or one part of a MULTIFETCH response."""
    return _RESPONSE_HEADER.pack(2 + len(messages), error) + messages


def encode_several(responses: Sequence[bytes]) -> bytes:
    """Combine FETCH responses into a MULTIFETCH response."""
    return encode_messages(ErrorCode.NONE, b"".join(responses))


def encode_offsets(offsets: Sequence[int]) -> bytes:
    return encode_messages(ErrorCode.NONE, struct.pack(f">i{len(offsets)}q", len(offsets), *offsets))


def encode_count(count: int) -> bytes:
    """Encode a CREATE or DELETE response."""
    return encode_messages(ErrorCode.NONE, struct.pack(">ii", 1, count))
