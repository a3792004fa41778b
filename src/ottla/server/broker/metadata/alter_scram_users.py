"""AlterUserScramCredentials (KIP-554, RFC 5802).

Clients send salted passwords. Only the two derived keys are stored, which are not enough to authenticate. Each user may
appear once in a request, and succeeds or fails independently.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from ottla.errors import (
    DuplicateResource,
    KafkaError,
    ResourceNotFound,
    UnacceptableCredential,
    UnsupportedSaslMechanism,
    UnsupportedVersion,
)
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.features import METADATA_VERSION, SCRAM_METADATA_VERSION
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.metadata.records import (
    MetadataRecord,
    RemoveDelegationTokenRecord,
    RemoveUserScramCredentialRecord,
    UserScramCredentialRecord,
)
from ottla.server.broker.metadata.scram_users import ScramMechanism
lazy from ottla.common.security.sasl.scram import derive_credential

MIN_ITERATIONS: Final = 4096
MAX_ITERATIONS: Final = 16384


@dataclass(frozen=True, slots=True)
class CredentialDeletion:
    """A credential to delete; `mechanism` is an unvalidated wire code."""

    name: str
    mechanism: int


@dataclass(frozen=True, slots=True)
class CredentialUpsertion:
    """A credential to create or replace; `salted_password` is SaltedPassword of RFC 5802."""

    name: str
    mechanism: int
    iterations: int
    salt: bytes
    salted_password: bytes = field(repr=False)


type CredentialAlteration = CredentialDeletion | CredentialUpsertion
type ScramResults = Mapping[str, KafkaError | None]


def decide_alter_scram_users(view: MetadataView, alterations: Sequence[CredentialAlteration]) -> Decision[ScramResults]:
    """Return the records and one result per user, None for success. Pass deletions first."""
    results: dict[str, KafkaError | None] = {}
    records: dict[str, MetadataRecord] = {}
    for alteration in alterations:
        name = alteration.name
        if records.pop(name, None) is not None:
            results[name] = DuplicateResource("A request can change a user's credentials only once.")
        elif name not in results:
            try:
                records[name] = _record(view, alteration)
            except KafkaError as error:
                results[name] = error
            else:
                results[name] = None
    return Decision([*records.values(), *_revoke_tokens(view, records.values())], results)


def _revoke_tokens(view: MetadataView, changes: Iterable[MetadataRecord]) -> list[MetadataRecord]:
    """A user who loses its last credential is deleted. Unlike in Kafka, its tokens do not keep it in for days."""
    deleted = {
        f"User:{change.name}"
        for change in changes
        if isinstance(change, RemoveUserScramCredentialRecord) and len(view.scram_users.of(change.name)) == 1
    }
    tokens = view.delegation_tokens.values()
    return [RemoveDelegationTokenRecord(token_id=token.token_id) for token in tokens if token.owner in deleted]


def _record(view: MetadataView, alteration: CredentialAlteration) -> MetadataRecord:
    if view.features.get(METADATA_VERSION, 0) < SCRAM_METADATA_VERSION:
        raise UnsupportedVersion(f"SCRAM users need {METADATA_VERSION} {SCRAM_METADATA_VERSION} or later.")
    if not alteration.name:
        raise UnacceptableCredential("A user needs a name.")
    if alteration.mechanism not in tuple(ScramMechanism):
        raise UnsupportedSaslMechanism(f"Unknown SCRAM mechanism {alteration.mechanism}.")
    if isinstance(alteration, CredentialUpsertion):
        return _credential(alteration)
    if alteration.mechanism not in view.scram_users.of(alteration.name):
        raise ResourceNotFound("Attempt to delete a user credential that does not exist")
    return RemoveUserScramCredentialRecord(name=alteration.name, mechanism=alteration.mechanism)


def _credential(requested: CredentialUpsertion) -> UserScramCredentialRecord:
    if requested.iterations < MIN_ITERATIONS:
        raise UnacceptableCredential(f"There must be at least {MIN_ITERATIONS} iterations.")
    if requested.iterations > MAX_ITERATIONS:
        raise UnacceptableCredential(f"There may be at most {MAX_ITERATIONS} iterations.")
    if not requested.salted_password:  # Kafka returns UNKNOWN_SERVER_ERROR
        raise UnacceptableCredential("The salted password is empty.")
    mechanism = ScramMechanism(requested.mechanism).name.replace("_", "-")
    credential = derive_credential(mechanism, requested.salted_password, requested.salt, requested.iterations)
    return UserScramCredentialRecord(
        name=requested.name,
        mechanism=requested.mechanism,
        salt=requested.salt,
        stored_key=credential.stored_key,
        server_key=credential.server_key,
        iterations=requested.iterations,
    )
