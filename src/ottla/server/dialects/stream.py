"""Move bytes between a socket and a session.

This is the only module that does socket I/O. It chooses how output is sent:

* Small parts and spans are joined into writes of a limited size.
* A large file span is sent with `sendfile` while the transport's buffer is empty. When the socket is full, one copied
  chunk goes through the transport, so that `resume_writing` signals when to continue.
* With TLS, spans are read and encrypted chunk by chunk, as the socket accepts them.
* A span that is not in the page cache is first read on a worker thread, so the disk never blocks the loop.

The transport's high-water mark is zero. A slow reader therefore costs the unsent part of one response plus references
to later spans, which `ResponseMemory` counts, and the session sees `is_congested` meanwhile.
"""

import asyncio
import errno
import logging
import os
import socket
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final, cast

from ottla.common.clock import Clock
from ottla.common.health.waits import AwaitedWork
from ottla.common.system.system import SEND_MORE, BorrowedSocket, send_file
from ottla.server.broker.runtime.response_memory import SPAN_BYTES, ResponseMemory
from ottla.server.dialects.request_memory import RequestMemory
from ottla.server.dialects.session import Encryption, Part, Session
from ottla.server.storage_interface import FileSpan, Offload

SENDFILE_FROM_BYTES: Final = 32 * 1024
"""Smaller spans are cheaper to read and join into one write."""
UNCOPIED_FROM_BYTES: Final = 128 * 1024
"""From this size, a separate write of records in memory costs less than joining them with their header."""
GATHER_BYTES: Final = 128 * 1024
CHUNK_BYTES: Final = 64 * 1024
WARM_BYTES: Final = 1024 * 1024
EARLY_BYTES: Final = 4096

_log = logging.getLogger(__name__)


class Stream(asyncio.BufferedProtocol):
    """The `Channel` of one connection. The `connect` callback must eventually call `begin` or `abort`."""

    __slots__ = (
        "_buffered",
        "_clock",
        "_connect",
        "_early",
        "_encryption",
        "_has_input_ended",
        "_is_closing",
        "_is_lost",
        "_is_paused",
        "_is_reading",
        "_is_warming",
        "_left",
        "_memory",
        "_offload",
        "_on_lost",
        "_position",
        "_queue",
        "_ready",
        "_responses",
        "_sending",
        "_session",
        "_socket",
        "_socket_fd",
        "_transport",
        "_unsent",
        "_waits_for_memory",
        "_wants_input",
        "last_active",
    )

    def __init__(
        self,
        connect: Callable[[Stream, asyncio.Transport], None],
        on_lost: Callable[[Stream], None],
        offload: Offload,
        clock: Clock,
        memory: RequestMemory | None = None,
        responses: ResponseMemory | None = None,
    ) -> None:
        self._responses = responses
        self._unsent = 0  # the memory of all output since the connection became congested
        self._wants_input = False  # the session has asked for more since the last read
        self._memory = memory
        self._buffered = 0  # as last reported to `memory`
        self._waits_for_memory = False
        self._encryption: Encryption | None = None
        self._has_input_ended = False
        self._connect = connect
        self._on_lost = on_lost
        self._offload = offload
        self._clock = clock
        self._transport: asyncio.Transport | None = None
        self._session: Session | None = None
        self._early = bytearray()  # received before admission
        self._socket_fd = -1
        self._socket: BorrowedSocket | None = None
        self._queue: deque[Part] = deque()
        self._sending: FileSpan | None = None  # partly sent
        self._position = 0
        self._left = 0
        self._ready: FileSpan | None = None  # passed the page cache check, which is not repeated
        self._is_paused = False
        self._is_warming = False
        self._is_reading = True
        self._is_closing = False
        self._is_lost = False
        self.last_active = clock.monotonic()
        """The monotonic time of the last read or write."""

    # -- what the transport calls ---------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast(asyncio.Transport, transport)
        self._transport = transport
        transport.set_write_buffer_limits(0, 0)
        self._socket_fd = transport.get_extra_info("socket").fileno()
        self._connect(self, transport)

    def get_buffer(self, sizehint: int) -> memoryview:
        if self._session is None:
            self._early = bytearray(EARLY_BYTES)
            return memoryview(self._early)
        buffer = self._session.get_buffer()
        if self._memory is not None and self._memory.is_full:
            size = self._memory.read_bytes(self._buffered)
            return buffer[:size]
        return buffer

    def buffer_updated(self, nbytes: int) -> None:
        session = self._session
        if session is None:  # not admitted yet: keep these bytes and leave the rest in the socket
            self._early = self._early[:nbytes]
            self.pause_reading()
            return
        self.last_active = self._clock.monotonic()
        self._wants_input = False
        session.received(nbytes)
        self._account(session.buffered_bytes())

    def eof_received(self) -> bool:
        """Let the session decide whether a half-closed connection stays open."""
        return self._session is not None and not self._is_closing and self._session.ended()

    def pause_writing(self) -> None:
        self._is_paused = True

    def resume_writing(self) -> None:
        self._is_paused = False
        self._pump()

    def connection_lost(self, exc: BaseException | None) -> None:
        self._is_lost = self._is_closing = True
        self._release_all()
        self._account(0)
        self._hold(0)
        if self._session is not None:
            self._session.lost()
        self._on_lost(self)
        # Both refer back to this stream, and a cycle would keep their TLS buffers until a garbage collection.
        self._session = None
        self._encryption = None

    # -- what the listener calls ----------------------------------------------------------------------------------

    def begin(self, session: Session) -> None:
        """Attach the session and pass it any bytes received so far."""
        self._session = session
        self.last_active = self._clock.monotonic()
        self.resume_reading()
        early, self._early = self._early, bytearray()
        while early and not self._is_closing:
            buffer = session.get_buffer()
            taken = min(len(buffer), len(early))
            buffer[:taken] = early[:taken]
            del early[:taken]
            session.received(taken)
            self._account(session.buffered_bytes())

    def detach(self) -> socket.socket | None:
        """End this stream without closing the connection. Return the socket, unless it is being closed already."""
        if self._transport is None or self._transport.is_closing():
            return None
        duplicate: socket.socket = self._transport.get_extra_info("socket").dup()
        self.abort()
        return duplicate

    # -- memory ---------------------------------------------------------------------------------------------------

    @property
    def is_receiving(self) -> bool:
        return self._wants_input and self._is_reading and not self._waits_for_memory

    def expected_bytes(self) -> int:
        return 0 if self._session is None else self._session.expected_bytes()

    def give_up_memory(self) -> None:
        _log.warning(
            "closing a connection that is slow to read %d bytes: ottla.queued.max.response.bytes is exceeded",
            self._unsent,
            extra={"peer": None if self._transport is None else self._transport.get_extra_info("peername")},
        )
        self.abort()
        self._hold(0)

    def _hold_more(self, more_bytes: int) -> None:
        self._hold(self._unsent + more_bytes)
        self._account_again()  # the request is done, but the session reads no further while the stream is congested

    def _hold(self, unsent: int) -> None:
        if (unsent or self._unsent) and self._responses is not None:
            self._unsent = unsent
            self._responses.hold(self, unsent)

    def wait_for_memory(self, must_wait: bool) -> None:
        """Stop or resume reading, independently of the session's own flow control."""
        if must_wait != self._waits_for_memory:
            self._waits_for_memory = must_wait
            self._update_reading()

    def _account(self, buffered: int) -> None:
        if buffered != self._buffered and self._memory is not None:
            self._buffered = buffered
            self._memory.update(self, buffered)

    def _account_again(self) -> None:
        """The session may have handled buffered requests since the last read."""
        if self._buffered and self._session is not None:
            self._account(self._session.buffered_bytes())

    def _update_reading(self) -> None:
        if self._transport is None or self._transport.is_closing():
            return
        if self._is_reading and not self._waits_for_memory:
            self.last_active = self._clock.monotonic()  # the client was not silent, but unheard
            self._transport.resume_reading()
        else:
            self._transport.pause_reading()

    # -- what the session calls -----------------------------------------------------------------------------------

    @property
    def is_congested(self) -> bool:
        return self._is_paused or self._is_warming or bool(self._queue)

    @property
    def session(self) -> Session | None:
        return self._session

    def write(self, data: bytes) -> None:
        """Queue bytes for sending."""
        if self._is_paused or self._is_warming or self._queue:
            self._queue.append(data)
        elif self._transport is None or self._is_closing:
            return
        elif self._encryption is None or len(data) <= GATHER_BYTES:
            self._transmit(data)
        else:
            self._queue.append(data)
            self._send()
        if self.is_congested and not self._is_closing:
            self._hold_more(len(data))

    def write_parts(self, parts: Sequence[Part]) -> None:
        """Queue parts for sending, in order. Spans are released even if they are never sent."""
        if self._is_closing:
            _release(parts)
            return
        if all(isinstance(part, bytes) for part in parts):
            self.write(b"".join(cast("Sequence[bytes]", parts)))
            return
        self._queue.extend(parts)
        if not (self._is_paused or self._is_warming):
            self._send()
        if self.is_congested and not self._is_closing:
            self._hold_more(_memory_of(parts))

    def pause_reading(self) -> None:
        self._account_again()
        if self._is_reading:
            self._is_reading = False
            self._update_reading()

    def resume_reading(self) -> None:
        if not self._wants_input:
            self._wants_input = True
            if self._buffered:
                self.last_active = self._clock.monotonic()
        self._account_again()
        if self._has_input_ended:
            self.close()
        elif not self._is_reading:
            self._is_reading = True
            self._update_reading()

    def start_encryption(self, encryption: Encryption) -> None:
        """Encrypt everything that is written from now on."""
        while self._queue:  # the end of the handshake
            self._transmit(cast(bytes, self._queue.popleft()))
        self._encryption = encryption

    def end_input(self) -> None:
        """Close as soon as the session is ready to read more, as at the end of a plaintext stream."""
        self._has_input_ended = True
        if self._is_reading:
            self.close()

    def close(self) -> None:
        """Close the connection after all output is sent."""
        self._is_closing = True
        if self.is_congested:
            self.pause_reading()
        else:
            self._close_transport()

    def abort(self) -> None:
        """Close the connection immediately."""
        self._is_closing = True
        if self._transport is not None:
            self._transport.abort()

    # -- sending --------------------------------------------------------------------------------------------------

    def _pump(self) -> None:
        """Continue sending. When the queue is empty, resume the session or close."""
        if self._is_lost or self._is_warming:
            return
        self.last_active = self._clock.monotonic()
        self._send()
        self._hold(self._unsent if self.is_congested else 0)
        if self.is_congested:
            return
        if self._is_closing:
            self._close_transport()
        elif self._session is not None:
            self._session.resume()

    def _send(self) -> None:
        """Send from the queue until it is empty, the socket is full, or a thread must read first."""
        gathered: list[bytes | memoryview] = []
        gathered_bytes = 0
        queue = self._queue
        while queue and not self._is_paused:
            part = queue[0]
            if gathered_bytes >= GATHER_BYTES:
                self._write(gathered)
                gathered, gathered_bytes = [], 0
                if self._transport is not None and self._transport.is_closing():
                    return
                continue
            if isinstance(part, (bytes, memoryview)):
                if len(part) >= UNCOPIED_FROM_BYTES:
                    self._write_header(b"".join(gathered))
                    gathered, gathered_bytes = [], 0
                    if not self._send_memory(part):
                        return
                    continue
                gathered.append(part)
                gathered_bytes += len(part)
                queue.popleft()
                continue
            if part is not self._sending and part is not self._ready:
                if not part.is_resident:
                    self._write(gathered)
                    self._warm(part)
                    return
                self._ready = part
            if part.size_bytes < SENDFILE_FROM_BYTES or part.file_descriptor < 0:
                try:
                    gathered.append(part.read())
                except OSError as error:
                    part.report_error(error)
                    self.abort()
                    return
                gathered_bytes += part.size_bytes
                part.release()
                queue.popleft()
                continue
            if gathered:
                self._write_header(b"".join(gathered))
                gathered, gathered_bytes = [], 0
                continue  # the write may have filled the socket
            if not self._send_file(part):
                return
            queue.popleft()
        self._write(gathered)

    def _send_memory(self, part: bytes | memoryview) -> bool:
        """Send the first part in the queue, or with TLS one chunk of it. Returns False if the transport has failed."""
        assert self._transport is not None
        if self._encryption is None or len(part) == UNCOPIED_FROM_BYTES:
            self._queue.popleft()
            self._transmit(part)
        else:
            self._queue[0] = memoryview(part)[UNCOPIED_FROM_BYTES:]
            self._transmit(memoryview(part)[:UNCOPIED_FROM_BYTES])
        return not self._transport.is_closing()

    def _write(self, gathered: list[bytes | memoryview]) -> None:
        if len(gathered) == 1:
            self._transmit(gathered[0])
        elif gathered:
            self._transmit(b"".join(gathered))

    def _write_header(self, data: bytes) -> None:
        """Write the bytes before large records. As a packet of their own, they would wake the client a second time."""
        transport = self._transport
        assert transport is not None
        is_direct = self._encryption is None and not transport.is_closing() and not transport.get_write_buffer_size()
        if is_direct and SEND_MORE:
            if self._socket is None:
                self._socket = BorrowedSocket(self._socket_fd)
            try:
                sent = self._socket.send(data, SEND_MORE)
            except OSError:  # the transport waits for space or reports the error
                sent = 0
            data = data[sent:]
        if data:
            self._transmit(data)

    def _transmit(self, data: bytes | memoryview) -> None:
        assert self._transport is not None
        self._transport.write(data if self._encryption is None else self._encryption.encrypt(data))

    def _close_transport(self) -> None:
        if self._transport is not None and not self._transport.is_closing():
            if self._encryption is not None:
                self._transport.write(self._encryption.close_notify())
            self._transport.close()

    def _send_file(self, span: FileSpan) -> bool:
        """Send a span from its file. False when the socket is full: the rest follows at `resume_writing`."""
        transport = self._transport
        assert transport is not None
        if self._sending is None:
            self._sending = span
            self._position = span.position
            self._left = span.size_bytes
        file_descriptor = span.file_descriptor
        while self._left:
            if transport.is_closing():  # its descriptor may be reused by another connection
                return False
            sent = 0
            if self._encryption is None and not transport.get_write_buffer_size():
                try:
                    sent = send_file(self._socket_fd, file_descriptor, self._position, self._left)
                except OSError as error:
                    if error.errno == errno.EIO:  # otherwise the peer is gone
                        span.report_error(error)
                    self.abort()
                    return False
            if not sent:
                chunk = _read_chunk(span, min(self._left, CHUNK_BYTES), self._position)
                if not chunk:  # the response cannot be completed
                    self.abort()
                    return False
                self._transmit(chunk)
                sent = len(chunk)
            self._position += sent
            self._left -= sent
            if self._is_paused and self._left:
                return False
        self._sending = self._ready = None
        span.release()
        return True

    def _warm(self, span: FileSpan) -> None:
        """Load a span into the page cache on a worker thread, then continue sending."""
        self._is_warming = True
        file_descriptor, position, size_bytes = span.file_descriptor, span.position, span.size_bytes

        def read() -> None:
            scratch = bytearray(min(size_bytes, WARM_BYTES))
            at = position
            while at < position + size_bytes:
                read_bytes = os.preadv(file_descriptor, [scratch], at)
                if not read_bytes:
                    return
                at += read_bytes

        def done(error: BaseException | None) -> None:
            self._is_warming = False
            self._ready = span
            if self._is_lost:
                span.release()
            elif error is not None:
                span.report_error(error)
                self.abort()
            else:
                self._pump()

        self._offload.submit(AwaitedWork("a read from disk", read), done)

    def _release_all(self) -> None:
        """Release unsent spans. A span that a thread is reading is released when the read finishes."""
        queue, self._queue = self._queue, deque()
        if self._is_warming:
            queue.popleft()
        _release(queue)
        self._sending = None


def _read_chunk(span: FileSpan, size_bytes: int, position: int) -> bytes:
    """Return no bytes if the read fails or the file is shorter than the span."""
    try:
        return os.pread(span.file_descriptor, size_bytes, position)
    except OSError as error:
        span.report_error(error)
        return b""


def _memory_of(parts: Iterable[Part]) -> int:
    size_bytes = 0
    for part in parts:
        size_bytes += len(part) if isinstance(part, (bytes, memoryview)) else SPAN_BYTES
    return size_bytes


def _release(parts: Iterable[Part]) -> None:
    for part in parts:
        if not isinstance(part, (bytes, memoryview)):
            part.release()
