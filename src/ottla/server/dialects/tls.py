"""TLS between a connection and its session.

The event loop's own TLS is not used: it would run handshakes on the loop, and before the connection limits apply.
Here handshakes run on worker threads, and records are decrypted directly into the session's receive buffer.
"""

import logging
import ssl
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Final

from ottla.common.security.tls.contexts import describe_error
from ottla.common.security.tls.server import ServerTls
from ottla.server.broker.broker import Broker
from ottla.server.broker.runtime.work_queue import WorkQueue
from ottla.server.dialects.rejections import Rejections, asks_for
from ottla.server.dialects.session import Channel, Dialect, Peer, Session

RECEIVE_BYTES: Final = 256 * 1024
SLICE_BYTES: Final = 64 * 1024
"""How much enters a memory BIO at once. A BIO never shrinks, so this bounds each connection's memory."""

_log = logging.getLogger(__name__)


class TlsDialect:
    """Serves another wire protocol over TLS. `failures` counts failed handshakes."""

    def __init__(
        self, inner: Dialect, tls: ServerTls, broker: Broker, workers: WorkQueue, advertised_host: str | None = None
    ) -> None:
        self.inner = inner
        self.advertised_host = advertised_host
        self.tls = tls
        self.broker = broker
        self.workers = workers
        self.buffer = memoryview(bytearray(RECEIVE_BYTES))
        self.failures = 0
        self.rejections = Rejections(broker.clock)
        self.on_failure: Callable[[str], None] = lambda reason: None
        """Gets the reason for each failed handshake. A test broker shows it in its report."""

    def connect(self, channel: Channel, peer: Peer) -> TlsSession:
        return TlsSession(self, channel, peer)


class TlsSession:
    """Performs the handshake, then wraps the inner session and serves as the channel's `Encryption`."""

    def __init__(self, dialect: TlsDialect, channel: Channel, peer: Peer) -> None:
        self._dialect = dialect
        self._channel = channel
        self._peer = peer
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls: ssl.SSLObject | None = None
        self._session: Session | None = None
        self._is_closed = False
        self._asks_for_advertised_host = False
        self._has_sent_certificate = False
        broker = dialect.broker
        deadline = broker.clock.monotonic() + broker.config.integer("ottla.authentication.timeout.ms") / 1000
        self._timer = broker.timers.call_at(deadline, lambda: self._fail("timed out"))

    # -- Session --------------------------------------------------------------------------------------------------

    def get_buffer(self) -> memoryview:
        return self._dialect.buffer[:SLICE_BYTES] if self._session is None else self._dialect.buffer

    def received(self, received_bytes: int) -> None:
        if self._is_closed:
            return
        data = self._dialect.buffer[:received_bytes]
        if self._session is not None:
            self._decrypt(self._session, data)
            return
        if not self._has_sent_certificate and (host := self._dialect.advertised_host):
            self._asks_for_advertised_host |= asks_for(data, host)
        self._incoming.write(data)
        self._channel.pause_reading()  # the worker thread owns the TLS state until it is done
        self._dialect.workers.submit(self, self._handshake, self._after_handshake)

    def buffered_bytes(self) -> int:
        return 0 if self._session is None else self._session.buffered_bytes()

    def expected_bytes(self) -> int:
        return 0 if self._session is None else self._session.expected_bytes()

    def ended(self) -> bool:
        return False

    def resume(self) -> None:
        if self._session is not None:
            self._session.resume()

    def finish(self) -> None:
        if self._session is None:
            self._channel.abort()
        else:
            self._session.finish()

    def lost(self) -> None:
        is_hang_up = self._has_sent_certificate and self._session is None and not self._is_closed
        if is_hang_up and self._asks_for_advertised_host:
            self._dialect.rejections.note_hang_up(self._peer.host)
        self._is_closed = True
        self._timer.cancel()
        self._dialect.workers.cancel(self)
        if self._session is not None:
            self._session.lost()

    # -- handshake ------------------------------------------------------------------------------------------------

    def _handshake(self) -> Peer | None:
        """Advance the handshake on a worker thread. Returns the identified peer when it is complete."""
        if self._tls is None:
            self._tls = self._dialect.tls.context().wrap_bio(self._incoming, self._outgoing, server_side=True)
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return None
        return self._peer._replace(principal=self._dialect.tls.principal(self._tls) or self._peer.principal)

    def _after_handshake(self, outcome: Future[Peer | None]) -> None:
        if self._is_closed:
            return
        flight = self._outgoing.read()  # the first has the certificate, unless it is an alert
        self._has_sent_certificate |= bool(flight)
        self._channel.write(flight)
        self._channel.resume_reading()
        if error := outcome.exception():
            self._dialect.rejections.note_error(self._peer.host, error)
            self._fail(describe_error(error))
        elif peer := outcome.result():
            self._dialect.rejections.note_success()
            self._timer.cancel()
            self._channel.start_encryption(self)
            self._session = self._dialect.inner.connect(self._channel, peer)
            self._decrypt(self._session, memoryview(b""))

    def _fail(self, reason: str) -> None:
        """Discard input briefly before closing: unread input would cause a reset that can overtake the alert."""
        _log.info(
            "TLS handshake failed: %s", reason, extra={"listener": self._peer.listener_name, "peer": self._peer.host}
        )
        self._dialect.failures += 1
        self._dialect.on_failure(reason)
        self._is_closed = True
        self._timer.cancel()
        broker = self._dialect.broker
        delay = broker.config.integer("connection.failed.authentication.delay.ms") / 1000
        self._timer = broker.timers.call_at(broker.clock.monotonic() + delay, self._channel.abort)

    # -- records --------------------------------------------------------------------------------------------------

    def _decrypt(self, session: Session, data: memoryview) -> None:
        """Pass all complete records to the session, in as few calls as its buffers allow."""
        tls, incoming = self._tls, self._incoming
        assert tls is not None
        buffer, filled = session.get_buffer(), 0
        while not self._is_closed:
            if not incoming.pending:
                if data:
                    data = data[incoming.write(data[:SLICE_BYTES]) :]
                elif not tls.pending():
                    break
            if filled == len(buffer):
                session.received(filled)
                buffer, filled = session.get_buffer(), 0
            try:
                count: int = tls.read(len(buffer) - filled, buffer[filled:])  # type: ignore[assignment]
            except ssl.SSLWantReadError:
                continue
            except ssl.SSLError as error:
                _log.info("TLS connection failed: %s", describe_error(error), extra={"peer": self._peer.host})
                count = 0
            filled += count
            if not count:
                self._is_closed = True
        session.received(filled)
        if self._outgoing.pending > SLICE_BYTES:  # the peer keeps provoking alerts
            self._channel.abort()
        elif self._is_closed:
            self._channel.end_input()

    def encrypt(self, data: bytes | memoryview) -> bytes:
        assert self._tls is not None
        if len(data) > SLICE_BYTES:
            view = memoryview(data)
            return b"".join(self.encrypt(view[at : at + SLICE_BYTES]) for at in range(0, len(view), SLICE_BYTES))
        try:
            self._tls.write(data)
        except ssl.SSLError:  # after a fatal alert, so the connection is already closing
            self._is_closed = True
        return self._outgoing.read()

    def close_notify(self) -> bytes:
        assert self._tls is not None
        self._is_closed = True
        with suppress(ssl.SSLError):  # the peer's reply is not awaited
            self._tls.unwrap()
        return self._outgoing.read()
