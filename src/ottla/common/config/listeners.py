"""Parse Kafka's listener syntax, `NAME://host:port`, and the security protocol map.

An empty host binds all addresses, or advertises the machine's host name. Port 0 selects a free port.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from ottla.common.config.values import ConfigError
from ottla.common.system.addresses import format_address

SECURITY_PROTOCOLS: Final = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
"""Kafka's security protocols, indexed by their ids in the metadata log."""

LITE: Final = "LITE"
JAFKA: Final = "JAFKA"
JAFKA_HTTP: Final = "JAFKA_HTTP"
OTHER_DIALECTS: Final = (LITE, JAFKA, JAFKA_HTTP)
"""Other wire protocols, all plaintext. A listener with one of these names needs no entry in the protocol map."""

ANY_ADDRESS: Final = ("", "0.0.0.0", "::")
MAX_PORT: Final = 65535

_FORM: Final = re.compile(
    r"(?P<name>[^:/\s]+)://(?:\[(?P<v6>[0-9a-zA-Z%._:\-]*)\]|(?P<host>[0-9a-zA-Z%._:\-]*)):(?P<port>-?[0-9]+)"
)


class Listener(NamedTuple):
    """A bound or advertised endpoint. `name` is upper case and `host` has no brackets."""

    name: str
    host: str
    port: int
    security_protocol: str

    def __str__(self) -> str:
        return f"{self.name}://{format_address(self.host, self.port)}"

    @property
    def speaks_kafka(self) -> bool:
        return self.security_protocol in SECURITY_PROTOCOLS

    @property
    def uses_tls(self) -> bool:
        return self.security_protocol in ("SSL", "SASL_SSL")

    @property
    def uses_sasl(self) -> bool:
        return self.security_protocol in ("SASL_PLAINTEXT", "SASL_SSL")

    @property
    def is_secured(self) -> bool:
        return self.uses_tls or self.uses_sasl

    @property
    def binds_any_address(self) -> bool:
        """True for a wildcard host, which cannot be advertised."""
        return self.host in ANY_ADDRESS


def parse_protocol_map(text: str) -> dict[str, str]:
    """Parse `listener.security.protocol.map`, with upper-case names as keys. Raises `ConfigError`."""
    setting = "listener.security.protocol.map"
    protocols: dict[str, str] = {}
    for part in text.split(","):
        if not part.strip():
            continue
        name, colon, protocol = (piece.strip() for piece in part.partition(":"))
        if not name or not colon:
            raise ConfigError(f"{setting}: {part.strip()!r} is not of the form NAME:PROTOCOL")
        if protocol.upper() not in (*SECURITY_PROTOCOLS, *OTHER_DIALECTS):
            raise ConfigError(f"{setting}: {protocol!r} is not one of {', '.join(SECURITY_PROTOCOLS)}")
        if name.upper() in protocols:
            raise ConfigError(f"{setting}: {name.upper()} appears twice")
        protocols[name.upper()] = protocol.upper()
    return protocols


def parse_listeners(setting: str, texts: Sequence[str], protocols: Mapping[str, str]) -> tuple[Listener, ...]:
    """Parse the items of `listeners` or `advertised.listeners`.

    Raises `ConfigError` for invalid syntax, a duplicate name or a name without a security protocol.
    """
    listeners: list[Listener] = []
    for text in texts:
        listener = _parse_listener(setting, text, protocols)
        if any(other.name == listener.name for other in listeners):
            raise ConfigError(f"{setting}: the name {listener.name} appears twice")
        listeners.append(listener)
    return tuple(listeners)


def check_ports(setting: str, listeners: Sequence[Listener]) -> None:
    """Raise `ConfigError` if two listeners use the same non-zero port on overlapping addresses."""
    for index, listener in enumerate(listeners):
        for other in listeners[:index]:
            overlap = listener.host == other.host or listener.binds_any_address or other.binds_any_address
            if listener.port != 0 and listener.port == other.port and overlap:
                raise ConfigError(f"{setting}: {other} and {listener} use the same port")


def _parse_listener(setting: str, text: str, protocols: Mapping[str, str]) -> Listener:
    match = _FORM.fullmatch(text.strip())
    if match is None:
        raise ConfigError(f"{setting}: {text!r} is not of the form NAME://host:port")
    name = match["name"].upper()
    port = int(match["port"])
    if not 0 <= port <= MAX_PORT:
        raise ConfigError(f"{setting}: {text!r} has no port between 0 and {MAX_PORT}")
    if name not in protocols:
        raise ConfigError(f"{setting}: listener.security.protocol.map has no entry for {name}")
    host = match["v6"] if match["v6"] is not None else match["host"]
    return Listener(name, host, port, protocols[name])
