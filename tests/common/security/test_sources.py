"""A security setting from any source takes effect or is reported by name, and secrets are not printed."""

from base64 import b64encode

import pytest

from ottla.client.config.profiles import read_profile, write_profile
from ottla.client.config.properties import ClientProperties
from ottla.common.config.broker_config import BrokerConfig, ConfigError
from ottla.common.config.properties import decode_properties, syntax_warnings
from ottla.common.security.sasl.jaas import format_jaas_config
from ottla.testing.cluster import running_broker
from tests.common.security.support import BROKER, CA, PASSWORD, PLAIN_JAAS, SASL, TLS, asynchronous, login
from tests.support.acls import AUTHORIZER

BOTH = {"listeners": "SASL_SSL://:1", "sasl.enabled.mechanisms": "SCRAM-SHA-512"}
KEY_LINES = BROKER.key.splitlines()[1:-1]


@pytest.mark.parametrize(
    ("settings", "name", "value"),
    [
        (TLS, "listener.name.ssl.plain.sasl.jaas.config", "x"),
        (TLS, "ssl.principal.mapping.rules", "DEFAULT"),
        (TLS, "ssl.truststore.location", "ca.pem"),
        (TLS, "connections.max.reauth.ms", "1"),
        (TLS, "ottla.scram.initial.users", "x"),
        (TLS | {"listener.name.ssl.ssl.client.auth": "none"}, "ssl.client.auth", "required"),
        (SASL, "ssl.client.auth", "required"),
        (SASL, "sasl.oauthbearer.expected.issuer", "x"),
        (BOTH, "listener.name.sasl_ssl.scram-sha-512.ssl.client.auth", "required"),
        (BOTH, "listener.name.sasl_ssl.SCRAM-SHA-512.connections.max.reauth.ms", "1"),
        (BOTH, "listener.name.sasl_ssl.plain.sasl.jaas.config", "x"),
        (BOTH, "listener.name.other.max.connections", "1"),
    ],
)
def test_a_setting_that_no_listener_reads_is_named(settings, name, value):
    (warning,) = BrokerConfig.from_properties(settings | {name: value}).warnings
    assert name in warning.replace(",", "").split()


@asynchronous
async def test_jaas_credentials_that_nobody_can_use_are_named(caplog):
    scram = "listener.name.sasl_plaintext.scram-sha-256.sasl.jaas.config"
    entries = {
        scram: format_jaas_config("SCRAM-SHA-256", {"user_ann": PASSWORD}),
        PLAIN_JAAS: login()["sasl.jaas.config"],
    }
    async with running_broker(SASL | entries):
        assert f"{scram}: listener SASL_PLAINTEXT ignores user_ann" in caplog.text
        assert f"{PLAIN_JAAS}: nobody can log in" in caplog.text
        assert PASSWORD not in caplog.text


@pytest.mark.parametrize("separator", ["=", "=\n", "=\\\n"])
def test_pasted_pem_blocks_belong_to_their_setting(separator):
    chain = BROKER.certificate + CA.certificate
    text = f"ssl.keystore.key{separator}{BROKER.key}ssl.keystore.certificate.chain{separator}{chain}acks=1"
    assert [value.strip() for value in decode_properties(text.encode()).values()] == [
        BROKER.key.strip(),
        chain.strip(),
        "1",
    ]


def test_a_misplaced_private_key_is_not_quoted():
    (warning,) = BrokerConfig.from_properties(decode_properties(f"#ssl.keystore.key={BROKER.key}".encode())).warnings
    with pytest.raises(ConfigError, match=r"ssl\.key\.location") as caught:
        ClientProperties({"security.protocol": "SSL", "ssl.key.location": BROKER.key}).cluster_settings()
    assert not any(line in f"{warning}{caught.value}" for line in KEY_LINES)


@pytest.mark.parametrize(
    "key", ["\n".join(KEY_LINES), b64encode(BROKER.key.encode()).decode()], ids=["body", "encoded"]
)
def test_a_private_key_in_base64_is_not_quoted(key):
    with pytest.raises(ConfigError, match=r"cannot read \(a private key\): "):
        ClientProperties({"security.protocol": "SSL", "ssl.key.location": key}).cluster_settings()


@pytest.mark.parametrize(
    ("name", "value", "is_reported"),
    [
        (PLAIN_JAAS, 'Module required user_ann="${ANN_PASSWORD}";', True),
        (PLAIN_JAAS, 'Module required user_ann="{{ ann.password }}";', True),
        ("ottla.scram.initial.users", "SCRAM-SHA-512=[name=ann,password=$ANN_PASSWORD]", True),
        ("delegation.token.secret.key", "$(TOKEN_KEY)", True),
        ("sasl.password", "${env:PASSWORD}", False),
        ("sasl.password", "pa$SWORD", False),
        ("ssl.principal.mapping.rules", "RULE:CN=(?<name>.*)/${name}/", False),
    ],
)
def test_a_variable_that_would_become_the_password_is_reported(name, value, is_reported):
    warnings = list(syntax_warnings({name: value}))
    assert [warning.partition(": ")[0] for warning in warnings] == [name] * is_reported


def test_a_later_address_keeps_the_protocol():
    sources = [{"bootstrap.servers": "SSL://a:1"}, {"bootstrap.servers": "b:1"}]
    assert ClientProperties(*sources).get("security.protocol") == "SSL"
    assert ClientProperties(*sources, {"security.protocol": "PLAINTEXT"}).get("security.protocol") == "PLAINTEXT"


def test_a_later_credential_replaces_its_other_spelling():
    earlier = {"sasl.username": "admin", "sasl.password": "x", "ssl.ca.location": "ca.pem"}
    properties = ClientProperties(earlier, login() | {"ssl.ca.pem": CA.certificate})
    assert (properties.get("sasl.username"), properties.get("ssl.truststore.location")) == (None, None)


def test_a_program_is_warned_about_unused_credentials(caplog):
    properties = {"sasl.password": PASSWORD, "security.protocl": "SSL"}
    with pytest.raises(ConfigError, match="protocol is not"):
        ClientProperties(properties).cluster_settings()
    ClientProperties(properties | {"security.protocol": "PLAINTEXT"}).cluster_settings()
    assert "sasl.password has no effect with security.protocol=PLAINTEXT" in caplog.text
    assert "security.protocl" in caplog.text


def test_a_profile_stores_absolute_paths(tmp_path, monkeypatch):
    def properties(directory, url):
        return {
            "ssl.truststore.location": f"{directory}ca.pem",
            "ssl.key.location": "${env:KEY}",
            "https.ca.location": "probe",
            "config.providers": "file,env",
            "sasl.password": f"${{file:{directory}secrets:password}}",
            "sasl.jaas.config": f'M required ssl.truststore.location="{directory}idp.pem";',
            "sasl.oauthbearer.token.endpoint.url": url,
        }

    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    write_profile("lab", properties("", "file:token"))
    assert read_profile("lab") == properties(f"{tmp_path}/", (tmp_path / "token").as_uri())


@pytest.mark.parametrize(
    ("settings", "warning"),
    [
        ({"super.users": "User:CN=a, O=b"}, "super.users: the subject"),
        ({"super.users": "User:a,User:b"}, "matches no user"),
        ({"listeners": "SSL://127.0.0.1:0", "listener.security.protocol.map": "SSL:PLAINTEXT"}, "SSL uses PLAINTEXT"),
    ],
)
@asynchronous
async def test_a_setting_that_does_not_do_what_it_suggests_is_reported(caplog, settings, warning):
    async with running_broker(AUTHORIZER | settings):
        assert warning in caplog.text
