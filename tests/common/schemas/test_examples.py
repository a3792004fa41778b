"""An example value matches its schema."""

import json

import pytest

from ottla.common.schemas.examples import example_of
from ottla.common.schemas.model import SchemaType, Source
from ottla.common.schemas.parsing import parse


def record(name, **fields):
    return {"type": "record", "name": name, "fields": [{"name": key, "type": type_} for key, type_ in fields.items()]}


def logical(type_, name, **more):
    return {"type": type_, "logicalType": name, **more}


AVRO = record(
    "a.Order",
    next=["null", "a.Order"],
    children={"type": "array", "items": "a.Order"},
    event=[record("Created", id="long"), record("Deleted", id="long")],
    either=["null", "string", "int"],
    counts={"type": "map", "values": "double"},
    state={"type": "enum", "name": "State", "symbols": ["NEW"]},
    digest={"type": "fixed", "name": "Digest", "size": 3},
    price=logical("bytes", "decimal", precision=4, scale=2),
    at=logical("long", "timestamp-micros"),
    local=logical("long", "local-timestamp-millis"),
    day=logical("int", "date"),
    time=logical("int", "time-millis"),
    id=logical("string", "uuid"),
    raw="bytes",
    flag="boolean",
)
JSON = {
    "allOf": [{"$ref": "#/$defs/base"}],
    "properties": {
        "next": {"$ref": "#"},
        "n": {"type": ["null", "integer"], "exclusiveMinimum": 4},
        "code": {"type": "string", "minLength": 7},
        "tags": {"type": "array", "items": {"enum": [1.5, "b"]}},
        "either": {"oneOf": [{"type": "boolean"}, {"type": "string"}]},
    },
    "required": ["id", "n", "code", "tags", "either"],
    "$defs": {"base": {"type": "object", "properties": {"id": {"type": "string", "maxLength": 2}}}},
}
PROTOBUF = """syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto";
message M {
  M next = 1; repeated string tags = 2; map<int32, M> by_id = 3; oneof one { bytes a = 4; bool b = 5; } E e = 6;
  google.protobuf.Timestamp at = 7; google.protobuf.Int64Value n = 8; enum E { NEW = 0; }
}"""


@pytest.mark.parametrize(
    ("type_", "text", "fields"),
    [
        (SchemaType.AVRO, json.dumps(AVRO), 15),
        (SchemaType.JSON, json.dumps(JSON), 5),
        (SchemaType.PROTOBUF, PROTOBUF, 6),
    ],
    ids=["avro", "json", "protobuf"],
)
def test_an_example_can_be_encoded(type_, text, fields):
    schema = parse(Source(type_, text))
    example = json.loads(json.dumps(example_of(schema)))
    assert len(example) == fields
    assert schema.encode(example, from_json=True)


def test_an_exponential_schema_has_a_small_example():
    type_ = record("R0", n="int")
    for level in range(1, 9):
        type_ = record(f"R{level}", a=type_, b=f"R{level - 1}", c=f"R{level - 1}")
    assert len(json.dumps(example_of(parse(Source(SchemaType.AVRO, json.dumps(type_)))))) < 20_000
