import json

import pytest

from ottla.common.schemas.model import InvalidSchema, SchemaType, Source
from ottla.common.schemas.parsing import parse
from tests.common.schemas.builders import array, avro, record, rules, source


def enum(*symbols, **more):
    return {"type": "enum", "name": "E", "symbols": symbols, **more}


@pytest.mark.parametrize(
    ("text", "stored"),
    [
        ('{"type": "int", "doc": "dropped"}', '"int"'),
        ('\ufeff/* licence */ {"type": "int", "see": "http://a/*b*/"} // end', '{"type":"int","see":"http://a/*b*/"}'),
        ('{"x": [1e10, 0.00025, 1.50, 7], "type": "int"}', '{"type":"int","x":[1.0E10,2.5E-4,1.5,7]}'),
        (r'{"type": "int", "x": "\u00fc\u001f\\u001f\ud800"}', r'{"type":"int","x":"ü\u001F\\u001f\uD800"}'),
        (
            '{"type": "bytes", "logicalType": "decimal", "precision": 4}',
            '{"type":"bytes","logicalType":"decimal","precision":4}',
        ),
        (
            '{"aliases": ["a.Old", "b.Old"], "x": 1, "size": 2, "doc": "d", "name": "a.F", "type": "fixed"}',
            '{"type":"fixed","name":"F","namespace":"a","doc":"d","size":2,"x":1,"aliases":["Old","b.Old"]}',
        ),
        (
            '{"type": "record", "name": "a.R", "fields": [{"x": 1, "aliases": ["g"], "order": "ignore",'
            ' "default": null, "doc": "d", "type": ["null", "a.R"], "name": "f"}]}',
            '{"type":"record","name":"R","namespace":"a","fields":[{"name":"f","type":["null","R"],"doc":"d",'
            '"default":null,"order":"ignore","aliases":["g"],"x":1}]}',
        ),
        (
            json.dumps(record("a.R", e=enum("A", namespace=""), f="E")),
            '{"type":"record","name":"R","namespace":"a","fields":[{"name":"e","type":'
            '{"type":"enum","name":"E","namespace":"","symbols":["A"]}},{"name":"f","type":"E"}]}',
        ),
    ],
)
def test_the_stored_text_has_one_spelling(text, stored):
    assert parse(Source(SchemaType.AVRO, text)).printed() == stored
    assert parse(Source(SchemaType.AVRO, stored)).printed() == stored


def test_normalizing_orders_properties_and_aliases_but_not_fields():
    one = avro({**record(a="int", b="int"), "x": {"p": 1, "q": 2}, "y": 2, "aliases": ["A", "B"]})
    other = avro({**record(a="int", b="int"), "y": 2, "x": {"q": 2, "p": 1}, "aliases": ["B", "A"]})
    assert one.printed() != other.printed()
    assert one.printed(normalize=True) == other.printed(normalize=True)
    assert avro(record(b="int", a="int")).printed(normalize=True) == avro(record(b="int", a="int")).printed()


@pytest.mark.parametrize(
    ("document", "message"),
    [
        (7, "must be a name, an object or an array"),
        ({"type": {"type": "int"}}, '"type" must be'),
        (record(a=record("S", b="Kilograms")), "a.b: unknown type 'Kilograms'"),
        (record(a={"type": "array"}), 'a: "items" is missing'),
        (record(a=["int", {"type": "int", "logicalType": "date"}]), "a: int type already in Union"),
        (record(a=[record("S"), "S"]), "a: duplicate union branch 'S'"),
        (record(a=[["int"]]), "a: Unions cannot contain other unions"),
        (record(a=enum("A"), b=enum("A")), 'b: The name "E" is already in use'),
        ({**record(), "fields": [{"name": "a", "type": "int"}] * 2}, "duplicate field 'a'"),
        ({**record(), "fields": ["a"]}, "a field must be an object"),
        ({**record(), "fields": [{"name": "a", "type": "int", "order": 1}]}, "a: The order property 1"),
        ({**record(), "aliases": [1]}, "only strings"),
        (record("int"), "reserved type name"),
        (record("a b.R"), "invalid namespace"),
        (record(**{"a\x1b": "int"}), r"invalid field name 'a\\x1b'"),
        (enum("A", "A"), "duplicate symbol 'A'"),
        (enum("1"), "invalid symbol"),
        (enum("A", default="B"), "not one of its symbols"),
        ({"type": "fixed", "name": "F", "size": -1}, '"size" must be'),
        (record(a=("int", 2**31)), "R.a: invalid default"),
        (record(a=(record("S", b=array("int")), {"b": [1, "x"]})), r"R.a.b\[1\]: invalid default"),
    ],
)
def test_an_invalid_schema_is_refused_with_its_cause(document, message):
    with pytest.raises(InvalidSchema, match=message):
        avro(document)


def test_a_default_may_match_any_branch_of_a_union():
    assert avro(record(a=(["null", "int"], 3))).encode({}) == b"\x02\x06"


def test_a_registered_schema_may_have_invalid_names_and_defaults():
    schema = avro(record("my-record", a=(["null", "int"], "null")), registered=True)
    assert schema.decode(b"\x02\x06") == {"a": 3}


def test_references_may_be_indirect_and_shared():
    city = record("geo.City", name="string")
    sides = {side: source("AVRO", record(side, city="geo.City"), {"geo.City": city}) for side in ("From", "To")}
    document = record(start="From", end="To", via="geo.City")
    schema = avro(document, sides)
    assert json.loads(schema.printed()) == document
    value = {"start": {"city": {"name": "A"}}, "end": {"city": {"name": "B"}}, "via": {"name": "C"}}
    assert schema.encode(value) == b"\x02A\x02B\x02C"


def test_references_may_each_define_a_shared_type_if_they_agree():
    def both(other):
        return avro(["A", "B"], {"A": record("A", e=enum("X")), "B": record("B", e=other)})

    assert both(enum("X", doc="the same")).printed() == '["A","B"]'
    with pytest.raises(InvalidSchema, match="in the reference 'B': the type 'E' differs"):
        both(enum("Y"))


def test_a_change_inside_a_reference_names_its_field():
    old, new = (avro(record(lines=array("Line")), {"Line": record("Line", price=it)}) for it in ("double", "int"))
    assert rules(new, old) == [("lines[].price", "TYPE_MISMATCH")]


@pytest.mark.parametrize(
    ("writer", "reader", "path", "rule"),
    [
        (record(), record(a="int"), "a", "READER_FIELD_MISSING_DEFAULT_VALUE"),
        (record(), record("S"), "(root)", "NAME_MISMATCH"),
        (record(a=enum("A", "B")), record(a=enum("A")), "a", "MISSING_ENUM_SYMBOLS"),
        (record(a=["null", "int"]), record(a=["string", "long"]), "a", "MISSING_UNION_BRANCH"),
        (["null", record(a="long")], ["null", record(a="int")], "a", "TYPE_MISMATCH"),
        (*({"type": "fixed", "name": "F", "size": size} for size in (1, 2)), "(root)", "FIXED_SIZE_MISMATCH"),
        (
            record(a="int", b="int"),
            {**record(), "fields": [{"name": "b", "type": "int", "aliases": ["a"]}]},
            "b",
            "AMBIGUOUS_ALIAS",
        ),
    ],
)
def test_an_incompatibility_names_the_field_and_the_rule(writer, reader, path, rule):
    assert rules(avro(reader), avro(writer)) == [(path, rule)]


def test_an_error_is_compared_like_a_record():
    error = avro(record(a="long") | {"type": "error"})
    assert rules(error, avro(record(a="int"))) == []
    assert rules(error, avro("int")) == rules(avro("int"), error) == [("(root)", "TYPE_MISMATCH")]


def test_an_assumption_about_a_recursive_type_is_withdrawn_when_it_fails():
    writer = record(first=record("A", inner=record("B", back=["null", "A"]), x="long"), second="B")
    failing = record("A", inner=record("B", back=["null", "A"]), x="int")
    reader = record(first=[failing, record("other.A")], second="B")
    assert rules(avro(reader), avro(writer)) == [("second.back.x", "TYPE_MISMATCH")]
