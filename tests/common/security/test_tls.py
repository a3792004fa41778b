"""TLS listeners: stores, verification in both directions, reloading, and the data path."""

import asyncio
import os
import random
import socket
import ssl
import threading
import time
from contextlib import suppress
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat, pkcs12

from ottla.client.errors import ConnectionLost
from ottla.common.config.values import ConfigError
from ottla.common.protocol.messages.api_versions import ApiVersionsRequest
from ottla.common.protocol.messages.fetch import FetchResponse
from ottla.common.security.tls.certificates import create_authority, issue_certificate
from ottla.common.security.tls.contexts import client_context
from ottla.common.security.tls.names import distinguished_name
from ottla.common.security.tls.principals import PrincipalMapper
from ottla.common.security.tls.server import ServerTls
from ottla.common.system.addresses import LOCAL_HOSTS
from ottla.server.broker.metadata.alter_configs import ConfigAlteration
from ottla.server.broker.runtime.time_slices import run_to_completion
from ottla.server.engines.base import StartError
from ottla.testing.clock import ManualClock
from ottla.testing.cluster import running_broker
from tests.common.security.support import (
    BROKER,
    CA,
    SASL,
    TLS,
    TLS_CLIENT,
    TLS_LISTENER,
    TRUST,
    asynchronous,
    connected,
    create_token,
    key_store,
    login,
    principal,
)
from tests.support.batches import batch
from tests.support.polling import until
from tests.support.wire import Peer, WireBroker, batches_of, fetch_request, frame, on_broker, produce_request

ALICE = issue_certificate(CA, "alice")
KEY = serialization.load_pem_private_key(BROKER.key.encode(), None)
LEAF, ROOT = x509.load_pem_x509_certificates((BROKER.certificate + CA.certificate).encode())
ENCRYPTED = serialization.BestAvailableEncryption(b"secret")
STORES = {
    "pem": BROKER.pem.encode(),
    "reordered": f"Bag Attributes: é\n{CA.certificate}{BROKER.certificate}{BROKER.key}".encode(),
    "windows": BROKER.pem.replace("\n", "\r\n").encode("utf-8-sig"),
    "one line": BROKER.pem.replace("\n", " ").encode(),
    "pkcs8": KEY.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, ENCRYPTED) + BROKER.certificate.encode(),
    "legacy": KEY.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, ENCRYPTED)
    + BROKER.certificate.encode(),
    "pkcs12": pkcs12.serialize_key_and_certificates(b"broker", KEY, LEAF, [ROOT], ENCRYPTED),
}


def store_file(path, content, password="secret"):
    path.write_bytes(content)
    return {"ssl.keystore.location": str(path), "ssl.keystore.password": password, "ssl.key.password": password}


async def tls_peer(running):
    return Peer(*await asyncio.open_connection(*running.address.split(":"), ssl=client_context(TRUST)))


async def presented_name(running):
    peer = await tls_peer(running)
    subject = peer.writer.get_extra_info("peercert")["subject"]
    await peer.close()
    return subject[0][0][1]


@pytest.mark.slow
@pytest.mark.parametrize("kind", STORES)
@asynchronous
async def test_key_store_formats(tmp_path, kind):
    async with running_broker(TLS_LISTENER | store_file(tmp_path / "store", STORES[kind])) as running:
        assert await presented_name(running) == "broker"


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (STORES["pkcs12"], "ssl.keystore.password is missing or wrong"),
        (STORES["pkcs8"], "ssl.key.password is missing or wrong"),
        (b"\xfe\xed\xfe\xed\0\0\0\2", "keytool -importkeystore -srckeystore"),
        (b"", "not a PEM or PKCS12 file"),
        (BROKER.pem.encode("utf-16"), "UTF-16"),
        (BROKER.certificate.encode(), "no private key"),
        ((ALICE.key + BROKER.certificate).encode(), "matches the private key"),
    ],
    ids=range(7),
)
def test_unusable_stores_are_explained(tmp_path, content, message):
    with pytest.raises(ConfigError, match=message):
        client_context(TRUST | store_file(tmp_path / "store", content, "wrong"))


@pytest.mark.parametrize("version", ["TLSv1.2", "TLSv1.3"])
@on_broker(TLS | {"ssl.client.auth": "required", "connection.failed.authentication.delay.ms": "20000"})
async def test_a_rejected_client_certificate_gets_an_alert(broker, version):
    client = TLS_CLIENT | {"ssl.enabled.protocols": version}
    assert await principal(broker, client | key_store(ALICE)) == "CN=alice"
    for store, alert in (
        ({}, "certificate required|handshake failure"),
        (key_store(issue_certificate(CA, "alice", days=-1)), "certificate expired"),
        (key_store(issue_certificate(create_authority("other"), "alice")), "unknown ca"),
    ):
        with pytest.raises(ConnectionLost, match=alert):
            await principal(broker, client | store)


@on_broker(TLS | key_store(issue_certificate(CA, "broker", ["other.example"])))
async def test_the_client_verifies_the_broker_by_default(broker):
    any_host = TLS_CLIENT | {"ssl.endpoint.identification.algorithm": ""}
    assert await principal(broker, any_host) == "ANONYMOUS"
    for client, reason in (
        (TLS_CLIENT, "mismatch"),
        (any_host | {"ssl.truststore.certificates": None}, "verify failed"),
        ({}, "require TLS"),
    ):
        with pytest.raises(ConnectionLost, match=reason):
            await principal(broker, client)


@asynchronous
async def test_sasl_ssl_requires_certificates_only_with_the_listener_prefix():
    settings = SASL | TLS | {"listeners": "SASL_SSL://127.0.0.1:0", "sasl.enabled.mechanisms": "SCRAM-SHA-256"}
    client = login("SCRAM-SHA-256") | TRUST | {"security.protocol": "SASL_SSL"}
    async with running_broker(settings | {"ssl.client.auth": "required"}) as running:
        assert await principal(running, client) == "alice"
    async with running_broker(settings | {"listener.name.sasl_ssl.ssl.client.auth": "required"}) as running:
        assert await principal(running, client | key_store(BROKER)) == "alice"
        with pytest.raises(ConnectionLost):
            await principal(running, client)


@on_broker(TLS | {"ssl.cipher.suites": "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"})
async def test_cipher_suites_are_enforced(broker):
    assert await principal(broker, TLS_CLIENT) == "ANONYMOUS"
    for suite in ("TLS_AES_256_GCM_SHA384", "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"):
        with pytest.raises(ConnectionLost, match="TLS failed"):
            await principal(broker, TLS_CLIENT | {"ssl.cipher.suites": suite})


@on_broker(TLS | {"ssl.cipher.suites": "TLS_AES_128_GCM_SHA256"})
async def test_a_single_suite_of_tls_13_can_be_required(broker):
    assert await principal(broker, TLS_CLIENT) == "ANONYMOUS"
    with pytest.raises(ConnectionLost, match="TLS failed"):
        await principal(broker, TLS_CLIENT | {"ssl.cipher.suites": "TLS_AES_256_GCM_SHA384"})


@on_broker(TLS | {"ssl.client.auth": "requested", "ssl.principal.mapping.rules": "RULE:^CN=(a.*)$/$1/U"})
async def test_a_certificate_that_no_rule_maps_is_refused(broker):
    assert await principal(broker, TLS_CLIENT | key_store(ALICE)) == "ALICE"
    with pytest.raises(ConnectionLost):
        await principal(broker, TLS_CLIENT | key_store(BROKER))


@pytest.mark.parametrize(
    ("rules", "name"),
    [
        ("RULE:^CN=(.*?),OU=None$/$1/, DEFAULT", "CN=Ann,OU=a/b"),
        (r"RULE:^CN=(.*?),OU=(.*)\/b$/$1@$2\/\$/L", "ann@a/$"),
        ("RULE:^CN=(?<user>[^,]+),.*$/${user}$10$4/", "AnnAnn0$4"),
    ],
)
def test_mapping_rules(rules, name):
    assert PrincipalMapper(rules).principal("CN=Ann,OU=a/b") == f"User:{name}"


def test_subjects_are_formatted_as_in_java():
    subject = x509.Name.from_rfc4514_string(r"1.2.840.113549.1.9.1=a@b,CN=x\,y=z,O=Zoë")
    der = ssl.PEM_cert_to_DER_cert(issue_certificate(CA, subject).certificate)
    assert distinguished_name(der) == r"1.2.840.113549.1.9.1=#1603614062,CN=x\,y\=z,O=Zoë"


@pytest.mark.slow
@pytest.mark.parametrize("reloads", [10, pytest.param(1000, marks=pytest.mark.soak)])
@asynchronous
async def test_replaced_certificates_apply_to_new_connections_and_bad_ones_are_ignored(tmp_path, caplog, reloads):
    path = tmp_path / "broker.pem"

    def replace(text):
        (tmp_path / "new").write_text(text)
        (tmp_path / "new").replace(path)

    settings = TLS_LISTENER | store_file(path, STORES["pem"])
    async with running_broker(settings) as running, connected(running, TLS_CLIENT) as old:
        for bad in (ALICE.key + BROKER.certificate, issue_certificate(CA, "x", LOCAL_HOSTS, days=-1).pem, ""):
            replace(bad)
            assert await presented_name(running) == await presented_name(running) == "broker"
        assert caplog.text.count("keeps its previous certificates") == 3
        descriptors = len(os.listdir("/dev/fd"))
        for number in map(str, range(reloads)):
            replace(issue_certificate(CA, number, LOCAL_HOSTS).pem)
            assert await presented_name(running) == number
        await until(lambda: len(os.listdir("/dev/fd")) <= descriptors)
        assert (await create_token(old)).principal_name == "ANONYMOUS"


def two_files(directory, pair):
    (directory / "key").write_text(pair.key)
    (directory / "certificate").write_text(pair.certificate)
    return {f"ssl.{part}.location": str(directory / part) for part in ("key", "certificate")}


@pytest.mark.slow
@pytest.mark.parametrize("order", [("key", "certificate"), ("certificate", "key")])
@asynchronous
async def test_a_key_and_a_chain_that_are_renewed_a_moment_apart_cause_no_error(tmp_path, caplog, order):
    renewed = issue_certificate(CA, "renewed", LOCAL_HOSTS)
    async with running_broker(TLS_LISTENER | two_files(tmp_path, BROKER)) as running:
        for part in order:
            for content in ("", getattr(renewed, part)):  # a file that is rewritten in place is empty at first
                assert await presented_name(running) == "broker"
                (tmp_path / part).write_text(content)
        assert await presented_name(running) == "renewed"
    assert "keeps its previous certificates" not in caplog.text


@asynchronous
async def test_a_renewal_that_stays_incomplete_is_an_error(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("ottla.common.security.tls.server.RENEWAL_SECONDS", 0)
    async with running_broker(TLS_LISTENER | two_files(tmp_path, BROKER)) as running:
        (tmp_path / "key").write_text(ALICE.key)
        assert await presented_name(running) == await presented_name(running) == "broker"
    assert caplog.text.count("keeps its previous certificates: ssl.key.location: no certificate") == 1


@pytest.mark.parametrize("part", ["key", "certificate"])
@asynchronous
async def test_one_of_the_two_files_is_not_enough(tmp_path, part):
    setting = f"ssl.{part}.location"
    with pytest.raises(StartError, match="location: set both a key and a certificate chain"):
        async with running_broker(TLS_LISTENER | {setting: two_files(tmp_path, BROKER)[setting]}):
            pass


@asynchronous
async def test_a_broker_is_not_ready_until_its_expired_certificate_is_replaced(tmp_path):
    path = tmp_path / "broker.pem"
    expired = issue_certificate(CA, "broker", LOCAL_HOSTS, days=-1).pem
    async with running_broker(TLS_LISTENER | store_file(path, expired.encode())) as running:
        (problem,) = running.server.readiness_problems()
        assert "the certificate of listener SSL expired" in problem
        (tmp_path / "new").write_text(BROKER.pem)
        (tmp_path / "new").replace(path)
        await until(lambda: not running.server.readiness_problems())  # without a handshake
        assert await presented_name(running) == "broker"


@on_broker(TLS)
async def test_only_loadable_stores_can_be_changed_dynamically(broker):
    def alter(values, operation=0):
        changes = [(f"listener.name.ssl.{name}", operation, text) for name, text in values.items()]
        (error,), _ = run_to_completion(
            broker.running.broker.administration.alter_configs([ConfigAlteration(4, "1", changes)])
        )
        return error

    renewed = key_store(issue_certificate(CA, "renewed", LOCAL_HOSTS))
    assert "matches the private key" in str(alter({"ssl.keystore.key": ALICE.key}))
    assert "restart" in str(alter({"ssl.client.auth": "required"}))
    assert alter(renewed) is None
    assert await presented_name(broker) == "renewed"
    assert alter(renewed, operation=1) is None
    assert await presented_name(broker) == "broker"


@on_broker(TLS, clock=ManualClock)
async def test_an_incomplete_handshake_has_a_deadline(broker):
    broker.peer.write(b"\x16\x03\x01\x02")
    async with connected(broker, TLS_CLIENT) as established:
        broker.running.advance(10.1)
        broker.running.advance(0.2)
        assert await broker.peer.is_ended()
        assert await create_token(established)


@on_broker(TLS | {"ottla.flush.policy": "fsync"})
async def test_slow_handshakes_block_neither_the_loop_nor_flushes(broker, monkeypatch):
    established = WireBroker(broker.address, await tls_peer(broker))
    release, context = threading.Event(), ServerTls.context
    monkeypatch.setattr(ServerTls, "context", lambda self: release.wait(30) and context(self))
    handshakes = asyncio.gather(*(presented_name(broker) for _ in range(12)))
    await until(lambda: broker.running.server.listeners[0].connection_count == 14)
    await established.create("t")
    await established.append("t", b"x")
    release.set()
    assert await handshakes == ["broker"] * 12
    await established.close()


@on_broker(TLS | {"socket.send.buffer.bytes": "65536"})
async def test_a_large_response_from_memory_is_encrypted_in_chunks(broker):
    client, value = WireBroker(broker.address, await tls_peer(broker)), random.Random(1).randbytes(900_000)
    await client.create("t", configs={"ottla.format": "jafka"})
    await client.append("t", value)
    assert await client.read_all("t") == [(0, value)]
    await until(lambda: not broker.running.broker.responses.held_bytes)
    await client.close()


@pytest.mark.slow
@pytest.mark.parametrize("library", ["asyncio", "uvloop"])
def test_records_pass_intact_even_if_the_producer_closes_at_once(library):
    run = pytest.importorskip(library).run
    sizes = [1, 16_300, 70_000, 900_000, 3_000_000, 262_000] + [10] * 300
    values = [random.Random(size).randbytes(size) for size in sizes]

    async def main():
        settings = TLS | {"message.max.bytes": "4000000", "socket.send.buffer.bytes": "65536"}
        async with running_broker(settings) as running:
            broker, producer = WireBroker(running.address, await tls_peer(running)), await tls_peer(running)
            await broker.create("t")
            producer.write(b"".join(frame(produce_request({"t": {0: batch(value)}}, acks=0), 9) for value in values))
            await producer.close()
            request = fetch_request({"t": {0: 0}}, max_bytes=1 << 24, partition_max_bytes=1 << 24)
            for correlation_id in [broker.peer.send(request, 12) for _ in range(2)]:
                response = await broker.peer.receive_response(FetchResponse, 12, correlation_id)
                batches = batches_of(response.responses[0].partitions[0])
                assert [record.value for one in batches for record in one.records()] == values
            await broker.close()

    run(main())


@asynchronous
async def test_an_expired_client_certificate_cannot_resume_a_session(monkeypatch):
    context = client_context(TRUST | key_store(ALICE) | {"ssl.enabled.protocols": "TLSv1.2"})

    def request(address, session):
        host, port = address.split(":")
        plain = socket.create_connection((host, int(port)), timeout=30)
        with suppress(OSError), context.wrap_socket(plain, server_hostname=host, session=session) as connection:
            connection.sendall(frame(ApiVersionsRequest(), 0, 1))
            if connection.recv(65536):
                outcome = connection.session, connection.session_reused
                connection.unwrap().close()
                return outcome
        return None

    async with running_broker(TLS | {"ssl.client.auth": "required"}) as running:
        session, _ = await asyncio.to_thread(request, running.address, None)
        session, is_resumed = await asyncio.to_thread(request, running.address, session)
        assert is_resumed
        later = SimpleNamespace(time=lambda: time.time() + 366 * 86400, monotonic=time.monotonic)
        monkeypatch.setattr("ottla.common.security.tls.server.time", later)
        assert await asyncio.to_thread(request, running.address, session) is None
