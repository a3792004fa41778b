"""The positions that are refused or doubted, before a trim deletes records or a reset skips them."""

import pytest

from ottla.common.inputs.doubts import Doubts
from ottla.model import TopicPartition
from ottla.toolkit.manage.positions import (
    END,
    READ_FROM,
    READ_UNTIL,
    RESET,
    START,
    TRIM,
    Anchor,
    InvalidPosition,
    Position,
    Resolved,
    check_one_offset,
    check_order,
    missed_starts,
    parse_position,
)

A0, A1, B0, B1 = (TopicPartition(topic, number) for topic in "ab" for number in range(2))
NOW_MS = 1_800_000_000_000
FIVE_MINUTES_MS = 300_000


def doubts_of(call, *arguments, **options):
    found = []
    with Doubts(found.append, has_options=True).applied():
        call(*arguments, **options)
    return found


def at(text, use=READ_FROM):
    return parse_position(text, use, NOW_MS)


@pytest.mark.parametrize(
    ("text", "use", "position"),
    [
        ("oldest", READ_FROM, START),
        ("latest", TRIM, END),
        ("12", TRIM, Position(Anchor.OFFSET, 12)),
        ("-12", READ_FROM, Position(Anchor.LAST, -12)),
        ("-12", RESET, Position(Anchor.SHIFT, -12)),
        ("@-1h", TRIM, Position(Anchor.TIME, NOW_MS - 3_600_000)),
        (f"@{NOW_MS - 1}", TRIM, Position(Anchor.TIME, NOW_MS - 1)),
    ],
)
def test_a_text_has_one_meaning_for_each_use(text, use, position):
    assert at(text, use) == position
    assert not doubts_of(at, text, use)


@pytest.mark.parametrize("text", ["start", "-3", "+3", "", "-", "x3", "3x"])
def test_a_trim_refuses_other_forms_and_lists_its_own(text):
    with pytest.raises(InvalidPosition, match="expected OFFSET, @TIME or end, got"):
        at(text, TRIM)


@pytest.mark.parametrize(("text", "use"), [("+3", READ_FROM), ("x3", RESET), ("-x", RESET), ("+x3", RESET)])
def test_a_malformed_count_is_refused(text, use):
    with pytest.raises(InvalidPosition):
        at(text, use)


@pytest.mark.parametrize("use", [TRIM, RESET, READ_FROM], ids=["trim", "reset", "read"])
def test_a_time_is_doubted_once_it_is_further_ahead_than_a_wrong_clock(use):
    assert not doubts_of(at, f"@{NOW_MS + FIVE_MINUTES_MS}", use)
    (doubt,) = doubts_of(at, f"@{NOW_MS + FIVE_MINUTES_MS + 1}", use)
    assert doubt.startswith(f"{use.harm}, because ")
    assert doubt.endswith(use.option)


def test_reading_until_a_future_time_is_no_mistake():
    assert not doubts_of(at, f"@{NOW_MS + 100 * FIVE_MINUTES_MS}", READ_UNTIL)


def test_an_offset_that_is_written_as_a_time_is_doubted():
    problem = "1500 is a time in the first days of 1970"
    assert doubts_of(at, "@1500", TRIM) == [f"{problem}; for an offset, leave out the @"]
    assert doubts_of(at, "@1500", TRIM._replace(kinds=(Anchor.TIME,))) == [problem]


@pytest.mark.parametrize(("text", "is_reported"), [("5", True), ("0", False), ("-50", False), ("@-1h", False)])
def test_only_an_offset_that_a_log_lacks_is_a_missed_start(text, is_reported):
    logs = {A0: range(10, 20), A1: range(20)}
    starts = {A0: Resolved(10, "begins at 10"), A1: Resolved(5)}
    expected = ["a-0 has offsets 10 to 20, so reading begins at 10"] if is_reported else []
    assert missed_starts(at(text), logs, starts) == expected


@pytest.mark.parametrize(
    ("start", "until", "lengths", "is_doubted"),
    [
        ("5", "4", [], True),
        ("5", "5", [], False),
        ("5", "6", [], False),
        ("@-1h", "@-2h", [], True),
        ("5", "end", [], False),
        ("5", "@-1h", [-1], True),
        ("5", "@-1h", [-1, 0], True),
        ("5", "@-1h", [-1, 1], False),
        ("5", "@-1h", [0, 0], False),
    ],
)
def test_a_range_that_ends_before_it_starts_is_doubted(start, until, lengths, is_doubted):
    assert bool(doubts_of(check_order, at(start), at(until), lengths)) == is_doubted


@pytest.mark.parametrize(
    ("text", "moves", "named", "ending"),
    [
        ("5", {A0: (0, 5), A1: (0, 5)}, "", "2 partitions would be set to 5; select with --partition"),
        ("1", {A0: (0, 1), A1: (0, 1)}, "topics", "2 partitions would be set to 1; select with --partition"),
        ("+2", {A0: (0, 2), A1: (5, 7)}, "", "2 partitions would be moved forward by 2; select with --partition"),
        ("5", {A0: (0, 5), B0: (0, 5)}, "", "2 partitions would be set to 5; select with --topic"),
        ("5", {A0: (0, 5), B1: (0, 5)}, "partitions", "2 partitions would be set to 5; select with --topic"),
        ("5", {A0: (0, 5), A1: (5, 5)}, "", "2 partitions would be set to 5; select with --partition"),
        ("5", {A0: (0, 5), A1: (9, 5)}, "", "2 partitions would be set to 5; select with --partition"),
        ("5", {A0: (0, 5), A1: (0, 0)}, "", None),  # the second is empty
        ("+2", {A0: (0, 2), A1: (2, 2)}, "", None),  # the second is at its end
        ("5", {A0: (9, 5), A1: (5, 5)}, "", None),  # nothing is skipped
        ("5", {A0: (0, 5), A1: (0, 5)}, "partitions", None),
        ("5", {A0: (0, 5), B0: (0, 5)}, "topics", None),
        ("0", {A0: (0, 5), A1: (0, 5)}, "", None),
        ("@-1h", {A0: (0, 5), A1: (0, 5)}, "", None),
    ],
)
def test_one_number_for_several_partitions_is_doubted_if_it_skips_records(text, moves, named, ending):
    ranges = {key: range(*move) for key, move in moves.items()}
    names = {"names_topics": named == "topics", "names_partitions": named == "partitions"}
    expected = [f"records may be lost, because each partition has its own offsets, but {ending}"] if ending else []
    assert doubts_of(check_one_offset, at(text, RESET), ranges, **names) == expected
