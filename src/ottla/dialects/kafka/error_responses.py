"""Builds the response that fails a whole request with one error, for any API and version.

The error goes into the top-level field if the version has one, and into an entry for each topic, partition or other
item of the request if the API reports errors that way.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple, cast

from ottla.broker.runtime.time_slices import Steps, run_to_completion
from ottla.dialects.kafka.errors import CloseConnection
from ottla.errors import KafkaError
from ottla.protocol.apis import API, ApiKey
from ottla.protocol.messages.alter_user_scram_credentials import AlterUserScramCredentialsResponse
from ottla.protocol.schema import Field, Message, Struct, StructType

ENTRIES_PER_STEP: Final = 256

_PARTITIONS: Final = "topics partitions"
_SHARE_STATE: Final = "topics>results partitions"
_ARRAYS: Final[dict[int, str]] = {
    ApiKey.PRODUCE: "topic_data>responses partition_data>partition_responses",
    ApiKey.FETCH: "topics>responses partitions",
    ApiKey.LIST_OFFSETS: _PARTITIONS,
    ApiKey.METADATA: "topics",
    ApiKey.OFFSET_COMMIT: _PARTITIONS,
    ApiKey.OFFSET_FETCH: "topics partition_indexes>partitions, groups",
    ApiKey.FIND_COORDINATOR: "coordinator_keys>coordinators",
    ApiKey.DESCRIBE_GROUPS: "groups",
    ApiKey.CREATE_TOPICS: "topics",
    ApiKey.DELETE_TOPICS: "topics>responses, topic_names>responses",
    ApiKey.DELETE_RECORDS: _PARTITIONS,
    ApiKey.OFFSET_FOR_LEADER_EPOCH: _PARTITIONS,
    ApiKey.ADD_PARTITIONS_TO_TXN: "v3_and_below_topics>results_by_topic_v3_and_below partitions>results_by_partition",
    ApiKey.WRITE_TXN_MARKERS: "markers topics partition_indexes>partitions",
    ApiKey.TXN_OFFSET_COMMIT: _PARTITIONS,
    ApiKey.CREATE_ACLS: "creations>results",
    ApiKey.DELETE_ACLS: "filters>filter_results",
    ApiKey.DESCRIBE_CONFIGS: "resources>results",
    ApiKey.ALTER_CONFIGS: "resources>responses",
    ApiKey.ALTER_REPLICA_LOG_DIRS: "dirs.topics>results partitions",
    ApiKey.CREATE_PARTITIONS: "topics>results",
    ApiKey.DELETE_GROUPS: "groups_names>results",
    ApiKey.ELECT_LEADERS: "topic_partitions>replica_election_results partitions>partition_result",
    ApiKey.INCREMENTAL_ALTER_CONFIGS: "resources>responses",
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: "topics>responses partitions",
    ApiKey.LIST_PARTITION_REASSIGNMENTS: "topics partition_indexes>partitions",
    ApiKey.ALTER_CLIENT_QUOTAS: "entries",
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: "users>results",
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: "deletions>results, upsertions>results",
    ApiKey.DESCRIBE_PRODUCERS: "topics partition_indexes>partitions",
    ApiKey.DESCRIBE_TRANSACTIONS: "transactional_ids>transaction_states",
    ApiKey.CONSUMER_GROUP_DESCRIBE: "group_ids>groups",
    ApiKey.DESCRIBE_TOPIC_PARTITIONS: "topics",
    ApiKey.SHARE_GROUP_DESCRIBE: "group_ids>groups",
    ApiKey.INITIALIZE_SHARE_GROUP_STATE: _SHARE_STATE,
    ApiKey.READ_SHARE_GROUP_STATE: _SHARE_STATE,
    ApiKey.WRITE_SHARE_GROUP_STATE: _SHARE_STATE,
    ApiKey.DELETE_SHARE_GROUP_STATE: _SHARE_STATE,
    ApiKey.READ_SHARE_GROUP_STATE_SUMMARY: _SHARE_STATE,
    ApiKey.STREAMS_GROUP_DESCRIBE: "group_ids>groups",
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: "groups",
}
"""The nested arrays that a response mirrors, outermost first, as `request_field>response_field` or their shared name.
Commas separate independent arrays, and a dot flattens a level that only the request has."""

_NAMES: Final = ("name", "topic", "topic_name", "user", "group_id", "key", "transactional_id")
_NUMBERS: Final = ("index", "partition", "partition_index", "partition_id")
_IDENTIFIERS: Final[dict[str, Sequence[str]]] = {
    **dict.fromkeys(_NAMES, _NAMES),
    **dict.fromkeys(_NUMBERS, _NUMBERS),
    **{name: (name,) for name in ("topic_id", "resource_type", "resource_name", "producer_id", "entity")},
}
"""The fields that identify a response entry, with the names that they may have in the request."""

_UNKNOWN_NUMBERS: Final = frozenset(
    {"base_offset", "high_watermark", "low_watermark", "committed_offset", "producer_epoch", "node_id", "port"}
)
_WITHOUT_MESSAGE: Final = frozenset(
    {
        ApiKey.PRODUCE,
        ApiKey.DESCRIBE_CLIENT_QUOTAS,
        ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS,
        ApiKey.CONSUMER_GROUP_HEARTBEAT,
        ApiKey.SHARE_GROUP_HEARTBEAT,
        ApiKey.SHARE_FETCH,
        ApiKey.SHARE_ACKNOWLEDGE,
        ApiKey.STREAMS_GROUP_HEARTBEAT,
    }
)
_OVERRIDES: Final[dict[int, dict[str, object]]] = {
    ApiKey.FETCH: {"records": b""},
    ApiKey.JOIN_GROUP: {"protocol_name": None},
    ApiKey.DESCRIBE_CLIENT_QUOTAS: {"entries": None},
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: {"user": ""},
}
"""Other fields that Kafka sets when it fails a request."""


def error_response(request: Message, version: int, error: KafkaError) -> Message:
    """Return the response that fails all of `request` with `error`.

    Raises:
        CloseConnection: For Produce with acks=0, which has no other way to report an error.
    """
    return run_to_completion(error_response_in_steps(request, version, error))


def error_response_in_steps(request: Message, version: int, error: KafkaError) -> Steps[Message]:
    """As `error_response`, for requests of any size."""
    key = cast(int, type(request).SCHEMA.key)
    if getattr(request, "acks", None) == 0:
        raise CloseConnection
    values: dict[str, object] = {
        **dict.fromkeys(_UNKNOWN_NUMBERS, -1),
        "error_code": error.code,
        "partition_error_code": error.code,
        "error_message": None if key in _WITHOUT_MESSAGE else str(error),
        **_OVERRIDES.get(key, {}),
    }
    builder = _Builder(version, values)
    response_type = API[key].response
    response = response_type(**builder.constants(response_type))
    for path in _ARRAYS.get(key, "").split(","):
        yield from builder.mirror([request], [response], path.split())
    if isinstance(response, AlterUserScramCredentialsResponse):  # one result per user, not per credential
        response.results = list({result.user: result for result in response.results}.values())
    return response


class _Builder(NamedTuple):
    version: int
    values: dict[str, object]

    def fields(self, struct: StructType) -> dict[str, Field]:
        return {field.name: field for field in struct.SCHEMA.fields if self.version in field.versions}

    def constants(self, struct: StructType) -> dict[str, Any]:
        """Return those of `values` that a struct can hold in this version."""
        return {
            name: self.values[name]
            for name, field in self.fields(struct).items()
            if name in self.values and (self.values[name] is not None or self.version in field.nullable)
        }

    def mirror(self, sources: list[Any], targets: list[Struct], path: list[str]) -> Steps[None]:
        """Give each target an entry for every item of its source, one level of `path` at a time."""
        if not path or not targets:
            return
        source_name, _, target_name = path[0].partition(">")
        array = self.fields(type(targets[0])).get(target_name or source_name)
        if array is None:
            return
        entry_type = cast(StructType, array.of)
        constants = self.constants(entry_type)
        identifiers = [name for name in self.fields(entry_type) if name in _IDENTIFIERS]
        items, entries = [], []
        for source, target in zip(sources, targets, strict=True):
            for item in _items(source, source_name):
                items.append(item)
                entries.append(entry_type(**(_identity(item, identifiers) | constants)))
                getattr(target, array.name).append(entries[-1])
                if len(entries) % ENTRIES_PER_STEP == 0:
                    yield
        yield from self.mirror(items, entries, path[1:])


def _items(source: Struct, dotted_name: str) -> list[Any]:
    items: list[Any] = [source]
    for name in dotted_name.split("."):
        items = [inner for outer in items for inner in getattr(outer, name) or ()]
    return items


def _identity(item: object, identifiers: list[str]) -> dict[str, Any]:
    """Return the identifying fields for the entry of `item`, which is a struct, a name or a partition number."""
    if not isinstance(item, Struct):
        return {identifiers[0]: item}
    return {
        name: value
        for name in identifiers
        for alias in _IDENTIFIERS[name]
        if (value := getattr(item, alias, None)) is not None
    }
