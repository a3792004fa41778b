"""Access control lists (`Admin.acls`)."""

from collections.abc import Iterable
from itertools import batched
from typing import Final

from ottla.acls import Acl, AclFilter
from ottla.client.admin.controller import ask_controller
from ottla.client.admin.refusals import checked_changes
from ottla.client.arguments.validation import checked_arguments
from ottla.client.errors import raise_error
from ottla.client.network.cluster import Cluster
from ottla.common.inputs.doubts import doubt
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.create_acls import AclCreation, CreateAclsRequest, CreateAclsResponse
from ottla.common.protocol.messages.delete_acls import (
    DeleteAclsFilter,
    DeleteAclsFilterResult,
    DeleteAclsRequest,
    DeleteAclsResponse,
)
from ottla.common.protocol.messages.describe_acls import DescribeAclsRequest, DescribeAclsResponse
from ottla.errors import KafkaError, error_for_code
lazy from ottla.common.security.acl_checks import problems_among

ITEMS_PER_REQUEST: Final = 1000
"""Brokers refuse more than 10,000 changes in one request."""


@checked_arguments
class Acls:
    """ACL operations, available as `Admin.acls`. A cluster without an authorizer reports `SecurityDisabled`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def describe(self, selection: AclFilter | None = None) -> list[Acl]:
        """List ACLs.

        Args:
            selection: A filter, or None for all ACLs.

        Returns:
            The matching ACLs, sorted.

        Raises:
            ClusterAuthorizationFailed: The client lacks DESCRIBE permission on the cluster.
        """
        request = _encode_filter(DescribeAclsRequest, selection or AclFilter())
        response = await self._cluster.call(ApiKey.DESCRIBE_ACLS, request, DescribeAclsResponse)
        raise_error(response.error_code, response.error_message)
        return sorted(
            Acl.from_codes(
                one.principal,
                one.operation,
                row.resource_type,
                row.resource_name,
                row.pattern_type,
                one.permission_type,
                one.host,
            )
            for row in response.resources
            for one in row.acls
        )

    async def create(self, acls: Iterable[Acl], *, return_errors: bool = False) -> dict[Acl, KafkaError | None]:
        """Create ACLs. Creating one that exists succeeds, and one that can never match logs a warning.

        Args:
            acls: The ACLs to create.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            None for each ACL, or with `return_errors` its error.
        """
        acls = list(acls)
        problems = problems_among(acls)
        for problem in dict.fromkeys(problem for acl in acls for problem in problems(acl)):
            doubt(f"an ACL may never match: {problem}")
        errors: list[KafkaError | None] = []
        for chunk in batched(acls, ITEMS_PER_REQUEST):
            request = CreateAclsRequest(creations=[_creation(acl) for acl in chunk])
            response = await ask_controller(self._cluster, ApiKey.CREATE_ACLS, request, CreateAclsResponse)
            errors += [error_for_code(row.error_code, row.error_message) for row in response.results]
        results = dict(zip(acls, errors, strict=True))
        return checked_changes(results, return_errors=return_errors)

    async def delete(
        self, filters: Iterable[AclFilter], *, return_errors: bool = False
    ) -> dict[AclFilter, list[Acl] | KafkaError]:
        """Delete the ACLs that match any filter.

        Args:
            filters: `AclFilter(*acl)` selects exactly one ACL; `AclFilter()` selects all.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            Each filter's deleted ACLs, or with `return_errors` its error.
        """
        filters = list(dict.fromkeys(filters))
        deleted: list[list[Acl] | KafkaError] = []
        for chunk in batched(filters, ITEMS_PER_REQUEST):
            request = DeleteAclsRequest(filters=[_encode_filter(DeleteAclsFilter, one) for one in chunk])
            response = await ask_controller(self._cluster, ApiKey.DELETE_ACLS, request, DeleteAclsResponse)
            deleted += map(_deleted, response.filter_results)
        results = dict(zip(filters, deleted, strict=True))
        return checked_changes(results, return_errors=return_errors)


def _creation(acl: Acl) -> AclCreation:
    return AclCreation(
        resource_type=acl.resource,
        resource_name=acl.name,
        resource_pattern_type=acl.pattern,
        principal=acl.principal,
        host=acl.host,
        operation=acl.operation,
        permission_type=acl.permission,
    )


def _encode_filter[FilterT: (DescribeAclsRequest, DeleteAclsFilter)](struct: type[FilterT], one: AclFilter) -> FilterT:
    return struct(
        resource_type_filter=one.resource,
        resource_name_filter=one.name,
        pattern_type_filter=one.pattern,
        principal_filter=one.principal,
        host_filter=one.host,
        operation=one.operation,
        permission_type=one.permission,
    )


def _deleted(result: DeleteAclsFilterResult) -> list[Acl] | KafkaError:
    failed = next((one for one in result.matching_acls if one.error_code), result)
    return error_for_code(failed.error_code, failed.error_message) or [
        Acl.from_codes(
            one.principal,
            one.operation,
            one.resource_type,
            one.resource_name,
            one.pattern_type,
            one.permission_type,
            one.host,
        )
        for one in result.matching_acls
    ]
