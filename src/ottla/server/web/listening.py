"""The HTTP listening socket. On `localhost`, which has two addresses, it has a twin."""

import errno
import logging
import socket
from ipaddress import ip_address

from ottla.common.config.listeners import parse_listeners
from ottla.common.config.values import ConfigError
from ottla.common.system.addresses import IPV4_LOOPBACK, IPV6_LOOPBACK, describe_taken_twin, format_address

_log = logging.getLogger("ottla")


class CannotListen(Exception):
    """The HTTP address cannot be bound."""


class TwinnedSocket(socket.socket):
    """A socket that listens at 127.0.0.1, and owns a `twin` that listens on the same port at ::1."""

    def __init__(self, ipv4: socket.socket, twin: socket.socket) -> None:
        """Take over both sockets."""
        super().__init__(ipv4.family, ipv4.type, fileno=ipv4.detach())
        self.twin = twin

    def close(self) -> None:
        self.twin.close()
        super().close()


def with_twin(listener: socket.socket) -> list[socket.socket]:
    """Return all sockets of a listener."""
    return [listener, listener.twin] if isinstance(listener, TwinnedSocket) else [listener]


def parse_address(flag: str, address: str) -> tuple[str, int]:
    """Split HOST:PORT. `flag` names the option in errors. Raises `ConfigError`."""
    try:
        (parsed,) = parse_listeners(flag, [f"HTTP://{address}"], {"HTTP": "PLAINTEXT"})
    except ConfigError:
        raise ConfigError(f"{flag}: expected HOST:PORT, such as 127.0.0.1:9080, got {address!r}") from None
    return parsed.host, parsed.port


def listen(flag: str, address: str) -> socket.socket:
    """Listen at HOST:PORT. `flag` names the option in errors. Raises `ConfigError` or `CannotListen`."""
    host, port = parse_address(flag, address)
    try:
        if host.lower() == "localhost":
            return _add_twin(socket.create_server((IPV4_LOOPBACK, port)))
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        is_dual_stack = host == "::" and socket.has_dualstack_ipv6()  # as a broker's listener is
        return socket.create_server((host, port), family=family, dualstack_ipv6=is_dual_stack)
    except OSError as error:
        is_taken = error.errno == errno.EADDRINUSE
        reason = f"the port is in use; {flag} HOST:PORT selects another" if is_taken else error.strerror
        raise CannotListen(f"cannot listen at {address}: {reason}") from None


def _add_twin(ipv4: socket.socket) -> socket.socket:
    """Some clients try only the first address of `localhost`, which is often ::1. The server can do without it."""
    port = ipv4.getsockname()[1]
    try:
        return TwinnedSocket(ipv4, socket.create_server((IPV6_LOOPBACK, port), family=socket.AF_INET6))
    except OSError as error:
        if error.errno == errno.EADDRINUSE:  # other errors mean that the machine has no IPv6
            _log.warning("%s", describe_taken_twin(port))
        return ipv4


def is_loopback(listener: socket.socket) -> bool:
    """Return whether only this machine can connect."""
    return ip_address(listener.getsockname()[0]).is_loopback


def clear_text_warning(service: str, address: str, remedy: str) -> str:
    """Return the warning for a port that takes logins from other hosts without TLS."""
    return f"the {service} at {address} has no TLS, so other hosts send it Kafka passwords in clear text; {remedy}"


def reachable_host(bound: str) -> str:
    """Return an address at which this machine reaches a socket that is bound to `bound`."""
    return {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}.get(bound, bound)


def url_of(listener: socket.socket, *, uses_tls: bool = False) -> str:
    """Return the URL for a client on this machine."""
    bound, port = listener.getsockname()[:2]
    scheme = "https" if uses_tls else "http"
    return f"{scheme}://{format_address(reachable_host(bound), port)}"
