"""Precedence of configuration sources, and the conventions of the apache/kafka image."""

import os
import re
import socket
import subprocess

import pytest

from ottla._build import build_kind
from ottla.cli.serve.command import serve_parser
from ottla.cli.serve.config import read_config
from ottla.cli.serve.settings import images, volumes
from ottla.client import sync
from ottla.common.config.broker_config import STANDARD_AUTHORIZER
from ottla.common.config.declared_topics import parse_declared_topics
from ottla.common.config.values import ConfigError
from ottla.errors import ClusterAuthorizationFailed
from tests.support.pages import ROOT
from tests.support.process import OTTLA, READY, command, launched, refused, started

CLUSTER_ID = "b3R0bGEtdGVzdC1jbHVzdA"
ENTRYPOINT = re.search(r'exec ottla serve (.*) "\$@"', (ROOT / "contrib/entrypoint").read_text())[1].split()


@pytest.fixture
def configure(monkeypatch, tmp_path):
    monkeypatch.setattr(images, "MOUNTED_PROPERTIES", [str(tmp_path / "mounted.properties")])
    monkeypatch.setattr(images, "SECRETS", str(tmp_path))
    monkeypatch.setattr(volumes, "IMAGE_PATHS", {})

    def configure(*words, **environment):
        with monkeypatch.context() as patch:
            for name, value in environment.items():
                patch.setenv(name, value)
            return read_config(serve_parser().parse_args(map(str, words)))

    return configure


def addresses(config):
    return ",".join(map(str, config.listeners)), ",".join(map(str, config.advertised_listeners))


def test_each_override_is_reported(configure, tmp_path):
    file = tmp_path / "server.properties"
    file.write_text("num.partitions=3\nbroker.rack=a\nlog.retention.hours=1\n")
    config = configure(
        *(file, "--listen", "127.0.0.1:1", "-o", "num.partitions=4"),
        KAFKA_NUM_PARTITIONS="2",
        KAFKA_BROKER_RACK="a",
        KAFKA_LISTENERS="SSL://:2",
        KAFKA_LOG_RETENTION_MS="7200000",
    )
    assert config.num_partitions == 4
    assert config.warnings == [
        f"num.partitions from {file} overrides the environment",
        "listeners from --listen overrides the environment: using SSL://127.0.0.1:1 instead of SSL://:2",
        f"num.partitions from -o overrides {file}",
        f"log.retention.ms from the environment overrides log.retention.hours from {file}",
    ]


def test_overridden_secrets_are_not_shown(configure):
    config = configure("-o", "ottla.jafka.password=plain:new", KAFKA_OTTLA_JAFKA_PASSWORD="plain:old")
    assert config.warnings[0] == "ottla.jafka.password from -o overrides the environment"


def test_the_image_needs_no_settings(configure):
    config = configure(*ENTRYPOINT)
    assert addresses(config) == ("PLAINTEXT://0.0.0.0:9092", "PLAINTEXT://localhost:9092")
    assert (config.log_dirs, config.warnings) == (("/var/lib/ottla",), [])


@pytest.mark.parametrize("variable", ["KAFKA_LOG_DIRS", "KAFKA_LOG_DIR"])
def test_the_environment_replaces_the_defaults_of_the_image(configure, variable):
    config = configure(*ENTRYPOINT, KAFKA_LISTENERS="PLAINTEXT://:29092", **{variable: "/data"})
    assert addresses(config) == ("PLAINTEXT://:29092", "PLAINTEXT://:29092")
    assert config.log_dirs == ("/data",)


def test_listeners_follow_the_advertised_ones(configure):
    advertised = "IN://broker:19092,OUT://[::1]:9094"
    config = configure(
        *ENTRYPOINT,
        KAFKA_ADVERTISED_LISTENERS=advertised,
        KAFKA_LISTENER_SECURITY_PROTOCOL_MAP="IN:PLAINTEXT,OUT:PLAINTEXT",
    )
    assert addresses(config) == ("IN://0.0.0.0:19092,OUT://0.0.0.0:9094", advertised)


@pytest.mark.parametrize("others", [{}, {"KAFKA_LISTENERS": "PLAINTEXT://0.0.0.0:9092"}])
def test_the_advertised_listeners_may_end_with_a_comma_in_the_image(configure, others):
    config = configure(*ENTRYPOINT, KAFKA_ADVERTISED_LISTENERS="PLAINTEXT://kafka:9092,", **others)
    assert addresses(config) == ("PLAINTEXT://0.0.0.0:9092", "PLAINTEXT://kafka:9092")


def test_testcontainers_finds_its_phrases_in_the_last_line_of_stdout_once_clients_can_connect(tmp_path):
    arguments = [*command(tmp_path, "node.id=7"), "--container", tmp_path, "--http", "127.0.0.1:0"]
    with launched(arguments, stderr=subprocess.DEVNULL) as broker:
        broker.wait_for_output("Kafka Server started\n")
        first, *addresses, last = broker.output.splitlines()
        host, port = first.removeprefix(READY).split(":")
        socket.create_connection((host, int(port))).close()
    assert all("http://" in line for line in addresses)
    assert "[KafkaServer id=7] started" in last
    assert "Transitioning from RECOVERY to RUNNING" in last


@pytest.mark.parametrize("variable", ["KAFKA_LISTENERS", "KAFKA_ADVERTISED_LISTENERS"])
def test_a_secure_listener_never_becomes_plaintext(configure, variable):
    config = configure(*ENTRYPOINT, **{variable: "SASL_SSL://localhost:9093"})
    assert [(one.security_protocol, one.port) for one in config.listeners] == [("SASL_SSL", 9093)]


def test_mounted_files_are_read_only_in_the_image(configure, tmp_path):
    (tmp_path / "mounted.properties").write_text("num.partitions=3\nbroker.rack=a\n")
    (tmp_path / "password").write_bytes(b"secret\r\n")
    config = configure(
        *ENTRYPOINT,
        KAFKA_LISTENERS="SSL://:9093",
        KAFKA_BROKER_RACK="b",
        KAFKA_SSL_KEYSTORE_FILENAME="a.p12",
        KAFKA_SSL_KEY_CREDENTIALS="password",
    )
    assert (config.num_partitions, config.rack) == (3, "b")
    assert (config.raw["ssl.keystore.location"], config.raw["ssl.key.password"]) == (f"{tmp_path}/a.p12", "secret")
    assert configure().num_partitions == 1


def test_data_left_in_the_default_volume_is_reported(configure, tmp_path):
    (tmp_path / "meta.properties").touch()
    assert configure("--container", tmp_path).warnings == []
    assert "is not served" in configure("--container", tmp_path, KAFKA_LOG_DIRS="/data").warnings[0]


def test_an_unrelated_cluster_id_variable_is_ignored_outside_the_image(configure):
    assert configure(CLUSTER_ID="prod-eu").text("ottla.cluster.id") is None
    assert configure(*ENTRYPOINT, CLUSTER_ID="prod-eu").text("ottla.cluster.id") == "prod-eu"


@pytest.mark.slow
def test_the_cluster_id_is_stored_and_then_enforced(tmp_path, monkeypatch):
    monkeypatch.setenv("CLUSTER_ID", CLUSTER_ID)
    for _ in range(2):
        with started(tmp_path):
            assert f"cluster.id={CLUSTER_ID}\n" in (tmp_path / "meta.properties").read_text()
    code, message = refused(command(tmp_path), {"CLUSTER_ID": "B" * 22})
    assert (code, f"belong to cluster {CLUSTER_ID}" in message) == (1, True)


@pytest.mark.parametrize(
    ("lines", "name", "protocol"),
    [
        ("listeners=SASL_SSL://:1", "SASL_SSL", "SASL_SSL"),
        ("advertised.listeners=SSL://a:1", "SSL", "SSL"),
        ("listeners=SSL://:1,SASL_PLAINTEXT://:2", "SASL_PLAINTEXT", "SASL_PLAINTEXT"),
        ("listeners=SSL://:1,PLAINTEXT://:2 controller.listener.names=SSL", "PLAINTEXT", "PLAINTEXT"),
        (
            "listeners=IN://:1,out://:2 advertised.listeners=IN://a:1,OUT://a:2 inter.broker.listener.name=IN "
            "listener.security.protocol.map=IN:PLAINTEXT,OUT:SASL_SSL",
            "OUT",
            "SASL_SSL",
        ),
    ],
)
def test_listen_keeps_the_best_protected_listener(configure, tmp_path, lines, name, protocol):
    (tmp_path / "file").write_text(lines.replace(" ", "\n"))
    assert configure(tmp_path / "file", "--listen", "127.0.0.1:7").listeners == ((name, "127.0.0.1", 7, protocol),)


def test_listen_does_not_take_an_unknown_listener_for_plaintext(configure):
    with pytest.raises(ConfigError, match="no entry for CLIENT"):
        configure("--listen", "127.0.0.1:7", KAFKA_LISTENERS="CLIENT://:1", KAFKA_SSL_CLIENT_AUTH="required")


def test_a_repeated_line_is_reported(configure, tmp_path):
    (tmp_path / "file").write_text("listeners=SSL://:1\nlisteners=PLAINTEXT://:1")
    assert configure(tmp_path / "file").warnings == [
        f"listeners in line 2 of {tmp_path}/file overrides an earlier line"
    ]


def test_bitnami_variables_are_applied_or_named(configure, tmp_path):
    config = configure(
        *("--container", tmp_path),
        KAFKA_CFG_NODE_ID="0",
        KAFKA_CFG_CONTROLLER_QUORUM_VOTERS="0@kafka:9093",
        KAFKA_CFG_LISTENERS="SASL_SSL://:9092",
        KAFKA_CFG_ADVERTISED_LISTENERS="SASL_SSL://:9092",
        KAFKA_CFG_LISTENER_NAME_SASL_SSL_SCRAM_SHA_256_SASL_JAAS_CONFIG="entry",
        KAFKA_TLS_SASL_SSL_CLIENT_AUTH="required",
        KAFKA_INTER_BROKER_PASSWORD="hunter2",
        KAFKA_NUM_PARTITION="x",
        KAFKA_HEAP_OPTS="-Xmx1g",
    )
    scoped, log = config.for_listener("SASL_SSL", "SCRAM-SHA-256"), "\n".join(config.warnings)
    assert (config.node_id, *addresses(config)) == (0, "SASL_SSL://:9092", "SASL_SSL://:9092")
    assert (scoped.text("sasl.jaas.config"), scoped.text("ssl.client.auth")) == ("entry", "required")
    assert re.findall(r"KAFKA_\w+|hunter2", log) == ["KAFKA_NUM_PARTITION", "KAFKA_INTER_BROKER_PASSWORD"]


def test_bitnami_variables_do_not_cut_off_data_that_was_written_without_them(configure, tmp_path):
    (tmp_path / "meta.properties").write_text("node.id=1")
    config = configure("--container", tmp_path, KAFKA_CFG_NODE_ID="0", KAFKA_CFG_LOG_DIRS=f"{tmp_path}/new")
    assert (config.node_id, config.log_dirs, len(config.warnings)) == (1, (str(tmp_path),), 2)


@pytest.mark.parametrize(
    "environment",
    [
        {"KAFKA_CONTROLLER_QUORUM_VOTERS": "1@a:9093,2@b:9093,3@c:9093"},
        {"KAFKA_CFG_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": "a:9093,b:9093"},
        {"KAFKA_CONTROLLER_QUORUM_VOTERS": "1@a:9093", "KAFKA_NODE_ID": "2"},
        {"KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": "a:9093", "KAFKA_PROCESS_ROLES": "broker"},
    ],
)
def test_one_node_of_a_kafka_cluster_is_refused(configure, tmp_path, environment):
    with pytest.raises(ConfigError, match=r"controller\.quorum.*ottla\.cluster\.database"):
        configure("--container", tmp_path, **environment)
    configure("--read-only", tmp_path, **environment)


def test_several_voters_are_tolerated_only_for_data_that_ottla_wrote(configure, tmp_path):
    words = ("--data", tmp_path, "-o", "controller.quorum.voters=1@a:9093,2@b:9093")
    (tmp_path / "meta.properties").write_text("node.id=1")
    assert "cluster mode" in configure(*words).warnings[0]
    (tmp_path / "meta.properties").write_text("#\n#Mon May 04 10:00:00 UTC 2026\nnode.id=1")
    with pytest.raises(ConfigError, match="cluster mode"):
        configure(*words)


def test_listen_replaces_several_plaintext_listeners(configure):
    config = configure(
        *("--listen", "127.0.0.1:7"),
        KAFKA_CFG_ADVERTISED_LISTENERS="IN://a:1,OUT://a:2",
        KAFKA_CFG_INTER_BROKER_LISTENER_NAME="IN",
    )
    assert addresses(config) == ("PLAINTEXT://127.0.0.1:7",) * 2


@pytest.mark.parametrize(
    "variable",
    [
        "KAFKA_TLS_CLIENT_AUTH",
        "OTTLA_SCRAM_INITIAL_USERS",
        "OTTLA_NUM_PARTITIONS",
        "kafka_num_partitions",
        "ssl.client.auth",
        "ALLOW_PLAINTEXT_LISTENER",
    ],
)
def test_a_variable_that_does_not_apply_is_named(configure, variable):
    config = configure(KAFKA_CFG_SSL_CLIENT_AUTH="required", OTTLA_BOOTSTRAP="a:1", **{variable: "no"})
    assert config.text("ssl.client.auth") == "required"
    assert variable in config.warnings[0]


@pytest.mark.parametrize("words", [(), ENTRYPOINT])
@pytest.mark.parametrize(
    ("variable", "meant"),
    [
        ("KAFKA_CFG_RETENTION_BYTES", "log.retention.bytes"),
        ("KAFKA_MAX_MESSAGE_BYTES", "message.max.bytes"),
        ("KAFKA_AUTO_CREATE_TOPICS", "auto.create.topics.enable"),
        ("KAFKA_REPLICATION_FACTOR", "default.replication.factor"),
    ],
)
def test_an_ignored_variable_is_reported_with_the_nearest_setting(configure, words, variable, meant):
    (warning,) = configure(*words, **{variable: "1"}).warnings
    assert warning.startswith(f"{variable} names no setting and has no effect; did you mean {meant}")


@pytest.mark.parametrize("variable", ["KAFKA_LOG_RETENTION_SIZE", "KAFKA_TOPIC_RETENTION_HOURS"])
def test_a_variable_that_only_resembles_a_setting_is_reported_without_a_suggestion(configure, variable):
    assert configure(**{variable: "1"}).warnings == [f"{variable} names no setting and has no effect"]


@pytest.mark.parametrize("variable", ["KAFKA_BOOTSTRAP_SERVERS", "KAFKA_BROKER", "KAFKA_PARTITIONS", "NUM_PARTITIONS"])
def test_a_variable_that_may_belong_to_an_application_is_reported_only_in_the_image(configure, variable):
    assert configure(**{variable: "1"}).warnings == []
    assert variable in configure(*ENTRYPOINT, **{variable: "1"}).warnings[0]


def test_an_invalid_entry_of_the_topics_variable_is_reported_and_skipped(configure):
    config = configure(*ENTRYPOINT, KAFKA_CREATE_TOPICS="a:2:1,b:many:1,c:1:1:compact,delete")
    assert [topic.name for topic in parse_declared_topics(config.text("ottla.topics"))] == ["a", "c"]
    (warning,) = config.warnings
    assert warning.startswith("an entry of KAFKA_CREATE_TOPICS is ignored: invalid topic declaration 'b:many:1'")
    with pytest.raises(ConfigError, match="b:many:1"):
        configure("--topic", "b:many:1")


def test_a_declaration_that_ends_with_an_empty_field_does_not_take_in_the_next(configure):
    config = configure("-o", "ottla.topics=b:1:", "--topic", "c:", "--topic", "5", KAFKA_CREATE_TOPICS="a:1:1:")
    assert [topic.name for topic in parse_declared_topics(config.text("ottla.topics"))] == ["a", "b", "c", "5"]


def test_variables_of_kubernetes_and_the_jvm_are_not_reported(configure):
    environment = dict.fromkeys(("KAFKA_HEAP_OPTS", "KAFKA_JMX_PORT", "KAFKA_LOG4J_ROOT_LOGLEVEL", "LOG_DIR"), "1")
    for service in ("KAFKA", "KAFKA_0_EXTERNAL", "KAFKA_TLS_LISTENER", "KAFKA_CFG", "OTTLA"):
        links = ("SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_TCP_SASL", "PORT_9092_TCP_PROTO", "PORT_9092_TCP_ADDR")
        environment |= {f"{service}_{link}": "1" for link in (*links, "PORT_9092_TCP_PORT")}
        environment |= dict.fromkeys((f"{service}_PORT", f"{service}_PORT_9092_TCP"), "tcp://10.0.0.1:9092")
    assert configure(*ENTRYPOINT, **environment).warnings == []
    assert configure(*ENTRYPOINT, KAFKA_PORT="9094").warnings == ["without effect here: KAFKA_PORT"]


NOT_NEAR_MISSES = (
    "KAFKA_CONFLUENT_LICENSE_TOPIC_REPLICATION_FACTOR",
    "KAFKA_CONFLUENT_TRANSACTION_STATE_LOG_REPLICATION_FACTOR",
    "KAFKA_MAX_REQUEST_SIZE",
    "KAFKA_REST_BOOTSTRAP_SERVERS",
    "KAFKA_REST_SSL_TRUSTSTORE_LOCATION",
    "KAFKA_CFG_ZOOKEEPER_SESSION_TIMEOUT_MS",
    "KAFKA_INTER_BROKER_USER",
    "KAFKA_SECURITY_PROTOCOL",
)


def test_variables_that_need_no_action_share_one_line_in_the_image(configure):
    needless = dict.fromkeys((*NOT_NEAR_MISSES, "KAFKA_KRAFT_CLUSTER_ID", "KAFKA_ADVERTISED_HOST_NAME"), "1")
    typo, ours, others = configure(
        *ENTRYPOINT,
        KAFKA_ADVERTISED_LISTENERS="PLAINTEXT://kafka:9092",
        KAFKA_BOKER_ID="2",
        KAFKA_OTTLA_INVENTED="1",
        KAFKA_NUM_IO_THREADS="8",
        **needless,
    ).warnings
    assert typo == "KAFKA_BOKER_ID names no setting and has no effect; did you mean broker.id?"
    assert ours == "KAFKA_OTTLA_INVENTED names no setting and has no effect"
    assert others == f"without effect here: num.io.threads, {', '.join(needless)}"


@pytest.mark.parametrize("variable", NOT_NEAR_MISSES)
def test_only_a_near_miss_draws_a_suggestion_outside_the_image(configure, variable):
    name = variable.removeprefix("KAFKA_").removeprefix("CFG_").lower().replace("_", ".")
    warnings = configure("-o", f"{name}=1", **{variable: "1"}).warnings
    assert f"{name} is not a setting and has no effect" in warnings
    assert "did you mean" not in "".join(warnings)


@pytest.mark.parametrize("variable", ["KAFKA_ZOOKEEPER_CONNECT", "KAFKA_CFG_ZOOKEEPER_CONNECT"])
def test_a_file_for_zookeeper_gets_new_topics_at_once_in_the_image(configure, variable):
    def is_at_once(*words, **others):
        return configure(*words, **{variable: "keeper:2181"}, **others).boolean("ottla.auto.create.topics.at.once")

    assert is_at_once(*ENTRYPOINT)
    assert not is_at_once()
    assert not is_at_once(*ENTRYPOINT, KAFKA_OTTLA_AUTO_CREATE_TOPICS_AT_ONCE="false")
    assert not is_at_once(*ENTRYPOINT, KAFKA_OTTLA_AUTO_CREATE_TOPICS_DELAY_MS="100")
    assert not configure(*ENTRYPOINT, **{variable: ""}).boolean("ottla.auto.create.topics.at.once")


@pytest.mark.parametrize("words", [(), ENTRYPOINT])
@pytest.mark.parametrize("variable", ["KAFKA_ZOOKEEPER_CONNECT", "KAFKA_CFG_ZOOKEEPER_CONNECT"])
def test_zookeeper_is_named_once(configure, words, variable):
    (warning,) = configure(*words, **{variable: "keeper:2181"}).warnings
    assert warning.lower().count("zookeeper") == 1
    assert "this broker runs on its own" in warning


@pytest.mark.parametrize(
    ("variables", "port", "advertised"),
    [
        ("ADVERTISED_HOST_NAME=kafka", 9092, "kafka:9092"),
        ("CFG_ADVERTISED_HOST_NAME=::1", 9092, "[::1]:9092"),
        ("ADVERTISED_PORT=19092", 9092, "localhost:19092"),
        ("ADVERTISED_HOST_NAME=kafka ADVERTISED_PORT=19092", 9092, "kafka:19092"),
        ("ADVERTISED_HOST_NAME=kafka PORT=9094", 9094, "kafka:9094"),
        ("ADVERTISED_HOST_NAME=kafka PORT=tcp://10.0.0.1:9094", 9092, "kafka:9092"),
    ],
)
def test_the_old_variables_give_the_address_if_no_listeners_are_set(configure, variables, port, advertised):
    config = configure(*ENTRYPOINT, **dict(f"KAFKA_{item}".split("=") for item in variables.split()))
    assert addresses(config) == (f"PLAINTEXT://0.0.0.0:{port}", f"PLAINTEXT://{advertised}")
    assert config.warnings == []


@pytest.mark.parametrize(
    ("host", "others", "advertised"),
    [
        ("kafka", {"KAFKA_LISTENERS": "SSL://:9093"}, "SSL://:9093"),
        ("0.0.0.0", {}, "PLAINTEXT://localhost:9092"),
        ("${HOST}", {}, "PLAINTEXT://localhost:9092"),
    ],
)
def test_an_advertised_host_name_that_does_not_apply_is_reported(configure, host, others, advertised):
    config = configure(*ENTRYPOINT, KAFKA_ADVERTISED_HOST_NAME=host, **others)
    assert addresses(config)[1] == advertised
    assert config.warnings == ["KAFKA_ADVERTISED_HOST_NAME has no effect; set KAFKA_ADVERTISED_LISTENERS"]


@pytest.mark.parametrize("name", ["authorizer.AclAuthorizer", "auth.SimpleAclAuthorizer"])
def test_zookeepers_authorizers_enforce_acls(tmp_path, name):
    with (
        started(tmp_path, f"authorizer.class.name=kafka.security.{name}") as broker,
        sync.Admin(broker.address) as admin,
        pytest.raises(ClusterAuthorizationFailed),
    ):
        admin.acls.describe()


@pytest.mark.slow
def test_bitnamis_empty_authorizer_does_not_waive_stored_acls(tmp_path):
    with started(tmp_path, f"authorizer.class.name={STANDARD_AUTHORIZER}", "super.users=User:ANONYMOUS") as broker:
        subprocess.run([*OTTLA, "acls", "add", "ann", "read", "--topic", "t", "-b", broker.address], check=True)
    code, message = refused(
        command(tmp_path), {"KAFKA_CFG_SUPER_USERS": "User:a", "KAFKA_CFG_AUTHORIZER_CLASS_NAME": ""}
    )
    assert (code, "the data has ACLs" in message) == (1, True)


def test_a_broker_without_a_console_says_how_to_get_one(tmp_path):
    with started(tmp_path) as broker:
        assert "Testcontainers" not in broker.printed
        assert "for the web console and metrics, add --http" in broker.printed
        assert ("reinstall with OTTLA_COMPILE=1" in broker.printed) == (build_kind() == "pure" and os.name == "posix")
