"""Parses and completes the settings of a test broker, for which an unknown name is an error."""

from collections.abc import Collection, Mapping, Sequence
from typing import Final

from ottla.client.arguments.validation import nearest, unknown
from ottla.common.config.broker_config import BrokerConfig, is_known_setting
from ottla.common.config.broker_settings import BROKER_SETTINGS
from ottla.common.config.effects import ignored_settings
from ottla.common.config.listeners import MAX_PORT
from ottla.common.config.values import ConfigError
from ottla.testing.backend.addresses import client_listener
from ottla.testing.options import Login
lazy from ottla.common.security.sasl.jaas import format_jaas_config

TYPO_SIMILARITY: Final = 0.8
REGISTRY_HOSTS: Final = "ottla.registry.allow.hosts"
_REGISTRY_ADDRESS: Final = "ottla.registry.address"
_READ_BY_SERVE: Final = ("ottla.console.", "ottla.http.", "ottla.registry.")
"""The prefixes of the settings for the HTTP ports, which `ottla serve` opens beside its broker."""


def parse_config(properties: Mapping[str, str], *, allows_foreign: bool = False) -> BrokerConfig:
    """Parse broker settings, and raise `ConfigError` for unknown ones too.

    With `allows_foreign`, a name that resembles no setting is taken for another vendor's, and is no error.
    """
    config = BrokerConfig.from_properties(properties)
    names = [name for name in config.raw if not is_known_setting(name)]
    if allows_foreign:
        names = [name for name in names if nearest(name, BROKER_SETTINGS, TYPO_SIMILARITY)]
    if names:
        raise unknown_settings("broker setting", names, BROKER_SETTINGS)
    return config


def unknown_settings(kind: str, names: Sequence[str], known: Collection[str]) -> ConfigError:
    """Return one error for all the names, so that each does not cost the user another attempt."""
    if len(names) == 1:
        return ConfigError(unknown(kind, names[0], known))
    described = []
    for name in names:
        meant = nearest(name, known)
        described.append(f"{name!r} (did you mean {meant!r}?)" if meant else repr(name))
    return ConfigError(f"unknown {kind}s {', '.join(described)}")


def setting_warnings(config: BrokerConfig, given: Collection[str], *, has_registry: bool) -> list[str]:
    """Return what `ottla serve` would say about the `given` settings, and name those that only `ottla serve` applies.

    The test broker's own defaults cause no warning, because the user could do nothing about it.
    """
    ignored = set(ignored_settings(config.raw, config.listeners))
    ignored.update(name for name in config.raw if name.startswith(_READ_BY_SERVE) and is_known_setting(name))
    if has_registry:
        ignored.discard(REGISTRY_HOSTS)
    warnings = [warning for warning in config.warnings if warning.startswith(tuple(given))]  # each begins with a name
    if names := [name for name in given if name in ignored]:
        advice = "; to choose the registry's port, use ottla run --registry-port" if _REGISTRY_ADDRESS in names else ""
        warnings.append(f"without effect on this test broker: {', '.join(names)}{advice}")
    return warnings


def with_fixed_ports(config: BrokerConfig, ports: range) -> BrokerConfig:
    """Move the clients' listener to the first port. Raises `ConfigError` if the settings give it another port."""
    if ports[-1] > MAX_PORT:
        raise ConfigError(f"{len(ports)} brokers need the ports {ports[0]} to {ports[-1]}; the highest is {MAX_PORT}")
    chosen = client_listener(config, has_fixed_port=True)
    advertised = config.advertised_listeners[config.listeners.index(chosen)]
    for setting, listener in (("listeners", chosen), ("advertised.listeners", advertised)):
        if listener.port not in (0, ports[0]):
            raise ConfigError(f"{setting}: {listener} contradicts the fixed port {ports[0]}; remove one of the two")
    listeners = [
        listener._replace(port=ports[0]) if listener == chosen else listener
        for listener in (*config.listeners, *config.controller_listeners)
    ]
    return parse_config({**config.raw, "listeners": ",".join(map(str, listeners))})


def with_plain_login(properties: Mapping[str, str], overridden: Collection[str], login: Login) -> dict[str, str]:
    """Let the super user of a secure broker log in with PLAIN too, unless the test's settings decide otherwise.

    A test that has a JAAS configuration of its own keeps it, because ours would take precedence and hide its users.
    """
    completed = dict(properties)
    if any(name.endswith(("sasl.jaas.config", "ottla.jaas.file")) for name in properties):
        return completed
    if "sasl.enabled.mechanisms" not in overridden:
        completed["sasl.enabled.mechanisms"] += ",PLAIN"
    users = {f"user_{login.librdkafka['sasl.username']}": login.librdkafka["sasl.password"]}
    for listener in parse_config(completed).listeners:
        if listener.uses_sasl:
            setting = f"listener.name.{listener.name.lower()}.plain.sasl.jaas.config"
            completed[setting] = format_jaas_config("PLAIN", users)
    return completed


def check_secure(config: BrokerConfig) -> None:
    """Raise `ConfigError` if the settings of a secure broker let a client in without TLS or a login."""
    remedy = "remove this setting, or do not ask for a secure broker"
    for listener in config.listeners:
        client_auth = config.for_listener(listener.name).text("ssl.client.auth")
        if not listener.uses_tls:
            raise ConfigError(f"listeners: {listener} is {listener.security_protocol}, which has no TLS; {remedy}")
        if not listener.uses_sasl and client_auth != "required":
            raise ConfigError(f"ssl.client.auth: {client_auth!r} lets anonymous clients use {listener}; {remedy}")
