"""SCRAM credentials in the metadata log: look them up for logins, and create the first ones."""

import hmac
import logging
import secrets
from base64 import b64decode, b64encode

from ottla.common.clock import Clock
from ottla.common.config.initial_users import EXPECTED_ENTRIES, INITIAL_USERS, has_only_entries, scram_entries
from ottla.common.config.values import ConfigError
from ottla.common.security.sasl.exchange import Identity
from ottla.common.security.sasl.scram import HASHES, MIN_ITERATIONS, RANDOM_BYTES, ScramVerifier, salt_password
from ottla.server.broker.metadata.alter_scram_users import MAX_ITERATIONS, CredentialUpsertion, decide_alter_scram_users
from ottla.server.broker.metadata.controller import MetadataController
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.metadata.records import MetadataRecord
from ottla.server.broker.metadata.scram_users import ScramMechanism
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.security.delegation_tokens import DelegationTokens

_log = logging.getLogger(__name__)


class MetadataCredentials:
    """The `CredentialStore` of a broker."""

    def __init__(self, metadata: MetadataController, clock: Clock) -> None:
        self._metadata = metadata
        self._tokens = DelegationTokens(metadata, clock)

    def user(self, mechanism: str, name: str) -> ScramVerifier | None:
        record = self._metadata.view.scram_users.of(name).get(mechanism_id(mechanism))
        if record is None:
            return None
        return ScramVerifier(record.salt, record.iterations, record.stored_key, record.server_key)

    def token(self, token_id: str) -> tuple[Identity, str] | None:
        token = self._tokens.find_valid(token_id)
        if token is None:
            return None
        # Kafka logs every token in as a User, whatever the type of its owner.
        owner = Identity(f"User:{token.owner.partition(':')[2]}", token.expiration_timestamp, is_delegation_token=True)
        return owner, b64encode(self._tokens.hmac(token)).decode()


def create_initial_users(metadata: MetadataController, text: str) -> Steps[None]:
    """Store the users of `ottla.scram.initial.users`, unless any SCRAM user exists. Raises `ConfigError`.

    `text` lists credentials in the syntax of `kafka-storage.sh format --add-scram`.
    """
    committed = yield from metadata.change(lambda: _decide_initial_users(metadata.view, text))
    if committed.result:
        _log.info("created the initial SCRAM users: %s", ", ".join(metadata.view.scram_users))
    else:
        _log.log(
            logging.INFO if _are_stored(metadata.view, text) else logging.WARNING,
            "%s is not applied, because SCRAM users exist; change users and passwords with `ottla users set`",
            INITIAL_USERS,
        )


def _are_stored(view: MetadataView, text: str) -> bool:
    """Whether all initial users exist with the given passwords."""
    for mechanism, fields in scram_entries(text):
        record = view.scram_users.of(fields.get("name", "")).get(mechanism_id(mechanism))
        if record is None:
            return False
        salted = salt_password(mechanism, fields.get("password", ""), record.salt, record.iterations)
        if hmac.digest(salted, b"Server Key", HASHES[mechanism]) != record.server_key:
            return False
    return has_only_entries(text)


def _decide_initial_users(view: MetadataView, text: str) -> Decision[bool]:
    if any(view.scram_users):
        return Decision((), False)
    if not has_only_entries(text):
        raise ConfigError(f"{INITIAL_USERS}: {EXPECTED_ENTRIES}")
    records: list[MetadataRecord] = []
    for mechanism, fields in scram_entries(text):
        added, errors = decide_alter_scram_users(view, [_upsertion(mechanism, fields)])
        if error := errors[fields["name"]]:
            raise ConfigError(f"{INITIAL_USERS}: {error}")
        records += added
    return Decision(records, True)


def _upsertion(mechanism: str, fields: dict[str, str]) -> CredentialUpsertion:
    try:
        iterations = int(fields.get("iterations", MIN_ITERATIONS))
        if "password" in fields:
            salt = b64decode(fields.get("salt", ""), validate=True) or secrets.token_bytes(RANDOM_BYTES)
            # A count above the maximum is rejected by the decision; do not spend time on it first.
            salted = salt_password(mechanism, fields["password"], salt, min(iterations, MAX_ITERATIONS))
        else:
            salt, salted = b64decode(fields["salt"], validate=True), b64decode(fields["saltedpassword"], validate=True)
        return CredentialUpsertion(fields["name"], mechanism_id(mechanism), iterations, salt, salted)
    except KeyError, ValueError:
        raise ConfigError(
            f"{INITIAL_USERS}: each entry needs a name, and a password or a base64 salt and saltedpassword; "
            "iterations must be a positive integer"
        ) from None


def mechanism_id(name: str) -> ScramMechanism:
    """Return the code of a SASL mechanism such as SCRAM-SHA-256."""
    return ScramMechanism[name.replace("-", "_")]
