"""One lite connection.

Unless `keep_alive` is set, it closes after one response, because clients may read until the end of the stream. A client
that half-closes still gets its response. With `errors_close`, an error closes the connection silently.
"""

from functools import partial
from typing import Final

from ottla.acls import Operation
from ottla.errors import KafkaError
from ottla.server.broker.adapters.value_fetch import ValueFetch
from ottla.server.broker.broker import Broker
from ottla.server.broker.security.authorizer import require_anonymous
from ottla.server.dialects.lite.codec import encode_error, read_request
from ottla.server.dialects.lite.handlers import handle
from ottla.server.dialects.request_memory import expected_size
from ottla.server.dialects.session import Channel, Peer

MAX_INLINE_PIECES: Final = 16
"""Reads before the time slice is checked; enough for any small request."""
LARGE_PIECE_BYTES: Final = 512
"""A read counts once more for each this many bytes, because it may hold many values."""


class LiteDialect:
    """Creates sessions. They share one receive buffer, which each empties immediately."""

    def __init__(self, broker: Broker, *, keep_alive: bool, errors_close: bool, max_request_bytes: int) -> None:
        self.broker = broker
        self.keep_alive = keep_alive
        self.errors_close = errors_close
        self.max_request_bytes = max_request_bytes
        self.buffer = memoryview(bytearray(64 * 1024))

    def batch_bytes(self, host: str, topic: str, partition: int) -> int:
        """Return a partition's batch size limit. Raises `UnknownTopicOrPartition`."""
        require_anonymous(self.broker.authorizer, host, Operation.WRITE, topic)  # before revealing that it exists
        return self.broker.partition(topic, partition).config.max_message_bytes

    def connect(self, channel: Channel, peer: Peer) -> LiteSession:
        return LiteSession(self, channel, peer.host)


class LiteSession:
    """The `Session` of one lite connection."""

    def __init__(self, dialect: LiteDialect, channel: Channel, host: str) -> None:
        self._host = host
        self._dialect = dialect
        self._channel = channel
        self._received = bytearray()
        self._decoded_bytes = 0  # of the request that is incomplete or in progress
        self._fetch: ValueFetch | None = None
        self._is_busy = self._is_feeding = self._is_over = False  # busy: a response is pending
        self._is_last = not dialect.keep_alive
        self._expect_request()

    def _expect_request(self) -> None:
        self._reading = read_request(self._dialect.max_request_bytes, partial(self._dialect.batch_bytes, self._host))
        self._needed = next(self._reading)

    def get_buffer(self) -> memoryview:
        return self._dialect.buffer

    def received(self, received_bytes: int) -> None:
        self._received += self._dialect.buffer[:received_bytes]
        self.resume()

    def resume(self) -> None:
        """Feed the decoder until input runs out, the time slice ends or a response is pending."""
        time_slices = self._dialect.broker.time_slices
        started_at = time_slices.stalls.begin()
        pieces = 0
        self._is_feeding = True
        while not (self._is_busy or self._is_over or self._channel.is_congested):
            if len(self._received) < self._needed:
                self._channel.resume_reading()
                break
            pieces += 1 + self._needed // LARGE_PIECE_BYTES
            if pieces > MAX_INLINE_PIECES and time_slices.is_over():
                time_slices.wait(self.resume)
                self._channel.pause_reading()  # defer EOF until the buffered requests are handled
                break
            piece = bytes(self._received[: self._needed])
            del self._received[: self._needed]
            self._feed(piece)
        is_working = self._is_busy and self._fetch is None and bool(self._received)
        if is_working or len(self._received) > max(self._needed, len(self._dialect.buffer)):
            self._channel.pause_reading()  # also defers EOF until the next request is handled
        self._is_feeding = False
        if time_slices.stalls.is_stall(started_at):
            time_slices.stalls.report(started_at, "lite", self._host)

    def buffered_bytes(self) -> int:
        return len(self._received) + self._decoded_bytes

    def expected_bytes(self) -> int:
        return 0 if self._is_busy else expected_size(self.buffered_bytes())

    def ended(self) -> bool:
        self._is_last = True
        return self._is_busy

    def finish(self) -> None:
        self._is_last = True
        if self._fetch is not None:
            self._fetch.finish_now()
        elif not self._is_busy:
            self._end()

    def lost(self) -> None:
        self._is_over = True
        if self._fetch is not None:
            self._fetch.cancel()

    def _feed(self, piece: bytes) -> None:
        self._decoded_bytes += len(piece)
        try:
            self._needed = self._reading.send(piece)
        except StopIteration as decoded:
            self._is_busy = True
            self._expect_request()
            try:
                fetch = handle(decoded.value, self._dialect.broker, self._host, self._respond)
                self._fetch = fetch if self._is_busy else None
            except KafkaError as error:
                self._respond(error)
        except KafkaError as error:
            self._is_last = True  # the start of the next request is unknown
            self._respond(error)

    def _respond(self, response: bytes | KafkaError) -> None:
        self._is_busy = False
        self._fetch = None
        self._decoded_bytes = 0
        if self._is_over:
            return
        if isinstance(response, bytes):
            self._channel.write(response)
        elif self._dialect.errors_close:
            self._is_last = True
        else:
            self._channel.write(encode_error(response))
        if self._is_last:
            self._end()
        elif not self._is_feeding:
            self.resume()

    def _end(self) -> None:
        self._is_over = True
        self._channel.close()
