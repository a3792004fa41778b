"""Delegation tokens (KIP-48): short-lived credentials that a user can hand to its workers."""

from base64 import b64decode, b64encode
from collections.abc import Sequence
from dataclasses import dataclass, field

from ottla.client.admin.controller import ask_controller
from ottla.client.arguments.validation import checked_arguments
from ottla.client.errors import raise_error
from ottla.client.network.cluster import Cluster
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.create_delegation_token import (
    CreatableRenewers,
    CreateDelegationTokenRequest,
    CreateDelegationTokenResponse,
)
from ottla.common.protocol.messages.describe_delegation_token import (
    DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse,
)
from ottla.common.protocol.messages.expire_delegation_token import (
    ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse,
)
from ottla.common.protocol.messages.renew_delegation_token import (
    RenewDelegationTokenRequest,
    RenewDelegationTokenResponse,
)


@dataclass(frozen=True, slots=True)
class DelegationToken:
    """A delegation token.

    Attributes:
        token_id: The user name for a SCRAM login with `tokenauth=true`.
        hmac: The password for that login, in base64.
        owner: The name of the user as whom the token logs in.
        renewers: The names of other users who may renew or expire it.
        expiry_timestamp_ms: When it expires unless renewed.
        max_timestamp_ms: The latest possible expiry.
    """

    token_id: str
    hmac: str = field(repr=False)
    owner: str
    renewers: tuple[str, ...]
    expiry_timestamp_ms: int
    max_timestamp_ms: int


@checked_arguments
class Tokens:
    """`admin.tokens`. Raises `DelegationTokenRequestNotAllowed` if the client is anonymous or uses a token itself."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def create(
        self, *, owner: str | None = None, renewers: Sequence[str] = (), max_lifetime_ms: int = -1
    ) -> DelegationToken:
        """Create and return a token.

        Args:
            owner: A user name; by default the caller.
            renewers: The names of other users who may renew it.
            max_lifetime_ms: Its maximum lifetime; by default the broker's.

        Raises:
            DelegationTokenAuthDisabled: The broker has no `delegation.token.secret.key`.
            DelegationTokenAuthorizationFailed: The caller may not create tokens for `owner`.
        """
        request = CreateDelegationTokenRequest(
            renewers=[CreatableRenewers(principal_type="User", principal_name=name) for name in renewers],
            max_lifetime_ms=max_lifetime_ms,
        )
        if owner is not None:
            request.owner_principal_type, request.owner_principal_name = "User", owner
        token = await ask_controller(
            self._cluster, ApiKey.CREATE_DELEGATION_TOKEN, request, CreateDelegationTokenResponse
        )
        raise_error(token.error_code)
        return DelegationToken(
            token.token_id,
            b64encode(token.hmac).decode(),
            token.principal_name,
            tuple(renewers),
            token.expiry_timestamp_ms,
            token.max_timestamp_ms,
        )

    async def describe(self) -> list[DelegationToken]:
        """Return the tokens that the caller may see."""
        request = DescribeDelegationTokenRequest(owners=None)
        response = await self._cluster.call(ApiKey.DESCRIBE_DELEGATION_TOKEN, request, DescribeDelegationTokenResponse)
        raise_error(response.error_code)
        return [
            DelegationToken(
                token.token_id,
                b64encode(token.hmac).decode(),
                token.principal_name,
                tuple(renewer.principal_name for renewer in token.renewers),
                token.expiry_timestamp,
                token.max_timestamp,
            )
            for token in response.tokens
        ]

    async def renew(self, hmac: str | bytes, period_ms: int = -1) -> int:
        """Extend a token and return its expiry timestamp.

        Args:
            hmac: The token's `hmac`.
            period_ms: How long it stays valid from now; by default as long as the broker allows.

        Raises:
            KafkaError: The token is unknown or expired, or the caller may not renew it.
        """
        request = RenewDelegationTokenRequest(hmac=b64decode(hmac), renew_period_ms=period_ms)
        response = await ask_controller(
            self._cluster, ApiKey.RENEW_DELEGATION_TOKEN, request, RenewDelegationTokenResponse
        )
        raise_error(response.error_code)
        return response.expiry_timestamp_ms

    async def expire(self, hmac: str | bytes, period_ms: int = -1) -> int:
        """Revoke a token and return its expiry timestamp.

        Args:
            hmac: The token's `hmac`.
            period_ms: How long it stays valid from now; by default it is removed at once.

        Raises:
            KafkaError: The token is unknown, or the caller may not expire it.
        """
        request = ExpireDelegationTokenRequest(hmac=b64decode(hmac), expiry_time_period_ms=period_ms)
        response = await ask_controller(
            self._cluster, ApiKey.EXPIRE_DELEGATION_TOKEN, request, ExpireDelegationTokenResponse
        )
        raise_error(response.error_code)
        return response.expiry_timestamp_ms
