"""A container whose variables or mounted files ask for logins or TLS gets them, or does not start."""

import pytest

from ottla.cli.serve.command import serve_parser
from ottla.cli.serve.config import read_config
from ottla.cli.serve.settings import bitnami, volumes
from ottla.client.errors import KafkaError
from ottla.common.config.values import ConfigError
from ottla.common.security.tls.certificates import issue_certificate
from ottla.errors import SaslAuthenticationFailed
from ottla.testing.cluster import running_broker
from tests.common.security.support import BROKER, CA, TLS_CLIENT, asynchronous, key_store, login, principal

SASL_LISTENER = {"KAFKA_CFG_LISTENERS": "SASL_PLAINTEXT://127.0.0.1:0"}
USERS = {"KAFKA_CLIENT_USERS": "ann,bob", "KAFKA_CLIENT_PASSWORDS": r"pa$$word;b\\]ob"}
WITH_CONTROLLER = {
    "KAFKA_LISTENERS": "PLAINTEXT://:9092,CONTROLLER://:9093",
    "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
    "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_SSL",
}


@pytest.fixture
def mounted(monkeypatch, tmp_path):
    """The directory in which Bitnami's image looks for files."""
    (tmp_path / "config/certs").mkdir(parents=True)
    monkeypatch.setattr(bitnami, "MOUNTED_DIRECTORY", str(tmp_path / "config"))
    return tmp_path / "config"


@pytest.fixture
def configure(monkeypatch, tmp_path, mounted):
    monkeypatch.setattr(volumes, "IMAGE_PATHS", {})

    def configure(variables, *words):
        with monkeypatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(name, str(value))
            return read_config(serve_parser().parse_args(["--container", str(tmp_path / "data"), *words]))

    return configure


def running(config):
    return running_broker({name: config.raw[name] for name in config.raw.keys() - {"log.dirs"}})


def test_bitnamis_mounted_file_overrides_the_variables_but_not_the_options(configure, mounted):
    (mounted / "server.properties").write_text("listeners=SASL_PLAINTEXT://:9094\nnum.partitions=3\n")
    config = configure({"KAFKA_CFG_LISTENERS": "PLAINTEXT://:9092", "KAFKA_BROKER_RACK": "a"}, "-onum.partitions=4")
    assert (list(map(str, config.listeners)), config.num_partitions, config.rack) == (
        ["SASL_PLAINTEXT://:9094"],
        4,
        "a",
    )


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
@asynchronous
async def test_bitnamis_users_log_in_and_its_default_user_does_not(configure, mechanism):
    config = configure(SASL_LISTENER | USERS)
    assert config.warnings == []
    async with running(config) as broker:
        assert await principal(broker, login(mechanism, "ann", "pa$$word")) == "ann"
        assert await principal(broker, login(mechanism, "bob", r"b\\]ob")) == "bob"
        with pytest.raises(SaslAuthenticationFailed):
            await principal(broker, login(mechanism, "user", "bitnami"))


@asynchronous
async def test_bitnamis_passwords_may_be_in_a_file(configure, tmp_path):
    (tmp_path / "secret").write_text("kept apart\n")
    variables = {"KAFKA_CLIENT_USERS": "ann bob", "KAFKA_CLIENT_PASSWORDS_FILE": tmp_path / "secret"}
    async with running(configure(SASL_LISTENER | variables)) as broker:
        assert await principal(broker, login("PLAIN", "bob", "apart")) == "bob"


@asynchronous
async def test_bitnamis_mounted_jaas_file_is_read(configure, mounted):
    entry = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_cy="own";'
    (mounted / "kafka_jaas.conf").write_text(f"KafkaServer {{ {entry} }};")
    async with running(configure(SASL_LISTENER)) as broker:
        assert await principal(broker, login("PLAIN", "cy", "own")) == "cy"


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        (USERS, "every listener lets clients in"),
        (USERS | WITH_CONTROLLER, "every listener lets clients in"),
        (SASL_LISTENER | {"KAFKA_CLIENT_USERS": "ann"}, "has 0 passwords"),
        (SASL_LISTENER | USERS | {"KAFKA_CLIENT_PASSWORDS": "a,${BOB}"}, "password of bob is a variable"),
    ],
)
def test_bitnamis_users_that_would_not_apply_stop_the_start(configure, variables, message):
    with pytest.raises(ConfigError, match=message):
        configure(variables)


@asynchronous
async def test_bitnamis_certificates_are_found_and_demanded_of_clients(configure, mounted):
    for name, text in (
        ("keystore.key", BROKER.key),
        ("keystore.pem", BROKER.certificate),
        ("truststore.pem", CA.certificate),
    ):
        (mounted / f"certs/kafka.{name}").write_text(text)
    variables = {"KAFKA_CFG_LISTENERS": "SSL://127.0.0.1:0", "KAFKA_TLS_TYPE": "PEM"}
    async with running(configure(variables)) as broker:
        assert await principal(broker, TLS_CLIENT | key_store(issue_certificate(CA, "ann"))) == "CN=ann"
        with pytest.raises(KafkaError):
            await principal(broker, TLS_CLIENT)
    async with running(configure(variables | {"KAFKA_TLS_CLIENT_AUTH": "none"})) as broker:
        assert await principal(broker, TLS_CLIENT) == "ANONYMOUS"


def test_a_stray_variable_of_bitnami_demands_no_client_certificates(configure):
    config = configure({"KAFKA_LISTENERS": "SSL://:9093", "KAFKA_CFG_NUM_PARTITIONS": "2"})
    assert config.text("ssl.client.auth") == "none"


@pytest.mark.parametrize(
    ("variable", "listeners"),
    [
        ("ALLOW_PLAINTEXT_LISTENER=no", "PLAINTEXT://:1"),
        ("KAFKA_CERTIFICATE_PASSWORD=secret", "SASL_PLAINTEXT://:1"),
        ("KAFKA_SSL_KEYSTORE_FILENAME=broker.p12", "PLAINTEXT://:1"),
        ("KAFKA_TLS_CLIENT_AUTH=required", "PLAINTEXT://:1"),
        ("KAFKA_TLS_PLAINTEXT_CLIENT_AUTH=required", "PLAINTEXT://:1,SSL://:2"),
        ("KAFKA_TLS_MISSPELLED_CLIENT_AUTH=required", "SSL://:1"),
        ("KAFKA_SSL_CLIENT_AUTHENTICATION=REQUIRED", "SSL://:1"),
        ("KAFKA_CFG_SASL_ENABLED_MECHANISMS=PLAIN", "SSL://:1"),
        ("KAFKA_LISTENER_NAME_PLAINTEXT_PLAIN_SASL_JAAS_CONFIG=entry", "PLAINTEXT://:1,SASL_SSL://:2"),
        ("KAFKA_SECURITY_PROTOCOL=SASL_SSL", "SASL_PLAINTEXT://:1"),
        ("KAFKA_OTTLA_SCRAM_INITIAL_USERS=SCRAM-SHA-256=[name=ann,password=a]", "PLAINTEXT://:1"),
    ],
)
def test_a_variable_that_asks_for_protection_in_vain_stops_the_start(configure, variable, listeners):
    name, value = variable.split("=", 1)
    with pytest.raises(ConfigError, match=f"^{name} "):
        configure({name: value, "KAFKA_LISTENERS": listeners})


@pytest.mark.parametrize(
    "variables",
    [
        {
            "KAFKA_ZOOKEEPER_PROTOCOL": "SASL_SSL",
            "KAFKA_ZOOKEEPER_PASSWORD": "${UNSET}",
            "KAFKA_ZOOKEEPER_TLS_TYPE": "PEM",
        },
        {"KAFKA_INTER_BROKER_PASSWORD": "a", "KAFKA_CONTROLLER_PASSWORD": "b"},
        {"KAFKA_SSL_CLIENT_AUTH": "none", "KAFKA_SECURITY_PROTOCOL": "PLAINTEXT", "ALLOW_PLAINTEXT_LISTENER": "yes"},
        {"KAFKA_SASL_ENABLED_MECHANISMS": "PLAIN", "KAFKA_SSL_KEYSTORE_LOCATION": "a.p12", **WITH_CONTROLLER},
        {"KAFKA_SSL_KEYSTORE_LOCATION": "a.p12", "KAFKA_OTTLA_HTTP_TLS": "true"},
    ],
)
def test_variables_that_ask_nothing_of_clients_stop_nothing(configure, variables):
    assert [listener.security_protocol for listener in configure(variables).listeners] == ["PLAINTEXT"]


def test_an_operator_can_override_the_listeners_to_replace_a_lost_password(configure):
    variables = SASL_LISTENER | USERS | {"KAFKA_CFG_SASL_ENABLED_MECHANISMS": "PLAIN"}
    assert not configure(variables, "-olisteners=PLAINTEXT://127.0.0.1:1").listeners[0].is_secured


@pytest.mark.parametrize(
    ("variable", "host"), [("KAFKA_CFG_NUM_PARTITIONS", ""), ("KAFKA_NUM_PARTITIONS", "localhost")]
)
def test_only_a_file_for_bitnami_advertises_the_containers_name_by_default(configure, variable, host):
    assert configure({variable: "2"}).advertised_listeners[0].host == host
