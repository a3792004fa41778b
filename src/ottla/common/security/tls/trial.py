"""Finds out whether clients would accept a server's certificate, by TLS handshakes in memory."""

import ssl
from contextlib import suppress

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from ottla.common.security.tls.contexts import base_context, client_context, describe_error
from ottla.common.security.tls.stores import KeyStore


def find_rejection(key_store: KeyStore, client: ssl.SSLContext, host_name: str | None) -> str | None:
    """Return why `client` rejects a server with this key store, or None. Raises `ConfigError`."""
    server = base_context({}, is_server=True)
    key_store.install(server)
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        server_side = server.wrap_bio(to_server, to_client, server_side=True)
        client_side = client.wrap_bio(to_client, to_server, server_hostname=host_name)
        for side in (client_side, server_side, client_side, server_side):
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
        client_side.do_handshake()
    except (ssl.SSLError, ValueError) as error:  # the latter for a malformed host name
        return describe_error(error).rstrip(".")
    return None


def find_defect(key_store: KeyStore, host_name: str | None) -> str | None:
    """Return why even a client that trusts the issuer rejects a certificate: for its name, its dates or its purpose."""
    leaf, *issuers = key_store.chain
    return find_rejection(key_store, _client(issuers[0] if issuers else leaf, host_name), host_name)


def lacks_name(key_store: KeyStore, host_name: str) -> bool:
    """Return whether clients that check the name reject a certificate that other clients accept."""
    return find_defect(key_store, host_name) is not None and find_defect(key_store, None) is None


def find_lost_trust(earlier: KeyStore, renewed: KeyStore) -> str | None:
    """Return why clients that trusted the earlier chain cannot verify the renewed one, or None.

    A server does not know its clients' authorities, so a change from one private authority to another is not found.
    """
    for intermediate in earlier.chain[1:]:
        is_root = intermediate.subject == intermediate.issuer
        if len(renewed.chain) == 1 and renewed.chain[0].issuer == intermediate.subject and not is_root:
            return "its chain lacks the intermediate certificate"
    public = _client(None, None)
    if find_rejection(earlier, public, None) is None:
        return find_rejection(renewed, public, None)
    return None


def _client(authority: x509.Certificate | None, host_name: str | None) -> ssl.SSLContext:
    """Return a client that trusts `authority`, or else the system's authorities. It checks a name only if given one."""
    properties = {"ssl.endpoint.identification.algorithm": "https" if host_name else "none"}
    if authority is not None:
        properties["ssl.truststore.certificates"] = authority.public_bytes(Encoding.PEM).decode()
    return client_context(properties)
