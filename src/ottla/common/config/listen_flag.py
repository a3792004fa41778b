"""`ottla serve --listen`: replace the configured listeners with one address, without weakening their security."""

import re
from collections.abc import Iterable, Mapping
from typing import Final

from ottla.common.config.broker_config import ADVERTISED, INTER_BROKER_LISTENER, INTER_BROKER_PROTOCOL
from ottla.common.config.listeners import OTHER_DIALECTS, SECURITY_PROTOCOLS, parse_protocol_map
from ottla.common.config.values import ConfigError
lazy from ottla.common.config.providers import resolve_placeholders

_PROTOCOL_MAP: Final = "listener.security.protocol.map"
_INTER_BROKER: Final = (INTER_BROKER_LISTENER, INTER_BROKER_PROTOCOL)


def listen_properties(address: str, configured: Mapping[str, str]) -> dict[str, str | None]:
    """Return the settings that move the best protected client listener to `address` and remove the others.

    None unsets a setting. Raises `ConfigError` for an invalid protocol map or placeholder.
    """
    if configured.get("config.providers"):
        configured = resolve_placeholders(configured)
    advertised = _by_name(configured.get(ADVERTISED, ""))
    controllers = _by_name(configured.get("controller.listener.names", ""))
    names = [name for name in _by_name(configured.get("listeners", "")) | advertised if name not in controllers]
    internal = {key: configured[key].strip().upper() for key in _INTER_BROKER if key in configured}
    _check_protocols_known(names, configured)
    secured = [name for name in names if any(_protection(name, configured))]
    kept = max(
        secured, key=lambda name: (_protection(name, configured), name not in internal.values()), default="PLAINTEXT"
    )
    changes: dict[str, str | None] = {"listeners": f"{kept}://{address}"}
    if "," in address:  # further listeners follow, which need their settings
        return changes
    changes |= {key: None for key, name in internal.items() if name != kept}
    if advertised.keys() - controllers.keys() - {kept}:
        changes[ADVERTISED] = advertised.get(kept)
    return changes


def _check_protocols_known(names: Iterable[str], configured: Mapping[str, str]) -> None:
    """A misspelled or quoted name in a secured configuration must not count as plaintext."""
    if not any(re.search(r"ssl\.|sasl\.", key) for key in configured):
        return
    known = {*parse_protocol_map(configured.get(_PROTOCOL_MAP, "")), *SECURITY_PROTOCOLS, *OTHER_DIALECTS}
    for name in names:
        if name not in known:
            raise ConfigError(f"listeners: {_PROTOCOL_MAP} has no entry for {name}, so --listen cannot keep it secure")


def _by_name(listeners: str) -> dict[str, str]:
    return {item.partition(":")[0].strip().upper(): item.strip() for item in listeners.split(",") if item.strip()}


def _protection(name: str, configured: Mapping[str, str]) -> tuple[bool, bool]:
    """Return whether a listener authenticates its clients, and whether it encrypts. The first counts for more."""
    protocol = parse_protocol_map(configured.get(_PROTOCOL_MAP, "")).get(name, name)
    client_auth = configured.get(f"listener.name.{name.lower()}.ssl.client.auth", configured.get("ssl.client.auth", ""))
    uses_tls = protocol.endswith("SSL")
    return protocol.startswith("SASL") or (uses_tls and client_auth.strip() == "required"), uses_tls
