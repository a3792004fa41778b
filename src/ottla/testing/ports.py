"""Keeps the ports of a test broker from being assigned to other sockets while it is stopped or restarts."""

from __future__ import annotations

import socket
from collections.abc import Iterable

from ottla.dialects.listener import ProtocolListener
from ottla.system.system import CAN_SHARE_BOUND_PORTS, allow_rebinding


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
            placeholder = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
            allow_rebinding(placeholder)
            try:
                placeholder.bind((host, port))
            except OSError:  # the next start reports it if the port is taken then
                placeholder.close()
            else:
                self._placeholders[host, port] = placeholder

    def make_way(self) -> None:
        """Let a server bind the ports."""
        if not CAN_SHARE_BOUND_PORTS:
            self.release()

    def release(self) -> None:
        while self._placeholders:
            _, placeholder = self._placeholders.popitem()
            placeholder.close()
