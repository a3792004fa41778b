"""Positions decide what a trim deletes and what a reset skips, so each form is checked at the bounds of a log."""

import asyncio

import pytest

from ottla.client.requests.list_offsets import OffsetAndTimestamp
from ottla.errors import NotLeaderOrFollower
from ottla.model import TopicPartition
from ottla.toolkit.manage.positions import READ_FROM, RESET, parse_position, resolve

KEY = TopicPartition("orders", 0)
LOG = range(10, 20)
NOW_MS = 1_800_000_000_000


def resolved(text, use=READ_FROM, *, found=None):
    async def look_up(times):
        return dict.fromkeys(times, found)

    position = parse_position(text, use, NOW_MS)
    return asyncio.run(resolve(position, {KEY: LOG}, look_up, committed={KEY: 14}))[KEY]


@pytest.mark.parametrize(
    ("text", "offset"), [("start", 10), ("end", 20), ("10", 10), ("15", 15), ("20", 20), ("-3", 17), ("-10", 10)]
)
def test_a_position_within_the_log_is_exact(text, offset):
    assert resolved(text) == (offset, None)


@pytest.mark.parametrize(("text", "offset"), [("+2", 16), ("-2", 12), ("+6", 20)])
def test_a_shift_counts_from_the_committed_offset(text, offset):
    assert resolved(text, RESET) == (offset, None)


@pytest.mark.parametrize(
    ("text", "offset", "remark"),
    [
        ("9", 10, "begins at 10, and 9 is before that"),
        ("-11", 10, "begins at 10, and 9 is before that"),
        ("21", 20, "ends at 20, and 21 is after that"),
    ],
)
def test_a_position_outside_the_log_is_moved_with_a_remark(text, offset, remark):
    assert resolved(text) == (offset, remark)


@pytest.mark.parametrize(("found", "offset"), [(0, 10), (15, 15), (25, 20)])
def test_a_time_stays_within_the_log_as_it_was_before_the_lookup(found, offset):
    assert resolved("@-1h", found=OffsetAndTimestamp(found, NOW_MS, 0)) == (offset, None)


@pytest.mark.parametrize("found", [None, OffsetAndTimestamp(-1, -1, -1)])
def test_a_time_after_all_records_is_the_end(found):
    assert resolved("@-1h", found=found) == (20, "has no record at or after that time")


def test_a_failed_lookup_by_time_is_not_taken_for_the_end():
    with pytest.raises(NotLeaderOrFollower):
        resolved("@-1h", found=NotLeaderOrFollower("the leader has moved"))
