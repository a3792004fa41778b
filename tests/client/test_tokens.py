"""A client keeps a valid bearer token while it cannot get the next, and drops one that a broker has rejected."""

import asyncio
import io
import json
import time
from types import SimpleNamespace
from urllib.error import HTTPError

import jwt
import pytest

from ottla.client import ConnectionSettings
from ottla.client.security import SaslOAuthBearer, oauth, tokens
from ottla.errors import SaslAuthenticationFailed
from ottla.testing.cluster import running_broker
from tests.common.security.support import SASL, UNSIGNED_JAAS, principal

UNSIGNED = SASL | {
    "sasl.enabled.mechanisms": "OAUTHBEARER",
    "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config": UNSIGNED_JAAS,
}
PROPERTIES = {
    oauth.TOKEN_URL: "http://127.0.0.1:1/token",
    "sasl.oauthbearer.client.credentials.client.id": "app",
    "sasl.oauthbearer.client.credentials.client.secret": "secret",
}


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=time.time())
    clock.time = lambda: clock.now
    for module in (oauth, tokens):
        monkeypatch.setattr(module, "time", clock)
    return clock


@pytest.fixture
def endpoint(monkeypatch):
    endpoint = SimpleNamespace(requests=[], status=200, document={})

    def urlopen(request, **_):
        endpoint.requests.append(request)
        if endpoint.status != 200:
            raise HTTPError(request.full_url, endpoint.status, "down", {}, io.BytesIO())
        return io.BytesIO(json.dumps(endpoint.document).encode())

    monkeypatch.setattr(oauth, "urlopen", urlopen)
    return endpoint


def unsigned(clock, **claims):
    return jwt.encode({"sub": "app", "iat": int(clock.now), "exp": int(clock.now) + 1000} | claims, "", "none")


@pytest.mark.parametrize("status", [404, 503])
@pytest.mark.parametrize("is_opaque", [True, False])
def test_a_token_is_used_until_it_expires_if_the_refresh_fails(clock, endpoint, caplog, status, is_opaque):
    token = "opaque" if is_opaque else unsigned(clock)
    endpoint.document = {"access_token": token, "expires_in": 1000 if is_opaque else None}
    source = oauth.token_source(PROPERTIES, {})
    assert source() == token
    endpoint.status = status
    clock.now += 800
    assert (source(), source()) == (token, token)
    assert len(endpoint.requests) == 2
    assert "cannot refresh the bearer token" in caplog.text
    clock.now += 201
    with pytest.raises((OSError, ValueError)):
        source()
    endpoint.status, endpoint.document = 200, {"access_token": "next"}
    assert source() == "next"
    assert endpoint.requests[0].get_header("User-agent").startswith("ottla/")


def test_a_failing_callback_falls_back_on_its_last_token(clock):
    supply = [unsigned(clock)]
    settings = ConnectionSettings(authenticate=SaslOAuthBearer(supply.pop))

    async def work():
        async with running_broker(UNSIGNED) as running:
            assert [await principal(running, settings) for _ in range(2)] == ["app", "app"]
            clock.now += 1001
            with pytest.raises(SaslAuthenticationFailed, match="cannot get a bearer token"):
                await principal(running, settings)

    asyncio.run(work())


def test_a_rejected_token_is_not_presented_again(clock, endpoint):
    endpoint.document = {"access_token": unsigned(clock, sub=""), "expires_in": 1000}
    settings = ConnectionSettings(authenticate=SaslOAuthBearer(oauth.token_source(PROPERTIES, {})))

    async def work():
        async with running_broker(UNSIGNED) as running:
            with pytest.raises(SaslAuthenticationFailed):
                await principal(running, settings)
            endpoint.document["access_token"] = unsigned(clock)
            assert await principal(running, settings) == "app"

    asyncio.run(work())
