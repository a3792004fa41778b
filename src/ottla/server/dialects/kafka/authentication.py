"""SASL authentication (KIP-43, KIP-152) and re-authentication (KIP-368) of Kafka connections.

While a connection is not authenticated, its session passes every frame here and none to the router, the admission
point or the Produce fast path. A failure is final: the response is delayed (KIP-306) and the connection is closed.
"""

import logging
import math
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from enum import Enum, auto
from typing import Final, cast

from ottla.common.clock import Timer
from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.codec import DecodeError, Message, TooManyElements, decode
from ottla.common.protocol.connection import FrameReader
from ottla.common.protocol.headers import RequestHeader, decode_request_header, encode_response_frame
from ottla.common.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from ottla.common.protocol.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from ottla.common.protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from ottla.common.security.sasl.exchange import Identity, Reply, ServerExchange
from ottla.common.security.sasl.scram import HASHES
from ottla.common.security.sasl.server import ServerMechanism
from ottla.errors import IllegalSaslState, SaslAuthenticationFailed, UnsupportedSaslMechanism
from ottla.server.broker.runtime.work_queue import WorkQueue
from ottla.server.dialects.kafka.dialect import KafkaDialect
from ottla.server.dialects.kafka.errors import CloseConnection, unsupported_request
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.server.dialects.kafka.scram_logins import ScramLogins
from ottla.server.dialects.kafka.session import KafkaSession
from ottla.server.dialects.session import Channel, Part, Peer
lazy from ottla.server.dialects.kafka.error_responses import error_response

MIN_REAUTHENTICATION_SECONDS: Final = 1.0
MAX_ELEMENTS: Final = 256
"""Bounds the work of decoding a request from an unauthenticated client."""


_log = logging.getLogger(__name__)


class SaslDialect:
    """Serves the Kafka protocol to clients that authenticate. `failures` counts those that did not."""

    def __init__(
        self,
        kafka: KafkaDialect,
        mechanisms: Mapping[str, ServerMechanism],
        workers: WorkQueue,
        logins: ScramLogins | None = None,
    ) -> None:
        """`logins` is None if the passwords are not those of the stored users, as between the brokers of a cluster."""
        self.kafka = kafka
        self.logins = logins
        self.mechanisms = mechanisms
        self.workers = workers
        self.failures = 0
        self.on_failure: Callable[[str], None] = lambda reason: None
        """Gets the reason for each failure. A test broker shows it in its report."""

    def connect(self, channel: Channel, peer: Peer) -> KafkaSession:
        context, reader = self.kafka.new_context(peer), self.kafka.new_reader()
        context.authenticator = authenticator = SaslAuthenticator(self, context, channel, reader)
        session = KafkaSession(self.kafka.router, context, channel, reader)
        authenticator.on_user_deleted = session.finish
        return session


class _State(Enum):
    VERSIONS_OR_HANDSHAKE = auto()
    HANDSHAKE = auto()
    AUTHENTICATE = auto()
    RAW_TOKEN = auto()  # after SaslHandshake v0, SASL messages have no Kafka header
    COMPLETE = auto()
    CLOSED = auto()


class SaslAuthenticator:
    """The `Authenticator` of one connection."""

    def __init__(self, dialect: SaslDialect, context: RequestContext, channel: Channel, reader: FrameReader) -> None:
        self._dialect = dialect
        self._context = context
        self._channel = channel
        self._reader = reader
        self._clock = context.broker.clock
        self._frame_bounds = reader.minimum_bytes, reader.limit_bytes
        self._state = _State.VERSIONS_OR_HANDSHAKE
        self._mechanism = ""
        self._exchange: ServerExchange | None = None
        self._identity: Identity | None = None
        self._expires_at = -math.inf
        self._reauthenticated_at = -math.inf
        self._header: RequestHeader | None = None  # of the frame in progress; None for a raw token
        self._done: Callable[[], None] = lambda: None
        self._timer: Timer | None = None
        self.on_user_deleted: Callable[[], None] = channel.close
        self._forget_login: Callable[[], None] = lambda: None
        self._restrict()

    def is_authenticated(self) -> bool:
        return self._clock.monotonic() < self._expires_at

    def uses_delegation_token(self) -> bool:
        return self._identity is not None and self._identity.is_delegation_token

    def receive(self, frame: memoryview, done: Callable[[], None]) -> None:
        self._done = done
        if self._state is _State.RAW_TOKEN:
            self._header = None
            self._evaluate(bytes(frame))
        elif self._state is not _State.CLOSED:
            try:
                self._header, body_at = decode_request_header(frame)
                self._handle(self._header, frame[body_at:])
            except DecodeError, TooManyElements:  # the error could quote a misplaced password
                self._fail("malformed request")

    def reauthenticate(self, mechanism: str, version: int) -> Message:
        now = self._clock.monotonic()
        if self._expires_at == math.inf or now - self._reauthenticated_at < MIN_REAUTHENTICATION_SECONDS:
            return SaslHandshakeResponse(error_code=IllegalSaslState.code)
        if mechanism not in self._dialect.mechanisms:
            self._report("re-authentication with an unsupported mechanism")
            raise CloseConnection
        self._reauthenticated_at = now
        self._restrict()
        return self._start_exchange(mechanism, version)

    def close(self) -> None:
        self._state = _State.CLOSED
        self._expires_at = -math.inf
        self._dialect.workers.cancel(self)
        self._forget_login()
        self._cancel_timer()

    # -- requests -------------------------------------------------------------------------------------------------

    def _handle(self, header: RequestHeader, body: memoryview) -> None:
        match self._state, header.api_key:
            case _State.VERSIONS_OR_HANDSHAKE, ApiKey.API_VERSIONS:
                self._api_versions(header, body)
            case _State.VERSIONS_OR_HANDSHAKE | _State.HANDSHAKE, ApiKey.SASL_HANDSHAKE:
                self._handshake(_decode(SaslHandshakeRequest, header, body).mechanism, header.api_version)
            case _State.AUTHENTICATE, ApiKey.SASL_AUTHENTICATE:
                self._evaluate(_decode(SaslAuthenticateRequest, header, body).auth_bytes)
            case _State.AUTHENTICATE, _:
                self._fail(
                    f"expected SaslAuthenticate, got API key {header.api_key}", self._illegal_state(header, body)
                )
            case _State.COMPLETE, ApiKey.SASL_HANDSHAKE:
                mechanism = _decode(SaslHandshakeRequest, header, body).mechanism
                self._respond(self.reauthenticate(mechanism, header.api_version))
            case _State.COMPLETE, _:
                self._report("the session expired without re-authentication")
                raise CloseConnection
            case _:
                self._report(f"expected SaslHandshake, got API key {header.api_key}; is the client using SASL?")
                raise CloseConnection

    def _api_versions(self, header: RequestHeader, body: memoryview) -> None:
        router = self._dialect.kafka.router
        route = router.known[ApiKey.API_VERSIONS]
        if not route.min_version <= header.api_version <= route.max_version:
            self._header = RequestHeader(header.api_key, 0, header.correlation_id, header.client_id)
            self._respond(router.unsupported_version)
            return
        self._context.api_version = header.api_version
        response = route.handle(_decode(ApiVersionsRequest, header, body), self._context)
        assert isinstance(response, ApiVersionsResponse)
        if not response.error_code:
            self._state = _State.HANDSHAKE
        self._respond(response)

    def _handshake(self, mechanism: str, version: int) -> None:
        if mechanism in self._dialect.mechanisms:
            self._mechanism = mechanism
            self._respond(self._start_exchange(mechanism, version))
        else:
            enabled = list(self._dialect.mechanisms)
            response = SaslHandshakeResponse(error_code=UnsupportedSaslMechanism.code, mechanisms=enabled)
            self._fail(f"the mechanism {mechanism[:20]!r} is not enabled", response)

    def _illegal_state(self, header: RequestHeader, body: memoryview) -> Message | None:
        route = self._dialect.kafka.router.find(header.api_key)
        if route is None:
            return None
        return error_response(_decode(route.request, header, body), header.api_version, IllegalSaslState())

    # -- the SASL exchange ----------------------------------------------------------------------------------------

    def _restrict(self) -> None:
        """Treat the connection as unauthenticated: a small frame limit, and a deadline that no input extends."""
        self._expires_at = -math.inf
        config = self._context.broker.config
        self._reader.minimum_bytes = 0  # a raw token can be shorter than a request header
        self._reader.limit_bytes = config.listener_integer(self._context.listener_name, "sasl.server.max.receive.size")
        self._set_timer(config.integer("ottla.authentication.timeout.ms"), lambda: self._fail("timed out"))

    def _start_exchange(self, mechanism: str, version: int) -> Message:
        mechanisms = self._dialect.mechanisms
        self._exchange = mechanisms[mechanism].new_exchange() if mechanism == self._mechanism else None
        self._state = _State.AUTHENTICATE if version else _State.RAW_TOKEN
        return SaslHandshakeResponse(mechanisms=list(mechanisms))

    def _evaluate(self, message: bytes) -> None:
        try:
            if self._exchange is None:
                raise SaslAuthenticationFailed(f"Re-authentication must use the original mechanism, {self._mechanism}")
            reply = self._exchange.evaluate(message)
        except SaslAuthenticationFailed as error:
            self._reject(str(error))
            return
        if isinstance(reply, Reply):
            self._reply(reply)
        else:
            self._dialect.workers.submit(self, reply, self._after_work)

    def _after_work(self, outcome: Future[Reply]) -> None:
        if self._state is _State.CLOSED:
            return
        error = outcome.exception()
        if error is None:
            self._reply(outcome.result())
        elif isinstance(error, SaslAuthenticationFailed):
            self._reject(str(error))
        else:
            _log.error("unexpected error during authentication", exc_info=error)
            self._reject("Authentication failed: internal error")

    def _reply(self, reply: Reply) -> None:
        if reply.identity and self._identity and reply.identity.principal != self._identity.principal:
            self._reject("Cannot change principals during re-authentication")
            return
        lifetime_ms = self._complete(reply.identity) if reply.identity else 0
        if self._header is None:
            self._channel.write(len(reply.message).to_bytes(4, "big") + reply.message)
            self._done()
        else:
            self._respond(SaslAuthenticateResponse(auth_bytes=reply.message, session_lifetime_ms=lifetime_ms))

    def _complete(self, identity: Identity) -> int:
        """Admit the connection. Returns the session lifetime in milliseconds, 0 if unlimited."""
        lifetimes = [self._dialect.mechanisms[self._mechanism].max_session_ms]
        if identity.expires_at_ms is not None:
            lifetimes.append(max(1, identity.expires_at_ms - self._clock.wall_ms()))
        lifetime_ms = min((lifetime for lifetime in lifetimes if lifetime > 0), default=0)
        self._cancel_timer()
        self._state, self._exchange, self._identity = _State.COMPLETE, None, identity
        self._context.principal = identity.principal
        self._forget_login()
        logins = self._dialect.logins
        if logins is not None and self._mechanism in HASHES:
            user = identity.principal.removeprefix("User:")
            mechanism = None if identity.is_delegation_token else self._mechanism
            self._forget_login = logins.add(user, mechanism, self.on_user_deleted)
        self._reader.minimum_bytes, self._reader.limit_bytes = self._frame_bounds
        self._expires_at = self._clock.monotonic() + lifetime_ms / 1000 if lifetime_ms else math.inf
        return lifetime_ms

    # -- responses ------------------------------------------------------------------------------------------------

    def _respond(self, response: Message) -> None:
        self._channel.write_parts(self._encode(response))
        self._done()

    def _encode(self, response: Message | None) -> Sequence[Part]:
        header = self._header
        if header is None or response is None:
            return ()
        parts = encode_response_frame(header.api_key, header.api_version, header.correlation_id, response)
        return cast("list[Part]", parts)

    def _reject(self, reason: str) -> None:
        response = SaslAuthenticateResponse(error_code=SaslAuthenticationFailed.code, error_message=reason)
        self._fail(reason.removeprefix("Authentication failed: "), response)

    def _fail(self, reason: str, response: Message | None = None) -> None:
        def disconnect() -> None:
            self._channel.write_parts(parts)
            if self._channel.is_congested:  # a client that does not read must not keep the connection open
                self._channel.abort()
            else:
                self._channel.close()

        parts = self._encode(response)
        self._report(reason)
        self.close()
        if delay_ms := self._context.broker.config.integer("connection.failed.authentication.delay.ms"):
            self._set_timer(delay_ms, disconnect)
        else:
            disconnect()

    def _report(self, reason: str) -> None:
        self._dialect.failures += 1
        self._dialect.on_failure(reason)
        if self._context.stats is not None:
            self._context.stats.fail(ApiKey.SASL_AUTHENTICATE, SaslAuthenticationFailed(reason))
        peer = self._context.peer
        _log.info("SASL authentication failed: %s", reason, extra={"listener": peer.listener_name, "peer": peer.host})

    def _set_timer(self, delay_ms: int, callback: Callable[[], None]) -> None:
        self._cancel_timer()
        self._timer = self._context.broker.timers.call_at(self._clock.monotonic() + delay_ms / 1000, callback)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()


def _decode[MessageT: Message](request_type: type[MessageT], header: RequestHeader, body: memoryview) -> MessageT:
    api = API[header.api_key]
    if not api.min_version <= header.api_version <= api.max_version:
        raise unsupported_request(header)
    return decode(request_type, header.api_version, body, 0, MAX_ELEMENTS)
