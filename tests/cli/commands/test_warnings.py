"""`ottla produce` reports what was probably not meant, and a dry run what would be refused."""

import json
import zlib

import httpx
import pytest

from ottla.acls import CLUSTER_NAME, Acl, Operation, Permission, Resource
from ottla.client import sync
from tests.cli.harness import Ottla

AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
PROTO = 'syntax = "proto3"; message A { int32 n = 1; int32 only = 2; } message B { int32 n = 1; }'


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("OTTLA_BOOTSTRAP", ottla_broker.address)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "two.proto").write_text(PROTO)
    (tmp_path / "user.proto").write_text('syntax = "proto3"; import "two.proto"; message C { A a = 1; }')
    run = Ottla(capsys, monkeypatch)
    return lambda line, stdin="": run(*line.split(), stdin=stdin.encode())


def test_creating_a_topic_is_reported_unless_quiet(ottla):
    assert "topic 'ordrs' did not exist and was created" in ottla("produce ordrs", "a\n").err
    assert "created" not in ottla("produce ordrs", "a\n").err
    assert ottla("produce other -q", "a\n") == (0, "", "")


def test_the_first_of_several_messages_is_a_doubt_if_another_one_fits(ottla, ottla_broker, monkeypatch):
    monkeypatch.setenv("OTTLA_REGISTRY", ottla_broker.registry_url)
    ottla("schemas register t-value two.proto")
    stopped = ottla("produce t -q --encode", '{"n": 1}\n')
    assert (stopped.code, "have the fields of B" in stopped.err) == (1, True)
    assert ottla("produce t -q --encode", '{"n": 1, "only": 2}\n{"n": 1}\n') == (0, "", "")
    assert ottla("produce t -q --message A", "{}\n").err == ""


def test_a_copy_stays_in_its_partition_with_the_partitioner_that_wrote_it(ottla, ottla_broker):
    ottla_broker.create_topic("t", partitions=7)
    command = "produce t -q --strict -X partitioner=consistent_random"
    assert ottla(f"{command} --key-separator :", "ann:1\nbob:2\n") == (0, "", "")
    assert ottla(f"{command} --input json", ottla("consume t -u end --json").out) == (0, "", "")
    assert all(record.partition == zlib.crc32(record.key) % 7 for record in ottla_broker.records("t"))


def test_json_lines_that_are_sent_as_values_are_reported(ottla, ottla_broker):
    ottla_broker.produce("t", "v")
    assert "see --input json" in ottla("produce copy -q", ottla("consume t -u end --json").out).err


def assert_predicted(ottla, command, problem):
    for options in ("--dry-run", ""):
        result = ottla(f"{command} {options}")
        assert (result.code, problem in result.err) == (1, True), (command, options, result.err)


def test_a_dry_run_predicts_refusals_by_topics_and_groups(ottla, ottla_broker):
    for topic, policy in (("prices", "compact"), ("both", "compact,delete")):
        ottla_broker.create_topic(topic, partitions=1, configs={"cleanup.policy": policy})
        ottla_broker.produce(topic, "1", key="tea")
    assert_predicted(ottla, "topics trim prices --before end", "cleanup.policy=compact")
    assert ottla("topics trim both --before end --dry-run").code == 0
    ottla("groups reset g --to start --topic prices --topic both")
    assert_predicted(ottla, "topics trim __consumer_offsets --before end", "internal topic")
    with sync.Consumer(ottla_broker.address, group="g", enable_auto_commit=True) as consumer:
        consumer.subscribe("prices")
        assert consumer.next_batch(60_000)
        assert_predicted(ottla, "groups forget g --topic prices", "GROUP_SUBSCRIBED_TO_TOPIC")
        assert ottla("groups forget g --topic both --dry-run").code == 0


def test_a_dry_run_predicts_refusals_by_the_registry(ottla, ottla_broker, monkeypatch):
    monkeypatch.setenv("OTTLA_REGISTRY", ottla_broker.registry_url)
    ottla("schemas register two two.proto")
    ottla("schemas register user user.proto --reference two.proto=two")
    assert_predicted(ottla, "schemas delete two", "is referenced by")
    assert "add --force" in ottla("schemas delete user --permanent --dry-run").err
    httpx.put(f"{ottla_broker.registry_url}/mode/user", json={"mode": "READONLY"}, timeout=60, trust_env=False)
    assert_predicted(ottla, "schemas delete user", "READONLY mode")


@pytest.mark.slow
@pytest.mark.ottla({"authorizer.class.name": AUTHORIZER, "allow.everyone.if.no.acl.found": True})
def test_a_dry_run_predicts_missing_permissions(ottla, ottla_broker):
    for topic in ("open", "closed"):
        ottla_broker.create_topic(topic, partitions=1)
    for group in ("free", "bound"):
        ottla(f"groups reset {group} --to start --topic open --topic closed")
    resources = {Resource.TOPIC: "closed", Resource.GROUP: "bound", Resource.CLUSTER: CLUSTER_NAME}
    ottla("acls add ANONYMOUS describe --group new")
    assert_predicted(ottla, "groups reset new --to end --topic open", "GROUP_AUTHORIZATION_FAILED")
    with sync.Admin(ottla_broker.address) as admin:
        admin.create_acls([Acl("User:ANONYMOUS", Operation.DESCRIBE, kind, name) for kind, name in resources.items()])
    assert_predicted(ottla, "topics trim closed --before end", "Delete permission")
    for verb in ("reset --to end", "forget"):
        assert_predicted(ottla, f"groups {verb} free --topic closed", "TOPIC_AUTHORIZATION_FAILED")
        assert_predicted(ottla, f"groups {verb} bound --topic open", "GROUP_AUTHORIZATION_FAILED")
        assert ottla(f"groups {verb} free --topic open --dry-run").code == 0
    assert_predicted(ottla, "acls delete ANONYMOUS", "CLUSTER_AUTHORIZATION_FAILED")


@pytest.mark.ottla(
    {"authorizer.class.name": AUTHORIZER, "super.users": "User:ANONYMOUS"},
    max_versions=dict.fromkeys(("DeleteRecords", "OffsetDelete", "DeleteAcls")),
)
def test_a_dry_run_predicts_a_missing_api(ottla, ottla_broker):
    ottla_broker.create_topic("t")
    ottla("groups reset g --to start --topic t")
    ottla("acls add ann read --topic t")
    for command in ("topics trim t --before end", "groups forget g --topic t", "acls delete ann"):
        assert_predicted(ottla, command, "does not support it")


@pytest.mark.ottla({"authorizer.class.name": AUTHORIZER, "allow.everyone.if.no.acl.found": True})
def test_a_user_with_few_permissions_is_told_which_one_is_missing(ottla, ottla_broker):
    ottla_broker.create_topic("t", partitions=1)
    assert ottla("groups list").err == ""
    denied = [(Operation.WRITE, Resource.TOPIC, "*"), (Operation.ALL, Resource.CLUSTER, CLUSTER_NAME)]
    acls = [Acl("User:ANONYMOUS", *one, permission=Permission.DENY) for one in denied]
    with sync.Admin(ottla_broker.address) as admin:
        admin.create_acls([Acl("User:ANONYMOUS", Operation.READ, Resource.TOPIC, "t"), *acls])
    refused = ottla("produce t --json", "v\n")
    assert (refused.code, json.loads(refused.out)["error"]) == (1, "CLUSTER_AUTHORIZATION_FAILED")
    assert "needs the Write permission on topic 't'" in refused.err
    assert "only the groups that you may describe" in ottla("groups list").err
