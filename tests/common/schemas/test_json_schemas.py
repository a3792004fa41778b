"""Parsing JSON schemas, and validating values against them."""

import json
import pickle
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID

import pytest

from ottla.common.schemas.json_schema import validation
from ottla.common.schemas.json_text import load_value
from ottla.common.schemas.model import InvalidSchema, InvalidValue, SchemaType, Source
from ottla.common.schemas.parsing import parse
from tests.common.schemas.builders import json_schema, source

DRAFT_4 = {"$schema": "http://json-schema.org/draft-04/schema#"}
DRAFT_7 = {"$schema": "http://json-schema.org/draft-07/schema#"}
DRAFT_2019 = {"$schema": "https://json-schema.org/draft/2019-09/schema"}
DRAFT_2020 = {"$schema": "https://json-schema.org/draft/2020-12/schema"}
INTEGER = {"type": "integer"}


def test_printing_keeps_order_and_numbers_and_normalizing_sorts_keys():
    schema = parse(Source(SchemaType.JSON, '{"title": "\\u00fc", "enum": [2, 1.10, 1e3, {"b": 1, "a": 2}]}'))
    assert schema.printed() == '{"title":"ü","enum":[2,1.10,1E+3,{"b":1,"a":2}]}'
    assert schema.printed(normalize=True) == '{"enum":[2,1.10,1E+3,{"a":2,"b":1}],"title":"ü"}'


@pytest.mark.parametrize(
    ("document", "message"),
    [
        ([], "must be an object, true or false"),
        ({"properties": {"a": {"properties": {"b": {"type": "int"}}}}}, 'a.b: "type" must be one or more of'),
        ({"properties": {"a": "string"}}, '"properties" must be an object of schemas'),
        ({"required": True}, '"required" must be an array'),
        ({"maxLength": -1}, '"maxLength" must be a whole number'),
        ({"multipleOf": 0}, "above 0"),
        ({"pattern": "[a"}, "regular expression"),
        ({"pattern": "(a"}, "regular expression"),
        ({"$ref": "#/definitions/missing"}, "points to nothing"),
        ({"$ref": "#missing"}, "points to nothing"),
        ({"$ref": "#/title", "title": "text"}, "must be an object"),
        ({"$ref": "other.json"}, "not among the schema's references"),
        ({"$ref": "//["}, "not a valid URI"),
    ],
)
def test_an_invalid_schema_is_refused_with_its_cause(document, message):
    with pytest.raises(InvalidSchema, match=message):
        json_schema(document)


def test_a_ref_to_an_existing_file_is_not_read(tmp_path):
    target = tmp_path / "target.json"
    target.write_text("{}")
    for document in ({"$ref": target.as_uri()}, {"$id": f"{tmp_path.as_uri()}/", "items": {"$ref": target.name}}):
        with pytest.raises(InvalidSchema, match="never fetched"):
            json_schema(document)


def test_malformed_keywords_of_a_registered_schema_are_ignored():
    assert json_schema({"required": True}, registered=True).encode({}) == b"{}"


@pytest.mark.parametrize(
    ("document", "references"),
    [
        ({"$ref": "n.json"}, {"n.json": INTEGER}),
        ({"$ref": "./n.json#/$defs/a~1b%20c"}, {"n.json": {"$defs": {"a/b c": INTEGER}}}),
        ({"$id": "https://shop.example/a/order", "$ref": "n.json"}, {"n.json": INTEGER}),
        ({"$id": "https://shop.example/a/order", "$ref": "../n"}, {"https://shop.example/n": INTEGER}),
        ({"$ref": "urn:n#it"}, {"any name": {"$id": "urn:n", "$defs": {"x": {"$anchor": "it", **INTEGER}}}}),
        ({**DRAFT_4, "allOf": [{"$ref": "#it"}], "definitions": {"x": {"id": "#it", **INTEGER}}}, {}),
        ({"$ref": "a"}, {"a": source("JSON", {"$ref": "b"}, {"b": {"$ref": "#/x/0", "x": [INTEGER]}})}),
    ],
)
def test_a_ref_finds_its_target(document, references):
    schema = json_schema(document, references)
    assert json.loads(schema.printed()) == document
    assert schema.encode(1) == b"1"
    with pytest.raises(InvalidValue, match="not of type 'integer'"):
        schema.encode("1")


def test_each_reference_sees_its_own_version_of_a_shared_name():
    sides = {kind: source("JSON", {"$ref": "id"}, {"id": {"type": kind}}) for kind in ("string", "integer")}
    schema = json_schema({"items": [{"$ref": "string"}, {"$ref": "integer"}]}, sides)
    assert schema.encode(["a", 1]) == b'["a",1]'
    with pytest.raises(InvalidValue, match=r"\[1\]"):
        schema.encode(["a", "b"])


@pytest.mark.parametrize(
    ("document", "valid", "invalid"),
    [
        ({**DRAFT_4, "minimum": 1, "exclusiveMinimum": True, "const": 5}, 2, 1),
        ({**DRAFT_7, "items": [INTEGER], "additionalItems": False}, [1], [1, 2]),
        ({**DRAFT_2020, "prefixItems": [INTEGER], "items": False}, [1], [1, 2]),
        ({**DRAFT_7, "$ref": "#/x", "x": INTEGER, "minimum": 5}, 1, "a"),
        ({**DRAFT_2019, "$ref": "#/x", "x": INTEGER, "minimum": 5}, 5, 1),
        ({"dependencies": {"a": ["b"]}}, {"a": 1, "b": 1}, {"a": 1}),
        ({"dependencies": {"a": {"required": ["b"]}}}, {"b": 1}, {"a": 1}),
        ({"multipleOf": 0.01}, 0.07, 0.075),
        ({"enum": [1, {"a": 1, "b": 2}]}, {"b": 2.0, "a": 1}, True),
        ({"enum": [1, 2], "const": 2}, 2, 1),
        ({"uniqueItems": True}, [1, True, {"a": 1}], [{"a": 1}, {"a": 1.0}]),
        ({"pattern": r"\u00fc\p{L}"}, "Müller", "Muller"),
        ({"pattern": r"^(?=.*\d)(?!x)[a-z\d]+$"}, "a1", "x1"),
        ({"patternProperties": {"^n": INTEGER}, "additionalProperties": False}, {"n1": 1}, {"n1": "a"}),
        ({"anyOf": [{"properties": {"a": INTEGER}}, {}], "unevaluatedProperties": False}, {"a": 1}, {"a": "x"}),
        (
            {"if": {"prefixItems": [INTEGER]}, "contains": {"type": "null"}, "unevaluatedItems": False},
            [1, None],
            [None, 1],
        ),
    ],
)
def test_values_are_validated_by_their_drafts_rules(document, valid, invalid):
    schema = json_schema(document)
    assert schema.decode(schema.encode(valid)) == valid
    with pytest.raises(InvalidValue):
        schema.encode(invalid)


NAIVE = datetime.fromisoformat("2026-05-04T12:00")
CONVERTED = [
    (NAIVE.date(), "date"),
    (NAIVE.replace(tzinfo=UTC), "date-time"),
    (time(12, 0, 0, 5, UTC), "time"),
    (UUID(int=7), "uuid"),
    (NAIVE, None),
    (NAIVE.time(), None),
    (NAIVE.replace(tzinfo=timezone(timedelta(seconds=3208))), None),  # as Berlin before 1893
]


@pytest.mark.parametrize(("value", "fitting"), CONVERTED)
@pytest.mark.parametrize("name", ["date", "date-time", "time", "uuid", "duration"])
def test_a_converted_value_must_have_the_format_of_its_field(name, value, fitting):
    field = {"anyOf": [{"type": "null"}, {"$ref": "#/$defs/it"}]}
    schema = json_schema(
        {"additionalProperties": {"items": field}, "$defs": {"it": {"type": "string", "format": name}}}
    )
    record = frozendict({"a": [None], 1: (None, value)})
    if name == fitting:
        schema.encode(record)
    else:
        with pytest.raises(InvalidValue, match=r"1\[1\]"):
            schema.encode(record)


def test_the_callers_text_and_an_unknown_format_are_not_checked():
    schema = json_schema({"properties": {"own": {"format": "local-date-time"}, "text": {"format": "date"}}})
    schema.encode({"own": NAIVE, "text": NAIVE.isoformat()})
    with pytest.raises(
        InvalidValue, match="text: the value becomes '2026-05-04T12:00:00', which lacks the format 'date'"
    ):
        schema.encode({"text": NAIVE})


def test_a_format_does_not_admit_a_value_that_a_consumer_without_formats_would_refuse():
    alternatives = [{"format": "date"}, {"format": "date-time"}]
    json_schema({"anyOf": alternatives}).encode(NAIVE.replace(tzinfo=UTC))
    with pytest.raises(InvalidValue, match="valid under each"):
        json_schema({"oneOf": alternatives}).encode(NAIVE.date())


def test_a_schema_can_be_pickled_after_use_and_keeps_its_formats():
    schema = json_schema({"properties": {"at": {"format": "date-time"}, "next": {"$ref": "#"}}})
    value = {"next": {"at": datetime(2026, 3, 4, tzinfo=UTC)}}
    payload = schema.encode(value)
    copy = pickle.loads(pickle.dumps(schema))
    assert copy.encode(value) == payload
    with pytest.raises(InvalidValue, match="a time needs a zone"):
        copy.encode({"next": {"at": datetime(2026, 3, 4)}})


def test_later_values_are_validated_without_making_validators(monkeypatch):
    line = {"properties": {"count": {"minimum": 1}}}
    schema = json_schema({"$defs": {"line": line}, "properties": {"lines": {"items": {"$ref": "#/$defs/line"}}}})
    schema.encode({"lines": [{"count": 1}]})
    monkeypatch.setattr(validation._Validator, "__init__", None)
    with pytest.raises(InvalidValue, match=r"lines\[1\]\.count: 0 is less than the minimum"):
        schema.encode({"lines": [{"count": 2}, {"count": 0}]})


def test_a_dynamic_ref_prefers_the_main_schema():
    tree = {**DRAFT_2020, "$dynamicAnchor": "node", "items": {"$dynamicRef": "#node"}}
    schema = json_schema({**DRAFT_2020, "$dynamicAnchor": "node", "$ref": "tree", "maxItems": 1}, {"tree": tree})
    with pytest.raises(InvalidValue, match=r"\[0\]: .* too long"):
        schema.encode([[1, 2]])


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ({"lines": [{"n": 1}, {"n": "2"}]}, r"lines\[1\].n: '2' is not of type 'integer'"),
        ({"lines": [{}]}, r"lines\[0\]: 'n' is a required property"),
        ({"typo\x1b": 1}, r"typo\\x1b: the schema does not allow this field"),
        ({"code": "aa"}, "cannot be validated: RE2 cannot match the pattern"),
        ({"lines": float("nan")}, "cannot be written as JSON"),
        ({"lines": b"x"}, "b'x' has no exact JSON form"),
        ({"lines": Decimal("NaN")}, "no exact JSON form"),
    ],
)
def test_a_value_that_does_not_fit_names_the_cause(value, message):
    line = {"anyOf": [{"type": "null"}, {"type": "object", "properties": {"n": INTEGER}, "required": ["n"]}]}
    fields = {"lines": {"items": line}, "code": {"pattern": r"(a)\1"}}
    with pytest.raises(InvalidValue, match=message):
        json_schema({"properties": fields, "additionalProperties": False}).encode(value)


def test_values_are_written_as_compact_utf8():
    value = ["ü", date(2024, 1, 2), Decimal("1.5")]
    assert json_schema(True).encode(value) == '["ü","2024-01-02",1.5]'.encode()


@pytest.mark.parametrize("payload", [b"", b"{", b'"\xff"', b"NaN", b"1e999", b"1" * 5000], ids=range(6))
def test_data_that_is_not_json_is_refused(payload):
    with pytest.raises(InvalidValue, match="not valid JSON"):
        json_schema(True).decode(payload)


@pytest.mark.parametrize(
    ("document", "message"),
    [
        ({"properties": {"a": {"required": True}}}, '^a: "required" must be'),
        ({"properties": {"a": {"properties": {"b": {}, "c": "string"}}}}, "^a: .* but 'c' is 'string'"),
        ({"type": ["string", None]}, "but it holds null"),
    ],
)
def test_a_malformed_keyword_is_reported_with_the_member_at_fault(document, message):
    with pytest.raises(InvalidSchema, match=message):
        json_schema(document)


@pytest.mark.parametrize("keyword", ["properties", "patternProperties"])
def test_a_forbidden_property_is_named(keyword):
    with pytest.raises(InvalidValue, match=r"^a: the schema does not allow"):
        json_schema({keyword: {"a": False}}).encode({"a": 1})


def test_many_strings_may_match_a_pattern_that_limits_their_length():
    schema, value = json_schema({"items": {"pattern": "^.{1,255}$"}}), ["a" * 100] * 3000
    assert schema.decode(schema.encode(value)) == value


def test_an_unsupported_pattern_is_reported_with_the_reason():
    with pytest.raises(InvalidValue, match="invalid repetition size"):
        json_schema({"pattern": "^.{1,2000}$"}).encode("a")


@pytest.mark.parametrize(
    "document", [{"maximum": 1}, {"type": "integer"}, {"const": 1}, {"multipleOf": 0.5}, {"enum": [1.0, 2]}]
)
def test_a_long_number_is_validated_and_written_with_all_its_digits(document):
    assert json_schema(document).encode(load_value("1.000000000000000000")) == b"1.000000000000000000"
    with pytest.raises(InvalidValue):
        json_schema(document).encode(load_value("1.000000000000000001"))


@pytest.mark.parametrize(("text", "message"), [('["a', "starting at column 2"), ("[", "value at column 2")])
def test_invalid_json_is_reported_with_its_position(text, message):
    with pytest.raises(InvalidValue, match=message):
        load_value(text)
