"""Secured configurations: JAAS, config providers, refusals, and the development set-up."""

import re
import subprocess
import sys
from types import SimpleNamespace

import pytest

from ottla.client.config.properties import ClientProperties
from ottla.common.config.broker_config import STANDARD_AUTHORIZER, BrokerConfig, ConfigError
from ottla.common.config.environment import environment_properties
from ottla.common.config.java_classes import BUILT_IN_CLASSES
from ottla.common.config.properties import read_properties
from ottla.common.security.development import create_setup
from ottla.common.security.sasl.jaas import KERBEROS_MODULE, LOGIN_MODULES
from ottla.errors import SaslAuthenticationFailed, UnsupportedSaslMechanism
from ottla.server.server import StartError
from ottla.testing.cluster import running_broker
from tests.common.security.support import PASSWORD, PLAIN_JAAS, SASL, TLS, TLS_LISTENER, asynchronous, login, principal

PLAIN = LOGIN_MODULES["PLAIN"]
MUTUAL = TLS | {"ssl.client.auth": "required"}
PROVIDERS = {"config.providers": "File, EnvVar,Directory"} | {
    f"config.providers.{name}.class": f"org.apache.kafka.common.config.provider.{name}ConfigProvider"
    for name in ("File", "EnvVar", "Directory")
}
OAUTH = LOGIN_MODULES["OAUTHBEARER"]
OAUTH_JAAS = "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config"


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"listeners": SASL["listeners"]}, "GSSAPI (Kerberos"),
        (SASL | {"listener.name.sasl_plaintext.sasl.enabled.mechanisms": "PLAIN,GSSAPI"}, "GSSAPI"),
        (SASL | {"sasl.enabled.mechanisms": "OAUTHBEARER"}, "oauthbearer.sasl.jaas.config"),
        (SASL | {PLAIN_JAAS: "com.example.Ldap required;"}, "com.example.Ldap"),
        (SASL | {PLAIN_JAAS: f'{PLAIN} required user_a="{PASSWORD}"'}, "expected an option or ';'"),
        (SASL | {PLAIN_JAAS: f'{PLAIN} required user_a="{PASSWORD};'}, "quoted string"),
        (SASL | {"listener.name.sasl_plaintext.plain.sasl.server.callback.handler.class": "com.X"}, "com.X"),
        (SASL | {"principal.builder.class": "com.X"}, "principal.builder.class"),
        (SASL | {"ottla.scram.initial.users": f"alice:{PASSWORD}"}, "expected entries"),
        (SASL | {"ottla.scram.initial.users": f"SCRAM-SHA-256=[password={PASSWORD}]"}, "needs a name"),
        (SASL | {PLAIN_JAAS: PLAIN + ' required user_a="${env:A}";'}, "unresolved placeholder"),
        ({"authorizer.class.name": STANDARD_AUTHORIZER, "principal.builder.class": "com.X"}, "com.X"),
        (TLS | {"listener.name.ssl.ssl.engine.factory.class": "com.X"}, "com.X"),
        (SASL | {"ottla.scram.initial.users": 'SCRAM-SHA-256=[name=a,password="${env:A}"]'}, "not expanded"),
        (SASL | {"delegation.token.secret.key": "${env:A}"}, "not expanded"),
        ({"listeners": "JAFKA://127.0.0.1:0", "ottla.jafka.password": "${env:A}"}, "not expanded"),
        (TLS_LISTENER, "requires a key store"),
        (TLS | {"ssl.client.auth": "required", "ssl.truststore.certificates": ""}, "needs a trust store"),
        (TLS | {"ssl.client.auth": "requested", "ssl.truststore.certificates": ""}, "needs a trust store"),
        (SASL | {"sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER", OAUTH_JAAS: f"{OAUTH} required;"}, "cannot verify"),
        (TLS | {"ssl.keystore.type": "PKCS11"}, "PKCS11"),
        (TLS | {"ssl.enabled.protocols": "TLSv1.1"}, "ssl.enabled.protocols"),
        (TLS | {"ssl.principal.mapping.rules": "RULE:(/x/"}, "ssl.principal.mapping.rules"),
        (TLS | {"ssl.client.auth": "required", "ssl.truststore.certificates": "x"}, "trust store is empty"),
        ({"config.providers": "vault", "config.providers.vault.class": "com.Vault"}, "com.Vault"),
        (PROVIDERS | {"ssl.key.password": "${EnvVar:OTTLA_UNSET}"}, "no value for"),
    ],
)
@pytest.mark.filterwarnings("ignore:.*an unresolved placeholder is part of the secret")
@asynchronous
async def test_an_unenforceable_setting_fails_startup_and_is_named(settings, message):
    with pytest.raises((ConfigError, StartError), match=re.escape(message)) as caught:
        async with running_broker(settings):
            pass
    assert PASSWORD not in str(caught.value)


@pytest.mark.parametrize(
    ("settings", "name"),
    [
        *(({}, name) for name in BUILT_IN_CLASSES),
        (TLS | {"ssl.client.auth": "required"}, "sasl.login.class"),
        (SASL, "ssl.engine.factory.class"),
        (SASL, "listener.name.other.principal.builder.class"),
        (SASL, "listener.name.sasl_plaintext.gssapi.sasl.server.callback.handler.class"),
    ],
)
def test_a_custom_class_that_no_listener_uses_only_warns(settings, name):
    assert BrokerConfig.from_properties(settings | {name: "com.X"}).warnings == [f"without effect here: {name}"]


@pytest.mark.parametrize("secret", ["x-${env:A}", "${file:/a:b}!", "${A:-x}", "${a.b}", "x-$SECRET", "$SECRET-x"])
def test_a_placeholder_inside_a_secret_draws_a_warning(secret):
    jaas = f'{PLAIN} required user_a="{secret}";'
    for name, warnings in (
        (PLAIN_JAAS, BrokerConfig.from_properties(SASL | {PLAIN_JAAS: jaas}).warnings),
        ("ssl.key.password", BrokerConfig.from_properties(MUTUAL | {"ssl.key.password": secret}).warnings),
        ("sasl.jaas.config", ClientProperties(login(password=secret)).warnings),
    ):
        (warning,) = warnings
        assert warning.startswith(f"{name}: an unresolved placeholder")
        assert secret not in warning


def with_password(mechanism, password):
    if mechanism == "PLAIN":
        return SASL | {PLAIN_JAAS: f'{PLAIN} required user_alice="{password}";'}
    return SASL | {"ottla.scram.initial.users": f'{mechanism}=[name=alice,password="{password}"]'}


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-512"])
@pytest.mark.parametrize(
    "password",
    [
        *("${secret}", "${PW:-x}", "$${PW}", "$ADMIN_PW", "$PW", "$password", "$(PW)", "{{ pw }}", "a-${SECRET}"),
        *("%ADMIN_PW%", "$env:PW"),
    ],
)
@pytest.mark.filterwarnings("ignore:.*an unresolved placeholder is part of the secret")
@asynchronous
async def test_a_variable_that_was_not_expanded_does_not_become_a_password(mechanism, password):
    with pytest.raises((ConfigError, StartError), match=r"password of alice is a variable|unresolved placeholder"):
        async with running_broker(with_password(mechanism, password)):
            pass


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-512"])
@pytest.mark.parametrize("password", ["pa$$word", "$ecret", "$K7XQ2", "$uper_Secret", "$2a$10$x", "a${b}c$", "%K7X$%"])
@asynchronous
async def test_a_password_may_have_a_dollar_sign(mechanism, password):
    async with running_broker(with_password(mechanism, password)) as running:
        assert await principal(running, login(mechanism, password=password)) == "alice"


@pytest.mark.parametrize("mechanism", ["PLAIN", "OAUTHBEARER"])
@asynchronous
async def test_nobody_logs_in_with_a_mechanism_that_has_no_jaas_entry(tmp_path, caplog, mechanism):
    settings = with_jaas_file(tmp_path, f"KafkaServer {{ {LOGIN_MODULES['SCRAM-SHA-256']} required; }};")
    async with running_broker(settings | {"sasl.enabled.mechanisms": f"SCRAM-SHA-256,{mechanism}"}) as running:
        assert await principal(running, login("SCRAM-SHA-256")) == "alice"
        with pytest.raises(UnsupportedSaslMechanism):
            await principal(running, login(mechanism, unsecuredLoginStringClaim_sub="alice"))
    assert f"nobody can log in with {mechanism}" in caplog.text


def test_a_resolved_placeholder_or_a_dollar_sign_draws_no_warning(monkeypatch):
    monkeypatch.setenv("PART", "x")
    for secret in ("a-${EnvVar:PART}", "pa$$w0rd$"):
        assert BrokerConfig.from_properties(MUTUAL | PROVIDERS | {"ssl.key.password": secret}).warnings == []


def test_a_security_setting_that_applies_to_no_listener_is_reported():
    assert BrokerConfig.from_properties(SASL).warnings == []
    misspelled = "listener.name.SSL.ssl.client.auth"
    assert misspelled in BrokerConfig.from_properties(TLS | {misspelled: "required"}).warnings[0]


@asynchronous
async def test_a_static_jaas_file_prefers_the_listeners_section(tmp_path):
    (tmp_path / "jaas.conf").write_text(f"""
        KafkaServer {{ {PLAIN} required user_bob="b"; }};  // other listeners
        /* this one */ sasl_plaintext.KafkaServer {{ {PLAIN} Required
            user_alice = "a//\\"b;"; }};
        Client {{ org.apache.zookeeper.server.auth.DigestLoginModule required; }};
    """)
    settings = SASL | environment_properties(
        {"KAFKA_OPTS": f"-Da=b -Djava.security.auth.login.config={tmp_path}/jaas.conf"}
    )
    del settings[PLAIN_JAAS]
    async with running_broker(settings) as running:
        assert await principal(running, login(password='a//"b;')) == "alice"
        with pytest.raises(SaslAuthenticationFailed):
            await principal(running, login("PLAIN", "bob", "b"))


def with_jaas_file(folder, text):
    (folder / "jaas.conf").write_text(text)
    return {name: SASL[name] for name in SASL.keys() - {PLAIN_JAAS}} | {"ottla.jaas.file": f"{folder}/jaas.conf"}


@pytest.mark.parametrize(
    "before",
    [f'{KERBEROS_MODULE} required keyTab="${{user.home}}/k";', f'{PLAIN} required user_bob="b";'],
    ids=["unused Kerberos", "other users"],
)
@asynchronous
async def test_a_jaas_section_may_have_several_entries(tmp_path, before):
    text = f'KafkaServer {{ {before} {PLAIN} required user_alice="{PASSWORD}"; {PLAIN} required user_alice="x"; }};'
    async with running_broker(with_jaas_file(tmp_path, text)) as running:
        assert await principal(running, login()) == "alice"


@asynchronous
async def test_a_jaas_file_without_a_server_section_does_not_hide_the_setting(tmp_path):
    settings = with_jaas_file(tmp_path, "Client {};") | {"sasl.jaas.config": SASL[PLAIN_JAAS]}
    async with running_broker(settings) as running:
        assert await principal(running, login()) == "alice"


@asynchronous
async def test_a_system_property_in_a_jaas_file_does_not_become_the_password(tmp_path):
    settings = with_jaas_file(tmp_path, f'KafkaServer {{ {PLAIN} required user_alice="${{ALICE_PASSWORD}}"; }};')
    with pytest.raises((ConfigError, StartError), match="not expanded"):
        async with running_broker(settings):
            pass


def test_config_providers_resolve_what_they_are_allowed_to(tmp_path, monkeypatch):
    monkeypatch.setenv("PART", r"\1")
    (tmp_path / "f").write_text("key=a")
    settings = PROVIDERS | {
        "ssl.key.password": f"${{File:{tmp_path}/f:key}} ${{EnvVar:PART}} ${{Directory:{tmp_path}:f}}"
    }
    assert BrokerConfig.from_properties(settings).text("ssl.key.password") == r"a \1 key=a"
    assert ClientProperties(settings).get("ssl.key.password") == r"a \1 key=a"
    for name, value in (("File.param.allowed.paths", f"{tmp_path}/other"), ("EnvVar.param.allowlist.pattern", "PAR")):
        with pytest.raises(ConfigError):
            BrokerConfig.from_properties(settings | {f"config.providers.{name}": value})


@asynchronous
async def test_the_development_files_match_each_other(tmp_path):
    root = tmp_path / "my sécurité"
    setup = create_setup(root, port=0)
    assert [path.name for path in setup.files if path.stat().st_mode & 0o077] in (["ca.pem"], [])
    with pytest.raises(FileExistsError):
        create_setup(root)
    async with running_broker(read_properties(root / "server.properties")) as running:
        assert running.server.config.warnings == []
        for name, index in (("client", 0), ("librdkafka", 0), ("client-mtls", 1)):
            listener = SimpleNamespace(address=f"127.0.0.1:{running.server.listeners[index].port}")
            properties = read_properties(root / f"{name}.properties") | {"bootstrap.servers": listener.address}
            assert ClientProperties(properties).ignored == ()
            assert await principal(listener, properties) == "admin"


@pytest.mark.slow
def test_a_plaintext_broker_and_client_import_no_security_code():
    program = """if True:
        import sys
        from ottla.client.sync import Admin
        from ottla.testing.cluster import broker_in_thread
        with broker_in_thread() as running, Admin(running.address) as admin:
            admin.list_topics()
        print(sorted({"cryptography", "jwt", "ottla.common.security"} & sys.modules.keys()))
    """
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "[]\n"
