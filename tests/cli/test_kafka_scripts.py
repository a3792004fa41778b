"""The image's versions of kafka-acls, kafka-configs and kafka-storage."""

import os
import shlex
import sys

import pytest

from ottla.cli.main import main
from ottla.cli.serve.command import serve_parser
from ottla.cli.serve.config import read_config
from ottla.cli.serve.settings import volumes
from ottla.cli.serve.settings.format_request import FILE_NAME, FILE_VARIABLE
from ottla.client import sync
from ottla.client.config.properties import ClientProperties
from ottla.common.config.values import ConfigError
from ottla.model import parse_uuid
from ottla.testing import broker_in_thread
from tests.common.security.support import SASL, login
from tests.support.acls import AUTHORIZER
from tests.support.process import command, serving

CLUSTER_ID = "b3R0bGEtdGVzdC1jbHVzdA"
ANN = "SCRAM-SHA-256=[name=ann,password=secret]"


def script(line):
    with pytest.raises(SystemExit) as ended:
        main(shlex.split(line))
    return ended.value.code


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("--topic t", "ALLOW * ALL TOPIC t LITERAL"),
        (
            "--operation DescribeConfigs --operation read --group g --resource-pattern-type PREFIXED",
            "ALLOW * DESCRIBE_CONFIGS GROUP g PREFIXED, ALLOW * READ GROUP g PREFIXED",
        ),
        (
            "--deny-principal User:ann --deny-host 10.0.0.1 --operation Alter --cluster kafka-cluster",
            "ALLOW * ALTER CLUSTER kafka-cluster LITERAL, DENY 10.0.0.1 ALTER CLUSTER kafka-cluster LITERAL",
        ),
        (
            "--consumer --topic=t --group=g --force",
            "ALLOW * DESCRIBE TOPIC t LITERAL, ALLOW * READ GROUP g LITERAL, ALLOW * READ TOPIC t LITERAL",
        ),
        (
            "--producer --idempotent --topic t --transactional-id x --resource-pattern-type prefixed",
            "ALLOW * CREATE TOPIC t PREFIXED, ALLOW * DESCRIBE TOPIC t PREFIXED, "
            "ALLOW * DESCRIBE TRANSACTIONAL_ID x PREFIXED, ALLOW * IDEMPOTENT_WRITE CLUSTER kafka-cluster LITERAL, "
            "ALLOW * WRITE TOPIC t PREFIXED, ALLOW * WRITE TRANSACTIONAL_ID x PREFIXED",
        ),
    ],
)
def test_kafka_acls_adds_what_kafkas_script_adds(words, expected):
    with (
        broker_in_thread(AUTHORIZER | {"super.users": "User:ANONYMOUS"}) as broker,
        sync.Admin(broker.address) as admin,
    ):
        assert script(f"kafka-acls --bootstrap-server {broker.address} --add --allow-principal User:ann {words}") == 0
        acls = admin.acls.describe()
    rows = [(a.permission.name, a.host, a.operation.name, a.resource.name, a.name, a.pattern.name) for a in acls]
    assert (", ".join(sorted(map(" ".join, rows))), {acl.principal for acl in acls}) == (expected, {"User:ann"})


def test_kafka_acls_fails_if_the_broker_refuses_an_acl():
    with broker_in_thread() as broker:
        assert script(f"kafka-acls --bootstrap-server {broker.address} --add --allow-principal User:a --topic t") == 1


@pytest.mark.parametrize("user", ["--entity-type users --entity-name cy", "--user cy"])
def test_kafka_configs_creates_a_user_with_both_mechanisms(tmp_path, capsys, user):
    (file := tmp_path / "client").write_text("".join(f"{name}={value}\n" for name, value in login().items()))
    passwords = "SCRAM-SHA-256=[iterations=8192,password=a,b=c],SCRAM-SHA-512=[password=pa$$]"
    with broker_in_thread(SASL) as broker:
        connection = f"--bootstrap-server {broker.address} --command-config {shlex.quote(str(file))}"
        assert script(f"kafka-configs {connection} --alter {user} --add-config '{passwords}'") == 0
        for mechanism, password in (("SCRAM-SHA-256", "a,b=c"), ("SCRAM-SHA-512", "pa$$")):
            settings = ClientProperties(login(mechanism, "cy", password)).cluster_settings()
            with sync.Admin(broker.address, cluster=settings) as admin:
                assert [one.iterations for one in admin.users.scram_credentials(["cy"])["cy"]] == [8192, 4096]
    assert capsys.readouterr().out == "Completed updating config for user cy.\n"


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("kafka-acls --list", "use ottla acls"),
        ("kafka-acls --remove --topic t", "use ottla acls"),
        ("kafka-acls --add --authorizer-properties zookeeper.connect=z", "with --bootstrap-server"),
        ("kafka-acls --authorizer a.B --authorizer-properties=z --add", "with --bootstrap-server"),
        ("kafka-acls --add --topic t", "--allow-principal"),
        ("kafka-acls --add --allow-principal User:a", "at least one resource"),
        ("kafka-acls --add --allow-principal a --topic t", "such as User:alice"),
        ("kafka-acls --add --allow-principal User:a --group g --operation Write", "no request needs WRITE"),
        ("kafka-acls --add --allow-principal User:a --topic t --operation Reed", "not an operation"),
        ("kafka-acls --add --allow-principal User:a --topic t --consumer", "--group"),
        ("kafka-acls --add --allow-principal User:a --topic t --resource-pattern-type any", "not valid"),
        ("kafka-acls --add --deny-principal User:a --topic t --producer", "can't be used"),
        ("kafka-configs --describe --entity-type users", "use ottla configs"),
        ("kafka-configs --zookeeper z --alter --user a --add-config SCRAM-SHA-256=[password=hunter2]", "--bootstrap"),
        ("kafka-configs --alter --entity-type topics --entity-name t --add-config retention.ms=1", "use ottla"),
        (
            "kafka-configs --alter --user a --add-config SCRAM-SHA-256=[password=hunter2],producer_byte_rate=1",
            "use ottla",
        ),
        ("kafka-configs --alter --user a --add-config SCRAM-SHA-256=[hunter2]", "expected SCRAM-SHA-256="),
        ("kafka-configs --alter --user a --add-config SCRAM-SHA-256=[password=${SECRET}]", "not expanded"),
    ],
)
def test_any_other_use_is_refused_before_it_connects(capsys, line, message):
    assert script(line) == 2
    printed = capsys.readouterr().err
    assert (message in printed, "hunter2" in printed) == (True, False)


# ---- kafka-storage


@pytest.fixture
def storage(tmp_path, monkeypatch):
    """Run kafka-storage in a new container, whose only volume is at Confluent's path, `tmp_path / "data"`."""
    if sys.platform == "win32":
        pytest.skip("the image runs on Linux")
    (data := tmp_path / "data").mkdir()
    (table := tmp_path / "mountinfo").write_text(f"36 35 98:0 /volume {data} rw - ext4 /dev/sda1 rw\n")
    monkeypatch.setattr(volumes, "MOUNT_TABLE", str(table))
    monkeypatch.setattr(volumes, "IMAGE_PATHS", {str(data): str(data)})

    def storage(words):
        (tmp_path / "ottla.format").unlink(missing_ok=True)
        return script(f"kafka-storage {tmp_path} {tmp_path}/own {words}")

    return storage


def test_random_uuid_prints_a_new_id_that_cannot_be_taken_for_an_option(storage, capsys):
    assert {storage("random-uuid") for _ in range(300)} == {0}
    assert len({parse_uuid(text) for text in capsys.readouterr().out.split() if text[0] != "-"}) == 300


@pytest.mark.slow
def test_format_in_a_container_of_its_own_reaches_the_broker_through_the_volume(storage, tmp_path):
    data = tmp_path / "data"
    assert storage(f"format -t {CLUSTER_ID} -c missing.properties --standalone -S {ANN}") == 0
    assert (data / FILE_NAME).stat().st_mode & 0o077 == 0
    with serving([*command(data), "--container", tmp_path / "own"]) as broker, sync.Admin(broker.address) as admin:
        assert (admin.describe_cluster().cluster_id, list(admin.users.scram_credentials())) == (CLUSTER_ID, ["ann"])
    assert [storage(f"format -t other {option}") for option in ("", "--ignore-formatted")] == [1, 0]
    assert not (data / FILE_NAME).exists()


def test_a_later_format_in_the_brokers_container_keeps_the_id_and_users_of_the_first(storage, tmp_path, monkeypatch):
    assert storage(f"format -t {CLUSTER_ID} -S {ANN}") == 0
    assert [storage(f"format -t other {option}") for option in ("", "--ignore-formatted")] == [1, 0]
    monkeypatch.setenv(FILE_VARIABLE, str(tmp_path / "ottla.format"))
    settings = read_config(serve_parser().parse_args(["--container", f"{tmp_path}/own"])).raw
    assert (settings["ottla.cluster.id"], settings["ottla.scram.initial.users"]) == (CLUSTER_ID, ANN)


def test_a_broker_refuses_another_cluster_id_than_that_of_format(storage, tmp_path, monkeypatch):
    assert storage(f"format -t {CLUSTER_ID}") == 0
    monkeypatch.setenv("CLUSTER_ID", "other")
    with pytest.raises(ConfigError, match=f"format gave {CLUSTER_ID}"):
        read_config(serve_parser().parse_args(["--container", f"{tmp_path}/own"]))


def test_format_uses_the_volume_that_its_properties_file_names(storage, tmp_path):
    (file := tmp_path / "server.properties").write_text(f"log.dirs={tmp_path}/data/logs")
    assert storage(f"format -t a --config {file}") == 0
    assert (tmp_path / "data/logs" / FILE_NAME).exists()
    assert (tmp_path / "data/logs").stat().st_mode & 0o007 == 0


def test_format_ignores_the_directory_that_the_broker_ignores(storage, tmp_path, monkeypatch):
    monkeypatch.setenv("KAFKA_CFG_LOG_DIR", f"{tmp_path}/data/logs")
    assert storage("format -t a") == 0
    assert os.listdir(tmp_path / "data") == [FILE_NAME]


def test_format_fails_as_the_only_process_of_a_container_without_a_volume(storage, tmp_path, monkeypatch):
    (tmp_path / "mountinfo").write_text("")
    monkeypatch.setattr(os, "getpid", lambda: 1)
    assert storage("format -t a") == 2


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("format -t a --release-version 3.9", "format --release-version is not supported"),
        ("format -t a --feature=share.version=0", "format --feature is not supported"),
        ("format -t a -I 1@a:1:x,2@b:1:y", "more than one controller is not supported"),
        ("format -c file", "format needs --cluster-id"),
        ("format -t a --add-scram", "add-scram requires an argument"),
        ("format -t a --add-scram ann", "expected entries"),
        ("info -c file", "info is not supported"),
        ("", "a call without a command is not supported"),
    ],
)
def test_kafka_storage_refuses_what_would_have_no_effect(storage, tmp_path, capsys, words, message):
    assert (storage(words), message in capsys.readouterr().err, [*tmp_path.rglob("*format")]) == (2, True, [])
