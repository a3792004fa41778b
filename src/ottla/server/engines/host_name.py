"""The host name that is advertised when a listener names none."""

import socket


def local_host_name() -> str:
    """Return this machine's host name, or the loopback address if that does not resolve."""
    name = socket.gethostname()
    try:
        socket.getaddrinfo(name, None)
    except OSError:
        return "127.0.0.1"
    return name
