"""The listener and the address that a test broker gives to its clients."""

import socket
from collections.abc import Collection

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.listeners import ANY_ADDRESS, Listener
from ottla.common.system.addresses import IPV4_LOOPBACK, IPV6_LOOPBACK, LOCAL_HOSTS, format_address


def client_listener(config: BrokerConfig, *, has_fixed_port: bool = False) -> Listener:
    """Return the listener for the test's clients, which is normally the first.

    A Compose file often begins with a listener for other containers, which binds all addresses and advertises a name
    such as `kafka`. Clients on this machine cannot follow that name, so they get the listener that is meant for them.

    If the first listener has a host, such as `0.0.0.0`, only a fixed port selects another listener. Without a fixed
    port, a suite may read the first listener's port from the address, and pass it to its containers.
    """
    first = config.listeners[0]
    if first.host and not has_fixed_port:
        return first
    if first.binds_any_address and config.advertised_listeners[0].host:
        for listener, advertised in zip(config.listeners, config.advertised_listeners, strict=True):
            if listener.security_protocol == first.security_protocol and advertised.host in LOCAL_HOSTS:
                return listener
    return first


def certificate_aliases(overridden: Collection[str]) -> list[str]:
    """Return the names besides `localhost` that a secure broker's certificate needs, given the test's settings.

    A listener without a host advertises the machine's name, and clients check that name against the certificate.
    """
    name = socket.gethostname()
    return [name] if "listeners" in overridden and name.isascii() else []


def client_address(bound_host: str, port: int) -> str:
    """Return the `host:port` at which a client on this machine reaches a bound socket."""
    host = bound_host
    if bound_host in ANY_ADDRESS:
        accepts_ipv4 = bound_host != "::" or socket.has_dualstack_ipv6()
        host = IPV4_LOOPBACK if accepts_ipv4 else IPV6_LOOPBACK
    return format_address(host, port)
