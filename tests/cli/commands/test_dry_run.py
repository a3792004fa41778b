"""`produce --dry-run` changes nothing, and `produce --allow` confirms one likely mistake at a time."""

import ast
import json
import shlex
from pathlib import Path

import pytest

from ottla.client import sync
from ottla.client.registry import Schema
from ottla.testing.cluster import broker_in_thread
from tests.cli.harness import Ottla

ITEM = {"type": "record", "name": "Item", "fields": [{"name": "id", "type": "int"}, {"name": "item", "type": "string"}]}


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("OTTLA_BOOTSTRAP", ottla_broker.address)
    Path("stock.csv").write_text("id,item\n1,tea\n2,cake\n7,pie\n")
    Path("item.avsc").write_text(json.dumps(ITEM))
    run = Ottla(capsys, monkeypatch)
    return lambda line, stdin="": run(*shlex.split(line), stdin=stdin.encode())


def test_a_dry_run_shows_the_fields_the_count_and_both_ends(ottla, ottla_broker):
    ottla_broker.create_topic("t")
    assert ottla("produce t stock.csv --key-field id --dry-run").out.splitlines() == [
        "3 records would be sent to t",
        "fields: id, item",
        "first key: 1",
        'first value: {"id":"1","item":"tea"}',
        "last key: 7",
        'last value: {"id":"7","item":"pie"}',
    ]
    assert json.loads(ottla("produce t -n --json --skip-records 1", "a\nb\n").out)["first"]["value"] == "b"
    assert json.loads(ottla("produce t -n --json").out)["last"] is None
    assert ottla_broker.records("t") == []


def test_a_dry_run_creates_no_topic_no_schema_and_no_transaction(ottla, ottla_broker):
    registry = f"--registry {ottla_broker.registry_url}"
    done = ottla(f"produce t stock.csv --schema item.avsc --transactional-id loader --dry-run {registry}")
    assert (done.code, 'last value: {"id":7,"item":"pie"}' in done.out) == (0, True), done
    for listing in ("topics list", "transactions list", f"schemas list {registry}"):
        assert not {"t", "loader", "t-value"} & set(ottla(listing).out.split())


def test_a_dry_run_fails_where_the_real_run_would(ottla, ottla_broker):
    ottla("topics create t -p 1 -c cleanup.policy=compact")
    with sync.RegistryClient(ottla_broker.registry_url) as registry:
        registry.register("t-value", Schema('"string"'))
    for words, stdin, reason in [
        ("", "tea\n", "without a key"),
        ("--key a -p 5", "tea\n", "partition 5 does not exist"),
        ("-i csv --key a", "item,n\ntea,5\npie,2\nTotal,7\n", "row of totals"),
        (f"stock.csv --key a --schema item.avsc --registry {ottla_broker.registry_url}", "", "not compatible"),
    ]:
        failed = ottla(f"produce t --dry-run {words}", stdin)
        assert (failed.code, failed.out, reason in failed.err) == (1, "", True), failed


def test_a_dry_run_fails_for_a_topic_that_the_broker_would_not_create(ottla):
    with broker_in_thread({"auto.create.topics.enable": "false"}) as broker:
        failed = ottla(f"produce t --dry-run -b {broker.address}", "tea\n")
    assert (failed.code, "ottla topics create t" in failed.err) == (1, True)


def test_each_allowed_name_confirms_only_its_own_mistake(ottla, ottla_broker):
    ottla("topics create t -c retention.ms=3600000")
    line = '{"value": "tea", "timestamp_ms": 1600000000000, "colour": "green"}\n'
    assert "(--allow lost-fields continues anyway)" in ottla("produce t -i json", line).err
    assert "(--allow early-deletion continues anyway)" in ottla("produce t -i json --allow lost-fields", line).err
    assert ottla_broker.records("t") == []
    for words in ("--allow lost-fields --allow early-deletion", "--force", "--no-strict"):
        assert ottla(f"produce t -i json {words}", line).code == 0
    assert ottla("produce t --allow everything").code == 2


def test_every_doubt_of_produce_chooses_its_name():
    source = Path(__file__).parents[3] / "src/ottla"
    for file in (*source.glob("cli/commands/produce/*.py"), *source.glob("toolkit/loading/*.py")):
        for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Call) and ast.unparse(node.func) == "doubt":
                assert "name" in [keyword.arg for keyword in node.keywords], f"{file.name}, line {node.lineno}"
