"""`ottla serve --check`, and the priorities of log lines in systemd's journal."""

import logging
import os
import subprocess

import pytest

from ottla.cli.common.log_format import with_priority
from ottla.client import sync
from ottla.client.admin.configs import ConfigResource
from ottla.common.security.tls.certificates import create_authority, issue_certificate
from ottla.common.system.addresses import LOCAL_HOSTS
from tests.support.process import SECONDS, command, refused, started

pytestmark = pytest.mark.slow

TLS = ("listeners=SSL://127.0.0.1:0", "ssl.key.location=missing.pem", "ssl.certificate.location=missing.pem")
PLAIN_WITHOUT_USERS = ("listeners=SASL_PLAINTEXT://127.0.0.1:0", "sasl.enabled.mechanisms=PLAIN")


def test_a_check_succeeds_beside_a_broker_that_has_the_same_port_and_data(tmp_path):
    with started(tmp_path) as broker:
        arguments = [*command(tmp_path, listen=broker.address), "--http", broker.address, "--check"]
        code, log = refused(arguments)
        assert (code, log.count("\n"), "the settings are valid" in log) == (0, 1, True), log
        assert broker.stop() == 0


def test_a_check_of_a_secured_broker_prints_the_warnings_and_creates_nothing(tmp_path):
    pair = issue_certificate(create_authority(), "broker", LOCAL_HOSTS)
    (tmp_path / "key.pem").write_text(pair.key)
    (tmp_path / "chain.pem").write_text(pair.certificate)
    settings = (
        "listeners=SASL_SSL://127.0.0.1:0",
        f"ssl.key.location={tmp_path / 'key.pem'}",
        f"ssl.certificate.location={tmp_path / 'chain.pem'}",
        "sasl.enabled.mechanisms=SCRAM-SHA-512",
        "num.partitionz=1",
        "super.users=User:a,User:b",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    )
    code, log = refused([*command(tmp_path / "data", *settings), "--check"])
    assert code == 0, log
    assert "num.partitionz" in log
    assert "matches no user" in log
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize(
    ("settings", "options"),
    [
        (["log.retention.hours=week"], []),
        (TLS, []),
        (PLAIN_WITHOUT_USERS, []),
        ([], ["--http", "9080"]),
        ([], ["--registry", "127.0.0.1:0", "--registry-client-config", "missing.properties"]),
    ],
    ids=["value", "key", "login", "http", "registry"],
)
def test_a_check_fails_with_the_message_of_a_start(tmp_path, settings, options):
    arguments = [*command(tmp_path, *settings), *options]
    code, log = refused([*arguments, "--check"])
    assert code == 2
    assert log.splitlines()[-1] == refused(arguments)[1].splitlines()[-1]


def test_the_journal_gets_warnings_and_the_reason_of_an_exit_with_their_priority(tmp_path):
    with (tmp_path / "journal").open("w+") as journal:
        status = os.fstat(journal.fileno())
        environment = os.environ | {"JOURNAL_STREAM": f"{status.st_dev}:{status.st_ino}"}
        arguments = [*command(tmp_path / "data", "num.partitionz=1"), "--http", "9080"]
        subprocess.run(arguments, stderr=journal, env=environment, timeout=SECONDS, check=False)
    lines = (tmp_path / "journal").read_text().splitlines()
    assert [line[:3] for line in lines if "partitionz" in line] == ["<4>"]
    assert lines[-1].startswith("<3>ottla: --http")


def test_each_line_of_a_traceback_has_the_priority_unless_standard_error_was_redirected(monkeypatch):
    status = os.fstat(2)
    monkeypatch.setenv("JOURNAL_STREAM", f"{status.st_dev}:{status.st_ino}")
    assert with_priority("failed\n  line 1", logging.ERROR) == "<3>failed\n<3>  line 1"
    assert with_priority("sent", logging.DEBUG) == "<7>sent"
    monkeypatch.setenv("JOURNAL_STREAM", f"{status.st_dev}:{status.st_ino + 1}")
    assert with_priority("failed", logging.ERROR) == "failed"


def test_a_check_finds_a_vanished_retention_setting_unless_a_stored_one_replaces_it(tmp_path):
    check = [*command(tmp_path), "--check"]
    with started(tmp_path, "log.retention.hours=720") as broker, sync.Admin(broker.address) as admin:
        code, log = refused(check)
        assert (code, "-o log.retention.hours=720" in log) == (2, True), log
        admin.alter_configs({ConfigResource.broker(1): {"log.retention.ms": "-1"}})
        assert refused(check)[0] == 0
    (tmp_path / "meta.properties").write_text("damaged")
    code, log = refused(check)
    assert (code, "the stored settings cannot be read" in log) == (0, True), log
