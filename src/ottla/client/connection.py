"""Released import path of `ottla.client.network.connection`."""

from ottla.client.network.connection import Connection
from ottla.client.network.connection_settings import ConnectionSettings
from ottla.client.network.dialer import open_connection
from ottla.system.addresses import format_address

__all__ = ["Connection", "ConnectionSettings", "format_address", "open_connection"]
