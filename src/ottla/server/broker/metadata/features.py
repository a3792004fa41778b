"""Supported feature levels, and the record versions for each metadata.version.

The values are those found in directories written by Kafka 4.4.0.
"""

from typing import Final, NamedTuple

METADATA_VERSION: Final = "metadata.version"
ELIGIBLE_LEADER_REPLICAS: Final = "eligible.leader.replicas.version"
KRAFT_VERSION: Final = "kraft.version"

ELIGIBLE_LEADER_REPLICAS_METADATA_VERSION: Final = 23
"""The first level with eligible leader replicas (4.0-IV1)."""
SCRAM_METADATA_VERSION: Final = 11
"""The first level with SCRAM credentials (3.5-IV2)."""

# The levels of metadata.version at which a record gained a version.
_BROKER_MIGRATION: Final = 8  # 3.4-IV0
_DIRECTORY_ASSIGNMENT: Final = 17  # 3.7-IV2
_CORDONED_LOG_DIRS: Final = 30  # 4.3-IV0


class FeatureRange(NamedTuple):
    """The supported levels of a feature, inclusive."""

    min_level: int
    max_level: int


SUPPORTED_FEATURES: Final = frozendict(
    {
        METADATA_VERSION: FeatureRange(7, 33),
        ELIGIBLE_LEADER_REPLICAS: FeatureRange(0, 1),
        "group.version": FeatureRange(0, 1),
        KRAFT_VERSION: FeatureRange(0, 1),
        "share.version": FeatureRange(0, 2),
        "streams.version": FeatureRange(0, 1),
        "transaction.version": FeatureRange(0, 2),
    }
)

FORMAT_LEVELS: Final = frozendict(
    {
        METADATA_VERSION: 33,
        ELIGIBLE_LEADER_REPLICAS: 1,
        "group.version": 1,
        "share.version": 2,
        "streams.version": 1,
        "transaction.version": 2,
    }
)
"""The levels of a new directory, in the order in which Kafka writes them."""


def register_broker_version(metadata_version: int) -> int:
    """Version of RegisterBrokerRecord to write."""
    if metadata_version >= _CORDONED_LOG_DIRS:
        return 4
    if metadata_version >= _DIRECTORY_ASSIGNMENT:
        return 3
    return 2 if metadata_version >= _BROKER_MIGRATION else 1


def partition_version(metadata_version: int) -> int:
    """Version of PartitionRecord and PartitionChangeRecord to write."""
    if metadata_version >= ELIGIBLE_LEADER_REPLICAS_METADATA_VERSION:
        return 2
    return 1 if metadata_version >= _DIRECTORY_ASSIGNMENT else 0


def registration_change_version(is_shutdown_change: bool) -> int:
    """Version of BrokerRegistrationChangeRecord: Kafka writes the lowest that has the changed field."""
    return 1 if is_shutdown_change else 0
