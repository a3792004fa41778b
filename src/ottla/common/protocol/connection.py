"""Framing and request correlation, without sockets.

A frame is an int32 size and that many bytes. `FrameReader` provides receive buffers and splits them into frames.
`ClientConnection` adds correlation ids and matches responses to requests.

* A loop's connections share one scratch buffer, so an idle connection owns no memory. Frames are views of it;
  callers must copy what they keep.
* An incomplete frame moves to a private buffer, into which the rest is received.
* After a frame larger than the scratch buffer, the next one goes straight into a borrowed large buffer.
* Declared sizes are not trusted: a buffer exceeds the received bytes by at most `AHEAD_BYTES` or a factor of two.
  The largest frames use lazily mapped pages, because zeroing or copying 100 MB would stall other connections.

Nothing else may run between `get_buffer`, `buffer_updated` and the `next_frame` call that returns None. asyncio and
uvloop call a `BufferedProtocol` that way.
"""

from collections import deque
from mmap import ACCESS_COPY, mmap
from struct import Struct
from typing import Final, cast

from librt.strings import read_i32_be
from mypy_extensions import i64

from ottla.common.protocol.apis import API, Api, ApiKey
from ottla.common.protocol.codec import Message, decode
from ottla.common.protocol.headers import RequestHeader, decode_response_header, encode_request_frame

SCRATCH_BYTES: Final = 256 * 1024
"""The read size: several large batches share one read and one write of responses, and fit the CPU cache."""
FRONT_BYTES: Final = 448
"""How much of a frame `front` copies: the request header, names and batch header. With the object header, this fits
Python's small-object allocator (512 bytes).
"""
FIRST_BYTES: Final = 512
"""The buffer size for a frame whose size prefix is incomplete."""
MORE_BYTES: Final = 64 * 1024
"""Spare capacity after held frames."""
AHEAD_BYTES: Final = 1024 * 1024
SMALLEST_RESTING_BYTES: Final = 16 * 1024
RESTING_BYTES: Final = 8 * 1024 * 1024
"""The total size of pooled buffers."""

MAX_FRAME_BYTES: Final = 100 * 1024 * 1024
"""Kafka's default of socket.request.max.bytes."""
MIN_REQUEST_BYTES: Final = 8
"""Api key, version and correlation id: no request is shorter."""
MIN_RESPONSE_BYTES: Final = 4
"""The correlation id."""

_read_size: Final = Struct(">i").unpack_from
_NO_VIEW: Final = memoryview(b"")


class InvalidFrame(ValueError):
    """The peer sent an invalid frame or an unexpected response. The connection must be closed."""


def describe_other_protocol(size: int) -> str | None:
    """Name the protocol whose first four bytes were read as the size of a frame, if it is a common one."""
    start = (size & 0xFFFFFFFF).to_bytes(4, "big")
    if start.startswith((b"\x16\x03", b"\x15\x03")):
        return "the peer uses TLS on a connection without it; check the port and security.protocol"
    if start in b"GET |HEAD|POST|PUT |DELE|PATC|OPTI|CONN|PRI |HTTP".split(b"|"):
        return "the peer uses HTTP; check the port"
    if start in (b"PROX", b"\r\n\r\n"):
        return "the peer uses the PROXY protocol, which is not supported; turn it off in the load balancer"
    return None


class ReceiveBuffers:
    """The receive buffers of one event loop: a shared scratch buffer and a pool of large ones."""

    __slots__ = ("_pool", "_pool_bytes", "is_frugal", "scratch")

    def __init__(self) -> None:
        self.scratch = memoryview(bytearray(SCRATCH_BYTES))
        self._pool: list[memoryview] = []
        self._pool_bytes = 0
        self.is_frugal = False
        """Set while memory is short: new buffers are then mapped, so that they take only what is received."""

    def take(self, size_bytes: int) -> memoryview:
        """Return a buffer of at least `size_bytes`, from the pool if one fits without waste."""
        if self.is_frugal:
            return _new_buffer(size_bytes, SMALLEST_RESTING_BYTES)
        pool = self._pool
        for i in range(len(pool) - 1, -1, -1):  # the most recent is the most likely to be in the CPU cache
            held = len(pool[i])
            if size_bytes <= held <= 4 * size_bytes + MORE_BYTES:
                self._pool_bytes -= held
                return pool.pop(i)
        return _new_buffer(size_bytes, RESTING_BYTES)

    def give_back(self, buffer: memoryview) -> None:
        """Return a buffer to the pool, invalidating its views."""
        held = len(buffer)
        if held < SMALLEST_RESTING_BYTES or held > RESTING_BYTES:
            return
        self._pool.append(buffer)
        self._pool_bytes += held
        while self._pool_bytes > RESTING_BYTES:
            self._pool_bytes -= len(self._pool.pop(0))


def _new_buffer(size_bytes: int, mapped_above_bytes: int) -> memoryview:
    """Allocate a writable buffer. Large ones are mapped, so the kernel zeroes them lazily."""
    if size_bytes <= mapped_above_bytes:
        return memoryview(bytearray(size_bytes))
    return memoryview(mmap(-1, size_bytes, access=ACCESS_COPY))


class FrameReader:
    """Splits one connection's received bytes into frames.

    A change of `limit_bytes` applies to frames whose size has not been read yet.
    """

    __slots__ = ("_at", "_buffers", "_end", "_expected", "_is_lazy", "_own", "_source", "limit_bytes", "minimum_bytes")

    def __init__(
        self, buffers: ReceiveBuffers, limit_bytes: int = MAX_FRAME_BYTES, minimum_bytes: int = MIN_REQUEST_BYTES
    ) -> None:
        self.limit_bytes = limit_bytes
        self.minimum_bytes = minimum_bytes
        self._buffers = buffers
        self._own: memoryview | None = None  # holds the beginning of a frame, or is borrowed for one read
        self._is_lazy = False  # the pages of `_own` beyond `_end` have never been written
        self._expected = 0  # the last frame's size with its prefix, if it exceeded the scratch buffer
        self._source = _NO_VIEW  # unconsumed bytes are at [_at, _end)
        self._at = 0
        self._end = 0

    @property
    def pending_bytes(self) -> int:
        """Bytes of an unfinished frame that are waiting for the rest."""
        return self._end - self._at

    @property
    def declared_bytes(self) -> int:
        """The size of the next frame with its prefix, or 0 until that prefix has arrived. It is not validated."""
        if self._end - self._at < 4:
            return 0
        size: int = _read_size(self._source, self._at)[0]
        return size + 4

    @property
    def allocated_bytes(self) -> int:
        """The memory that this reader holds. Of a mapped buffer, only the written pages count."""
        own = self._own
        if own is None:
            return 0
        return self._end if self._is_lazy else len(own)

    def get_buffer(self) -> memoryview:
        """Return a non-empty buffer to receive into."""
        own = self._own
        if own is None:
            if not self._expected:
                self._source = scratch = self._buffers.scratch
                return scratch
            self._own = self._source = own = self._take(self._expected)
        elif self._end == len(own):
            self._keep_tail()
            own = self._source
        return own[self._end :]

    def buffer_updated(self, received_bytes: int) -> None:
        """Record how many bytes were written to the buffer from `get_buffer`."""
        self._end += received_bytes

    def next_frame(self) -> memoryview | None:
        """Return the next complete frame without its size prefix, or None. Raises `InvalidFrame`.

        The view is valid until the next call on any reader that shares the buffers.
        """
        at = self._at
        left = self._end - at
        if left >= 4:
            size: int = _read_size(self._source, at)[0]
            if size < self.minimum_bytes or size > self.limit_bytes:
                raise InvalidFrame(
                    describe_other_protocol(size)
                    or f"invalid frame of {size} bytes (expected {self.minimum_bytes} to {self.limit_bytes})"
                )
            if left >= size + 4:
                self.skip(size + 4)
                return self._source[at + 4 : at + 4 + size]
        if left:
            self._keep_tail()
        else:
            self._release_buffer()
        return None

    def front(self, behind_bytes: int = 0) -> bytes:
        """Copy up to `FRONT_BYTES`, including the size prefix, of the next frame or one at an offset after it.

        The result is empty if that frame is incomplete or invalid.
        """
        at = self._at + behind_bytes
        left = self._end - at
        if left < 4:
            return b""
        front = self._source[at : at + min(left, FRONT_BYTES)].tobytes()
        size = i64(read_i32_be(front, 0))
        if size + 4 > left or not self.minimum_bytes <= size <= self.limit_bytes:
            return b""
        return front if len(front) <= size + 4 else front[: size + 4]

    def view(self, start: int, end: int) -> memoryview:
        """Return received bytes, relative to the next frame's size prefix. Valid until that frame is consumed."""
        at = self._at
        return self._source[at + start : at + end]

    def skip(self, frame_bytes: int) -> None:
        """Consume the next frame, given its size including the prefix."""
        self._at += frame_bytes
        self._expected = frame_bytes if frame_bytes > SCRATCH_BYTES else 0

    def detach(self, frame: memoryview) -> memoryview:
        """Return the last frame from `next_frame` in memory that the caller owns. Views of `frame` become invalid.

        A large frame's private buffer is handed over without copying; any later bytes move to a new buffer.
        """
        own = self._own
        if own is None or 2 * len(frame) < len(own):
            return memoryview(bytearray(frame))
        left = self._end - self._at
        self._own, self._source = None, _NO_VIEW
        if left:
            self._own = self._source = self._take(left + MORE_BYTES)
            self._source[:left] = own[self._at : self._end]
        self._at, self._end = 0, left
        return frame

    def hold(self) -> None:
        """Keep the unconsumed frames for later. Receiving may continue."""
        if self._end != self._at:
            self._keep_tail()
        else:
            self._release_buffer()

    def close(self) -> None:
        """Drop what was received; the reader is not used afterwards."""
        self._release_buffer()

    def _take(self, size_bytes: int) -> memoryview:
        buffers = self._buffers
        self._is_lazy = size_bytes > (SMALLEST_RESTING_BYTES if buffers.is_frugal else RESTING_BYTES)
        return buffers.take(size_bytes)

    def _release_buffer(self) -> None:
        """Release the private buffer once all received bytes are consumed."""
        self._at = self._end = 0
        if self._own is not None:
            self._buffers.give_back(self._own)
            self._own = None
            self._source = _NO_VIEW

    def _keep_tail(self) -> None:
        """Move the unconsumed bytes to the start of a private buffer with spare capacity."""
        left = self._end - self._at
        capacity = self._wanted_bytes(left)
        own = self._own
        if own is None or len(own) < capacity or (self._at and (self._is_lazy or self._buffers.is_frugal)):
            larger = self._take(capacity)
            larger[:left] = self._source[self._at : self._end]
            if own is not None:
                self._buffers.give_back(own)
            self._own = self._source = larger
        elif self._at:
            own[:left] = own[self._at : self._end]  # memoryviews move overlapping bytes safely
        self._at, self._end = 0, left

    def _wanted_bytes(self, left: int) -> int:
        """Return the buffer size for an incomplete frame: above `left`, and proportionate to the bytes received."""
        wanted = _read_size(self._source, self._at)[0] + 4 if left >= 4 else FIRST_BYTES
        if wanted > SCRATCH_BYTES and wanted > left:
            if left >= AHEAD_BYTES and wanted > RESTING_BYTES:  # mapped pages cost nothing until written
                return int(wanted)
            return int(min(wanted, max(left + AHEAD_BYTES, 2 * left)))
        if wanted <= left:  # complete frames are being held
            return left + MORE_BYTES
        if self._end == len(self._source):  # a full read suggests that more data is waiting
            return left + SCRATCH_BYTES
        return int(wanted)


class InFlight:
    """A request awaiting its response."""

    __slots__ = ("api", "api_version", "correlation_id", "response_type")

    def __init__(self, correlation_id: int, api: Api, api_version: int, response_type: type[Message]) -> None:
        self.correlation_id = correlation_id
        self.api = api
        self.api_version = api_version
        self.response_type = response_type


class ReceivedResponse:
    """A decoded response. It owns the memory of its records."""

    __slots__ = ("api_key", "api_version", "correlation_id", "message")

    def __init__(self, correlation_id: int, api_key: int, api_version: int, message: Message) -> None:
        self.correlation_id = correlation_id
        self.api_key = api_key
        self.api_version = api_version
        self.message = message


class ClientConnection:
    """The client side of a connection: assigns correlation ids and matches responses to requests.

    Brokers respond in request order, so any other correlation id is an `InvalidFrame`.
    """

    __slots__ = ("_client_id", "_in_flight", "_next_correlation_id", "reader")

    def __init__(self, client_id: str | None, limit_bytes: int = 2**31 - 1) -> None:
        self.reader = FrameReader(ReceiveBuffers(), limit_bytes, MIN_RESPONSE_BYTES)
        self._client_id = client_id
        self._in_flight: deque[InFlight] = deque()
        self._next_correlation_id = 0

    @property
    def in_flight(self) -> int:
        """The number of requests awaiting a response."""
        return len(self._in_flight)

    def send(
        self, api_key: int, api_version: int, request: Message, *, expects_response: bool = True
    ) -> tuple[int, list[bytes | memoryview]]:
        """Return the request's correlation id and its frame as buffers for one gathered write.

        `expects_response` is False for Produce with acks=0, which has no response. Raises `UnsupportedVersion` for a
        field that the version cannot carry.
        """
        correlation_id = self._next_correlation_id
        parts = encode_request_frame(RequestHeader(api_key, api_version, correlation_id, self._client_id), request)
        self._next_correlation_id = (correlation_id + 1) & 0x7FFFFFFF
        if expects_response:
            api = API[api_key]
            self._in_flight.append(InFlight(correlation_id, api, api_version, api.response_to(request)))
        return correlation_id, cast("list[bytes | memoryview]", parts)

    def get_buffer(self) -> memoryview:
        """Return a buffer to receive into."""
        return self.reader.get_buffer()

    def buffer_updated(self, received_bytes: int) -> None:
        """Record received bytes; then call `next_response` until it returns None."""
        self.reader.buffer_updated(received_bytes)

    def receive(self, data: bytes | memoryview) -> list[ReceivedResponse]:
        """Copy in received bytes and return the responses that they complete."""
        responses: list[ReceivedResponse] = []
        while data:
            buffer = self.get_buffer()
            size_bytes = min(len(buffer), len(data))
            buffer[:size_bytes] = data[:size_bytes]
            data = data[size_bytes:]
            self.buffer_updated(size_bytes)
            while (response := self.next_response()) is not None:
                responses.append(response)
        return responses

    def next_response(self) -> ReceivedResponse | None:
        """Return the next complete response, or None. Raises `InvalidFrame` or `DecodeError`."""
        view = self.reader.next_frame()
        if view is None:
            return None
        frame = memoryview(bytes(view))  # the records outlive the receive buffer
        if not self._in_flight:
            raise InvalidFrame("received a response with no request in flight")
        in_flight = self._in_flight.popleft()
        api = in_flight.api
        correlation_id, body_at = decode_response_header(frame, api.response_header_version(in_flight.api_version))
        if correlation_id != in_flight.correlation_id:
            raise InvalidFrame(f"response has correlation id {correlation_id} (expected {in_flight.correlation_id})")
        version = in_flight.api_version
        if api.key is ApiKey.API_VERSIONS and bytes(frame[body_at : body_at + 2]) == b"\x00\x23":
            version = 0  # UNSUPPORTED_VERSION is always written in the layout of version 0 (KIP-511)
        message = decode(in_flight.response_type, version, frame, body_at)
        return ReceivedResponse(correlation_id, api.key, version, message)
