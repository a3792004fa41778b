"""The interface of a SASL mechanism's server side."""

from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from ottla.errors import SaslAuthenticationFailed

SASL_NAME: Final = r"(?:[^\x00=,]|=2C|=3D)+"
"""The pattern of an escaped user name (RFC 5801)."""
GS2_HEADER: Final = rf"n,(?:a=(?P<authzid>{SASL_NAME}))?,"
"""The pattern that starts SCRAM and OAUTHBEARER messages. Kafka has no channel binding."""


class Identity(NamedTuple):
    """An authenticated principal. `expires_at_ms` is the wall-clock expiry of its credential, if any."""

    principal: str
    expires_at_ms: int | None = None
    is_delegation_token: bool = False


class Reply(NamedTuple):
    """The server's next message. `identity` is set when the exchange has succeeded."""

    message: bytes
    identity: Identity | None = None


type SlowReply = Callable[[], Reply]
"""Hashing or I/O that must run on a worker thread. May raise `SaslAuthenticationFailed`."""


class ServerExchange(Protocol):
    """One authentication attempt."""

    def evaluate(self, message: bytes) -> Reply | SlowReply:
        """Process the client's next message. Raises `SaslAuthenticationFailed`, whose text the client receives."""


def decode_message(message: bytes) -> str:
    """Decode a SASL message. Raises `SaslAuthenticationFailed`."""
    try:
        return message.decode()
    except UnicodeDecodeError:
        raise SaslAuthenticationFailed("Authentication failed: the SASL message is not valid UTF-8") from None


def check_authorization_id(authorization_id: str, username: str) -> None:
    """Raise `SaslAuthenticationFailed` if the client asks to act as another user."""
    if authorization_id and authorization_id != username:
        raise SaslAuthenticationFailed(
            "Authentication failed: Client requested an authorization id that is different from username"
        )


def escape_name(name: str) -> str:
    """Escape a user name to match `SASL_NAME`."""
    return name.replace("=", "=3D").replace(",", "=2C")


def unescape_name(name: str) -> str:
    """Reverse `escape_name`."""
    return name.replace("=2C", ",").replace("=3D", "=")
