"""Parses the settings of a test broker, for which an unknown name is an error."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ottla.config.broker_config import BrokerConfig, is_known_setting
from ottla.config.broker_settings import BROKER_SETTINGS
from ottla.config.values import ConfigError
from ottla.testing.arguments import nearest, unknown

TYPO_SIMILARITY: Final = 0.8


def parse_config(properties: Mapping[str, str], *, allows_foreign: bool = False) -> BrokerConfig:
    """Parse broker settings, and raise `ConfigError` for unknown ones too.

    With `allows_foreign`, a name that resembles no setting is taken for another vendor's and ignored.
    """
    config = BrokerConfig.from_properties(properties)
    for name in config.raw:
        if not is_known_setting(name) and (not allows_foreign or nearest(name, BROKER_SETTINGS, TYPO_SIMILARITY)):
            raise ConfigError(unknown("broker setting", name, BROKER_SETTINGS))
    return config
