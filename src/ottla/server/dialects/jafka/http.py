"""Jafka's HTTP endpoint: a POST appends its body as one message.

The headers are `key: PRODUCE` (or `request_key`), `topic`, `partition` (0 to 1024) and Content-Length; the path is
ignored. The response is 200 `OK`, also for other request keys, which do nothing. A malformed request closes the
connection, and a method other than POST gets 405.
"""

from typing import Final

from ottla.common.records.jafka import build_set
from ottla.errors import TopicAuthorizationFailed
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import wait_for
from ottla.server.dialects.jafka.codec import JafkaProduce, Malformed, RequestType
from ottla.server.dialects.jafka.conversation import RECEIVE_BYTES, Conversation
from ottla.server.dialects.jafka.handlers import JafkaHandlers
from ottla.server.dialects.session import Channel, Peer

MAX_HEAD_BYTES: Final = 16 * 1024
MAX_PARTITION: Final = 1024
MAX_DIGITS: Final = 12
HEAD_END: Final = b"\r\n\r\n"
NOT_POST: Final = b"POST METHOD REQUIRED"


class JafkaHttpDialect:
    """Creates sessions that share the handlers and a receive buffer."""

    __slots__ = ("buffer", "handlers", "max_body_bytes")

    def __init__(self, handlers: JafkaHandlers, max_body_bytes: int) -> None:
        self.handlers = handlers
        self.max_body_bytes = max_body_bytes
        self.buffer = memoryview(bytearray(RECEIVE_BYTES))

    def connect(self, channel: Channel, peer: Peer) -> JafkaHttpSession:
        return JafkaHttpSession(self, channel, peer)


class JafkaHttpSession(Conversation):
    """The `Session` of one HTTP connection."""

    __slots__ = ("_dialect",)

    def __init__(self, dialect: JafkaHttpDialect, channel: Channel, peer: Peer) -> None:
        super().__init__(dialect.handlers, dialect.buffer, channel, peer)
        self._dialect = dialect

    def take_next(self) -> Steps[None] | None:
        head_end = self.pending.find(HEAD_END, 0, MAX_HEAD_BYTES)
        if head_end < 0:
            if len(self.pending) >= MAX_HEAD_BYTES:
                raise Malformed(f"the HTTP headers exceed {MAX_HEAD_BYTES} bytes")
            return None
        method, is_http_1_0, headers = _parse_head(bytes(self.pending[:head_end]))
        if method != "POST":
            self._send_response("405 Method Not Allowed", NOT_POST, keep_alive=False)
            self.end()
            return None
        body_at = head_end + len(HEAD_END)
        body_end = body_at + _length(headers, self._dialect.max_body_bytes)
        if len(self.pending) < body_end:
            return None
        body = bytes(self.pending[body_at:body_end])
        del self.pending[:body_end]
        return self._handle(headers, body, is_http_1_0=is_http_1_0)

    def _handle(self, headers: dict[str, str], body: bytes, *, is_http_1_0: bool) -> Steps[None]:
        try:
            yield from self._produce(headers, body)
        except TopicAuthorizationFailed as error:
            self._send_response("403 Forbidden", str(error).encode(), keep_alive=False)
            self.end()
            return
        connection = headers.get("connection", "close" if is_http_1_0 else "keep-alive").lower()
        self._send_response("200 OK", b"OK", keep_alive=connection != "close")
        if connection == "close":
            self.end()

    def _produce(self, headers: dict[str, str], body: bytes) -> Steps[None]:
        key = headers.get("key", headers.get("request_key", ""))
        if key not in RequestType.__members__:
            raise Malformed(f"{key!r} is not a valid request")
        topic, partition = headers.get("topic", ""), headers.get("partition", "")
        if not partition.isdecimal() or len(partition) > MAX_DIGITS or int(partition) > MAX_PARTITION:
            raise Malformed(f"{partition!r} is not a valid partition")
        if key == RequestType.PRODUCE.name:
            handlers, request = self._dialect.handlers, JafkaProduce(topic, int(partition), build_set([body]))
            ticket = yield from handlers.produce(request, self._peer.host, is_acknowledged=True)
            yield from wait_for(handlers.topics.metadata_ticket)
            yield from wait_for(ticket)

    def _send_response(self, status: str, body: bytes, *, keep_alive: bool) -> None:
        connection = "keep-alive" if keep_alive else "close"
        head = (
            f"HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=UTF-8\r\nContent-Length: {len(body)}\r\n"
            f"Connection: {connection}\r\n\r\n"
        )
        self.send(head.encode("ascii") + body)


def _parse_head(head: bytes) -> tuple[str, bool, dict[str, str]]:
    """Return method, whether the client speaks HTTP/1.0, and headers by lower-case name. Raises `Malformed`."""
    first, *lines = head.decode("latin-1").split("\r\n")
    words = first.split(" ")
    if len(words) != 3 or not words[2].startswith("HTTP/1."):
        raise Malformed(f"{first[:80]!r} is not a valid HTTP request")
    headers: dict[str, str] = {}
    for line in lines:
        name, colon, value = line.partition(":")
        if not colon:
            raise Malformed(f"{line[:80]!r} is not a valid header")
        headers[name.strip().lower()] = value.strip()
    return words[0], words[2] == "HTTP/1.0", headers


def _length(headers: dict[str, str], max_bytes: int) -> int:
    text = headers.get("content-length", "0")
    if "transfer-encoding" in headers or not text.isdecimal() or len(text) > MAX_DIGITS or int(text) > max_bytes:
        raise Malformed(f"expected a Content-Length of at most {max_bytes} and no Transfer-Encoding")
    return int(text)
