"""Read PEM and PKCS12 key and trust stores.

The format is detected from the content. `ssl.keystore.type` defaults to JKS, and Java reads PKCS12 under that type too.
"""

import logging
import os
import re
import secrets
import shlex
import ssl
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat, pkcs12

from ottla.common.config.files import read_file, read_text
from ottla.common.config.values import ConfigError
from ottla.common.security.tls.chains import all_certificates, build_chain, trusted_certificates
from ottla.common.security.tls.names import distinguished_name
from ottla.common.system.system import anonymous_file

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

KEYSTORE_LOCATION: Final = "ssl.keystore.location"
TRUSTSTORE_LOCATION: Final = "ssl.truststore.location"
KEY_LOCATION: Final = "ssl.key.location"
CHAIN_LOCATION: Final = "ssl.certificate.location"

_JAVA_FORMATS: Final = {b"\xfe\xed\xfe\xed": "JKS", b"\xce\xce\xce\xce": "JCEKS"}
_PEM_BLOCK: Final = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----", re.DOTALL)

_log = logging.getLogger(__name__)


class KeyStore(NamedTuple):
    """A private key and its certificate chain, leaf first. `setting` names their source."""

    setting: str
    key: PrivateKeyTypes
    chain: list[x509.Certificate]

    def install(self, context: ssl.SSLContext) -> None:
        """Make `context` present this certificate. Raises `ConfigError`."""
        password = secrets.token_hex().encode()  # `ssl` loads only from files, so never write the key in the clear
        pem = self.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, serialization.BestAvailableEncryption(password))
        pem += b"".join(certificate.public_bytes(Encoding.PEM) for certificate in self.chain)
        try:
            with _temporary_file(pem) as path:
                context.load_cert_chain(path, password=password)
        except OSError as error:
            raise ConfigError(f"{self.setting}: cannot use the certificate: {error}") from None


def load_key_store(properties: Mapping[str, str]) -> KeyStore | None:
    """Load the configured key store, or the separate key and chain, if there are any. Raises `ConfigError`."""
    path = properties.get(KEYSTORE_LOCATION)
    key_path, chain_path = properties.get(KEY_LOCATION), properties.get(CHAIN_LOCATION)
    key = read_text(KEY_LOCATION, key_path) if key_path else properties.get("ssl.keystore.key")
    chain = read_text(CHAIN_LOCATION, chain_path) if chain_path else properties.get("ssl.keystore.certificate.chain")
    key_password, store_password = properties.get("ssl.key.password"), properties.get("ssl.keystore.password")
    _check_type("ssl.keystore.type", properties.get("ssl.keystore.type"))
    if key or chain or key_path or chain_path:
        setting = KEY_LOCATION if key_path or chain_path else "ssl.keystore.key"
        if path or not ((key or key_path) and (chain or chain_path)):
            raise ConfigError(f"{setting}: set both a key and a certificate chain, or only {KEYSTORE_LOCATION}")
        return _pem_key_store(setting, f"{key}\n{chain}", key_password)
    if not path:
        return None
    data = read_file(KEYSTORE_LOCATION, path)
    if (text := _as_pem(data)) is not None:
        return _pem_key_store(KEYSTORE_LOCATION, text, key_password)
    store = _read_pkcs12(KEYSTORE_LOCATION, path, data, store_password or key_password)
    return _key_store(KEYSTORE_LOCATION, store.key, all_certificates(store))


def install_trust_store(context: ssl.SSLContext, properties: Mapping[str, str]) -> bool:
    """Make `context` trust the `ssl.truststore.*` certificates. Returns False if unset; raises `ConfigError`."""
    path, text = properties.get(TRUSTSTORE_LOCATION), properties.get("ssl.truststore.certificates")
    setting = TRUSTSTORE_LOCATION if path else "ssl.truststore.certificates"
    _check_type("ssl.truststore.type", properties.get("ssl.truststore.type"))
    if path and text:
        raise ConfigError(f"ssl.truststore.certificates: set either this or {TRUSTSTORE_LOCATION}")
    if path and os.path.isdir(path):
        context.load_verify_locations(capath=path)
        return True
    if path:
        data = read_file(setting, path)
        if (text := _as_pem(data)) is None:
            store = _read_pkcs12(setting, path, data, properties.get("ssl.truststore.password"))
            certificates = _trust_anchors(store, data, is_server=context.protocol == ssl.PROTOCOL_TLS_SERVER)
            text = "".join(certificate.public_bytes(Encoding.PEM).decode() for certificate in certificates)
    elif not text:
        return False
    try:
        context.load_verify_locations(cadata=b"".join(_pem_blocks(text, "CERTIFICATE")).decode("ascii"))
    except ssl.SSLError, ValueError:
        raise ConfigError(f"{setting}: the trust store is empty or contains an invalid certificate") from None
    return True


def _trust_anchors(store: pkcs12.PKCS12KeyAndCertificates, data: bytes, *, is_server: bool) -> list[x509.Certificate]:
    """A client also trusts its own issuers: unlike a server, it checks the name in its peer's certificate."""
    if not is_server:
        return all_certificates(store)
    trusted = trusted_certificates(store, data)
    if others := [
        distinguished_name(one.public_bytes(Encoding.DER)) for one in all_certificates(store) if one not in trusted
    ]:
        _log.warning(
            "%s: not trusting %s, which only accompanies the private key; put the clients' CAs in a store of their own",
            TRUSTSTORE_LOCATION,
            "; ".join(others),
        )
    return trusted


def _check_type(setting: str, store_type: str | None) -> None:
    if store_type and store_type.upper() not in ("PEM", "PKCS12", *_JAVA_FORMATS.values()):
        raise ConfigError(f"{setting}: {store_type} is not supported; use PEM or PKCS12")


def _as_pem(data: bytes) -> str | None:
    text = data.decode("ascii", "replace")  # only the comments around the blocks can be other text
    return text if "-----BEGIN " in text else None


def _pem_blocks(text: str, label_suffix: str) -> Iterator[bytes]:
    """Yield well-formed blocks. A value in a properties file has usually lost its line breaks."""
    for label, body in _PEM_BLOCK.findall(text):
        if label.endswith(label_suffix):
            has_headers = "Proc-Type:" in body
            lines = body.strip().splitlines() if has_headers else re.findall(".{1,64}", "".join(body.split()))
            yield "\n".join((f"-----BEGIN {label}-----", *lines, f"-----END {label}-----\n")).encode()


def _pem_key_store(setting: str, text: str, password: str | None) -> KeyStore:
    try:
        chain = [x509.load_pem_x509_certificate(block) for block in _pem_blocks(text, "CERTIFICATE")]
    except ValueError, x509.InvalidVersion:
        raise ConfigError(f"{setting}: the certificate chain contains an invalid certificate") from None
    block = next(_pem_blocks(text, "PRIVATE KEY"), b"")
    secret = password.encode() if password and b"ENCRYPTED" in block else None
    try:
        key = serialization.load_pem_private_key(block, secret) if block else None
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise ConfigError(f"{setting}: the private key is invalid, or ssl.key.password is missing or wrong") from None
    return _key_store(setting, key, chain)


def _read_pkcs12(setting: str, path: str, data: bytes, password: str | None) -> pkcs12.PKCS12KeyAndCertificates:
    if java_format := _JAVA_FORMATS.get(data[:4]):
        raise ConfigError(
            f"{setting}: {java_format} stores are not supported; convert it with: keytool -importkeystore "
            f"-srckeystore {shlex.quote(path)} -destkeystore {shlex.quote(path + '.p12')} -deststoretype PKCS12"
        )
    try:
        return pkcs12.load_pkcs12(data, password.encode() if password else None)
    except ValueError, UnsupportedAlgorithm, x509.InvalidVersion:
        raise ConfigError(
            f"{setting}: {path} is not a PEM or PKCS12 file (PEM must not be saved as UTF-16), "
            f"or {setting.replace('location', 'password')} is missing or wrong"
        ) from None


def _key_store(setting: str, key: PrivateKeyTypes | None, certificates: list[x509.Certificate]) -> KeyStore:
    if key is None:
        raise ConfigError(f"{setting}: the key store contains no private key")
    leaf = next((certificate for certificate in certificates if certificate.public_key() == key.public_key()), None)
    if leaf is None:
        raise ConfigError(f"{setting}: no certificate in the key store matches the private key")
    return KeyStore(setting, key, build_chain(leaf, certificates))


@contextmanager
def _temporary_file(content: bytes) -> Iterator[str]:
    """Yield the path of a file with `content`. On Linux this needs no writable directory."""
    if sys.platform == "linux" and os.path.isdir("/proc/self/fd"):
        with open(anonymous_file(), "wb") as file:
            file.write(content)
            file.flush()
            yield f"/proc/self/fd/{file.fileno()}"
    else:
        with tempfile.TemporaryDirectory() as directory:  # Windows cannot reopen a `NamedTemporaryFile`
            path = os.path.join(directory, "key.pem")
            with open(path, "wb") as file:
                file.write(content)
            yield path
