"""The rules for JSON Schema that the recorded verdicts do not reach."""

import pytest

from tests.common.schemas.builders import json_schema, rules

INTEGER, NUMBER, STRING, NULL = ({"type": kind} for kind in ("integer", "number", "string", "null"))


def opened(**properties):
    return {"type": "object", "properties": properties}


def closed(**properties):
    return {**opened(**properties), "additionalProperties": False}


def sealed(*members):
    return {"allOf": members, "unevaluatedProperties": False}


# A narrow schema, a wide one, and why the narrow one cannot read the wide one's data.
WIDENINGS = [
    (INTEGER, NUMBER, "TYPE_NARROWED"),
    (STRING, {}, "TYPE_NARROWED"),
    (False, STRING, "SCHEMA_REMOVED"),
    ({"minLength": 2}, {"minLength": 1}, "MIN_LENGTH_INCREASED"),
    ({"maxItems": 2}, {}, "MAX_ITEMS_ADDED"),
    ({"maxProperties": 1}, {"maxProperties": 2}, "MAX_PROPERTIES_DECREASED"),
    ({"exclusiveMinimum": 1}, {"minimum": 1}, "EXCLUSIVE_MINIMUM_ADDED"),
    ({"maximum": 1}, {"exclusiveMaximum": 2}, "MAXIMUM_ADDED"),
    ({"multipleOf": 0.07}, {"multipleOf": 0.01}, "MULTIPLE_OF_CHANGED"),
    ({"pattern": "a"}, {}, "PATTERN_ADDED"),
    ({"uniqueItems": True}, {}, "UNIQUE_ITEMS_ADDED"),
    ({"const": 1}, {"enum": [1.0, 2]}, "ENUM_ARRAY_NARROWED"),
    ({"enum": ["a"]}, STRING, "ENUM_ADDED"),
    ({"enum": [True]}, {"type": "boolean"}, "ENUM_ARRAY_NARROWED"),
    ({"required": ["a"]}, {}, "REQUIRED_ATTRIBUTE_ADDED"),
    ({"dependencies": {"a": ["b", "c"]}}, {"dependentRequired": {"a": ["b"]}}, "DEPENDENCY_ARRAY_EXTENDED"),
    ({"dependencies": {"a": {"required": ["b"]}}}, {}, "DEPENDENCY_SCHEMA_NARROWED"),
    ({"propertyNames": {"maxLength": 1}}, {}, "PROPERTY_NAMES_NARROWED"),
    (closed(), opened(), "ADDITIONAL_PROPERTIES_REMOVED"),
    ({"additionalProperties": INTEGER}, {"additionalProperties": NUMBER}, "ADDITIONAL_PROPERTIES_NARROWED"),
    (closed(), closed(a=STRING), "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL"),
    (opened(a=STRING), opened(), "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL"),
    (closed(n1=INTEGER), {**closed(), "patternProperties": {"^n": INTEGER}}, "SCHEMA_REMOVED"),
    (
        sealed(opened(a=STRING), {}),
        sealed(opened(a=STRING), opened(b=NULL)),
        "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
    ),
    (
        {"items": [INTEGER], "additionalItems": False},
        {"prefixItems": [INTEGER, NULL], "items": False},
        "SCHEMA_REMOVED",
    ),
    ({"items": [INTEGER], "maxItems": 1}, {"items": INTEGER}, "MAX_ITEMS_ADDED"),
    ({"contains": NULL}, {}, "CONTAINS_ADDED"),
    ({"contains": NULL, "minContains": 2}, {"contains": NULL}, "MIN_CONTAINS_ADDED"),
    ({"not": NUMBER}, {"not": INTEGER}, "NOT_TYPE_EXTENDED"),
    ({"if": NUMBER, "then": {"minimum": 2}}, {"if": NUMBER, "then": {"minimum": 1}}, "MINIMUM_INCREASED"),
    ({"if": NUMBER, "then": {"minimum": 2}}, {}, "CONDITION_CHANGED"),
    ({"oneOf": [NULL, STRING]}, {"oneOf": [STRING, INTEGER, NULL]}, "SUM_TYPE_NARROWED"),
    ({"type": ["integer", "null"]}, {"anyOf": [NULL, NUMBER]}, "TYPE_NARROWED"),
    ({"anyOf": [NULL, {"anyOf": [STRING, INTEGER]}]}, {"type": ["null", "string", "number"]}, "SUM_TYPE_NARROWED"),
    ({"allOf": [opened(a=NULL), opened(b=NULL)]}, opened(a=NULL), "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL"),
    ({"allOf": [opened(a=NULL), opened(b=INTEGER)]}, opened(a=NULL, b=NUMBER), "TYPE_NARROWED"),
    (closed(a=INTEGER, next={"$ref": "#"}), closed(a=NUMBER, next={"$ref": "#"}), "TYPE_NARROWED"),
]


@pytest.mark.parametrize(("narrow", "wide", "rule"), WIDENINGS)
def test_only_the_wider_schema_reads_the_other(narrow, wide, rule):
    assert rules(json_schema(wide), json_schema(narrow)) == []
    assert {found for _, found in rules(json_schema(narrow), json_schema(wide))} == {rule}
    for document in (narrow, wide):
        assert rules(json_schema(document), json_schema(document)) == []


def test_annotations_and_keywords_for_other_types_do_not_count():
    reader = {**STRING, "title": "new", "format": "date", "default": "", "minimum": 3, "required": ["a"]}
    assert rules(json_schema(reader), json_schema(STRING)) == []


def test_a_default_behind_a_ref_lets_a_property_become_required():
    reader = {**closed(a={"$ref": "#/x"}), "required": ["a"], "x": {**STRING, "default": ""}}
    assert rules(json_schema(reader), json_schema(closed())) == []


def test_a_change_inside_a_reference_and_a_union_names_its_field():
    order = opened(lines={"items": {"anyOf": [NULL, {"$ref": "line"}]}})
    old, new = (json_schema(order, {"line": opened(price=price)}) for price in (NUMBER, STRING))
    assert rules(new, old) == [("lines[].price", "TYPE_CHANGED")]


@pytest.mark.parametrize(
    ("writer", "reader", "expected"),
    [
        (opened(a=opened()), opened(a=opened(b=STRING), c=STRING), []),
        (opened(), {**opened(a=STRING), "required": ["a"]}, [("a", "REQUIRED_ATTRIBUTE_ADDED")]),
        (opened(a=INTEGER), opened(a=STRING), [("a", "TYPE_CHANGED")]),
        (*({"allOf": [opened(a=it), opened(b=NULL)]} for it in (INTEGER, STRING)), [("a", "TYPE_CHANGED")]),
        (
            {**opened(), "additionalProperties": INTEGER},
            opened(a=STRING),
            [("a", "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL")],
        ),
    ],
)
def test_the_lenient_policy_only_lets_open_objects_gain_optional_properties(writer, reader, expected):
    assert rules(json_schema(reader), json_schema(writer), lenient=True) == expected
    assert rules(json_schema(reader), json_schema(writer))
