"""How the security properties of a client depend on each other. Names are Java's."""

from collections.abc import Iterator, Mapping
from typing import Final

REGISTRY_PREFIX: Final = "schema.registry."
"""Before the name of a TLS property, it applies that to the schema registry."""

_KEY: Final = ("ssl.key.location", "ssl.keystore.key")
_CHAIN: Final = ("ssl.certificate.location", "ssl.keystore.certificate.chain")
_AUTHORITIES: Final = ("ssl.truststore.location", "ssl.truststore.certificates")
_ALTERNATIVES: Final = (
    (*_KEY, "ssl.keystore.location"),
    (*_CHAIN, "ssl.keystore.location"),
    _AUTHORITIES,
)
_PASSWORD_LOGIN: Final = ("sasl.username", "sasl.password")
LOGINS: Final = (*_PASSWORD_LOGIN, "sasl.jaas.config", "sasl.oauthbearer.token.endpoint.url", "sasl.oauthbearer.config")
CLIENT_CERTIFICATES: Final = (*_KEY, *_CHAIN, "ssl.keystore.location")


def superseded_by(source: Mapping[str, str]) -> Iterator[str]:
    """Yield the properties of earlier sources that give a credential of `source` in another form."""
    for prefix in ("", REGISTRY_PREFIX):
        for names in _ALTERNATIVES:
            if any(source.get(prefix + name) for name in names):
                yield from (prefix + name for name in names)
    if source.get("basic.auth.user.info") or source.get("bearer.auth.token"):
        yield from ("basic.auth.user.info", "basic.auth.credentials.source")
        yield from ("bearer.auth.token", "bearer.auth.credentials.source", "bearer.auth.issuer.endpoint.url")
    if "username" in source.get("sasl.jaas.config", ""):
        yield from _PASSWORD_LOGIN


def missing_protocol(properties: Mapping[str, object]) -> str | None:
    """Explain why properties that name a CA or a login need `security.protocol`, whose default would ignore them."""
    named = [name for name in (*LOGINS, *_AUTHORITIES, *CLIENT_CERTIFICATES) if properties.get(name)]
    if "security.protocol" in properties or not named:
        return None
    protocol = "SASL_SSL (or SASL_PLAINTEXT)" if named[0] in LOGINS else "SSL"
    return (
        f"{named[0]} is set but security.protocol is not, so the client would connect in clear text and without a "
        f"login; set security.protocol={protocol}, or PLAINTEXT if you mean that"
    )


def why_unused(name: str, properties: Mapping[str, str]) -> str | None:
    """Complete the sentence "`name` has no effect", or return None if it has one."""
    if name.startswith((REGISTRY_PREFIX, "basic.auth.", "bearer.auth.")):
        return _why_unused_by_registry(name, properties)
    if name == "client.dns.lookup" and properties[name] != "use_all_dns_ips":
        return "with this value; the client always behaves as with use_all_dns_ips"
    protocol = properties.get("security.protocol", "PLAINTEXT").upper()
    is_for_tokens = "oauthbearer" in name or name == "https.ca.location"
    if "ssl." in name and not protocol.endswith("SSL"):
        return f"with security.protocol={protocol}; use SSL or SASL_SSL"
    if ("sasl." in name or is_for_tokens) and not protocol.startswith("SASL"):
        return f"with security.protocol={protocol}; use SASL_SSL or SASL_PLAINTEXT"
    mechanism = properties.get("sasl.mechanism", "").upper()
    if mechanism and (name in _PASSWORD_LOGIN if mechanism == "OAUTHBEARER" else is_for_tokens):
        return f"with sasl.mechanism={mechanism}"
    if name.startswith(("ssl.truststore.", "ssl.crl.")) and _skips_verification(properties):
        return "with enable.ssl.certificate.verification=false"
    if name == "sasl.jaas.config" and mechanism != "OAUTHBEARER" and "tokenauth" not in properties[name]:
        return "together with sasl.username and sasl.password" if all(map(properties.get, _PASSWORD_LOGIN)) else None
    files = (file for file, inline in (_KEY, _CHAIN) if name == inline and properties.get(file))
    return next((f"together with {file}" for file in files), None)


def _reaches_registry_with_tls(url: str, properties: Mapping[str, str]) -> bool:
    """A URL without a scheme means https if the registry gets a login and the cluster has TLS."""
    if "://" in url:
        return "https://" in url.lower()
    has_login = "@" in url or any(name.startswith(("basic.auth.", "bearer.auth.")) for name in properties)
    return has_login and properties.get("security.protocol", "").upper().endswith("SSL")


def _why_unused_by_registry(name: str, properties: Mapping[str, str]) -> str | None:
    url = properties.get("schema.registry.url", "")
    if "ssl." in name and url and not _reaches_registry_with_tls(url, properties):
        return "unless schema.registry.url starts with https://"
    for credential, source, needed in (
        ("basic.auth.user.info", "basic.auth.credentials.source", "USER_INFO"),
        ("bearer.auth.token", "bearer.auth.credentials.source", "STATIC_TOKEN"),
    ):
        if name == credential and properties.get(source, needed).upper() != needed:
            return f"with {source}={properties[source]}"
    return None


def _skips_verification(properties: Mapping[str, str]) -> bool:
    return properties.get("enable.ssl.certificate.verification", "").lower() in ("false", "0")
