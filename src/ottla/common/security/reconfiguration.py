"""Validate dynamic changes to the settings of secured listeners."""

from ottla.common.config.broker_changes import FOR_ONE_LISTENER
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.broker_settings import is_security_setting
from ottla.common.config.listeners import Listener
from ottla.common.config.values import ConfigError
lazy from ottla.common.security.tls.server import check_stores


def check_security_changes(current: BrokerConfig, proposed: BrokerConfig) -> None:
    """Allow only changes that take effect: key and trust stores that load. Raises `ConfigError` for any other."""
    for listener in current.listeners:
        changed = _changed_settings(current, proposed, listener) if listener.is_secured else set()
        for name in sorted(changed):
            if not name.startswith(FOR_ONE_LISTENER):
                raise ConfigError(f"{name} of listener {listener.name} cannot be changed without a restart")
        if changed and listener.uses_tls:
            check_stores(proposed, listener)


def _changed_settings(current: BrokerConfig, proposed: BrokerConfig, listener: Listener) -> set[str]:
    changed: set[str] = set()
    for mechanism in (None, *current.for_listener(listener.name).items("sasl.enabled.mechanisms")):
        before, after = (config.for_listener(listener.name, mechanism).raw for config in (current, proposed))
        changed.update(name for name, _ in before.items() ^ after.items() if is_security_setting(name))
    client_auth = f"listener.name.{listener.name.lower()}.ssl.client.auth"  # SASL_SSL ignores the general setting
    if current.raw.get(client_auth) != proposed.raw.get(client_auth):
        changed.add("ssl.client.auth")
    return changed
