"""Build a connection's TLS context and SASL mechanism from Java or librdkafka client properties."""

import ssl
from collections.abc import Mapping
from dataclasses import replace

from ottla.client.network.connection_settings import ConnectionSettings
from ottla.client.network.renewal import renewable_context
from ottla.client.security.sasl import SaslOAuthBearer, SaslPlain, SaslScram
from ottla.common.config.values import ConfigError
from ottla.common.security.sasl import jaas
lazy from ottla.client.security.oauth import token_source
lazy from ottla.common.security.tls.contexts import client_context


def apply_security(settings: ConnectionSettings, properties: Mapping[str, str]) -> ConnectionSettings:
    """Return `settings` with what `security.protocol` requires. Raises `ConfigError`.

    A mechanism that `settings` already has, such as one with a token callback, is kept.
    """
    protocol = properties["security.protocol"]
    if protocol.startswith("SASL") and settings.authenticate is None:
        settings = replace(settings, authenticate=_mechanism(properties))
    if protocol.endswith("SSL") and (settings.ssl is None or any("ssl." in name for name in properties)):
        settings = replace(settings, ssl=renewable_context(_tls_context, properties))
    return settings


def _tls_context(properties: Mapping[str, str]) -> ssl.SSLContext:
    if properties.get("ssl.truststore.location") == "probe":  # librdkafka's name for the system's CAs
        properties = {name: text for name, text in properties.items() if name != "ssl.truststore.location"}
    context = client_context(properties)
    if crl_path := properties.get("ssl.crl.location"):
        try:
            context.load_verify_locations(crl_path)
        except OSError as error:
            raise ConfigError(f"ssl.crl.location: cannot load {crl_path}: {error.strerror}") from None
        context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF
    if properties.get("enable.ssl.certificate.verification") == "false":
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def _mechanism(properties: Mapping[str, str]) -> SaslPlain | SaslScram | SaslOAuthBearer:
    name = properties.get("sasl.mechanism", "GSSAPI").upper()
    jaas.check_mechanism("sasl.mechanism", name)
    options: Mapping[str, str] = {}
    if text := properties.get("sasl.jaas.config"):
        module = jaas.parse_jaas_config("sasl.jaas.config", text)
        jaas.check_login_modules("sasl.jaas.config", [module])
        options = module.options
    if name == "OAUTHBEARER":
        return SaslOAuthBearer(token_source(properties, options), _extensions(properties, options))
    username = properties.get("sasl.username") or options.get("username")
    password = properties.get("sasl.password") or options.get("password")
    if not (username and password):
        raise ConfigError(f"sasl.mechanism: {name} requires sasl.username and sasl.password, or sasl.jaas.config")
    if name == "PLAIN":
        return SaslPlain(username, password)
    return SaslScram(username, password, name, is_delegation_token=options.get("tokenauth", "").lower() == "true")


def _extensions(properties: Mapping[str, str], options: Mapping[str, str]) -> dict[str, str]:
    listed = properties.get("sasl.oauthbearer.extensions", "").split(",")
    extensions = dict(item.strip().partition("=")[::2] for item in listed if item.strip())
    for option, value in options.items():
        kind, _, name = option.partition("_")
        if kind in ("extension", "unsecuredLoginExtension"):
            extensions[name] = value
    return extensions
