"""Connect a service to the broker that it runs beside."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from ssl import SSLContext

from ottla.client.network.cluster_settings import ClusterSettings
from ottla.common.system.addresses import format_address
from ottla.server.web.link import ListenerTarget
from ottla.server.web.logins import MECHANISMS, LoginListener
lazy from ottla.common.security.tls.contexts import client_context


def login_listener(
    target: ListenerTarget, defaults: ClusterSettings, certificate_of: Callable[[str], Awaitable[bytes]]
) -> LoginListener:
    """Return settings that reach the broker at its bound address: in a container, the advertised one may not work."""
    context: SSLContext | None = None
    if target.trust is not None:
        context = client_context(target.trust)

    async def resolve(host: str, port: int) -> tuple[str, int]:
        if context is not None:  # trust the broker's current certificate, whichever CA issued it
            context.load_verify_locations(cadata=await certificate_of(target.name))
        return target.bound if (host, port) == target.advertised else (host, port)

    cluster = replace(defaults, connection=replace(defaults.connection, ssl=context, resolve=resolve))
    return LoginListener(format_address(*target.advertised), cluster, sorted(target.mechanisms, key=MECHANISMS.index))
