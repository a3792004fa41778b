"""Access control entries and filters, shared by the broker and the client. The numbers are Kafka's wire codes."""

from __future__ import annotations

from enum import IntEnum
from typing import Final

ANONYMOUS: Final = "User:ANONYMOUS"
"""The principal of a connection that has not authenticated."""
CLUSTER_NAME: Final = "kafka-cluster"
"""The only name that a cluster resource has."""


class Resource(IntEnum):
    """The type of resource that an ACL protects. `ANY` is for filters."""

    UNKNOWN = 0
    ANY = 1
    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5
    DELEGATION_TOKEN = 6
    USER = 7


class Operation(IntEnum):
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
