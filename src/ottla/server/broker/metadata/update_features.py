"""UpdateFeatures (KIP-584, KIP-778). A request is applied entirely or not at all."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from ottla.common.config.broker_changes import MIN_INSYNC_REPLICAS
from ottla.common.config.resource_type import ResourceType
from ottla.errors import InvalidUpdateVersion
from ottla.server.broker.metadata.create_topics import config_records
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.features import (
    ELIGIBLE_LEADER_REPLICAS,
    ELIGIBLE_LEADER_REPLICAS_METADATA_VERSION,
    KRAFT_VERSION,
    METADATA_VERSION,
    SUPPORTED_FEATURES,
)
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.metadata.records import FeatureLevelRecord, MetadataRecord


class UpgradeType(IntEnum):
    """The allowed direction of a change, by wire code."""

    UPGRADE = 1
    SAFE_DOWNGRADE = 2
    UNSAFE_DOWNGRADE = 3


@dataclass(frozen=True, slots=True)
class FeatureUpdate:
    """A requested level; 0 disables the feature. `upgrade_type` is an unvalidated wire code."""

    name: str
    level: int
    upgrade_type: int


RECORDED_ELSEWHERE: Final = (KRAFT_VERSION,)
"""Features stored in control records, which are written only when a directory is formatted."""


def decide_update_features(
    view: MetadataView, updates: Sequence[FeatureUpdate], *, kraft_version: int, min_insync_replicas: int
) -> Decision[Sequence[str]]:
    """Return the records and the names of the updated features.

    `kraft_version` is the log's level, and `min_insync_replicas` this broker's setting. Raises `InvalidUpdateVersion`
    for the first invalid update.
    """
    levels = {**view.features, KRAFT_VERSION: kraft_version}
    wanted: dict[str, int] = {}
    for update in updates:
        if update.name in wanted:
            raise InvalidUpdateVersion(f"The request names the feature {update.name} more than once.")
        _check(update, levels.get(update.name, 0))
        if view.is_clustered:
            _check_brokers(view, update)
        wanted[update.name] = update.level
    _check_dependencies(levels | wanted)
    records: list[MetadataRecord] = [
        FeatureLevelRecord(name=name, feature_level=level)
        for name, level in wanted.items()
        if name not in RECORDED_ELSEWHERE
    ]
    if wanted.get(ELIGIBLE_LEADER_REPLICAS, 0) > levels.get(ELIGIBLE_LEADER_REPLICAS, 0):
        records += _pin_min_insync_replicas(view, min_insync_replicas)
    return Decision(records, list(wanted))


def _check(update: FeatureUpdate, current: int) -> None:
    """Raise `InvalidUpdateVersion` unless the feature may change from `current` to the requested level."""
    what = f"{update.name} cannot be set to {update.level}"
    if update.upgrade_type not in tuple(UpgradeType):
        raise InvalidUpdateVersion(f"{what}: unknown upgrade type {update.upgrade_type}.")
    if update.level < 0:
        raise InvalidUpdateVersion(f"{what}: levels start at 0.")
    supported = SUPPORTED_FEATURES.get(update.name)
    if supported is None:
        raise InvalidUpdateVersion(f"{what}: there is no such feature.")
    if not supported.min_level <= update.level <= supported.max_level:
        raise InvalidUpdateVersion(f"{what}: this broker has levels {supported.min_level} to {supported.max_level}.")
    if update.level >= current:
        return
    if update.upgrade_type == UpgradeType.UPGRADE:
        raise InvalidUpdateVersion(f"{what}: it is at {current}, and a downgrade was not requested.")
    if update.name in (METADATA_VERSION, KRAFT_VERSION):
        raise InvalidUpdateVersion(f"{what}: it is at {current}, and a downgrade could lose metadata.")


def _check_brokers(view: MetadataView, update: FeatureUpdate) -> None:
    for broker in view.brokers():
        ranges = {one.name: (one.min_supported_version, one.max_supported_version) for one in broker.features}
        low, high = ranges.get(update.name, (0, 0))
        if not low <= update.level <= high:
            raise InvalidUpdateVersion(
                f"{update.name} cannot be set to {update.level}: broker {broker.node_id} has levels {low} to {high}."
            )


def _check_dependencies(levels: Mapping[str, int]) -> None:
    needed = ELIGIBLE_LEADER_REPLICAS_METADATA_VERSION
    if levels.get(ELIGIBLE_LEADER_REPLICAS, 0) > 0 and levels.get(METADATA_VERSION, 0) < needed:
        raise InvalidUpdateVersion(f"{ELIGIBLE_LEADER_REPLICAS} needs {METADATA_VERSION} {needed} or later.")


def _pin_min_insync_replicas(view: MetadataView, min_insync_replicas: int) -> list[MetadataRecord]:
    """With eligible leader replicas (KIP-966) only the cluster's and the topics' min.insync.replicas count."""
    records: list[MetadataRecord] = []
    if MIN_INSYNC_REPLICAS not in view.configs(ResourceType.BROKER, ""):
        records += config_records(ResourceType.BROKER, "", {MIN_INSYNC_REPLICAS: str(min_insync_replicas)})
    for name in view.config_resources(ResourceType.BROKER):
        if name and MIN_INSYNC_REPLICAS in view.configs(ResourceType.BROKER, name):
            records += config_records(ResourceType.BROKER, name, {MIN_INSYNC_REPLICAS: None})
    return records
