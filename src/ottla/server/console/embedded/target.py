"""Point the console at its own broker."""

import ssl
from functools import partial

from ottla.server.console.settings import CLIENT_DEFAULTS, ConsoleSettings, RegistryTarget
from ottla.server.web.link import BrokerLink, ConsoleTarget
from ottla.server.web.own_broker import login_listener


def console_settings(target: ConsoleTarget, link: BrokerLink) -> ConsoleSettings:
    """Return the settings of a broker's own console."""
    listeners = [login_listener(one, CLIENT_DEFAULTS, partial(link.call, "certificate")) for one in target.listeners]
    return ConsoleSettings(
        listeners[0].bootstrap,
        listeners[0].cluster,
        mechanisms=list(dict.fromkeys(name for listener in listeners for name in listener.mechanisms)),
        is_read_only=target.is_read_only,
        allowed_hosts=target.allowed_hosts,
        list_clients=partial(link.call, "clients"),
        listeners=listeners,
        registry=None if target.registry_url is None else _own_registry(target.registry_url),
        allows_anonymous=target.allows_anonymous,
    )


def _own_registry(url: str) -> RegistryTarget:
    """The TLS context trusts nothing until it is given the registry's certificate, which may not name this address."""
    context = None
    if url.startswith("https:"):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return RegistryTarget(url, context, passes_login=True)
