"""A loopback TCP proxy that puts faults between a broker and a test's own service."""

import socket
import threading
from contextlib import suppress

EXPIRED_TOKEN = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n<Error><Code>ExpiredToken</Code></Error>"


class Proxy:
    """Forwards to `target_port`, which may be changed. Clear `requests` or `responses` to hold that direction."""

    def __init__(self, target_port):
        self.target_port = target_port
        self.is_down, self._rejection = False, b""
        self.largest_packet_bytes = 8000
        self.requests, self.responses = threading.Event(), threading.Event()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._sockets, self._silent = set(), set()
        self.restore()

    def __enter__(self):
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_):
        shut_down(self._listener)
        self.cut()
        self.restore()

    @property
    def connection_count(self):
        return len(self._sockets) // 2

    def route(self, url):
        """Return a database or store URL that leads through this proxy."""
        return url.replace(f"127.0.0.1:{self.target_port}", f"127.0.0.1:{self.port}")

    def cut(self, response=b""):
        """Close all connections, losing held bytes, and reject new ones until `restore`, with this response."""
        self.is_down, self._rejection = True, response
        for connection in list(self._sockets):
            shut_down(connection)

    def silence_connections(self):
        """Discard the bytes of all current connections from now on, as a firewall does that has forgotten them."""
        self._silent = set(self._sockets)

    def lose_large_packets(self, direction):
        """Until `restore`, a connection goes silent at its first large packet in `requests` or `responses`."""
        self._narrow = direction

    def restore(self):
        self.is_down, self._narrow = False, None
        self.requests.set()
        self.responses.set()

    def _accept(self):
        with self._listener, suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=self._listener.accept()[:1], daemon=True).start()

    def _serve(self, client):
        with client, suppress(OSError), socket.create_connection(("127.0.0.1", self.target_port)) as server:
            self._sockets.update((client, server))
            if not self.is_down:
                back = threading.Thread(target=self._forward, args=(server, client, self.responses), daemon=True)
                back.start()
                self._forward(client, server, self.requests)
                back.join()
            elif self._rejection and client.recv(1 << 18):
                client.sendall(self._rejection)
                client.shutdown(socket.SHUT_WR)
                while client.recv(1 << 18):  # closing with unread bytes would reset the connection
                    pass
            self._sockets.difference_update((client, server))

    def _forward(self, source, target, is_open):
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 18):
                is_open.wait()
                if is_open is self._narrow and len(data) > self.largest_packet_bytes:
                    self._silent.add(source)
                if source not in self._silent:
                    target.sendall(data)
        shut_down(target)


def shut_down(connection):
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
