"""Host and Origin checks, which keep other sites from using a visitor's browser to reach a private service.

A service without logins relies on its loopback address to keep other hosts out. A proxy on the same machine undoes
that, so such a service also refuses the requests that a proxy has marked as forwarded.
"""

from collections.abc import Sequence
from typing import Final
from urllib.parse import urlsplit

from starlette.datastructures import Headers

from ottla.common.system.addresses import is_ip_address

_PROXY_HEADERS: Final = ("forwarded", "x-forwarded-for")


class HostRules:
    """Accepts localhost, IP addresses and `allowed_hosts`. `service` is the command that runs the service alone."""

    def __init__(self, service: str, allowed_hosts: Sequence[str], *, is_local_only: bool) -> None:
        self._service = service
        self._is_local_only = is_local_only
        self._flags = (
            f"`ottla serve --{service}-allow-host` or `ottla {service} --allow-host`, "
            f"or add it to the broker's ottla.{service}.allow.hosts"
        )
        self._names = {_host_name(f"//{name}") for name in allowed_hosts} - {""}

    def refusal(self, method: str, headers: Headers) -> str | None:
        """Return why a request is refused, or None."""
        if self._is_local_only and any(name in headers for name in _PROXY_HEADERS):
            service = self._service
            return (
                f"This {service} has no login, so it serves only its own machine, and a proxy has forwarded this "
                f"request. Turn logins on, or admit everyone with `ottla serve --{service}-allow-anonymous` "
                f"(ottla.{service}.allow.anonymous) or `ottla {service} --allow-anonymous`."
            )
        host, origin = headers.get("host", ""), headers.get("origin")
        name = _host_name(f"//{host}")
        if name != "localhost" and name not in self._names and not is_ip_address(name):  # DNS rebinding needs a name
            return f"The host name {name!r} is not allowed. Pass it to {self._flags}."
        if method in ("GET", "HEAD") or origin is None:
            return None
        is_own = origin.partition("://")[2] == host or _host_name(origin) in self._names  # a proxy may rewrite Host
        if is_own:
            return None
        refused = "Requests from other sites are not allowed."
        other = _host_name(origin)
        return f"{refused} If {other!r} is your proxy, pass that name to {self._flags}." if other else refused


def _host_name(url: str) -> str:
    try:
        return urlsplit(url).hostname or ""
    except ValueError:
        return ""
