"""The sources of a broker's settings."""

from collections.abc import Mapping
from typing import NamedTuple

from ottla.common.config.broker_config import BrokerConfig


class BrokerLayers(NamedTuple):
    """The static configuration, and the dynamic per-broker and cluster-wide settings that override it."""

    broker: BrokerConfig
    for_this_broker: Mapping[str, str]
    for_all_brokers: Mapping[str, str]

    def __repr__(self) -> str:
        """Show names only, because values may be passwords."""
        return f"BrokerLayers({list(self.for_this_broker)}, {list(self.for_all_brokers)})"
