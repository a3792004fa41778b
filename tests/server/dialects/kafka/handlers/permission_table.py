"""What Kafka requires for each request. It is written out here, so that a mistake in `served_apis` shows as well.

A row has the API, its permissions in the notation of `Needs`, and the fields of a request that needs them.
"""

from collections.abc import Callable
from typing import NamedTuple

from ottla.acls import Resource
from ottla.common.config.resource_type import ResourceType
from ottla.common.config.topic_settings import MIRROR
from tests.support.batches import batch
from tests.support.streams import subtopology, topology

TOPIC, GROUP, TRANSACTION, VALUE = "guarded-topic", "guarded-group", "guarded-transaction", "guarded-value"
NEW_TOPIC, OPEN = f"{TOPIC}-new", "open"
NAMES = {
    Resource.TOPIC: TOPIC,
    Resource.GROUP: GROUP,
    Resource.TRANSACTIONAL_ID: TRANSACTION,
    Resource.USER: "User:bob",
    Resource.DELEGATION_TOKEN: "*",
}
ACL = {"principal": "User:x", "host": "*", "resource_name": "x", "operation": 3, "permission_type": 3}
ACL |= {"resource_type": 2, "resource_type_filter": 2, "resource_pattern_type": 3, "pattern_type_filter": 3}
COMMON = {"group_id": GROUP, "member_id": "m", "timeout_ms": 5000}
"""Every request has those of these fields that it knows."""


class Targets(NamedTuple):
    """What a request names: the guarded resources, possibly beside others that are open. `topics` maps to ids."""

    topics: dict[str, bytes]
    groups: list[str]
    transactions: list[str]

    def each_topic(self, suffix="", *, partitions=None, **fields):
        """Return an element for each topic, under all the field names that Kafka's messages use."""
        rows = [{"index": 0, "partition": 0, "partition_index": 0, **partitions}] if partitions is not None else [0]
        fields = {"partitions": rows, "partition_data": rows, "partition_indexes": [0], **fields}
        return [
            dict.fromkeys(("name", "topic", "topic_name"), name + suffix) | {"topic_id": topic_id} | fields
            for name, topic_id in self.topics.items()
        ]


class Row(NamedTuple):
    """`reveals` is a text that only a permitted client may receive. If the row `is_filtered`, no error says so."""

    api: str
    needs: str
    fields: Callable[[Targets], dict] = lambda to: {}
    versions: range = range(100)
    reveals: str = ""
    is_filtered: bool = False
    member: str = ""
    """The kind of group that the guarded group must be, with one member. Otherwise it only has offsets."""

    def __str__(self):
        return f"{self.api} {self.needs}".strip()


def since(version):
    return range(version, 100)


def topics(*arguments, **named):
    return lambda to: {"topics": to.each_topic(*arguments, **named)}


def produce(to, transactional_id=None, **of_batch):
    rows = to.each_topic(partitions={"records": batch(b"v", **of_batch)})
    return {"acks": -1, "transactional_id": transactional_id, "topic_data": rows}


def fetch(to):
    return {"max_bytes": 1 << 20, "topics": to.each_topic(partitions={"partition_max_bytes": 1 << 20})}


def coordinator(key_type, keys):
    return {"key_type": key_type, "coordinator_keys": keys}


def configs(resource_type, names, setting):
    changes = [{"name": setting, "value": "50000"}]
    return {"resources": [{"resource_type": resource_type, "resource_name": one, "configs": changes} for one in names]}


def config_rows(api, operation):
    return [
        Row(api, f"{operation} topic", lambda to: configs(ResourceType.TOPIC, to.topics, "retention.ms")),
        Row(
            api, f"{operation} group", lambda to: configs(ResourceType.GROUP, to.groups, "consumer.session.timeout.ms")
        ),
        Row(api, f"{operation} cluster", lambda to: configs(ResourceType.BROKER, ["1"], "max.connections")),
        Row(api, f"{operation} cluster", lambda to: configs(ResourceType.CLIENT_METRICS, ["m"], "interval.ms")),
    ]


def subscription(to):
    return {"subscribed_topic_names": list(to.topics), "rebalance_timeout_ms": 30_000, "topic_partitions": []}


def streams_member(to):
    tasks = {"active_tasks": [], "standby_tasks": [], "warmup_tasks": []}
    return {"topology": topology(subtopology(*to.topics)), "process_id": "p", "rebalance_timeout_ms": 30_000, **tasks}


def group_ids(to):
    return {"group_ids": to.groups}


def each_group(to, wanted):
    return {"groups": [{"group_id": name, "topics": wanted} for name in to.groups]}


def acknowledgement(to):
    batches = [{"first_offset": 0, "last_offset": 0, "acknowledge_types": [1]}]
    return {"share_session_epoch": 1, "topics": to.each_topic(partitions={"acknowledgement_batches": batches})}


def in_transaction(to):
    return {"transactional_id": TRANSACTION, "transaction_timeout_ms": 60_000}


def new_topics(to, **fields):
    return {"topics": to.each_topic("-new", num_partitions=1, replication_factor=1, **fields)}


def share_state(to):
    return {"topics": to.each_topic(partitions={})}


WRITE_TRANSACTION, DESCRIBE_BOTH = "WRITE transactional_id", "DESCRIBE group, DESCRIBE topic"
DESCRIBE_MEMBERS = f"{DESCRIBE_BOTH}, DESCRIBE topic:{OPEN}"  # the member reads both topics
CREATE = f"CREATE topic:{NEW_TOPIC} | CREATE cluster"

TABLE = [
    # Records
    Row("PRODUCE", "WRITE topic", produce),
    Row("PRODUCE", f"{WRITE_TRANSACTION}, WRITE topic",
        lambda to: produce(to, TRANSACTION, producer=(0, 0, 0), is_transactional=True)),
    Row("FETCH", "READ topic", fetch, reveals=VALUE),
    Row("FETCH", "CLUSTER_ACTION cluster", lambda to: fetch(to) | {"replica_id": 2}, range(15)),
    Row("LIST_OFFSETS", "DESCRIBE topic", topics(partitions={"timestamp": -1})),
    Row("OFFSET_FOR_LEADER_EPOCH", "DESCRIBE topic | CLUSTER_ACTION cluster", topics(partitions={})),
    Row("DELETE_RECORDS", "DELETE topic", topics(partitions={"offset": 1})),
    Row("DESCRIBE_PRODUCERS", "READ topic", topics()),
    # Topics and settings
    Row("METADATA", "DESCRIBE topic", topics(topic_id=bytes(16))),
    Row("METADATA", "DESCRIBE topic", topics(name=None), since(12), reveals=TOPIC),
    Row("METADATA", "DESCRIBE topic", lambda to: {"topics": None}, since(1), reveals=TOPIC, is_filtered=True),
    Row("METADATA", f"DESCRIBE topic:{NEW_TOPIC}, {CREATE}", topics("-new", topic_id=bytes(16))),
    Row("DESCRIBE_TOPIC_PARTITIONS", "DESCRIBE topic", topics()),
    Row("DESCRIBE_TOPIC_PARTITIONS", "DESCRIBE topic", reveals=TOPIC, is_filtered=True),
    Row("CREATE_TOPICS", CREATE, new_topics),
    Row("CREATE_TOPICS", f"{CREATE}, CLUSTER_ACTION cluster",
        lambda to: new_topics(to, configs=[{"name": MIRROR, "value": "source"}])),
    Row("CREATE_TOPICS", f"{CREATE}, DESCRIBE_CONFIGS topic:{NEW_TOPIC}",
        lambda to: {"topics": [{"name": NEW_TOPIC, "num_partitions": 1, "replication_factor": 1}]}, since(5),
        reveals="cleanup.policy", is_filtered=True),
    Row("CREATE_PARTITIONS", "ALTER topic", topics(count=2, assignments=None)),
    Row("DELETE_TOPICS", "DELETE topic | DELETE cluster", lambda to: {"topic_names": list(to.topics)}, range(6)),
    Row("DELETE_TOPICS", "DELETE topic | DELETE cluster", topics(name=None), since(6)),
    Row("DELETE_TOPICS", "DESCRIBE topic | DELETE cluster", topics(name=None), since(6), TOPIC, is_filtered=True),
    *config_rows("DESCRIBE_CONFIGS", "DESCRIBE_CONFIGS"),
    *config_rows("ALTER_CONFIGS", "ALTER_CONFIGS"),
    *config_rows("INCREMENTAL_ALTER_CONFIGS", "ALTER_CONFIGS"),
    # Groups
    Row("FIND_COORDINATOR", "DESCRIBE group", lambda to: {"key": GROUP}, range(4)),
    Row("FIND_COORDINATOR", "DESCRIBE group", lambda to: coordinator(0, to.groups), since(4)),
    *(Row(api, "READ group") for api in ("JOIN_GROUP", "SYNC_GROUP", "HEARTBEAT", "LEAVE_GROUP")),
    Row("OFFSET_COMMIT", "READ group, READ topic", lambda to: topics(partitions={})(to) | {"member_id": ""}),
    Row("OFFSET_FETCH", DESCRIBE_BOTH, topics(), range(8)),
    Row("OFFSET_FETCH", DESCRIBE_BOTH, lambda to: each_group(to, to.each_topic()), since(8)),
    Row("OFFSET_FETCH", DESCRIBE_BOTH, lambda to: {"topics": None}, range(2, 8), TOPIC, is_filtered=True),
    Row("OFFSET_FETCH", DESCRIBE_BOTH, lambda to: each_group(to, None), range(8, 10), TOPIC, is_filtered=True),
    Row("OFFSET_DELETE", "DELETE group, READ topic", topics(partitions={})),
    Row("DESCRIBE_GROUPS", "DESCRIBE group", lambda to: {"groups": to.groups}),
    Row("LIST_GROUPS", "DESCRIBE group | DESCRIBE cluster", reveals=GROUP, is_filtered=True),
    Row("DELETE_GROUPS", "DELETE group", lambda to: {"groups_names": to.groups}),
    Row("CONSUMER_GROUP_HEARTBEAT", "READ group, DESCRIBE topic", subscription),
    Row("CONSUMER_GROUP_DESCRIBE", DESCRIBE_MEMBERS, group_ids, reveals=TOPIC, member="consumer"),
    Row("STREAMS_GROUP_HEARTBEAT", "READ group, DESCRIBE topic", streams_member),
    Row("STREAMS_GROUP_DESCRIBE", DESCRIBE_MEMBERS, group_ids, reveals=TOPIC, member="streams"),
    Row("STREAMS_GROUP_TOPOLOGY_DESCRIPTION_UPDATE", "READ group"),
    # Share groups
    Row("SHARE_GROUP_HEARTBEAT", "READ group, DESCRIBE topic", subscription),
    Row("SHARE_GROUP_DESCRIBE", DESCRIBE_MEMBERS, group_ids, reveals=TOPIC, member="share"),
    Row("SHARE_FETCH", "READ group, READ topic", lambda to: fetch(to) | {"max_records": 1}, member="share"),
    Row("SHARE_ACKNOWLEDGE", "READ group, READ topic", acknowledgement, member="share"),
    Row("DESCRIBE_SHARE_GROUP_OFFSETS", DESCRIBE_BOTH, lambda to: each_group(to, to.each_topic()), member="share"),
    Row("DESCRIBE_SHARE_GROUP_OFFSETS", DESCRIBE_BOTH, lambda to: each_group(to, None), reveals=TOPIC,
        is_filtered=True, member="share"),
    Row("ALTER_SHARE_GROUP_OFFSETS", "READ group, READ topic", topics(partitions={}), member="former share"),
    Row("DELETE_SHARE_GROUP_OFFSETS", "DELETE group, READ topic", topics(), member="former share"),
    Row("FIND_COORDINATOR", "CLUSTER_ACTION cluster", lambda to: coordinator(2, [f"g:{'A' * 22}:0"]), since(6)),
    *(Row(f"{verb}_SHARE_GROUP_STATE", "CLUSTER_ACTION cluster", share_state)
      for verb in ("INITIALIZE", "READ", "WRITE", "DELETE")),
    Row("READ_SHARE_GROUP_STATE_SUMMARY", "CLUSTER_ACTION cluster", share_state),
    # Transactions
    Row("FIND_COORDINATOR", "DESCRIBE transactional_id", lambda to: {"key": TRANSACTION, "key_type": 1}, range(1, 4)),
    Row("FIND_COORDINATOR", "DESCRIBE transactional_id", lambda to: coordinator(1, to.transactions), since(4)),
    Row("INIT_PRODUCER_ID", WRITE_TRANSACTION, in_transaction),
    Row("INIT_PRODUCER_ID", "WRITE topic:* | IDEMPOTENT_WRITE cluster", lambda to: {"transactional_id": None}),
    Row("ADD_PARTITIONS_TO_TXN", f"{WRITE_TRANSACTION}, WRITE topic",
        lambda to: {"v3_and_below_transactional_id": TRANSACTION, "v3_and_below_topics": to.each_topic()}, range(4)),
    Row("ADD_PARTITIONS_TO_TXN", "CLUSTER_ACTION cluster",
        lambda to: {"transactions": [in_transaction(to) | topics()(to)]}, since(4)),
    Row("ADD_OFFSETS_TO_TXN", f"{WRITE_TRANSACTION}, READ group", in_transaction),
    Row("TXN_OFFSET_COMMIT", f"{WRITE_TRANSACTION}, READ group, READ topic",
        lambda to: in_transaction(to) | topics(partitions={})(to) | {"member_id": ""}),
    Row("END_TXN", WRITE_TRANSACTION, in_transaction),
    Row("WRITE_TXN_MARKERS", "CLUSTER_ACTION cluster | ALTER cluster", lambda to: {"markers": [topics()(to)]}),
    Row("DESCRIBE_TRANSACTIONS", "DESCRIBE transactional_id", lambda to: {"transactional_ids": to.transactions}),
    Row("DESCRIBE_TRANSACTIONS", "DESCRIBE transactional_id, DESCRIBE topic",
        lambda to: {"transactional_ids": [TRANSACTION]}, reveals=TOPIC, is_filtered=True),
    Row("LIST_TRANSACTIONS", "DESCRIBE transactional_id", reveals=TRANSACTION, is_filtered=True),
    # Tokens. The broker has one of bob's.
    Row("CREATE_DELEGATION_TOKEN", "CREATE_TOKENS user",
        lambda to: {"owner_principal_type": "User", "owner_principal_name": "bob"}, since(3)),
    Row("CREATE_DELEGATION_TOKEN", ""),
    Row("DESCRIBE_DELEGATION_TOKEN", "DESCRIBE delegation_token | DESCRIBE_TOKENS user", lambda to: {"owners": None},
        reveals="bob", is_filtered=True),
    # The cluster
    *(Row(api, "DESCRIBE cluster") for api in (
        "LIST_PARTITION_REASSIGNMENTS", "DESCRIBE_USER_SCRAM_CREDENTIALS", "DESCRIBE_QUORUM")),
    Row("DESCRIBE_LOG_DIRS", "DESCRIBE cluster", lambda to: {"topics": None}, reveals=TOPIC, is_filtered=True),
    *(Row(api, "DESCRIBE_CONFIGS cluster") for api in ("DESCRIBE_CLIENT_QUOTAS", "LIST_CONFIG_RESOURCES")),
    Row("ALTER_CLIENT_QUOTAS", "ALTER_CONFIGS cluster", lambda to: {"entries": [{}]}),
    Row("DESCRIBE_ACLS", "DESCRIBE cluster", lambda to: ACL),
    Row("CREATE_ACLS", "ALTER cluster", lambda to: {"creations": [ACL]}),
    Row("DELETE_ACLS", "ALTER cluster", lambda to: {"filters": [ACL]}),
    Row("ALTER_USER_SCRAM_CREDENTIALS", "ALTER cluster", lambda to: {"deletions": [{"name": "alice", "mechanism": 1}]}),
    Row("ALTER_REPLICA_LOG_DIRS", "ALTER cluster", lambda to: {"dirs": [{"path": "/none"} | topics()(to)]}),
    Row("ELECT_LEADERS", "ALTER cluster", lambda to: {"topic_partitions": to.each_topic()}),
    *(Row(api, "ALTER cluster") for api in (
        "ALTER_PARTITION_REASSIGNMENTS", "UPDATE_FEATURES", "UNREGISTER_BROKER", "UNREGISTER_CONTROLLER",
        "ADD_RAFT_VOTER", "REMOVE_RAFT_VOTER")),
    # Open to every client. Renewing or expiring a token needs its secret and a part in it instead.
    *(Row(api, "") for api in (
        "API_VERSIONS", "SASL_HANDSHAKE", "SASL_AUTHENTICATE", "DESCRIBE_CLUSTER", "GET_TELEMETRY_SUBSCRIPTIONS",
        "PUSH_TELEMETRY", "RENEW_DELEGATION_TOKEN", "EXPIRE_DELEGATION_TOKEN")),
]  # fmt: skip
