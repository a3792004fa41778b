"""The permissions that each API requires, as in Kafka. A request for an API without an entry is never admitted.

A requirement for the whole request is enforced by `authorization` before the handler runs. One made with `each` depends
on the request's contents, typically on each topic or group in it, and is enforced by the handler.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from ottla.acls import Operation as Op
from ottla.acls import Resource
from ottla.protocol.apis import ApiKey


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


def _configs(operation: Op) -> list[Requirement]:
    return [each(operation, resource) for resource in (Resource.TOPIC, Resource.GROUP, Resource.CLUSTER)]


OPEN: Final[list[Requirement]] = []
"""No ACL is needed. Token APIs check ownership instead."""
_TRANSACTION: Final = Requirement(Op.WRITE, Resource.TRANSACTIONAL_ID, "transactional_id")
_DESCRIBE_GROUPS: Final = [each(Op.DESCRIBE, Resource.GROUP), each(Op.DESCRIBE)]

PERMISSIONS: Final[dict[int, list[Requirement]]] = {
    ApiKey.PRODUCE: [_TRANSACTION, each(Op.WRITE)],
    ApiKey.FETCH: [each(Op.READ)],
    ApiKey.LIST_OFFSETS: [each(Op.DESCRIBE)],
    ApiKey.METADATA: [each(Op.DESCRIBE)],
    ApiKey.OFFSET_COMMIT: [group(Op.READ), each(Op.READ)],
    ApiKey.OFFSET_FETCH: _DESCRIBE_GROUPS,
    ApiKey.FIND_COORDINATOR: [each(Op.DESCRIBE, Resource.GROUP), each(Op.DESCRIBE, Resource.TRANSACTIONAL_ID)],
    ApiKey.JOIN_GROUP: [group(Op.READ)],
    ApiKey.HEARTBEAT: [group(Op.READ)],
    ApiKey.LEAVE_GROUP: [group(Op.READ)],
    ApiKey.SYNC_GROUP: [group(Op.READ)],
    ApiKey.DESCRIBE_GROUPS: [each(Op.DESCRIBE, Resource.GROUP)],
    ApiKey.LIST_GROUPS: [each(Op.DESCRIBE, Resource.GROUP)],
    ApiKey.SASL_HANDSHAKE: OPEN,
    ApiKey.API_VERSIONS: OPEN,
    ApiKey.CREATE_TOPICS: [each(Op.CREATE)],
    ApiKey.DELETE_TOPICS: [each(Op.DELETE)],
    ApiKey.DELETE_RECORDS: [each(Op.DELETE)],
    ApiKey.INIT_PRODUCER_ID: [_TRANSACTION, each(Op.IDEMPOTENT_WRITE, Resource.CLUSTER)],
    ApiKey.OFFSET_FOR_LEADER_EPOCH: [each(Op.DESCRIBE)],
    ApiKey.ADD_PARTITIONS_TO_TXN: [
        _TRANSACTION._replace(field="v3_and_below_transactional_id", versions=range(4)),
        cluster(Op.CLUSTER_ACTION)._replace(versions=range(4, 1 << 15)),
        each(Op.WRITE),
    ],
    ApiKey.ADD_OFFSETS_TO_TXN: [_TRANSACTION, group(Op.READ)],
    ApiKey.END_TXN: [_TRANSACTION],
    ApiKey.WRITE_TXN_MARKERS: [cluster(Op.CLUSTER_ACTION)._replace(alternative=Op.ALTER)],
    ApiKey.TXN_OFFSET_COMMIT: [_TRANSACTION, group(Op.READ), each(Op.READ)],
    ApiKey.DESCRIBE_ACLS: [cluster(Op.DESCRIBE)],
    ApiKey.CREATE_ACLS: [cluster(Op.ALTER)],
    ApiKey.DELETE_ACLS: [cluster(Op.ALTER)],
    ApiKey.DESCRIBE_CONFIGS: _configs(Op.DESCRIBE_CONFIGS),
    ApiKey.ALTER_CONFIGS: _configs(Op.ALTER_CONFIGS),
    ApiKey.ALTER_REPLICA_LOG_DIRS: [cluster(Op.ALTER)],
    ApiKey.DESCRIBE_LOG_DIRS: [cluster(Op.DESCRIBE)],
    ApiKey.SASL_AUTHENTICATE: OPEN,
    ApiKey.CREATE_PARTITIONS: [each(Op.ALTER)],
    ApiKey.CREATE_DELEGATION_TOKEN: [each(Op.CREATE_TOKENS, Resource.USER)],
    ApiKey.RENEW_DELEGATION_TOKEN: OPEN,
    ApiKey.EXPIRE_DELEGATION_TOKEN: OPEN,
    ApiKey.DESCRIBE_DELEGATION_TOKEN: [each(Op.DESCRIBE, Resource.DELEGATION_TOKEN)],
    ApiKey.DELETE_GROUPS: [each(Op.DELETE, Resource.GROUP)],
    ApiKey.ELECT_LEADERS: [cluster(Op.ALTER)],
    ApiKey.INCREMENTAL_ALTER_CONFIGS: _configs(Op.ALTER_CONFIGS),
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: [cluster(Op.ALTER)],
    ApiKey.LIST_PARTITION_REASSIGNMENTS: [cluster(Op.DESCRIBE)],
    ApiKey.OFFSET_DELETE: [group(Op.DELETE), each(Op.READ)],
    ApiKey.DESCRIBE_CLIENT_QUOTAS: [cluster(Op.DESCRIBE_CONFIGS)],
    ApiKey.ALTER_CLIENT_QUOTAS: [cluster(Op.ALTER_CONFIGS)],
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: [cluster(Op.DESCRIBE)],
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: [cluster(Op.ALTER)],
    ApiKey.DESCRIBE_QUORUM: [cluster(Op.DESCRIBE)],
    ApiKey.UPDATE_FEATURES: [cluster(Op.ALTER)],
    ApiKey.DESCRIBE_CLUSTER: OPEN,
    ApiKey.DESCRIBE_PRODUCERS: [each(Op.READ)],
    ApiKey.UNREGISTER_BROKER: [cluster(Op.ALTER)],
    ApiKey.DESCRIBE_TRANSACTIONS: [each(Op.DESCRIBE, Resource.TRANSACTIONAL_ID), each(Op.DESCRIBE)],
    ApiKey.LIST_TRANSACTIONS: [each(Op.DESCRIBE, Resource.TRANSACTIONAL_ID)],
    ApiKey.CONSUMER_GROUP_HEARTBEAT: [group(Op.READ), each(Op.DESCRIBE)],
    ApiKey.CONSUMER_GROUP_DESCRIBE: _DESCRIBE_GROUPS,
    ApiKey.GET_TELEMETRY_SUBSCRIPTIONS: OPEN,
    ApiKey.PUSH_TELEMETRY: OPEN,
    ApiKey.LIST_CONFIG_RESOURCES: [cluster(Op.DESCRIBE_CONFIGS)],
    ApiKey.DESCRIBE_TOPIC_PARTITIONS: [each(Op.DESCRIBE)],
    ApiKey.SHARE_GROUP_HEARTBEAT: [group(Op.READ), each(Op.DESCRIBE)],
    ApiKey.SHARE_GROUP_DESCRIBE: _DESCRIBE_GROUPS,
    ApiKey.SHARE_FETCH: [group(Op.READ), each(Op.READ)],
    ApiKey.SHARE_ACKNOWLEDGE: [group(Op.READ), each(Op.READ)],
    ApiKey.ADD_RAFT_VOTER: [cluster(Op.ALTER)],
    ApiKey.REMOVE_RAFT_VOTER: [cluster(Op.ALTER)],
    ApiKey.INITIALIZE_SHARE_GROUP_STATE: [cluster(Op.CLUSTER_ACTION)],
    ApiKey.READ_SHARE_GROUP_STATE: [cluster(Op.CLUSTER_ACTION)],
    ApiKey.WRITE_SHARE_GROUP_STATE: [cluster(Op.CLUSTER_ACTION)],
    ApiKey.DELETE_SHARE_GROUP_STATE: [cluster(Op.CLUSTER_ACTION)],
    ApiKey.READ_SHARE_GROUP_STATE_SUMMARY: [cluster(Op.CLUSTER_ACTION)],
    ApiKey.STREAMS_GROUP_HEARTBEAT: [group(Op.READ), each(Op.DESCRIBE)],
    ApiKey.STREAMS_GROUP_DESCRIBE: _DESCRIBE_GROUPS,
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: _DESCRIBE_GROUPS,
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: [group(Op.READ), each(Op.READ)],
    ApiKey.DELETE_SHARE_GROUP_OFFSETS: [group(Op.DELETE), each(Op.READ)],
    ApiKey.STREAMS_GROUP_TOPOLOGY_DESCRIPTION_UPDATE: [group(Op.READ)],
    ApiKey.UNREGISTER_CONTROLLER: [cluster(Op.ALTER)],
}
