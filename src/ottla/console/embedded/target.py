"""Point the console at its own broker."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from ssl import SSLContext

from ottla.client.connection import format_address
from ottla.console.embedded.link import BrokerLink, ConsoleTarget
from ottla.console.settings import CLIENT_DEFAULTS, MECHANISMS, ConsoleSettings


def console_settings(target: ConsoleTarget, link: BrokerLink) -> ConsoleSettings:
    """Return settings that reach the broker at its bound address: in a container, the advertised one may not work."""
    context: SSLContext | None = None
    if target.trust is not None:
        from ottla.security.tls.contexts import client_context

        context = client_context(target.trust)

    async def resolve(host: str, port: int) -> tuple[str, int]:
        if context is not None:  # trust the broker's current certificate, whoever issued it
            context.load_verify_locations(cadata=await link.call("certificate"))
        return target.bound if (host, port) == target.advertised else (host, port)

    return ConsoleSettings(
        format_address(*target.advertised),
        replace(CLIENT_DEFAULTS, connection=replace(CLIENT_DEFAULTS.connection, ssl=context, resolve=resolve)),
        mechanisms=sorted(target.mechanisms, key=MECHANISMS.index),
        is_read_only=target.is_read_only,
        allowed_hosts=target.allowed_hosts,
        list_clients=partial(link.call, "clients"),
    )
