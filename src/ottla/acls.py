"""Access control entries and filters, shared by the broker and the client. The numbers are Kafka's wire codes."""

from collections.abc import Iterable, Mapping
from enum import IntEnum
from typing import Final, NamedTuple, Self
lazy from ipaddress import ip_address, ip_network

ANONYMOUS: Final = "User:ANONYMOUS"
"""The principal of a connection that has not authenticated."""
CLUSTER_NAME: Final = "kafka-cluster"
"""The only name that a cluster resource has."""

WILDCARD: Final = "*"
"""As a host or a literal resource name, matches every one."""
EVERYONE: Final = "User:*"


class _Code(IntEnum):
    @classmethod
    def _missing_(cls, value: object) -> Self | None:
        """A code from a newer Kafka is `UNKNOWN`."""
        return cls(0) if isinstance(value, int) else None


class Resource(_Code):
    """The type of resource that an ACL protects. `ANY` is for filters."""

    UNKNOWN = 0
    ANY = 1
    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5
    DELEGATION_TOKEN = 6
    USER = 7


class Operation(_Code):
    """What a principal does with a resource. `ANY` is for filters; an ACL for `ALL` covers every operation."""

    UNKNOWN = 0
    ANY = 1
    ALL = 2
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12
    CREATE_TOKENS = 13
    DESCRIBE_TOKENS = 14
    TWO_PHASE_COMMIT = 15


class Pattern(_Code):
    """How an ACL's name is matched. In a filter, `MATCH` selects every ACL that affects the named resource."""

    UNKNOWN = 0
    ANY = 1
    MATCH = 2
    LITERAL = 3
    PREFIXED = 4


class Permission(_Code):
    """Whether an ACL allows or denies. `ANY` is for filters."""

    UNKNOWN = 0
    ANY = 1
    DENY = 2
    ALLOW = 3


_CONFIGS: Final = (Operation.DESCRIBE_CONFIGS, Operation.ALTER_CONFIGS)
OPERATIONS: Final[Mapping[Resource, tuple[Operation, ...]]] = {
    Resource.TOPIC: (
        Operation.READ,
        Operation.WRITE,
        Operation.CREATE,
        Operation.DELETE,
        Operation.ALTER,
        Operation.DESCRIBE,
        *_CONFIGS,
    ),
    Resource.GROUP: (Operation.READ, Operation.DELETE, Operation.DESCRIBE, *_CONFIGS),
    Resource.CLUSTER: (
        Operation.CREATE,
        Operation.DELETE,
        Operation.ALTER,
        Operation.DESCRIBE,
        Operation.CLUSTER_ACTION,
        Operation.IDEMPOTENT_WRITE,
        *_CONFIGS,
    ),
    Resource.TRANSACTIONAL_ID: (Operation.WRITE, Operation.DESCRIBE, Operation.TWO_PHASE_COMMIT),
    Resource.DELEGATION_TOKEN: (Operation.DESCRIBE,),
    Resource.USER: (Operation.CREATE_TOKENS, Operation.DESCRIBE_TOKENS),
}
"""What any request can need on each type of resource."""

_IMPLIED: Final = {
    Operation.READ: Operation.DESCRIBE,
    Operation.WRITE: Operation.DESCRIBE,
    Operation.DELETE: Operation.DESCRIBE,
    Operation.ALTER: Operation.DESCRIBE,
    Operation.ALTER_CONFIGS: Operation.DESCRIBE_CONFIGS,
}
"""What allowing an operation also allows. Denying one implies nothing."""


class Acl(NamedTuple):
    """Allows or denies a principal, such as `User:alice`, one operation on the resources that match a name.

    `host` is the client's IP address, a CIDR range, or `*`.
    """

    principal: str
    operation: Operation
    resource: Resource
    name: str
    pattern: Pattern = Pattern.LITERAL
    permission: Permission = Permission.ALLOW
    host: str = WILDCARD

    @classmethod
    def from_codes(
        cls, principal: str, operation: int, resource: int, name: str, pattern: int, permission: int, host: str
    ) -> Acl:
        """Build an ACL from the numbers used on the wire and in the metadata log."""
        return cls(
            principal, Operation(operation), Resource(resource), name, Pattern(pattern), Permission(permission), host
        )

    def covers(self, name: str) -> bool:
        """Return whether the ACL's pattern matches a resource name."""
        return name.startswith(self.name) if self.pattern == Pattern.PREFIXED else self.name in (name, WILDCARD)

    def applies_to(self, principal: str, host: str, operation: Operation) -> bool:
        """Return whether the ACL allows or denies this operation by this client on the resources that it covers."""
        if self.principal not in (principal, EVERYONE):
            return False
        is_implied = self.permission == Permission.ALLOW and _IMPLIED.get(self.operation) == operation
        return (is_implied or self.operation in (operation, Operation.ALL)) and _host_matches(self.host, host)


class AclFilter(NamedTuple):
    """Selects the ACLs that have all the given values. The default selects every ACL."""

    principal: str | None = None
    operation: Operation = Operation.ANY
    resource: Resource = Resource.ANY
    name: str | None = None
    pattern: Pattern = Pattern.ANY
    permission: Permission = Permission.ANY
    host: str | None = None

    def matches(self, acl: Acl) -> bool:
        """Return whether the filter selects an ACL."""
        return (
            self.principal in (None, acl.principal)
            and (
                self.name is None or self.name == acl.name or (self.pattern == Pattern.MATCH and acl.covers(self.name))
            )
            and self.resource in (Resource.ANY, acl.resource)
            and self.pattern in (Pattern.ANY, Pattern.MATCH, acl.pattern)
            and self.operation in (Operation.ANY, acl.operation)
            and self.permission in (Permission.ANY, acl.permission)
            and self.host in (None, acl.host)
        )


def deciding_acl(acls: Iterable[Acl], principal: str, host: str, operation: Operation) -> Acl | None:
    """Return which of a resource's ACLs decides an operation; None if none applies. A denial always wins."""
    applicable = (acl for acl in acls if acl.applies_to(principal, host, operation))
    return min(applicable, key=lambda acl: acl.permission == Permission.ALLOW, default=None)


def parse_super_users(text: str) -> frozenset[str]:
    """Return the principals in `super.users`, which are separated by semicolons because names may contain commas."""
    return frozenset(filter(None, (principal.strip() for principal in text.split(";"))))


def _host_matches(pattern: str, host: str) -> bool:
    if pattern in (WILDCARD, host):
        return True
    try:  # also equates spellings of an IPv6 address: Kafka writes ::1 as 0:0:0:0:0:0:0:1
        return ip_address(host) in ip_network(pattern, strict=False)
    except ValueError:
        return False
