"""A certificate that the broker refuses, or that its clients would, is a problem until it is corrected."""

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from ottla.security.tls.certificates import LOCAL_HOSTS, KeyPair, create_authority, issue_certificate
from ottla.testing.cluster import running_broker
from tests.security.support import BROKER, CA, TLS_LISTENER, asynchronous
from tests.support.polling import until


def signed_by_the_root(pair, valid_in_days=-1):
    old = x509.load_pem_x509_certificate(pair.certificate.encode())
    builder = x509.CertificateBuilder(
        x509.load_pem_x509_certificate(CA.certificate.encode()).subject,
        old.subject,
        old.public_key(),
        old.serial_number,
        datetime.now(UTC) + timedelta(days=valid_in_days),
        old.not_valid_after_utc,
        [one for one in old.extensions if not isinstance(one.value, x509.AuthorityKeyIdentifier)],
    )
    new = builder.sign(serialization.load_pem_private_key(CA.key.encode(), None), hashes.SHA256())
    return KeyPair(new.public_bytes(serialization.Encoding.PEM).decode(), pair.key)


INTERMEDIATE = signed_by_the_root(create_authority("intermediate"))
LEAF = issue_certificate(INTERMEDIATE, "broker", LOCAL_HOSTS)
GOOD = LEAF.pem + INTERMEDIATE.certificate
OTHER_NAME = issue_certificate(CA, "broker", ["other.example.com"]).pem
RENEWALS = {
    "matches the private key": CA.key + BROKER.certificate,
    "expired": issue_certificate(CA, "broker", LOCAL_HOSTS, days=-1).pem,
    "not yet valid": signed_by_the_root(BROKER, valid_in_days=1).pem,
    "mismatch": OTHER_NAME,
    "lacks the intermediate": LEAF.pem,
    "local issuer": issue_certificate(create_authority("staging"), "broker", LOCAL_HOSTS).pem,
}


@pytest.fixture
def store(tmp_path):
    """Replace the key store, and return the settings of a broker that uses it."""

    def replace(text):
        (tmp_path / "new").write_text(text)
        return TLS_LISTENER | {"ssl.keystore.location": str((tmp_path / "new").replace(tmp_path / "broker.pem"))}

    return replace


def problems(running):
    return "".join(problem.message for problem in running.broker.health.problems())


@pytest.mark.parametrize("reason", RENEWALS)
@asynchronous
async def test_a_bad_renewal_is_a_problem_but_no_outage(store, tmp_path, monkeypatch, reason):
    (tmp_path / "public.pem").write_text(CA.certificate)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "public.pem"))
    async with running_broker(store(GOOD)) as running:
        store(RENEWALS[reason])
        await until(lambda: reason in problems(running))
        assert not running.server.readiness_problems()
        may_be_intended = reason in ("lacks the intermediate", "local issuer")
        assert ("restart the broker to end" in problems(running)) == may_be_intended
        store(BROKER.pem)
        await until(lambda: not problems(running))


@asynchronous
async def test_a_restart_does_not_hide_a_certificate_for_another_name(store):
    async with running_broker(store(OTHER_NAME)) as running:
        await until(lambda: "mismatch" in problems(running))


@asynchronous
async def test_the_name_does_not_matter_where_it_is_not_verified(store):
    async with running_broker(store(GOOD) | {"ssl.endpoint.identification.algorithm": ""}) as running:
        store("")
        await until(lambda: problems(running))
        store(OTHER_NAME)
        await until(lambda: not problems(running))
