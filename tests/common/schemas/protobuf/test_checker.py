"""Compatibility: the recorded verdicts, and the field and rule of each finding."""

import json
from pathlib import Path

import pytest

from ottla.common.schemas.wire import guid_of
from tests.support.protobuf import EDITION, PROTO2, PROTO3, schema

RECORDED = json.loads((Path(__file__).parents[3] / "golden/schemas/compatibility.json").read_text())["PROTOBUF"]


def findings(old, new):
    return [(each.path, each.rule) for each in new.incompatibilities(old)]


def test_texts_guids_and_verdicts_are_the_recorded_ones():
    schemas = [schema(text) for text in RECORDED["schemas"]]
    assert [{"schema": each.printed(), "guid": guid_of(each.printed())} for each in schemas] == RECORDED["stored"]
    for old, row in zip(schemas, RECORDED["backward"], strict=True):
        ours = ["0" if new.incompatibilities(old) else "1" for new in schemas]
        assert "".join("?" if given == "?" else verdict for given, verdict in zip(row, ours, strict=True)) == row


REQUIRED = "int32 a = 1 [features.field_presence = LEGACY_REQUIRED];"
ONEOF = "oneof o { int32 a = 1; int32 b = 2; }"
CHANGES = [
    (PROTO3, "int32 a = 1;", "string b = 1;", ("M.b", "FIELD_SCALAR_KIND_CHANGED")),
    (PROTO3, "bytes a = 1;", "M a = 1;", ("M.a", "FIELD_KIND_CHANGED")),
    (PROTO3, "N a = 1;", "M a = 1;", ("M.a", "FIELD_NAMED_TYPE_CHANGED")),
    (PROTO3, "message I { int32 a = 1; }", "message I { float a = 1; }", ("M.I.a", "FIELD_SCALAR_KIND_CHANGED")),
    (PROTO3, "message I {}", "", ("M.I", "MESSAGE_REMOVED")),
    (PROTO3, "map<int32, N> a = 1;", "map<int64, N> renamed = 1;", None),
    (PROTO3, "map<int32, N> a = 1;", "map<string, N> a = 1;", ("M.a.key", "FIELD_SCALAR_KIND_CHANGED")),
    (PROTO3, "map<int32, N> a = 1;", "map<int32, M> a = 1;", ("M.a.value", "FIELD_NAMED_TYPE_CHANGED")),
    (PROTO3, "repeated int32 a = 1;", "optional int32 a = 1;", ("M.a", "FIELD_NUMERIC_LABEL_CHANGED")),
    (PROTO3, "repeated string a = 1; repeated N b = 2;", "optional bytes a = 1; optional N b = 2;", None),
    (PROTO3, "enum E { A = 0; B = 1; } E a = 1;", "enum F { C = 0; } F a = 1;", None),
    (PROTO3, "int32 a = 1; int32 b = 2;", ONEOF, ("M.o", "MULTIPLE_FIELDS_MOVED_TO_ONEOF")),
    (PROTO3, "oneof o { int32 a = 1; } int32 b = 2;", ONEOF, ("M.b", "FIELD_MOVED_TO_EXISTING_ONEOF")),
    (PROTO3, ONEOF, "oneof o { int32 a = 1; }", ("M.b", "ONEOF_FIELD_REMOVED")),
    (PROTO3, ONEOF, ONEOF.replace("int32 b", "float b"), ("M.b", "FIELD_SCALAR_KIND_CHANGED")),
    (PROTO3, ONEOF, ONEOF.replace(" o ", " renamed "), None),
    (PROTO2, "", "required int32 a = 1;", ("M.a", "REQUIRED_FIELD_ADDED")),
    (PROTO2, "optional string a = 1;", "required string a = 1;", ("M.a", "REQUIRED_FIELD_ADDED")),
    (PROTO2, "required int32 a = 1;", "", ("M.a", "REQUIRED_FIELD_REMOVED")),
    (PROTO2, "optional group A = 1 {}", "message A {} optional A a = 1;", ("M.a", "FIELD_KIND_CHANGED")),
    (EDITION, "", REQUIRED, ("M.a", "REQUIRED_FIELD_ADDED")),
    (EDITION, "int32 a = 1;", REQUIRED, ("M.a", "FIELD_NUMERIC_LABEL_CHANGED")),
    (EDITION, "N a = 1;", "N a = 1 [features.message_encoding = DELIMITED];", ("M.a", "FIELD_KIND_CHANGED")),
]


@pytest.mark.parametrize(("syntax", "old", "new", "finding"), CHANGES)
def test_a_finding_names_the_field_and_the_rule(syntax, old, new, finding):
    old, new = (schema(f"{syntax} message M {{ {body} }} message N {{}}") for body in (old, new))
    assert findings(old, new) == ([finding] if finding else [])


def test_a_finding_gives_both_types():
    old, new = (schema(PROTO3 + f"message M {{ {kind} a = 7; }}") for kind in ("int32", "string"))
    assert new.incompatibilities(old)[0].message == "field 7 is string for the reader, but int32 for the writer"


def test_a_changed_package_is_the_only_finding():
    old, new = (schema(PROTO3 + f"package {name}; message M {{}}") for name in "pq")
    assert findings(old, new) == [("package", "PACKAGE_CHANGED")]


def test_only_the_imported_messages_in_use_are_compared():
    def with_city(kind):
        imported = f"message City {{ City twin = 1; {kind} zip = 2; }} message Unused {{ {kind} a = 1; }}"
        return schema(PROTO3 + 'import "c"; message M { map<string, City> a = 1; }', {"c": PROTO3 + imported})

    assert findings(with_city("int32"), with_city("string")) == [("City.zip", "FIELD_SCALAR_KIND_CHANGED")]
