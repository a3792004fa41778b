"""How the list of required groups may be written, and how long it may be."""

import pytest

from ottla.common.config.alter import (
    AlteredResource,
    ConfigChange,
    ConfigOperation,
    alter_incrementally,
    check_values,
    replace_all,
)
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.effects import unknown_setting
from ottla.common.config.log_config import LogConfig
from ottla.common.config.mirror_mark import MirrorMark
from ottla.common.config.required_groups import looks_misspelled
from ottla.common.config.resource_type import ResourceType
from ottla.common.config.topic_settings import MIRROR
from ottla.errors import InvalidConfig

REQUIRED = "ottla.required.groups"
TOPIC = AlteredResource(ResourceType.TOPIC, "t")
BROKER = BrokerConfig.from_properties({})
SET, _, APPEND, SUBTRACT = ConfigOperation


def names(count):
    return ",".join(f"g{number}" for number in range(count))


def alter(stored, operation, value, name=REQUIRED):
    current = {REQUIRED: stored} if stored else {}
    changes = alter_incrementally(TOPIC, current, [ConfigChange(name, operation, value)])
    check_values(TOPIC, current, changes, BROKER)
    return (current | changes)[REQUIRED]


@pytest.mark.parametrize(
    ("stored", "operation", "value", "expected"),
    [
        ("", SET, "[a,b]", "a,b"),
        ("", SET, " [a] ", "a"),
        ("a", SET, "[]", ""),
        ("", SET, "[a],[b]", "[a],[b]"),
        ("", SET, "a[0]", "a[0]"),
        ("a", APPEND, "[b, a, b]", "a,b"),
        ("a,b,c", SUBTRACT, "[a,c]", "b"),
        ("a,b,a", SUBTRACT, "a", "b,a"),
    ],
)
def test_brackets_around_the_list_are_not_part_of_its_names(stored, operation, value, expected):
    assert alter(stored, operation, value) == expected


def test_a_stored_name_in_brackets_keeps_its_meaning():
    current = {REQUIRED: "[a]"}
    assert LogConfig.resolve(BROKER, {}, current).ottla_required_groups == ("[a]",)
    assert replace_all(TOPIC, current, [(REQUIRED, "[a]"), ("retention.ms", "1")]) == {"retention.ms": "1"}
    assert replace_all(TOPIC, current, [(REQUIRED, "[b]")]) == {REQUIRED: "b"}


@pytest.mark.parametrize(
    ("stored", "operation", "value"), [(0, SET, names(101)), (100, APPEND, "x"), (500, APPEND, "x")]
)
def test_a_list_cannot_grow_beyond_100_names(stored, operation, value):
    assert alter("", SET, names(100)) == names(100)
    with pytest.raises(InvalidConfig, match="at most 100 groups"):
        alter(names(stored), operation, value)


def test_a_long_stored_list_can_shrink_and_leaves_other_settings_free():
    assert alter(names(500), SUBTRACT, "g499") == names(499)
    assert alter(names(500), SET, "1", name="retention.ms") == names(500)


def test_a_mirror_takes_the_long_list_that_its_source_has_stored():
    mirror = {MIRROR: MirrorMark("source", "topic").format()}
    changes = alter_incrementally(TOPIC, mirror, [ConfigChange(REQUIRED, SET, names(500))])
    check_values(TOPIC, mirror, changes, BROKER)
    assert changes == {REQUIRED: names(500)}


def test_a_name_is_found_in_a_long_stored_list_without_comparing_it_to_the_others():
    compared = []

    class Name(str):
        __hash__ = str.__hash__

        def __eq__(self, other):
            compared.append(other)
            return super().__eq__(other)

    groups = LogConfig.resolve(BROKER, {}, {REQUIRED: names(5000)}).ottla_required_groups
    assert (Name("g4999") in groups, Name("other") in groups, compared) == (True, False, ["g4999"])


def test_an_append_beyond_the_longest_value_is_refused():
    assert len(alter("a" * 32_765, APPEND, "b")) == 32_767
    with pytest.raises(InvalidConfig, match="32767 bytes"):
        alter("a" * 32_765, APPEND, "é")


@pytest.mark.parametrize(
    "name",
    ['"a"', "'a", "`a`", "“a”", "[a", "(a", "${A}", "a;b", "a b", "a\nb", "a\xa0b", "a|b", "a*", "a=b", "\ufeffa"],
)
def test_a_name_with_syntax_in_it_looks_misspelled(name):
    assert looks_misspelled(name)


@pytest.mark.parametrize("name", ["billing-v2.eu_1", "team/app:worker@host", "$Default", "größe", "請求"])
def test_a_usual_name_does_not(name):
    assert not looks_misspelled(name)


def test_the_setting_in_a_brokers_properties_is_explained():
    assert "is a setting of topics" in unknown_setting(REQUIRED)
