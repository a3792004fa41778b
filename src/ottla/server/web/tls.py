"""TLS for an HTTP port, from the same settings and stores as for a broker's listener."""

import ssl
from collections.abc import Mapping

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.values import ConfigError
from ottla.common.security.tls.server import CLIENT_AUTH, ServerTls


def tls_properties(properties: Mapping[str, str]) -> dict[str, str]:
    """Select the settings that apply. Callers log in with a password or token, so none needs a certificate."""
    return {name: value for name, value in properties.items() if name.startswith("ssl.") and name != CLIENT_AUTH}


def server_tls(flag: str, properties: Mapping[str, str]) -> ServerTls:
    """Load the key store. `flag` names the option in errors. Raises `ConfigError`."""
    try:
        config = BrokerConfig.from_properties({**properties, "listeners": "SSL://localhost:0"})
        return ServerTls(config, config.listeners[0])
    except ConfigError as error:
        raise ConfigError(f"{flag}: {error}") from None


def reloading_context(tls: ServerTls) -> ssl.SSLContext:
    """Return a context that gives each new connection the current certificate."""

    def select(connection: ssl.SSLObject | ssl.SSLSocket, name: str | None, context: ssl.SSLContext) -> None:
        connection.context = tls.context()

    first = tls.context()
    first.sni_callback = select  # also called for clients that send no name
    return first
