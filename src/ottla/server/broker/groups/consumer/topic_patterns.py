"""Pattern subscriptions (KIP-848), matched by the broker against whole topic names."""

from collections.abc import Iterable
from typing import NamedTuple

from ottla.common.protocol.internal.framing import CoordinatorRecord
from ottla.common.protocol.internal.group_records import (
    ConsumerGroupRegularExpressionKey,
    ConsumerGroupRegularExpressionValue,
)
from ottla.server.broker.patterns import compile_pattern

VALUE_VERSION = 0


class MatchedTopics(NamedTuple):
    """The topics that a pattern matched, with the metadata version and time."""

    topics: frozenset[str]
    version: int
    timestamp_ms: int

    def record(self, group_id: str, pattern: str) -> CoordinatorRecord:
        value = ConsumerGroupRegularExpressionValue(
            topics=sorted(self.topics), version=self.version, timestamp=self.timestamp_ms
        )
        return CoordinatorRecord(pattern_key(group_id, pattern), value, VALUE_VERSION)


def pattern_key(group_id: str, pattern: str) -> ConsumerGroupRegularExpressionKey:
    return ConsumerGroupRegularExpressionKey(group_id=group_id, regular_expression=pattern)


def check_pattern(pattern: str) -> None:
    """Raise `InvalidRegularExpression` if the pattern is not valid RE2 or is too large."""
    compile_pattern(pattern)


def match_topics(pattern: str, topics: Iterable[str]) -> frozenset[str]:
    """Return the topics whose whole name the pattern matches. Raises `InvalidRegularExpression`."""
    return frozenset(filter(compile_pattern(pattern), topics))
