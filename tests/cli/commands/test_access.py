"""`ottla acls`, `ottla users` and `ottla quotas` against a broker."""

import hashlib
import hmac
import io
import json
import shlex
from unittest.mock import AsyncMock, Mock

import pytest

from ottla.cli.main import main
from ottla.testing.cluster import broker_in_thread
from tests.cli.harness import Ottla
from tests.support.acls import AS_SUPER_USER, AUTHORIZER


@pytest.fixture
def running(request):
    with broker_in_thread(getattr(request, "param", AS_SUPER_USER)) as running:
        yield running


@pytest.fixture
def ottla(running, capsys, monkeypatch):
    def run(line, code=0, stdin=b""):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        with pytest.raises(SystemExit) as ended:
            main([*shlex.split(line), "-b", running.address])
        out, err = capsys.readouterr()
        assert (ended.value.code or 0) == code, out + err
        return json.loads(out) if "--json" in line else out + err

    return run


def test_delete_removes_what_list_shows(ottla):
    ottla("acls add ann read write --topic orders --group g")
    ottla("acls add User:ann write --topic ord --prefixed --deny")
    selections = {
        "": 5,
        "bob": 0,
        "--topic orders": 2,
        "--topic orders --match": 3,
        "--deny": 1,
        "ann write --literal": 2,
    }
    assert {words: len(ottla(f"acls list {words} --json")) for words in selections} == selections

    assert ottla("acls delete ann --dry-run").count("would delete") == 5
    assert ottla("acls delete ann write").count("deleted") == 3
    assert "no ACL matches" in ottla("acls delete ann write", 1)
    assert ottla("acls delete --all").count("deleted") == 2


def test_explain_names_the_deciding_rule(ottla):
    ottla("acls add ann write --topic ord --prefixed")
    ottla("acls add '*' all --topic orders --deny --host 127.0.1.0/24")
    for words, code, reason in [
        ("ann describe --topic ord", 0, "allow User:ann write on topic prefix ord, which implies describe"),
        (
            "ann write --topic orders --host 127.0.1.7",
            1,
            "denied: ACL deny User:* all on topic orders from 127.0.1.0/24",
        ),
        ("ann write --topic orders", 0, "ignored without --host"),
        ("ann read --topic ord", 1, "no ACL on the resource allows User:ann to read"),
        ("ann alter --cluster", 1, "allow.everyone.if.no.acl.found is false"),
        ("ANONYMOUS alter --cluster", 0, "is in super.users"),
    ]:
        assert reason in ottla(f"acls explain {words}", code)


@pytest.mark.parametrize("running", [{}], indirect=True)
def test_a_cluster_without_an_authorizer_says_so(ottla):
    assert "authorizer.class.name" in ottla("acls add ann describe --cluster", 1)
    assert "no authorizer" in ottla("acls explain ann alter --cluster")


def test_mistakes_are_usage_errors(ottla):
    for line, hint in {
        "acls add ann read": "--topic",
        "acls add ann raed --cluster": "describe-configs",
        "acls delete --allow": "--all",
        "acls delete ''": "empty",
        "acls explain ann read --topic a --topic b": "exactly one",
        "quotas set producer_byte_rate=1": "--user",
        "quotas set --user ann producer_byte_rate=nan": "positive number",
        "quotas set --user ann producer_rate=1": "producer_byte_rate",
    }.items():
        assert hint in ottla(line, 2)


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_password_is_stored_without_its_line_end(ottla, running, encoding):
    assert "not UTF-8" in ottla("users set ann", 2, stdin="password".encode("utf-16"))
    ottla("users set ann", stdin=" pässword \r\n".encode(encoding))
    stored = running.broker.image.scram_users.of("ann")[1]
    salted = hashlib.pbkdf2_hmac("sha256", " pässword ".encode(), stored.salt, stored.iterations)
    assert stored.server_key == hmac.digest(salted, b"Server Key", "sha256")

    ottla("users delete ann -m scram-sha-256")
    assert ottla("users list --json") == [{"user": "ann", "mechanism": "SCRAM-SHA-512", "iterations": 8192}]
    assert "nobody" in ottla("users delete nobody ann", 1)
    assert ottla("users list --json") == []


@pytest.mark.ottla(secure=True)
def test_deleting_ones_own_user_is_a_likely_mistake(ottla_broker, capsys, monkeypatch):
    config = ottla_broker.client_config()
    own, login = config["sasl.username"], [f"-X{name}={value}" for name, value in config.items()]
    unused = "SCRAM-SHA-256" if config["sasl.mechanism"] == "SCRAM-SHA-512" else "SCRAM-SHA-512"

    def run(*words):
        return Ottla(capsys, monkeypatch)("users", *words, *login, "-b", ottla_broker.address, stdin=b"new")

    run("set", "ann")
    stopped = run("delete", "ann", own)
    assert (stopped.code, "lock yourself out" in stopped.err, "ann" in run("list").out) == (1, True, True)
    run("set", own, "-m", unused)
    assert run("delete", own, "-m", unused).err == ""
    assert run("delete", own, "--force").code == 0


def test_quotas_are_set_and_unset(ottla):
    ottla("quotas set --user ann --default-client-id producer_byte_rate=1e6 request_percentage=12.5")
    ottla("quotas unset --user ann --default-client-id request_percentage")
    assert ottla("quotas list").splitlines()[-1].split() == ["ann", "<default>", "-", "producer_byte_rate", "1000000"]
    assert ottla("quotas list --user bob --json") == []


def test_a_denial_that_cannot_match_is_refused(ottla):
    for words in (
        "user:ann read --topic a",
        "'ann ' read --topic a",
        "ann,bob read --topic a",
        "'svc-*' read --topic a",
        "'CN=ann, O=shop' read --topic a",
        "'CN=ann,O = shop' read --topic a",
        "/O=shop/CN=ann read --topic a",
        "EMAILADDRESS=ann@shop,CN=ann read --topic a",
        "CN=ann,S=Ohio,C=US read --topic a",
        "CN=ann,SURNAME=Lee read --topic a",
        "CN=*,O=shop read --topic a",
        "anonymous read --topic a",
        "Group:ops read --topic a",
        "ann read --topic 'pay*'",
        "ann read --topic '*' --prefixed",
        "ann read --topic a --group a,b",
        "ann read --topic a/b",
        "ann read --topic a --host localhost",
        "ann read --topic a --host 0.0.0.0",
        "ann read --cluster",
    ):
        assert "--force" in ottla(f"acls add {words} --deny --no-strict", 1)
    assert ottla("acls list --json") == []
    ottla("acls add 'CN=*.shop,O=shop' read write --topic a --group 'my group' --deny --host 0.0.0.0/0")
    assert "not a wildcard" in ottla("acls add ann read --topic 'pay*'", 1)
    ottla("acls add user:ann read --topic a --deny --force")
    assert "may never match" in ottla("acls list user:ann")


def test_an_odd_principal_that_can_exist_is_denied_without_force(ottla, monkeypatch):
    ottla("users set 'Lee, Ann' --force", stdin=b"secret")
    ottla("acls add 'Lee, Ann' read --topic a --deny")
    plugin = {"broker": {"authorizer.class.name": Mock(value="com.example.LdapAuthorizer")}}
    monkeypatch.setattr("ottla.client.admin.admin.Admin.describe_configs", AsyncMock(return_value=plugin))
    ottla("acls add Group:ops read --topic a --deny")
    assert len(ottla("acls list --json")) == 2


def test_a_name_with_colons_is_a_user(ottla):
    assert ottla("acls add system:shop all --topic a --deny --json")[0]["principal"] == "User:system:shop"
    assert "deny User:system:shop" in ottla("acls explain system:shop read --topic a", 1)
    assert "deleted" in ottla("acls delete system:shop")


def test_a_password_change_that_leaves_the_old_password_is_refused_or_reported(ottla):
    ottla("users set ann", stdin=b"old")
    for name in ("User:ann", "'ann '"):
        assert "--force" in ottla(f"users set {name} --no-strict", 1, b"new")
    assert "SCRAM-SHA-256 password of ann stays valid" in ottla("users set ann -m SCRAM-SHA-512", stdin=b"new")


def test_no_option_confirms_an_empty_or_unexpanded_password(ottla):
    assert "one line" in ottla("users set ann --force", 1)
    assert "not expanded" in ottla("users set ann --force", 1, b"${env:SECRET}")
    assert ottla("users list --json") == []


def test_internal_topics_are_changed_only_by_force(ottla):
    ottla("topics create __consumer_offsets -c cleanup.policy=compact")
    for line in (
        "topics create __transaction_state",
        "topics grow __consumer_offsets 7",
        "topics alter __consumer_offsets -u cleanup.policy",
        "configs set topic __consumer_offsets cleanup.policy=compact,delete",
        "topics delete __consumer_offsets",
        "topics create _schemas",
        "topics grow _schemas 7",
        "topics alter _schemas -c cleanup.policy=delete",
        "configs set topic _schemas cleanup.policy=compact,delete",
        "topics delete _schemas",
    ):
        assert "internal topic" in ottla(line, 1)
        assert ottla(f"{line} --no-strict", 1).endswith("(--force continues anyway)\n")
        ottla(f"{line} --force")


@pytest.mark.parametrize("running", [AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}], indirect=True)
def test_delete_on_the_cluster_allows_deleting_any_topic(ottla):
    ottla("topics create a")
    ottla("acls add ann all --topic a")
    ottla("acls add ANONYMOUS alter --cluster")
    assert "TOPIC_AUTHORIZATION_FAILED" in ottla("topics delete a", 1)
    ottla("acls add ANONYMOUS delete --cluster")
    assert "on the cluster" in ottla("acls explain ANONYMOUS delete --topic a")
    ottla("topics delete a")


def test_changes_are_audited_without_secrets(ottla, caplog):
    caplog.set_level("INFO", logger := "ottla.broker.security.audit")
    for line, code, actions in (
        ("topics create a --validate-only", 0, []),
        ("topics create a", 0, ["topic created"]),
        ("topics create a", 1, []),
        ("produce automatic", 0, ["topic created"]),
        ("topics trim automatic --before end", 0, ["records deleted"]),
        ("topics grow a 2", 0, ["partitions added"]),
        ("topics alter a -c retention.ms=5", 0, ["setting changed"]),
        ("topics delete a", 0, ["topic deleted"]),
        ("users set ann", 0, ["password set"] * 2),
        ("users delete ann", 0, ["password deleted"] * 2),
        ("acls add ann read --topic a", 0, ["ACL created"]),
        ("acls delete ann", 0, ["ACL deleted"]),
        ("quotas set --user ann producer_byte_rate=9", 0, ["quota changed"]),
        ("configs set broker 1 listener.name.plaintext.ssl.key.password=hunter2", 0, ["setting changed"]),
    ):
        caplog.clear()
        ottla(line, code, b"hunter2")
        records = [record for record in caplog.records if record.name == logger]
        assert [(one.message, one.principal) for one in records] == [(action, "User:ANONYMOUS") for action in actions]
        assert "hunter2" not in str([vars(record) for record in records])
    assert "listener.name.plaintext.ssl.key.password has no effect" in caplog.text
