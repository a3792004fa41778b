"""Accept connections, close idle ones, and drain them at shutdown.

Independent of the wire protocol. `ConnectionGate` decides which connections are admitted. One timer, set to the
earliest expiry, enforces `connections.max.idle.ms` for all listeners.
"""

import asyncio
import errno
import logging
import socket
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Final, NamedTuple, Self

from ottla.common.clock import Clock, Timer, Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.values import Value
from ottla.common.system.accepting import Acceptor
from ottla.common.system.addresses import IPV6_LOOPBACK
from ottla.common.system.system import allow_rebinding
from ottla.server.broker.runtime.response_memory import ResponseMemory
from ottla.server.dialects.connection_gate import IPV4_BYTES, ConnectionGate, canonical_address, packed_address
from ottla.server.dialects.request_memory import RequestMemory
from ottla.server.dialects.session import Dialect, Peer
from ottla.server.dialects.stream import Stream
from ottla.server.storage_interface import Offload

DEFAULT_BACKLOG: Final = 1024
DUAL_STACK_HOSTS: Final = ("", "::")
"""Wildcard hosts. They use one dual-stack socket, as in Kafka: the event loop would create one socket per address
family, and with port 0 each would get a different port.
"""

_log = logging.getLogger(__name__)


class SocketSettings(NamedTuple):
    """Options of a listener's sockets. Buffer sizes are in bytes; None keeps the system default."""

    backlog: int = DEFAULT_BACKLOG
    send_buffer: int | None = None
    receive_buffer: int | None = None

    @classmethod
    def from_config(cls, config: BrokerConfig) -> Self:
        """Use explicit settings only. Kafka's default buffers of 100 KiB slow down large fetches, and its backlog of 50
        makes part of a larger burst of connections retry after a second.
        """
        return cls(
            _non_negative(config.explicit("socket.listen.backlog.size")) or DEFAULT_BACKLOG,
            _non_negative(config.explicit("socket.send.buffer.bytes")),
            _non_negative(config.explicit("socket.receive.buffer.bytes")),
        )


def _non_negative(value: Value) -> int | None:
    return value if isinstance(value, int) and value >= 0 else None


class IdleConnections:
    """Closes connections that have been idle for `max_idle_seconds`, using a single timer."""

    __slots__ = ("_clock", "_max_idle_seconds", "_streams", "_timer", "_timers", "on_close")

    def __init__(self, timers: Timers, clock: Clock, max_idle_seconds: float) -> None:
        self._timers = timers
        self._clock = clock
        self._max_idle_seconds = max_idle_seconds
        self._streams: set[Stream] = set()
        self._timer: Timer | None = None
        self.on_close: Callable[[], None] = lambda: None
        """Called for each idle connection. A test broker shows them in its report."""

    def add(self, stream: Stream) -> None:
        """Watch a new connection."""
        self._streams.add(stream)
        if self._timer is None and self._max_idle_seconds > 0:
            self._timer = self._timers.call_at(stream.last_active + self._max_idle_seconds, self._close_idle)

    def remove(self, stream: Stream) -> None:
        """Stop watching a connection. The timer is cancelled with the last one."""
        self._streams.discard(stream)
        if not self._streams and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _close_idle(self) -> None:
        over = self._clock.monotonic() - self._max_idle_seconds
        for stream in [stream for stream in self._streams if stream.last_active <= over]:
            self._streams.discard(stream)
            self.on_close()
            stream.abort()
        self._timer = None
        if self._streams:
            oldest = min(stream.last_active for stream in self._streams)
            self._timer = self._timers.call_at(oldest + self._max_idle_seconds, self._close_idle)


class HostNames:
    """The gate's `Resolver`: resolves host names on a worker thread."""

    __slots__ = ("_offload",)

    def __init__(self, offload: Offload) -> None:
        self._offload = offload

    def resolve(self, host: str, then: Callable[[Sequence[str]], None]) -> None:
        addresses: list[str] = []

        def look_up() -> None:
            addresses.extend(str(found[4][0]) for found in socket.getaddrinfo(host, None))

        def done(error: BaseException | None) -> None:
            if error is not None:
                _log.warning("cannot resolve host name", extra={"host": host})
            then(addresses)

        self._offload.submit(look_up, done)


class AcceptedConnection:
    """One accepted connection, as `ConnectionGate` sees it."""

    __slots__ = ("_listener", "_port", "_stream", "host")

    def __init__(self, listener: ProtocolListener, stream: Stream, host: str, port: int) -> None:
        self._listener = listener
        self._stream = stream
        self.host = canonical_address(host)
        self._port = port

    @property
    def listener_name(self) -> str:
        return self._listener.name

    @property
    def last_active(self) -> float:
        return self._stream.last_active

    def enter(self) -> None:
        listener = self._listener
        listener.begin(self._stream, Peer(listener.name, self.host, self._port, local_port=listener.port))

    def refuse(self) -> None:
        _log.warning("connection refused: limit reached", extra={"listener": self._listener.name, "peer": self.host})
        self._stream.abort()


class ProtocolListener:
    """A listening address that serves one wire protocol."""

    def __init__(
        self,
        name: str,
        dialect: Dialect,
        *,
        gate: ConnectionGate,
        idle: IdleConnections,
        memory: RequestMemory,
        offload: Offload,
        clock: Clock,
        sockets: SocketSettings,
        responses: ResponseMemory | None = None,
    ) -> None:
        self.name = name
        self.host = ""
        self.port = 0
        self.dialect = dialect
        self.client_host: str | None = None
        """If set, ACLs, limits and logs see this host instead of each client's own address."""
        self._gate = gate
        self._idle = idle
        self._memory = memory
        self._responses = responses
        self._offload = offload
        self._clock = clock
        self._socket_settings = sockets
        self._acceptor: Acceptor | None = None
        self._connections: dict[Stream, AcceptedConnection] = {}  # in order of arrival
        self._all_closed = asyncio.Event()
        self._all_closed.set()

    @property
    def connection_count(self) -> int:
        """The number of open connections, including those waiting for admission."""
        return len(self._connections)

    @property
    def streams(self) -> list[Stream]:
        """The open connections."""
        return list(self._connections)

    def duplicate(self) -> ProtocolListener:
        """Return an unbound listener with the same name, protocol and limits."""
        return ProtocolListener(
            self.name,
            self.dialect,
            gate=self._gate,
            idle=self._idle,
            memory=self._memory,
            responses=self._responses,
            offload=self._offload,
            clock=self._clock,
            sockets=self._socket_settings,
        )

    async def bind(self, host: str, port: int) -> None:
        """Bind without accepting connections, and set `host` and `port` to the bound address. Raises `OSError`."""
        bound = _bind_address(host, port)
        sockets = await _bind_name(host, port) if bound is None else [bound]
        self._acceptor = Acceptor(sockets, self.adopt)
        for listening in sockets:
            _set_options(listening, self._socket_settings)
        self.host, self.port = sockets[0].getsockname()[:2]

    async def bind_ipv6_twin(self) -> ProtocolListener | None:
        """Return a duplicate that is bound to ::1 at the same port, or None if the machine lacks that address.

        Many machines resolve `localhost` to ::1 first, and some clients try no other address.
        Raises `OSError` if the port is in use there.
        """
        twin = self.duplicate()
        try:
            await twin.bind(IPV6_LOOPBACK, self.port)
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                raise
            return None
        return twin

    async def start(self) -> None:
        """Start accepting connections. Raises `OSError` if another process listens on the port."""
        assert self._acceptor is not None
        self._acceptor.start(self._socket_settings.backlog)

    async def adopt(self, connection: socket.socket) -> None:
        """Serve an accepted connection. After a reset, a test broker passes those of its earlier listener."""
        await asyncio.get_running_loop().connect_accepted_socket(self._new_stream, connection)

    def stop_accepting(self) -> None:
        """Close the listening sockets."""
        if self._acceptor is not None:
            self._acceptor.close()

    async def drain(self, seconds: float) -> None:
        """Let sessions finish their pending requests, and abort those that take longer than `seconds`."""
        await _let_connections_register()
        for stream in list(self._connections):
            if stream.session is None:
                stream.abort()
            else:
                stream.session.finish()
        try:
            async with asyncio.timeout(seconds):
                await self._all_closed.wait()
        except TimeoutError:
            await self.abort()

    async def abort(self) -> None:
        """Close all connections without sending their pending responses."""
        await _let_connections_register()
        self.disconnect_all()
        await self._all_closed.wait()

    def disconnect_all(self) -> None:
        """Like `abort`, for a listener that goes on accepting connections."""
        for stream in list(self._connections):
            stream.abort()

    def begin(self, stream: Stream, peer: Peer) -> None:
        """Start serving an admitted connection."""
        self._idle.add(stream)
        stream.begin(self.dialect.connect(stream, peer))

    def _new_stream(self) -> Stream:
        return Stream(self._on_accepted, self._on_closed, self._offload, self._clock, self._memory, self._responses)

    def _on_accepted(self, stream: Stream, transport: asyncio.Transport) -> None:
        address = transport.get_extra_info("peername")
        if address is None:  # the client has reset the connection, so no ACL or limit could be applied to its host
            stream.abort()
            return
        host, port = address[:2]
        connection = self._connections[stream] = AcceptedConnection(self, stream, self.client_host or host, port)
        self._all_closed.clear()
        self._gate.arrive(connection)

    def _on_closed(self, stream: Stream) -> None:
        connection = self._connections.pop(stream, None)
        if connection is None:
            return
        self._idle.remove(stream)
        self._gate.leave(connection)
        if not self._connections:
            self._all_closed.set()


async def _let_connections_register() -> None:
    """The loop creates the transport of an accepted socket in one iteration, and reports it in the next."""
    await asyncio.sleep(0)
    await asyncio.sleep(0)


def _set_options(bound: socket.socket, settings: SocketSettings) -> None:
    """Set the options that accepted sockets inherit. Must precede `listen`, which fixes the TCP window scale."""
    bound.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    bound.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if settings.send_buffer is not None:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, settings.send_buffer)
    if settings.receive_buffer is not None:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, settings.receive_buffer)


async def _bind_name(host: str, port: int) -> list[socket.socket]:
    """Have the event loop resolve a host name and bind all its addresses. Raises `OSError`."""
    server = await asyncio.get_running_loop().create_server(asyncio.Protocol, host or None, port, start_serving=False)
    with closing(server):
        return [bound.dup() for bound in server.sockets]


def _bind_address(host: str, port: int) -> socket.socket | None:
    """Bind to an IP address or the dual-stack wildcard. Raises `OSError`.

    Returns None for a host name, which the event loop resolves and binds. IP addresses bypass the loop because its
    resolver imports the IDNA codec, which slows startup.
    """
    is_any = host in DUAL_STACK_HOSTS and socket.has_dualstack_ipv6()
    packed = packed_address("::" if is_any else host)
    if packed is None or "%" in host:
        return None
    family = socket.AF_INET if len(packed) == IPV4_BYTES else socket.AF_INET6
    bound = socket.socket(family, socket.SOCK_STREAM)
    try:
        allow_rebinding(bound)
        if family == socket.AF_INET6:
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, not is_any)
        bound.bind((host or "::", port))
    except OSError:
        bound.close()
        raise
    return bound
