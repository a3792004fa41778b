"""SASL/PLAIN (RFC 4616)."""

import hashlib
import hmac
from collections.abc import Mapping

from ottla.common.security.sasl.exchange import Identity, Reply, check_authorization_id, decode_message
from ottla.errors import SaslAuthenticationFailed


class PlainServer:
    """Checks passwords against a fixed table. Stateless, so all connections share one instance."""

    def __init__(self, passwords: Mapping[str, str]) -> None:
        self._digests = {username: _digest(password) for username, password in passwords.items()}

    def evaluate(self, message: bytes) -> Reply:
        fields = decode_message(message).split("\0", 3)
        if len(fields) != 3 or not all(fields[1:]):
            raise SaslAuthenticationFailed("Authentication failed: expected a SASL/PLAIN username and password")
        authorization_id, username, password = fields
        digest = _digest(password)
        if not hmac.compare_digest(digest, self._digests.get(username, bytes(len(digest)))):
            raise SaslAuthenticationFailed("Authentication failed: Invalid username or password")
        check_authorization_id(authorization_id, username)
        return Reply(b"", Identity(f"User:{username}"))


def _digest(password: str) -> bytes:
    """Digests have one length, so comparing them reveals neither a password's length nor whether its user exists."""
    return hashlib.sha256(password.encode()).digest()
