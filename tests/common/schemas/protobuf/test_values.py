"""Encoding and decoding of records."""

import json
from datetime import UTC, datetime, timedelta
from functools import reduce

import pytest
from google.protobuf import descriptor_pool, json_format, message_factory, timestamp_pb2
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from ottla.common.schemas.json_text import load_value
from ottla.common.schemas.model import InvalidValue
from ottla.common.schemas.protobuf.schema import parse, source_of
from tests.support.protobuf import PROTO2, PROTO3, schema

IMPORTS = "".join(
    f'import "google/protobuf/{name}.proto";'
    for name in ("any", "duration", "field_mask", "struct", "timestamp", "wrappers")
)
TEXT = f"""{PROTO3} package shop; {IMPORTS}
message Order {{
  int32 item_count = 1; uint64 id = 2; float ratio = 3; double total = 4; bool paid = 5; string note = 6;
  bytes blob = 7; State state = 8; repeated Line lines = 9; map<bool, sint64> flags = 10; map<int32, Line> by_id = 11;
  optional int32 rank = 12; oneof payment {{ string card = 13; Line cash = 14; }} Order parent = 15;
  message Line {{ string sku = 1; }}
  enum State {{ NEW = 0; SENT = 1; }}
}}
message Known {{
  google.protobuf.Timestamp at = 1; google.protobuf.Duration took = 2; google.protobuf.Int64Value count = 3;
  google.protobuf.Struct extra = 4; google.protobuf.Value nothing = 5; google.protobuf.Any detail = 6;
  google.protobuf.FieldMask mask = 7;
}}"""

ORDER = {
    "item_count": -3,
    "id": 2**64 - 1,
    "ratio": 0.1,
    "total": float("-inf"),
    "paid": True,
    "note": "Müller",
    "blob": b"\xff\xfe",
    "state": "SENT",
    "lines": [{"sku": "a"}, {"sku": ""}],
    "flags": {True: -1},
    "by_id": {7: {"sku": "b"}},
    "rank": 0,
    "cash": {"sku": ""},
}
KNOWN = {
    "at": datetime(2026, 1, 2, 3, 4, 5, 6, UTC),
    "took": timedelta(seconds=-1.5),
    "count": 0,
    "extra": {"a": [1.5, None, {"@type": "b"}]},
    "nothing": None,
    "detail": {"@type": "type.googleapis.com/shop.Order.Line", "sku": "a"},
    "mask": "a,b.c",
}


@pytest.fixture(scope="module")
def shop():
    return schema(TEXT)


@pytest.fixture(scope="module")
def parcel_class():
    """A class as protoc generates it, from a file with a built-in import and one of its own."""
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    pool.Add(FileDescriptorProto(name="geo/city.proto", syntax="proto3", message_type=[{"name": "City"}]))
    fields = [
        {"name": name, "number": number, "label": "LABEL_OPTIONAL", "type": "TYPE_MESSAGE", "type_name": kind}
        for number, name, kind in [(1, "to", ".City"), (2, "at", ".google.protobuf.Timestamp")]
    ]
    messages = [{"name": "First"}, {"name": "Parcel", "field": fields}]
    imports = ["geo/city.proto", "google/protobuf/timestamp.proto"]
    pool.Add(FileDescriptorProto(name="parcel.proto", syntax="proto3", dependency=imports, message_type=messages))
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Parcel"))


@pytest.mark.parametrize(("name", "value"), [("Order", ORDER), ("Known", KNOWN)])
def test_values_round_trip_and_json_is_the_librarys(shop, name, value):
    payload = shop.encode(value, message=name)
    assert shop.decode(payload) == value
    as_json = json.loads(json.dumps(shop.decode(payload, as_json=True), allow_nan=False))
    assert shop.encode(as_json, from_json=True, message=name) == payload

    message = shop._message_class(f"shop.{name}").FromString(payload[1 if name == "Order" else 2 :])
    assert as_json == json_format.MessageToDict(
        message,
        always_print_fields_with_no_presence=True,
        preserving_proto_field_name=True,
        descriptor_pool=message.DESCRIPTOR.file.pool,
    )


def test_defaults_are_shown_and_unset_fields_are_not(shop):
    decoded = shop.decode(shop.encode({"rank": None}))
    assert (decoded["item_count"], decoded["state"], decoded["lines"], decoded["flags"]) == (0, "NEW", [], {})
    assert not {"rank", "card", "cash", "parent"} & set(decoded)


def test_json_may_use_other_spellings(shop):
    value = {"itemCount": "1e2", "id": 5.0, "ratio": "0.5", "paid": "TRUE", "blob": "__4", "state": 7}
    expected = {"item_count": 100, "id": 5, "ratio": 0.5, "paid": True, "blob": b"\xff\xfe", "state": 7}
    assert shop.encode(value, from_json=True) == shop.encode(expected)


@pytest.mark.parametrize(
    "value", [{"detail": {"type_url": "x/other.Type", "value": "CAE="}}, {"at": {"seconds": str(2**60), "nanos": 0}}]
)
def test_a_well_known_type_without_a_json_form_is_shown_by_its_fields(shop, value):
    assert shop.decode(shop.encode(value, from_json=True, message="Known"), as_json=True) == value


@pytest.mark.parametrize(
    ("name", "prefix"),
    [(None, b"\0"), ("shop.Order", b"\0"), ("Known", b"\2\2"), (".shop.Order.Line", b"\4\0\4")],
)
def test_message_indexes_name_the_message(shop, name, prefix):
    assert shop.encode({}, message=name) == prefix


def test_decoding_follows_the_indexes(shop):
    assert shop.decode(b"\4\0\4\n\1a") == {"sku": "a"}
    assert shop.decode(b"\2\0\x08\5")["item_count"] == 5


@pytest.mark.parametrize(
    ("payload", "reason"),
    [
        (b"", "truncated"),
        (b"\4\0", "truncated"),
        (b"\xff" * 9, "malformed"),
        (b"\1", "-1 message indexes"),
        (b"\2\1", r"no message with the indexes \[-1\]"),
        (b"\2\4", r"no message with the indexes \[2\]"),
        (b"\0\x32\5a", "not a valid shop.Order"),
        (b"\0\x32\1\xff", "not a valid shop.Order"),
    ],
)
def test_a_malformed_record_is_refused(shop, payload, reason):
    with pytest.raises(InvalidValue, match=reason):
        shop.decode(payload)


@pytest.mark.parametrize("from_json", [False, True])
@pytest.mark.parametrize(
    ("value", "reason"),
    [
        ([], "Order: expected an object"),
        ({"colour": 1}, "shop.Order has no field 'colour'"),
        ({"item_count": 2**31}, "item_count: expected an integer from -2147483648 to 2147483647, got 2147483648"),
        ({"item_count": 1.5}, "expected an integer"),
        ({"item_count": True}, "expected an integer"),
        ({"item_count": "NaN"}, "expected an integer"),
        ({"item_count": "1e999999999"}, "expected an integer"),
        ({"id": 10**5000}, "got a huge integer"),
        ({"ratio": 1e39}, "fits a float"),
        ({"total": "1e999"}, "fits a double"),
        ({"paid": 1}, "true or false"),
        ({"note": "\ud800"}, "expected a string"),
        ({"blob": "no base64!"}, "Order.blob: expected"),
        ({"state": "LOST"}, "one of NEW, SENT"),
        ({"lines": {}}, "expected a list"),
        ({"lines": [{}, {"sku": 5}]}, r"Order.lines\[1\].sku: expected a string, got 5"),
        ({"by_id": {"x": {}}}, "Order.by_id: for a key, expected an integer"),
        ({"item_count": "1__0"}, "expected an integer"),
        ({"total": "1__0"}, "fits a double"),
        ({"card": "a", "cash": {}}, "only one of card and cash"),
        ({"item_count": 1, "itemCount": 2}, "only one of item_count and itemCount"),
        (reduce(lambda inner, _: {"parent": inner}, range(100), {}), "nested more than 100 deep"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_a_wrong_value_is_refused_with_its_field(shop, value, reason, from_json):
    with pytest.raises(InvalidValue, match=reason):
        shop.encode(value, from_json=from_json)


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        ({"at": "yesterday"}, "Known.at: expected a google.protobuf.Timestamp"),
        ({"at": "2026-03-04 10:15:00"}, "with a time zone"),
        ({"at": "0001-01-01 00:00+01:00"}, "Known.at: expected a google.protobuf.Timestamp"),
        ({"at": 5}, "Known.at: expected a google.protobuf.Timestamp"),
        ({"detail": {"@type": 5}}, "Known.detail: expected a google.protobuf.Any"),
        ({"extra": reduce(lambda inner, _: {"a": inner}, range(40), {})}, "nested too deeply"),
    ],
)
def test_a_wrong_well_known_value_is_refused(shop, value, reason):
    with pytest.raises(InvalidValue, match=reason):
        shop.encode(value, from_json=True, message="Known")


@pytest.mark.parametrize(
    ("text", "standard"),
    [
        ("2026-03-04 10:15:00Z", "2026-03-04T10:15:00Z"),
        ("2026-03-04 11:15 +01", "2026-03-04T10:15:00Z"),
        ("20260304T101500+0000", "2026-03-04T10:15:00Z"),
        ("1969-03-04 10:15:00,123456789+00", "1969-03-04T10:15:00.123456789Z"),
    ],
)
def test_a_timestamp_has_the_spellings_of_avros(shop, caplog, text, standard):
    given, expected = (shop.encode({"at": each}, from_json=True, message="Known") for each in (text, standard))
    assert (given, caplog.messages) == (expected, [])


@pytest.mark.parametrize("field", ["item_count", "total"])
def test_a_number_in_pythons_spelling_is_refused(shop, field):
    with pytest.raises(InvalidValue, match="got '1_000'"):
        shop.encode({field: "1_000"}, from_json=True)


def test_json_is_not_changed_silently(shop):
    assert shop.decode(shop.encode(load_value('{"id": 9007199254740993.0}'), from_json=True))["id"] == 2**53 + 1
    with pytest.raises(InvalidValue, match="the key 1 is given in two spellings") as raised:
        shop.encode({"parent": {"by_id": {"1": {}, "01": {}}}}, from_json=True)
    assert raised.value.path == ("parent", "by_id")
    with pytest.raises(InvalidValue, match="has no JSON form"):
        shop.decode(shop.encode({"extra": {"a": float("nan")}}, message="Known"), as_json=True)


def test_a_small_record_cannot_expand_without_bound(shop, monkeypatch):
    monkeypatch.setattr("ottla.common.schemas.protobuf.values.MAX_FIELDS", 100)
    assert len(shop.decode(b"\0" + b"\x4a\0" * 85)["lines"]) == 85
    with pytest.raises(InvalidValue, match="more than 100 fields"):
        shop.decode(b"\0" + b"\x4a\0" * 86)


def test_an_unknown_message_is_refused(shop):
    with pytest.raises(
        InvalidValue, match=r"no message 'Line'; it declares shop\.Order, shop\.Order\.Line, shop\.Known"
    ):
        shop.encode({}, message="Line")
    with pytest.raises(InvalidValue, match="declares no message"):
        schema(PROTO3 + "enum E { A = 0; }").encode({})


def test_proto2_has_required_fields_groups_extensions_and_closed_enums():
    parsed = schema(
        PROTO2 + "message M { required E e = 1; optional group G = 2 { optional string s = 1; } extensions 9 to 10; }"
        "enum E { A = 1; } extend M { optional int32 one = 9; repeated M more = 10; }"
    )
    value = {"e": "A", "g": {"s": "x"}, "[one]": 4, "[more]": [{"e": "A"}]}
    assert parsed.decode(parsed.encode(value)) == value
    with pytest.raises(InvalidValue, match="M lacks required fields: e"):
        parsed.encode({})
    with pytest.raises(InvalidValue, match="one of A, got 2"):
        parsed.encode({"e": 2})
    with pytest.raises(InvalidValue, match=r"(?i)UTF-8"):
        parsed.decode(b"\0\x08\1\x13\n\1\xff\x14")


def test_a_generated_message_brings_its_schema(parcel_class, shop):
    source = source_of(parcel_class)
    assert [name for name, _ in source.references] == ["geo/city.proto"]
    parsed, parcel = parse(source), parcel_class(to={}, at={"seconds": 60})
    assert parsed.encode(parcel) == b"\2\2" + parcel.SerializeToString()
    assert parsed.decode(parsed.encode(parcel), as_json=True) == {"to": {}, "at": "1970-01-01T00:01:00Z"}
    with pytest.raises(InvalidValue, match="expected a First, got a Parcel"):
        parsed.encode(parcel, message="First")
    with pytest.raises(InvalidValue, match="no message 'Parcel'"):
        shop.encode(parcel)


@pytest.mark.parametrize(
    "name", ["HasField", "SerializeToString", "DESCRIPTOR", "ListFields", "Extensions", "MergeFrom", "SetInParent"]
)
def test_a_field_may_have_the_name_of_a_method(name):
    fields = f"optional int32 {name} = 1; extensions 10 to 20;"
    parsed = schema(f"{PROTO2} message M {{ {fields} }} extend M {{ optional M more = 10; }}")
    value = {name: 1, "[more]": {name: 2}}
    assert parsed.decode(parsed.encode(value)) == value


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ({"at": datetime(2026, 3, 4)}, "needs a time zone"),
        ({"free": {"ids": [2**53 + 1]}}, "cannot hold all digits"),
        ({"ratio": 2**53 + 1}, "fits a double"),
        ({"ratio": None}, "None would be read as zero"),
    ],
)
def test_a_value_that_protobuf_would_change_is_refused(value, message):
    fields = "google.protobuf.Timestamp at = 1; google.protobuf.Struct free = 2; double ratio = 3;"
    with pytest.raises(InvalidValue, match=message):
        schema(f"{PROTO3} {IMPORTS} message M {{ {fields} }}").encode(value)
