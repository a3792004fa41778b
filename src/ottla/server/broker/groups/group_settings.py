"""Per-group settings (GROUP resources, KIP-848), with the broker's settings as defaults."""

from collections.abc import Sequence
from typing import Final

from ottla.common.config.current_config import CurrentConfig
from ottla.common.config.group_settings import GROUP_SETTINGS, within_bounds
from ottla.common.config.resource_type import ResourceType
from ottla.errors import UnsupportedVersion
from ottla.server.broker.groups.assignors import ASSIGNORS
from ottla.server.broker.metadata.image import MetadataView

STREAMS_VERSION: Final = "streams.version"
SHARE_VERSION: Final = "share.version"
GROUP_VERSION: Final = "group.version"
"""Level 1 of this feature enables the consumer protocol."""


class LiveGroupSettings:
    """A live view: group and broker settings can change at run time."""

    __slots__ = ("_broker", "_view")

    def __init__(self, view: MetadataView, broker: CurrentConfig) -> None:
        self._view = view
        self._broker = broker

    def integer(self, group_id: str, setting: str) -> int:
        """Return a group's setting, clamped to the broker's current bounds, or the broker's `group.<setting>`."""
        broker_value = self._broker.values.integer
        own = self._view.configs(ResourceType.GROUP, group_id).get(setting)
        return broker_value(f"group.{setting}") if own is None else within_bounds(setting, int(own), broker_value)

    def text(self, group_id: str, setting: str) -> str:
        """Return a group's setting that has no broker-level default."""
        configs = self._view.configs(ResourceType.GROUP, group_id)
        return str(configs.get(setting, GROUP_SETTINGS[setting].default)).strip()

    def items(self, group_id: str, setting: str) -> Sequence[str]:
        """Return a group's list setting, or the broker's `group.<setting>`."""
        own = self._view.configs(ResourceType.GROUP, group_id).get(setting)
        if own is None:
            return self._broker.values.items(f"group.{setting}")
        return [item.strip() for item in own.split(",") if item.strip()]

    def check_protocol_is_served(self, protocol: str, feature: str) -> None:
        """Raise `UnsupportedVersion` unless both the settings and the feature level enable a rebalance protocol."""
        protocols = self._broker.values.items("group.coordinator.rebalance.protocols")
        if not self._view.features.get(feature) or protocol not in map(str.lower, protocols):
            raise UnsupportedVersion(f"the {protocol} group protocol is disabled; use group.protocol=classic")

    def check_share_groups_are_served(self) -> None:
        if not self._view.features.get(SHARE_VERSION):
            raise UnsupportedVersion(f"share groups are disabled; upgrade the {SHARE_VERSION} feature")

    @property
    def assignors(self) -> Sequence[str]:
        """Names of the server-side assignors that members may choose; the first is the default."""
        allowed = [name for name in self._broker.values.items("group.consumer.assignors") if name in ASSIGNORS]
        return allowed or list(ASSIGNORS)

    @property
    def max_size(self) -> int:
        """How many members a consumer group may have."""
        return self._broker.values.integer("group.consumer.max.size")

    @property
    def max_classic_size(self) -> int:
        """How many members a classic group may have."""
        return self._broker.values.integer("group.max.size")

    @property
    def migration_policy(self) -> str:
        """The allowed group type conversions: `bidirectional`, `upgrade`, `downgrade` or `disabled`."""
        return (self._broker.values.text("group.consumer.migration.policy") or "").lower()
