"""Framing of Jafka's binary protocol. An invalid size prefix closes the connection immediately."""

from typing import Final

from ottla.common.protocol.connection import describe_other_protocol
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import wait_for
from ottla.server.dialects.jafka.codec import Create, Delete, Malformed, decode_request
from ottla.server.dialects.jafka.conversation import RECEIVE_BYTES, Conversation
from ottla.server.dialects.jafka.handlers import JafkaHandlers
from ottla.server.dialects.session import Channel, Peer

SIZE_BYTES: Final = 4
COPIED_BYTES: Final = 64 * 1024
"""Requests up to this size are copied, which makes parsing faster. Larger ones take over the buffer."""


class JafkaDialect:
    """Creates sessions that share the handlers and a receive buffer."""

    __slots__ = ("buffer", "handlers", "max_request_bytes")

    def __init__(self, handlers: JafkaHandlers, max_request_bytes: int) -> None:
        self.handlers = handlers
        self.max_request_bytes = max_request_bytes
        self.buffer = memoryview(bytearray(RECEIVE_BYTES))

    def connect(self, channel: Channel, peer: Peer) -> JafkaSession:
        return JafkaSession(self, channel, peer)


class JafkaSession(Conversation):
    """The `Session` of a Jafka connection."""

    __slots__ = ("_dialect",)

    def __init__(self, dialect: JafkaDialect, channel: Channel, peer: Peer) -> None:
        super().__init__(dialect.handlers, dialect.buffer, channel, peer)
        self._dialect = dialect

    def take_next(self) -> Steps[None] | None:
        if len(self.pending) < SIZE_BYTES:
            return None
        size = int.from_bytes(self.pending[:SIZE_BYTES], "big", signed=True)
        if not 0 < size <= self._dialect.max_request_bytes:
            invalid = f"invalid request size {size} (expected 1 to {self._dialect.max_request_bytes})"
            raise Malformed(describe_other_protocol(size) or invalid)
        end = SIZE_BYTES + size
        if len(self.pending) < end:
            return None
        if size > COPIED_BYTES:
            frame, self.pending = self.pending, self.pending[end:]
            return self._handle(memoryview(frame)[SIZE_BYTES:end])
        small = bytes(self.pending[SIZE_BYTES:end])
        del self.pending[:end]
        return self._handle(small)

    def _handle(self, frame: bytes | memoryview) -> Steps[None]:
        request = yield from decode_request(frame)
        response = yield from self._dialect.handlers.handle(request, self._peer.host)
        if isinstance(request, Create | Delete):
            yield from wait_for(self._dialect.handlers.topics.metadata_ticket)
        if response is not None:
            self.send(response)
