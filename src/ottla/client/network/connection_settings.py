"""The settings of a single connection."""

import ssl as tls  # gevent warns of names that were imported from `ssl` before it patches that
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from ottla.client.arguments.validation import NON_NEGATIVE, POSITIVE, POSITIVE_INT32, check_settings
from ottla.client.network.connection import Connection
lazy from ottla.common.security.tls.contexts import client_context


@dataclass(frozen=True, slots=True)
class ConnectionSettings:
    """Settings for each broker connection.

    Attributes:
        client_id: The name that brokers use in logs and quotas.
        request_timeout_ms: How long to wait for a response before closing the connection.
        connect_timeout_ms: How long to wait for each IP address to accept a connection, and then for its first
            response.
        ssl: The TLS context, or None for plaintext.
        authenticate: Awaited on each new connection, after version negotiation and before any other request, and
            again before a SASL session expires. See `ottla.client.security`.
        resolve: Maps a broker's host and port to those to connect to, as for a tunnel. TLS verifies the original host.
        connections_max_idle_ms: A connection that has been unused for this long is replaced before the next request,
            because a gateway may have dropped it without notice. Azure's does after 240 s. 0 means no limit.
        socket_keepalive_enable: Whether to send TCP keepalive probes after a minute of silence. They keep a gateway
            from dropping a connection on which a request is waiting.
    """

    client_id: str | None = "ottla"
    request_timeout_ms: int = 30_000
    connect_timeout_ms: int = 10_000
    ssl: tls.SSLContext | None = None
    authenticate: Callable[[Connection], Awaitable[None]] | None = None
    resolve: Callable[[str, int], Awaitable[tuple[str, int]]] | None = None
    connections_max_idle_ms: int = 180_000
    socket_keepalive_enable: bool = True

    def __post_init__(self) -> None:
        ssl: object = self.ssl
        if isinstance(ssl, bool):  # as in asyncio
            object.__setattr__(self, "ssl", client_context({}) if ssl else None)
        check_settings(
            self, request_timeout_ms=POSITIVE_INT32, connect_timeout_ms=POSITIVE, connections_max_idle_ms=NON_NEGATIVE
        )
