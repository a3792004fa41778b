"""Loopback ports for servers that cannot be started on port 0."""

import random
import socket
from collections import deque
from itertools import cycle, islice

PORTS = range(12_000, 32_000)
"""Below the ephemeral range, so that no outgoing connection takes a port while its server starts or restarts."""
MAX_RESERVATIONS = 64

_candidates = islice(cycle(PORTS), random.SystemRandom().randrange(len(PORTS)), None)
_reservations: deque[int] = deque()


def find_free_port(count: int = 1) -> int:
    """Return the first of `count` consecutive free ports."""
    for _ in PORTS:
        ports = list(islice(_candidates, count))
        if ports[0] <= ports[-1] and all(map(_reserve, ports)):
            return ports[0]
    raise RuntimeError(f"no {count} consecutive ports are free in {PORTS}")


def free_ports(count: int) -> list[int]:
    return [find_free_port() for _ in range(count)]


def is_open(host: str, port: int) -> bool:
    """Return whether a server accepts connections there."""
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


def _reserve(port: int) -> bool:
    """A server binds its port seconds later. The UDP port of the same number keeps other test processes away."""
    with socket.socket(type=socket.SOCK_DGRAM) as reservation, socket.socket() as probe:
        try:
            reservation.bind(("127.0.0.1", port))
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        _reservations.append(reservation.detach())
    if len(_reservations) > MAX_RESERVATIONS:
        socket.close(_reservations.popleft())
    return True
