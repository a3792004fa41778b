"""The interfaces between a listener and a wire protocol.

A `Dialect` creates one `Session` per connection. The session supplies receive buffers, is notified of received bytes
and writes responses to its `Channel`. Only `Stream` touches the socket.
"""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from ottla.acls import ANONYMOUS
from ottla.server.storage_interface import FileSpan

type Part = bytes | memoryview | FileSpan
"""A piece of output. The channel releases spans, sent or not. Memory must not be modified after it is written."""


class Peer(NamedTuple):
    """The remote end of a connection and the listener that accepted it."""

    listener_name: str
    host: str
    port: int
    principal: str = ANONYMOUS
    """The identity in the TLS client certificate. SASL sets the principal later, on the request context."""
    local_port: int = 0


class Encryption(Protocol):
    """The sending half of a TLS connection."""

    def encrypt(self, data: bytes | memoryview) -> bytes:
        """Return the TLS records for `data`."""

    def close_notify(self) -> bytes:
        """Return the record that ends the connection."""


class Channel(Protocol):
    """The transport of a session."""

    @property
    def is_congested(self) -> bool:
        """True while earlier output is unsent. The session should wait for `Session.resume`."""

    def write(self, data: bytes) -> None:
        """Queue bytes for sending."""

    def write_parts(self, parts: Sequence[Part]) -> None:
        """Queue parts for sending, in order."""

    def pause_reading(self) -> None:
        """Receive nothing until `resume_reading`."""

    def resume_reading(self) -> None: ...

    def start_encryption(self, encryption: Encryption) -> None:
        """Encrypt everything that is written from now on."""

    def end_input(self) -> None:
        """Treat the input as ended: close as soon as the session is ready to read more."""

    def close(self) -> None:
        """Close the connection after all output is sent."""

    def abort(self) -> None:
        """Close the connection immediately."""


class Session(Protocol):
    """The protocol state of one connection."""

    def get_buffer(self) -> memoryview:
        """Return a non-empty buffer for the next received bytes."""

    def received(self, received_bytes: int) -> None:
        """Process the bytes written to the buffer from `get_buffer`."""

    def buffered_bytes(self) -> int:
        """Return the memory held for requests that are incomplete or waiting."""

    def expected_bytes(self) -> int:
        """Return the memory that the incomplete request will need; see `request_memory.expected_size`."""

    def ended(self) -> bool:
        """Handle the peer's EOF. Return True to keep the connection open until `close`, for pending responses."""

    def resume(self) -> None:
        """Continue after congestion has cleared."""

    def finish(self) -> None:
        """Shut down: complete pending requests, accept no new ones, then close."""

    def lost(self) -> None:
        """Release resources after the connection has closed."""


class Dialect(Protocol):
    """The server side of a wire protocol."""

    def connect(self, channel: Channel, peer: Peer) -> Session:
        """Create the session of an accepted connection."""
