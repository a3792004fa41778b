"""The ports of a test broker: checks that fixed ports are free, and keeps all ports while the broker is stopped."""

import errno
import socket
import sys
from collections.abc import Iterable
from contextlib import suppress

from ottla.common.system.addresses import IPV4_LOOPBACK, IPV6_LOOPBACK
from ottla.common.system.system import CAN_SHARE_BOUND_PORTS, allow_rebinding
from ottla.server.dialects.listener import ProtocolListener
from ottla.server.engines.base import StartError


def check_free(ports: Iterable[int], usual_owner: str = "a Kafka container") -> None:
    """Raise `StartError` if a client that connects to `localhost` at one of the ports could reach another server.

    That name stands for an IPv4 and an IPv6 address, and the client may try either.
    """
    hosts = [IPV4_LOOPBACK, IPV6_LOOPBACK]
    if sys.platform != "linux":  # only on Linux does a server on all addresses keep us from binding one of them
        hosts += ["0.0.0.0", "::"]
    for port in ports:
        if any(_is_in_use(host, port) for host in hosts):
            raise StartError(f"port {port} is in use; stop the program that listens there, such as {usual_owner}")


def _is_in_use(host: str, port: int) -> bool:
    try:
        _bind(host, port).close()
    except OSError as error:
        return error.errno == errno.EADDRINUSE  # other errors mean, for example, that the machine has no IPv6
    return False


def _bind(host: str, port: int) -> socket.socket:
    """Return a socket that is bound but does not listen. Raises `OSError`."""
    bound = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    try:
        allow_rebinding(bound)
        bound.bind((host, port))
    except OSError:
        bound.close()
        raise
    return bound


class ReservedPorts:
    """Binds a placeholder socket, which never listens, to each port.

    On Linux a placeholder shares its port with the successive listeners. Elsewhere it can only take their place, so the
    port is free while a server starts or shuts down.
    """

    def __init__(self) -> None:
        self._placeholders: dict[tuple[str, int], socket.socket] = {}

    def reserve(self, listeners: Iterable[ProtocolListener]) -> None:
        """Reserve the ports that can be bound now. That excludes any on which a socket listens."""
        addresses = {(listener.host, listener.port) for listener in listeners}
        for host, port in addresses - self._placeholders.keys():
            with suppress(OSError):  # the next start reports it if the port is taken then
                self._placeholders[host, port] = _bind(host, port)

    def make_way(self) -> None:
        """Let a server bind the ports."""
        if not CAN_SHARE_BOUND_PORTS:
            self.release()

    def release(self) -> None:
        while self._placeholders:
            _, placeholder = self._placeholders.popitem()
            placeholder.close()
