"""Connections to brokers: an asyncio protocol around the sans-IO `ClientConnection`.

A connection negotiates API versions when it opens (KIP-35, KIP-511), checks that it has reached the intended broker
(KIP-1242), matches responses to requests in order, and delays requests while the broker throttles it (KIP-219). It
closes on a timeout or an invalid response. `Dialer` adds reconnect backoff (KIP-144). Broker selection and retries
belong to `cluster`.

A broker serves a connection's requests one after another, and none while it throttles the client. So a request's
timeout starts again with each response to an earlier request, and when throttling ends.
"""

from __future__ import annotations

import asyncio
import math
import random
import socket
import ssl as tls  # gevent warns of names that were imported from `ssl` before it patches that
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar, cast

from ottla._version import __version__
from ottla.client.errors import ConnectionLost, raise_error
from ottla.client.logs import client_logger
from ottla.client.retry import Backoff
from ottla.client.threads import ip_addresses_of
from ottla.client.trace import trace_request
from ottla.client.validation import NON_NEGATIVE, POSITIVE, POSITIVE_INT32, check_settings
from ottla.errors import KafkaError, RebootstrapRequired, UnsupportedVersion
from ottla.protocol.apis import API, ApiKey
from ottla.protocol.codec import DecodeError, Message
from ottla.protocol.connection import ClientConnection, InvalidFrame, ReceivedResponse
from ottla.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from ottla.protocol.messages.metadata import MetadataRequest, MetadataResponse
from ottla.system import hosts_to_try

SOFTWARE_NAME: Final = "ottla-python"
API_VERSIONS_AT_MOST: Final = 4
"""Version 5 carries the cluster's id and the node's, which a bootstrapping client does not know."""
IDENTITY_FROM: Final = 5

MUTING_FROM: Final = 2
"""From this ApiVersions version on, brokers respond at once and expect the client to apply the throttle time."""

MAX_RESPONSE_BYTES: Final = 256 * 1024 * 1024
"""Larger than any fetch response, and smaller than the first bytes of an HTTP or TLS response read as a size."""

_REAUTHENTICATE_AT: Final = 0.85
"""The fraction of a SASL session's lifetime after which the next request renews it."""
_SASL_APIS: Final = (ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE)
_CLOSE_TIMEOUT_SECONDS: Final = 1.0
_DRAIN_POLL_SECONDS: Final = 0.002
_MIN_IDLE_MS: Final = 1_000
"""With a lower limit, a new connection could count as idle before its first use."""
_KEEPALIVE_SECONDS: Final = 60
"""The silence before the first probe. The systems' default of two hours is too long for any gateway."""
_LONG_THROTTLE_SECONDS: Final = 120
"""No time limit ends a call while it is throttled, so a longer throttle would look like a hang unless it is logged."""

_log = client_logger(__name__)

M = TypeVar("M", bound=Message)

Receiver = Callable[[Message | Exception], None]
"""Takes the response to a request, or the reason why none will come. It is called once, and must not raise."""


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
            object.__setattr__(self, "ssl", tls.create_default_context() if ssl else None)
        check_settings(
            self, request_timeout_ms=POSITIVE_INT32, connect_timeout_ms=POSITIVE, connections_max_idle_ms=NON_NEGATIVE
        )


class ExpectedBroker(NamedTuple):
    """The broker that a connection must reach. An advertised address may lead elsewhere, as behind a remapped port."""

    cluster_id: str
    node_id: int
    is_checked_by_broker: bool
    """Whether the cluster has `Connection.checks_identity`, which needs no further request and precedes the login."""


@dataclass(slots=True)
class _Waiting:
    """A request that awaits its response."""

    receive: Receiver
    api_key: ApiKey
    timeout_seconds: float
    counts_from: float
    """The earliest loop time at which the timeout starts."""


class Connection(asyncio.BufferedProtocol):
    """An open connection to a broker. Create it with `open_connection`."""

    def __init__(self, address: str, settings: ConnectionSettings) -> None:
        self.address = address
        self.versions: dict[int, tuple[int, int]] = {}
        self.api_versions = ApiVersionsResponse()
        self.on_lost: Callable[[Connection], None] | None = None
        self.on_timeout: Callable[[], None] = lambda: None
        self.session_lifetime_ms = 0
        self.responded_at = 0.0
        """The loop time of the last response."""
        self.muted_until = -math.inf
        """The loop time until which the broker has throttled this connection."""
        self.silent_since: float | None = None
        """If a timeout has closed the connection, the loop time at which the broker's silence began."""
        self._settings = settings
        self._loop = asyncio.get_running_loop()
        self._machine = ClientConnection(settings.client_id, MAX_RESPONSE_BYTES)
        self._transport: asyncio.Transport | None = None
        self._waiting: deque[_Waiting] = deque()
        self._timeout_timer: asyncio.TimerHandle | None = None
        """One timer serves all requests. It is due no later than the first timeout, and outlives a response."""
        self._timeout_check_at = math.inf
        self._lost: asyncio.Future[None] = self._loop.create_future()
        self._reason: str | None = None
        self._silent_seconds = 0.0
        self._heard_at = 0.0
        self._held: list[Sequence[bytes | memoryview]] | None = None
        """Requests delayed by throttling; None when the connection is not throttled."""
        self._unmute_timer: asyncio.TimerHandle | None = None
        self._reauthenticate_at = math.inf
        self._reauthentication: asyncio.Task[None] | None = None
        self._postponed: deque[tuple[Callable[[], None], Receiver]] = deque()
        """Requests that wait for re-authentication: the function that sends each, and the receiver of its result."""
        self._last_response_key: int | None = None
        self._used_at = self._loop.time()
        self._queued_bytes = 0
        self._draining: deque[tuple[asyncio.Future[None], int, float]] = deque()
        """Requests without a response: the future, the request's end in the byte stream, and its deadline."""

    @property
    def is_open(self) -> bool:
        return self._reason is None and self._transport is not None and not self._transport.is_closing()

    def check_usable(self) -> bool:
        """Return whether a new request may use this connection. Close it first if it has been idle for too long.

        A timer would not do: after the event loop was blocked or the process frozen, a request could precede it.
        """
        if not self.is_open:
            return False
        limit_ms = self._settings.connections_max_idle_ms
        if limit_ms and not (self._waiting or self._postponed or self._draining):
            idle_ms = (self._loop.time() - self._used_at) * 1000
            if idle_ms >= limit_ms and idle_ms >= _MIN_IDLE_MS:
                self._abort("the connection was idle for longer than connections.max.idle.ms")
                return False
        return True

    def heard_until(self) -> float:
        """Return the loop time of the last byte from the broker, or the end of throttling if that is later."""
        return max(self._heard_at, self.muted_until)

    @property
    def in_flight(self) -> int:
        """The number of requests that await a response."""
        return len(self._waiting) + len(self._postponed)

    @property
    def request_timeout_ms(self) -> int:
        return self._settings.request_timeout_ms

    @property
    def checks_identity(self) -> bool:
        """Whether the broker can refuse a connection that is meant for another."""
        return self.versions.get(ApiKey.API_VERSIONS, (0, 0))[1] >= IDENTITY_FROM

    def version_for(self, api_key: ApiKey, at_most: int | None = None) -> int:
        """Return the highest version that both sides support. Raises `UnsupportedVersion` if there is none."""
        api = API[api_key]
        low, high = self.versions.get(api_key, (0, -1))
        version = min(high, api.announced[1] if at_most is None else at_most)
        if version < max(low, api.min_version):
            served = f"supports only versions {low} to {high}" if high >= 0 else "does not support it"
            raise UnsupportedVersion(f"cannot send {api.name} to {self.address}, which {served}")
        return version

    def send(
        self, api_key: ApiKey, request: Message, api_version: int, timeout_ms: int | None = None
    ) -> asyncio.Future[Message]:
        """Send a request. The future gives the response, or raises `ConnectionLost`."""
        future: asyncio.Future[Message] = self._loop.create_future()
        try:
            self.submit(api_key, request, api_version, partial(_resolve, future), timeout_ms)
        except ConnectionLost as lost:
            future.set_exception(lost)
        return future

    def submit(
        self, api_key: ApiKey, request: Message, api_version: int, receive: Receiver, timeout_ms: int | None = None
    ) -> None:
        """Send a request, and call `receive` as soon as its response is read. Raises `ConnectionLost` if not open.

        A future passes its result on only in the next turn of the event loop, which Produce and Fetch cannot afford.
        """
        if not self.is_open:
            raise self._lost_because()
        if self._needs_reauthentication() and api_key not in _SASL_APIS:
            self._postpone(partial(self._send, api_key, request, api_version, timeout_ms, receive), receive)
        else:
            self._send(api_key, request, api_version, timeout_ms, receive)

    def _send(
        self, api_key: ApiKey, request: Message, api_version: int, timeout_ms: int | None, receive: Receiver
    ) -> None:
        seconds = (self._settings.request_timeout_ms if timeout_ms is None else timeout_ms) / 1000
        correlation_id, buffers = self._machine.send(api_key, api_version, request)
        receive = trace_request(self.address, api_key, api_version, correlation_id, buffers, receive)
        counts_from = self._loop.time()
        if self._reauthentication is not None:  # the handshake may be queued behind a long poll or a JoinGroup
            counts_from = max([counts_from, *map(self._deadline_of, self._waiting)])
        self._waiting.append(_Waiting(receive, api_key, seconds, counts_from))
        if counts_from + seconds < self._timeout_check_at:
            self._check_timeouts_at(counts_from + seconds)
        self._write(buffers)

    def send_unanswered(self, api_key: ApiKey, request: Message, api_version: int) -> asyncio.Future[None]:
        """Send a request that has no response (Produce with acks=0).

        The future completes when the request has left the transport's buffer, or raises `ConnectionLost`.
        """
        if not self.is_open:
            raise self._lost_because()
        sent: asyncio.Future[None] = self._loop.create_future()
        if self._needs_reauthentication():
            self._postpone(partial(self._send_one_way, api_key, request, api_version, sent), partial(_resolve, sent))
        else:
            self._send_one_way(api_key, request, api_version, sent)
        return sent

    def _send_one_way(self, api_key: ApiKey, request: Message, api_version: int, sent: asyncio.Future[None]) -> None:
        assert self._transport is not None
        correlation_id, buffers = self._machine.send(api_key, api_version, request, expects_response=False)
        trace_request(self.address, api_key, api_version, correlation_id, buffers, partial(_resolve, sent))
        self._write(buffers)
        if not self._draining:
            self._loop.call_soon(self._poll_drain)
        deadline = max(self._loop.time(), self.muted_until) + self._settings.request_timeout_ms / 1000
        self._draining.append((sent, self._queued_bytes, deadline))

    def _poll_drain(self) -> None:
        """Complete the requests that were written. Polls, since `resume_writing` is only called after a pause."""
        if not self.is_open:
            return
        assert self._transport is not None
        held_bytes = sum(len(buffer) for buffers in self._held or () for buffer in buffers)
        sent_bytes = self._queued_bytes - held_bytes - self._transport.get_write_buffer_size()
        while self._draining and self._draining[0][1] <= sent_bytes:
            self._draining.popleft()[0].set_result(None)
            self._used_at = self._loop.time()
        if self._draining and self._draining[0][2] <= self._loop.time():
            self.on_timeout()
            self._abort(f"the broker did not read a request within {self._settings.request_timeout_ms / 1000:g} s")
        elif self._draining:
            self._loop.call_later(_DRAIN_POLL_SECONDS, self._poll_drain)

    async def call(self, api_key: ApiKey, request: Message, response_type: type[M], timeout_ms: int | None = None) -> M:
        """Send a request in the highest common version and return its response."""
        response = await self.send(api_key, request, self.version_for(api_key), timeout_ms)
        assert isinstance(response, response_type)
        return response

    async def close(self) -> None:
        """Close the connection. Unsent requests are dropped, so an unresponsive broker cannot block this call."""
        if self._transport is None or self._lost.done():
            return
        try:
            if self.is_open and not self._transport.get_write_buffer_size():
                self._transport.close()
                await asyncio.wait([self._lost], timeout=_CLOSE_TIMEOUT_SECONDS)  # TLS waits for the peer
        finally:
            if not self._lost.done():
                self._transport.abort()
        await asyncio.shield(self._lost)

    def abandon(self) -> None:
        """Close without waiting; requests in flight end with `ConnectionLost`."""
        if self._transport is not None:
            self._transport.abort()

    # ---- asyncio callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's transports do not subclass it
        if self._settings.socket_keepalive_enable and (endpoint := transport.get_extra_info("socket")) is not None:
            _enable_keepalive(endpoint)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._machine.get_buffer()

    def buffer_updated(self, nbytes: int) -> None:
        self._heard_at = self._loop.time()
        try:
            self._machine.buffer_updated(nbytes)
            while (response := self._machine.next_response()) is not None:
                self._settle(response)
        except (InvalidFrame, DecodeError) as error:
            self._abort(f"the response is not in the Kafka protocol ({error})")

    def connection_lost(self, exc: Exception | None) -> None:
        if self._reason is None:
            self._reason = "the broker closed the connection" if exc is None else _reason(exc)
            if not isinstance(exc, tls.SSLError):
                self._reason += self._security_hint()
        if self.on_lost is not None:  # first, so that the receivers find the pool without this connection
            self.on_lost(self)
        if self._reauthentication is not None:
            self._reauthentication.cancel()
        self._drop_held()
        while self._draining:
            self._draining.popleft()[0].set_exception(self._lost_because())
        waiting, self._waiting = self._waiting, deque()
        if self._timeout_timer is not None:
            self._timeout_timer.cancel()
        for request in waiting:
            request.receive(self._lost_because())
        self._send_postponed()  # which fails them
        if not self._lost.done():
            self._lost.set_result(None)

    def _settle(self, response: ReceivedResponse) -> None:
        self._last_response_key = response.api_key
        self.responded_at = self._used_at = self._heard_at
        throttle_time_ms = getattr(response.message, "throttle_time_ms", 0)
        if throttle_time_ms > 0 and self.versions.get(ApiKey.API_VERSIONS, (0, 0))[1] >= MUTING_FROM:
            self._mute(throttle_time_ms / 1000)
        self._waiting.popleft().receive(response.message)  # last, because it may send the next request

    def _security_hint(self) -> str:
        """Return the likely cause of a disconnect, as a suffix for the error message, or an empty string.

        A broker disconnects without a message at a connection limit, or if security.protocol is wrong. A disconnect
        before any response suggests TLS or a limit, and one right after ApiVersions suggests SASL.
        """
        if self._last_response_key is None:
            expected = "TLS" if self._settings.ssl is None else "a client certificate"
            return f" (does it require {expected}, or have too many connections?)"
        if self._last_response_key == ApiKey.API_VERSIONS and self._settings.authenticate is None:
            return " (does it require SASL?)"
        return ""

    # ---- re-authentication (KIP-368)

    def set_session_lifetime(self, lifetime_ms: int) -> None:
        """Record how long the SASL session lasts; 0 means that it does not expire."""
        self.session_lifetime_ms = lifetime_ms
        seconds = lifetime_ms / 1000 if lifetime_ms > 0 else math.inf
        self._reauthenticate_at = self._loop.time() + seconds * _REAUTHENTICATE_AT

    def _needs_reauthentication(self) -> bool:
        if self._reauthentication is not None:
            return True
        return self.session_lifetime_ms > 0 and self._loop.time() >= self._reauthenticate_at

    def _postpone(self, send: Callable[[], None], receive: Receiver) -> None:
        self._postponed.append((send, receive))
        if self._reauthentication is None:
            self._reauthentication = self._loop.create_task(self._reauthenticate())

    async def _reauthenticate(self) -> None:
        assert self._settings.authenticate is not None
        try:
            await self._settings.authenticate(self)
        except Exception as error:  # callers reconnect, and a permanent failure is raised by that login
            if self.is_open:
                self._abort(f"re-authentication failed: {error}")
        else:
            self._reauthentication = None
            self._send_postponed()

    def _send_postponed(self) -> None:
        while self._postponed:
            send, receive = self._postponed.popleft()
            try:
                if not self.is_open:
                    raise self._lost_because()
                send()
            except Exception as error:
                receive(error)

    # ---- throttling

    def _mute(self, seconds: float) -> None:
        """Delay outgoing requests. A later response may extend the delay."""
        until = self._loop.time() + seconds
        if self._held is None:
            self._held = []
            if seconds > _LONG_THROTTLE_SECONDS:
                _log.warning(
                    "%s holds this client's requests back for %.0f s, because the client has exceeded a quota",
                    self.address,
                    seconds,
                )
        elif until <= self.muted_until:
            return
        self.muted_until = until
        if self._unmute_timer is not None:
            self._unmute_timer.cancel()
        self._unmute_timer = self._loop.call_at(until, self._unmute)

    def _unmute(self) -> None:
        """Send the delayed requests in order."""
        held = self._drop_held()
        if self._transport is not None and not self._transport.is_closing():
            for buffers in held:
                self._transport.writelines(buffers)

    def _drop_held(self) -> Sequence[Sequence[bytes | memoryview]]:
        held, self._held = self._held or (), None
        if self._unmute_timer is not None:
            self._unmute_timer.cancel()
            self._unmute_timer = None
        return held

    def _write(self, buffers: Sequence[bytes | memoryview]) -> None:
        assert self._transport is not None
        self._queued_bytes += sum(map(len, buffers))
        if self._held is None:
            self._transport.writelines(buffers)
        else:
            self._held.append(buffers)

    # ---- timeouts

    def _deadline_of(self, request: _Waiting) -> float:
        return max(request.counts_from, self.responded_at, self.muted_until) + request.timeout_seconds

    def _check_timeouts_at(self, when: float) -> None:
        if self._timeout_timer is not None:
            self._timeout_timer.cancel()
        self._timeout_check_at = when
        self._timeout_timer = self._loop.call_at(when, self._check_timeouts)

    def _check_timeouts(self) -> None:
        due_at = self._timeout_check_at
        self._timeout_timer, self._timeout_check_at = None, math.inf
        if not self._waiting:
            return
        first = min(self._waiting, key=self._deadline_of)
        deadline = self._deadline_of(first)
        if deadline <= due_at:
            self._timed_out(API[first.api_key].name, first.timeout_seconds)
        else:
            self._check_timeouts_at(deadline)

    def _timed_out(self, request_name: str, seconds: float) -> None:
        """Close after a timeout: responses arrive in order, so all later ones are blocked too."""
        self.silent_since = max(self.responded_at, self._loop.time() - seconds)
        self._silent_seconds = self._loop.time() - self.silent_since
        self.on_timeout()
        self._abort(f"no response to {request_name} within {seconds:g} s")

    def _abort(self, reason: str) -> None:
        self._reason = reason
        if self._transport is not None:
            self._transport.abort()

    def _lost_because(self) -> ConnectionLost:
        """Return a new exception for each waiter, because raising a shared one would keep extending its traceback."""
        return ConnectionLost(self.address, self._reason or "the connection was closed", self._silent_seconds)

    # ---- opening

    async def learn_versions(self, identity: ExpectedBroker | None = None) -> None:
        """Negotiate API versions, retrying once if the broker does not support our ApiVersions version."""
        version = API_VERSIONS_AT_MOST if identity is None else IDENTITY_FROM
        response = await self._request_versions(version, identity)
        if identity is not None and response.error_code == RebootstrapRequired.code:
            expected = f"broker {identity.node_id} of cluster {identity.cluster_id}"
            raise ConnectionLost(self.address, f"it leads to another cluster or broker, not to {expected}")
        if response.error_code == UnsupportedVersion.code:
            ranges = _ranges(response)
            version = min(ranges.get(ApiKey.API_VERSIONS, (0, 0))[1], version)
            response = await self._request_versions(version)
        raise_error(response.error_code)
        self.api_versions = response
        self.versions = dict(_ranges(response))

    async def check_cluster(self, cluster_id: str) -> None:
        """Raise `ConnectionLost` if the broker's metadata names another cluster."""
        found = (await self.call(ApiKey.METADATA, MetadataRequest(topics=[]), MetadataResponse)).cluster_id
        if found is not None and found != cluster_id:
            raise ConnectionLost(self.address, f"it leads to another cluster, {found}, not to {cluster_id}")

    async def _request_versions(self, version: int, identity: ExpectedBroker | None = None) -> ApiVersionsResponse:
        request = ApiVersionsRequest()
        if identity is not None:
            request.cluster_id, request.node_id = identity.cluster_id, identity.node_id
        if version >= 3:
            request.client_software_name = SOFTWARE_NAME
            request.client_software_version = __version__
        response = await self.send(ApiKey.API_VERSIONS, request, version, self._settings.connect_timeout_ms)
        assert isinstance(response, ApiVersionsResponse)
        return response


def _resolve(future: asyncio.Future[Any], result: Message | Exception) -> None:
    if future.done():  # the caller has stopped waiting
        return
    if isinstance(result, Exception):
        future.set_exception(result)
    else:
        future.set_result(result)


async def open_connection(
    host: str,
    port: int,
    settings: ConnectionSettings,
    identity: ExpectedBroker | None = None,
    *,
    failed_at: dict[str, float] | None = None,
    tries_all: bool = False,
) -> Connection:
    """Connect, learn the broker's versions and authenticate.

    A host may have several IP addresses, as a load balancer has one in each zone. If one cannot be reached, the next is
    tried. Any other failure may have used up the time limit, so it ends the call, unless `tries_all` is set.

    `failed_at` has the loop time at which each IP address last failed. Those are tried last. New failures are added,
    including a request that times out later.

    Raises `ConnectionLost`, also if the broker does not have this `identity`, and what `authenticate` raises.
    """
    address, loop = format_address(host, port), asyncio.get_running_loop()
    failures = {} if failed_at is None else failed_at
    async with _connecting(address, settings):
        target_host, target_port = (host, port) if settings.resolve is None else await settings.resolve(host, port)
        found = [ip for name in hosts_to_try(target_host) for ip in await ip_addresses_of(name, target_port)]

    def note_failure(ip: str) -> None:
        failures[ip] = loop.time()

    errors: list[ConnectionLost] = []
    for ip in sorted(found, key=lambda ip: failures.get(ip, -math.inf)):
        try:
            async with _connecting(address, settings):
                _, connection = await loop.create_connection(
                    lambda: Connection(address, settings),
                    ip,
                    target_port,
                    ssl=settings.ssl,
                    server_hostname=host if settings.ssl is not None else None,
                )
            await _greet(connection, settings, identity)
        except ConnectionLost as error:
            is_unreachable = _is_unreachable(error.__cause__)
            errors.insert(len(errors) if is_unreachable else 0, error)  # a broker that was reached tells more
            if not is_unreachable:
                note_failure(ip)
                if not tries_all:
                    break
        else:
            connection.on_timeout = partial(note_failure, ip)
            return connection
    raise errors[0]


def _is_unreachable(cause: BaseException | None) -> bool:
    """Return whether an IP address has refused the connection, or there is no route to it."""
    return isinstance(cause, OSError) and not isinstance(cause, tls.SSLError | ConnectionResetError)


@asynccontextmanager
async def _connecting(address: str, settings: ConnectionSettings) -> AsyncIterator[None]:
    """Limit a lookup or the opening of a socket to `connect_timeout_ms`, and raise its errors as `ConnectionLost`."""
    seconds = settings.connect_timeout_ms / 1000
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        raise ConnectionLost(address, f"no connection within {seconds:g} s", seconds) from None
    except OSError as error:
        if settings.ssl is not None and isinstance(error, ConnectionResetError):
            raise ConnectionLost(address, "closed during the TLS handshake (does the listener use TLS?)") from error
        raise ConnectionLost(address, _reason(error)) from error
    except UnicodeError as error:  # configured and advertised host names are not validated earlier
        raise ConnectionLost(address, "invalid host name") from error
    except (ValueError, OverflowError) as error:
        raise ConnectionLost(address, f"invalid address ({error})") from error


async def _greet(connection: Connection, settings: ConnectionSettings, identity: ExpectedBroker | None) -> None:
    """Make a new connection ready for requests, or close it."""
    try:
        await connection.learn_versions(identity if identity and identity.is_checked_by_broker else None)
        if settings.authenticate is not None:
            await settings.authenticate(connection)
        if identity is not None and not (identity.is_checked_by_broker and connection.checks_identity):
            await connection.check_cluster(identity.cluster_id)
    except BaseException:
        await connection.close()
        raise


def _enable_keepalive(endpoint: socket.socket) -> None:
    with suppress(OSError):  # the peer may have closed it already
        endpoint.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name in ("TCP_KEEPIDLE", "TCP_KEEPALIVE"):  # the second is macOS's name
            if hasattr(socket, name):
                endpoint.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), _KEEPALIVE_SECONDS)


def format_address(host: str, port: int) -> str:
    """HOST:PORT, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _ranges(response: ApiVersionsResponse) -> Mapping[int, tuple[int, int]]:
    return {row.api_key: (row.min_version, row.max_version) for row in response.api_keys}


def _reason(error: Exception) -> str:
    """Return a short description of a socket error."""
    if isinstance(error, tls.SSLError):
        from ottla.security.tls.contexts import describe_error

        return f"TLS failed: {describe_error(error)}"
    if isinstance(error, ConnectionRefusedError) or "Connect call failed" in str(error):
        return "connection refused"
    if isinstance(error, OSError) and error.strerror:
        return error.strerror[0].lower() + error.strerror[1:]
    return str(error) or type(error).__name__


class Dialer:
    """Opens connections, with exponential backoff per address."""

    __slots__ = ("_backoff", "_failed_ips", "_failures", "_retry_at", "_settings")

    def __init__(self, settings: ConnectionSettings, backoff: Backoff) -> None:
        self._settings = settings
        self._backoff = backoff
        self._failures: dict[str, int] = {}
        self._retry_at: dict[str, float] = {}
        self._failed_ips: defaultdict[str, dict[str, float]] = defaultdict(dict)

    def note_failure(self, address: str) -> None:
        """Delay the next connection to an address, and rank it behind the others until it succeeds."""
        failures = self._failures[address] = self._failures.get(address, 0) + 1
        delay = self._backoff.delay_seconds(failures, random.random)
        self._retry_at[address] = asyncio.get_running_loop().time() + delay

    def rank(self, address: str) -> float:
        """Return a sort key that puts an address last if it has failed most recently."""
        return self._retry_at.get(address, -math.inf)

    async def connect(
        self, host: str, port: int, identity: ExpectedBroker | None = None, *, tries_all: bool = False
    ) -> Connection:
        """Call `open_connection` after any pending backoff."""
        address = format_address(host, port)
        loop = asyncio.get_running_loop()
        wait = self._retry_at.get(address, 0.0) - loop.time()
        if wait > 0:
            await asyncio.sleep(wait)
        try:
            connection = await open_connection(
                host, port, self._settings, identity, failed_at=self._failed_ips[address], tries_all=tries_all
            )
        except KafkaError:
            self.note_failure(address)
            raise
        self._failures.pop(address, None)
        self._retry_at.pop(address, None)
        return connection
