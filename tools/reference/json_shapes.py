"""The schema of each command's `--json` output. The reference page shows it and a test enforces it.

Fields may be added but never renamed. A shape is the JSON with types instead of values: `text`, `number`, `yes/no` or
`any`, followed by `?` if nullable. `[x]` is a list of x, and `"*"` is any field name.
"""

from typing import Final

type Shape = str | list["Shape"] | dict[str, "Shape"]

OUTCOMES: Final[Shape] = [{"name": "text", "error": "text?"}]
RANGE: Final[Shape] = ["number"]
PLACE: Final[dict[str, Shape]] = {"topic": "text", "partition": "number"}
RECORD: Final[dict[str, Shape]] = {
    **PLACE,
    "offset": "number",
    "timestamp_ms": "number",
    "key": "text?",
    "value": "text?",
    "headers": [{"name": "text", "value": "text?"}],
}
BACKUP: Final[dict[str, Shape]] = {
    "backup": "text",
    "time_ms": "number?",
    "cluster_id": "text?",
    "files": "number?",
    "size_bytes": "number?",
    "findings": [{"path": "text", "problem": "text"}],
}
SCHEMA_USED: Final[Shape] = {"id": "any", "type": "text"}
SCHEMA_VERSION: Final[dict[str, Shape]] = {"subject": "text", "version": "number", "id": "number", "type": "text"}
TOPIC: Final[dict[str, Shape]] = {"topic": "text", "topic_id": "text"}
GROUP: Final[dict[str, Shape]] = {
    "group": "text",
    "type": "text",
    "protocol_type": "text",
    "state": "text",
    "assignor": "text?",
    "group_epoch": "number?",
    "assignment_epoch": "number?",
}
ACL: Final[dict[str, Shape]] = dict.fromkeys(
    ("principal", "operation", "resource", "name", "pattern", "permission", "host"), "text"
)
LATENCIES: Final[Shape] = dict.fromkeys(("avg", "p50", "p90", "p95", "p99", "p99.9", "max"), "number")
RATES: Final[dict[str, Shape]] = {"seconds": "number", "records_per_second": "number", "mb_per_second": "number"}
FINDING: Final[dict[str, Shape]] = {"path": "text", "problem": "text", "loses_bytes": "number", "saved_as": "text?"}
MIGRATED: Final[Shape] = {
    "cluster_id": "text",
    "partitions": "number",
    "total_bytes": "number",
    "reused_bytes": "number",
}
MIRRORED: Final[Shape] = {
    **PLACE,
    "state": "text",
    **dict.fromkeys(("end_offset", "source_end_offset", "lag", "lag_seconds"), "number?"),
    "problem": "text?",
}

SHAPES: Final[dict[str, Shape]] = {
    "topics create": [
        {
            "topic": "text",
            "topic_id": "text?",
            "partitions": "number?",
            "replication_factor": "number?",
            "error": "text?",
        }
    ],
    "security init": {"bootstrap": "text", "files": ["text"]},
    **{f"host {verb}": {"files": ["text"]} for verb in ("init", "certificate", "alerts", "backup", "restore")},
    "host snapshots": [{"id": "text", "time_ms": "number", "host": "text"}],
    "topics list": [
        {
            **TOPIC,
            "is_internal": "yes/no",
            "partitions": "number",
            "replication_factor": "number",
            "size_bytes": "number?",
        }
    ],
    "topics describe": [
        {
            **TOPIC,
            "is_internal": "yes/no",
            "partitions": [
                {
                    "partition": "number",
                    "leader": "number?",
                    "leader_epoch": "number",
                    "replicas": ["number"],
                    "isr": ["number"],
                    "offline_replicas": ["number"],
                    "beginning_offset": "number?",
                    "end_offset": "number?",
                }
            ],
            "replication_factor": "number",
            "configs": {"*": "text?"},
            "required_groups": [
                {
                    "group": "text",
                    "unread": "number?",
                    "has_offsets": "yes/no?",
                    "error": "text?",
                    "missed": "number",
                    "deleted_before_start": "number",
                    "blocked": "yes/no",
                }
            ],
        }
    ],
    "topics alter": OUTCOMES,
    "topics grow": OUTCOMES,
    "topics trim": [{**PLACE, "previous_beginning_offset": "number", "beginning_offset": "number?", "error": "text?"}],
    "topics erase": {
        "topic": "text",
        "keys": [{"key": "text?", "key_hex": "text", "was_found": "yes/no", "erased_values": "number"}],
        "remaining_copies": ["text"],
    },
    "topics delete": OUTCOMES,
    "topics offsets": [{**PLACE, "beginning_offset": "number?", "end_offset": "number?", "offset_at_time": "number?"}],
    "produce": {
        "topic": "text",
        "records": "number",
        "failed": "number",
        "bytes": "number",
        "seconds": "number",
        "records_per_second": "number",
        "partitions": [
            {
                "partition": "number",
                "records": "number",
                "bytes": "number",
                "first_offset": "number?",
                "last_offset": "number?",
            }
        ],
        "error": "text?",
    },
    "produce --dry-run": {
        "topic": "text",
        "records": "number",
        "fields": ["text"],
        "first": {"key": "text?", "value": "text?"},
        "last": {"key": "text?", "value": "text?"},
    },
    "consume": {
        **RECORD,
        "key": "any",
        "value": "any",
        **dict.fromkeys(("key_schema", "value_schema"), SCHEMA_USED),
        **dict.fromkeys(("key_error", "value_error"), "text"),
    },
    "sql": {"*": "any"},
    "export": {
        "topic": "text",
        "file": "text",
        "rows": "number",
        "partitions": [{"partition": "number", "start": "number", "end": "number"}],
    },
    "schemas register": {**SCHEMA_VERSION, "is_new": "yes/no"},
    "schemas compatibility": {"subject": "text?", "compatibility": "text"},
    "schemas list": [{**SCHEMA_VERSION, "is_deleted": "yes/no"}],
    "schemas versions": [{**SCHEMA_VERSION, "is_deleted": "yes/no"}],
    "schemas show": {
        "subject": "text?",
        "version": "number?",
        "id": "number?",
        "type": "text",
        "guid": "text?",
        "references": [{"name": "text", "subject": "text", "version": "number"}],
        "schema": "text",
    },
    "schemas check": {"subject": "text", "is_compatible": "yes/no", "messages": ["text"]},
    "schemas diff": {"old": "text", "new": "text", "lines": ["text"]},
    "schemas delete": {"subject": "text", "versions": ["number"], "is_permanent": "yes/no", "is_applied": "yes/no"},
    "groups list": [
        {
            "group": "text",
            "type": "text",
            "protocol_type": "text",
            "state": "text",
            "lag": "number?",
            "partitions_without_commit": "number?",
            "missed": "number",
            "deleted_before_start": "number",
            "blocked": "yes/no",
        }
    ],
    "groups describe": [
        {
            **GROUP,
            "members": "number",
            "lag": "number?",
            "missed": "number?",
            "deleted_before_start": "number",
            "unread": "number?",
            "blocked": "yes/no",
            "causes": [{"kind": "text", "message": "text", "transactional_id": "text?", "start_time_ms": "number?"}],
            "partitions": [
                {
                    **PLACE,
                    "committed_offset": "number?",
                    "beginning_offset": "number?",
                    "high_watermark": "number?",
                    "lag": "number?",
                    "missed": "number?",
                    "metadata": "text",
                    "member_id": "text?",
                }
            ],
        }
    ],
    "groups members": {
        **GROUP,
        "members": [
            {
                "member_id": "text",
                "instance_id": "text?",
                "client_id": "text",
                "host": "text",
                "member_epoch": "number?",
                "protocol": "text",
                "assignment": [PLACE],
                "target": [PLACE],
                "active_tasks": ["text"],
                "standby_tasks": ["text"],
            }
        ],
    },
    "groups reset": [{**PLACE, "committed_offset": "number?", "new_offset": "number", "error": "text?"}],
    "groups forget": OUTCOMES,
    "groups delete": OUTCOMES,
    "transactions list": [
        {"transactional_id": "text", "state": "text", "producer_id": "number", "coordinator_id": "number"}
    ],
    "transactions find-hanging": [
        {
            "topic": "text",
            "partition": "number",
            "start_offset": "number",
            "producer_id": "number",
            "producer_epoch": "number",
        }
    ],
    "transactions describe": [
        {
            "transactional_id": "text",
            "state": "text",
            "producer_id": "number",
            "producer_epoch": "number",
            "timeout_ms": "number",
            "start_time_ms": "number?",
            "partitions": [PLACE],
        }
    ],
    "transactions abort": OUTCOMES,
    "configs get": [
        {
            "name": "text",
            "value": "text?",
            "source": "text",
            "is_read_only": "yes/no",
            "is_sensitive": "yes/no",
        }
    ],
    "configs set": OUTCOMES,
    "configs unset": OUTCOMES,
    "configs explain": [{"name": "text", "scope": "text", "facts": "text", "documentation": "text"}],
    "acls add": [{**ACL, "error": "text?"}],
    "acls list": [ACL],
    "acls delete": [{**ACL, "error": "text?"}],
    "acls explain": {"is_allowed": "yes/no", "reason": "text", "acl": ACL},
    "users set": OUTCOMES,
    "users list": [{"user": "text", "mechanism": "text", "iterations": "number"}],
    "users delete": OUTCOMES,
    "quotas set": OUTCOMES,
    "quotas list": [{"user": "text?", "client_id": "text?", "ip": "text?", "quota": "text", "value": "number"}],
    "quotas unset": OUTCOMES,
    "cluster health": {
        "cluster_id": "text",
        "state": "text",
        "brokers": [
            {"node_id": "number", "address": "text?", "state": "text", "partitions": "number", "version": "text?"}
        ],
        "partitions": "number",
        "problems": ["text"],
        "has_synchronous_standby": "yes/no",
        **dict.fromkeys(("segments", "segment_bytes", "wal_rows", "garbage_objects"), "number"),
        "warnings": ["text"],
        "cap_bytes": "number?",
        **dict.fromkeys(("size_bytes", "occupied_bytes", "table_bytes"), "number"),
    },
    "cluster check": {
        **dict.fromkeys(("partitions", "objects", "unreferenced_objects"), "number"),
        "findings": [{"partition": "text", "problem": "text"}],
    },
    "cluster import": MIGRATED,
    "cluster export": MIGRATED,
    "cluster accept-loss": {
        "cluster_id": "text",
        "previous_state": "text",
        "losses": [{"partition": "text", "first_offset": "number", "last_offset": "number", "effect": "text"}],
        "held_objects": "number",
    },
    "cluster move-store": {"cluster_id": "text", **dict.fromkeys(("objects", "total_bytes", "reused_bytes"), "number")},
    "cluster remove-broker": {"node_id": "number", "remaining_brokers": ["number"]},
    "cluster": {
        "cluster_id": "text?",
        "controller_id": "number?",
        "brokers": [{"node_id": "number", "host": "text", "port": "number", "rack": "text?"}],
        "features": {"*": {"level": "number", "min_supported": "number?", "max_supported": "number?"}},
        "versions": [{"key": "number", "api": "text?", "served": RANGE, "known": RANGE}],
    },
    "ping": [
        {
            "address": "text",
            "cluster_id": "text?",
            "brokers": "number",
            "advertised": ["text"],
            "connect_ms": "number",
            "round_trip_ms": {"min": "number", "median": "number", "max": "number"},
            "versions": {"*": RANGE},
        }
    ],
    "ready": {"is_ready": "yes/no", "seconds": "number"},
    "decode": {
        "records": [
            {"offset": "number", "timestamp": "number", "key": "text?", "value": "text?", "headers": [["text?"]]}
        ],
        "position": "number",
        "lag": "number?",
        "next_fetch_offset": "number",
        "error": "text",
    },
    "commitlog append": {"offset": "number"},
    "commitlog read": {"offset": "number", "value": "text"},
    "commitlog verify": {"records": "number", "valid_bytes": "number", "size_bytes": "number", "problem": "text?"},
    "commitlog import": {**PLACE, "records": "number"},
    "commitlog export": {"file": "text", "records": "number"},
    "perf produce": {"records": "number", "size_bytes": "number", **RATES, "latency_ms": LATENCIES},
    "perf consume": {"records": "number", **RATES},
    "perf latency": {
        "records": "number",
        "rate": "number",
        "unit": "text",
        "acknowledged": LATENCIES,
        "received": LATENCIES,
    },
    "mirror grant": [{"side": "text", **ACL, "error": "text?"}],
    "mirror run": {
        "topics": "number",
        "partitions": "number",
        "copied_bytes": "number",
        "is_promoted": "yes/no",
        "problems": ["text"],
        "preview": {
            "topics": [{"topic": "text", "is_new": "yes/no", "partitions": "number", "offsets": "number?"}],
            "groups": ["text"],
            "acls": "number",
            "quotas": "number",
            "not_copied": [{"kind": "text", "name": "text", "reason": "text"}],
        },
    },
    "mirror status": [MIRRORED],
    "mirror promote": {
        "topics": ["text"],
        "partitions": [MIRRORED],
        "aborted_transactions": [{**PLACE, "producer_id": "number", "start_offset": "number"}],
        "problems": ["text"],
    },
    "backup create": {**BACKUP, "shared_bytes": "number", "offline_partitions": ["text"]},
    "backup verify": BACKUP,
    "backup restore": {
        **BACKUP,
        "data": ["text"],
        "settings": ["text"],
    },
    "backup report-failure": {"file": "text"},
    "storage info": {
        "directory": "text",
        "cluster_id": "text?",
        "node_id": "number?",
        "directory_id": "text?",
        "was_left_cleanly": "yes/no",
        "problem": "text",
        "partitions": [
            {
                "partition": "text",
                "topic_id": "text?",
                "segments": "number",
                "bytes": "number",
                "first_offset": "number?",
                "recovery_point": "number?",
            }
        ],
    },
    "storage verify": [FINDING],
    "storage repair": [{**FINDING, "is_mended": "yes/no"}],
    "profiles set": OUTCOMES,
    "profiles list": [{"name": "text", "file": "text"}],
    "profiles show": {"*": "text?"},
    "profiles delete": OUTCOMES,
    "dump-log": {"file": "text", "*": "any"},
}

LINES: Final = ("consume", "sql", "commitlog append", "commitlog read", "dump-log")
"""Commands that print one document per line."""

OFTEN_ABSENT: Final = {
    "consume": ("key_schema", "value_schema", "key_error", "value_error"),
    "topics list": ("size_bytes",),
    "topics offsets": ("offset_at_time",),
    "topics describe": ("missed", "deleted_before_start", "blocked"),
    "groups list": ("lag", "partitions_without_commit", "missed", "deleted_before_start", "blocked"),
    "groups describe": ("deleted_before_start", "unread", "blocked"),
    "decode": ("error",),
    "backup restore": ("data", "settings"),
    "storage info": ("problem",),
    "storage repair": ("is_mended",),
}
"""Fields that appear only when requested or applicable."""

BASE64_SUFFIX: Final = "_base64"
"""Suffix of a key or value field that is base64-encoded because it is not UTF-8."""


def format_shape(shape: Shape) -> str:
    """Format a shape for the reference page."""
    if isinstance(shape, str):
        return shape
    if isinstance(shape, list):
        return f"[{', '.join(map(format_shape, shape))}]"
    fields = ", ".join(f'"{name}": {format_shape(one)}' for name, one in shape.items())
    return f"{{{fields}}}"
