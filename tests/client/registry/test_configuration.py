"""A registry client from the properties of Confluent's serializers."""

import asyncio
import ssl
from base64 import b64encode

import pytest

from ottla.client import ClientProperties
from ottla.client.registry import RegistryUnavailable
from ottla.config.values import ConfigError
from ottla.security.development import create_setup
from tests.client.registry.scripted import scripted_registry

KAFKA = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "k", "sasl.password": "p"}
OAUTH = {"bearer.auth.client.id": "id", "bearer.auth.client.secret": "secret"}
ROUTES = {"/subjects": (200, []), "/token": (200, {"access_token": "fresh"})}


def basic(user_info):
    return "Basic " + b64encode(user_info).decode()


def test_credentials_come_from_the_named_source():
    with scripted_registry(ROUTES) as server:
        for sources, expected in (
            ([KAFKA], None),
            ([KAFKA, {"basic.auth.credentials.source": "SASL_INHERIT"}], basic(b"k:p")),
            ([{"schema.registry.basic.auth.user.info": "ann:a:b"}], basic(b"ann:a:b")),
            ([{"basic.auth.user.info": "ann:a"}, {"bearer.auth.token": "t"}], "Bearer t"),
            ([OAUTH, {"bearer.auth.issuer.endpoint.url": f"{server.url}/token"}], "Bearer fresh"),
        ):
            properties = ClientProperties(
                {"schema.registry.url": server.url, "bearer.auth.logical.cluster": "c"}, *sources
            )
            asyncio.run(properties.registry_client().subjects())
            assert properties.warnings == []
            assert (server.headers[-1]["Authorization"], server.headers[-1]["target-sr-cluster"]) == (expected, "c")


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"basic.auth.user.info": "secret"}, "expected USER:PASSWORD"),
        ({"basic.auth.credentials.source": "SASL_INHERIT"}, "requires a PLAIN or SCRAM login"),
        ({"basic.auth.user.info": "a:secret", "bearer.auth.token": "secret"}, "not both"),
        ({"bearer.auth.issuer.endpoint.url": "https://h"}, "requires bearer.auth.client.id"),
        ({"schema.registry.ssl.ca.location": "missing.pem"}, "schema.registry.ssl.truststore.location"),
    ],
)
def test_incomplete_credentials_are_refused_by_name(given, message):
    with pytest.raises(ConfigError, match=message) as raised:
        ClientProperties(given).registry_settings()
    assert "secret" not in str(raised.value).replace("client.secret", "")


def test_tls_trusts_the_registrys_own_store(tmp_path):
    create_setup(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "broker.pem")
    trust = {"schema.registry.ssl.ca.location": tmp_path / "ca.pem"}
    with scripted_registry(ROUTES, context) as server:
        given = {"schema.registry.url": server.url, "max.retries": 0}
        assert asyncio.run(ClientProperties(given, trust).registry_client().subjects()) == []
        with pytest.raises(RegistryUnavailable, match="certificate verify failed"):
            asyncio.run(ClientProperties(given).registry_client().subjects())
    assert "https://" in ClientProperties({"schema.registry.url": "http://h"}, trust).warnings[0]
