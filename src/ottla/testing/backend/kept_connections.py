"""Carries idle connections from one server to the next, so that a reset does not disconnect a long-lived producer.

librdkafka doubles its wait before each reconnect, up to ten seconds. With a reset before each test, a producer that was
created at import would soon deliver its records only during the following test.

Only a socket can be carried over. So a connection is closed as usual if it has TLS or a login, or if one of its
requests is under way.
"""

import socket
from collections.abc import Iterable

from ottla.server.dialects.kafka.session import KafkaSession
from ottla.server.dialects.listener import ProtocolListener


class KeptConnections:
    """Holds the sockets while no server runs. What a client sends meanwhile waits in the kernel."""

    def __init__(self) -> None:
        self._sockets: list[tuple[tuple[str, int], socket.socket]] = []
        """Each with the address of its listener."""

    def take_from(self, listeners: Iterable[ProtocolListener]) -> None:
        """Take the idle connections of a server that is about to stop. Call it on that server's event loop."""
        for listener in listeners:
            for stream in listener.streams:
                is_idle = isinstance(stream.session, KafkaSession) and stream.session.is_replaceable()
                if is_idle and (connection := stream.detach()) is not None:
                    self._sockets.append(((listener.host, listener.port), connection))

    async def give_to(self, listeners: Iterable[ProtocolListener]) -> None:
        """Have the listeners of a new server serve the connections, as if they had just accepted them."""
        by_address = {(listener.host, listener.port): listener for listener in listeners}
        while self._sockets:
            address, connection = self._sockets.pop()
            try:
                await by_address[address].adopt(connection)
            except KeyError, OSError:  # the client will connect again
                connection.close()

    def close(self) -> None:
        """Close the connections that no server has taken."""
        while self._sockets:
            _, connection = self._sockets.pop()
            connection.close()
