"""Stored credentials are private, and stored protection that is not in force is reported."""

import pytest

from ottla.acls import Acl, Operation, Resource
from ottla.client.sync import Admin
from ottla.testing.cluster import broker_in_thread
from tests.support.acls import AS_SUPER_USER


def test_a_restart_reports_unused_credentials(tmp_path, caplog):
    def settings(password):
        return {"ottla.scram.initial.users": f"SCRAM-SHA-256=[name=ann,password={password}]", "log.dirs": str(tmp_path)}

    with broker_in_thread(settings("old") | AS_SUPER_USER) as running, Admin(running.address) as admin:
        admin.create_acls([Acl("User:ann", Operation.READ, Resource.TOPIC, "a")])
    assert (tmp_path / "__cluster_metadata-0").stat().st_mode & 0o077 == 0
    for password in ("old", "new"):
        caplog.clear()
        with broker_in_thread(settings(password) | {"authorizer.class.name": ""}):
            warnings = str([record.message for record in caplog.records if record.levelname == "WARNING"])
        assert ("ottla.scram.initial.users is not applied" in warnings) == (password == "new")


def test_an_open_cluster_resource_is_reported_until_it_has_an_acl(tmp_path, caplog):
    settings = AS_SUPER_USER | {"allow.everyone.if.no.acl.found": "true", "log.dirs": str(tmp_path)}
    for resource in (Resource.TOPIC, Resource.CLUSTER, Resource.GROUP):
        with broker_in_thread(settings) as running, Admin(running.address) as admin:
            admin.create_acls([Acl("User:ann", Operation.ALL, resource, "kafka-cluster")])
    assert caplog.text.count("delete any topic") == 2


@pytest.mark.parametrize(
    ("users", "remedy"),
    [
        ("", "ottla.scram.initial.users"),
        ("SCRAM-SHA-256=[name=ann,password=a]", "sasl.enabled.mechanisms"),
        ("SCRAM-SHA-512=[name=ann,password=a]", None),
    ],
)
def test_a_listener_at_which_nobody_can_log_in_is_reported(caplog, users, remedy):
    settings = {"listeners": "SASL_PLAINTEXT://127.0.0.1:0", "sasl.enabled.mechanisms": "SCRAM-SHA-512"}
    with broker_in_thread(settings | {"ottla.scram.initial.users": users}):
        reports = [message for message in caplog.messages if "nobody can log in" in message]
    assert len(reports) == (remedy is not None)
    assert all(remedy in report for report in reports)
