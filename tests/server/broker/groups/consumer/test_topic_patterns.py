"""Patterns of subscriptions, in RE2 syntax."""

import sys
import time

import pytest

from ottla.errors import InvalidRegularExpression
from ottla.server.broker.groups.consumer.topic_patterns import check_pattern, match_topics


@pytest.fixture(autouse=True, params=["re2", "without re2"])
def engine(request, monkeypatch):
    if request.param != "re2":
        monkeypatch.setitem(sys.modules, "re2", None)
    check_pattern("")  # imports the engine


@pytest.mark.parametrize(
    ("pattern", "matched"),
    [
        ("orders", {"orders"}),
        ("orders|ev.*", {"orders", "events", "ev"}),
        ("o", set()),  # the whole name
        (r"\w+\.v[0-9]", {"a.v1"}),
        ("(?i)ORDERS", {"orders"}),
        (".*", {"orders", "events", "ev", "a.v1"}),
    ],
)
def test_a_pattern_matches_whole_names(pattern: str, matched: set[str]) -> None:
    assert match_topics(pattern, ["orders", "events", "ev", "a.v1"]) == matched


@pytest.mark.parametrize("pattern", ["(?=a)b", r"(a)\1", "(", "a**", "[z-a]"])
def test_syntax_that_re2_rejects_is_an_invalid_regular_expression(pattern: str) -> None:
    with pytest.raises(InvalidRegularExpression):
        check_pattern(pattern)


def test_no_pattern_takes_long() -> None:
    started = time.thread_time()

    match_topics("(a*)*(a*)*(a*)*(a*)*b", ["a" * 249])

    assert time.thread_time() - started < 1


@pytest.mark.parametrize(
    ("part", "count", "reason"),
    [(r"\pL{300}", 1, "too large"), (r"\PL", 5000, "5000 Unicode classes"), ("a", 20_000, "20000 characters")],
)
def test_expensive_patterns_are_rejected(part, count, reason):
    with pytest.raises(InvalidRegularExpression, match=reason):
        check_pattern(part * count)


def test_a_pattern_may_list_hundreds_of_topics():
    names = [f"{number * 7919}-orders-eu" for number in range(600)]
    assert match_topics("|".join(names), [*names, "other"]) == set(names)
