"""Trust stores that Java's keytool wrote."""

import ssl
import subprocess

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, load_pem_private_key, pkcs12

from ottla.common.security.tls.certificates import issue_certificate
from ottla.common.security.tls.stores import install_trust_store
from tests.common.security.support import BROKER, CA


@pytest.mark.parametrize("imports_issuer", [False, True])
def test_the_issuer_of_a_key_entry_is_trusted_only_if_it_was_imported(tmp_path, imports_issuer):
    key, path = load_pem_private_key(BROKER.key.encode(), None), tmp_path / "both.p12"
    own, issuer = (x509.load_pem_x509_certificate(one.certificate.encode()) for one in (BROKER, CA))
    path.write_bytes(
        pkcs12.serialize_key_and_certificates(b"a", key, own, [issuer], BestAvailableEncryption(b"secret"))
    )
    imported = CA if imports_issuer else issue_certificate(CA, "ann")
    command = ["keytool", "-importcert", "-noprompt", "-alias", "b", "-keystore", path, "-storepass", "secret"]
    subprocess.run(command, input=imported.certificate, text=True, check=True)

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    install_trust_store(context, {"ssl.truststore.location": str(path), "ssl.truststore.password": "secret"})
    assert context.cert_store_stats()["x509"] == 2
    assert (issuer.public_bytes(Encoding.DER) in context.get_ca_certs(binary_form=True)) == imports_issuer
