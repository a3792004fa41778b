"""The authorized-operations fields of Metadata and the describe APIs: bit sets of ACL operation codes (KIP-430)."""

from __future__ import annotations

from typing import Final

from ottla.acls import CLUSTER_NAME, Operation, Resource
from ottla.dialects.kafka.responses import RequestContext


def _bits(*operations: Operation) -> int:
    return sum(1 << operation for operation in operations)


_COMMON: Final = _bits(Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS, Operation.ALTER_CONFIGS)
GROUP_OPERATIONS: Final = _COMMON | _bits(Operation.READ, Operation.DELETE)
TOPIC_OPERATIONS: Final = GROUP_OPERATIONS | _bits(Operation.WRITE, Operation.CREATE, Operation.ALTER)
CLUSTER_OPERATIONS: Final = _COMMON | _bits(
    Operation.CREATE, Operation.ALTER, Operation.CLUSTER_ACTION, Operation.IDEMPOTENT_WRITE
)
_SUPPORTED: Final = {
    Resource.TOPIC: TOPIC_OPERATIONS,
    Resource.GROUP: GROUP_OPERATIONS,
    Resource.CLUSTER: CLUSTER_OPERATIONS,
}


def authorized_operations(context: RequestContext, resource: Resource, name: str = CLUSTER_NAME) -> int:
    """Return the operations that the connection's principal may perform on a topic, a group or the cluster."""
    supported = _SUPPORTED[resource]
    if context.authorizer is None:
        return supported
    if resource is Resource.CLUSTER and not context.allows(Operation.DESCRIBE, resource):
        return 0
    return _bits(*(one for one in Operation if supported >> one & 1 and context.allows(one, resource, name, log=False)))
