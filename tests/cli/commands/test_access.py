"""`ottla acls`, `ottla users` and `ottla quotas` against a broker."""

import hashlib
import hmac
import io
import json
import shlex

import pytest

from ottla.cli.main import main
from ottla.testing.cluster import broker_in_thread
from tests.support.acls import AS_SUPER_USER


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
    assert "authorizer.class.name" in ottla("acls add ann read --cluster", 1)
    assert "no authorizer" in ottla("acls explain ann alter --cluster")


def test_mistakes_are_usage_errors(ottla):
    for line, hint in {
        "acls add ann read": "--topic",
        "acls add ann raed --cluster": "describe-configs",
        "acls add ann read --cluster --host localhost": "IP address",
        "acls delete --allow": "--all",
        "acls delete ''": "empty",
        "acls explain ann read --topic a --topic b": "exactly one",
        "users set ann": "password",
        "quotas set producer_byte_rate=1": "--user",
        "quotas set --user ann producer_byte_rate=nan": "positive number",
        "quotas set --user ann producer_rate=1": "producer_byte_rate",
    }.items():
        assert hint in ottla(line, 2)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_password_is_stored_without_its_line_end(ottla, running, encoding):
    ottla("users set ann", stdin=" pässword \r\n".encode(encoding))
    stored = running.broker.image.scram_users.of("ann")[1]
    salted = hashlib.pbkdf2_hmac("sha256", " pässword ".encode(), stored.salt, stored.iterations)
    assert stored.server_key == hmac.digest(salted, b"Server Key", "sha256")

    ottla("users delete ann -m scram-sha-256")
    assert ottla("users list --json") == [{"user": "ann", "mechanism": "SCRAM-SHA-512", "iterations": 8192}]
    assert "nobody" in ottla("users delete nobody ann", 1)
    assert ottla("users list --json") == []


def test_quotas_are_set_and_unset(ottla):
    ottla("quotas set --user ann --default-client-id producer_byte_rate=1e6 request_percentage=12.5")
    ottla("quotas unset --user ann --default-client-id request_percentage")
    assert ottla("quotas list").splitlines()[-1].split() == ["ann", "<default>", "-", "producer_byte_rate", "1000000"]
    assert ottla("quotas list --user bob --json") == []
