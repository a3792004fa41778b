"""A certificate that the broker refuses, or that its clients would, is a problem until it is corrected."""

import asyncio
import socket
import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from ottla.client.errors import ConnectionLost
from ottla.common.health.health import ProblemKind
from ottla.common.security.tls.certificates import KeyPair, create_authority, issue_certificate
from ottla.common.system.addresses import LOCAL_HOSTS
from ottla.server.dialects.rejections import MEMORY_SECONDS, MIN_HANG_UPS, Rejections
from ottla.testing.clock import ManualClock
from ottla.testing.cluster import running_broker
from tests.common.security.support import BROKER, CA, TLS_CLIENT, TLS_LISTENER, asynchronous, principal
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
async def test_a_name_that_is_derived_from_the_host_must_be_in_the_certificate_too(store, monkeypatch):
    monkeypatch.setattr("ottla.server.server.local_host_name", lambda: "broker4")
    async with running_broker(store(GOOD) | {"listeners": "SSL://:0"}) as running:
        await until(lambda: "would reject the certificate" in problems(running))
        assert "broker4" in problems(running)
        store(issue_certificate(CA, "broker", ["broker4"]).pem)
        await until(lambda: not problems(running))


@pytest.mark.parametrize("names", [LOCAL_HOSTS, [*LOCAL_HOSTS, "broker4"]])
@asynchronous
async def test_a_host_name_that_does_not_resolve_does_not_hide_its_absence(store, monkeypatch, caplog, names):
    monkeypatch.setattr("ottla.server.server.local_host_name", lambda: "127.0.0.1")
    monkeypatch.setattr(socket, "gethostname", lambda: "broker4")
    async with running_broker(store(issue_certificate(CA, "broker", names).pem) | {"listeners": "SSL://:0"}):
        assert ("would reject the certificate" in caplog.text) == ("broker4" not in names)


@asynchronous
async def test_the_name_does_not_matter_where_it_is_not_verified(store):
    async with running_broker(store(GOOD) | {"ssl.endpoint.identification.algorithm": ""}) as running:
        store("")
        await until(lambda: problems(running))
        store(OTHER_NAME)
        await until(lambda: not problems(running))


def is_name_rejected(running):
    return any(problem.kind is ProblemKind.CERTIFICATE_NAME for problem in running.broker.health.problems())


def shake_hands(running, *, checks_name=True, trusted=CA):
    """Connect as a client that reports a rejection in an alert."""
    context = ssl.create_default_context(cadata=trusted.certificate)
    context.check_hostname = checks_name
    host, port = running.address.split(":")
    with suppress(ssl.SSLError), socket.create_connection((host, int(port))) as plain:
        context.wrap_socket(plain, server_hostname=host).close()


async def reject_with_an_alert(running):
    await asyncio.to_thread(shake_hands, running)


async def reject_by_hanging_up(running):
    for _ in range(MIN_HANG_UPS):
        with pytest.raises(ConnectionLost):
            await principal(running, TLS_CLIENT)


@pytest.mark.parametrize("reject", [reject_with_an_alert, reject_by_hanging_up])
@asynchronous
async def test_a_missing_name_that_clients_reject_is_a_problem_until_the_certificate_is_replaced(store, reject):
    async with running_broker(store(OTHER_NAME) | {"ssl.endpoint.identification.algorithm": ""}) as running:
        await reject(running)
        await until(lambda: is_name_rejected(running))
        assert "lacks the advertised name 127.0.0.1" in problems(running)
        assert not running.server.readiness_problems()
        store(BROKER.pem)
        await until(lambda: not problems(running))


@asynchronous
async def test_other_failed_handshakes_and_clients_that_check_no_name_are_no_rejection(store):
    async with running_broker(store(OTHER_NAME)) as running:
        await until(lambda: "mismatch" in problems(running))
        for _ in range(MIN_HANG_UPS):  # a load balancer's test of the port
            socket.create_connection(("127.0.0.1", running.server.listeners[0].port)).close()
        await asyncio.to_thread(shake_hands, running, checks_name=False)
        await asyncio.to_thread(shake_hands, running, checks_name=False, trusted=create_authority("other"))
        await until(lambda: running.server.secure_listeners.tls["SSL"].failures)
        assert not is_name_rejected(running)


@asynchronous
async def test_a_rejection_is_no_problem_of_a_certificate_that_has_the_advertised_name(store):
    async with running_broker(store(OTHER_NAME) | {"advertised.listeners": "SSL://other.example.com:1"}) as running:
        await reject_with_an_alert(running)
        await until(running.server.secure_listeners.tls["SSL"].rejections.recent_client)
        store(signed_by_the_root(issue_certificate(CA, "broker", ["other.example.com"]), valid_in_days=1).pem)
        await until(lambda: problems(running))  # so the certificate has been examined
        assert not is_name_rejected(running)


def hang_up_after_the_certificate(running, server_name):
    outgoing = ssl.MemoryBIO()
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname=server_name)
    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    with socket.create_connection(("127.0.0.1", running.server.listeners[0].port), timeout=30) as plain:
        plain.sendall(outgoing.read())
        assert plain.recv(1)
        plain.shutdown(socket.SHUT_WR)
        while plain.recv(4096):  # until the broker has noticed the hang-up
            pass


@pytest.mark.parametrize(
    ("server_name", "is_rejection"),
    [
        pytest.param("proxy.example.com", True, id="a client"),
        pytest.param("127.0.0.1", False, id="a port scan, which sends no name"),
        pytest.param("broker.proxy.example.com", False, id="a proxy's health probe"),
    ],
)
@asynchronous
async def test_a_hang_up_counts_only_if_the_client_asked_for_the_advertised_name(store, server_name, is_rejection):
    async with running_broker(store(OTHER_NAME) | {"advertised.listeners": "SSL://Proxy.example.com:1"}) as running:
        for _ in range(MIN_HANG_UPS):
            await asyncio.to_thread(hang_up_after_the_certificate, running, server_name)
        assert bool(running.server.secure_listeners.tls["SSL"].rejections.recent_client()) == is_rejection


def test_hang_ups_count_only_in_a_row_and_a_rejection_is_forgotten():
    clock = ManualClock()
    rejections = Rejections(clock)
    for _ in range(MIN_HANG_UPS):
        rejections.note_hang_up("10.0.0.1")
        rejections.note_success()
    assert rejections.recent_client() is None
    for _ in range(MIN_HANG_UPS):
        rejections.note_hang_up("10.0.0.1")
    assert rejections.recent_client() == "10.0.0.1"
    clock.advance(MEMORY_SECONDS)
    assert rejections.recent_client() is None
