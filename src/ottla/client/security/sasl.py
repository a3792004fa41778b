"""Authenticate a connection with SASL. Each mechanism raises `SaslAuthenticationFailed` if the broker refuses."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from ottla.client.arguments.validation import check_fields
from ottla.client.errors import ConnectionLost, raise_error
from ottla.client.network.connection import Connection
from ottla.client.runtime.threads import in_thread
from ottla.client.security.tokens import HeldToken, expiry_of
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from ottla.common.protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from ottla.common.security.sasl import oauthbearer
from ottla.common.security.sasl.scram import HASHES, ScramClient
from ottla.errors import IllegalSaslState, KafkaError, SaslAuthenticationFailed, UnsupportedSaslMechanism


@dataclass(frozen=True, slots=True)
class SaslPlain:
    """SASL/PLAIN. It sends the password itself, so use it with TLS."""

    username: str
    password: str = field(repr=False)

    def __post_init__(self) -> None:
        check_fields(self)

    async def __call__(self, connection: Connection) -> None:
        await _handshake(connection, "PLAIN")
        await _exchange(connection, f"\0{self.username}\0{self.password}".encode())


@dataclass(frozen=True, slots=True)
class SaslScram:
    """SASL/SCRAM, which also verifies that the broker knows the credential.

    Attributes:
        username: A user name, or the id of a delegation token.
        password: The password, or the token's HMAC in base64.
        mechanism: "SCRAM-SHA-256" or "SCRAM-SHA-512".
        is_delegation_token: Whether the credentials are those of a delegation token.
    """

    username: str
    password: str = field(repr=False)
    mechanism: str = "SCRAM-SHA-512"
    is_delegation_token: bool = False

    def __post_init__(self) -> None:
        check_fields(self)
        if self.mechanism not in HASHES:
            raise ValueError(f"mechanism must be {' or '.join(HASHES)}")

    async def __call__(self, connection: Connection) -> None:
        scram = ScramClient(self.mechanism, self.username, self.password, is_delegation_token=self.is_delegation_token)
        await _handshake(connection, self.mechanism)
        challenge = await _exchange(connection, scram.first_message())
        scram.verify(await _exchange(connection, await in_thread(scram.final_message, challenge)))


@dataclass(frozen=True, slots=True)
class SaslOAuthBearer:
    """SASL/OAUTHBEARER.

    Attributes:
        token: Returns a current bearer token, for every login and re-authentication. It may block or be async. If it
            raises, the previous token is used until it expires. After that, `OSError` makes the client retry the
            connection, and any other exception fails the authentication.
        extensions: SASL extensions (KIP-342), such as `logicalCluster`.
    """

    token: Callable[[], str | Awaitable[str]] = field(repr=False)
    extensions: Mapping[str, str] = field(default_factory=dict, repr=False)
    _accepted: HeldToken = field(default_factory=HeldToken, init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        check_fields(self)

    async def __call__(self, connection: Connection) -> None:
        token = await self._current_token(connection)
        message = oauthbearer.client_message(token, self.extensions)
        await _handshake(connection, "OAUTHBEARER")
        try:
            await self._present(connection, message)
        except SaslAuthenticationFailed:
            for holder in (self._accepted, self.token):  # it may have been revoked, so the next login needs a new one
                if isinstance(holder, HeldToken):
                    holder.discard(token)
            raise
        self._accepted.hold(token, expiry_of(token) or time.time() + connection.session_lifetime_ms / 1000)

    async def _present(self, connection: Connection, message: bytes) -> None:
        if error := await _exchange(connection, message):
            with suppress(KafkaError):
                await _exchange(connection, oauthbearer.ACKNOWLEDGE_FAILURE)
            raise SaslAuthenticationFailed(f"the broker rejected the bearer token: {error.decode(errors='replace')}")

    async def _current_token(self, connection: Connection) -> str:
        try:
            async with asyncio.timeout(connection.request_timeout_ms / 1000):
                token = await in_thread(self.token)
                return token if isinstance(token, str) else await token
        except Exception as error:
            if (held := self._accepted.despite(error)) is not None:
                return held
            reason = f"cannot get a bearer token: {str(error) or type(error).__name__}"
            if isinstance(error, OSError):
                raise ConnectionLost(connection.address, reason) from error
            raise SaslAuthenticationFailed(reason) from error


async def _handshake(connection: Connection, mechanism: str) -> None:
    request = SaslHandshakeRequest(mechanism=mechanism)
    response = await connection.call(ApiKey.SASL_HANDSHAKE, request, SaslHandshakeResponse)
    if response.error_code == UnsupportedSaslMechanism.code:
        raise UnsupportedSaslMechanism(
            f"{connection.address} refused {mechanism}; set sasl.mechanism to {' or '.join(response.mechanisms)}"
        )
    if response.error_code == IllegalSaslState.code:
        raise IllegalSaslState(f"{connection.address} does not expect SASL; check security.protocol")
    raise_error(response.error_code)


async def _exchange(connection: Connection, message: bytes) -> bytes:
    request = SaslAuthenticateRequest(auth_bytes=message)
    response = await connection.call(ApiKey.SASL_AUTHENTICATE, request, SaslAuthenticateResponse)
    raise_error(response.error_code, response.error_message)
    connection.set_session_lifetime(response.session_lifetime_ms)
    return response.auth_bytes
