"""OAUTHBEARER against a local identity provider."""

import json
import threading
from base64 import b64encode
from functools import cache
from http.server import BaseHTTPRequestHandler, HTTPServer

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from ottla._version import __version__
from ottla.client import ConnectionSettings
from ottla.client.config.properties import ClientProperties
from ottla.client.errors import ConnectionLost
from ottla.client.security import SaslOAuthBearer
from ottla.errors import SaslAuthenticationFailed
from ottla.server.server import StartError
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.cluster import running_broker
from tests.common.security.support import SASL, UNSIGNED_JAAS, asynchronous, connected, create_token, login, principal
from tests.support.polling import until

KEYS = {"RS256": rsa.generate_private_key(65537, 2048), "ES256": ec.generate_private_key(ec.SECP256R1())}
UNSIGNED = SASL | {
    "sasl.enabled.mechanisms": "OAUTHBEARER",
    "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config": UNSIGNED_JAAS,
}


@cache
def signing_key(key, algorithm):
    return jwt.PyJWK(jwt.get_algorithm_by_name(algorithm).to_jwk(key, as_dict=True), algorithm)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        keys = [
            jwt.get_algorithm_by_name(name).to_jwk(KEYS[name].public_key(), as_dict=True) | {"kid": name}
            for name in self.server.published
        ]
        status = self.server.failures.pop() if self.server.failures else self.server.status
        self.reply(status, {"keys": keys + self.server.other_keys})

    def do_POST(self):
        form = self.rfile.read(int(self.headers["Content-Length"]))
        is_known = self.headers["Authorization"] == "Basic " + b64encode(b"app:secret").decode()
        status = self.server.status if is_known and form == b"grant_type=client_credentials" else 401
        self.reply(status, {"access_token": self.server.token(sub="app"), "expires_in": 600})

    def reply(self, status, document):
        self.server.agents.add(self.headers["User-Agent"])
        self.server.requests.append(self.command)
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(document).encode())

    def log_message(self, *arguments):
        pass


class Provider(HTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.clock, self.published, self.requests, self.status = ManualClock(START_WALL_MS), ["RS256"], [], 200
        self.failures, self.other_keys, self.agents = [], [], set()
        self.url = f"http://127.0.0.1:{self.server_port}/"

    def token(self, algorithm="RS256", key=None, kid=None, **claims):
        claims = {"sub": "alice", "iss": "idp", "aud": "kafka", "exp": self.clock.wall_ms() // 1000 + 600} | claims
        claims = {name: value for name, value in claims.items() if value is not None}
        key = key or KEYS.get(algorithm)
        return jwt.encode(claims, key and signing_key(key, algorithm), algorithm, headers={"kid": kid or algorithm})

    def broker(self, changes=None):
        settings = {
            "sasl.oauthbearer.jwks.endpoint.url": self.url,
            "sasl.oauthbearer.expected.issuer": "idp",
            "sasl.oauthbearer.expected.audience": "other,kafka",
        }
        return running_broker(UNSIGNED | settings | (changes or {}), clock=self.clock)


@pytest.fixture
def provider(monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setattr("ottla.common.security.sasl.jwks.WAIT_SECONDS", 60)  # after it, a login uses the old keys
    with Provider() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


def bearing(token):
    async def current():
        return token

    return ConnectionSettings(authenticate=SaslOAuthBearer(current, {"logicalCluster": "x"}))


async def is_accepted(running, token):
    try:
        return await principal(running, bearing(token)) == "alice"
    except SaslAuthenticationFailed as error:
        assert "invalid_token" in str(error)
        return False


@asynchronous
async def test_signature_issuer_audience_and_times_are_checked(provider):
    provider.published = list(KEYS)
    async with provider.broker() as running:
        now, token = provider.clock.wall_ms() // 1000, provider.token
        for good in (token(), token("ES256"), token(aud=["x", "kafka"]), token(exp=now - 5), token(nbf=now + 5)):
            assert await is_accepted(running, good)
        assert await is_accepted(running, token(sub=" alice "))  # or a denial for alice would not apply
        for bad in (
            *(token(**{claim: None}) for claim in ("sub", "iss", "aud", "exp")),
            *(token(exp=value) for value in (now - 31, "never", float("inf"), float("nan"))),
            token(iss="id"),
            token(aud="kafka2"),
            token(nbf=now + 60),
            token("none", kid="RS256"),
            token("HS256", "k" * 32, kid="RS256"),
            token("ES256", kid="RS256"),
            token("ES256", ec.generate_private_key(ec.SECP256R1())),
        ):
            assert not await is_accepted(running, bad), bad


@asynchronous
async def test_a_session_ends_with_its_token(provider):
    async with provider.broker() as running, connected(running, bearing(provider.token())) as connection:
        running.advance(601)
        with pytest.raises(ConnectionLost):
            await create_token(connection)


@asynchronous
async def test_key_rotation_and_provider_outage(provider):
    async with provider.broker() as running:
        provider.published = list(KEYS)
        assert await is_accepted(running, provider.token("ES256"))
        for number in range(5):
            assert not await is_accepted(running, provider.token(kid=f"invented{number}"))
        assert provider.requests == ["GET", "GET"]
        provider.published, provider.status = ["ES256"], 503
        running.advance(3601)
        assert await is_accepted(running, provider.token())
        provider.status = 200
        running.advance(11)
        assert not await is_accepted(running, provider.token())


@asynchronous
async def test_keys_are_refreshed_and_retried_without_logins(provider, caplog):
    caplog.set_level("INFO", "ottla")

    def logs(text):
        running.advance(1)
        return text in caplog.text

    async with provider.broker() as running:
        provider.published, provider.failures = ["ES256"], [503, 503]
        running.advance(3599)
        assert provider.requests == ["GET"]
        await until(lambda: logs("fetched the key set again"))
        assert (len(provider.requests), caplog.text.count("keeping the cached keys")) == (4, 1)
        provider.status = 503
        assert await is_accepted(running, provider.token("ES256"))
        assert not await is_accepted(running, provider.token())
    assert provider.agents == {f"ottla/{__version__}"}


@pytest.mark.parametrize("name", ["expected.issuer", "expected.audience", "jwks.endpoint.url"])
@asynchronous
async def test_incomplete_validation_settings_fail_startup(provider, name):
    with pytest.raises(StartError, match=name):
        async with provider.broker({f"sasl.oauthbearer.{name}": ""}):
            pass


@asynchronous
async def test_the_client_gets_tokens_from_an_endpoint_or_a_file(provider, tmp_path):
    url = "sasl.oauthbearer.token.endpoint.url"
    java = login("OAUTHBEARER", clientId="app", clientSecret="secret") | {url: provider.url}
    async with provider.broker() as running:
        settings = ClientProperties(java).cluster_settings().connection
        assert await principal(running, settings) == await principal(running, settings) == "app"
        assert provider.requests.count("POST") == 1
        with pytest.raises(SaslAuthenticationFailed, match="HTTP 401"):
            await principal(running, java | {"sasl.oauthbearer.client.secret": "wrong"})
        provider.status = 503
        with pytest.raises(ConnectionLost, match="503"):
            await principal(running, java)
        (tmp_path / "a token").write_text(provider.token() + "\n")
        assert await principal(running, java | {url: (tmp_path / "a token").as_uri()}) == "alice"


@asynchronous
async def test_unsigned_tokens_work_with_a_warning(caplog):
    librdkafka = {"enable.sasl.oauthbearer.unsecure.jwt": True, "sasl.oauthbearer.config": "principal=bob"}
    async with running_broker(UNSIGNED) as running:
        assert await principal(running, login("OAUTHBEARER", unsecuredLoginStringClaim_sub="ann")) == "ann"
        assert await principal(running, login("OAUTHBEARER") | librdkafka) == "bob"
    assert "anyone can log in as any user" in caplog.text


@pytest.mark.filterwarnings("ignore:The RSA key")
@asynchronous
async def test_unfit_keys_verify_nothing_and_do_not_spoil_the_others(provider):
    short, to_jwk = rsa.generate_private_key(65537, 1024), jwt.get_algorithm_by_name("RS256").to_jwk
    provider.other_keys = [
        to_jwk(short.public_key(), as_dict=True) | {"kid": "short"},
        to_jwk(KEYS["RS256"].public_key(), as_dict=True) | {"kid": "encrypting", "key_ops": ["encrypt"]},
        {"kid": "malformed"},
    ]
    async with provider.broker() as running:
        assert await is_accepted(running, provider.token(sub=" alice "))
        assert not await is_accepted(running, provider.token(key=short, kid="short"))
        assert not await is_accepted(running, provider.token(kid="encrypting"))


@asynchronous
async def test_startup_retries_an_unavailable_provider(provider):
    provider.failures = [503]
    async with provider.broker() as running:
        assert await is_accepted(running, provider.token())
