"""The blocking client of a schema registry."""

from ottla.client.arguments.validation import checked_arguments
from ottla.client.registry import client as async_client
from ottla.client.registry.settings import RegistrySettings
from ottla.client.runtime.loop_thread import LoopThread, shared_loop
from ottla.client.sync.base import Client, blocking


@checked_arguments
class RegistryClient(Client[async_client.RegistryClient]):
    """A blocking `ottla.client.registry.RegistryClient`, which documents the arguments.

    Serializers take either form. It opens nothing and starts no thread before its first request, so a server may
    create it at import and then fork.

    Raises:
        ValueError: A URL is invalid.
    """

    _opened_on: LoopThread | None = None

    def __init__(self, url: str, *, settings: RegistrySettings | None = None) -> None:
        self._target = async_client.RegistryClient(url, settings=settings)

    @property
    def _loop(self) -> LoopThread:  # type: ignore[override]
        """This process's loop. The first process to use the client keeps connections, and others open their own."""
        loop = shared_loop()
        if self._opened_on is None and not loop.is_current:
            loop.run(self._target.__aenter__())
            self._opened_on = loop
        return loop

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
        if self._opened_on is not None and self._opened_on.is_alive:
            self._opened_on.run(self._target.close())

    def __del__(self) -> None:
        if self._opened_on is not None and self._opened_on.is_alive:
            super().__del__()
