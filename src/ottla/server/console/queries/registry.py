"""Connect to the schema registry as a visitor."""

from dataclasses import replace

from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.registry.client import RegistryClient
from ottla.client.security.sasl import SaslOAuthBearer, SaslPlain, SaslScram
from ottla.server.console.settings import RegistryTarget


def registry_client(target: RegistryTarget, visitor: ClusterSettings | None) -> RegistryClient:
    """Return a client for one request. `visitor` holds the credentials of a login. Raises `MissingExtra`.

    No cache outlives the request, so a revoked permission or a registry that was reset takes effect at once.
    """
    settings = replace(target.settings, ssl=target.ssl or target.settings.ssl)
    login = visitor.connection.authenticate if visitor is not None and target.passes_login else None
    if isinstance(login, SaslOAuthBearer):
        settings = replace(settings, username=None, password="", token=login.token)
    elif isinstance(login, SaslPlain | SaslScram):
        settings = replace(settings, username=login.username, password=login.password, token=None)
    return RegistryClient(target.url, settings=settings)
