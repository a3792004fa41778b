"""`ottla schemas`, and `produce` and `consume` with a registry."""

import json
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest

from ottla.cli.common import schema_registry
from ottla.client import sync
from ottla.client.registry import RegistryClient, RegistryDeserializer
from ottla.common.schemas import extra
from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.schema_sources import read_schema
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


def time_type(name):
    return {"type": "long", "logicalType": name}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "change"),
    [
        (MONEY, MONEY | {"scale": 3}, "x from scale 2 to scale 3"),
        (["null", time_type("timestamp-millis")], ["null", time_type("timestamp-nanos")], "to nanoseconds"),
        ({"type": "int", "logicalType": "date"}, time_type("timestamp-millis"), "x from days to milliseconds"),
        (MONEY, MONEY | {"precision": 38}, None),
        ("long", time_type("timestamp-micros"), None),
    ],
)
def test_a_change_of_a_fields_unit_is_a_likely_mistake(ottla, old, new, change):
    ottla("schemas register s - --type avro", avro(x=old))
    for verb in ("check", "register"):
        result = ottla(f"schemas {verb} s - --type avro", avro(x=new))
        assert (result.code, bool(result.err)) == ((1, True) if change else (0, False))
        assert (change or "") in result.err
    ottla("schemas compatibility s --set none")
    assert ottla("schemas register s - --type avro", avro(x=new)).out.startswith("s version 2 ")


@pytest.mark.slow
def test_produce_registers_another_unit_only_if_it_is_confirmed(ottla):
    for scale in (2, 3):
        Path(f"{scale}.avsc").write_text(avro(x=MONEY | {"scale": scale}))
    words = ["--schema 2.avsc", "--schema 3.avsc", "--schema 3.avsc --no-strict", "--schema 2.avsc"]
    assert [ottla(f"produce t {each}", '{"x": "1.50"}').code for each in words] == [0, 1, 0, 0]
    assert [record["value"]["x"] for record in decoded(ottla)] == ["1.50", "1.500", "1.50"]


@pytest.mark.slow
def test_a_subject_is_checked_registered_compared_and_shown(ottla):
    missing = ottla("schemas check s order.avsc --force")
    assert (missing.code, missing.out, "--if-exists" in missing.err) == (1, "", True)
    first = ottla("schemas check s order.avsc --if-exists")
    assert (first.code, "does not exist" in first.err) == (0, True)
    assert ottla("schemas check s order.avsc --version latest").code == 1
    assert ottla("schemas check s - --type avro --if-exists", '"Unknown"').code == 1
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


@pytest.mark.slow
def test_a_reference_defaults_to_the_latest_version(ottla):
    ottla("schemas register shop/order.proto order.proto")
    text = 'syntax = "proto3";\nimport "order.proto";\nmessage Cart { shop.Order order = 1; }'
    assert ottla("schemas register t-value - -r order.proto=shop/order.proto", text).code == 0
    assert "reference order.proto=shop/order.proto:1" in ottla("schemas show t-value").err
    assert ottla("schemas diff t-value --file -", text).out == ""
    ottla("produce t --encode", '{"order": {"order_id": 3}}')
    assert decoded(ottla)[0]["value"]["order"]["order_id"] == 3


@pytest.mark.slow
def test_a_permanent_deletion_needs_force(ottla):
    def versions():
        return [
            (row["version"], row["is_deleted"]) for row in json.loads(ottla("schemas versions s --deleted --json").out)
        ]

    for file in ("order.avsc", "order2.avsc"):
        ottla(f"schemas register s {file}")
    assert ottla("schemas delete s --permanent --no-strict").code == 1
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
def test_a_schema_file_from_windows_is_the_same_schema(tmp_path, name):
    (tmp_path / name).write_text(FILES[name])
    (tmp_path / "schema.txt").write_text(FILES[name], "utf-8-sig", newline="\r\n")
    assert read_schema(str(tmp_path / "schema.txt")) == read_schema(str(tmp_path / name))
    (tmp_path / name).write_text(FILES[name], "utf-16")
    with pytest.raises(Refused, match="save the schema as UTF-8"):
        read_schema(str(tmp_path / name))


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


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.fixture
def amounts_schema(tmp_path):
    amount = {"anyOf": [{"type": "number"}, {"type": "string"}]}  # Pydantic's schema for a Decimal
    path = tmp_path / "amounts.json"
    path.write_text(json.dumps({"type": "object", "properties": {"amount": amount, "tax": amount}}))
    return path


@pytest.mark.parametrize(("mark", "amounts"), [(",", [1234, -12000, "9.90"]), (".", [1.234, "-12.000", "9,90"])])
def test_the_decimal_mark_decides_about_a_point_in_a_field_that_also_takes_text(ottla, amounts_schema, mark, amounts):
    rows = "amount;n\n1.234;1\n-12.000;2\n9,90;3\n007;4\n"
    assert ottla(f"produce t -i csv --schema {amounts_schema} --decimal-mark {mark} --strict", rows).code == 0
    assert [record["value"]["amount"] for record in decoded(ottla)] == [*amounts, "007"]


@pytest.mark.parametrize("marks", [",.", ".,"])
def test_a_number_with_the_chosen_mark_is_stored_so_that_a_decimal_reads_all_its_digits(ottla, amounts_schema, marks):
    stored = {"−0,5": "-0.5", "1.234,50": "1234.50", "1.234.567,5": "1234567.5", "n/a": "n/a"}
    stored["12345678901234567890,12"] = "12345678901234567890.12"
    rows = "".join(f"{cell.translate(str.maketrans(',.', marks))};9,90\n" for cell in stored)
    command = f"produce t -q -i csv --schema {amounts_schema} --decimal-mark {marks[0]} --strict"
    assert ottla(command, f"amount;note\n{rows}") == (0, "", "")
    assert [record["value"] for record in decoded(ottla)] == [
        {"amount": one, "note": "9,90"} for one in stored.values()
    ]


@pytest.mark.parametrize(
    ("option", "cell", "remedy"),
    [
        ("", "9,90", "set --decimal-mark"),
        ("--decimal-mark ,", "192.168.100.200", "write it as '192168100200'"),
        ("--decimal-mark .", "101,102,103", "write it as '101102103'"),
    ],
)
def test_a_number_that_would_stay_text_is_a_likely_mistake(ottla, amounts_schema, option, cell, remedy):
    command, rows = f"produce t -i csv --schema {amounts_schema} {option}", f"amount;n\n{cell};1\n"
    stopped = ottla(command, rows)
    assert (stopped.code, remedy in stopped.err, decoded(ottla)) == (1, True, [])
    assert (ottla(f"{command} --no-strict", rows).code, decoded(ottla)[0]["value"]["amount"]) == (0, cell)


@pytest.mark.parametrize(
    ("field", "good", "bad"),
    [
        ({"type": "string"}, "9.90", "9,90"),
        ({"anyOf": [{"type": "number"}, {"type": "string"}]}, "9.90", "12 EUR"),
        ({"type": "string", "format": "date"}, "2025-12-08", "08.12.2025"),
        ({"anyOf": [{"type": "string", "format": "date-time"}, {"type": "null"}]}, "2025-12-08 10:00", "46085"),
        ({"type": "string", "format": "uuid"}, str(UUID(int=1)), "7"),
    ],
)
def test_a_cell_that_the_topics_model_cannot_read_is_not_stored(ottla, field, good, bad):
    Path("model.json").write_text(json.dumps({"title": "Payment", "properties": {"a": field}}))
    stopped = ottla("produce t -i csv --schema model.json", f"a;b\n{good};1\n{bad};2\n")
    assert (stopped.code, "line 3: column 'a'" in stopped.err) == (1, True)
    assert [record["value"]["a"] for record in decoded(ottla)] == [good]


@pytest.mark.parametrize(("title", "option"), [({}, ""), ({"title": "Shoe"}, "--decimal-mark .")])
def test_a_string_with_a_comma_passes_if_it_cannot_be_a_decimal(ottla, title, option):
    Path("shoe.json").write_text(json.dumps({"properties": {"size": {"type": "string"}}} | title))
    assert ottla(f"produce t -q -i csv --schema shoe.json {option}", 'size\n"9,5"\n') == (0, "", "")


@pytest.mark.parametrize(
    ("kind", "cells", "key"),
    [
        (["null", "long"], "7 7.0 007 +7", "7"),
        ("double", "7.50 7.5 75e-1", "7.5"),
        (MONEY, "7 7.00 7,0", "7"),
        ("boolean", "yes TRUE 1", "true"),
        ({"type": "long", "logicalType": "timestamp-millis"}, "2026-05-04T14:00+02:00", "2026-05-04T12:00:00Z"),
        ("string", "7.0", "7.0"),
    ],
)
@pytest.mark.parametrize("words", ["", "--key-schema text.avsc"])
def test_a_key_is_converted_like_its_field(ottla, kind, cells, key, words):
    Path("id.avsc").write_text(avro(id=kind))
    rows = "\n".join(["id", *cells.split()])
    assert ottla(f"produce t -q -i csv --separator ; --schema id.avsc --key-field id {words}", rows) == (0, "", "")
    assert {record["key"] for record in decoded(ottla)} == {key}


@pytest.mark.parametrize(
    ("words", "rows", "key"),
    [
        ("--key-field id", '{"id": 7, "n": 1}\n{"id": 7.0, "n": 1}', b"7"),
        ("--key-field id --key-field n", '{"id": 7, "n": 1}\n{"id": 7.0, "n": 1.0}', b'{"id":7,"n":1}'),
        ("--key-field id --key-field n -i csv", "id,n\n7,1\n7.0,01", b'{"id":"7","n":"1"}'),
        ("--key-field id -i csv --key-schema number.json --type json", "id,n\n7,1\n7.0,1", b"\0\0\0\0\x017"),
    ],
)
def test_each_form_of_key_has_one_spelling(ottla, ottla_broker, words, rows, key):
    Path("number.json").write_text('{"type": "number"}')
    Path("row.json").write_text('{"properties": {"id": {"type": "number"}, "n": {"type": "integer"}}}')
    assert ottla(f"produce t -q --schema row.json {words}", rows) == (0, "", "")
    assert [record.key for record in ottla_broker.records("t")] == [key, key]


def test_a_pipe_stops_exactly_at_a_bad_row_among_many(ottla, ottla_broker):
    Path("row.avsc").write_text(avro(n="int"))
    stopped = ottla("produce t -i csv --schema row.avsc", "n\n" + "1\n" * 1500 + f"{2**31}\n1\n")
    assert ("line 1502: n: " in stopped.err, len(ottla_broker.records("t"))) == (True, 1500)


def test_a_decimal_comma_stays_in_the_string_branch_of_an_avro_union(ottla):
    Path("union.avsc").write_text(avro(size=["double", "string"]))
    assert ottla("produce t -q -i csv --schema union.avsc --decimal-mark , --strict", 'size\n"1,5"\n') == (0, "", "")
    assert decoded(ottla)[0]["value"] == {"size": "1,5"}


def test_a_whole_file_is_checked_against_the_schema_before_sending(ottla):
    Path("in.csv").write_text(f"{CSV}seven;;1;yes;\n")
    done = ottla("produce t in.csv -i csv --schema order.avsc --strict")
    assert (done.code, "line 3" in done.err, decoded(ottla)) == (1, True, [])


@pytest.mark.slow
@pytest.mark.parametrize("cells", ["1.799 0.999", "01.80 1.799", "-1.799 1234.567", "−1,234.5 1.799", "1.5e3 1.799"])
def test_a_point_that_marks_both_thousands_and_decimals_in_a_column_is_a_likely_mistake(ottla, amounts_schema, cells):
    command = f"produce t -i csv --schema {amounts_schema} --decimal-mark ,"
    rows = "amount;tax\n" + "".join(f"{cell};0\n" for cell in cells.split() * 2)

    stopped = ottla(f"{command} --strict", rows)
    assert (stopped.code, len(decoded(ottla))) == (1, 1)
    assert all(repr(word) in stopped.err for word in ("amount", *cells.split()))

    warned = ottla(f"{command} --no-strict", rows)
    assert (warned.code, warned.err.count("decimal point"), len(decoded(ottla))) == (0, 1, 5)


def test_columns_that_each_use_the_point_in_one_way_are_no_mistake(ottla, amounts_schema):
    rows = "amount;tax\n1.799;0.19\n1.234,50;1.5\nn.a.;19.99\n1.2.2026;0\n−1.799;0\n"
    assert ottla(f"produce t -i csv --schema {amounts_schema} --decimal-mark , --strict", rows).code == 0


@pytest.mark.parametrize("key_type", ["double", ["double", "string"]])
def test_the_decimal_mark_does_not_apply_to_a_key_from_a_json_number(ottla, tmp_path, key_type):
    (schema := tmp_path / "key.avsc").write_text(json.dumps(key_type))
    lines = '{"a": 1.799}\n{"a": 0.5}\n{"a": "1.799"}\n'
    assert ottla(f"produce t --key-field a --key-schema {schema} --decimal-mark , --strict", lines).code == 0
    assert [record["key"] for record in decoded(ottla)] == [1.799, 0.5, 1799]


def test_decoded_json_copies_to_the_same_bytes(ottla, ottla_broker):
    ottla(
        "produce t --key-separator : --null - --key-schema text.avsc --schema text.avsc",
        'ann:"\\"quoted\\""\n12:{}\nbob:-',
    )
    guid = UUID(json.loads(ottla("schemas show t-value --json").out)["guid"])
    ottla_broker.produce("t", b"\x02x", headers=[("__value_schema_id", b"\x01" + guid.bytes)])
    copied = ottla(
        "produce c -i json -q --subject t-value:1 --key-subject t-key", ottla("consume t -u end -d --json").out
    )
    assert copied == (0, "", "")
    *same, from_header = ottla_broker.records("c")
    assert [each[4:] for each in same] == [each[4:] for each in ottla_broker.records("t")[:3]]
    assert (from_header.value, from_header.headers) == (b"\0\0\0\0\x01\x02x", ())


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["-u end", "--group g", "--share-group g"])
def test_once_confirmed_an_undecodable_record_is_printed_raw_with_its_reason(ottla, ottla_broker, mode):
    ottla("produce t --schema text.avsc --key k", "Müller")
    for value in (b"\0\0\0\0\x01\x7e", b"\0\0\0\0\x63x", b"plain", None):
        ottla_broker.produce("t", value)
    with sync.Admin(ottla_broker.address) as admin:
        admin.alter_configs({("group", "g"): {"share.auto.offset.reset": "earliest"}})
    result = ottla(rf"consume t -q -n 5 {mode} --no-strict --registry {ottla_broker.registry_url} --format %S:%s\n")
    assert result.out.splitlines() == ['13:"Müller"', "6:\0\0\0\0\x01~", "6:\0\0\0\0cx", "5:plain", "-1:NULL"]
    reasons = ("at 1: the value is shown raw: it does not match", "cannot get schema 99", "it has no schema id")
    assert (result.code, all(reason in result.err for reason in reasons)) == (0, True)


@pytest.mark.slow
@pytest.mark.parametrize("value", [b"\0\0\0\0\x01\x7e", b"\0\0\0\0\x63x", b"plain"])
@pytest.mark.parametrize("mode", ["-u end", "--group g", "--share-group g"])
def test_an_undecodable_record_fails_the_command_and_stays_for_its_group(ottla, ottla_broker, mode, value):
    ottla("produce t --schema text.avsc --key k", "before")
    ottla_broker.produce("t", value, key="k")
    ottla("produce t --schema text.avsc --key k", "after")
    with sync.Admin(ottla_broker.address) as admin:
        admin.alter_configs({("group", "g"): {"share.auto.offset.reset": "earliest"}})
    result = ottla(rf"consume t -q -n 3 {mode} --decode --format %o\n")
    assert (result.code, result.out.split()) == (1, ["0", "1", "2"] if mode == "-u end" else ["0"])
    if mode != "-u end":
        assert ottla(rf"consume t -q -n 2 {mode} --format %o\n").out.split() == ["1", "2"]


def test_plain_values_of_a_topic_without_a_schema_need_no_decoding(ottla, ottla_broker):
    ottla_broker.produce("t", "plain")
    assert ottla("consume t -q -u end --decode") == (0, "plain\n", "")


@pytest.mark.parametrize(
    "command",
    [
        "check t text.avsc",
        "register t text.avsc",
        "compatibility t --set none",
        "show t",
        "versions t",
        "diff t --file text.avsc",
        "delete t",
    ],
)
def test_a_topics_name_in_place_of_its_subject_stops_each_command(ottla, command):
    ottla("schemas register t-value text.avsc")
    stopped = ottla(f"schemas {command}")
    assert (stopped.code, stopped.out, "write t-value" in stopped.err) == (1, "", True)


def test_a_topics_name_is_noticed_before_its_first_schema_and_other_subjects_pass(ottla, ottla_broker):
    ottla_broker.create_topic("t")
    assert "write t-value" in ottla("schemas register t text.avsc").err
    for line in ("register shared text.avsc", "register t text.avsc --force", "check t text.avsc"):
        assert ottla(f"schemas {line}").code == 0


def test_output_changes_only_on_request_and_stays_raw_during_an_outage(ottla):
    ottla("produce t --schema text.avsc", "a")
    (plain,) = map(json.loads, ottla("consume t -u end --json").out.splitlines())
    assert plain["value"] == "\0\0\0\0\x01\x02a"
    assert decoded(ottla) == [plain | {"value": "a", "value_schema": {"id": 1, "type": "AVRO"}}]
    result = ottla(f"consume t -u end --json -X max.retries=0 --registry 127.0.0.1:{find_free_port()}")
    during_outage = json.loads(result.out)
    assert "cannot reach the schema registry" in during_outage.pop("value_error")
    assert (result.code, during_outage) == (1, plain)


@pytest.mark.slow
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


def replay(ottla, words):
    return ottla(f"produce {words} -i json -q", ottla("consume t -u end --decode --json").out)


@pytest.mark.slow
def test_a_replay_keeps_each_records_version_unless_one_is_selected(ottla, ottla_broker):
    for file in ("order.avsc", "order2.avsc"):
        ottla(f"produce t -i csv --key-field name --key-schema text.avsc --schema {file}", CSV)
    ottla("schemas delete t-value 1")
    for words in ("t --encode", "copy --encode", "copy --encode", "new --subject t-value:latest"):
        code, out, err = replay(ottla, f"{words} --encode-key")
        assert (code, out, [line for line in err.splitlines() if "which is not the latest" not in line]) == (0, "", [])
    first, second, *replayed = [(each.key, each.value) for each in ottla_broker.records("t")]
    assert replayed == [first, second]
    assert [(each.key, each.value) for each in ottla_broker.records("copy")] == [first, second] * 4
    assert [(each.key, each.value) for each in ottla_broker.records("new")] == [second] * 4


def test_an_id_from_another_registry_gives_way_to_the_subject(ottla):
    ottla("schemas register other text.avsc")
    lines = "\n".join(json.dumps({"value": "7", "value_schema": {"id": each, "type": "AVRO"}}) for each in (1, 99))
    refused = ottla("produce c -i json", lines)
    assert (refused.code, len(decoded(ottla, "c"))) == (1, 1)
    assert "line 2: the registry has neither the value's AVRO schema 99 nor the subject 'c-value'" in refused.err
    assert "--schema FILE" in ottla("produce c -i json --encode", '{"value": "7"}').err
    ottla("schemas register t-value -", '["null", "string"]')
    assert "lacks the input's schema 99, so its version 1 is used" in ottla("produce t -i json --no-strict", lines).err
    assert [(each["value"], each["value_schema"]["id"]) for each in decoded(ottla)] == [("7", 2)] * 2


def test_a_replay_keeps_the_context_the_message_and_a_guid_header(ottla, ottla_broker):
    ottla("schemas register other text.avsc")
    ottla("produce t --schema order.proto --subject :.shop:t-value --message Order", '{"name": "a"}')
    guid = UUID(json.loads(ottla("schemas show :.shop:t-value --json").out)["guid"])
    ottla_broker.produce("t", b"\x12\x01b", headers=[("__value_schema_id", b"\x01" + guid.bytes + b"\x02\x02")])
    assert ottla("produce c -i json -q", ottla("consume t -u end --context shop --json").out).code == 0
    original, copy = ([(each.value, each.headers) for each in ottla_broker.records(topic)] for topic in "tc")
    assert copy == original


def test_what_was_not_decoded_is_not_encoded_twice(ottla, ottla_broker):
    ottla_broker.produce("t", b"\0\0\0\0\x63x")
    refused = replay(ottla, "c --schema text.avsc")
    assert (refused.code, "was not decoded" in refused.err) == (1, True)


def test_a_decoded_copy_is_encoded_again_without_a_warning(ottla, ottla_broker):
    ottla("produce t --schema text.avsc", "hello")
    lines = ottla("consume t -u end --decode --json").out
    assert ottla("produce c -i json -q", lines * 2) == (0, "", "")
    assert ottla("produce c -i json -q --encode", lines) == (0, "", "")
    assert {each.value for each in ottla_broker.records("c")} == {ottla_broker.records("t")[0].value}


def test_a_replay_keeps_an_old_schema_unless_a_version_is_named(ottla):
    ottla("produce t -i csv --schema order.avsc", CSV)
    lines = ottla("consume t -u end --decode --json").out
    ottla("schemas register t-value order2.avsc")
    assert ottla("produce t -i json --encode -q", lines * 2) == (0, "", "")
    assert ottla("produce t -i json -q --subject t-value:latest", lines) == (0, "", "")
    assert [each["value_schema"]["id"] for each in decoded(ottla)] == [1, 1, 1, 2]


def test_a_decoded_line_without_its_schema_fields_is_stored_as_json(ottla, ottla_broker):
    ottla("produce t --schema long.avsc", "7")
    (line,) = decoded(ottla)
    del line["value_schema"]
    assert ottla("produce c -i json -q", json.dumps(line)) == (0, "", "")
    assert ottla_broker.records("c")[0].value == b"7"


def test_a_line_may_be_any_stored_timestamp(ottla):
    Path("moment.avsc").write_text('{"type": "long", "logicalType": "timestamp-millis"}')
    assert "86400000 is in 1970" in ottla("produce t --schema moment.avsc --no-strict", "86400000").err
    assert decoded(ottla)[0]["value"] == "1970-01-02T00:00:00.000Z"


def test_a_replay_without_a_registry_says_that_it_sends_json(ottla, monkeypatch):
    monkeypatch.delenv("OTTLA_REGISTRY")
    assert "set --registry" in ottla("produce t -i json", '{"value": 1, "value_schema": {"id": 1, "type": "AVRO"}}').err


def test_bytes_have_no_length_but_older_records_stay_readable(ottla, ottla_broker):
    Path("bytes.avsc").write_text('"bytes"')
    ottla("produce t --schema bytes.avsc", "hello")
    assert ottla_broker.records("t")[0].value == b"\0\0\0\0\x01hello"
    ottla_broker.produce("t", b"\0\0\0\0\x01\x06old")
    assert ottla("consume t -u end -q --decode") == (0, '"hello"\n"\\u0006old"\n', "")
    assert ottla("consume t -u end -q --prefixed-bytes") == (0, '"hello"\n"old"\n', "")
    reader = RegistryDeserializer(RegistryClient(ottla_broker.registry_url), prefixed_bytes=True)
    with sync.Consumer(ottla_broker.address, value_deserializer=reader, auto_offset_reset="earliest") as consumer:
        consumer.assign_topics("t")
        assert [consumer.next_record(60_000).value for _ in range(2)] == [b"hello", b"old"]


@pytest.mark.slow
def test_a_doubtful_number_in_a_time_column_is_stored_with_a_warning(ottla):
    kinds = {"at": ("long", "timestamp-millis"), "day": ("int", "date"), "time": ("int", "time-millis")}
    fields = {name: ["null", {"type": kind, "logicalType": logical}] for name, (kind, logical) in kinds.items()}
    Path("visit.avsc").write_text(avro(**fields))
    ottla("produce t -i csv --schema visit.avsc", "at,day\n1772619300000,20260304")
    assert decoded(ottla)[0]["value"] == {"at": "2026-03-04T10:15:00.000Z", "day": "2026-03-04", "time": None}
    stored = {0: "1970-01-01", -315619200000: "1960-01-01", 157766400000: "1975-01-01", 253402300799999: "9999-12-31"}
    ottla("produce t -i csv --encode", "\n".join(["at", *map(str, stored)]))
    assert [each["value"]["at"][:10] for each in decoded(ottla)[1:]] == list(stored.values())
    for column, cell in (("at", "46085.5"), ("day", "46085"), ("at", "86 400"), ("time", "36000000")):
        refused = ottla("produce t -i csv --encode", f"{column}\n{cell}")
        assert (refused.code, "ISO 8601" in refused.err) == (1, True), cell
    for cell in ("1772619300", "20260304", "46085", "202603041015", "1772619300000000", "260304101500"):
        warned = ottla("produce t -i csv --encode --no-strict", f"at\n{cell}\n{cell}")
        assert (warned.code, warned.err.count("does not look like milliseconds")) == (0, 1), cell


def test_a_number_in_a_column_of_timestamps_or_strings_stays_text_with_a_warning(ottla):
    Path("either.avsc").write_text(avro(at=[{"type": "long", "logicalType": "timestamp-millis"}, "string"]))
    assert (
        '{"long": 1772619300000}' in ottla("produce t -i csv --schema either.avsc --no-strict", "at\n1772619300000").err
    )
    assert "warning" not in ottla("produce t -i csv --encode", 'at\n"{""long"": 1772619300000}"').err
    text, time = (str(each["value"]["at"]) for each in decoded(ottla))
    assert (text, "2026-03-04T10:15" in time) == ("1772619300000", True)


def test_doubtful_nanoseconds_in_a_cell_draw_a_warning(ottla):
    Path("nanos.avsc").write_text(avro(at={"type": "long", "logicalType": "timestamp-nanos"}))
    warned = ottla("produce t -i csv --schema nanos.avsc --no-strict", "at\n1772619300000000001\n1772619300")
    assert "column 'at': '1772619300' does not look like nanoseconds" in warned.err
    assert [each["value"]["at"] for each in decoded(ottla)] == [1772619300000000001, 1772619300]


def test_protobuf_fields_that_the_schema_lacks_draw_a_warning_and_stop_a_replay(ottla, ottla_broker):
    ottla("produce t --schema order.proto --message Other", "{}")
    ottla_broker.produce("t", b"\0\0\0\0\x01\0\x08\x07")
    warning, failure = ottla("consume t -u end -q --decode").err.splitlines()
    assert "1 record could not be decoded" in failure
    assert "at 1: the value has fields that schema 1 lacks" in warning
    refused = replay(ottla, "c")
    assert (refused.code, len(ottla_broker.records("c"))) == (1, 1)
    assert "line 2: the value had fields that its schema lacks" in refused.err


def test_a_quoted_empty_cell_is_an_empty_string(ottla):
    city, count = {"name": "city", "type": "string", "default": "Prague"}, {"name": "n", "type": "int", "default": 5}
    Path("cells.avsc").write_text(avro(city, count, name="string", note=["null", "string"]))
    ottla("produce t -i csv --schema cells.avsc", 'name, note, city, n\n"a"",\n""""", "", "", ""\n"""", , , \n')
    ottla("produce t -i csv --encode --columns name", '""\n\n')
    assert [list(each["value"].values()) for each in decoded(ottla)] == [
        ['a",\n""', "", "", 5],
        ['"', None, "Prague", 5],
        ["", None, "Prague", 5],
    ]
    assert ottla("produce t -i csv --encode -q", 'name,note\na,""') == (0, "", "")
    assert ottla("produce t -i csv --encode -q --null=", 'name,note,city\na,"",""') == (0, "", "")
    assert decoded(ottla)[-1]["value"] == {"name": "a", "note": None, "city": "Prague", "n": 5}


def test_a_line_or_cell_may_name_its_branch(ottla):
    Path("union.avsc").write_text('["string", "bytes"]')
    ottla("produce t --schema union.avsc", '{"bytes": "a"}\n{"other": "a"}')
    assert [each["value"] for each in decoded(ottla)] == [{"bytes": "a"}, '{"other": "a"}']


def test_a_cells_type_is_found_through_any_ref(ottla):
    targets = {"a": {"$anchor": "a"}, "b": {"$id": "b.json"}, "c d": {}}
    refs = {"a": "#a", "b": "b.json", "c": "#/$defs/c%20d"}
    schema = {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "properties": {name: {"$ref": ref} for name, ref in refs.items()},
        "$defs": {name: target | {"type": "number"} for name, target in targets.items()},
    }
    Path("refs.json").write_text(json.dumps(schema))
    ottla("produce t -i csv --schema refs.json", "a,b,c\n5,+.5,0.10000000000000001")
    assert ottla("consume t -u end --decode").out == '{"a":5,"b":0.5,"c":0.10000000000000001}\n'
