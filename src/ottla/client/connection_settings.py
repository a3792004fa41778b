"""Released import path of `ottla.client.network.connection_settings`."""

from ottla.client.network.connection_settings import ConnectionSettings

__all__ = ["ConnectionSettings"]
