"""What the commands print, their examples, and the credentials of each side."""

import json
import shlex

import pytest

from ottla.acls import Acl, Operation, Resource
from ottla.cli.main import main
from ottla.client import sync
from ottla.client.config.profiles import write_profile
from ottla.testing import EmbeddedBroker
from tests.cli.json_shapes import misfit
from tests.toolkit.mirror.harness import ORDERS, Pair, append, commit, transact, values
from tools.reference.commands import example_lines, leaf_commands
from tools.reference.json_shapes import SHAPES

AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"


@pytest.mark.slow
def test_the_examples_work(orders, monkeypatch):
    monkeypatch.setenv("OTTLA_BOOTSTRAP", orders.target.address)
    write_profile("production", {"bootstrap.servers": orders.source.address})
    for path, context in leaf_commands():
        for line in example_lines(context) if path.startswith("mirror ") else ():
            words = [orders.source.address if word.endswith(":9092") else word for word in shlex.split(line)[1:]]
            extra = {"mirror run": ["--until", "end"], "mirror promote": ["--quiet-seconds", "0"]}.get(path, [])
            assert orders.ottla(*words, *extra).code == 0, line
    assert append(orders.target, b"d").base_offset == 3


def test_json_is_as_promised(orders):
    transact(orders.source, 1, b"open")
    outputs = [
        ("mirror run", orders.copy("--dry-run", "--json").out),
        ("mirror run", orders.copy("--json").out),
        ("mirror status", json.dumps(orders.status())),
        ("mirror promote", orders.promote("--force", "--json").out),
    ]
    for path, out in outputs:
        assert misfit(SHAPES[path], json.loads(out)) is None


def test_a_dry_run_lists_what_is_and_is_not_copied_and_changes_nothing(orders):
    commit(orders.source, "billing", 1)
    with sync.Admin(orders.source.address) as admin:
        admin.users.set_password("ann", "secret")
        admin.transactions.fence("loader")
        admin.share_groups.alter_offsets("workers", {ORDERS: 1})

    found = json.loads(orders.copy("--dry-run", "--json").out)["preview"]
    assert found["topics"] == [{"topic": "orders", "is_new": True, "partitions": 1, "offsets": 3}]
    assert found["groups"] == ["billing", "workers"]
    omitted = [(one["kind"], one["name"]) for one in found["not_copied"]]
    assert omitted == [("SCRAM user", "ann"), ("transactional id", "loader")]
    assert "orders\tcreate\t1\t3\n" in orders.copy("--dry-run").out
    with sync.Admin(orders.target.address) as admin:
        assert (admin.list_topics(include_internal=True), admin.acquire_producer_id()) == ([], 0)


def test_status_shows_the_lag_with_and_without_the_source(orders):
    assert orders.status() == []
    orders.copy()
    append(orders.source, b"d", b"e")
    orders.target.advance(600)
    (row,) = orders.status()
    assert (row["state"], row["end_offset"], row["source_end_offset"], row["lag"]) == ("idle", 3, 5, 2)
    assert "is `ottla mirror run` running?" in row["problem"]
    assert row["lag_seconds"] >= 600

    orders.source.stop()
    result = orders.ottla(
        "mirror", "status", "-b", orders.target.address, "--source-property", "default.api.timeout.ms=1"
    )
    assert result.code == 3
    assert result.out.splitlines()[1].startswith("orders\tunverified\t1\t0\t")
    assert "the lag is that of the copier's last report" in result.err


def test_a_terminal_shows_a_progress_bar(orders, monkeypatch):
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    assert "/3" in orders.copy().err


def properties(broker, path):
    path.write_text("".join(f"{name}={value}\n" for name, value in broker.client_config().items()))
    return str(path)


@pytest.mark.slow
@pytest.mark.parametrize("secure_side", ["source", "target"])
def test_each_side_has_its_own_credentials(ottla, tmp_path, secure_side):
    with (
        EmbeddedBroker(secure=secure_side == "source") as source,
        EmbeddedBroker(secure=secure_side == "target") as target,
    ):
        source.create_topic("orders", 1)
        source.produce("orders", "a")
        pair = Pair(source, target, ottla)
        options = (
            "--source-config",
            properties(source, tmp_path / "s"),
            "--config",
            properties(target, tmp_path / "t"),
        )
        pair.copy(*options, "--skip", "acls")
        assert ottla("mirror", "status", "-b", target.address, *options).code == 0
        pair.promote(*options, "--skip", "acls")
        assert values(target) == [b"a"]


def test_a_strict_mirror_copies_an_acl_that_would_be_doubted_if_it_were_typed():
    settings = {"authorizer.class.name": AUTHORIZER, "super.users": "User:ANONYMOUS"}
    doubtful = Acl("Group:operators", Operation.READ, Resource.TOPIC, "orders")
    with EmbeddedBroker(settings) as source, EmbeddedBroker(settings) as target:
        source.produce("orders", b"a")
        with sync.Admin(source.address) as admin:
            admin.acls.create([doubtful])
        with pytest.raises(SystemExit) as ended:
            main(["mirror", "run", "--source", source.address, "-b", target.address, "--until", "end", "--strict"])
        with sync.Admin(target.address) as admin:
            assert (ended.value.code, admin.acls.describe()) == (0, [doubtful])
