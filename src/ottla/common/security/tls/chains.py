"""Java's rules for the roles of certificates: which form a key's chain, which are trusted, and which may log in."""

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.hazmat.primitives.serialization.pkcs12 import PKCS12KeyAndCertificates

from ottla.common.security.tls.names import distinguished_name, issuer_name

_KEY_BAG: Final = bytes.fromhex("060b2a864886f70d010c0a0102")
"""The encoded OID of pkcs8ShroudedKeyBag (RFC 7292)."""
_HEADER_BYTES: Final = 128
"""Enough for the type of a store's first entry, and too little for a whole entry."""


def all_certificates(store: PKCS12KeyAndCertificates) -> list[x509.Certificate]:
    """Return a store's certificates, starting with that of its key."""
    return [entry.certificate for entry in (store.cert, *store.additional_certs) if entry is not None]


def trusted_certificates(store: PKCS12KeyAndCertificates, encoded: bytes) -> list[x509.Certificate]:
    """Return the first certificate of each key entry, and the entries that were imported as trusted.

    cryptography does not expose the attribute that marks the latter. Java writes keys first; OpenSSL writes them last
    and marks nothing beside a key. In Java's stores a trusted entry has an alias and is stored in addition to the
    key's chain, whose issuers are named by their subjects.
    """
    if store.cert is None:
        return all_certificates(store)
    if _KEY_BAG not in encoded[:_HEADER_BYTES]:
        return [store.cert.certificate]
    certificates = all_certificates(store)
    chain = build_chain(store.cert.certificate, certificates)
    return chain[:1] + [
        entry.certificate
        for entry in store.additional_certs
        if entry.friendly_name
        and b"=" not in entry.friendly_name
        and certificates.count(entry.certificate) > chain.count(entry.certificate)
    ]


def build_chain(leaf: x509.Certificate, certificates: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """Return `leaf` and its issuers. Stores hold them in any order, among unrelated and superseded certificates."""
    chain, now = [leaf], datetime.now(UTC)
    while issuers := [other for other in certificates if other not in chain and _is_issuer(other, chain[-1])]:
        chain.append(min(issuers, key=lambda issuer: issuer.not_valid_after_utc < now))
    return chain


def check_client_usage(encoded: bytes) -> None:
    """Raise `ValueError` unless the key may sign. OpenSSL also accepts one that is only for key agreement."""
    try:
        usage = _extension(x509.load_der_x509_certificate(encoded), x509.KeyUsage)
    except ValueError:  # a non-standard encoding, which OpenSSL has verified and Java accepts
        return
    if usage is not None and not usage.digital_signature:
        raise ValueError("the key usage of the client's certificate does not allow digital signatures")


def _is_issuer(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    """A CA keeps its name when it replaces its key, so key identifiers decide where both certificates have one."""
    wanted, own = _extension(certificate, x509.AuthorityKeyIdentifier), _extension(issuer, x509.SubjectKeyIdentifier)
    if wanted is not None and wanted.key_identifier and own is not None:
        return wanted.key_identifier == own.key_identifier
    subject = distinguished_name(issuer.public_bytes(Encoding.DER))
    return subject.lower().split() == issuer_name(certificate.public_bytes(Encoding.DER)).lower().split()


def _extension[E: x509.ExtensionType](certificate: x509.Certificate, kind: type[E]) -> E | None:
    try:
        return certificate.extensions.get_extension_for_class(kind).value
    except x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, ValueError:
        return None  # OpenSSL, which verifies the chain, tolerates encodings that cryptography does not
