"""Build a registry client's settings from the properties of Confluent's serializers."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from ottla.client.config.property_rules import REGISTRY_PREFIX
from ottla.client.config.security import apply_security
from ottla.client.network.connection_settings import ConnectionSettings
from ottla.client.registry.settings import RegistrySettings
from ottla.client.security.sasl import SaslOAuthBearer, SaslPlain, SaslScram
from ottla.common.config.values import ConfigError
lazy from ottla.client.security.oauth import token_source

_BASIC_SOURCE: Final = "basic.auth.credentials.source"
_BEARER_SOURCE: Final = "bearer.auth.credentials.source"
_TOKEN_URL: Final = "bearer.auth.issuer.endpoint.url"
_HEADERS: Final = {
    "bearer.auth.logical.cluster": "target-sr-cluster",
    "bearer.auth.identity.pool.id": "Confluent-Identity-Pool-Id",
}
_OAUTH_NAMES: Final = {
    "sasl.oauthbearer.token.endpoint.url": _TOKEN_URL,
    "sasl.oauthbearer.client.credentials.client.id": "bearer.auth.client.id",
    "sasl.oauthbearer.client.credentials.client.secret": "bearer.auth.client.secret",
    "sasl.oauthbearer.scope": "bearer.auth.scope",
}


def apply_access(
    settings: RegistrySettings, properties: Mapping[str, str], kafka_login: Callable[[], object]
) -> RegistrySettings:
    """Return `settings` with the credentials and TLS context that `properties` give. Raises `ConfigError`.

    `kafka_login` returns the SASL mechanism for the cluster. It is used only if a property asks for that.
    """
    fields = _basic(properties, kafka_login) | _bearer(properties, kafka_login)
    if fields:
        fields = {"username": None, "password": "", "token": None} | fields
    headers = {header: properties[name] for name, header in _HEADERS.items() if name in properties}
    if tls := {name.removeprefix(REGISTRY_PREFIX): text for name, text in properties.items() if "ssl." in name}:
        try:
            fields["ssl"] = apply_security(ConnectionSettings(), {"security.protocol": "SSL", **tls}).ssl
        except ConfigError as error:
            message = str(error)
            if message.startswith("ssl."):  # name the property as the user wrote it
                message = REGISTRY_PREFIX + message
            raise ConfigError(message) from None
    return replace(settings, headers={**settings.headers, **headers}, **fields)


def _basic(properties: Mapping[str, str], kafka_login: Callable[[], object]) -> dict[str, Any]:
    source, user_info = properties.get(_BASIC_SOURCE), properties.get("basic.auth.user.info")
    if source == "SASL_INHERIT":
        if not isinstance(login := kafka_login(), SaslPlain | SaslScram):
            raise ConfigError(f"{_BASIC_SOURCE}: SASL_INHERIT requires a PLAIN or SCRAM login for the cluster")
        return {"username": login.username, "password": login.password}
    if source == "URL" or not (source or user_info):
        return {}
    username, colon, password = (user_info or "").partition(":")
    if not (username and colon):
        raise ConfigError("basic.auth.user.info: expected USER:PASSWORD")
    return {"username": username, "password": password}


def _bearer(properties: Mapping[str, str], kafka_login: Callable[[], object]) -> dict[str, Any]:
    source, token = properties.get(_BEARER_SOURCE), properties.get("bearer.auth.token")
    if source == "SASL_OAUTHBEARER_INHERIT":
        if not isinstance(login := kafka_login(), SaslOAuthBearer):
            raise ConfigError(f"{_BEARER_SOURCE}: {source} requires an OAUTHBEARER login for the cluster")
        return {"token": login.token}
    if source == "OAUTHBEARER" or (source is None and not token and _TOKEN_URL in properties):
        return {"token": _token_source(properties)}
    if source and not token:
        raise ConfigError(f"{_BEARER_SOURCE}: {source} requires bearer.auth.token")
    return {"token": token} if token else {}


def _token_source(properties: Mapping[str, str]) -> Callable[[], str]:
    if _TOKEN_URL not in properties:
        raise ConfigError(f"{_BEARER_SOURCE}: OAUTHBEARER requires {_TOKEN_URL}")
    try:
        return token_source({sasl: properties.get(name, "") for sasl, name in _OAUTH_NAMES.items()}, {})
    except ConfigError as error:
        message = str(error)
        for sasl, name in _OAUTH_NAMES.items():
            message = message.replace(sasl, name)
        raise ConfigError(message) from None
