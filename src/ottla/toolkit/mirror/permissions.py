"""The permissions that the mirror's user needs on each side."""

from typing import Final

from ottla.acls import CLUSTER_NAME, WILDCARD, Acl, Operation, Resource

SOURCE: Final = "source"
TARGET: Final = "target"

_NEEDED: Final = {
    SOURCE: {
        Resource.TOPIC: [Operation.READ, Operation.DESCRIBE_CONFIGS],
        Resource.GROUP: [Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS],
        Resource.TRANSACTIONAL_ID: [Operation.DESCRIBE],
        Resource.CLUSTER: [Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS],
    },
    TARGET: {
        Resource.TOPIC: [Operation.READ, Operation.ALTER_CONFIGS],
        Resource.GROUP: [Operation.READ, Operation.ALTER_CONFIGS],
        Resource.TRANSACTIONAL_ID: [Operation.DESCRIBE],
        Resource.CLUSTER: [Operation.CREATE, Operation.CLUSTER_ACTION, Operation.ALTER, Operation.ALTER_CONFIGS],
    },
}


def needed_acls(role: str, principal: str) -> list[Acl]:
    """Return the ACLs for the `SOURCE` or the `TARGET`."""
    return [
        Acl(principal, operation, resource, CLUSTER_NAME if resource is Resource.CLUSTER else WILDCARD)
        for resource, operations in _NEEDED[role].items()
        for operation in operations
    ]
