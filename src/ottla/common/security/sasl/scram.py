"""SASL/SCRAM (RFC 5802) as Kafka implements it, on `hashlib` and `hmac`.

Kafka departs from the RFC in ways that conforming libraries such as scramp reject: it applies no SASLprep, allows short
salts and multi-letter extensions (`tokenauth=true`), and ignores the channel binding attribute.
"""

import hashlib
import hmac
import re
import secrets
from base64 import b64decode, b64encode
from dataclasses import dataclass
from typing import Final, Protocol

from ottla.common.security.sasl.exchange import (
    GS2_HEADER,
    SASL_NAME,
    Identity,
    Reply,
    SlowReply,
    check_authorization_id,
    decode_message,
    escape_name,
    unescape_name,
)
from ottla.errors import SaslAuthenticationFailed

HASHES: Final = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
MIN_ITERATIONS: Final = 4096
MAX_CLIENT_ITERATIONS: Final = 1_000_000
"""Bounds the work that a server can demand of our client."""
MAX_MESSAGE_BYTES: Final = 64 * 1024
RANDOM_BYTES: Final = 24

_NONCE: Final = r"r=(?P<nonce>[\x21-\x2b\x2d-\x7e]+)"
_BASE64: Final = r"(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?"
_EXTENSIONS: Final = r"(?P<extensions>(?:,(?!p=)[A-Za-z]+=[^\x00,]+)*)"
_CLIENT_FIRST: Final = re.compile(rf"{GS2_HEADER}(?P<bare>n=(?P<name>{SASL_NAME}),{_NONCE}{_EXTENSIONS})")
_SERVER_FIRST: Final = re.compile(rf"{_NONCE},s=(?P<salt>{_BASE64}),i=(?P<iterations>[0-9]{{1,10}}){_EXTENSIONS}")
_CLIENT_FINAL: Final = re.compile(rf"(?P<bare>c={_BASE64},{_NONCE}{_EXTENSIONS}),p=(?P<proof>{_BASE64})")
_SERVER_FINAL: Final = re.compile(rf"v=(?P<signature>{_BASE64}){_EXTENSIONS}")


@dataclass(frozen=True, slots=True, repr=False)
class ScramVerifier:
    """What a server stores to verify a password."""

    salt: bytes
    iterations: int
    stored_key: bytes
    server_key: bytes


class CredentialStore(Protocol):
    """The server's SCRAM users and delegation tokens."""

    def user(self, mechanism: str, name: str) -> ScramVerifier | None:
        """Return a user's credential, if there is one."""

    def token(self, token_id: str) -> tuple[Identity, str] | None:
        """Return the owner and the password of a delegation token, unless it is unknown or expired."""


def salt_password(mechanism: str, password: str, salt: bytes, iterations: int) -> bytes:
    """Return the RFC's SaltedPassword. Takes milliseconds and releases the GIL."""
    return hashlib.pbkdf2_hmac(HASHES[mechanism], password.encode(), salt, iterations)


def derive_credential(mechanism: str, salted_password: bytes, salt: bytes, iterations: int) -> ScramVerifier:
    """Derive the keys that a server stores."""
    digest = HASHES[mechanism]
    stored_key = hashlib.new(digest, hmac.digest(salted_password, b"Client Key", digest)).digest()
    return ScramVerifier(salt, iterations, stored_key, hmac.digest(salted_password, b"Server Key", digest))


class ScramServer:
    """The server side of one exchange."""

    def __init__(self, mechanism: str, store: CredentialStore) -> None:
        self._mechanism = mechanism
        self._store = store
        self._claimed: tuple[Identity, ScramVerifier] | None = None
        self._name = ""  # of the user or the token
        self._nonces: tuple[str, ...] = ()
        self._transcript = ""

    def evaluate(self, message: bytes) -> Reply | SlowReply:
        if self._claimed is not None:
            return self._verify(_parse(_CLIENT_FINAL, message), *self._claimed)
        first = _parse(_CLIENT_FIRST, message)
        name = self._name = unescape_name(first["name"])
        check_authorization_id(unescape_name(first["authzid"] or ""), name)
        if "tokenauth=true" in first["extensions"].lower().split(","):
            if token := self._store.token(name):
                return lambda: self._challenge_token(first, *token)
        elif credential := self._store.user(self._mechanism, name):
            return self._challenge(first, Identity(f"User:{name}"), credential)
        # As in Kafka, an unknown user fails one step earlier than a wrong password, so user names are no secret.
        raise self._invalid_credentials()

    def _challenge_token(self, first: re.Match[str], owner: Identity, password: str) -> Reply:
        salt = secrets.token_bytes(RANDOM_BYTES)
        salted = salt_password(self._mechanism, password, salt, MIN_ITERATIONS)
        return self._challenge(first, owner, derive_credential(self._mechanism, salted, salt, MIN_ITERATIONS))

    def _challenge(self, first: re.Match[str], identity: Identity, credential: ScramVerifier) -> Reply:
        nonce = first["nonce"] + secrets.token_hex(RANDOM_BYTES)
        challenge = f"r={nonce},s={b64encode(credential.salt).decode()},i={credential.iterations}"
        self._claimed = identity, credential
        self._nonces = nonce, first["nonce"] + nonce  # older librdkafka repeats its own nonce
        self._transcript = f"{first['bare']},{challenge}"
        return Reply(challenge.encode())

    def _verify(self, final: re.Match[str], identity: Identity, credential: ScramVerifier) -> Reply:
        digest = HASHES[self._mechanism]
        transcript = f"{self._transcript},{final['bare']}".encode()
        signature = hmac.digest(credential.stored_key, transcript, digest)
        proof = b64decode(final["proof"])
        if (
            final["nonce"] not in self._nonces
            or len(proof) != len(signature)
            or not hmac.compare_digest(hashlib.new(digest, _xor(proof, signature)).digest(), credential.stored_key)
        ):
            raise self._invalid_credentials()
        store, name = self._store, self._name
        stored = store.token(name) if identity.is_delegation_token else store.user(self._mechanism, name)
        if stored is None:
            raise self._invalid_credentials()  # deleted since the challenge, when there was no login to end yet
        return Reply(b"v=" + b64encode(hmac.digest(credential.server_key, transcript, digest)), identity)

    def _invalid_credentials(self) -> SaslAuthenticationFailed:
        return SaslAuthenticationFailed(
            "Authentication failed during authentication due to invalid credentials "
            f"with SASL mechanism {self._mechanism}"
        )


class ScramClient:
    """The client side of one exchange. Its methods raise `SaslAuthenticationFailed` for an invalid server message."""

    def __init__(self, mechanism: str, username: str, password: str, *, is_delegation_token: bool = False) -> None:
        self._mechanism = mechanism
        self._password = password
        self._nonce = secrets.token_hex(RANDOM_BYTES)
        self._first = f"n={escape_name(username)},r={self._nonce}" + (",tokenauth=true" if is_delegation_token else "")
        self._server_signature: bytes | None = None

    def first_message(self) -> bytes:
        """Return the message that starts the exchange."""
        return f"n,,{self._first}".encode()

    def final_message(self, server_first: bytes) -> bytes:
        """Return the proof. This hashes the password, so call it on a worker thread."""
        challenge = _parse(_SERVER_FIRST, server_first)
        salt, iterations = b64decode(challenge["salt"]), int(challenge["iterations"])
        if not challenge["nonce"].startswith(self._nonce):
            raise SaslAuthenticationFailed("the broker's SCRAM nonce does not extend the client's")
        if not MIN_ITERATIONS <= iterations <= MAX_CLIENT_ITERATIONS:
            raise SaslAuthenticationFailed(
                f"the broker requested {iterations} SCRAM iterations "
                f"(expected {MIN_ITERATIONS} to {MAX_CLIENT_ITERATIONS})"
            )
        digest = HASHES[self._mechanism]
        salted = salt_password(self._mechanism, self._password, salt, iterations)
        credential = derive_credential(self._mechanism, salted, salt, iterations)
        final = f"c=biws,r={challenge['nonce']}"
        transcript = f"{self._first},{challenge[0]},{final}".encode()
        self._server_signature = hmac.digest(credential.server_key, transcript, digest)
        proof = _xor(hmac.digest(salted, b"Client Key", digest), hmac.digest(credential.stored_key, transcript, digest))
        return f"{final},p=".encode() + b64encode(proof)

    def verify(self, server_final: bytes) -> None:
        """Check that the server knows the credential too."""
        signature = b64decode(_parse(_SERVER_FINAL, server_final)["signature"])
        if self._server_signature is None or not hmac.compare_digest(signature, self._server_signature):
            raise SaslAuthenticationFailed("the broker's SCRAM signature is invalid")


def _parse(pattern: re.Pattern[str], message: bytes) -> re.Match[str]:
    match = pattern.fullmatch(decode_message(message)) if len(message) <= MAX_MESSAGE_BYTES else None
    if match is None:
        raise SaslAuthenticationFailed("Authentication failed: malformed SCRAM message")
    return match


def _xor(left: bytes, right: bytes) -> bytes:
    return bytes(a ^ b for a, b in zip(left, right, strict=True))
