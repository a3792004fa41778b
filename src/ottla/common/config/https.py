"""Decide whether the ports of the console (`http`) and the schema registry (`registry`) serve HTTPS.

Both take the same passwords as the broker's listeners. If a listener protects those with TLS, a port that other hosts
can reach must do so too. A port that takes no passwords stays with plain HTTP, on which probes and Prometheus rely.
"""

from collections.abc import Mapping, Sequence

from ottla.common.config.listeners import Listener
from ottla.common.system.addresses import is_loopback_address


def uses_https(port: str, properties: Mapping[str, str], listeners: Sequence[Listener]) -> bool:
    """For settings that have not been parsed yet."""
    is_asked_for = properties.get(f"ottla.{port}.tls", "").strip().lower() == "true"
    return is_asked_for or defaults_to_https(port, properties, listeners)


def defaults_to_https(port: str, properties: Mapping[str, str], listeners: Sequence[Listener]) -> bool:
    """Whether the port serves HTTPS unasked. An explicit `ottla.PORT.tls` wins, since a proxy may add TLS."""
    if f"ottla.{port}.tls" in properties:
        return False
    return find_tls_login(listeners) is not None and serves_other_hosts(port, properties)


def serves_other_hosts(port: str, properties: Mapping[str, str]) -> bool:
    """Whether other hosts can reach the port's console or registry."""
    if port == "http" and properties.get("ottla.console.mode", "").strip().lower() == "off":
        return False
    address = properties.get(f"ottla.{port}.address", "").strip()
    return bool(address) and not is_loopback_address(address)


def find_tls_login(listeners: Sequence[Listener]) -> Listener | None:
    """Return the first listener that takes logins over TLS."""
    return next((listener for listener in listeners if listener.uses_sasl and listener.uses_tls), None)


def names_key_store(properties: Mapping[str, str]) -> bool:
    """Whether the settings without a listener's prefix give a private key."""
    return any(properties.get(name) for name in ("ssl.keystore.location", "ssl.keystore.key", "ssl.key.location"))
