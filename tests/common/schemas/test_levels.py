import pytest

from ottla.common.schemas.compatibility import MAX_MESSAGES, Level, check
from tests.common.schemas.builders import avro, json_schema, record

HISTORY = [(3, avro(record(weight="int"))), (5, avro(record(weight="int", city=("string", "Prague"))))]
CHANGES = {
    "widen": avro(record(weight="long")),
    "add required": avro(record(weight="int", size="int")),
    "drop default": avro(record(weight="int", city="string")),
    "retype": avro(record(weight="string")),
}


@pytest.mark.parametrize(
    ("level", "allowed"),
    [
        (Level.NONE, set(CHANGES)),
        (Level.BACKWARD, {"widen", "drop default"}),
        (Level.BACKWARD_TRANSITIVE, {"widen"}),
        (Level.FORWARD, {"add required", "drop default"}),
        (Level.FULL, {"drop default"}),
        (Level.FULL_TRANSITIVE, set()),
    ],
)
def test_a_level_checks_its_directions_and_versions(level, allowed):
    assert {name for name, schema in CHANGES.items() if not check(level, schema, HISTORY)} == allowed
    assert check(level, CHANGES["retype"], []) == []


def test_a_message_names_the_version_the_field_and_the_rule():
    history = [(1, avro(record(weight="int"))), (2, avro(record(weight="long")))]
    assert check(Level.FORWARD, CHANGES["widen"], history) == []
    assert check(Level.FORWARD_TRANSITIVE, CHANGES["widen"], history) == [
        "version 1 cannot read data of the new schema: weight: long cannot be read as int (TYPE_MISMATCH)"
    ]


def test_a_change_of_format_is_incompatible():
    assert check(Level.BACKWARD, json_schema({}), HISTORY) == [
        "version 5 has another schema type (SCHEMA_TYPE_CHANGED)"
    ]


def test_the_lenient_policy_applies_in_both_directions():
    old, new = (
        json_schema({"properties": {"a": {"type": "null"}}}),
        json_schema({"properties": {"b": {"type": "null"}}}),
    )
    assert len(check(Level.FULL, new, [(1, old)])) == 2
    assert check(Level.FULL, new, [(1, old)], lenient=True) == []


def test_messages_are_limited():
    history = [(version, HISTORY[0][1]) for version in range(200)]
    assert len(check(Level.FULL_TRANSITIVE, CHANGES["retype"], history)) == MAX_MESSAGES
