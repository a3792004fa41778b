"""Every TLS client of Ottla trusts the same CAs if it is given none."""

import asyncio
import os
import shutil
import ssl
import subprocess
import sys
from socketserver import StreamRequestHandler, TCPServer
from threading import Thread

import pytest

from ottla.cli.commands.host import mail
from ottla.client import ConnectionSettings
from ottla.client.registry import RegistryClient, RegistryError, RegistrySettings
from ottla.client.security.oauth import TOKEN_URL, token_source
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.values import ConfigError
from ottla.common.security.sasl.jwks import JWKS_URL
from ottla.common.security.sasl.jwt_validation import SignedTokenValidator
from ottla.common.security.tls import contexts
from ottla.testing.clock import ManualClock
from ottla.toolkit.errors import Refused
from tests.client.registry.scripted import scripted_registry
from tests.install import mail_server

pytestmark = pytest.mark.skipif(not shutil.which("openssl") or sys.platform == "win32", reason="runs openssl")

PLAIN_CA = """
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ca -keyout ca.key -out ca.pem
openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=server -addext subjectAltName=IP:127.0.0.1 \
    -keyout key.pem | openssl x509 -req -CA ca.pem -CAkey ca.key -copy_extensions copy -out certificate.pem
mkdir installed; cp ca.pem installed; openssl rehash installed
"""
"""Such a CA has no key usage, which Python's default context demands."""
ROUTES = {
    "/subjects": (200, []),
    "/token": (200, {"access_token": "t", "expires_in": 600}),
    "/keys": (200, {"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "A" * 43}]}),
}


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    folder = tmp_path_factory.mktemp("ca")
    subprocess.run(["sh", "-ec", PLAIN_CA], cwd=folder, check=True, capture_output=True)
    return folder


@pytest.fixture
def tls(files, monkeypatch):
    """The context of a server whose CA nobody trusts yet."""
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files / "certificate.pem", files / "key.pem")
    return context


def connect_with_ssl_true(tls, _):
    async def connect(port):
        _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=ConnectionSettings(ssl=True).ssl)
        writer.transport.abort()
        await writer.wait_closed()

    with scripted_registry(tls=tls) as server:
        asyncio.run(connect(server.server_port))


def ask_registry(tls, _):
    with scripted_registry(ROUTES, tls) as server:
        assert asyncio.run(RegistryClient(server.url, settings=RegistrySettings(max_retries=0)).subjects()) == []


def fetch_token(tls, _):
    with scripted_registry(ROUTES, tls) as server:
        assert token_source({TOKEN_URL: f"{server.url}/token"}, {"clientId": "app", "clientSecret": "secret"})() == "t"


def fetch_signing_keys(tls, _):
    expected = {"sasl.oauthbearer.expected.issuer": "idp", "sasl.oauthbearer.expected.audience": "kafka"}
    with scripted_registry(ROUTES, tls) as server:
        config = BrokerConfig.from_properties({JWKS_URL: f"{server.url}/keys", **expected})
        assert SignedTokenValidator(config, {}, ManualClock(0)).keys.find(None)


def check_mail_server(tls, monkeypatch):
    class Handler(StreamRequestHandler):
        def handle(self):
            with self.connection.makefile("rwb") as stream:
                mail_server.converse(stream)

    with TCPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        port = server.server_address[1]
        monkeypatch.setattr(mail, "_TLS_PORT", port)
        Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            mail.Mail("ann@example.com", "ottla@example.com", f"127.0.0.1:{port}", "", "").check("vm.example.com")
        finally:
            server.shutdown()


@pytest.mark.parametrize(
    "use", [connect_with_ssl_true, ask_registry, fetch_token, fetch_signing_keys, check_mail_server]
)
def test_a_plain_ca_is_accepted_once_it_is_trusted(use, tls, files, monkeypatch):
    with pytest.raises((OSError, RegistryError, ConfigError, Refused), match="certificate verify failed"):
        use(tls, monkeypatch)
    monkeypatch.setenv("SSL_CERT_FILE", str(files / "ca.pem"))
    use(tls, monkeypatch)


@pytest.mark.skipif(sys.platform != "linux", reason="the folder of Linux")
def test_a_ca_that_the_administrator_has_installed_is_trusted_unless_a_variable_names_others(tls, files, monkeypatch):
    monkeypatch.setattr(contexts, "_SYSTEM_AUTHORITIES", str(files / "installed"))
    ask_registry(tls, monkeypatch)
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)
    with pytest.raises(RegistryError, match="certificate verify failed"):
        ask_registry(tls, monkeypatch)
