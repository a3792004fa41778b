"""Issue certificates from a private CA, for development, tests and traffic between brokers."""

import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A certificate and its unencrypted PKCS#8 private key, both in PEM format."""

    certificate: str
    key: str = field(repr=False)

    @property
    def pem(self) -> str:
        """The content of a PEM key store."""
        return self.key + self.certificate


def create_authority(name: str = "Ottla development CA", *, days: int = 3650) -> KeyPair:
    """Return a self-signed CA with the common name `name`, valid for `days`."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = _common_name(name)
    return _sign(_builder(subject, key, days, is_authority=True).issuer_name(subject), key, key)


def issue_certificate(
    authority: KeyPair, name: str | x509.Name, hosts: Sequence[str] = (), *, days: int = 365
) -> KeyPair:
    """Issue a certificate for client authentication and, if `hosts` are given, for a server.

    Args:
        authority: The result of `create_authority`.
        name: The common name, or a complete subject.
        hosts: The DNS names and IP addresses of a server.
        days: The validity period. A negative value gives an expired certificate.

    Raises:
        ValueError: A name is invalid, or the authority's key is not an EC key.
    """
    signer = serialization.load_pem_private_key(authority.key.encode(), None)
    if not isinstance(signer, ec.EllipticCurvePrivateKey):
        raise ValueError("the authority must have an EC key")
    key = ec.generate_private_key(ec.SECP256R1())
    builder = _builder(_common_name(name) if isinstance(name, str) else name, key, days, is_authority=False)
    builder = builder.issuer_name(x509.load_pem_x509_certificate(authority.certificate.encode()).subject)
    usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
    if hosts:
        usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
        builder = builder.add_extension(x509.SubjectAlternativeName(map(_host_name, hosts)), critical=False)
    return _sign(builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False), key, signer)


def _common_name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _builder(
    subject: x509.Name, key: ec.EllipticCurvePrivateKey, days: int, *, is_authority: bool
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    usage = x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now + timedelta(days=min(days, 0) - 1))  # backdated to tolerate clock skew
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.BasicConstraints(ca=is_authority, path_length=None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _sign(
    builder: x509.CertificateBuilder, key: ec.EllipticCurvePrivateKey, signer: ec.EllipticCurvePrivateKey
) -> KeyPair:
    identifier = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    certificate = builder.add_extension(identifier, critical=False).sign(signer, hashes.SHA256())
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return KeyPair(certificate.public_bytes(pem).decode(), private.decode())
