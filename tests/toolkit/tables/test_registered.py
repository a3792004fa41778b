"""Avro, Protobuf and JSON values that name their schemas."""

import json
import struct
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import pyarrow as pa
import pytest

from ottla.client import sync
from ottla.client.registry import RegistryClient, RegistrySerializer, RegistrySettings, RegistryUnavailable, Schema
from ottla.common.schemas.wire import frame, frame_in_header
from ottla.tables import RecordMismatch, TableError, read_topic
from ottla.toolkit.tables.columns import JSON
from tests.cli.harness import Ottla
from tests.client.registry.scripted import scripted_registry

NOON = datetime(2026, 5, 4, 12, tzinfo=UTC)


@pytest.fixture
def register(ottla_broker):
    """Register a schema, and return the function that encodes its values."""
    with sync.RegistryClient(ottla_broker.registry_url) as registry:
        registry.set_compatibility("NONE")

        def register(schema, subject="t-value"):
            number, parsed = registry.register(subject, schema), registry.parse(schema)
            return lambda value, **options: frame(number, parsed.encode(value, **options))

        yield register


@pytest.fixture
def read(ottla_broker, fill):
    return lambda **options: read_topic(ottla_broker.address, "t", **{"registry": ottla_broker.registry_url, **options})


def record(name="Order", /, **fields):
    described = [
        {"name": key, **(one if "default" in one or "aliases" in one else {"type": one})} for key, one in fields.items()
    ]
    return {"type": "record", "name": name, "fields": described}


def avro(**fields):
    return Schema(json.dumps(record(**fields)))


def logical(kind, name, **more):
    return {"type": kind, "logicalType": name, **more}


def fields_of(table):
    return [{name: value for name, value in row.items() if name[0] != "_"} for row in table.to_arrow().to_pylist()]


def test_avros_types_become_arrows(register, fill, read):
    point = record("Point", x="int")
    cases = {
        "small": ("float", 0.5, pa.float32()),
        "big": ("long", 2**63 - 1, pa.int64()),
        "note": (["null", "string"], None, pa.string()),
        "state": ({"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}, "PAID", pa.string()),
        "hash": ({"type": "fixed", "name": "Hash", "size": 2}, b"\0\xff", pa.binary()),
        "price": (logical("bytes", "decimal", precision=9, scale=2), Decimal("-19.90"), pa.decimal128(9, 2)),
        "wide": (logical("bytes", "decimal", precision=64, scale=1), Decimal("1" * 37 + ".1"), pa.decimal128(38, 1)),
        "day": (logical("int", "date"), date(1969, 12, 31), pa.date32()),
        "opens": (logical("int", "time-millis"), time(8, 30), pa.time32("ms")),
        "at": (logical("long", "timestamp-micros"), NOON, pa.timestamp("us", "UTC")),
        "local": (logical("long", "local-timestamp-millis"), datetime(2026, 5, 4), pa.timestamp("ms")),
        "first": (point, {"x": 1}, pa.struct({"x": "int32"})),
        "others": ({"type": "array", "items": "Point"}, [{"x": 2}], pa.list_(pa.struct({"x": "int32"}))),
    }
    value = {name: case[1] for name, case in cases.items()}
    fill(register(avro(**{name: case[0] for name, case in cases.items()}))(value))
    assert fields_of(table := read()) == [value]
    assert table.schema.types[: len(cases)] == [case[2] for case in cases.values()]


def test_a_mixed_union_is_a_struct_of_its_branches(register, fill, read):
    encode = register(avro(x=["null", "long", "string", {"type": "map", "values": "int"}]))
    fill(*(encode({"x": value}) for value in (None, 1, "1", {"a": 1})))
    empty = dict.fromkeys(("long", "string", "map"))
    expected = [None, empty | {"long": 1}, empty | {"string": "1"}, empty | {"map": [("a", 1)]}]
    assert [row["x"] for row in fields_of(read())] == expected


def test_a_recursive_field_is_json_text(register, fill, read):
    encode = register(avro(id="int", parent=["null", "Order"], nothing={"type": "array", "items": "null"}))
    first = {"id": 1, "parent": None, "nothing": []}
    fill(encode({"id": 2, "parent": first, "nothing": [None]}))
    assert fields_of(read()) == [{"id": 2, "parent": '{"id":1,"parent":null,"nothing":[]}', "nothing": "[null]"}]


def test_data_that_would_recurse_or_loop_without_limit_is_reported(register, fill, column):
    prefix = register(avro(parent=["null", "Order"], nothing={"type": "array", "items": "null"}))(
        {"nothing": [], "parent": None}
    )[:5]
    fill(prefix + b"\2" * 500_000, prefix + b"\0" + b"\xfe" * 8 + b"\1")
    deep, many = column("_error", on_error="column")
    assert "levels deep" in deep
    assert "too many values" in many


def test_older_versions_get_the_latests_names_and_defaults_and_keep_their_fields(register, fill, read):
    old = register(avro(id="int", name="string", fax="string", kind="int", ship=record("Ship", zip="int")))
    new = register(
        avro(
            id="long",
            customer={"type": "string", "aliases": ["name"]},
            currency={"type": "string", "default": "EUR"},
            kind="string",
            ship=record("Ship", zip="int", fee={"type": logical("int", "date"), "default": 1}),
        )
    )
    ship = {"zip": 2, "fee": date(2026, 5, 4)}
    fill(
        old({"id": 1, "name": "ann", "fax": "123", "kind": 7, "ship": {"zip": 1}}),
        None,
        new({"id": 2**40, "customer": "bob", "currency": "CZK", "kind": "7", "ship": ship}),
    )
    first, tombstone, last = fields_of(table := read())
    earlier_ship = {"zip": 1, "fee": date(1970, 1, 2)}
    assert first == {"id": 1, "customer": "ann", "currency": "EUR", "kind": "7", "ship": earlier_ship, "fax": "123"}
    assert set(tombstone.values()) == {None}
    assert last == {"id": 2**40, "customer": "bob", "currency": "CZK", "kind": '"7"', "ship": ship, "fax": None}
    assert table.schema.field("kind").type == JSON


def test_a_version_outside_the_sample_does_not_lose_a_field(register, fill, read):
    rare, usual = register(avro(id="int", fax="string")), register(avro(id="int"))
    fill(*[usual({"id": 1})] * 20, rare({"id": 2, "fax": "123"}), *[usual({"id": 1})] * 20)
    with pytest.raises(RecordMismatch, match="offset 20: the value does not fit: fax: the table has no such field"):
        read(sample=10).to_arrow()


def test_an_empty_topic_has_the_columns_of_its_subject(register, read):
    register(avro(id="int"))
    assert read().schema.names[0] == "id"


def test_a_corrupt_record_is_reported_and_shifts_no_other(register, fill, read):
    encode = register(avro(name="string"))
    good = encode({"name": "ann"})
    fill(good, good[:-1], good + b"\0", good[:5], good, frame(999, b""), b"plain", good[:-1] + b"\xff", good)
    rows = read(on_error="column").to_arrow().to_pydict()
    assert rows["name"] == ["ann", None, None, None, "ann", None, None, None, "ann"]
    problems = ["truncated", "left over", "truncated", "no schema 999", "no schema id", "not valid UTF-8"]
    assert all(text in error for text, error in zip(problems, filter(None, rows["_error"]), strict=True))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("stored", "fitting", "unfit", "kind"),
    [
        ("long", 1, 2**40, pa.int32()),
        ("long", 1, 2**53 + 1, pa.float64()),
        ("long", 1, 100, pa.decimal128(3, 1)),
        (logical("long", "timestamp-millis"), NOON, NOON + timedelta(milliseconds=1), pa.timestamp("s", "UTC")),
        (["null", logical("long", "timestamp-millis")], None, NOON, pa.timestamp("ms")),
        (["null", "double"], None, 0.1, pa.float32()),
    ],
)
def test_a_given_type_takes_only_what_it_holds_exactly(register, fill, column, stored, fitting, unfit, kind):
    encode = register(avro(x=stored))
    fill(encode({"x": fitting}), encode({"x": unfit}))
    options = {"schema": pa.schema({"x": kind}), "on_error": "column"}
    assert column("x", **options) == [fitting, None]
    assert list(map(bool, column("_error", **options))) == [False, True]


def test_a_decimal_with_more_digits_than_its_type_is_reported(register, fill, column):
    prefix = register(avro(x=logical("bytes", "decimal", precision=3, scale=1)))({"x": Decimal(1)})[:5]
    fill(prefix + b"\4" + (1234).to_bytes(2))
    assert "out of its column's range" in column("_error", on_error="column")[0]


@pytest.mark.slow
@pytest.mark.parametrize("index", [b"\1", b"\3"])
@pytest.mark.parametrize("kind", [{"type": "enum", "name": "E", "symbols": ["A", "B"]}, ["null", "int"]])
def test_a_negative_index_is_corrupt(register, fill, column, kind, index):
    is_union = isinstance(kind, list)
    prefix = register(avro(x=kind))({"x": None if is_union else "A"})[:5]
    fill(prefix + index + b"\x0e" * (is_union and index == b"\1"))
    assert "there is no" in column("_error", on_error="column")[0]


def test_debeziums_avro_has_dates_and_decimals(register, fill, read):
    def named(kind, name):
        return {"type": kind, "connect.name": f"io.debezium.time.{name}"}

    variable = record("io.debezium.data.VariableScaleDecimal", scale="int", value="bytes")
    tiny = logical("bytes", "decimal", precision=50, scale=40)
    encode = register(
        avro(day=named("int", "Date"), at=named("long", "MicroTimestamp"), n=["null", variable], tiny=tiny)
    )
    usual = {"day": 1, "at": 1, "n": {"scale": 1, "value": b"\x5e"}, "tiny": Decimal("1e-40")}
    fill(*[encode(usual)] * 10, encode(usual | {"n": {"scale": 3, "value": b"\xff"}}), *[encode(usual)] * 10)
    rows = fields_of(read(sample=1, types={"tiny": "double"}))
    at = datetime(1970, 1, 1, 0, 0, 0, 1)
    assert rows[0] == {"day": date(1970, 1, 2), "at": at, "n": Decimal("9.4"), "tiny": 1e-40}
    assert rows[10]["n"] == Decimal("-0.001")


@pytest.mark.slow
def test_a_message_with_an_extension_range_has_columns(register, fill, read):
    text = """syntax = "proto2"; message Stop { optional int32 delay = 1; extensions 1000 to 1999; }
    extend Stop { optional string track = 1001; }"""
    fill(*map(register(Schema(text, "PROTOBUF")), values := [{"delay": 5}, {"delay": 6, "[track]": "A"}]))
    assert fields_of(read()) == [{"[track]": None} | value for value in values]


def test_keys_and_values_need_not_be_records(register, fill, read):
    fill((register(Schema('"long"'), "t-key")(7), register(Schema('"bytes"'))(b"\2a")))
    assert read().to_arrow().select(["_key", "value"]).to_pylist() == [{"_key": 7, "value": b"\2a"}]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("layout", "kind", "first"),
    [(">q", "bigint", 2**24), (">q", "long", 4 * 10**8), (">i", "integer", -1), (">d", "double", 0.5)],
)
def test_javas_numbers_are_no_schema_ids_and_can_be_given_their_type(register, fill, read, layout, kind, first):
    register(avro(id="int"))
    numbers = [first, first + 1, first + 2]
    packed = [struct.pack(layout, number) for number in numbers]
    fill(*zip(packed, packed, strict=True))
    assert read(columns=["_key"]).to_arrow()["_key"].to_pylist() == packed
    table = read(types={"_key": kind, "value": kind}).to_arrow()
    assert table["_key"].to_pylist() == table["value"].to_pylist() == numbers


def test_debeziums_times_can_be_read_as_their_counts(register, fill, read):
    day = {"type": "int", "connect.name": "io.debezium.time.Date"}
    at = {"type": "long", "connect.name": "io.debezium.time.MicroTimestamp"}
    fill(register(avro(day=day, at=at))(counts := {"day": 20_000, "at": 10**15}))
    assert fields_of(read(schema=pa.schema({"day": pa.int32(), "at": pa.int64()}))) == [counts]
    assert fields_of(read(types={"day": "bigint", "at": "bigint"})) == [counts]


def test_a_string_that_does_not_fit_its_given_type_leaves_the_other_fields(register, fill, read):
    encode = register(avro(age="string", fare="int"))
    fill(*[encode({"age": age, "fare": 1}) for age in ("20", "", "unknown")])
    rows = read(types={"age": "double"}, on_error="column").to_arrow().to_pydict()
    assert (rows["age"], rows["fare"]) == ([20, None, None], [1, 1, 1])
    assert list(map(bool, rows["_error"])) == [False, False, True]


PROTO = """syntax = "proto3"; package shop;
import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto";
import "google/protobuf/struct.proto";
message Other {}
message Order {
  enum State { NEW = 0; PAID = 1; }
  message Line { string item = 1; }
  uint64 id = 1; State state = 2; optional string note = 3; repeated Line lines = 4; map<int32, bytes> files = 5;
  google.protobuf.Timestamp at = 6; google.protobuf.Int32Value count = 7; google.protobuf.Struct extra = 8;
  Order parent = 9; %s
}"""


def test_protobufs_types_become_arrows_in_all_versions(register, fill, read):
    old, new = (register(Schema(PROTO % more, "PROTOBUF")) for more in ("", "bool gift = 10;"))
    order = {"id": str(2**64 - 1), "state": "PAID", "lines": [{"item": "tea"}], "files": {"1": "/w=="}, "count": 0}
    order |= {"at": "1970-01-01T00:00:01.000000001Z", "extra": {"a": "b"}, "parent": {"id": "1"}}
    fill(old(order, from_json=True, message="Order"), new({"state": 7, "gift": True}, message="Order"))
    table = read().to_arrow()
    assert table["at"].cast(pa.int64()).to_pylist() == [10**9 + 1, None]
    rows = table.to_pydict()
    assert (rows["id"], rows["state"], rows["note"]) == ([2**64 - 1, 0], ["PAID", "7"], [None, None])
    assert (rows["lines"], rows["files"]) == ([[{"item": "tea"}], []], [[(1, b"\xff")], []])
    assert (rows["count"], rows["extra"], rows["gift"]) == ([0, None], ['{"a":"b"}', None], [None, True])
    assert json.loads(rows["parent"][0])["id"] == "1"


def test_protobuf_that_cannot_be_held_whole_is_reported(register, fill, column):
    encode = register(Schema(PROTO % "", "PROTOBUF"))
    good = encode({"id": 1}, message="Order")
    early = encode({"at": datetime(1, 1, 1, tzinfo=UTC)}, message="Order")
    fill(good, good + b"\x78\1", good[:-1], good[:5] + b"\2\x10", early)
    errors = column("_error", on_error="column")
    problems = ["fields that its schema lacks", "not a valid shop.Order", "no message with the indexes", "range"]
    assert errors[0] is None
    assert all(text in error for text, error in zip(problems, errors[1:], strict=True))


def test_a_header_may_name_the_schema(ottla_broker, register, column):
    payload = register(Schema('{"type": "object"}', "JSON"))({"n": 1})[5:]
    with sync.RegistryClient(ottla_broker.registry_url) as registry:
        value, header = frame_in_header(registry.version("t-value").guid, payload, "JSON")
    ottla_broker.produce("t", value, headers=[header])
    assert column("n") == [1]


def test_a_missing_or_unreachable_registry_is_not_blamed_on_the_records(register, fill, read):
    fill(register(avro(id="int"))({"id": 1}))
    with pytest.raises(TableError, match="the values of 't' name schemas; give a registry"):
        read(registry=None)
    with pytest.raises(RegistryUnavailable):
        read(registry=RegistryClient("http://127.0.0.1:1", settings=RegistrySettings(max_retries=0)), on_error="column")


def json_schema(**properties):
    return Schema(json.dumps({"type": "object", "properties": properties}), "JSON")


def test_a_table_has_every_field_of_its_records_json_schemas(register, fill, read):
    lines = {"type": "array", "items": {"type": "object", "properties": {"kg": {"type": ["number", "null"]}}}}
    shipped = json_schema(cents={"type": "integer"}, price={"type": "string"}, lines=lines, parent={"$ref": "#"})
    fill(register(shipped, "t-Shipped")({}), register(json_schema(n={"type": "number"}), "t-Scanned")({"n": 1}))
    table = read().to_arrow()
    assert dict(zip(table.schema.names[:5], table.schema.types, strict=False)) == {
        "n": pa.int64(),  # the values decide
        "cents": pa.int64(),
        "price": JSON,  # as any field that is always null
        "lines": pa.list_(pa.struct({"kg": pa.float64()})),
        "parent": JSON,
    }


def test_a_declared_field_gets_its_type_from_values_outside_the_sample(register, fill, read):
    encode = register(json_schema(n={"type": "number"}, o={"properties": {"a": {"type": "string"}}}))
    assert read().schema.names[:2] == ["n", "o"]  # of the empty topic
    fill(*[encode({})] * 10, encode({"n": 2**53 + 1, "o": {"further": 1}}), *[encode({})] * 10)
    assert fields_of(read(sample=1))[10] == {"n": 2**53 + 1, "o": {"further": 1, "a": None}}


def test_a_schema_that_declares_billions_of_fields_is_cut_short(register, fill, read):
    levels = {f"l{at}": {"properties": {name: {"$ref": f"#/$defs/l{at + 1}"} for name in "abcd"}} for at in range(15)}
    fill(register(Schema(json.dumps({"$ref": "#/$defs/l0", "$defs": levels | {"l15": {}}}), "JSON"))({}))
    assert read().to_arrow().schema.names[:4] == list("abcd")


def test_a_declared_double_is_no_amount_even_if_types_are_inferred_on_request(
    ottla_broker, fill, register, capsys, monkeypatch
):
    fill(register(avro(weight="double", price="string"))({"weight": 0.5, "price": "12"}))
    options = ("--infer-types", "--csv", "-b", ottla_broker.address, "--registry", ottla_broker.registry_url)
    result = Ottla(capsys, monkeypatch)("sql", "select typeof(weight), typeof(price) from t", *options)
    assert result.out.splitlines()[1] == "DOUBLE,BIGINT"


def object_of(*required, **properties):
    return {"type": "object", "properties": properties, "required": list(required)}


def schema_of(document):
    return Schema(json.dumps(document), "JSON")


def test_a_json_record_gets_the_defaults_of_the_fields_that_its_schema_lacks(register, fill, read):
    number, flag = {"type": "integer"}, {"type": "boolean", "default": False}
    old = object_of("kwh", kwh=number, note={"type": "string"}, parts={"type": "array", "items": object_of(n=number)})
    fill(*map(register(schema_of(old)), [{"kwh": 1, "parts": [{"n": 1}]}, {"kwh": 2, "estimated": True}]))
    parts = {"type": "array", "items": object_of(n=number, unit={"type": "string", "default": "kg"})}
    new = object_of("kwh", kwh=number, note={"type": "string", "default": "none"}, parts=parts, estimated=flag)
    fill(register(schema_of(new))({"kwh": 3}))
    assert fields_of(read()) == [
        {"kwh": 1, "note": None, "parts": [{"n": 1, "unit": "kg"}], "estimated": False},
        {"kwh": 2, "note": None, "parts": None, "estimated": True},
        {"kwh": 3, "note": None, "parts": None, "estimated": None},
    ]


@pytest.mark.parametrize("is_tagged", [True, False])
def test_only_the_model_of_a_union_that_has_gained_a_field_gets_its_default(register, fill, read, is_tagged):
    def event(name, **more):
        if is_tagged:
            return object_of(kind={"const": name}, **more)
        return object_of(name, kind={"type": "string"}, **{name: {"type": "integer"}}, **more)

    encode = register(schema_of({"anyOf": [event("paid"), event("sent")]}))
    fill(encode({"kind": "paid", "paid": 1}), encode({"kind": "sent", "sent": 1}))
    register(schema_of({"anyOf": [event("paid", currency={"default": "EUR"}), event("sent")]}))
    assert [row["currency"] for row in fields_of(read())] == ["EUR", None]


def test_a_recursive_schema_gives_its_defaults_too(register, fill, read):
    fill(register(schema_of(object_of(reply={"$ref": "#"})))({"reply": {}}))
    register(schema_of(object_of(reply={"$ref": "#"}, likes={"default": 0})))
    (row,) = fields_of(read())
    assert (row["likes"], row["reply"]["likes"]) == (0, 0)


def order_of(kind, name="Order", **defaults):
    """Return a named schema with the field `id`, and a number for each default."""
    if kind == "AVRO":
        added = {field: {"type": "int", "default": value} for field, value in defaults.items()}
        return Schema(json.dumps(record(name, id="int", **added) | {"namespace": "shop"}))
    added = {field: {"type": "integer", "default": value} for field, value in defaults.items()}
    return schema_of(object_of(id={"type": "integer"}, **added) | {"title": f"shop.{name}"})


@pytest.mark.parametrize("kind", ["AVRO", "JSON"])
@pytest.mark.parametrize("prefix", ["shop.", "t-shop."], ids=["record", "topic_record"])
def test_a_record_gets_the_defaults_of_the_subject_that_is_named_after_it(register, fill, read, kind, prefix):
    for name in ("Order", "Refund"):
        fill(register(order_of(kind, name), prefix + name)({"id": 1}))
    register(order_of(kind, quantity=1), prefix + "Order")
    assert fields_of(read()) == [{"id": 1, "quantity": 1}, {"id": 1, "quantity": None}]


@pytest.mark.parametrize("kind", ["AVRO", "JSON"])
def test_a_subject_that_only_has_the_records_name_gives_no_defaults(register, fill, read, kind):
    fill(register(order_of(kind), "chosen")({"id": 1}))
    register(order_of(kind, quantity=1), "shop.Order")
    assert fields_of(read()) == [{"id": 1}]


def test_the_topics_own_subject_comes_before_that_of_another_topics_producer(register, fill, read):
    for subject, quantity in (("t-value", 1), ("shop.Order", 2)):
        encode = register(order_of("JSON"), subject)
        register(order_of("JSON", quantity=quantity), subject)
    fill(encode({"id": 1}))
    assert fields_of(read()) == [{"id": 1, "quantity": 1}]


@pytest.mark.parametrize("subject", ["t-value", "shop.Order"])
def test_a_latest_json_schema_that_cannot_be_parsed_does_not_stop_a_read_of_older_records(fill, read, subject):
    own = {"schemaType": "JSON", "schema": order_of("JSON").text}
    latest = own | {"schema": '{"$ref": "address.json"}'}  # other registries accept a reference that they lack
    routes = {
        "/schemas/ids/1": (200, own),
        f"/subjects/{subject}": (200, own | {"subject": subject, "id": 1, "version": 1}),
        f"/subjects/{subject}/versions/latest": (200, latest | {"subject": subject, "id": 2, "version": 2}),
    }
    fill(frame(1, b'{"id": 1}'))
    with scripted_registry(routes) as server:
        assert fields_of(read(registry=server.url)) == [{"id": 1}]
        assert f"/subjects/{subject}/versions/latest" in server.paths


@pytest.mark.parametrize("title", ["", "An order / a refund", ":.x:", "a" * 2000, "a\nb", "__GLOBAL"], ids=len)
def test_a_title_need_not_be_the_name_of_a_subject(register, fill, read, title):
    fill(register(schema_of(object_of(id={"type": "integer"}) | {"title": title}), "chosen")({"id": 1}))
    assert fields_of(read()) == [{"id": 1}]


@pytest.mark.parametrize("strategy", ["topic", "record", "topic_record"])
def test_an_old_record_gets_the_empty_list_of_a_models_factory(ottla_broker, read, strategy):
    pydantic = pytest.importorskip("pydantic", reason="`make test-lowest` and `make test-newest` run without it")
    old = pydantic.create_model("Order", id=int)
    new = pydantic.create_model("Order", id=int, tags=(list[str], pydantic.Field(default_factory=list)))
    for model, value in ((old, {"id": 1}), (new, {"id": 2, "tags": ["test"]})):
        serializer = RegistrySerializer(RegistryClient(ottla_broker.registry_url), model, strategy=strategy)
        with sync.Producer(ottla_broker.address, value_serializer=serializer) as producer:
            producer.send("t", value, partition=0)
    assert fields_of(read()) == [{"id": 1, "tags": []}, {"id": 2, "tags": ["test"]}]
