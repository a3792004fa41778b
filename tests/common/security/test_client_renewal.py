"""A client presents its renewed certificate on each new connection."""

import ssl

import pytest

from ottla.client import ClientProperties
from ottla.client.network.renewal import current_context
from ottla.client.security.oauth import _ClientCredentials
from ottla.common.security.tls.certificates import create_authority, issue_certificate
from ottla.testing.cluster import running_broker
from tests.client.registry.scripted import scripted_registry
from tests.common.security.support import BROKER, CA, TLS, TLS_CLIENT, TRUST, asynchronous, principal

ALICE, BOB = issue_certificate(CA, "alice"), issue_certificate(CA, "bob")
MUTUAL_TLS = TLS | {"ssl.client.auth": "required"}


def settings_of(properties):
    return ClientProperties(properties).cluster_settings().connection


@pytest.fixture
def store(tmp_path):
    path = tmp_path / "client.pem"
    path.write_text(ALICE.pem)
    return path


@asynchronous
async def test_a_new_connection_presents_the_renewed_certificate(store, monkeypatch, caplog):
    monkeypatch.chdir(store.parent)
    settings = settings_of(TLS_CLIENT | {"ssl.keystore.location": store.name})
    monkeypatch.undo()
    async with running_broker(MUTUAL_TLS) as running:
        assert await principal(running, settings) == "CN=alice"
        store.write_text(BOB.pem)
        assert await principal(running, settings) == "CN=bob"
    assert "keeping" not in caplog.text


@asynchronous
async def test_the_previous_certificate_is_used_until_a_renewal_is_complete(tmp_path, caplog):
    key, certificate = tmp_path / "tls.key", tmp_path / "tls.crt"
    key.write_text(ALICE.key)
    certificate.write_text(ALICE.certificate)
    settings = settings_of(TLS_CLIENT | {"ssl.key.location": key, "ssl.certificate.location": certificate})
    async with running_broker(MUTUAL_TLS) as running:
        key.write_text(BOB.key)
        assert [await principal(running, settings) for _ in range(2)] == ["CN=alice"] * 2
        assert caplog.text.count("keeping the previous client certificate: ssl.key.location: no certificate") == 1
        certificate.write_text(BOB.certificate)
        assert await principal(running, settings) == "CN=bob"


@asynchronous
async def test_the_registry_and_its_token_endpoint_see_the_renewed_certificate(store, tmp_path):
    names = []

    class Recording(ssl.SSLSocket):
        def do_handshake(self):
            super().do_handshake()
            names.append(self.getpeercert()["subject"][0][0][1])

    server_context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cadata=CA.certificate)
    server_context.verify_mode, server_context.sslsocket_class = ssl.CERT_REQUIRED, Recording
    (tmp_path / "server.pem").write_text(BROKER.pem)
    server_context.load_cert_chain(tmp_path / "server.pem")
    tls = TRUST | {"ssl.keystore.location": str(store)}
    routes = {"/subjects": (200, []), "/token": (200, {"access_token": "token", "expires_in": 60})}
    with scripted_registry(routes, server_context) as server:
        properties = {f"schema.registry.{name}": text for name, text in (tls | {"url": server.url}).items()}
        registry = ClientProperties(properties).registry_client()
        fetch_token = _ClientCredentials(f"{server.url}/token", {}, tls | {"clientId": "id", "clientSecret": "secret"})
        store.write_text(BOB.pem)
        await registry.subjects()
        fetch_token()
    assert names == ["bob", "bob"]


def test_unchanged_or_deleted_files_are_not_read_again(store, caplog):
    context = settings_of(TLS_CLIENT | {"ssl.keystore.location": store}).ssl
    assert current_context(context) is context
    store.write_text(BOB.pem)
    renewed = current_context(context)
    assert current_context(context) is renewed is not context
    store.unlink()
    assert current_context(context) is renewed
    assert not caplog.text


def test_a_renewal_follows_the_trust_store_and_keeps_what_the_application_has_changed(store, tmp_path):
    trust, added, replacement = tmp_path / "ca.pem", create_authority("added"), create_authority("replacement")
    trust.write_text(CA.certificate)
    properties = {"security.protocol": "SSL", "ssl.keystore.location": store, "ssl.truststore.location": trust}
    context = settings_of(properties).ssl
    context.check_hostname, context.minimum_version = False, ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(cadata=added.certificate)
    trust.write_text(replacement.certificate)
    renewed = current_context(context)
    assert (renewed.check_hostname, renewed.minimum_version) == (False, ssl.TLSVersion.TLSv1_3)
    expected = {ssl.PEM_cert_to_DER_cert(authority.certificate) for authority in (added, replacement)}
    assert set(renewed.get_ca_certs(binary_form=True)) == expected
