"""The syntax of `ottla.topics` and of `KAFKA_CREATE_TOPICS`."""

import pytest

from ottla.common.config.broker_config import BrokerConfig, ConfigError
from ottla.common.config.declared_topics import parse_declared_topics
from ottla.common.config.environment import environment_topics

GROUPS = {"ottla.required.groups": "g,h"}
COMPACT, BOTH = {"cleanup.policy": "compact"}, {"cleanup.policy": "compact,delete"}
TWO = [("a", 3, 1, {}), ("b", 1, 1, COMPACT)]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (" , ", []),
        ("a:3:1,b:1:1:compact", TWO),
        (" a : 3 : 1 ,\r\n\tb:1:1:compact,\n", TWO),
        ("a b:-1::compact", [("a", None, None, {}), ("b", None, None, COMPACT)]),
        ("a:2:retention.ms=-1:cleanup.policy=compact,delete", [("a", 2, None, {"retention.ms": "-1"} | BOTH)]),
        ("a:1:1:compact,delete,b", [("a", 1, 1, BOTH), ("b", None, None, {})]),
        ("a:1:1:compact,delete:2:1", [("a", 1, 1, COMPACT), ("delete", 2, 1, {})]),
        ("a:ottla.required.groups=g,h, b", [("a", None, None, GROUPS), ("b", None, None, {})]),
        ("a:ottla.required.groups=g,h,bb:2", [("a", None, None, GROUPS), ("bb", 2, None, {})]),
        ("a:ottla.required.groups=g,h:cleanup.policy=compact", [("a", None, None, GROUPS | COMPACT)]),
        ("a:1:1:compact,deleted", [("a", 1, 1, COMPACT), ("deleted", None, None, {})]),
        ("a:1:1:compact,a:2", [("a", 2, None, {})]),
    ],
)
def test_declarations(text, expected):
    assert parse_declared_topics(text) == expected


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("a:x", "partitions: 'x' is not an integer"),
        ("a:0", "partitions: 0 is below 1"),
        ("a:1:-2", "replicas: -2 is below 1"),
        ("a:1:1:compacted", "cleanup.policy"),
        ("a:1:1:compact:x", "too many fields"),
        ("a:retention=1", "Unknown topic config name: retention"),
        ("a:1:1;b:1:1", "too many fields"),
        (":1:1", "a name consists of"),
        ("../a", "a name consists of"),
        ("..", "a name consists of"),
    ],
)
def test_an_invalid_declaration_fails_the_configuration(text, reason):
    with pytest.raises(ConfigError) as raised:
        BrokerConfig.from_properties({"ottla.topics": f"valid,{text}"})
    assert repr(text) in str(raised.value)
    assert reason in str(raised.value)


@pytest.mark.parametrize(
    ("text", "separator"),
    [
        ("a:3:1,b:1:1:compact", ","),
        ('"a:3:1,b:1:1:compact"', ""),
        ("a:3:1;b:1:1:compact;", ";"),
        ("a:3:1\nb:1:1:compact\n", "$'\n'"),
        ("a:3:1 b:1:1:compact", " "),
        ("a:3:1,b:1:1 --config cleanup.policy=compact", ""),
        ("a:3:1,b:1:1:delete --config=cleanup.policy=compact", ""),
    ],
)
def test_the_variable_of_wurstmeisters_image(text, separator):
    environment = {"KAFKA_CREATE_TOPICS": text, "KAFKA_CREATE_TOPICS_SEPARATOR": separator}
    assert parse_declared_topics(environment_topics(environment)) == TWO


def test_an_escaped_newline_does_not_separate_at_the_letter_n():
    environment = {"KAFKA_CREATE_TOPICS": "one:1:1:compact,delete\nnine", "KAFKA_CREATE_TOPICS_SEPARATOR": r"$'\n'"}
    assert parse_declared_topics(environment_topics(environment)) == [("one", 1, 1, BOTH), ("nine", None, None, {})]
