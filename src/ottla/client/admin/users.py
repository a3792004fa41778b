"""Client quotas and SCRAM credentials (`Admin.users`). Passwords are sent only as salted hashes (RFC 5802)."""

import secrets
from collections.abc import Iterable, Mapping
from enum import IntEnum
from typing import Final, Literal, NamedTuple, cast

from ottla.client.admin.controller import ask_controller, named_error, only
from ottla.client.admin.refusals import checked_changes
from ottla.client.arguments.validation import checked_arguments
from ottla.client.errors import raise_error
from ottla.client.network.cluster import Cluster
from ottla.client.runtime.threads import in_thread
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasRequestEntryData,
    AlterClientQuotasResponse,
    OpData,
)
from ottla.common.protocol.messages.alter_client_quotas import EntityData as AlteredEntity
from ottla.common.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from ottla.common.protocol.messages.describe_client_quotas import (
    ComponentData,
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
)
from ottla.common.protocol.messages.describe_user_scram_credentials import (
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    UserName,
)
from ottla.errors import KafkaError, error_for_code
lazy from ottla.common.security.sasl.scram import salt_password

DEFAULT_ENTITY: Final = "<default>"
"""All users, client ids or addresses that have no quota of their own."""

DEFAULT_ITERATIONS: Final = 8192
SALT_BYTES: Final = 32
EXACT: Final = 0
DEFAULT: Final = 1


class QuotaEntity(NamedTuple):
    """The user, client id or IP address to which a quota applies. Each may be None or `DEFAULT_ENTITY`."""

    user: str | None = None
    client_id: str | None = None
    ip: str | None = None

    @property
    def parts(self) -> list[tuple[str, str | None]]:
        """The protocol's pairs of entity type and name; a name of None means the default."""
        named = (("user", self.user), ("client-id", self.client_id), ("ip", self.ip))
        return [(kind, None if name == DEFAULT_ENTITY else name) for kind, name in named if name is not None]

    @classmethod
    def of(cls, parts: Iterable[tuple[str, str | None]]) -> QuotaEntity:
        """Return the entity for the protocol's pairs of type and name."""
        named = {kind: DEFAULT_ENTITY if name is None else name for kind, name in parts}
        return cls(named.get("user"), named.get("client-id"), named.get("ip"))


class ScramMechanism(IntEnum):
    """A SCRAM hash function, with its protocol code."""

    SHA_256 = 1
    SHA_512 = 2


type ScramMechanismLike = ScramMechanism | Literal["sha_256", "sha_512", "SHA_256", "SHA_512"]


class ScramCredential(NamedTuple):
    """The non-secret part of a SCRAM credential."""

    mechanism: ScramMechanism
    iterations: int


@checked_arguments
class Users:
    """Quota and credential operations, available as `Admin.users`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def quotas(
        self, entity: QuotaEntity | None = None, *, strict: bool = False
    ) -> dict[QuotaEntity, dict[str, float]]:
        """List quotas.

        Args:
            entity: Only entities with these components; None for all.
            strict: Exclude entities that have further components.

        Returns:
            Each entity's quotas by name.
        """
        components = [
            ComponentData(entity_type=kind, match_type=DEFAULT if name is None else EXACT, match=name)
            for kind, name in (entity.parts if entity is not None else ())
        ]
        request = DescribeClientQuotasRequest(components=components, strict=strict)
        response = await self._cluster.call(ApiKey.DESCRIBE_CLIENT_QUOTAS, request, DescribeClientQuotasResponse)
        raise_error(response.error_code, response.error_message)
        return {
            QuotaEntity.of((part.entity_type, part.entity_name) for part in row.entity): {
                value.key: value.value for value in row.values
            }
            for row in response.entries or ()
        }

    async def alter_quotas(
        self,
        changes: Mapping[QuotaEntity, Mapping[str, float | None]],
        *,
        validate_only: bool = False,
        return_errors: bool = False,
    ) -> dict[QuotaEntity, KafkaError | None]:
        """Set or remove quotas.

        Args:
            changes: Values by quota name, such as `producer_byte_rate`, per entity. None removes a quota.
            validate_only: Check the request without applying it.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            None for each entity, or with `return_errors` its error.
        """
        request = AlterClientQuotasRequest(
            entries=[
                AlterClientQuotasRequestEntryData(
                    entity=[AlteredEntity(entity_type=kind, entity_name=name) for kind, name in entity.parts],
                    ops=[
                        OpData(key=key, value=0.0 if value is None else value, remove=value is None)
                        for key, value in values.items()
                    ],
                )
                for entity, values in changes.items()
            ],
            validate_only=validate_only,
        )
        response = await ask_controller(self._cluster, ApiKey.ALTER_CLIENT_QUOTAS, request, AlterClientQuotasResponse)
        results = {
            QuotaEntity.of((part.entity_type, part.entity_name) for part in row.entity): error_for_code(
                row.error_code, row.error_message
            )
            for row in response.entries
        }
        return checked_changes(results, return_errors=return_errors)

    async def scram_credentials(
        self, users: Iterable[str] | None = None
    ) -> dict[str, list[ScramCredential] | KafkaError]:
        """List SCRAM credentials, without secrets.

        Args:
            users: The user names, or None for all.

        Returns:
            Each user's credentials or error.
        """
        names = None if users is None else [UserName(name=name) for name in users]
        response = await self._cluster.call(
            ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS,
            DescribeUserScramCredentialsRequest(users=names),
            DescribeUserScramCredentialsResponse,
        )
        raise_error(response.error_code, response.error_message)
        return {
            row.user: named_error(row.error_code, row.error_message, row.user)
            or [ScramCredential(ScramMechanism(one.mechanism), one.iterations) for one in row.credential_infos]
            for row in response.results
        }

    async def set_password(self, user: str, password: str, iterations: int = DEFAULT_ITERATIONS) -> None:
        """Create a user or change its password under both SCRAM mechanisms, so that the old one is no longer valid.

        Args:
            user: The user name.
            password: The password.
            iterations: The PBKDF2 iteration count.

        Raises:
            KafkaError: Call it again: Kafka changes one mechanism per request, so the other may have the old password.
        """
        for mechanism in ScramMechanism:
            await self.set_scram_password(user, password, mechanism, iterations)

    async def delete(self, user: str) -> None:
        """Delete all SCRAM credentials of a user. Its ACLs and quotas remain, and on Kafka its connections too.

        Args:
            user: The user name.

        Raises:
            ResourceNotFound: The user does not exist.
        """
        mechanisms = [credential.mechanism for credential in only(await self.scram_credentials([user]))]
        # A user who deletes itself is disconnected with the password that it has logged in with, so that goes last.
        own = getattr(self._cluster.settings.connection.authenticate, "mechanism", "")
        for mechanism in sorted(mechanisms, key=lambda one: own == f"SCRAM-{one.name.replace('_', '-')}"):
            await self.remove_scram_password(user, mechanism)

    async def set_scram_password(
        self,
        user: str,
        password: str,
        mechanism: ScramMechanismLike = ScramMechanism.SHA_512,
        iterations: int = DEFAULT_ITERATIONS,
    ) -> None:
        """Create or replace one SCRAM credential. The other mechanism keeps its password; see `set_password`.

        Args:
            user: The user name.
            password: The password.
            mechanism: The hash function.
            iterations: The PBKDF2 iteration count.

        Raises:
            UnacceptableCredential: The name or iteration count is invalid.
        """
        mechanism = cast(ScramMechanism, mechanism)
        if not password:  # the broker sees only a hash, so it cannot refuse this
            raise ValueError("the password must not be empty")
        salt = secrets.token_bytes(SALT_BYTES)
        upsertion = ScramCredentialUpsertion(
            name=user,
            mechanism=mechanism,
            iterations=iterations,
            salt=salt,
            salted_password=await in_thread(salted, password, salt, mechanism, iterations),
        )
        await self._alter_scram(AlterUserScramCredentialsRequest(deletions=[], upsertions=[upsertion]))

    async def remove_scram_password(self, user: str, mechanism: ScramMechanismLike) -> None:
        """Delete a SCRAM credential.

        Args:
            user: The user name.
            mechanism: The credential's hash function.

        Raises:
            ResourceNotFound: The credential does not exist.
        """
        deletion = ScramCredentialDeletion(name=user, mechanism=cast(ScramMechanism, mechanism))
        await self._alter_scram(AlterUserScramCredentialsRequest(deletions=[deletion], upsertions=[]))

    async def _alter_scram(self, request: AlterUserScramCredentialsRequest) -> None:
        response = await ask_controller(
            self._cluster, ApiKey.ALTER_USER_SCRAM_CREDENTIALS, request, AlterUserScramCredentialsResponse
        )
        for row in response.results:
            raise_error(row.error_code, row.error_message)


def salted(password: str, salt: bytes, mechanism: ScramMechanism, iterations: int) -> bytes:
    """Return the SaltedPassword of RFC 5802."""
    name = "SCRAM-SHA-256" if mechanism is ScramMechanism.SHA_256 else "SCRAM-SHA-512"
    return salt_password(name, password, salt, iterations)
