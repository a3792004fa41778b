"""Without its limit, each refusal here would overflow the stack, exhaust memory or run for years."""

import pytest

from ottla.common.schemas import comparison, limits
from ottla.common.schemas.model import InvalidSchema, InvalidValue, SchemaType, Source
from ottla.common.schemas.parsing import parse
from tests.common.schemas.builders import array, avro, json_schema, record, rules, source

both_formats = pytest.mark.parametrize("kind", [SchemaType.AVRO, SchemaType.JSON])
STRING = {"type": "string"}


def ref(number):
    return {"$ref": f"#/$defs/{number}"}


def definitions(count, link, last=STRING):
    """A chain of definitions, in which `link` makes each from a reference to the next."""
    return {**ref(0), "$defs": {**{number: link(ref(number + 1)) for number in range(count)}, count: last}}


def records(count, link, first="int"):
    """A union of records, in which `link` makes the fields of each from the name of the one before."""
    return [record("R0", a=first), *(record(f"R{number + 1}", **link(f"R{number}")) for number in range(count))]


@both_formats
@pytest.mark.parametrize(
    ("text", "message"),
    [
        (" " * limits.MAX_SCHEMA_BYTES + "{}", "1048578 bytes; the limit is 1048576"),
        ("[" * 500_000, "nested more than 100"),
        ('{"a":' * 101 + "1" + "}" * 101, "nested more than 100"),
        ('{"a": 1' + "0" * 5000 + "}", "not valid JSON"),
        ('{"a": 1e999}', "out of range"),
        ('{"a": NaN}', "NaN is not a JSON value"),
        ("/*" * 100_000, "not valid JSON"),
        ('"\ud800"', "not valid Unicode"),
    ],
    ids=range(8),
)
def test_text_past_a_limit_is_refused(kind, text, message):
    with pytest.raises(InvalidSchema, match=message):
        parse(Source(kind, text))


@both_formats
def test_references_are_limited(kind):
    chain = source(kind, STRING)
    for number in range(limits.MAX_REFERENCE_DEPTH):
        chain = source(kind, STRING, {f"a{number}": chain, f"b{number}": chain})  # 2 ** 32 paths
    assert parse(chain).encode("") in (b"\0", b'""')
    with pytest.raises(InvalidSchema, match="nested more than 32"):
        parse(source(kind, STRING, {"one more": chain}))
    with pytest.raises(InvalidSchema, match="more than 500 references"):
        parse(source(kind, STRING, {str(number): STRING for number in range(501)}))
    with pytest.raises(InvalidSchema, match="more than 4194304 bytes"):
        parse(source(kind, STRING, dict.fromkeys("abcde", Source(kind, " " * 10**6))))
    with pytest.raises(InvalidSchema, match="of type PROTOBUF"):
        parse(source(kind, STRING, {"other": Source(SchemaType.PROTOBUF, "")}))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("document", "message"),
    [
        (record(a="R"), "R: the record always contains itself"),
        (record(a=record("S", b=["R"])), "always contains itself"),
        (records(40, lambda inner: {"a": inner, "b": inner}, "null"), "expands to more than 100000"),
        (records(200, lambda inner: {"a": inner}), "nested more than 100"),
        (record(a=(["R", "null"], {})), "R.a: invalid default: .* nested more than 128"),
        (record(a=(array("R"), [{}] * 2)), "invalid default"),
        (records(40, lambda inner: {"a": (array(inner), [{}, {}])}, ("int", 0)), "defaults expand to more than"),
        (record("x" * 501), "more than 500 characters"),
    ],
)
def test_avro_that_unfolds_without_bound_is_refused(document, message):
    with pytest.raises(InvalidSchema, match=message):
        avro(document)


@pytest.mark.parametrize(
    ("document", "message"),
    [
        ({"$ref": "#"}, "cycle"),
        ({"properties": {"a": {"anyOf": [STRING, {"not": {"$ref": "#/properties/a"}}]}}}, "a: a cycle"),
        (definitions(3, dict, ref(0)), "cycle"),
        (definitions(1500, dict), "nested more than 100"),
        ({**definitions(200, dict), "$ref": "#/x", "x": {"items": [*map(ref, range(200, 0, -1))]}}, "nested more"),
        (definitions(40, lambda inner: {"allOf": [inner, inner]}), "expands to more than 100000"),
    ],
)
def test_json_schema_that_unfolds_without_bound_is_refused(document, message):
    with pytest.raises(InvalidSchema, match=message):
        json_schema(document)


@pytest.mark.slow
def test_long_chains_of_shared_types_are_compared_to_their_end():
    def in_json(last):
        return json_schema(definitions(150, lambda inner: {"properties": {"a": inner, "b": inner}}, {"type": last}))

    def in_avro(first):
        chain = records(150, lambda inner: {"a": ["null", inner], "b": ["null", inner]}, first)
        return avro("R150", {"chain": chain})

    assert rules(in_json("number"), in_json("integer")) == rules(in_avro("long"), in_avro("int")) == []
    assert {rule for _, rule in rules(in_json("integer"), in_json("number"))} == {"TYPE_NARROWED"}
    assert {rule for _, rule in rules(in_avro("int"), in_avro("long"))} == {"TYPE_MISMATCH"}


def test_a_comparison_past_its_limit_is_incompatible(monkeypatch):
    monkeypatch.setattr(comparison, "MAX_COMPARISON_STEPS", 2000)
    choices = [{"const": number} for number in range(200)]
    assert rules(json_schema({"oneOf": choices}), json_schema({"oneOf": choices})) == []
    assert rules(json_schema({"oneOf": choices}), json_schema({"oneOf": choices[::-1]})) == [("(root)", "TOO_COMPLEX")]


HUGE = b"\xfe" + b"\xff" * 7 + b"\x7f"


@pytest.mark.parametrize(
    ("document", "payload", "message"),
    [
        (record(a="bytes"), HUGE, "truncated"),
        ({"type": "fixed", "name": "F", "size": 2**31 - 1}, b"x", "truncated"),
        (array("null"), HUGE + b"\0", "too many values"),
        (array(record()), HUGE + b"\0", "too many values"),
        (array(array("null")), b"\xc8\x01" + b"\xe0\xd4\x03\0" * 100, "too many values"),
        (record(next=["null", "R"]), b"\x02" * 100_000, "nested more than 128"),
        ("long", b"\xff" * 100_000, "too long"),
    ],
    ids=range(7),
)
def test_an_avro_payload_cannot_claim_more_than_its_size(document, payload, message):
    with pytest.raises(InvalidValue, match=message):
        avro(document).decode(payload)


def nested(depth, innermost=None, **siblings):
    for _ in range(depth):
        innermost = {"next": innermost, **siblings}
    return innermost


@pytest.mark.parametrize(
    "schema",
    [avro(record(next=["null", "R"])), json_schema({"properties": {"next": {"$ref": "#"}}})],
    ids=["avro", "json"],
)
def test_values_nest_up_to_the_limit(schema):
    deepest = nested(limits.MAX_VALUE_DEPTH)
    assert schema.decode(schema.encode(deepest)) == deepest
    for depth in (limits.MAX_VALUE_DEPTH + 1, 2000):
        with pytest.raises(InvalidValue, match="nested more than 128"):
            schema.encode(nested(depth))


def test_deep_json_data_is_refused():
    with pytest.raises(InvalidValue, match="nested more than 128"):
        json_schema(True).decode(b"[" * 500_000)


def test_nested_unions_of_similar_records_are_not_tried_exponentially():
    schema = avro(record("A", next=["null", "A", record("B", next=["null", "A", "B"], tag="string")], tag="int"))
    value = {"next": nested(60, tag="b"), "tag": 1}
    assert schema.decode(schema.encode(value)) == value


EVIL, TEXT = "^(a+)+$", "a" * 100 + "!"


@pytest.mark.parametrize(
    ("document", "value"),
    [
        ({"pattern": EVIL}, TEXT),
        ({"propertyNames": {"$schema": "http://json-schema.org/draft-07/schema#", "pattern": EVIL}}, {TEXT: 1}),
        ({"patternProperties": {EVIL: {}}, "additionalProperties": False}, {TEXT: 1}),
        ({"allOf": [{"patternProperties": {EVIL: {}}}], "unevaluatedProperties": False}, {TEXT: 1}),
    ],
)
def test_patterns_do_not_backtrack(document, value):
    with pytest.raises(InvalidValue, match=r"does not (match|allow)"):
        json_schema(document).encode(value)


def test_patterns_do_not_backtrack_in_a_comparison():
    reader, writer = {"patternProperties": {EVIL: False}}, {"properties": {TEXT: {}}, "additionalProperties": False}
    assert rules(json_schema(reader), json_schema(writer)) == []


def test_validation_ends_when_alternatives_multiply(monkeypatch):
    monkeypatch.setattr("ottla.common.schemas.json_schema.validation.MAX_EXPANSION", 1000)
    branch = {"properties": {"next": {"$ref": "#"}}, "type": "object"}
    with pytest.raises(InvalidValue, match="too many steps"):
        json_schema({"anyOf": [branch, branch]}).encode(nested(50))
