"""The APIs that the broker serves, with one declaration each. A request for any other closes the connection.

Routing, ApiVersions, authorization, error responses, the cluster gate, injected faults and the reference page all read
this table. It names handlers instead of importing them, to keep startup short.
"""

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from ottla.acls import Operation as Op
from ottla.acls import Resource
from ottla.common.protocol.apis import ApiKey
from ottla.server.dialects.kafka.permissions import Requirement, cluster, each, group


class Awaited(Enum):
    """What a request waits for on a cluster broker before its handler runs."""

    METADATA = auto()
    """All metadata changes that were committed before it arrived."""
    PARTITIONS = auto()
    """The same and then its partitions' loads, but only if it names a partition that is not served here."""
    NOTHING = auto()


class ServedApi(NamedTuple):
    """How the broker serves one API."""

    key: ApiKey
    permissions: Sequence[Requirement]
    handler: str = ""
    """`module.function` in `handlers`, unless it is `handle` in the module that is named after the key."""
    entries: str = ""
    """The nested arrays that an error response mirrors, outermost first: `request_field>response_field`, or their
    shared name. Commas separate independent arrays, and a dot flattens a level that only the request has."""
    is_divisible: bool = False
    """Whether an injected fault can fail some topics or partitions and pass the others to the handler."""
    error_fields: Mapping[str, object] = {}
    """The fields that Kafka sets differently from other APIs when it fails a whole request."""
    waits_for: Awaited = Awaited.METADATA
    needs_lease: bool = False
    """Whether a broker that is cut off from its cluster disconnects instead, so that clients find the others."""
    is_pipelined: bool = False
    """Whether several requests may be in progress on a client's connection."""
    is_advertised: bool = True
    is_for_peers: bool = False
    """Whether a cluster's brokers may send it to each other."""

    @property
    def handler_name(self) -> str:
        """The handler's full dotted name."""
        return f"{__package__}.handlers." + (self.handler or f"{self.key.name.lower()}.handle")


def _configs(operation: Op) -> list[Requirement]:
    return [each(operation, resource) for resource in (Resource.TOPIC, Resource.GROUP, Resource.CLUSTER)]


OPEN: Final[list[Requirement]] = []
"""No ACL is needed. Token APIs check ownership instead."""
_TRANSACTION: Final = Requirement(Op.WRITE, Resource.TRANSACTIONAL_ID, "transactional_id")
_DESCRIBE_GROUPS: Final = [each(Op.DESCRIBE, Resource.GROUP), each(Op.DESCRIBE)]

_TABLE: Final = (
    ServedApi(ApiKey.PRODUCE, [_TRANSACTION, each(Op.WRITE)],
              entries="topic_data>responses partition_data>partition_responses", is_divisible=True,
              error_fields={"error_message": None}, waits_for=Awaited.PARTITIONS, is_pipelined=True, is_for_peers=True),
    ServedApi(ApiKey.FETCH, [each(Op.READ)], entries="topics>responses partitions", error_fields={"records": b""},
              waits_for=Awaited.PARTITIONS, needs_lease=True, is_for_peers=True),
    ServedApi(ApiKey.LIST_OFFSETS, [each(Op.DESCRIBE)], entries="topics partitions", is_divisible=True,
              waits_for=Awaited.PARTITIONS, is_for_peers=True),
    ServedApi(ApiKey.METADATA, [each(Op.DESCRIBE)], entries="topics", needs_lease=True),
    ServedApi(ApiKey.OFFSET_COMMIT, [group(Op.READ), each(Op.READ)], entries="topics partitions", is_divisible=True),
    ServedApi(ApiKey.OFFSET_FETCH, _DESCRIBE_GROUPS, entries="topics partition_indexes>partitions, groups",
              is_for_peers=True),
    ServedApi(ApiKey.FIND_COORDINATOR, [each(Op.DESCRIBE, Resource.GROUP),
              each(Op.DESCRIBE, Resource.TRANSACTIONAL_ID)], entries="coordinator_keys>coordinators", needs_lease=True),
    ServedApi(ApiKey.JOIN_GROUP, [group(Op.READ)], error_fields={"protocol_name": None}),
    ServedApi(ApiKey.HEARTBEAT, [group(Op.READ)], waits_for=Awaited.NOTHING),
    ServedApi(ApiKey.LEAVE_GROUP, [group(Op.READ)]),
    ServedApi(ApiKey.SYNC_GROUP, [group(Op.READ)]),
    ServedApi(ApiKey.DESCRIBE_GROUPS, [each(Op.DESCRIBE, Resource.GROUP)], entries="groups"),
    ServedApi(ApiKey.LIST_GROUPS, [each(Op.DESCRIBE, Resource.GROUP)]),
    ServedApi(ApiKey.SASL_HANDSHAKE, OPEN, waits_for=Awaited.NOTHING),
    ServedApi(ApiKey.API_VERSIONS, OPEN, waits_for=Awaited.NOTHING),
    ServedApi(ApiKey.CREATE_TOPICS, [each(Op.CREATE)], entries="topics", is_divisible=True),
    ServedApi(ApiKey.DELETE_TOPICS, [each(Op.DELETE)], entries="topics>responses, topic_names>responses",
              is_divisible=True),
    ServedApi(ApiKey.DELETE_RECORDS, [each(Op.DELETE)], entries="topics partitions", is_divisible=True,
              waits_for=Awaited.PARTITIONS),
    ServedApi(ApiKey.INIT_PRODUCER_ID, [_TRANSACTION, each(Op.IDEMPOTENT_WRITE, Resource.CLUSTER)], needs_lease=True),
    ServedApi(ApiKey.OFFSET_FOR_LEADER_EPOCH, [each(Op.DESCRIBE)], entries="topics partitions", is_divisible=True,
              waits_for=Awaited.PARTITIONS),
    ServedApi(ApiKey.ADD_PARTITIONS_TO_TXN,
              [_TRANSACTION._replace(field="v3_and_below_transactional_id", versions=range(4)),
              cluster(Op.CLUSTER_ACTION)._replace(versions=range(4, 1 << 15)), each(Op.WRITE)],
              entries="v3_and_below_topics>results_by_topic_v3_and_below partitions>results_by_partition",
              is_for_peers=True),
    ServedApi(ApiKey.ADD_OFFSETS_TO_TXN, [_TRANSACTION, group(Op.READ)], waits_for=Awaited.NOTHING),
    ServedApi(ApiKey.END_TXN, [_TRANSACTION], waits_for=Awaited.NOTHING),
    ServedApi(ApiKey.WRITE_TXN_MARKERS, [cluster(Op.CLUSTER_ACTION)._replace(alternative=Op.ALTER)],
              entries="markers topics partition_indexes>partitions", is_for_peers=True),
    ServedApi(ApiKey.TXN_OFFSET_COMMIT, [_TRANSACTION, group(Op.READ), each(Op.READ)], entries="topics partitions",
              is_divisible=True),
    ServedApi(ApiKey.DESCRIBE_ACLS, [cluster(Op.DESCRIBE)], handler="acls.describe"),
    ServedApi(ApiKey.CREATE_ACLS, [cluster(Op.ALTER)], handler="acls.create", entries="creations>results"),
    ServedApi(ApiKey.DELETE_ACLS, [cluster(Op.ALTER)], handler="acls.delete", entries="filters>filter_results"),
    ServedApi(ApiKey.DESCRIBE_CONFIGS, _configs(Op.DESCRIBE_CONFIGS), entries="resources>results", is_divisible=True),
    ServedApi(ApiKey.ALTER_CONFIGS, _configs(Op.ALTER_CONFIGS), entries="resources>responses", is_divisible=True),
    ServedApi(ApiKey.ALTER_REPLICA_LOG_DIRS, [cluster(Op.ALTER)], entries="dirs.topics>results partitions"),
    ServedApi(ApiKey.DESCRIBE_LOG_DIRS, [cluster(Op.DESCRIBE)]),
    ServedApi(ApiKey.SASL_AUTHENTICATE, OPEN, waits_for=Awaited.NOTHING),
    ServedApi(ApiKey.CREATE_PARTITIONS, [each(Op.ALTER)], entries="topics>results", is_divisible=True),
    ServedApi(ApiKey.CREATE_DELEGATION_TOKEN, [each(Op.CREATE_TOKENS, Resource.USER)],
              handler="delegation_tokens.create"),
    ServedApi(ApiKey.RENEW_DELEGATION_TOKEN, OPEN, handler="delegation_tokens.renew"),
    ServedApi(ApiKey.EXPIRE_DELEGATION_TOKEN, OPEN, handler="delegation_tokens.expire"),
    ServedApi(ApiKey.DESCRIBE_DELEGATION_TOKEN, [each(Op.DESCRIBE, Resource.DELEGATION_TOKEN)],
              handler="delegation_tokens.describe"),
    ServedApi(ApiKey.DELETE_GROUPS, [each(Op.DELETE, Resource.GROUP)], entries="groups_names>results"),
    ServedApi(ApiKey.ELECT_LEADERS, [cluster(Op.ALTER)],
              entries="topic_partitions>replica_election_results partitions>partition_result"),
    ServedApi(ApiKey.INCREMENTAL_ALTER_CONFIGS, _configs(Op.ALTER_CONFIGS), entries="resources>responses",
              is_divisible=True),
    ServedApi(ApiKey.ALTER_PARTITION_REASSIGNMENTS, [cluster(Op.ALTER)], entries="topics>responses partitions"),
    ServedApi(ApiKey.LIST_PARTITION_REASSIGNMENTS, [cluster(Op.DESCRIBE)],
              entries="topics partition_indexes>partitions"),
    ServedApi(ApiKey.OFFSET_DELETE, [group(Op.DELETE), each(Op.READ)]),
    ServedApi(ApiKey.DESCRIBE_CLIENT_QUOTAS, [cluster(Op.DESCRIBE_CONFIGS)],
              error_fields={"entries": None, "error_message": None}),
    ServedApi(ApiKey.ALTER_CLIENT_QUOTAS, [cluster(Op.ALTER_CONFIGS)], entries="entries"),
    ServedApi(ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS, [cluster(Op.DESCRIBE)], entries="users>results",
              error_fields={"user": "", "error_message": None}),
    ServedApi(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, [cluster(Op.ALTER)],
              entries="deletions>results, upsertions>results"),
    ServedApi(ApiKey.DESCRIBE_QUORUM, [cluster(Op.DESCRIBE)]),
    ServedApi(ApiKey.UPDATE_FEATURES, [cluster(Op.ALTER)]),
    ServedApi(ApiKey.DESCRIBE_CLUSTER, OPEN),
    ServedApi(ApiKey.DESCRIBE_PRODUCERS, [each(Op.READ)], entries="topics partition_indexes>partitions",
              is_divisible=True, waits_for=Awaited.PARTITIONS),
    ServedApi(ApiKey.UNREGISTER_BROKER, [cluster(Op.ALTER)]),
    ServedApi(ApiKey.DESCRIBE_TRANSACTIONS, [each(Op.DESCRIBE, Resource.TRANSACTIONAL_ID), each(Op.DESCRIBE)],
              entries="transactional_ids>transaction_states"),
    ServedApi(ApiKey.LIST_TRANSACTIONS, [each(Op.DESCRIBE, Resource.TRANSACTIONAL_ID)]),
    ServedApi(ApiKey.CONSUMER_GROUP_HEARTBEAT, [group(Op.READ), each(Op.DESCRIBE)],
              error_fields={"error_message": None}),
    ServedApi(ApiKey.CONSUMER_GROUP_DESCRIBE, _DESCRIBE_GROUPS, entries="group_ids>groups"),
    # Kafka advertises these two only when a telemetry receiver is configured (KIP-714).
    ServedApi(ApiKey.GET_TELEMETRY_SUBSCRIPTIONS, OPEN, is_advertised=False),
    ServedApi(ApiKey.PUSH_TELEMETRY, OPEN, is_advertised=False),
    ServedApi(ApiKey.LIST_CONFIG_RESOURCES, [cluster(Op.DESCRIBE_CONFIGS)]),
    ServedApi(ApiKey.DESCRIBE_TOPIC_PARTITIONS, [each(Op.DESCRIBE)], entries="topics"),
    ServedApi(ApiKey.SHARE_GROUP_HEARTBEAT, [group(Op.READ), each(Op.DESCRIBE)], handler="share_group.heartbeat",
              error_fields={"error_message": None}),
    ServedApi(ApiKey.SHARE_GROUP_DESCRIBE, _DESCRIBE_GROUPS, handler="share_group.describe",
              entries="group_ids>groups"),
    ServedApi(ApiKey.SHARE_FETCH, [group(Op.READ), each(Op.READ)], handler="share_delivery.fetch",
              error_fields={"error_message": None}, waits_for=Awaited.PARTITIONS, needs_lease=True),
    ServedApi(ApiKey.SHARE_ACKNOWLEDGE, [group(Op.READ), each(Op.READ)], handler="share_delivery.acknowledge",
              error_fields={"error_message": None}, waits_for=Awaited.NOTHING),
    ServedApi(ApiKey.ADD_RAFT_VOTER, [cluster(Op.ALTER)]),
    ServedApi(ApiKey.REMOVE_RAFT_VOTER, [cluster(Op.ALTER)]),
    ServedApi(ApiKey.INITIALIZE_SHARE_GROUP_STATE, [cluster(Op.CLUSTER_ACTION)], handler="share_state.handle",
              entries="topics>results partitions", is_for_peers=True),
    ServedApi(ApiKey.READ_SHARE_GROUP_STATE, [cluster(Op.CLUSTER_ACTION)], handler="share_state.handle",
              entries="topics>results partitions", is_for_peers=True),
    ServedApi(ApiKey.WRITE_SHARE_GROUP_STATE, [cluster(Op.CLUSTER_ACTION)], handler="share_state.handle",
              entries="topics>results partitions", is_for_peers=True),
    ServedApi(ApiKey.DELETE_SHARE_GROUP_STATE, [cluster(Op.CLUSTER_ACTION)], handler="share_state.handle",
              entries="topics>results partitions", is_for_peers=True),
    ServedApi(ApiKey.READ_SHARE_GROUP_STATE_SUMMARY, [cluster(Op.CLUSTER_ACTION)], handler="share_state.handle",
              entries="topics>results partitions", is_for_peers=True),
    ServedApi(ApiKey.STREAMS_GROUP_HEARTBEAT, [group(Op.READ), each(Op.DESCRIBE)],
              error_fields={"error_message": None}),
    ServedApi(ApiKey.STREAMS_GROUP_DESCRIBE, _DESCRIBE_GROUPS, entries="group_ids>groups"),
    ServedApi(ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, _DESCRIBE_GROUPS, handler="share_group_offsets.describe",
              entries="groups"),
    ServedApi(ApiKey.ALTER_SHARE_GROUP_OFFSETS, [group(Op.READ), each(Op.READ)], handler="share_group_offsets.alter"),
    ServedApi(ApiKey.DELETE_SHARE_GROUP_OFFSETS, [group(Op.DELETE), each(Op.READ)],
              handler="share_group_offsets.delete"),
    ServedApi(ApiKey.STREAMS_GROUP_TOPOLOGY_DESCRIPTION_UPDATE, [group(Op.READ)],
              handler="streams_group_describe.handle_description_update"),
    ServedApi(ApiKey.UNREGISTER_CONTROLLER, [cluster(Op.ALTER)]),
)  # fmt: skip

SERVED_APIS: Final[Mapping[int, ServedApi]] = {api.key: api for api in _TABLE}
