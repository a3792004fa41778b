"""What a console connects to and what it permits."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from ssl import SSLContext
from typing import Any, Final

from ottla.client.network.cluster_settings import TOOL_CALL_TIMEOUT_MS, ClusterSettings
from ottla.client.network.connection_settings import ConnectionSettings
from ottla.client.registry.settings import RegistrySettings
from ottla.server.web.logins import LoginListener

CLIENT_DEFAULTS: Final = ClusterSettings(
    connection=ConnectionSettings(client_id="ottla-console", connect_timeout_ms=5_000, request_timeout_ms=15_000),
    api_timeout_ms=5_000,
    min_call_timeout_ms=TOOL_CALL_TIMEOUT_MS,
    allow_auto_create_topics=False,
)
REGISTRY_DEFAULTS: Final = RegistrySettings(request_timeout_ms=5_000, max_retries=0)


@dataclass(frozen=True, slots=True)
class RegistryTarget:
    """The schema registry whose schemas a console shows and decodes records with.

    Attributes:
        url: Its http or https URL.
        ssl: The TLS context for https. By default, the system's CAs are trusted.
        passes_login: Send each visitor's Kafka credentials, so that the registry applies that person's ACLs.
        settings: Shared credentials and timeouts. `ssl` and a login that is passed take precedence.
    """

    url: str
    ssl: SSLContext | None = None
    passes_login: bool = False
    settings: RegistrySettings = REGISTRY_DEFAULTS


@dataclass(frozen=True, slots=True)
class ConsoleSettings:
    """The configuration of a console.

    Attributes:
        bootstrap: HOST:PORT addresses, separated by commas.
        cluster: Client settings. A login replaces their credentials.
        mechanisms: The SASL mechanisms of the login page. Without any, all visitors share `cluster`'s identity.
        is_read_only: Refuse every change.
        allowed_hosts: Accepted Host names besides localhost and IP addresses.
        list_clients: Returns the broker's connections, if the console belongs to a broker.
        listeners: Where logins are tried, in this order. By default only at `bootstrap`.
        registry: The schema registry, if there is one.
        token: What each visitor must present, if `cluster` or `registry` has a login that all visitors share.
        allows_anonymous: Serve what a proxy forwards, even without a login or a token.
    """

    bootstrap: str
    cluster: ClusterSettings = CLIENT_DEFAULTS
    mechanisms: Sequence[str] = ()
    is_read_only: bool = False
    allowed_hosts: Sequence[str] = ()
    list_clients: Callable[[], Awaitable[list[Mapping[str, Any]]]] | None = None
    listeners: Sequence[LoginListener] = ()
    registry: RegistryTarget | None = None
    token: str | None = field(default=None, repr=False)
    allows_anonymous: bool = False
