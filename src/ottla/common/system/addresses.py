"""Host names and network addresses as text."""

from typing import Final
lazy from ipaddress import ip_address

IPV4_LOOPBACK: Final = "127.0.0.1"
IPV6_LOOPBACK: Final = "::1"
LOCAL_HOSTS: Final = ("localhost", IPV4_LOOPBACK, IPV6_LOOPBACK)


def format_address(host: str, port: int) -> str:
    """Return `HOST:PORT`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_loopback_host(host: str) -> bool:
    """Return whether only this machine can reach a host, without looking up a name."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"


def describe_taken_twin(port: int) -> str:
    """Return the warning for a server on `localhost` that got its port at 127.0.0.1, but not at ::1."""
    return f"another program uses [::1]:{port}, so clients of localhost may reach it; give them 127.0.0.1:{port}"


def is_ip_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def is_loopback_address(address: str) -> bool:
    """`is_loopback_host` for HOST:PORT."""
    return is_loopback_host(address.rpartition(":")[0].strip("[]"))
