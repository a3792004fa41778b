"""AlterUserScramCredentials v0: set and delete SCRAM credentials (KIP-554)."""

from functools import partial

from ottla.common.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
)
from ottla.errors import KafkaError
from ottla.server.broker.metadata.alter_scram_users import (
    CredentialAlteration,
    CredentialDeletion,
    CredentialUpsertion,
    ScramResults,
)
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably
from ottla.server.dialects.kafka import audit
from ottla.server.dialects.kafka.responses import RequestContext, Settled


def handle(request: AlterUserScramCredentialsRequest, context: RequestContext) -> Steps[Settled]:
    alterations = _alterations(request)
    try:
        change = context.broker.administration.alter_scram_users(alterations)
        results = yield from durably(audit.audited(context, change, partial(audit.altered_users, alterations)))
    except KafkaError as error:
        return _response({alteration.name: error for alteration in alterations})
    return _response(results)


def _alterations(request: AlterUserScramCredentialsRequest) -> list[CredentialAlteration]:
    deletions = [CredentialDeletion(requested.name, requested.mechanism) for requested in request.deletions]
    upsertions = [
        CredentialUpsertion(
            requested.name, requested.mechanism, requested.iterations, requested.salt, requested.salted_password
        )
        for requested in request.upsertions
    ]
    return [*deletions, *upsertions]


def _response(outcomes: ScramResults) -> AlterUserScramCredentialsResponse:
    response = AlterUserScramCredentialsResponse()
    for name, error in outcomes.items():
        response.results.append(
            AlterUserScramCredentialsResult(
                user=name,
                error_code=0 if error is None else error.code,
                error_message=None if error is None else str(error),
            )
        )
    return response
