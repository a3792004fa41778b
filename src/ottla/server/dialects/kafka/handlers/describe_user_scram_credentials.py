"""DescribeUserScramCredentials v0: users' SCRAM mechanisms and iteration counts, never their secrets (KIP-554)."""

from collections import Counter

from ottla.common.protocol.messages.describe_user_scram_credentials import (
    CredentialInfo,
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
)
from ottla.errors import DuplicateResource, KafkaError, ResourceNotFound
from ottla.server.broker.metadata.scram_users import ScramUsers
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.responses import RequestContext, map_in_steps


def handle(
    request: DescribeUserScramCredentialsRequest, context: RequestContext
) -> Steps[DescribeUserScramCredentialsResponse]:
    users = context.broker.image.scram_users
    times = Counter([user.name for user in request.users] if request.users else list(users))
    results = yield from map_in_steps(times, lambda name: _result(users, name, times[name]))
    return DescribeUserScramCredentialsResponse(error_message="", results=results)


def _result(users: ScramUsers, name: str, times: int) -> DescribeUserScramCredentialsResult:
    if times > 1:
        return _refused(name, DuplicateResource(f"The request names the user {name} more than once."))
    if name not in users:
        return _refused(name, ResourceNotFound(f"The user {name} has no credentials."))
    return DescribeUserScramCredentialsResult(
        user=name,
        error_message="",
        credential_infos=[
            CredentialInfo(mechanism=mechanism, iterations=credential.iterations)
            for mechanism, credential in sorted(users.of(name).items())
        ],
    )


def _refused(name: str, error: KafkaError) -> DescribeUserScramCredentialsResult:
    return DescribeUserScramCredentialsResult(user=name, error_code=error.code, error_message=str(error))
