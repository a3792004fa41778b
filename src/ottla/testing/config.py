"""Parses the settings of a test broker, for which an unknown name is an error."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ottla.client.arguments.validation import nearest, unknown
from ottla.config.broker_config import BrokerConfig, is_known_setting
from ottla.config.broker_settings import BROKER_SETTINGS
from ottla.config.values import ConfigError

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


def check_secure(config: BrokerConfig) -> None:
    """Raise `ConfigError` if the settings of a secure broker let a client in without TLS or a login."""
    remedy = "remove this setting, or do not ask for a secure broker"
    for listener in config.listeners:
        client_auth = config.for_listener(listener.name).text("ssl.client.auth")
        if not listener.uses_tls:
            raise ConfigError(f"listeners: {listener} is {listener.security_protocol}, which has no TLS; {remedy}")
        if not listener.uses_sasl and client_auth != "required":
            raise ConfigError(f"ssl.client.auth: {client_auth!r} lets anonymous clients use {listener}; {remedy}")
