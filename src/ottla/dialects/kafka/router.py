"""The table of supported APIs and their handlers, from which the ApiVersions response is built.

A request for any other API closes the connection, as in Kafka. To keep startup short, a handler is imported on first
use. The rest are imported once the broker has run for a while, so that serving them later depends neither on a free
file descriptor nor on files that an upgrade may have replaced.
"""

from __future__ import annotations

from collections.abc import Container
from importlib import import_module
from typing import Final, NamedTuple, cast

from ottla.dialects.kafka.admission import Admission
from ottla.dialects.kafka.handlers import api_versions
from ottla.dialects.kafka.responses import Handler
from ottla.protocol.apis import API, ApiKey
from ottla.protocol.codec import Message
from ottla.protocol.messages.api_versions import ApiVersion, ApiVersionsResponse


class Route(NamedTuple):
    """How one API is handled. With `is_pipelined` several of its requests may be in progress on a connection."""

    request: type[Message]
    min_version: int
    max_version: int
    handle: Handler
    is_pipelined: bool


HANDLERS: Final[dict[ApiKey, str]] = {
    ApiKey.PRODUCE: "produce.handle",
    ApiKey.FETCH: "fetch.handle",
    ApiKey.LIST_OFFSETS: "list_offsets.handle",
    ApiKey.METADATA: "metadata.handle",
    ApiKey.OFFSET_COMMIT: "offset_commit.handle",
    ApiKey.OFFSET_FETCH: "offset_fetch.handle",
    ApiKey.FIND_COORDINATOR: "find_coordinator.handle",
    ApiKey.JOIN_GROUP: "join_group.handle",
    ApiKey.HEARTBEAT: "heartbeat.handle",
    ApiKey.LEAVE_GROUP: "leave_group.handle",
    ApiKey.SYNC_GROUP: "sync_group.handle",
    ApiKey.DESCRIBE_GROUPS: "describe_groups.handle",
    ApiKey.LIST_GROUPS: "list_groups.handle",
    ApiKey.SASL_HANDSHAKE: "sasl_handshake.handle",
    ApiKey.CREATE_TOPICS: "create_topics.handle",
    ApiKey.DELETE_TOPICS: "delete_topics.handle",
    ApiKey.DELETE_RECORDS: "delete_records.handle",
    ApiKey.INIT_PRODUCER_ID: "init_producer_id.handle",
    ApiKey.OFFSET_FOR_LEADER_EPOCH: "offset_for_leader_epoch.handle",
    ApiKey.ADD_PARTITIONS_TO_TXN: "add_partitions_to_txn.handle",
    ApiKey.ADD_OFFSETS_TO_TXN: "add_offsets_to_txn.handle",
    ApiKey.END_TXN: "end_txn.handle",
    ApiKey.WRITE_TXN_MARKERS: "write_txn_markers.handle",
    ApiKey.TXN_OFFSET_COMMIT: "txn_offset_commit.handle",
    ApiKey.DESCRIBE_ACLS: "acls.describe",
    ApiKey.CREATE_ACLS: "acls.create",
    ApiKey.DELETE_ACLS: "acls.delete",
    ApiKey.DESCRIBE_CONFIGS: "describe_configs.handle",
    ApiKey.ALTER_CONFIGS: "alter_configs.handle",
    ApiKey.ALTER_REPLICA_LOG_DIRS: "alter_replica_log_dirs.handle",
    ApiKey.DESCRIBE_LOG_DIRS: "describe_log_dirs.handle",
    ApiKey.SASL_AUTHENTICATE: "sasl_authenticate.handle",
    ApiKey.CREATE_PARTITIONS: "create_partitions.handle",
    ApiKey.CREATE_DELEGATION_TOKEN: "delegation_tokens.create",
    ApiKey.RENEW_DELEGATION_TOKEN: "delegation_tokens.renew",
    ApiKey.EXPIRE_DELEGATION_TOKEN: "delegation_tokens.expire",
    ApiKey.DESCRIBE_DELEGATION_TOKEN: "delegation_tokens.describe",
    ApiKey.DELETE_GROUPS: "delete_groups.handle",
    ApiKey.ELECT_LEADERS: "elect_leaders.handle",
    ApiKey.INCREMENTAL_ALTER_CONFIGS: "incremental_alter_configs.handle",
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: "alter_partition_reassignments.handle",
    ApiKey.LIST_PARTITION_REASSIGNMENTS: "list_partition_reassignments.handle",
    ApiKey.OFFSET_DELETE: "offset_delete.handle",
    ApiKey.DESCRIBE_CLIENT_QUOTAS: "describe_client_quotas.handle",
    ApiKey.ALTER_CLIENT_QUOTAS: "alter_client_quotas.handle",
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: "describe_user_scram_credentials.handle",
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: "alter_user_scram_credentials.handle",
    ApiKey.DESCRIBE_QUORUM: "describe_quorum.handle",
    ApiKey.UPDATE_FEATURES: "update_features.handle",
    ApiKey.DESCRIBE_CLUSTER: "describe_cluster.handle",
    ApiKey.DESCRIBE_PRODUCERS: "describe_producers.handle",
    ApiKey.UNREGISTER_BROKER: "unregister_broker.handle",
    ApiKey.DESCRIBE_TRANSACTIONS: "describe_transactions.handle",
    ApiKey.LIST_TRANSACTIONS: "list_transactions.handle",
    ApiKey.CONSUMER_GROUP_HEARTBEAT: "consumer_group_heartbeat.handle",
    ApiKey.CONSUMER_GROUP_DESCRIBE: "consumer_group_describe.handle",
    ApiKey.GET_TELEMETRY_SUBSCRIPTIONS: "get_telemetry_subscriptions.handle",
    ApiKey.PUSH_TELEMETRY: "push_telemetry.handle",
    ApiKey.LIST_CONFIG_RESOURCES: "list_config_resources.handle",
    ApiKey.DESCRIBE_TOPIC_PARTITIONS: "describe_topic_partitions.handle",
    ApiKey.SHARE_GROUP_HEARTBEAT: "share_group.heartbeat",
    ApiKey.SHARE_GROUP_DESCRIBE: "share_group.describe",
    ApiKey.SHARE_FETCH: "share_delivery.fetch",
    ApiKey.SHARE_ACKNOWLEDGE: "share_delivery.acknowledge",
    ApiKey.ADD_RAFT_VOTER: "add_raft_voter.handle",
    ApiKey.REMOVE_RAFT_VOTER: "remove_raft_voter.handle",
    ApiKey.INITIALIZE_SHARE_GROUP_STATE: "share_state.handle",
    ApiKey.READ_SHARE_GROUP_STATE: "share_state.handle",
    ApiKey.WRITE_SHARE_GROUP_STATE: "share_state.handle",
    ApiKey.DELETE_SHARE_GROUP_STATE: "share_state.handle",
    ApiKey.READ_SHARE_GROUP_STATE_SUMMARY: "share_state.handle",
    ApiKey.STREAMS_GROUP_HEARTBEAT: "streams_group_heartbeat.handle",
    ApiKey.STREAMS_GROUP_DESCRIBE: "streams_group_describe.handle",
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: "share_group_offsets.describe",
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: "share_group_offsets.alter",
    ApiKey.DELETE_SHARE_GROUP_OFFSETS: "share_group_offsets.delete",
    ApiKey.STREAMS_GROUP_TOPOLOGY_DESCRIPTION_UPDATE: "streams_group_describe.handle_description_update",
    ApiKey.UNREGISTER_CONTROLLER: "unregister_controller.handle",
}
"""The module in `handlers` and the function for every supported API except ApiVersions."""

UNANNOUNCED: Final = frozenset({ApiKey.GET_TELEMETRY_SUBSCRIPTIONS, ApiKey.PUSH_TELEMETRY})
"""Handled but not advertised: Kafka advertises them only when a telemetry receiver is configured (KIP-714)."""

PIPELINED: Final = frozenset({ApiKey.PRODUCE})


class Router:
    """The routes and the admission point that all Kafka connections of a broker share."""

    __slots__ = ("admission", "known", "pipelined", "unsupported_version")

    def __init__(self, admission: Admission | None = None) -> None:
        self.admission = admission or Admission()
        self.pipelined: Container[ApiKey] = PIPELINED
        announced = sorted({*HANDLERS, ApiKey.API_VERSIONS} - UNANNOUNCED)
        handle_versions = api_versions.handler_for([_announced(key) for key in announced])
        self.known: dict[int, Route] = {ApiKey.API_VERSIONS: _route(ApiKey.API_VERSIONS, handle_versions)}
        """The routes whose handlers have been imported."""
        self.unsupported_version: ApiVersionsResponse = api_versions.unsupported_version()

    def find(self, api_key: int) -> Route | None:
        """Return an API's route, importing its handler if necessary; None if the API is unsupported."""
        route = self.known.get(api_key)
        if route is None and api_key in HANDLERS:
            key = ApiKey(api_key)
            route = self.known[api_key] = _route(
                key, _import_handler(HANDLERS[key]), is_pipelined=key in self.pipelined
            )
        return route

    def import_next(self) -> bool:
        """Import one more handler. Returns False if all were imported already."""
        missing = next((key for key in HANDLERS if key not in self.known), None)
        if missing is not None:
            self.find(missing)
        return missing is not None

    def served(self) -> dict[int, Route]:
        """Import all handlers and return their routes."""
        return {key: route for key in sorted({*HANDLERS, *self.known}) if (route := self.find(key)) is not None}


def _import_handler(name: str) -> Handler:
    module, _, function = name.partition(".")
    return cast(Handler, getattr(import_module(f"ottla.dialects.kafka.handlers.{module}"), function))


def _route(key: ApiKey, handler: Handler, *, is_pipelined: bool = False) -> Route:
    api = API[key]
    return Route(api.request, api.min_version, min(api.max_version, api.announced[1]), handler, is_pipelined)


def _announced(key: ApiKey) -> ApiVersion:
    min_version, max_version = API[key].announced
    return ApiVersion(api_key=key, min_version=min_version, max_version=max_version)
