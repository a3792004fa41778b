"""The blocking client of a schema registry."""

from __future__ import annotations

from ottla.client.loop_thread import shared_loop
from ottla.client.registry import client as async_client
from ottla.client.registry.settings import RegistrySettings
from ottla.client.sync.base import Client, blocking
from ottla.client.validation import checked_arguments


@checked_arguments
class RegistryClient(Client[async_client.RegistryClient]):
    """A blocking `ottla.client.registry.RegistryClient`, which documents the arguments.

    Serializers take either form. The asyncio client starts no thread, so prefer it at import in a server that forks.

    Raises:
        ValueError: A URL is invalid.
    """

    def __init__(self, url: str, *, settings: RegistrySettings | None = None) -> None:
        self._loop = shared_loop()
        self._target = async_client.RegistryClient(url, settings=settings)
        self._loop.run(self._target.__aenter__())

    clear_cache = blocking(async_client.RegistryClient.clear_cache)
    subjects = blocking(async_client.RegistryClient.subjects)
    versions = blocking(async_client.RegistryClient.versions)
    version = blocking(async_client.RegistryClient.version)
    latest_versions = blocking(async_client.RegistryClient.latest_versions)
    schema = blocking(async_client.RegistryClient.schema)
    usages = blocking(async_client.RegistryClient.usages)
    referenced_by = blocking(async_client.RegistryClient.referenced_by)
    parse = blocking(async_client.RegistryClient.parse)
    register = blocking(async_client.RegistryClient.register)
    lookup = blocking(async_client.RegistryClient.lookup)
    check = blocking(async_client.RegistryClient.check)
    compatibility = blocking(async_client.RegistryClient.compatibility)
    set_compatibility = blocking(async_client.RegistryClient.set_compatibility)
    mode = blocking(async_client.RegistryClient.mode)
    set_mode = blocking(async_client.RegistryClient.set_mode)
    delete_subject = blocking(async_client.RegistryClient.delete_subject)
    delete_version = blocking(async_client.RegistryClient.delete_version)

    def close(self) -> None:
        """Close the client's connections."""
        if self._loop.is_alive:
            self._loop.run(self._target.close())
