"""The connection settings of each client library."""

from typing import Annotated, Any, Final
lazy import ssl

from ottla.client.arguments.validation import unknown
from ottla.testing.options import Location
lazy from ottla.client.config.properties import ClientProperties

_WITH_KEYWORDS: Final = ("aiokafka", "kafka-python")
LIBRARIES: Final = ("confluent-kafka", "librdkafka", "java", "ottla", *_WITH_KEYWORDS)


def _known_library(name: str, library: str) -> str:
    if library not in LIBRARIES:
        raise ValueError(f"{unknown(f'client {name}', library, LIBRARIES)} (known: {', '.join(LIBRARIES)})")
    return library


type LibraryName = Annotated[str, _known_library]


def client_config(library: LibraryName, location: Location) -> dict[str, Any]:
    """Return the settings with which `library` connects."""
    address, login = location.address, location.login
    if library in _WITH_KEYWORDS:
        return {"bootstrap_servers": address, **({} if login is None else _login_keywords(login.librdkafka))}
    if library == "ottla":
        properties = client_config("java", location)
        if login is not None:  # the test's file system may be a fake one
            del properties["ssl.truststore.location"]
            properties["ssl.truststore.certificates"] = login.authority
        return {"bootstrap": address, "cluster": ClientProperties(properties).cluster_settings()}
    properties = {} if login is None else login.java if library == "java" else login.librdkafka
    return {**properties, "bootstrap.servers": address}


def registry_config(url: str, location: Location) -> dict[str, str]:
    """Return the settings of a schema registry client."""
    if location.login is None:
        return {"url": url}
    login = location.login.librdkafka
    return {"url": url, "basic.auth.user.info": f"{login['sasl.username']}:{login['sasl.password']}"}


def _login_keywords(login: dict[str, str]) -> dict[str, Any]:
    return {
        "security_protocol": login["security.protocol"],
        "sasl_mechanism": login["sasl.mechanism"],
        "sasl_plain_username": login["sasl.username"],
        "sasl_plain_password": login["sasl.password"],
        "ssl_context": ssl.create_default_context(cafile=login["ssl.ca.location"]),
    }
