"""Generated credentials, and the connection settings of each client library."""

from __future__ import annotations

import secrets
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ottla.testing.arguments import unknown

if TYPE_CHECKING:
    from ottla.security.development import DevelopmentSetup

_WITH_KEYWORDS: Final = ("aiokafka", "kafka-python")
LIBRARIES: Final = ("confluent-kafka", "librdkafka", "java", "ottla", *_WITH_KEYWORDS)

_PASSWORD: Final = secrets.token_hex(16)
"""One per process, because a snapshot carries its SCRAM users to other brokers."""


def create_credentials(directory: Path) -> DevelopmentSetup:
    from ottla.security.development import create_setup  # imports cryptography, which is slow

    return create_setup(directory, port=0, password=_PASSWORD)


def client_config(library: str, address: str, setup: DevelopmentSetup | None) -> dict[str, Any]:
    """Return the settings with which `library` connects. Raises `ValueError` if it is unknown."""
    if library not in LIBRARIES:
        raise ValueError(f"{unknown('client library', library, LIBRARIES)} (known: {', '.join(LIBRARIES)})")
    if library in _WITH_KEYWORDS:
        return {"bootstrap_servers": address, **({} if setup is None else _login_keywords(setup.librdkafka))}
    if library == "ottla":
        from ottla.client.properties import ClientProperties

        return {
            "bootstrap": address,
            "cluster": ClientProperties(client_config("java", address, setup)).cluster_settings(),
        }
    login = {} if setup is None else setup.client if library == "java" else setup.librdkafka
    return {**login, "bootstrap.servers": address}


def _login_keywords(login: dict[str, str]) -> dict[str, Any]:
    import ssl

    return {
        "security_protocol": login["security.protocol"],
        "sasl_mechanism": login["sasl.mechanism"],
        "sasl_plain_username": login["sasl.username"],
        "sasl_plain_password": login["sasl.password"],
        "ssl_context": ssl.create_default_context(cafile=login["ssl.ca.location"]),
    }
