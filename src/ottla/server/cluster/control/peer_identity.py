"""The credentials with which brokers authenticate each other.

Each process generates a TLS key and a SCRAM password, which never leave it. It publishes the certificate and the
password's verifier in its lease row, so write access to the database defines who is a broker.
"""

import json
import secrets
from typing import Final, NamedTuple, Self

from ottla.common.security.sasl.scram import (
    MIN_ITERATIONS,
    RANDOM_BYTES,
    ScramVerifier,
    derive_credential,
    salt_password,
)
from ottla.common.security.tls.certificates import create_authority, issue_certificate

MECHANISM: Final = "SCRAM-SHA-256"
_VALID_DAYS: Final = 36_500


class PeerIdentity(NamedTuple):
    """What a broker publishes. `authority` has signed only its own certificate; the SCRAM fields are hexadecimal."""

    host: str
    port: int
    authority: str
    salt: str
    iterations: int
    stored_key: str
    server_key: str

    @classmethod
    def from_json(cls, text: str) -> Self:
        fields = json.loads(text)
        return cls(*(fields[name] for name in cls._fields))  # a later release may add some

    def to_json(self) -> str:
        return json.dumps(self._asdict())

    @property
    def credential(self) -> ScramVerifier:
        salt, stored_key, server_key = map(bytes.fromhex, (self.salt, self.stored_key, self.server_key))
        return ScramVerifier(salt, self.iterations, stored_key, server_key)


class PeerSecrets:
    """This process's key and password."""

    def __init__(self) -> None:
        # Certificates are backdated by a day. If this host's clock is further ahead, peers reject ours as not yet
        # valid. It is issued only here, so the broker needs a restart after its clock has been corrected.
        authority = create_authority("Ottla peer CA", days=_VALID_DAYS)
        self.key_pair = issue_certificate(authority, "Ottla peer", ["peer.invalid"], days=_VALID_DAYS)
        self.password = secrets.token_hex(RANDOM_BYTES)
        self._authority = authority.certificate

    def identity(self, host: str, port: int) -> PeerIdentity:
        salt = secrets.token_bytes(RANDOM_BYTES)
        salted = salt_password(MECHANISM, self.password, salt, MIN_ITERATIONS)
        keys = derive_credential(MECHANISM, salted, salt, MIN_ITERATIONS)
        return PeerIdentity(
            host, port, self._authority, salt.hex(), MIN_ITERATIONS, keys.stored_key.hex(), keys.server_key.hex()
        )
