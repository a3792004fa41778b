"""Translates a libpq connection URL for asyncpg, which would send the parameters that it lacks to the server."""

import re
import ssl
from collections.abc import Iterator
from itertools import cycle
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, quote, unquote, urlencode

from ottla.server.cluster.errors import ClusterError

INVALID_URL: Final = (
    "ottla.cluster.database is not a valid URL; expected postgresql://USER:PASSWORD@HOST:PORT/DATABASE, with special "
    "characters percent-encoded"
)

_HOST: Final = r"(?:\[[\w:.%]+\]|[\w.%-]*)(?::\d{1,5})?"
_URL: Final = (
    rf"postgres(?:ql)?://(?P<login>[^@/?#]*@)?(?P<hosts>{_HOST}(?:,{_HOST})*)(?P<path>/[\w.%$+-]*)?"
    r"(?:\?(?P<query>[^@#]*))?"
)
_WITHOUT_EFFECT: Final = (
    # Sessions detect dead connections themselves.
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_count",
    "tcp_user_timeout",
    # Only the primary is of use.
    "load_balance_hosts",
    "target_session_attrs",
    # asyncpg offers no choice.
    "client_encoding",
    "gssdelegation",
    "sslcompression",
    "sslsni",
)
_SUPPORTED_VALUES: Final = {
    "channel_binding": ("disable", "prefer"),
    "gssencmode": ("disable", "prefer"),
    "sslcertmode": ("allow",),
    "requiressl": ("0",),
    "require_auth": (),
    "requirepeer": (),
    "sslcrldir": (),
}
"""Other values demand a protection that asyncpg cannot give, so they must not be ignored."""


class DatabaseUrl(NamedTuple):
    """`host_urls` has a complete URL for each host. The names have no credentials or parameters."""

    name: str
    host_urls: tuple[str, ...]
    connect_seconds: int | None
    host_names: tuple[str, ...]
    ambiguities: list[str]
    """Where libpq reads the URL differently. Our reading stays, because existing clusters depend on it."""
    other_schema: str | None
    """The first entry of the URL's `search_path`, unless that is `ottla`. It has no effect."""


def parse_database_url(url: str) -> DatabaseUrl:
    """Raises `ClusterError` for a malformed URL or an unsupported parameter."""
    match = re.fullmatch(_URL, url)
    if match is None:
        raise ClusterError(INVALID_URL)
    parts = match.groupdict("")
    try:
        parameters = dict(parse_qsl(parts["query"], strict_parsing=True))
        _translate(parameters)
        hosts = _take_hosts(parts["hosts"], parameters)
    except ValueError:  # its message quotes the URL
        raise ClusterError(INVALID_URL) from None
    timeout = parameters.pop("connect_timeout", "0")
    if not re.fullmatch(r"-?[0-9]{1,9}", timeout):
        raise ClusterError("ottla.cluster.database: connect_timeout must be a whole number of seconds")
    return DatabaseUrl(
        f"postgresql://{','.join(hosts)}{parts['path']}",
        tuple(f"postgresql://{parts['login']}{host}{parts['path']}?{urlencode(parameters)}" for host in hosts),
        int(timeout) if int(timeout) > 0 else None,
        tuple(f"postgresql://{host}{parts['path']}" for host in hosts),
        list(_find_ambiguities(parts)),
        _find_other_schema(parameters),
    )


def _find_ambiguities(parts: dict[str, str]) -> Iterator[str]:
    """In libpq a parameter overrides the rest of the URL, even if it is empty, and a plus sign is not a space."""
    pairs = (pair.partition("=") for pair in parts["query"].split("&") if pair)
    for_libpq = {unquote(name): unquote(value) for name, _, value in pairs}
    ours = dict(parse_qsl(parts["query"]))
    user, _, password = parts["login"].removesuffix("@").partition(":")
    stated = {name: [unquote(value)] for name, value in (("user", user), ("password", password)) if value}
    if parts["path"]:
        stated["dbname"] = [unquote(parts["path"][1:])]
    if parts["hosts"]:
        hosts = [_split_port(host) for host in parts["hosts"].split(",")]
        stated["host"] = [unquote(name).strip("[]") for name, _ in hosts]
        stated["port"] = [port for _, port in hosts]
    for name, value in for_libpq.items():
        values = value.split(",") if name in ("host", "port") else [value]
        if name == "port":  # one port applies to all hosts, and we use it for those that have none
            is_ignored = any(own not in ("", port) for own, port in zip(stated.get(name, ()), cycle(values)))
        else:
            is_ignored = stated.get(name, values) != values
        if is_ignored:
            yield f"psql prefers the parameter {name} to the rest of the URL, but Ottla ignores it; state it only once"
        elif ours.get(name, "") != value and not name.endswith("application_name"):
            remedy = "write a plus sign as %2B and a space as %20" if "+" in value else "state it only once"
            yield f"psql and Ottla read the parameter {name!a} differently; {remedy}"


def _find_other_schema(parameters: dict[str, str]) -> str | None:
    in_options = re.findall(r"(?i)search[_-]path=((?:\\.|\S)*)", parameters.get("options", ""))
    paths = [*in_options, *(value for name, value in parameters.items() if name.lower() == "search_path")]
    schema = paths[-1].partition(",")[0].strip('\\" ') if paths else ""
    return None if schema.lower() in ("", "ottla") else schema


def _translate(parameters: dict[str, str]) -> None:
    for name in _WITHOUT_EFFECT:
        parameters.pop(name, None)
    for name, supported in _SUPPORTED_VALUES.items():
        if name in parameters and parameters.pop(name) not in supported:
            limit = f"can only be {' or '.join(supported)}" if supported else "is not supported"
            raise ClusterError(f"ottla.cluster.database: {name} {limit}; sslmode=verify-full authenticates the server")
    parameters.setdefault("application_name", parameters.pop("fallback_application_name", "ottla"))
    if parameters.get("ssl") == "true":
        del parameters["ssl"]
        parameters.setdefault("sslmode", "require")
    if parameters.get("sslrootcert") == "system":
        if parameters.setdefault("sslmode", "verify-full") != "verify-full":
            raise ClusterError("ottla.cluster.database: sslrootcert=system needs sslmode=verify-full")
        paths = ssl.get_default_verify_paths()
        parameters["sslrootcert"] = paths.cafile or paths.openssl_cafile


def _take_hosts(authority: str, parameters: dict[str, str]) -> list[str]:
    """Return each `HOST[:PORT]`, and remove the parameters that name them. Raises `ValueError`.

    Unlike in libpq, `hostaddr` replaces the host name even when the server's certificate is verified, and a service
    file's port applies only if the URL names no host. The variables `PGSERVICE` and `PGHOSTADDR` have no effect.
    """
    named, addresses = parameters.pop("host", ""), parameters.pop("hostaddr", "")
    if not (authority or named or addresses):
        return [""]  # asyncpg consults the service file and PGHOST
    hosts = authority.split(",") if authority else [_quote_host(one) for one in (named or addresses).split(",")]
    ports = parameters.pop("port", "").split(",")
    ports *= len(hosts) if len(ports) == 1 else 1
    results = []
    for host, port, address in zip(hosts, ports, addresses.split(",") if addresses else [""] * len(hosts), strict=True):
        name, own_port = _split_port(host)
        results.append(f"{_quote_host(address) or name}:{own_port or port}".removesuffix(":"))
    return results


def _split_port(host: str) -> tuple[str, str]:
    name, *port = re.split(r":(?=\d+$)", host)
    return name, "".join(port)


def _quote_host(host: str) -> str:
    is_bare_ipv6 = host.count(":") > 1 and not host.startswith("[")
    return f"[{host}]" if is_bare_ipv6 else quote(host, safe="[]:")
