"""Notices a wrong port in a broker's advertised address, which keeps every client from its partitions.

A tool cannot simply try the address, because it may run on another network than the clients. Nor is a port wrong merely
because the listener has another one, since a proxy or a port mapping may lead there. So the broker itself tries the
address, and judges only what it can be sure of: the host is its own machine, and nothing listens at that port.

`localhost` is an exception if other machines can reach the listener. In a container with a mapped port, it then means
the container's host.
"""

import asyncio
import logging
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from ottla.common.config.listeners import Listener
from ottla.common.health.health import Health, Problem, ProblemKind
from ottla.common.system.addresses import format_address, is_loopback_host
from ottla.server.broker.metadata.image import ListenerImage

RETRY_SECONDS: Final = 0.5
_CONNECT_SECONDS: Final = 5.0

_log = logging.getLogger(__name__)


async def watch_advertised_ports(
    listeners: Sequence[Listener], advertised: Sequence[ListenerImage], health: Health
) -> None:
    """Report each wrong port, until something listens there. A proxy may start later than the broker."""
    bound = {listener.name: listener for listener in listeners}
    await asyncio.gather(*(_watch(bound[one.name], one, health) for one in advertised))


async def _watch(listener: Listener, advertised: ListenerImage, health: Health) -> None:
    hosts = await _hosts_to_try(listener, advertised.host) if advertised.port != listener.port else []
    while hosts and all([await _is_refused(host, advertised.port) for host in hosts]):
        message = (
            f"listener {listener.name} advertises {format_address(advertised.host, advertised.port)}, but nothing "
            "listens at that port of this machine; correct advertised.listeners and restart the broker, or start the "
            "proxy that forwards the port"
        )
        health.report(Problem(ProblemKind.ADDRESS, listener.name, message), _log)
        await asyncio.sleep(RETRY_SECONDS)
    health.resolve(ProblemKind.ADDRESS, listener.name)


async def _hosts_to_try(listener: Listener, advertised_host: str) -> list[str]:
    """Return the IP addresses of the advertised host, or none unless it certainly means this machine."""
    try:
        found = await asyncio.get_running_loop().getaddrinfo(advertised_host, None, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:  # only the clients may know that name
        return []
    hosts = [str(address[0]) for *_, address in found]
    if any(map(is_loopback_host, hosts)):
        return list(filter(_is_own, hosts)) if is_loopback_host(listener.host) else []
    return hosts if all(map(_is_own, hosts)) else []


def _is_own(host: str) -> bool:
    with suppress(OSError), socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
        probe.bind((host, 0))
        return True
    return False


async def _is_refused(host: str, port: int) -> bool:
    try:
        async with asyncio.timeout(_CONNECT_SECONDS):
            transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, host, port)
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    transport.close()
    return False
