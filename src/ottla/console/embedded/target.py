"""Point the console at its own broker."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from ssl import SSLContext

from ottla.client.connection import format_address
from ottla.console.embedded.link import BrokerLink, ConsoleTarget, ListenerTarget
from ottla.console.settings import CLIENT_DEFAULTS, MECHANISMS, ConsoleSettings, LoginListener


def console_settings(target: ConsoleTarget, link: BrokerLink) -> ConsoleSettings:
    """Return the settings of a broker's own console."""
    listeners = [_connect_to(listener, link) for listener in target.listeners]
    return ConsoleSettings(
        listeners[0].bootstrap,
        listeners[0].cluster,
        mechanisms=list(dict.fromkeys(name for listener in listeners for name in listener.mechanisms)),
        is_read_only=target.is_read_only,
        allowed_hosts=target.allowed_hosts,
        list_clients=partial(link.call, "clients"),
        listeners=listeners,
    )


def _connect_to(target: ListenerTarget, link: BrokerLink) -> LoginListener:
    """Return settings that reach the broker at its bound address: in a container, the advertised one may not work."""
    context: SSLContext | None = None
    if target.trust is not None:
        from ottla.security.tls.contexts import client_context

        context = client_context(target.trust)

    async def resolve(host: str, port: int) -> tuple[str, int]:
        if context is not None:  # trust the broker's current certificate, whoever issued it
            context.load_verify_locations(cadata=await link.call("certificate", target.name))
        return target.bound if (host, port) == target.advertised else (host, port)

    cluster = replace(CLIENT_DEFAULTS, connection=replace(CLIENT_DEFAULTS.connection, ssl=context, resolve=resolve))
    return LoginListener(format_address(*target.advertised), cluster, sorted(target.mechanisms, key=MECHANISMS.index))
