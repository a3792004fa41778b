"""The terms in which `served_apis` declares permissions.

A requirement for the whole request is enforced by `authorization` before the handler runs. One made with `each` depends
on the request's contents, typically on each topic or group in it, and is enforced by the handler.
"""

from typing import NamedTuple

from ottla.acls import Operation as Op
from ottla.acls import Resource


class Requirement(NamedTuple):
    """An operation on the cluster, or on the resource that the request's `field` names."""

    operation: Op
    resource: Resource
    field: str | None = None
    is_checked_by_handler: bool = False
    versions: range = range(1 << 15)
    alternative: Op | None = None
    """Another operation that is also sufficient."""


def cluster(operation: Op) -> Requirement:
    return Requirement(operation, Resource.CLUSTER)


def group(operation: Op) -> Requirement:
    return Requirement(operation, Resource.GROUP, "group_id")


def each(operation: Op, resource: Resource = Resource.TOPIC) -> Requirement:
    return Requirement(operation, resource, is_checked_by_handler=True)
