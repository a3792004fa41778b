"""Any bytes as a request or as a response: a message, or a `DecodeError`, within memory that the bytes account for."""

import tracemalloc
from collections.abc import Iterator
from contextlib import suppress

import pytest

from ottla.common.protocol.apis import API
from ottla.common.protocol.codec import DecodeError, decode, encode
from ottla.common.protocol.connection import FrameReader, InvalidFrame, ReceiveBuffers
from ottla.common.protocol.headers import decode_request_header
from ottla.common.protocol.primitives import EncodeError
from ottla.common.protocol.schema import Message
from tests.fuzz.corpus import request_frames, response_bodies
from tests.fuzz.mutation import fuzz, memory_within, mutated

pytestmark = pytest.mark.slow

OBJECT_BYTES = 160
"""What a byte on the wire may become: the smallest struct of one byte is an object with a few slots."""
FIXED_BYTES = 64 * 1024


@pytest.fixture(autouse=True)
def traced() -> Iterator[None]:
    for api in API.values():  # import all of them before memory is counted
        assert api.request, api.response
    tracemalloc.start()
    yield
    tracemalloc.stop()


def check_stable(message: Message, version: int) -> None:
    """What was read reads again as the same bytes once written. Repeated tags are read, not written, as in Kafka."""
    try:
        first = encode(message, version)
    except EncodeError as error:
        assert "tag" in str(error)
        return
    assert encode(decode(type(message), version, memoryview(first)), version) == first


def read(message: type[Message], version: int, body: memoryview, position: int = 0) -> bool:
    """Return whether the body is accepted.

    It is read twice: the first time makes what the codec keeps for a version, the second one is measured.
    """
    is_accepted = False
    with suppress(DecodeError):
        check_stable(decode(message, version, body, position), version)
        is_accepted = True
    with memory_within(FIXED_BYTES + OBJECT_BYTES * len(body)), suppress(DecodeError):
        decode(message, version, body, position)
    return is_accepted


def test_any_bytes_are_a_request_or_refused() -> None:
    def is_accepted(frame: bytes) -> bool:
        try:
            header, body_at = decode_request_header(memoryview(frame))
        except DecodeError:
            return False
        api = API[header.api_key]
        is_served = api.min_version <= header.api_version <= api.max_version
        return is_served and read(api.request, header.api_version, memoryview(frame), body_at)

    assert is_accepted(request_frames()[0])
    fuzz(mutated(request_frames()), is_accepted)


def test_any_bytes_are_a_response_or_refused() -> None:
    """Our client reads what any broker says."""

    def is_accepted(data: bytes) -> bool:
        return read(API[data[0]].response, data[1], memoryview(data)[2:])

    assert is_accepted(response_bodies()[0])
    fuzz(mutated(response_bodies(), from_position=2), is_accepted)


def test_any_stream_is_cut_into_frames_or_refused() -> None:
    """Sizes that lie, and bytes that come in pieces."""
    seeds = [
        b"".join(len(frame).to_bytes(4, "big") + frame for frame in request_frames()[at : at + 4]) for at in range(400)
    ]
    buffers = ReceiveBuffers()

    def framed_bytes(stream: bytes) -> int:
        reader = FrameReader(buffers, limit_bytes=1 << 20)
        with memory_within(FIXED_BYTES + (1 << 20) + 4 * len(stream)):
            position, taken, piece = 0, 0, 1
            try:
                while position < len(stream):
                    buffer = reader.get_buffer()
                    assert len(buffer) > 0
                    count = min(len(buffer), piece, len(stream) - position)
                    buffer[:count] = stream[position : position + count]
                    position += count
                    piece = piece * 3 % 1009
                    reader.buffer_updated(count)
                    while (frame := reader.next_frame()) is not None:
                        assert bytes(frame) == stream[taken + 4 : taken + 4 + len(frame)]
                        taken += 4 + len(frame)
            except InvalidFrame:
                pass
            reader.close()
        return taken

    assert framed_bytes(seeds[0]) == len(seeds[0])
    fuzz(mutated(seeds), framed_bytes)
