"""Host names and network addresses as text."""

from __future__ import annotations

from typing import Final

LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "::1")


def format_address(host: str, port: int) -> str:
    """Return `HOST:PORT`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_ip_address(host: str) -> bool:
    from ipaddress import ip_address  # rarely needed, so not imported at startup

    try:
        ip_address(host)
    except ValueError:
        return False
    return True
