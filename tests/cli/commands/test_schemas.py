"""`ottla schemas`, and `produce` and `consume` with a registry."""

import json
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest

from ottla.cli.common import schema_registry
from ottla.cli.common.schema_registry import read_schema
from ottla.client import sync
from ottla.schemas import extra
from tests.cli.harness import Ottla
from tests.support.ports import find_free_port

MONEY = {"type": "bytes", "logicalType": "decimal", "precision": 30, "scale": 2}
FIELDS = {"order_id": "long", "name": "string", "price": MONEY, "paid": "boolean", "note": ["null", "string"]}
JSON_TYPES = {"order_id": "integer", "name": "string", "price": "number", "paid": "boolean", "note": ["null", "string"]}


def avro(*more, **fields):
    listed = [{"name": name, "type": kind} for name, kind in fields.items()]
    return json.dumps({"type": "record", "name": "Order", "fields": [*listed, *more]})


FILES = {
    "order.avsc": avro(**FIELDS),
    "order2.avsc": avro({"name": "city", "type": "string", "default": "Prague"}, **FIELDS),
    "broken.avsc": avro(city="string", zip="int"),
    "long.avsc": '"long"',
    "text.avsc": '"string"',
    "order.json": json.dumps(
        {"properties": {name: {"type": kind} for name, kind in JSON_TYPES.items()} | {"paid": {"$ref": "#/$defs/b"}}}
        | {"$defs": {"b": {"type": "boolean"}}}
    ),
    "order.proto": 'syntax = "proto3"; package shop; message Other {}\n'
    "message Order { int32 order_id = 1; string name = 2; double price = 3; bool paid = 4; optional string note = 5; }",
}
CSV = "Order ID;name;price;paid;note\n7;007;1.234,50;TRUE;\n"


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("OTTLA_BOOTSTRAP", ottla_broker.address)
    monkeypatch.setenv("OTTLA_REGISTRY", ottla_broker.registry_url)
    monkeypatch.setattr(schema_registry, "_SETTINGS", replace(schema_registry._SETTINGS, request_timeout_ms=60_000))
    monkeypatch.chdir(tmp_path)
    for name, text in FILES.items():
        Path(name).write_text(text)
    run = Ottla(capsys, monkeypatch)
    return lambda line, stdin="": run(*line.split(), stdin=stdin.encode())


def decoded(ottla, topic="t"):
    return [json.loads(line) for line in ottla(f"consume {topic} -u end --decode --json").out.splitlines()]


# ---- ottla schemas


def test_a_subject_is_checked_registered_compared_and_shown(ottla):
    first = ottla("schemas check s order.avsc")
    assert (first.code, "does not exist" in first.err) == (0, True)
    assert ottla("schemas check s order.avsc --version latest").code == 1
    assert ottla("schemas check s - --type avro", '"Unknown"').code == 1
    assert ottla("schemas register s order.avsc").out == "s version 1 registered with id 1\n"
    assert ottla("schemas register s order.avsc").out == "s version 1 exists with id 1\n"
    assert ottla("schemas diff s --file order.avsc --exit-code")[:2] == (0, "")
    assert ottla("schemas check s order2.avsc").code == 0
    for verb in ("check", "register"):
        refused = ottla(f"schemas {verb} s broken.avsc")
        assert (refused.code, "zip" in refused.out + refused.err) == (1, True)
    ottla("schemas register s order2.avsc")
    changes = ottla("schemas diff s --exit-code")
    assert changes.code == 1
    assert changes.out.startswith("--- s:1\n+++ s:2\n@@")
    assert '+      "default": "Prague"' in changes.out.splitlines()
    assert ottla("schemas list").out == "subject\tversion\tid\ttype\ns\t2\t2\tAVRO\n"
    guid = json.loads(ottla("schemas show s 1 --json").out)["guid"]
    for words in ("s 1", "--id 1", f"--id {guid}"):
        assert json.loads(ottla(f"schemas show {words}").out) == json.loads(FILES["order.avsc"])
    assert ottla("schemas compatibility s --set none").out == "NONE\n"
    assert ottla("schemas check s broken.avsc").code == 0
    assert ottla("schemas compatibility s --unset").out == "BACKWARD\n"


def test_a_reference_defaults_to_the_latest_version(ottla):
    ottla("schemas register shop/order.proto order.proto")
    text = 'syntax = "proto3";\nimport "order.proto";\nmessage Cart { shop.Order order = 1; }'
    assert ottla("schemas register t-value - -r order.proto=shop/order.proto", text).code == 0
    assert "reference order.proto=shop/order.proto:1" in ottla("schemas show t-value").err
    assert ottla("schemas diff t-value --file -", text).out == ""
    ottla("produce t --encode", '{"order": {"order_id": 3}}')
    assert decoded(ottla)[0]["value"]["order"]["order_id"] == 3


def test_a_permanent_deletion_needs_force(ottla):
    def versions():
        return [
            (row["version"], row["is_deleted"]) for row in json.loads(ottla("schemas versions s --deleted --json").out)
        ]

    for file in ("order.avsc", "order2.avsc"):
        ottla(f"schemas register s {file}")
    assert ottla("schemas delete s --permanent").code == 2
    assert ottla("schemas delete s --permanent --dry-run").out == "s with 2 versions would be deleted permanently\n"
    assert ottla("schemas delete s latest").out == "s version 2 deleted\n"
    assert versions() == [(1, False), (2, True)]
    assert ottla("schemas delete s 2 --permanent --force").code == 0
    assert ottla("schemas delete s").code == 0
    assert ottla("schemas list --json").out == "[]\n"
    assert ottla("schemas list --deleted").out.endswith("s\t1\t1\tAVRO\tyes\n")
    assert ottla("schemas delete s --permanent --force").code == 0
    assert ottla("schemas list --deleted --json").out == "[]\n"


@pytest.mark.parametrize("name", ["order.avsc", "order.json", "order.proto"])
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_schema_file_from_windows_is_the_same_schema(tmp_path, name, encoding):
    (tmp_path / name).write_text(FILES[name])
    (tmp_path / "schema.txt").write_text(FILES[name], encoding, newline="\r\n")
    assert read_schema(str(tmp_path / "schema.txt")) == read_schema(str(tmp_path / name))


def test_the_registry_comes_from_the_flag_then_properties_then_the_environment(ottla, ottla_broker, monkeypatch):
    closed = f"http://ann:secret@127.0.0.1:{find_free_port()}"
    ottla(f"profiles set closed schema.registry.url={closed} max.retries=0 bearer.auth.client.secret=secret")
    failed = ottla("schemas list --profile closed")
    assert (failed.code, "connection refused" in failed.err) == (3, True)
    assert "ann:" not in failed.err
    assert ottla("profiles show closed").out.count("(hidden)") == 2
    assert ottla(f"schemas list --profile closed --registry {ottla_broker.registry_url}").code == 0
    ottla("profiles delete closed")
    monkeypatch.delenv("OTTLA_REGISTRY")
    assert "name the cluster's registry" in ottla("schemas list").err


def test_an_unreachable_registry_is_exit_code_3_and_one_line(ottla):
    verbs = ["list", "versions s", "show s", "compatibility", "diff s", "delete s"]
    verbs += ["check s long.avsc", "register s long.avsc"]
    for line in (*(f"schemas {verb}" for verb in verbs), "produce t"):
        code, out, err = ottla(f"{line} -X max.retries=0 --registry 127.0.0.1:{find_free_port()}")
        assert (code, out, err.count("\n")) == (3, "", 1)


def test_a_missing_subject_is_exit_code_1_and_one_line_that_names_it(ottla):
    for verb in ("versions", "show", "diff", "delete"):
        code, out, err = ottla(f"schemas {verb} nope")
        assert (code, out, err.count("\n"), "nope" in err) == (1, "", 1, True)


def test_without_the_extra_one_line_names_it_and_csv_works(ottla, monkeypatch):
    monkeypatch.setattr(extra, "find_spec", lambda name: None)
    for line in ("schemas list", "produce t --encode", "consume t --decode"):
        result = ottla(line)
        assert (result.code, result.err.count("\n"), "[schemas]" in result.err) == (1, 1, True)
    assert ottla("produce t -i csv --key-field name", CSV).code == 0


# ---- records


@pytest.mark.parametrize(
    ("words", "rest"),
    [
        ("order2.avsc", {"price": "1234.50", "note": None, "city": "Prague"}),
        ("order.json", {"price": 1234.5, "note": None}),
        ("order.proto --message Order", {"price": 1234.5}),
    ],
)
def test_cells_are_converted_to_the_types_of_their_fields(ottla, words, rest):
    assert ottla(f"produce t -i csv --key-field name --key-schema long.avsc --schema {words}", CSV).code == 0
    (record,) = decoded(ottla)
    assert (record["key"], record["value"]) == (7, {"order_id": 7, "name": "007", "paid": True, **rest})


@pytest.mark.parametrize(
    ("row", "message"),
    [
        ("1.5;a;1;yes;", "column 'Order ID': expected an integer, got '1.5'"),
        ("1.23457E+11;a;1;yes;", "expected an integer"),
        ("1;a;1.234;yes;", "may mark decimals or thousands; set --decimal-mark"),
        ("1;a;0,001;yes;", "does not fit a decimal"),
        ("1;a;1;;", "column 'paid': the cell is empty"),
    ],
)
def test_a_cell_that_does_not_fit_stops_at_its_line(ottla, ottla_broker, row, message):
    result = ottla("produce t -i csv --schema order.avsc", f"{CSV}{row}\n{CSV}")
    assert (result.code, len(ottla_broker.records("t"))) == (1, 1)
    assert "line 3: " in result.err
    assert message in result.err


def test_numbers_keep_their_meaning_and_digits(ottla):
    ottla("produce t -i csv --schema order.avsc --decimal-mark ,", CSV.replace("1.234,50", "1.234"))
    ottla("produce t --encode", '{"order_id": 1, "name": "", "price": 1234567890123456789.25, "paid": true}\n\n')
    assert [record["value"]["price"] for record in decoded(ottla)] == ["1234.00", "1234567890123456789.25"]
    assert "--decimal-mark" in ottla("produce t -i csv -e", "order_id,name\n1.000,a").err
    assert "no field for the column 'extra'" in ottla("produce t -i csv -e", "extra\n1").err
    assert "--schema FILE" in ottla("produce other -e", "{}").err


def test_decoded_json_copies_to_the_same_bytes(ottla, ottla_broker):
    ottla("produce t -k : --null - --key-schema text.avsc --schema text.avsc", 'ann:"\\"quoted\\""\n12:{}\nbob:-')
    guid = UUID(json.loads(ottla("schemas show t-value --json").out)["guid"])
    ottla_broker.produce("t", b"\x02x", headers=[("__value_schema_id", b"\x01" + guid.bytes)])
    copied = ottla(
        "produce c -i json -q --subject t-value:1 --key-subject t-key", ottla("consume t -u end -d --json").out
    )
    assert copied == (0, "", "")
    *same, from_header = ottla_broker.records("c")
    assert [each[4:] for each in same] == [each[4:] for each in ottla_broker.records("t")[:3]]
    assert (from_header.value, from_header.headers) == (b"\0\0\0\0\x01\x02x", ())


@pytest.mark.parametrize("mode", ["-u end", "--group g", "--share-group g"])
def test_an_undecodable_record_is_printed_raw_with_its_reason(ottla, ottla_broker, mode):
    ottla("produce t --schema text.avsc --key k", "Müller")
    for value in (b"\0\0\0\0\x01\x7e", b"\0\0\0\0\x63x", b"plain", None):
        ottla_broker.produce("t", value)
    with sync.Admin(ottla_broker.address) as admin:
        admin.alter_configs({("group", "g"): {"share.auto.offset.reset": "earliest"}})
    result = ottla(rf"consume t -q -n 5 {mode} --registry {ottla_broker.registry_url} --format %S:%s\n")
    assert result.out.splitlines() == ['13:"Müller"', "6:\0\0\0\0\x01~", "6:\0\0\0\0cx", "5:plain", "-1:NULL"]
    reasons = ("at 1: the value is shown raw: it does not match", "cannot get schema 99", "it has no schema id")
    assert all(reason in line for reason, line in zip(reasons, result.err.splitlines(), strict=True))


def test_output_changes_only_on_request_and_survives_an_outage(ottla):
    ottla("produce t --schema text.avsc", "a")
    (plain,) = map(json.loads, ottla("consume t -u end --json").out.splitlines())
    assert plain["value"] == "\0\0\0\0\x01\x02a"
    assert decoded(ottla) == [plain | {"value": "a", "value_schema": {"id": 1, "type": "AVRO"}}]
    result = ottla(f"consume t -u end --json -X max.retries=0 --registry 127.0.0.1:{find_free_port()}")
    during_outage = json.loads(result.out)
    assert "cannot reach the schema registry" in during_outage.pop("value_error")
    assert (result.code, during_outage) == (0, plain)


@pytest.mark.parametrize(("kind", "other"), [("string", "null"), ("long", 5)])
def test_null_stays_null_in_a_schema_of_one_optional_value(ottla, kind, other):
    Path("optional.avsc").write_text(json.dumps(["null", kind]))
    ottla("produce t --schema optional.avsc", f"null\n{json.dumps(other)}")
    ottla("produce t -i csv --null - --encode", "value\n-")
    ottla("produce t -i json --encode", ottla("consume t -u end --decode --json").out)
    assert [record["value"] for record in decoded(ottla)] == [None, other, None] * 2


def test_decoded_json_keeps_its_digits(ottla, ottla_broker):
    ottla("schemas register t-value order.json")
    ottla_broker.produce("t", b'\0\0\0\0\x01{"price": 1234567890123456.789,\n "name": "\\u00fc, \\"a\\" \\ud800"}')
    shown = r'{"price":1234567890123456.789,"name":"ü, \"a\" \ud800"}'
    assert ottla("consume t -u end --decode").out == shown + "\n"
    assert f'"value":{shown},' in ottla("consume t -u end --decode --json").out
