"""The delegation token APIs (KIP-48, KIP-373). They require a client that authenticated without a token."""

from collections.abc import Callable
from typing import Final

from ottla.acls import ANONYMOUS, Operation, Resource
from ottla.common.protocol.messages.create_delegation_token import (
    CreateDelegationTokenRequest,
    CreateDelegationTokenResponse,
)
from ottla.common.protocol.messages.describe_delegation_token import (
    DescribedDelegationToken,
    DescribedDelegationTokenRenewer,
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
from ottla.errors import (
    DelegationTokenAuthorizationFailed,
    DelegationTokenRequestNotAllowed,
    InvalidPrincipalType,
    KafkaError,
)
from ottla.server.broker.metadata.decision import Committed
from ottla.server.broker.metadata.records import DelegationTokenRecord
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably
from ottla.server.broker.security.delegation_tokens import DelegationTokens, involves
from ottla.server.dialects.kafka import audit
from ottla.server.dialects.kafka.responses import RequestContext, Settled

NO_TIMESTAMP: Final = -1
REQUESTER_FROM_VERSION: Final = 3


def create(request: CreateDelegationTokenRequest, context: RequestContext) -> Steps[Settled]:
    owner = requester = context.principal
    if request.owner_principal_name:
        owner = f"{request.owner_principal_type or ''}:{request.owner_principal_name}"
    version = context.api_version

    try:
        tokens = _tokens(context)
        if owner != requester and not context.allows(Operation.CREATE_TOKENS, Resource.USER, owner):
            raise DelegationTokenAuthorizationFailed
        if any(renewer.principal_type != "User" for renewer in request.renewers):
            raise InvalidPrincipalType
        renewers = [f"User:{renewer.principal_name}" for renewer in request.renewers]
        change = tokens.create(owner, requester, renewers, request.max_lifetime_ms)
        token = yield from durably(audit.audited(context, change, audit.created_token))
    except KafkaError as error:
        refusal = CreateDelegationTokenResponse(error_code=error.code)
        refusal.issue_timestamp_ms = refusal.expiry_timestamp_ms = refusal.max_timestamp_ms = NO_TIMESTAMP
        _set_principals(refusal, owner, requester, version)
        return refusal
    response = CreateDelegationTokenResponse(
        issue_timestamp_ms=token.issue_timestamp,
        expiry_timestamp_ms=token.expiration_timestamp,
        max_timestamp_ms=token.max_timestamp,
        token_id=token.token_id,
        hmac=tokens.hmac(token),
    )
    _set_principals(response, owner, requester, version)
    return response


def renew(request: RenewDelegationTokenRequest, context: RequestContext) -> Steps[Settled]:
    return _change_expiry(
        context,
        RenewDelegationTokenResponse,
        lambda: _tokens(context).renew(context.principal, request.hmac, request.renew_period_ms),
    )


def expire(request: ExpireDelegationTokenRequest, context: RequestContext) -> Steps[Settled]:
    return _change_expiry(
        context,
        ExpireDelegationTokenResponse,
        lambda: _tokens(context).expire(context.principal, request.hmac, request.expiry_time_period_ms),
    )


def describe(request: DescribeDelegationTokenRequest, context: RequestContext) -> DescribeDelegationTokenResponse:
    try:
        tokens = _tokens(context)
        found = tokens.all()
    except KafkaError as error:
        return DescribeDelegationTokenResponse(error_code=error.code)
    if request.owners is not None:
        owners = {f"{owner.principal_type}:{owner.principal_name}" for owner in request.owners}
        found = [token for token in found if owners & {token.owner, token.requester, *token.renewers}]
    visible = (token for token in found if _may_describe(token, context))
    return DescribeDelegationTokenResponse(
        tokens=[_described(token, tokens.hmac(token), context.api_version) for token in visible]
    )


def _tokens(context: RequestContext) -> DelegationTokens:
    sasl = context.authenticator
    if context.principal == ANONYMOUS or (sasl is not None and sasl.uses_delegation_token()):
        raise DelegationTokenRequestNotAllowed
    return DelegationTokens(context.broker.metadata, context.broker.clock)


def _change_expiry(
    context: RequestContext,
    response_type: type[RenewDelegationTokenResponse | ExpireDelegationTokenResponse],
    change: Callable[[], Steps[Committed[int]]],
) -> Steps[Settled]:
    try:
        expiry = yield from durably(audit.audited(context, change(), audit.changed_token_expiry))
    except KafkaError as error:
        timestamp = NO_TIMESTAMP if isinstance(error, DelegationTokenRequestNotAllowed) else 0
        return response_type(error_code=error.code, expiry_timestamp_ms=timestamp)
    return response_type(expiry_timestamp_ms=expiry)


def _may_describe(token: DelegationTokenRecord, context: RequestContext) -> bool:
    return (
        involves(token, context.principal)
        or context.allows(Operation.DESCRIBE, Resource.DELEGATION_TOKEN, token.token_id, log=False)
        or context.allows(Operation.DESCRIBE_TOKENS, Resource.USER, token.owner, log=False)
    )


def _described(token: DelegationTokenRecord, hmac: bytes, version: int) -> DescribedDelegationToken:
    described = DescribedDelegationToken(
        issue_timestamp=token.issue_timestamp,
        expiry_timestamp=token.expiration_timestamp,
        max_timestamp=token.max_timestamp,
        token_id=token.token_id,
        hmac=hmac,
        renewers=[
            DescribedDelegationTokenRenewer(principal_type=kind, principal_name=name)
            for kind, _, name in (renewer.partition(":") for renewer in token.renewers)
        ],
    )
    _set_principals(described, token.owner, token.requester, version)
    return described


def _set_principals(
    target: CreateDelegationTokenResponse | DescribedDelegationToken, owner: str, requester: str, version: int
) -> None:
    target.principal_type, _, target.principal_name = owner.partition(":")
    if version >= REQUESTER_FROM_VERSION:
        target.token_requester_principal_type, _, target.token_requester_principal_name = requester.partition(":")
