"""The stored and the normalised text."""

import base64

import pytest
from google.protobuf import descriptor_pb2

from ottla.common.schemas.model import InvalidSchema
from ottla.common.schemas.protobuf.built_in import built_in_texts
from tests.support.protobuf import PROTO2, PROTO3, schema

ALL_OF_PROTO2 = r"""syntax = "proto2";
package shop.v1;

import "google/protobuf/descriptor.proto";
import public "google/protobuf/empty.proto";

option java_package = "com.example";
option optimize_for = CODE_SIZE;

message Order {
  reserved 20;
  reserved 30 to 39;
  reserved "old";

  option deprecated = true;
  option (rule) = { name: "a\"ü" limits: 1 limits: 2 };

  required int64 id = 1 [default = -5];
  optional string note = 2 [
    default = "Müller \"\\\n\001",
    json_name = "remark",
    (ratio) = 0.1,
    (tags) = "b",
    (tags) = "a"
  ];
  optional bytes blob = 3 [default = "\000\377\""];
  optional double limit = 4 [default = -inf];
  optional State state = 5 [default = OPEN];
  repeated sint32 deltas = 6 [packed = true];
  map<int32, Order> children = 7;
  repeated group Line = 8 [deprecated = true] {
    optional string sku = 1;
  }

  oneof payment {
    string card = 9;
    group Cash = 10 {}
  }

  extensions 100 to 199 [verification = UNVERIFIED];
  extensions 1000 to max;

  enum State {
    reserved -3 to -2;
    reserved 9 to max;

    option allow_alias = true;
    OPEN = 1;
    NEW = 1 [deprecated = true];
    LOST = -1;
  }

  extend Order {
    optional Line first = 100;
  }
}
message Rule {
  optional string name = 1;
  repeated int32 limits = 2;
}

extend google.protobuf.MessageOptions {
  optional Rule rule = 50000;
}
extend google.protobuf.FieldOptions {
  optional float ratio = 50000;
  repeated string tags = 50001;
}
extend Order {
  optional group Extra = 101 {}
}

service Orders {
  option deprecated = true;

  rpc Order (shop.v1.Order) returns (stream google.protobuf.Empty);
  rpc Check (stream Rule) returns (Rule) {
    option idempotency_level = IDEMPOTENT;
  }
}
"""

BUILT_IN_IMPORTS = """syntax = "proto3";

import "confluent/meta.proto";
import "confluent/type/decimal.proto";
import "google/type/money.proto";

message Price {
  optional confluent.type.Decimal net = 1 [(confluent.field_meta) = { params { key: "scale" value: "2" } tags: "PII" }];
  google.type.Money gross = 2;
}
"""

EDITIONS = """edition = "2023";
package shop;

import "google/protobuf/cpp_features.proto";

option features.enum_type = CLOSED;

message Order {
  reserved old;

  int32 id = 1 [features.field_presence = LEGACY_REQUIRED];
  Order parent = 2 [features.message_encoding = DELIMITED];
  map<string, string> labels = 3 [features.utf8_validation = NONE];
  string note = 4 [features.(pb.cpp) = { string_type: VIEW }];
}
"""

EDITION_2024 = """edition = "2024";

import option "confluent/meta.proto";

export message Order {
  int32 id = 1 [(confluent.field_meta) = { doc: "Unique" }];

  local enum State {
    STATE_UNSPECIFIED = 0;
  }
}
"""

SHADOWED_NAMES = """syntax = "proto3";
package p;

import "google/protobuf/empty.proto";

message A {
  B inner = 1;
  p.B outer = 2;
  C C = 3;
  .google.protobuf.Empty empty = 4;
  .p.string text = 5;

  message B {}
  message google {}
}
message B {
  A.B other = 1;
}
message C {}
message string {}
"""


@pytest.mark.parametrize(
    "text",
    [ALL_OF_PROTO2, BUILT_IN_IMPORTS, EDITIONS, EDITION_2024, SHADOWED_NAMES],
    ids=["proto2", "built-in imports", "edition 2023", "edition 2024", "shadowed names"],
)
def test_text_and_descriptor_print_alike(text):
    parsed = schema(text.replace("\n", " // comment\r\n"))
    assert parsed.printed() == text
    assert schema(parsed.serialized()).printed() == text
    normalized = parsed.printed(normalize=True)
    assert schema(normalized).printed(normalize=True) == normalized


@pytest.mark.parametrize("name", ["google/protobuf/descriptor.proto", "google/protobuf/struct.proto"])
def test_printing_googles_files_keeps_their_descriptors(name):
    parsed = schema(built_in_texts()[name])
    assert schema(parsed.printed()).serialized() == parsed.serialized()


def test_a_handmade_descriptor_equals_its_text():
    file = descriptor_pb2.FileDescriptorProto(name="any/name.proto", package="p", syntax="proto3")
    message = file.message_type.add(name="M")
    message.field.add(name="the_parent", number=1, label="LABEL_OPTIONAL", type_name="M")
    expected = schema(PROTO3 + "package p; message M { .p.M the_parent = 0x1; }").printed()
    assert schema(base64.encodebytes(file.SerializeToString()).decode()).printed() == expected


def test_carriage_returns_alone_end_lines():
    assert "message M {}" in schema(PROTO3 + "// comment\rmessage M {}\r").printed()


def test_a_missing_syntax_means_proto2():
    assert schema("\ufeffmessage M {}").printed() == 'syntax = "proto2";\n\nmessage M {}\n'


def test_a_map_may_be_spelled_with_its_entry():
    entry = "message TagsEntry { option map_entry = true; string key = 1; int32 value = 2; }"
    explicit = PROTO3 + f"package p; message M {{ repeated .p.M.TagsEntry tags = 1; {entry} }}"
    assert "  map<string, int32> tags = 1;\n}" in schema(explicit).printed()
    user = schema(PROTO3 + 'import "m.proto"; message User { p.M m = 1; }', {"m.proto": explicit})
    assert user.decode(user.encode({"m": {"tags": {"a": 1}}})) == {"m": {"tags": {"a": 1}}}


@pytest.mark.parametrize("normalize", [False, True])
def test_printing_keeps_the_indexes_of_messages_around_maps(normalize):
    body = "message A {} map<string, A> z = 9; message B {} map<string, B> y = 8; message C {} int32 x = 1;"
    parsed = schema(PROTO3 + f"message M {{ {body} }}")
    stored = schema(parsed.printed(normalize=normalize))
    assert [stored.encode({}, message=f"M.{name}") for name in "ABC"] == [b"\4\0\0", b"\4\0\4", b"\4\0\x08"]


def test_normalizing_ignores_order_and_spelling():
    one = """import "google/type/date.proto"; import "google/protobuf/any.proto"; package p;
        message M { reserved 7, 5 to 6; reserved "y", "x"; oneof b { E d = 4; E c = 3; } oneof a { M m = 2; } }
        enum F { F0 = 0; } enum E { Z = 0; B = 2; A = 1; }"""
    other = """package p; import "google/protobuf/any.proto"; import "google/type/date.proto";
        enum E { Z = 0; A = 1; B = 2; } enum F { F0 = 0; }
        message M { reserved "x", "y"; oneof a { p.M m = 2; } oneof b { .p.E c = 3; E d = 4; } reserved 5 to 7; }"""
    first, second = schema(PROTO3 + one), schema(PROTO3 + other)
    assert first.printed() != second.printed()
    assert first.printed(normalize=True) == second.printed(normalize=True)
    assert ".p.E c = 3;" in first.printed(normalize=True)


def test_normalizing_keeps_the_first_message_and_an_enums_default():
    text = "message Z { optional E e = 1; } message A {} enum E { HIGH = 9; LOW = 1; }"
    normalized = schema(PROTO2 + text).printed(normalize=True)
    assert normalized.index("message Z") < normalized.index("message A")
    assert normalized.index("HIGH") < normalized.index("LOW")


def test_a_text_too_large_to_parse_again_is_not_printed():
    parsed = schema(PROTO3 + 'option java_package = "' + "\1" * 300_000 + '";')
    with pytest.raises(InvalidSchema, match="once it is formatted; the limit is 1048576"):
        parsed.printed()
