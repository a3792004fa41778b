"""DescribeAcls, CreateAcls and DeleteAcls v1 to v3. Without an authorizer they fail with SECURITY_DISABLED.

As in Kafka, the code 0 (UNKNOWN) for a type or an operation closes the connection.
"""

from functools import partial

from ottla.acls import Acl, AclFilter, Operation, Pattern, Permission, Resource
from ottla.common.protocol.messages.create_acls import (
    AclCreation,
    AclCreationResult,
    CreateAclsRequest,
    CreateAclsResponse,
)
from ottla.common.protocol.messages.delete_acls import (
    DeleteAclsFilter,
    DeleteAclsFilterResult,
    DeleteAclsMatchingAcl,
    DeleteAclsRequest,
    DeleteAclsResponse,
)
from ottla.common.protocol.messages.describe_acls import (
    AclDescription,
    DescribeAclsRequest,
    DescribeAclsResource,
    DescribeAclsResponse,
)
from ottla.errors import KafkaError, SecurityDisabled
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably
from ottla.server.dialects.kafka import audit
from ottla.server.dialects.kafka.error_responses import error_response
from ottla.server.dialects.kafka.errors import CloseConnection
from ottla.server.dialects.kafka.responses import RequestContext, Settled, map_in_steps


def describe(request: DescribeAclsRequest, context: RequestContext) -> Steps[Settled]:
    selection = _filter(request)
    if context.authorizer is None:
        return error_response(request, context.api_version, _no_authorizer())
    resources: dict[tuple[int, int, str], DescribeAclsResource] = {}

    def add(acl: Acl) -> None:
        key = (acl.resource, acl.pattern, acl.name)
        if key not in resources:
            resources[key] = DescribeAclsResource(
                resource_type=acl.resource, resource_name=acl.name, pattern_type=acl.pattern
            )
        resources[key].acls.append(
            AclDescription(
                principal=acl.principal, host=acl.host, operation=acl.operation, permission_type=acl.permission
            )
        )

    yield from map_in_steps(context.broker.image.access_rules.matching(selection), add)
    return DescribeAclsResponse(error_message="", resources=list(resources.values()))


def create(request: CreateAclsRequest, context: RequestContext) -> Steps[Settled]:
    acls = yield from map_in_steps(request.creations, _acl)
    fail = partial(error_response, request, context.api_version)
    if context.authorizer is None:
        return fail(_no_authorizer())
    try:
        change = context.broker.administration.create_acls(acls)
        errors = yield from durably(audit.audited(context, change, partial(audit.created_acls, acls)))
    except KafkaError as error:
        return fail(error)
    results = yield from map_in_steps(errors, _creation_result)
    return CreateAclsResponse(results=results)


def delete(request: DeleteAclsRequest, context: RequestContext) -> Steps[Settled]:
    filters = yield from map_in_steps(request.filters, _filter)
    fail = partial(error_response, request, context.api_version)
    if context.authorizer is None:
        return fail(_no_authorizer())
    try:
        change = context.broker.administration.delete_acls(filters)
        deleted = yield from durably(audit.audited(context, change, audit.deleted_acls))
    except KafkaError as error:
        return fail(error)
    results = []
    for found in deleted:
        results.append((yield from _deletion_result(found)))
        yield
    return DeleteAclsResponse(filter_results=results)


def _no_authorizer() -> KafkaError:
    return SecurityDisabled("This broker has no authorizer; set authorizer.class.name to use ACLs.")


def _acl(one: AclCreation) -> Acl:
    _check_known(one.resource_type, one.resource_pattern_type, one.operation, one.permission_type)
    return Acl.from_codes(
        one.principal,
        one.operation,
        one.resource_type,
        one.resource_name,
        one.resource_pattern_type,
        one.permission_type,
        one.host,
    )


def _filter(one: DescribeAclsRequest | DeleteAclsFilter) -> AclFilter:
    _check_known(one.resource_type_filter, one.pattern_type_filter, one.operation, one.permission_type)
    return AclFilter(
        one.principal_filter,
        Operation(one.operation),
        Resource(one.resource_type_filter),
        one.resource_name_filter,
        Pattern(one.pattern_type_filter),
        Permission(one.permission_type),
        one.host_filter,
    )


def _check_known(*codes: int) -> None:
    if not all(codes):
        raise CloseConnection("an ACL request has the resource type, pattern type, operation or permission UNKNOWN")


def _creation_result(error: KafkaError | None) -> AclCreationResult:
    return AclCreationResult() if error is None else AclCreationResult(error_code=error.code, error_message=str(error))


def _deletion_result(deleted: list[Acl] | KafkaError) -> Steps[DeleteAclsFilterResult]:
    if isinstance(deleted, KafkaError):
        return DeleteAclsFilterResult(error_code=deleted.code, error_message=str(deleted))
    matching = yield from map_in_steps(deleted, _matching_acl)
    return DeleteAclsFilterResult(error_message=None, matching_acls=matching)


def _matching_acl(acl: Acl) -> DeleteAclsMatchingAcl:
    return DeleteAclsMatchingAcl(
        error_message=None,
        resource_type=acl.resource,
        resource_name=acl.name,
        pattern_type=acl.pattern,
        principal=acl.principal,
        host=acl.host,
        operation=acl.operation,
        permission_type=acl.permission,
    )
