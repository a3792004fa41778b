"""Stop a container whose variables ask for TLS or logins that its listeners do not have.

A compose file is often put together from examples for several images. If a variable such as
`KAFKA_SSL_KEYSTORE_LOCATION` has no listener to act on, the container would be healthy and serve clear text.
"""

import re
from collections.abc import Mapping, Sequence
from enum import Enum
from typing import Final

from ottla.config.broker_config import BrokerConfig
from ottla.config.environment import APACHE_PREFIX, BITNAMI_PREFIX, forbids_plaintext, setting_of
from ottla.config.https import uses_https
from ottla.config.listeners import Listener
from ottla.config.values import ConfigError


class _Protection(Enum):
    """Each value says how a listener gets the protection."""

    TLS = "give a listener the protocol SSL or SASL_SSL"
    LOGINS = "give a listener the protocol SASL_SSL or SASL_PLAINTEXT"
    CLIENT_CERTIFICATES = "give a listener the protocol SSL, and set ssl.client.auth=required"


_OWN_LISTENER: Final = r"(LISTENER_NAME_.+_)?"
_REQUESTS: Final = {
    _Protection.CLIENT_CERTIFICATES: rf"{_OWN_LISTENER}(SSL|TLS)_(\w+_)?CLIENT_AUTH\w*|(ENABLE_)?MTLS(_ENABLED?)?",
    _Protection.TLS: (
        rf"{_OWN_LISTENER}SSL_(KEYSTORE_(LOCATION|FILENAME|KEY)|(KEY|CERTIFICATE)_LOCATION)"
        r"|CERTIFICATE_PASSWORD(_FILE)?|TLS_TYPE|TLS_TRUSTSTORE_FILE|(SSL|TLS)_ENABLED?|ENABLE_(SSL|TLS)"
    ),
    _Protection.LOGINS: (
        rf"{_OWN_LISTENER}SASL_(ENABLED_MECHANISMS|JAAS_CONFIG)"
        r"|SASL_(USER(NAME)?|PASSWORD)S?|BROKER_PASSWORD|SASL_ENABLED?|ENABLE_SASL|OTTLA_SCRAM_INITIAL_USERS"
    ),
}
"""The names without their prefix. None of them is for a link that Ottla lacks, as to ZooKeeper or between brokers."""
_TURNED_OFF: Final = ("", "0", "false", "no", "none", "off")


def check_asked_protection(config: BrokerConfig, environment: Mapping[str, str]) -> None:
    """Raise `ConfigError` for a variable that asks to protect clients' connections, and protects none."""
    if forbids_plaintext(environment) and not any(listener.is_secured for listener in config.listeners):
        raise ConfigError(f"ALLOW_PLAINTEXT_LISTENER forbids these listeners; {_Protection.TLS.value}")
    for variable, text in environment.items():
        if variable.startswith(APACHE_PREFIX) and text.strip().lower() not in _TURNED_OFF:
            name = variable.removeprefix(BITNAMI_PREFIX).removeprefix(APACHE_PREFIX)
            for protection in _asked_by(name, text):
                if "CONTROLLER" not in name and not _is_given(protection, config, setting_of(variable)):
                    asked = protection.name if protection is _Protection.TLS else protection.name.lower()
                    raise ConfigError(
                        f"{variable} asks for {asked.replace('_', ' ')}, but has no effect, so clients would get in "
                        f"without that protection; {protection.value}, or remove the variable"
                    )


def _asked_by(name: str, text: str) -> list[_Protection]:
    if name == "SECURITY_PROTOCOL":
        words = {_Protection.TLS: "SSL", _Protection.LOGINS: "SASL"}
        return [protection for protection, word in words.items() if word in text.upper().split("_")]
    if name == "SASL_JAAS_CONFIG" and "zookeeper" in text:
        return []
    return [protection for protection, pattern in _REQUESTS.items() if re.fullmatch(pattern, name)]


def _is_given(protection: _Protection, config: BrokerConfig, setting: str | None) -> bool:
    """A setting with a listener's prefix is judged by that listener. Any other may also be meant for a controller."""
    everyone = (*config.listeners, *config.controller_listeners)
    named = [one for one in everyone if (setting or "").startswith(f"listener.name.{one.name.lower()}.")]
    listeners: Sequence[Listener] = named or everyone
    if protection is _Protection.LOGINS:
        return any(listener.uses_sasl for listener in listeners)
    with_tls = [listener for listener in listeners if listener.uses_tls]
    if protection is _Protection.TLS:
        has_https = any(uses_https(port, config.raw, config.listeners) for port in ("http", "registry"))
        return bool(with_tls) or (has_https and not named)
    if setting == "ssl.client.auth":  # it has Kafka's effect, even if that leaves a SASL_SSL listener to its passwords
        return bool(with_tls)
    return any(config.for_listener(listener.name).text("ssl.client.auth") != "none" for listener in with_tls)
