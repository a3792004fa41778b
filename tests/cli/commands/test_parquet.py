"""`ottla produce --input parquet`."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path

import polars
import pyarrow as pa
import pytest
from pyarrow import parquet

from ottla.client import sync
from ottla.client.registry import Schema
from ottla.common.schemas.wire import VALUE_HEADER, frame
from ottla.tables import read_topic
from ottla.toolkit.loading import parquet_input
from ottla.toolkit.loading.input_record import InputRecord
from ottla.toolkit.loading.values import Conversion
from tests.cli.harness import Ottla

NOON = datetime(2026, 5, 4, 12, tzinfo=UTC)


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("OTTLA_BOOTSTRAP", ottla_broker.address)
    monkeypatch.chdir(tmp_path)
    return Ottla(capsys, monkeypatch)


@pytest.fixture
def load(ottla):
    def load(columns, *words, **options):
        parquet.write_table(pa.table(columns), "in.parquet", **options)
        return ottla("produce", "t", "in.parquet", "--input", "parquet", "-q", *words)

    return load


@pytest.mark.slow
@pytest.mark.parametrize(
    ("column", "text"),
    [
        (pa.array([2**64 - 1], pa.uint64()), str(2**64 - 1)),
        (pa.array([Decimal("12345678901234567890.10")]), "12345678901234567890.10"),
        (pa.array([0.1], pa.float32()), "0.1"),
        (pa.array([1], pa.timestamp("ns", "UTC")), '"1970-01-01T00:00:00.000000001Z"'),
        (pa.array([NOON], pa.timestamp("ms", "Europe/Prague")), '"2026-05-04T14:00:00.000+02:00"'),
        (pa.array([-5 * 10**12], pa.timestamp("ms", "Europe/Prague")), '"1811-07-23T15:06:40.000Z"'),
        (pa.array([date(2026, 5, 4)]), '"2026-05-04"'),
        (pa.array([b"\xff"]), '"/w=="'),
        (pa.array(["é"], pa.large_string()).dictionary_encode(), '"é"'),
        (pa.array([[{"a": None}, None]], pa.large_list(pa.struct({"a": "int8"}))), '[{"a":null},null]'),
        (pa.array([{1: True}], pa.map_(pa.int8(), pa.bool_())), '{"1":true}'),
        (pa.array(["[1.10]"], pa.json_()), "[1.10]"),
        (pa.array([None]), "null"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_row_is_a_json_object_that_keeps_its_types(load, ottla_broker, column, text):
    assert load({"x": column}) == (0, "", "")
    assert [record.value.decode() for record in ottla_broker.records("t")] == [f'{{"x":{text}}}']


def test_the_options_in_the_error_leave_out_all_columns_of_an_export_without_metadata(load, ottla_broker):
    columns = {
        "x": [1],
        "_offset": [0],
        "_key": ["a"],
        "_raw_key": pa.array([None], pa.binary()),
        "_raw_key_check": [b"hash"],
    }
    options = load(columns).err.partition("; add ")[2].partition(" (")[0].split()
    assert load(columns, *options) == (0, "", "")
    assert [(one.key, one.value) for one in ottla_broker.records("t")] == [(b"a", b'{"x":1}')]


def test_long_rows_are_converted_a_few_at_a_time(tmp_path, monkeypatch):
    monkeypatch.setattr(parquet_input, "BATCH_BYTES", 3500)
    parquet.write_table(pa.table({"x": [f"{n:1000}" for n in range(10)]}), tmp_path / "in", row_group_size=5)
    reader = parquet_input.ParquetInput(InputRecord("in", None, None), Conversion(), (), keep_partition=False)
    with open(tmp_path / "in", "rb") as file:
        sizes = [len(list(records)) for records in reader.read(file)]
    assert (sum(sizes), max(sizes) <= 3) == (10, True)


def test_sparks_timestamps_do_not_overflow(load, ottla_broker):
    load({"x": [datetime(9999, 12, 31)]}, use_deprecated_int96_timestamps=True, store_schema=False)
    assert ottla_broker.records("t")[0].value == b'{"x":"9999-12-31T00:00:00.000000"}'


def test_a_column_gives_the_key_even_if_it_is_dropped(load, ottla_broker):
    rows = {"id": range(2500), "item": ["tea"] * 2500}
    assert load(rows, "--key-field", "id", "--drop-column", "id", "-H", "a=b", row_group_size=700).code == 0
    expected = [(str(number).encode(), b'{"item":"tea"}', (("a", b"b"),)) for number in range(2500)]
    assert [(record.key, record.value, record.headers) for record in ottla_broker.records("t")] == expected


def test_a_schema_encodes_the_typed_values(load, ottla_broker):
    kinds = {
        "photo": "bytes",
        "price": {"type": "bytes", "logicalType": "decimal", "precision": 22, "scale": 3},
        "at": {"type": "long", "logicalType": "timestamp-millis"},
    }
    fields = [{"name": name, "type": kind} for name, kind in kinds.items()]
    Path("s.avsc").write_text(json.dumps({"type": "record", "name": "Order", "fields": fields}))
    columns = {"photo": [b"\0\xff"] * 2, "price": [Decimal("1234567890123456789.234")] * 2, "at": [NOON, None]}
    result = load(columns, "--schema", "s.avsc", "--registry", ottla_broker.registry_url)
    assert (result.code, "in.parquet, row 2: the value does not match its schema" in result.err) == (1, True)
    load({name: cells[:1] for name, cells in columns.items()}, "--registry", ottla_broker.registry_url)
    rows = read_topic(ottla_broker.address, "t", registry=ottla_broker.registry_url).to_arrow().select(list(kinds))
    assert rows.to_pydict() == {name: values[:1] for name, values in columns.items()}


@pytest.mark.parametrize("values", [[b'{"n":1,"x":"a"}', b'{"n":2,"x":1.10}', b"oops"], [b"tea", b"", b"\xff"]])
def test_an_export_is_produced_again_as_it_was(ottla, ottla_broker, values):
    for topic in ("t", "copy"):
        ottla_broker.create_topic(topic, partitions=2)
    for number, value in enumerate([*values, None]):
        key = f"k{number}" if number else None
        ottla_broker.produce("t", value, key=key, partition=number % 2, headers=[("h", b"\xff"), ("h", None)])
    assert ottla("export", "t", "t.parquet", "--on-error", "column").code == 0
    assert ottla("produce", "copy", "t.parquet", "-i", "parquet", "--keep-partition", "-q") == (0, "", "")
    assert [record[1:] for record in ottla_broker.records("copy")] == [one[1:] for one in ottla_broker.records("t")]


@pytest.mark.parametrize("options", [(), ("--on-error", "column")])
def test_an_export_keeps_the_bytes_of_keys_and_the_quotes_of_strings(ottla, ottla_broker, options):
    for key in ('{"id": 1}', '{"region": "eu",  "id": 2.0}', None):
        ottla_broker.produce("t", '"tea"', key=key)
    assert ottla("export", "t", "t.parquet", *options).code == 0
    assert ottla("produce", "copy", "t.parquet", "-i", "parquet", "-q") == (0, "", "")
    assert [record[1:] for record in ottla_broker.records("copy")] == [one[1:] for one in ottla_broker.records("t")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("values", "options"),
    [
        ([b"19.90", b"20", b"", None], ()),
        ([b"1.10", b"NA"], ("--infer-types",)),
        ([bytes(8)], ("--type", "value=bigint")),
    ],
)
def test_an_export_keeps_the_bytes_of_bare_values(ottla, ottla_broker, values, options):
    for value in values:
        ottla_broker.produce("t", value, key="1.0")
    assert ottla("export", "t", "t.parquet", *options).code == 0
    assert ottla("produce", "copy", "t.parquet", "-i", "parquet", "-q") == (0, "", "")
    assert [(one.key, one.value) for one in ottla_broker.records("copy")] == [(b"1.0", value) for value in values]


def edit(name, cells, *, without=()):
    """Replace a column of the export, as a script would."""
    table = parquet.read_table("t.parquet").drop_columns(list(without))
    parquet.write_table(table.set_column(table.schema.get_field_index(name), name, pa.array(cells)), "t.parquet")


def copied(ottla, ottla_broker, *words):
    result = ottla("produce", "copy", "t.parquet", "-i", "parquet", "-q", *words)
    return result, [(one.key, one.value) for one in ottla_broker.records("copy")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("stored", "options", "cells", "sent"),
    [
        ([b'"ann"', b'"b\\u006fb"'], (), ["x", "bob"], b'"x"'),
        ([b"1.10", b"2.20"], (), [0, 2.2], b"0.0"),
        ([b"1.10", b"2.20"], (), [None, 2.2], b"null"),
        ([b"1.10", b"NA"], ("--infer-types",), [0.5, None], b"0.5"),
        ([b"25.12.2026", b"4.5.2026"], ("--infer-types",), [date(2000, 1, 1), date(2026, 5, 4)], b'"2000-01-01"'),
        ([b"\xff" * 8, bytes(8)], ("--type", "value=bigint"), [7, 0], b"7"),
    ],
)
def test_an_edited_value_is_sent_instead_of_its_stored_bytes(ottla, ottla_broker, stored, options, cells, sent):
    for value in stored:
        ottla_broker.produce("t", value)
    ottla("export", "t", "t.parquet", *options)
    edit("value", cells)
    assert copied(ottla, ottla_broker) == ((0, "", ""), [(None, sent), (None, stored[1])])


def test_an_edited_key_is_sent_instead_of_its_stored_bytes(ottla, ottla_broker):
    for key in ('{"id": "1", "note": ""}', '{"id": "2", "note": ""}', '{"id": "3", "note": "x"}'):
        ottla_broker.produce("t", "tea", key=key)
    ottla("export", "t", "t.parquet", "--infer-types")
    edit("_key", [{"id": 0, "note": None}, {"id": 2, "note": None}, {"id": 3, "note": ""}])
    keys = [key for key, _ in copied(ottla, ottla_broker)[1]]
    assert keys == [b'{"id":0,"note":null}', b'{"id": "2", "note": ""}', b'{"id":3,"note":""}']


@pytest.mark.slow
@pytest.mark.parametrize("has_check", [True, False], ids=["checked", "as-up-to-0.8.0"])
def test_an_edit_of_a_key_with_a_schema_is_seen_without_the_registry(ottla, ottla_broker, has_check):
    with sync.RegistryClient(ottla_broker.registry_url) as registry:
        number = registry.register("t-key", Schema('"string"'))
    stored = [frame(number, b"\x06ann"), frame(number, b"\x06bob")]
    for key in stored:
        ottla_broker.produce("t", "tea", key=key)
    ottla("export", "t", "t.parquet", "--registry", ottla_broker.registry_url)
    edit("_key", ["x", "bob"], without=[] if has_check else ["_raw_key_check"])
    result, records = copied(ottla, ottla_broker)
    assert [key for key, _ in records] == [b"x" if has_check else stored[0], stored[1]]
    assert (result.code, "remove the column _raw_key" in result.err) == (0, not has_check)


@pytest.mark.parametrize("without", [(), ("_raw_check", "_raw_key_check")], ids=["checked", "as-up-to-0.8.0"])
def test_an_edited_row_with_an_error_does_not_send_its_stored_bytes(ottla, ottla_broker, without):
    values = [b'{"name": "ann", "n": "?"}', b'{"name": "bob", "n": "?"}', b'{"name":"eve","n":1}', b"oops"]
    for value in values:
        ottla_broker.produce("t", value)
    ottla("export", "t", "t.parquet", "--on-error", "column", "--type", "n=bigint")
    edit("name", ["x", "bob", "eve", None], without=without)
    assert copied(ottla, ottla_broker)[1] == []
    result, records = copied(ottla, ottla_broker, "--no-strict")
    assert [value for _, value in records] == [b'{"name":"x","n":null}', *values[1:]]
    assert "row 1 has an _error and was edited" in result.err


UNHASHED = ["_raw_check", "_raw_key_check"]
STOCK = {"item": "milk", "qty": "two", "note": "", "cost": "1.50", "at": "9:30", "size": "+2", "tags": [{"n": "1"}]}
STOCK |= {"made": "25.12.2026", "sold": "12/26/2026"}


def export_without_hashes(ottla, ottla_broker, row, *options):
    """Write a file as 0.8.0 did, with given and inferred types and one row that does not fit."""
    ottla_broker.produce("t", json.dumps(row))
    types = ("--type", "qty=bigint", "--type", "size=double", *options)
    assert ottla("export", "t", "t.parquet", "--infer-types", *types, "--on-error", "column").code == 0
    parquet.write_table(parquet.read_table("t.parquet").drop_columns(UNHASHED), "t.parquet")


@pytest.mark.parametrize("is_envelope", [False, True])
def test_an_unedited_row_with_an_error_needs_no_hash_to_be_sent_as_it_was(ottla, ottla_broker, is_envelope):
    fields = [{"field": name, "type": "string"} for name in STOCK if name != "tags"]
    payload = {name: value for name, value in STOCK.items() if name != "tags"}
    row = {"schema": {"type": "struct", "fields": fields}, "payload": payload} if is_envelope else STOCK
    export_without_hashes(ottla, ottla_broker, row)
    assert copied(ottla, ottla_broker) == ((0, "", ""), [(None, json.dumps(row).encode())])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "cells", "without"),
    [
        ("item", ["x"], []),
        ("item", [""], []),
        ("item", pa.nulls(1, pa.string()), []),
        ("item", pa.nulls(1, pa.float64()), []),
        ("cost", [None], []),
        ("cost", pa.nulls(1, pa.float64()), []),
        ("made", pa.nulls(1, pa.float64()), []),
        ("tags", pa.nulls(1, pa.int64()), []),
        ("qty", [2], []),
        ("qty", pa.nulls(1, pa.string()), []),
        ("qty", pa.nulls(1, pa.float64()), []),
        ("tags", [[]], []),
        ("tags", [[{"n": 0}]], []),
        ("item", ["milk"], ["cost"]),
        ("item", ["milk"], ["qty"]),
    ],
)
def test_a_masked_row_with_an_error_needs_no_hash_to_keep_its_original_back(ottla, ottla_broker, name, cells, without):
    export_without_hashes(ottla, ottla_broker, STOCK)
    edit(name, cells, without=without)
    result, ((_, value),) = copied(ottla, ottla_broker, "--no-strict")
    assert (b"two" in value, "was edited" in result.err) == (False, True)


def test_a_decimal_with_too_many_digits_is_no_edit(ottla, ottla_broker):
    row = STOCK | {"price": "1.255", "qty": "2"}
    export_without_hashes(ottla, ottla_broker, row, "--type", "price=decimal(9,2)")
    assert copied(ottla, ottla_broker) == ((0, "", ""), [(None, json.dumps(row).encode())])


@pytest.mark.parametrize("size", ["1", "big"])
def test_a_null_that_may_be_a_mask_or_a_second_misfit_is_reported(ottla, ottla_broker, size):
    export_without_hashes(ottla, ottla_broker, {"item": "milk", "qty": "two", "size": size})
    edit("size", pa.nulls(1, pa.float64()))
    result, _ = copied(ottla, ottla_broker)
    assert (result.code, "remove the column _raw" in result.err) == (0, True)


def export_sparse(ottla, ottla_broker, shape, *options, objects=('{"a":1}', '{"b":2}', "{}", "null")):
    values = [(shape % one).encode() for one in objects]
    for value in values:
        ottla_broker.produce("t", value)
    assert ottla("export", "t", "t.parquet", "-q", *options) == (0, "", "")
    return [(None, value) for value in values]


@pytest.mark.parametrize(
    ("shape", "options"),
    [
        ('{"m":%s,"full":{"a":null}}', ()),
        ('{"o":{"m":%s,"note":null}}', ("--infer-types",)),
        ('{"lines":[{"m":[%s]},{"n":1},null]}', ()),
        ("[%s]", ()),
        ('{"m":{"k":%s}}', ("--type", "m=map")),
        ('{"m":%s}', ("--on-error", "column", "--type", "m.b=date")),
    ],
)
def test_a_sparse_object_is_loaded_with_only_its_own_names(ottla, ottla_broker, shape, options):
    records = export_sparse(ottla, ottla_broker, shape, *options)
    assert copied(ottla, ottla_broker) == ((0, "", ""), records)


def test_a_sparse_object_stays_a_struct_and_keeps_its_mark_through_an_edit(ottla, ottla_broker):
    export_sparse(ottla, ottla_broker, '{"id":1,"m":%s}')
    assert parquet.read_table("t.parquet").schema == read_topic(ottla_broker.address, "t").schema
    assert polars.read_parquet("t.parquet")["m"][0] == {"a": 1, "b": None}
    edit("id", [0] * 4)
    assert copied(ottla, ottla_broker)[1][0] == (None, b'{"id":0,"m":{"a":1}}')


def test_a_name_that_is_both_null_and_absent_keeps_its_nulls_if_that_is_confirmed(ottla, ottla_broker):
    export_sparse(ottla, ottla_broker, '{"m":%s}', objects=['{"a":null}', '{"b":2}'])
    assert copied(ottla, ottla_broker)[0].code == 1
    result, records = copied(ottla, ottla_broker, "--no-strict", "--key-field", "m.b")
    assert records == [(None, b'{"m":{"a":null}}'), (b"2", b'{"m":{"a":null,"b":2}}')]
    assert (result.code, result.err.count("--type m=map")) == (0, 1)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["AVRO", "JSON"])
def test_a_sparse_object_is_encoded_with_only_its_own_names(ottla, ottla_broker, kind):
    export_sparse(ottla, ottla_broker, '{"m":%s}', objects=['{"a":1}', '{"b":2}'])
    avro = avro_record("Cart", m={"type": "map", "values": "long"})
    nullable = {"type": "object", "properties": {"m": {"properties": {"b": {"type": ["integer", "null"]}}}}}
    schema = Schema(json.dumps(avro if kind == "AVRO" else nullable), kind)
    with sync.RegistryClient(ottla_broker.registry_url) as registry:
        expected = frame(registry.register("s", schema), registry.parse(schema).encode({"m": {"a": 1}}))
    result, records = copied(ottla, ottla_broker, "--subject", "s", "--registry", ottla_broker.registry_url)
    assert (result.code, records[0]) == (0, (None, expected))


def test_an_export_that_has_lost_its_metadata_does_not_send_edited_values_as_a_field(ottla, ottla_broker):
    ottla_broker.produce("t", '"ann"')
    ottla("export", "t", "t.parquet")
    polars.read_parquet("t.parquet").with_columns(value=polars.lit("x")).write_parquet("t.parquet")
    ((_, value),) = copied(ottla, ottla_broker, "--no-strict")[1]
    assert (json.loads(value)["value"], json.loads(value)["_raw"]) == ("x", None)


def test_another_tools_raw_bytes_are_not_removed_in_silence(load):
    columns = {"_offset": [5], "id": [1]}
    raw = [b'{"id": 1, "note": "only here"}']
    result = load({**columns, "_raw": raw})
    assert (result.code, result.err.count("_raw is sent as null")) == (1, 1)
    assert "is sent as null" not in load({**columns, "raw": raw}).err


def test_an_export_of_version_0_6_0_is_produced(ottla, ottla_broker):
    file = Path(__file__).parents[2] / "toolkit/tables/exported-by-0.6.0.parquet"
    ottla("topics", "create", "t", "--config", "retention.ms=-1")
    assert ottla("produce", "t", str(file), "-i", "parquet", "-q") == (0, "", "")
    assert [(one.key, one.value, one.headers, one.timestamp_ms) for one in ottla_broker.records("t")] == [
        (b'{"id":1,"region":null}', b'{"n":1,"x":1.10,"z":null}', (("h", b"\xff"),), 1_777_896_000_000),
        (b'{"id":2,"region":"eu"}', b'{"n":2,"x":"a","z":null}', (), 1_777_896_000_001),
        (b'{"id":1,"region":null}', None, (), 1_777_896_000_002),
        (b'{"id": 3}', b"oops", (), 1_777_896_000_003),
    ]


def avro_record(name, /, **fields):
    return {"type": "record", "name": name, "fields": [{"name": key, "type": kind} for key, kind in fields.items()]}


NANOS = {"type": "long", "logicalType": "timestamp-nanos"}
CONNECT_DECIMAL = {"connect.name": "org.apache.kafka.connect.data.Decimal", "connect.parameters": {"scale": "2"}}
BRANCHES = ["null", "int", "long", "string", "bytes", {"type": "map", "values": "long"}, avro_record("A", at=NANOS)]
AVRO = avro_record(
    "Row",
    mixed={"type": "array", "items": BRANCHES},
    local=["null", {"type": "long", "logicalType": "local-timestamp-nanos"}],
    never={"type": "long", "logicalType": "timestamp-millis"},
    day={"type": "int", "connect.name": "io.debezium.time.Date"},
    price={"type": "bytes", **CONNECT_DECIMAL},
    amount=avro_record("io.debezium.data.VariableScaleDecimal", scale="int", value="bytes"),
    ratio="float",
    parent=["null", "Row"],
)
AVRO_VALUE = {
    "mixed": [None, 1, ("long", 1), "\xff", b"\xff", ("map", {"long": 1}), ("A", {"at": 1})],
    "local": 1_700_000_000_123_456_789,
    "never": 2**63 - 1,
    "day": 20_000,
    "price": b"\x07\xc6",
    "amount": {"scale": 1, "value": b"\xa2"},
    "ratio": float("-inf"),
    "parent": None,
}
PROTO = """syntax = "proto3"; import "google/protobuf/duration.proto"; import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
message Row {
  enum State { NEW = 0; } State state = 1; repeated google.protobuf.Duration took = 2; map<bool, bytes> files = 3;
  oneof one { uint64 id = 4; google.protobuf.Value any = 5; } google.protobuf.Timestamp at = 6; float ratio = 7;
}"""
PROTO_VALUE = {"state": 7, "took": ["-1.000000001s", "10s"], "files": {"true": "/w=="}, "id": 2**64 - 1}
PROTO_VALUE |= {"at": "2026-05-04T12:00:00.000000001Z", "ratio": "NaN"}
ITEM = {"type": "object", "properties": {"a": {"type": "string"}, "b": {"type": ["integer", "null"]}}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "schema", "values"),
    [
        ("AVRO", AVRO, [AVRO_VALUE, AVRO_VALUE | {"parent": AVRO_VALUE | {"never": NOON}}]),
        ("AVRO", ["long", "string", avro_record("A", n="int")], [1, "1", {"n": 1}]),
        ("AVRO", ["int", "long", "string"], [1, ("long", 1), "1"]),
        ("PROTOBUF", PROTO, [PROTO_VALUE, {}]),
        ("JSON", {"type": "array", "items": ITEM}, [[{"a": "x", "b": None}, {"b": 1}]]),
    ],
    ids=["avro", "union", "scalars", "protobuf", "json"],
)
def test_an_export_is_produced_with_its_own_schema(ottla, ottla_broker, kind, schema, values):
    schema = Schema(schema if kind == "PROTOBUF" else json.dumps(schema), kind)
    with sync.RegistryClient(ottla_broker.registry_url) as registry:
        number, parsed = registry.register("t-value", schema), registry.parse(schema)
    written = [frame(number, parsed.encode(value, from_json=kind == "PROTOBUF")) for value in values]
    for value in written:
        ottla_broker.produce("t", value)
    words = ("--registry", ottla_broker.registry_url, "-q")
    assert ottla("export", "t", "t.parquet", *words) == (0, "", "")
    assert ottla("produce", "copy", "t.parquet", "-i", "parquet", "--subject", "t-value", *words) == (0, "", "")
    assert [record.value for record in ottla_broker.records("copy")] == written


@pytest.mark.parametrize(("format", "is_kept"), [("bytes", True), ("json", False)])
def test_the_header_that_names_a_schema_stays_with_unchanged_bytes(ottla, ottla_broker, format, is_kept):
    headers = ((VALUE_HEADER, b"\1" + bytes(16)),)
    ottla_broker.produce("t", '{"n":1}', headers=headers)
    assert ottla("export", "t", "t.parquet", "--value-format", format).code == 0
    assert ottla("produce", "copy", "t.parquet", "-i", "parquet", "-q") == (0, "", "")
    assert [(one.value, one.headers) for one in ottla_broker.records("copy")] == [(b'{"n":1}', headers * is_kept)]


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        (["--drop-column", "nope"], 1, "there is no field 'nope' to drop; the file has x"),
        (["--drop-column", "x"], 1, "no column is left"),
        (["--key-field", "nope"], 1, "in.parquet, row 1: there is no field 'nope'"),
        (["--keep-partition"], 1, "requires a file of `ottla export`"),
        (["--separator", ";"], 2, "require --input csv"),
        (["--null", "x"], 2, "cannot be used with --input parquet"),
    ],
)
def test_an_option_that_cannot_apply_is_refused(load, words, code, message):
    result = load({"x": [1]}, *words)
    assert (result.code, message in result.err) == (code, True)


@pytest.mark.parametrize("content", [b"", b"id,item\n1,tea\n", b"PAR1" + bytes(100) + b"PAR1"])
def test_another_kind_of_file_is_refused(ottla, ottla_broker, content):
    Path("in.parquet").write_bytes(content)
    result = ottla("produce", "t", "in.parquet", "--input", "parquet")
    assert (result.code, "in.parquet: " in result.err, ottla_broker.records("t")) == (1, True, [])


def test_parquet_that_is_read_as_lines_is_doubted(ottla):
    parquet.write_table(pa.table({"x": [1]}), "in.parquet")
    result = ottla("produce", "t", "in.parquet", "--input", "lines")
    assert (result.code, "with --input parquet" in result.err) == (1, True)
