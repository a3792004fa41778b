"""SASL/OAUTHBEARER messages (RFC 7628, with the extensions of KIP-342)."""

import json
import logging
import re
from collections.abc import Callable, Mapping
from typing import Final

from ottla.common.security.sasl.exchange import (
    GS2_HEADER,
    Identity,
    Reply,
    SlowReply,
    check_authorization_id,
    decode_message,
    unescape_name,
)
from ottla.errors import SaslAuthenticationFailed

ACKNOWLEDGE_FAILURE: Final = b"\x01"
"""The client's reply to an error message."""
MAX_MESSAGE_BYTES: Final = 128 * 1024

_MESSAGE: Final = re.compile(rf"{GS2_HEADER}\x01(?P<pairs>(?:[A-Za-z]+=[\x20-\x7e\t\r\n]+\x01)*)\x01")
_BEARER: Final = re.compile(r"(?i:bearer) +([A-Za-z0-9._~+/-]+=*)")

_log = logging.getLogger(__name__)


class InvalidToken(Exception):
    """A bearer token was rejected. The message is logged; the client receives only `status`."""

    def __init__(self, reason: str, status: str = "invalid_token") -> None:
        super().__init__(reason)
        self.status = status


type TokenValidator = Callable[[str], Identity]
"""Validates a bearer token on a worker thread. Raises `InvalidToken`."""


def client_message(token: str, extensions: Mapping[str, str]) -> bytes:
    """Return the message that presents `token`. Raises `SaslAuthenticationFailed` for illegal characters."""
    pairs = [f"auth=Bearer {token}", *(f"{name}={value}" for name, value in extensions.items())]
    message = "\x01".join(("n,,", *pairs, "", ""))
    if "auth" in extensions or any("\x01" in pair for pair in pairs) or not _MESSAGE.fullmatch(message):
        raise SaslAuthenticationFailed("the OAUTHBEARER token or an extension has an illegal name or character")
    return message.encode()


class OAuthBearerServer:
    """The server side of one exchange. A rejected token gets an error message, and the next step fails."""

    def __init__(self, validate: TokenValidator) -> None:
        self._validate = validate
        self._error: str | None = None

    def evaluate(self, message: bytes) -> SlowReply:
        if self._error is not None:
            raise SaslAuthenticationFailed(self._error)
        return lambda: self._check(*_parse(message))

    def _check(self, authorization_id: str, token: str) -> Reply:
        try:
            identity = self._validate(token)
        except InvalidToken as error:
            _log.info("bearer token rejected: %s", error)
            self._error = json.dumps({"status": error.status}, separators=(",", ":"))
            return Reply(self._error.encode())
        check_authorization_id(authorization_id, identity.principal.removeprefix("User:"))
        return Reply(b"", identity)


def _parse(message: bytes) -> tuple[str, str]:
    """Return the authorization id and the token. Extensions are ignored, as by Kafka's built-in validators."""
    if len(message) <= MAX_MESSAGE_BYTES and (match := _MESSAGE.fullmatch(decode_message(message))):
        pairs = dict(pair.split("=", 1) for pair in match["pairs"].split("\x01")[:-1])
        if bearer := _BEARER.fullmatch(pairs.get("auth", "")):
            return unescape_name(match["authzid"] or ""), bearer[1]
    raise SaslAuthenticationFailed("Authentication failed: malformed OAUTHBEARER message")
