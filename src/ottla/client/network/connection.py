"""A connection to a broker: an asyncio protocol around the sans-IO `ClientConnection`. `dialer.py` opens it.

A connection matches responses to requests in order, and delays requests while the broker throttles it (KIP-219). It
closes on a timeout or an invalid response. Broker selection and retries belong to `cluster`.

A broker serves a connection's requests one after another, and none while it throttles the client. So a request's
timeout starts again with each response to an earlier request, and when throttling ends.

Long before a timeout, a connection reports that it is *silent*, so that `silent_brokers.py` can find out why.

Nothing here is a coroutine function, because cancelling a compiled one emits a `DeprecationWarning`.
"""

import asyncio
import math
import socket
import ssl as tls  # gevent warns of names that were imported from `ssl` before it patches that
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol, cast

from ottla.client.errors import ConnectionLost
from ottla.client.network.negotiation import IDENTITY_FROM, ExpectedBroker, negotiate_versions
from ottla.client.network.trace import trace_request
from ottla.client.runtime.coroutines import as_coroutine
from ottla.client.runtime.logs import client_logger
from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.codec import DecodeError, Message
from ottla.common.protocol.connection import ClientConnection, InvalidFrame, ReceivedResponse
from ottla.common.protocol.messages.api_versions import ApiVersionsResponse
from ottla.errors import UnsupportedVersion

MUTING_FROM: Final = 2
"""From this ApiVersions version on, brokers respond at once and expect the client to apply the throttle time."""

MAX_RESPONSE_BYTES: Final = 256 * 1024 * 1024
"""Larger than any fetch response, and smaller than the first bytes of an HTTP or TLS response read as a size."""

SILENT_SECONDS: Final = 2.0
"""A connection is silent if no byte of a response has come for this long, plus a fetch's own wait."""

_FETCH_APIS: Final = (ApiKey.FETCH, ApiKey.SHARE_FETCH)
_REAUTHENTICATE_AT: Final = 0.85
"""The fraction of a SASL session's lifetime after which the next request renews it."""
_SASL_APIS: Final = (ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE)
_JOINED_BYTES: Final = 16 * 1024
"""Copying a smaller request costs less than asyncio's gathered write."""
_CLOSE_TIMEOUT_SECONDS: Final = 1.0
_DRAIN_POLL_SECONDS: Final = 0.002
_MIN_IDLE_MS: Final = 1_000
"""With a lower limit, a new connection could count as idle before its first use."""
_KEEPALIVE_SECONDS: Final = 60
"""The silence before the first probe. The systems' default of two hours is too long for any gateway."""
_LONG_THROTTLE_SECONDS: Final = 120
"""No time limit ends a call while it is throttled, so a longer throttle would look like a hang unless it is logged."""

_log = client_logger(__name__)


type Buffers = list[bytes | memoryview]
type Receiver = Callable[[Message | Exception], None]
"""Takes the response to a request, or the reason why none will come. It is called once, and must not raise."""


class Settings(Protocol):
    """What a connection reads of `ConnectionSettings`. That class names `Connection`, so its module imports this."""

    @property
    def client_id(self) -> str | None: ...

    @property
    def request_timeout_ms(self) -> int: ...

    @property
    def connect_timeout_ms(self) -> int: ...

    @property
    def connections_max_idle_ms(self) -> int: ...

    @property
    def socket_keepalive_enable(self) -> bool: ...

    @property
    def ssl(self) -> tls.SSLContext | None: ...

    @property
    def authenticate(self) -> Callable[[Connection], Awaitable[None]] | None: ...


class _Waiting:
    """A request that awaits its response."""

    __slots__ = ("api_key", "counts_from", "held_seconds", "receive", "timeout_seconds")

    def __init__(self, receive: Receiver, api_key: ApiKey, timeout_seconds: float, counts_from: float) -> None:
        self.receive = receive
        self.api_key = api_key
        self.timeout_seconds = timeout_seconds
        self.counts_from = counts_from
        """The earliest loop time at which the timeout starts."""
        self.held_seconds = 0.0
        """How long the request asks the broker to wait for records."""


class Connection(asyncio.BufferedProtocol):
    """An open connection to a broker. Create it with `open_connection`."""

    def __init__(self, address: str, settings: Settings) -> None:
        self.address = address
        self.versions: dict[int, tuple[int, int]] = {}
        self.api_versions = ApiVersionsResponse()
        self.on_lost: Callable[[Connection], None] | None = None
        self.on_failure: Callable[[], None] = lambda: None
        """Ranks this IP address behind the host's others. The connection itself calls it at a timeout."""
        self.on_silent: Callable[[], None] = lambda: None
        """Called when `is_silent` becomes true, and again every few seconds while it is."""
        self.session_lifetime_ms = 0
        self.responded_at = 0.0
        """The loop time of the last response."""
        self.muted_until = -math.inf
        """The loop time until which the broker has throttled this connection."""
        self.silent_since: float | None = None
        """If a timeout has closed the connection, the loop time at which the broker's silence began."""
        self.may_lack_login = False
        """Whether the broker has closed the connection as a listener with SASL would; see `sasl_hint.py`."""
        self._is_closed_by_client = False
        self.request_timeout_ms = settings.request_timeout_ms
        self._settings = settings
        self._loop = asyncio.get_running_loop()
        self._machine = ClientConnection(settings.client_id, MAX_RESPONSE_BYTES)
        self._transport: asyncio.Transport | None = None
        self._waiting: deque[_Waiting] = deque()
        self._timeout_timer: asyncio.TimerHandle | None = None
        """One timer serves all requests. It is due by the first timeout or silence, and outlives a response."""
        self._timeout_check_at = math.inf
        self._checked_until = -math.inf
        """When that timer was last due. It may fire a little earlier than the loop's clock says."""
        self._lost: asyncio.Future[None] = self._loop.create_future()
        self._close_timer: asyncio.TimerHandle | None = None
        self._reason: str | None = None
        self._silent_seconds = 0.0
        self._heard_at = 0.0
        self._held: list[Buffers] | None = None
        """Requests delayed by throttling; None when the connection is not throttled."""
        self._unmute_timer: asyncio.TimerHandle | None = None
        self._reauthenticate_at = math.inf
        self._reauthentication: asyncio.Task[None] | None = None
        self._postponed: deque[tuple[Callable[[], None], Receiver]] = deque()
        """Requests that wait for re-authentication: the function that sends each, and the receiver of its result."""
        self._last_response_key: int | None = None
        self._used_at = self._loop.time()
        max_idle_ms = settings.connections_max_idle_ms
        self._max_idle_seconds = max(max_idle_ms, _MIN_IDLE_MS) / 1000 if max_idle_ms else math.inf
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
        is_in_use = self._waiting or self._postponed or self._draining
        if not is_in_use and self._loop.time() - self._used_at >= self._max_idle_seconds:
            self._abort("the connection was idle for longer than connections.max.idle.ms")
            return False
        return True

    def heard_until(self) -> float:
        """Return the loop time of the last byte from the broker, or the end of throttling if that is later."""
        return max(self._heard_at, self.muted_until)

    @property
    def is_silent(self) -> bool:
        """Whether a response is overdue; see `SILENT_SECONDS`."""
        now = max(self._loop.time(), self._checked_until)
        return bool(self._waiting) and self.is_open and self._silent_at() <= now

    @property
    def in_flight(self) -> int:
        """The number of requests that await a response."""
        return len(self._waiting) + len(self._postponed)

    @property
    def checks_identity(self) -> bool:
        """Whether the broker can refuse a connection that is meant for another."""
        return self.versions.get(ApiKey.API_VERSIONS, (0, 0))[1] >= IDENTITY_FROM

    def learn_versions(self, identity: ExpectedBroker | None = None) -> Coroutine[Any, Any, None]:
        """Ask the broker for its API versions. Raises `ConnectionLost` if it does not have this `identity`."""
        return negotiate_versions(self, identity, self._settings.connect_timeout_ms)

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
        seconds = (self.request_timeout_ms if timeout_ms is None else timeout_ms) / 1000
        correlation_id, buffers = self._machine.send(api_key, api_version, request)
        receive = trace_request(self.address, api_key, api_version, correlation_id, buffers, receive)
        now = counts_from = self._loop.time()
        if self._reauthentication is not None:  # the handshake may be queued behind a long poll or a JoinGroup
            counts_from = max([counts_from, *map(self._deadline_of, self._waiting)])
        waiting = _Waiting(receive, api_key, seconds, counts_from)
        if api_key in _FETCH_APIS:
            waiting.held_seconds = getattr(request, "max_wait_ms", 0) / 1000
        self._waiting.append(waiting)
        check_at = min(counts_from + seconds, now + waiting.held_seconds + SILENT_SECONDS)
        if check_at < self._timeout_check_at:
            self._check_timeouts_at(check_at)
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
        deadline = max(self._loop.time(), self.muted_until) + self.request_timeout_ms / 1000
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
            self.on_failure()
            self._abort(f"the broker did not read a request within {self.request_timeout_ms / 1000:g} s")
        elif self._draining:
            self._loop.call_later(_DRAIN_POLL_SECONDS, self._poll_drain)

    def call[M: Message](
        self, api_key: ApiKey, request: Message, response_type: type[M], timeout_ms: int | None = None
    ) -> Coroutine[Any, Any, M]:
        """Send a request in the highest common version and return its response."""
        assert API[api_key].response_to(request) is response_type
        return cast("Coroutine[Any, Any, M]", as_coroutine(partial(self._call, api_key, request, timeout_ms)))

    def _call(self, api_key: ApiKey, request: Message, timeout_ms: int | None) -> asyncio.Future[Message]:
        return self.send(api_key, request, self.version_for(api_key), timeout_ms)

    def close(self) -> Coroutine[Any, Any, None]:
        """Close the connection. Unsent requests are dropped, so an unresponsive broker cannot delay the result."""
        return as_coroutine(self._close)

    def _close(self) -> asyncio.Future[None]:
        self._is_closed_by_client = True
        closed = asyncio.shield(self._lost)
        if self.is_open and self._transport is not None and not self._transport.get_write_buffer_size():
            self._transport.close()
            self._close_timer = self._loop.call_later(_CLOSE_TIMEOUT_SECONDS, self.abandon)  # TLS waits for the peer
            closed.add_done_callback(lambda _: self.abandon())  # if the caller is cancelled, the loop may end next
        else:
            self.abandon()
        return closed

    def abandon(self) -> None:
        """Close without waiting; requests in flight end with `ConnectionLost`."""
        self._is_closed_by_client = True
        if self._transport is not None and not self._lost.done():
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

    def connection_lost(self, exc: BaseException | None) -> None:
        """asyncio passes on whatever has interrupted a read, such as gevent's `Timeout`, which is no `Exception`."""
        if self._reason is None:
            self._reason = "the broker closed the connection" if exc is None else describe_socket_error(exc)
            if not isinstance(exc, tls.SSLError):
                self._reason += self._tls_hint()
                has_only_greeted = self._last_response_key == ApiKey.API_VERSIONS
                is_anonymous = self._settings.authenticate is None
                self.may_lack_login = has_only_greeted and is_anonymous and not self._is_closed_by_client
        if self.on_lost is not None:  # first, so that the receivers find the pool without this connection
            self.on_lost(self)
        if self._reauthentication is not None:
            self._reauthentication.cancel()
        self._drop_held()
        while self._draining:
            self._draining.popleft()[0].set_exception(self._lost_because())
        waiting, self._waiting = self._waiting, deque()
        for timer in (self._timeout_timer, self._close_timer):
            if timer is not None:
                timer.cancel()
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

    def _tls_hint(self) -> str:
        """Return the likely cause of a disconnect, as a suffix for the error message, or an empty string.

        A broker disconnects without a message at a connection limit, or if security.protocol is wrong. A disconnect
        before any response suggests TLS or a limit.
        """
        if self._last_response_key is None:
            expected = "TLS" if self._settings.ssl is None else "a client certificate"
            return f" (does it require {expected}, or have too many connections?)"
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
            assert self._settings.authenticate is not None
            login = as_coroutine(partial(self._settings.authenticate, self))
            self._reauthentication = self._loop.create_task(login, eager_start=False)
            self._reauthentication.add_done_callback(self._end_reauthentication)

    def _end_reauthentication(self, login: asyncio.Task[None]) -> None:
        """After a failure, callers reconnect. If the failure is permanent, that login raises it."""
        failure = "it was cancelled" if login.cancelled() else login.exception()
        if failure is None:
            self._reauthentication = None
            self._send_postponed()
        elif self.is_open:
            self._abort(f"re-authentication failed: {failure}")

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

    def _drop_held(self) -> Sequence[Buffers]:
        held, self._held = self._held or (), None
        if self._unmute_timer is not None:
            self._unmute_timer.cancel()
            self._unmute_timer = None
        return held

    def _write(self, buffers: Buffers) -> None:
        assert self._transport is not None
        size_bytes = 0
        for buffer in buffers:
            size_bytes += len(buffer)
        self._queued_bytes += size_bytes
        if self._held is not None:
            self._held.append(buffers)
        elif size_bytes < _JOINED_BYTES:
            self._transport.write(b"".join(buffers))
        else:
            self._transport.writelines(buffers)

    # ---- timeouts

    def _deadline_of(self, request: _Waiting) -> float:
        return max(request.counts_from, self.responded_at, self.muted_until) + request.timeout_seconds

    def _silent_at(self) -> float:
        """Only the oldest request counts, because the others wait behind it."""
        oldest = self._waiting[0]
        return max(oldest.counts_from, self.heard_until()) + oldest.held_seconds + SILENT_SECONDS

    def _check_timeouts_at(self, when: float) -> None:
        if self._timeout_timer is not None:
            self._timeout_timer.cancel()
        self._timeout_check_at = when
        self._timeout_timer = self._loop.call_at(when, self._check_timeouts)

    def _check_timeouts(self) -> None:
        due_at = self._checked_until = self._timeout_check_at
        self._timeout_timer, self._timeout_check_at = None, math.inf
        if not self._waiting:
            return
        first = min(self._waiting, key=self._deadline_of)
        deadline = self._deadline_of(first)
        if deadline <= due_at:
            reason = f"no response to {API[first.api_key].name} within {first.timeout_seconds:g} s"
            self._time_out(reason, self._loop.time() - first.timeout_seconds)
            return
        silent_at = self._silent_at()
        if silent_at <= due_at:
            self.on_silent()
            silent_at = math.inf
        next_silent_at = max(self._loop.time(), self.muted_until) + SILENT_SECONDS  # of a request behind the oldest
        self._check_timeouts_at(min(deadline, silent_at, next_silent_at))

    def give_up(self, reason: str) -> None:
        """Close as after a timeout, without waiting for it."""
        if self.is_open:
            self._time_out(reason, self._waiting[0].counts_from if self._waiting else math.inf)

    def _time_out(self, reason: str, waiting_since: float) -> None:
        """Close after a timeout: responses arrive in order, so all later ones are blocked too."""
        now = self._loop.time()
        self.silent_since = max(self.responded_at, min(waiting_since, now))
        self._silent_seconds = now - self.silent_since
        self.on_failure()
        self._abort(reason)

    def _abort(self, reason: str) -> None:
        self._reason = reason
        if self._transport is not None:
            self._transport.abort()

    def _lost_because(self) -> ConnectionLost:
        """Return a new exception for each waiter, because raising a shared one would keep extending its traceback."""
        return ConnectionLost(self.address, self._reason or "the connection was closed", self._silent_seconds)


def _resolve(future: asyncio.Future[Any], result: Message | Exception) -> None:
    if future.done():  # the caller has stopped waiting
        return
    if isinstance(result, Exception):
        future.set_exception(result)
    else:
        future.set_result(result)


def _enable_keepalive(endpoint: socket.socket) -> None:
    with suppress(OSError):  # the peer may have closed it already
        endpoint.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name in ("TCP_KEEPIDLE", "TCP_KEEPALIVE"):  # the second is macOS's name
            if hasattr(socket, name):
                endpoint.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), _KEEPALIVE_SECONDS)


def describe_socket_error(error: BaseException) -> str:
    """Return a short description of a socket error."""
    if isinstance(error, tls.SSLError):
        from ottla.common.security.tls.contexts import describe_error

        return f"TLS failed: {describe_error(error)}"
    if isinstance(error, ConnectionRefusedError) or "Connect call failed" in str(error):
        return "connection refused"
    if isinstance(error, OSError) and error.strerror:
        return error.strerror[0].lower() + error.strerror[1:]
    return str(error) or type(error).__name__
