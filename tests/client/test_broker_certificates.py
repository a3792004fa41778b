"""The properties of librdkafka that decide which certificate of a broker the client accepts."""

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from ottla.client.config.properties import ClientProperties
from ottla.common.config.values import ConfigError
from ottla.common.security.tls.certificates import create_authority, issue_certificate
from ottla.common.system.addresses import LOCAL_HOSTS
from ottla.errors import KafkaError
from ottla.testing.cluster import running_broker
from tests.common.security.support import BROKER, CA, TLS_CLIENT, asynchronous, key_store, principal


def serving(pair):
    return running_broker({"listeners": "SSL://127.0.0.1:0"} | key_store(pair))


def revocation_list(pair):
    """Return the CA's list in PEM format, with this one certificate."""
    certificate = x509.load_pem_x509_certificate(pair.certificate.encode())
    yesterday, tomorrow = datetime.now(UTC) - timedelta(days=1), datetime.now(UTC) + timedelta(days=1)
    entry = x509.RevokedCertificateBuilder(certificate.serial_number, yesterday).build()
    builder = x509.CertificateRevocationListBuilder(certificate.issuer, yesterday, tomorrow)
    key = load_pem_private_key(CA.key.encode(), None)
    return builder.add_revoked_certificate(entry).sign(key, SHA256()).public_bytes(Encoding.PEM)


@asynchronous
async def test_a_broker_is_refused_only_if_the_revocation_list_has_its_certificate(tmp_path):
    (tmp_path / "other").write_bytes(revocation_list(issue_certificate(CA, "other")))
    (tmp_path / "broker").write_bytes(revocation_list(BROKER))
    async with serving(BROKER) as running:
        assert await principal(running, TLS_CLIENT | {"ssl.crl.location": str(tmp_path / "other")}) == "ANONYMOUS"
        with pytest.raises(KafkaError, match="revoked"):
            await principal(running, TLS_CLIENT | {"ssl.crl.location": str(tmp_path / "broker")})


def test_a_missing_revocation_list_is_not_ignored(tmp_path):
    with pytest.raises(ConfigError, match=r"ssl\.crl\.location: cannot load"):
        ClientProperties(TLS_CLIENT | {"ssl.crl.location": str(tmp_path / "missing")}).cluster_settings()


@asynchronous
async def test_a_broker_of_an_unknown_ca_is_accepted_only_if_verification_is_turned_off():
    def client(verifies):
        return {"security.protocol": "SSL", "enable.ssl.certificate.verification": verifies}

    unknown = issue_certificate(create_authority(), "broker", LOCAL_HOSTS)
    async with serving(unknown) as running:
        assert await principal(running, client("false")) == "ANONYMOUS"
        with pytest.raises(KafkaError, match="certificate"):
            await principal(running, client("true"))
