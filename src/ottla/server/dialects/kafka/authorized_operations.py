"""The authorized-operations fields of Metadata and the describe APIs: bit sets of ACL operation codes (KIP-430)."""

from typing import Final

from ottla.acls import CLUSTER_NAME, OPERATIONS, Operation, Resource
from ottla.server.dialects.kafka.responses import RequestContext


def _bits(*operations: Operation) -> int:
    return sum(1 << operation for operation in operations)


GROUP_OPERATIONS: Final = _bits(*OPERATIONS[Resource.GROUP])
TOPIC_OPERATIONS: Final = _bits(*OPERATIONS[Resource.TOPIC])
CLUSTER_OPERATIONS: Final = _bits(*OPERATIONS[Resource.CLUSTER]) & ~_bits(Operation.DELETE)  # Kafka omits it here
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
    if resource is Resource.CLUSTER and not context.allows(Operation.DESCRIBE, resource, log=False):
        return 0
    return _bits(*(one for one in Operation if supported >> one & 1 and context.allows(one, resource, name, log=False)))
