"""Replication factors that a cluster is too small for. Shared by the broker and `ottla ready`."""

from collections.abc import Container, Mapping
from typing import Final

from ottla.model import OFFSETS_TOPIC, TRANSACTION_TOPIC

OFFSETS_FACTOR: Final = "offsets.topic.replication.factor"
SHARE_STATE_FACTOR: Final = "share.coordinator.state.topic.replication.factor"
REPLICATION_FACTORS: Final = {
    OFFSETS_FACTOR: (OFFSETS_TOPIC, "no group can form"),
    "transaction.state.log.replication.factor": (TRANSACTION_TOPIC, "no transaction can begin"),
    SHARE_STATE_FACTOR: ("__share_group_state", "no share group can consume"),
    "default.replication.factor": (None, "no topic can be created with default settings"),
}
"""For each setting, the internal topic that it applies to and the consequence of too high a value."""


def replication_problems(factors: Mapping[str, int], broker_count: int, topics: Container[str]) -> list[str]:
    """Describe each of `factors` that exceeds `broker_count`, unless its topic is already among `topics`."""
    return [
        f"{consequence}: {name} is {factors[name]}, but the cluster has {broker_count} broker(s); "
        "start the missing brokers or, if there are none, lower it and restart"
        for name, (topic, consequence) in REPLICATION_FACTORS.items()
        if factors.get(name, 0) > broker_count and (topic is None or topic not in topics)
    ]
