"""What a view needs to know about how long its topic keeps records."""

import shlex
from typing import Final, NamedTuple

from ottla.client.admin.configs import ConfigResource
from ottla.client.admin.settings import read_settings
from ottla.client.network.cluster import Cluster
from ottla.common.config.values import INT64_MAX
from ottla.errors import InvalidConfig, KafkaError

TOMBSTONE_SECONDS: Final = 3600
"""A view relies on a tombstone staying in its topic for at most this long. By default it stays for a day."""

_POLICY: Final = "cleanup.policy"
_TOMBSTONE_LIMIT: Final = "delete.retention.ms"
_RECORD_LIMITS: Final = ("retention.ms", "retention.bytes")


class Retention(NamedTuple):
    """The defaults stand for a topic whose settings cannot be read."""

    tombstone_seconds: float = TOMBSTONE_SECONDS
    uncompacted_expiry: str = ""
    """If the topic is not compacted, the settings by which its records expire, as `retention.ms=604800000`."""


async def read_retention(cluster: Cluster, topic: str) -> Retention:
    """Ask the cluster. A view does not need the permission to read settings, so this raises no `KafkaError`."""
    try:
        entries = await read_settings(
            cluster, ConfigResource.topic(topic), [_POLICY, _TOMBSTONE_LIMIT, *_RECORD_LIMITS]
        )
    except KafkaError:
        return Retention()
    values = {name: entry.value or "" for name, entry in entries.items()}
    # Both -1 and the largest number are used for "no limit".
    limits = {name: int(value) for name, value in values.items() if value.isdecimal() and int(value) < INT64_MAX}
    policy = values.get(_POLICY, "")
    only_deletes = "delete" in policy and "compact" not in policy
    expiry = [f"{name}={limits[name]}" for name in _RECORD_LIMITS if only_deletes and name in limits]
    return Retention(min(limits.get(_TOMBSTONE_LIMIT, INT64_MAX) / 1000, TOMBSTONE_SECONDS), ", ".join(expiry))


def check_compaction(topic: str, retention: Retention) -> None:
    """Raise `InvalidConfig` if the topic was probably created with the default settings by mistake."""
    if retention.uncompacted_expiry:
        command = f"ottla topics alter {shlex.quote(topic)} --config cleanup.policy=compact --force"
        raise InvalidConfig(
            f"the topic is not compacted and its records expire ({retention.uncompacted_expiry}), so keys would vanish "
            f"from the view; to keep the last record of each key and delete all other records, run `{command}`; "
            "if keys are meant to expire, pass require_compaction=False"
        )
