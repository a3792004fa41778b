"""Build `ssl.SSLContext` objects from Kafka's `ssl.*` properties."""

import os
import re
import ssl
import sys
from collections.abc import Mapping, Sequence
from typing import Final

from ottla.common.config.values import ConfigError
from ottla.common.security.tls.stores import install_trust_store, load_key_store

VERSIONS: Final = {"TLSv1.2": ssl.TLSVersion.TLSv1_2, "TLSv1.3": ssl.TLSVersion.TLSv1_3}
_SYSTEM_AUTHORITIES: Final = "/etc/ssl/certs"
"""Where `update-ca-certificates` puts the CAs of a Linux system."""


def client_context(properties: Mapping[str, str]) -> ssl.SSLContext:
    """Return a context that verifies the server's certificate and, by default, its host name.

    Without a trust store it trusts the system's CAs. Raises `ConfigError`.

    Use this instead of `ssl.create_default_context`, whose strict checks refuse a CA from plain `openssl req -x509`.
    Kafka's clients accept such a CA.
    """
    context = base_context(properties, is_server=False)
    algorithm = properties.get("ssl.endpoint.identification.algorithm", "https").lower()
    if algorithm not in ("https", "none", ""):
        raise ConfigError(f"ssl.endpoint.identification.algorithm: {algorithm!r} is not https, none or empty")
    context.check_hostname = algorithm == "https"
    if not install_trust_store(context, properties):
        _trust_system(context)
    if key_store := load_key_store(properties):
        key_store.install(context)
    return context


def base_context(properties: Mapping[str, str], *, is_server: bool) -> ssl.SSLContext:
    """Return a context with the configured protocol versions and cipher suites. Raises `ConfigError`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # as in Java, every trusted certificate is a trust anchor
    enabled = _items(properties.get("ssl.enabled.protocols")) or list(VERSIONS)
    versions = {VERSIONS[name] for name in enabled if name in VERSIONS}
    if not versions:
        raise ConfigError(f"ssl.enabled.protocols: {','.join(enabled)} includes neither TLSv1.2 nor TLSv1.3")
    if suites := _items(properties.get("ssl.cipher.suites")):
        versions &= _restrict_suites(context, suites)
        if not versions:
            raise ConfigError(f"ssl.cipher.suites: none of them is available with {','.join(enabled)}")
    context.minimum_version, context.maximum_version = min(versions), max(versions)
    return context


def describe_error(error: BaseException) -> str:
    """Return the cause of a TLS failure without OpenSSL's error codes and source locations."""
    return re.sub(r"^\[.*?\] | \(_ssl\.c:\d+\)$", "", str(error))


def _trust_system(context: ssl.SSLContext) -> None:
    context.load_default_certs()
    # A Python that brings its own OpenSSL, as conda-forge's does, defaults to its own list of public CAs.
    # That list lacks the private CAs that an administrator has installed.
    if sys.platform == "linux" and not (os.environ.get("SSL_CERT_FILE") or os.environ.get("SSL_CERT_DIR")):
        context.load_verify_locations(capath=_SYSTEM_AUTHORITIES)


def _items(text: str | None) -> list[str]:
    return (text or "").replace(",", " ").split()


def _restrict_suites(context: ssl.SSLContext, suites: Sequence[str]) -> set[ssl.TLSVersion]:
    """Allow only `suites`, and return the protocol versions that they cover."""
    versions = set()
    tls13 = [name for name in suites if name.startswith(("TLS_AES_", "TLS_CHACHA20_"))]
    if tls12 := [name for name in suites if name not in tls13]:
        try:
            context.set_ciphers(":".join((*map(_openssl_name, tls12), "!aNULL", "!eNULL")))
        except ssl.SSLError, ValueError:
            raise ConfigError(f"ssl.cipher.suites: none of {','.join(tls12)} is available") from None
        versions.add(ssl.TLSVersion.TLSv1_2)
    if tls13:
        try:
            context.set_ciphersuites(":".join(tls13))
        except ssl.SSLError, ValueError:
            raise ConfigError(f"ssl.cipher.suites: none of {','.join(tls13)} is available") from None
        versions.add(ssl.TLSVersion.TLSv1_3)
    return versions


def _openssl_name(suite: str) -> str:
    """Translate an IANA suite name, as Java uses. Other names are OpenSSL's already."""
    if not suite.startswith("TLS_"):
        return suite
    name = re.sub(r"^TLS_(RSA_)?|WITH_|CBC_|(?<=POLY1305)_SHA256|(?<=AES)_", "", suite)
    return name.replace("_", "-")
