"""Decide CreateAcls and DeleteAcls. Each ACL and each filter succeeds or fails on its own."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from ipaddress import ip_network
from typing import Final

from ottla.acls import CLUSTER_NAME, Acl, AclFilter, Operation, Pattern, Permission, Resource
from ottla.errors import InvalidRequest, KafkaError, PolicyViolation, UnsupportedVersion
from ottla.server.broker.metadata.acls import AccessRules, acl_record
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.features import METADATA_VERSION
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.metadata.records import RemoveAccessControlEntryRecord
from ottla.server.broker.runtime.time_slices import Steps

MAX_ACLS_PER_REQUEST: Final = 10_000
"""Kafka's limit, which bounds the size of a metadata batch."""
CIDR_METADATA_VERSION: Final = 32
"""4.4-IV1, the first level at which a host may be an address range."""

type CreateAclsResults = list[KafkaError | None]
type DeleteAclsResults = list[list[Acl] | KafkaError]


def decide_create_acls(
    view: MetadataView, acls: Sequence[Acl], new_id: Callable[[], bytes]
) -> Decision[CreateAclsResults]:
    """Creating an existing ACL succeeds without a record. Raises `PolicyViolation` for too many ACLs."""
    if len(acls) > MAX_ACLS_PER_REQUEST:
        raise PolicyViolation(f"Cannot create {len(acls)} ACLs in one request; the limit is {MAX_ACLS_PER_REQUEST}.")
    errors = [_acl_error(acl) or _host_error(acl.host, view) for acl in acls]
    valid = dict.fromkeys(acl for acl, error in zip(acls, errors, strict=True) if error is None)
    return Decision([acl_record(new_id(), acl) for acl in valid if not view.access_rules.ids_of(acl)], errors)


def match_acls(rules: AccessRules, filters: Sequence[AclFilter]) -> Steps[DeleteAclsResults]:
    """Match one filter per step. An ACL is reported for every filter that matches it."""
    results: DeleteAclsResults = []
    count = 0
    yield  # starts the time slice, so that a long match is followed by a pause before the decision
    for one in filters:
        found = rules.matching(one)
        if not all((one.resource, one.pattern, one.operation, one.permission)):
            results.append(InvalidRequest("The filter has an unknown resource, pattern, operation or permission type."))
        elif count + len(found) > MAX_ACLS_PER_REQUEST:
            results.append(InvalidRequest(f"Cannot delete more than {MAX_ACLS_PER_REQUEST} ACLs in one request."))
        else:
            results.append(found)
            count += len(found)
        yield
    return results


def decide_delete_acls(rules: AccessRules, results: DeleteAclsResults) -> Decision[DeleteAclsResults]:
    """Remove those of the matched ACLs that still exist: Kafka refuses a log that removes an ACL twice."""
    matched = (acl for found in results if not isinstance(found, KafkaError) for acl in found)
    ids = [acl_id for acl in dict.fromkeys(matched) for acl_id in rules.ids_of(acl)]
    return Decision([RemoveAccessControlEntryRecord(id=acl_id) for acl_id in ids], results)


def _acl_error(acl: Acl) -> KafkaError | None:
    checks = (
        (acl.resource > Resource.ANY, f"resource type {acl.resource.name}"),
        (acl.pattern in (Pattern.LITERAL, Pattern.PREFIXED), f"pattern type {acl.pattern.name}"),
        (acl.operation > Operation.ANY, f"operation {acl.operation.name}"),
        (acl.permission > Permission.ANY, f"permission type {acl.permission.name}"),
        (acl.name != "", "resource name: it is empty"),
        (acl.resource is not Resource.CLUSTER or acl.name == CLUSTER_NAME, f"cluster name: expected {CLUSTER_NAME}"),
        (":" in acl.principal, f"principal {acl.principal[:100]!r}: expected TYPE:NAME, such as User:alice"),
        (acl.host != "", "host: expected an IP address, a CIDR range or *"),
    )
    return next((InvalidRequest(f"Invalid {problem}.") for is_valid, problem in checks if not is_valid), None)


def _host_error(host: str, view: MetadataView) -> KafkaError | None:
    if "/" not in host:
        return None
    if view.features.get(METADATA_VERSION, 0) < CIDR_METADATA_VERSION:
        return UnsupportedVersion("CIDR host ranges need metadata.version 4.4-IV1 or later.")
    with suppress(ValueError):
        # Unlike `ipaddress`, Kafka accepts neither a netmask nor an IPv4-mapped range.
        address = ip_network(host, strict=False).network_address
        if host.partition("/")[2].isdecimal() and getattr(address, "ipv4_mapped", None) is None:
            return None
    return InvalidRequest(f"Invalid CIDR range {host[:100]!r}: expected ADDRESS/BITS, such as 10.0.0.0/8.")
