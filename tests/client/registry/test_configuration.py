"""A registry client from the properties of Confluent's serializers."""

import asyncio
import ssl
from base64 import b64encode

import pytest

from ottla.client import ClientProperties
from ottla.client.registry import RegistryUnavailable
from ottla.common.config.values import ConfigError
from ottla.common.security.development import create_setup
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


@pytest.mark.parametrize(("scheme", "is_sent"), [("", False), ("http://", True)])
def test_the_password_of_a_tls_login_goes_in_clear_text_only_to_a_url_that_says_http(scheme, is_sent):
    inherited = {"security.protocol": "SASL_SSL", "basic.auth.credentials.source": "SASL_INHERIT"}
    with scripted_registry(ROUTES) as server:
        url = scheme + server.url.removeprefix("http://")
        limits = {"max.retries": 0, "http.read.timeout.ms": 5000}
        client = ClientProperties(KAFKA, inherited, limits, {"schema.registry.url": url}).registry_client()
        if is_sent:
            assert asyncio.run(client.subjects()) == []
        else:
            with pytest.raises(RegistryUnavailable, match="tried https://"):
                asyncio.run(client.subjects())


def test_the_registrys_ca_draws_no_warning_if_a_url_without_a_scheme_means_https():
    given = {"security.protocol": "SSL", "schema.registry.url": "h:8081", "schema.registry.ssl.ca.location": "ca.pem"}
    assert "https://" in ClientProperties(given).warnings[0]
    assert ClientProperties(given, {"basic.auth.user.info": "ann:secret"}).warnings == []


@pytest.mark.parametrize("name", ["ssl.ca.location", "ssl.key.pem", "sasl.password", "sasl.jaas.config"])
def test_a_ca_or_a_login_needs_a_protocol(name):
    with pytest.raises(ConfigError, match=r"security\.protocol is not"):
        ClientProperties({name: "x"}).cluster_settings()
    for harmless in ({name: ""}, {name: "x", "security.protocol": "PLAINTEXT"}, {"schema.registry.ssl.ca.pem": "x"}):
        assert ClientProperties(harmless).cluster_settings().connection.ssl is None
