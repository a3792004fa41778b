"""The effective settings of a running broker (KIP-226).

Per-broker dynamic settings override cluster-wide ones, which override the static configuration. The layer takes
precedence over the order of synonyms. The metadata controller calls `change`; other code reads `values` or uses
`watch`.
"""

from collections.abc import Callable, Mapping
from typing import Final

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.broker_layers import BrokerLayers
from ottla.common.config.log_config import LogConfig

REMEMBERED_TOPIC_CONFIGS: Final = 1000


class CurrentConfig:
    """The settings of a running broker."""

    __slots__ = ("_topic_configs", "_watchers", "layers", "values")

    def __init__(self, started_with: BrokerConfig) -> None:
        self.layers = BrokerLayers(started_with, {}, {})
        self.values = started_with
        """The current typed settings. A change replaces this object, so do not keep it."""
        self._watchers: list[Callable[[BrokerConfig], None]] = []
        self._topic_configs: dict[frozenset[tuple[str, str]], LogConfig] = {}

    def change(self, for_this_broker: Mapping[str, str], for_all_brokers: Mapping[str, str]) -> None:
        """Replace the dynamic settings and notify the watchers."""
        layers = BrokerLayers(self.layers.broker, dict(for_this_broker), dict(for_all_brokers))
        if layers == self.layers:
            return
        self.layers = layers
        self.values = layers.broker.with_changes(self._changed())
        self._topic_configs.clear()
        for apply in self._watchers:
            apply(self.values)

    def watch(self, apply: Callable[[BrokerConfig], None]) -> None:
        """Call `apply` now and after each change."""
        self._watchers.append(apply)
        apply(self.values)

    def log_config(self, overrides: Mapping[str, str]) -> LogConfig:
        """Return the config of a topic with these overrides. Equal overrides share one object."""
        key = frozenset(overrides.items())
        config = self._topic_configs.get(key)
        if config is None:
            if len(self._topic_configs) >= REMEMBERED_TOPIC_CONFIGS:
                self._topic_configs.clear()
            config = self._topic_configs[key] = LogConfig.resolve(self.layers.broker, self._changed(), overrides)
        return config

    def _changed(self) -> dict[str, str]:
        return {**self.layers.for_all_brokers, **self.layers.for_this_broker}
