"""Java's rules for trust stores, chains and subjects."""

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, load_pem_private_key, pkcs12

from ottla.client.errors import ConnectionLost
from ottla.common.security.tls.certificates import create_authority, issue_certificate
from ottla.common.security.tls.chains import build_chain, check_client_usage
from ottla.common.security.tls.names import distinguished_name
from ottla.testing.cluster import running_broker
from tests.common.security.support import BROKER, CA, TLS, TLS_CLIENT, asynchronous, key_store, principal


def parsed(pair):
    return x509.load_pem_x509_certificate(pair.certificate.encode())


@pytest.mark.slow
@pytest.mark.parametrize("aliases", [[None], [b"root"], [b"CN=CA"], [b"CN=CA", b"second copy"]], ids=str)
@asynchronous
async def test_the_issuer_of_a_key_entry_is_not_trusted(tmp_path, caplog, aliases):
    key, path = load_pem_private_key(BROKER.key.encode(), None), tmp_path / "both.p12"
    issuers = [pkcs12.PKCS12Certificate(parsed(CA), alias) for alias in aliases]
    path.write_bytes(pkcs12.serialize_key_and_certificates(b"broker", key, parsed(BROKER), issuers, NoEncryption()))
    trust = {"ssl.client.auth": "required", "ssl.truststore.certificates": "", "ssl.truststore.location": str(path)}
    stranger = TLS_CLIENT | key_store(issue_certificate(CA, "admin"))
    async with running_broker(TLS | trust) as running:
        assert await principal(running, TLS_CLIENT | key_store(BROKER)) == "CN=broker"
        assert "ssl.truststore.location: not trusting CN=Ottla development CA" in caplog.text
        with pytest.raises(ConnectionLost):
            await principal(running, stranger)


def test_a_chain_skips_another_authority_of_the_same_name():
    assert build_chain(parsed(BROKER), [parsed(create_authority()), parsed(CA)]) == [parsed(BROKER), parsed(CA)]


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (b"\x14\x06M\xfcller", "CN=Müller"),
        (b"\x1a\x06broker", "CN=#1a0662726f6b6572"),
        (b"\x1e\x06\0a\0,\0b", r"CN=a\,b"),
    ],
    ids=["T61String", "VisibleString", "BMPString"],
)
def test_a_subject_depends_on_its_string_type(value, expected):
    assert distinguished_name(parsed(BROKER).public_bytes(Encoding.DER).replace(b"\x0c\x06broker", value)) == expected


def test_a_key_for_agreement_only_cannot_log_in():
    signing, agreement = b"\x03\x02\x07\x80", b"\x03\x02\x03\x08"
    with pytest.raises(ValueError, match="digital signatures"):
        check_client_usage(parsed(BROKER).public_bytes(Encoding.DER).replace(signing, agreement))
