"""What the size cap of both engines decides, in examples. `test_against_model.py` tries random logs."""

from types import SimpleNamespace

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.common.config.size_cap import MIN_SEGMENT_BYTES, CapSettings, may_delete_early
from ottla.model import SHARE_GROUP_STATE_TOPIC, TopicPartition
from ottla.server.storage.cleanup.cap_rules import (
    Holder,
    LogFacts,
    choose_rolls,
    decide,
    deletable_end,
)
from ottla.server.storage.cleanup.retention import SegmentInfo
from ottla.server.storage_interface import ALL_FINISHED

A, B, C = (TopicPartition(name, 0) for name in "abc")
NOW_MS = 1000
PLAIN = LogConfig()
REQUIRED = LogConfig(ottla_required_groups=("g",))
FOR_EVER = LogConfig(retention_ms=-1)
COMPACTED = LogConfig(cleanup_policy=frozenset({"compact"}))
MIRROR = LogConfig(ottla_mirror="a mark")
each_way_of_keeping = pytest.mark.parametrize("kept", [REQUIRED, FOR_EVER], ids=["required", "for ever"])


def log(partition, times_ms, config=PLAIN, *, finished=0, size_bytes=100):
    """Return a log with a segment of ten records for each time."""
    segments = [SegmentInfo(10 * number, size_bytes, time_ms, 1) for number, time_ms in enumerate(times_ms, 1)]
    offsets = range(segments[-1].end_offset)
    return LogFacts(partition, config, 0, segments, offsets, finished, config.ottla_required_groups)


def ends(logs, limit_bytes, **options):
    return under_delete(logs, limit_bytes, **options).ends


def under_delete(logs, limit_bytes, **options):
    return decide(logs, CapSettings(limit_bytes, deletes=True), NOW_MS, **options)


def by_default(logs, limit_bytes):
    return decide(logs, CapSettings(limit_bytes), NOW_MS)


# -- The default policy, `block`


@pytest.mark.parametrize("config", [PLAIN, REQUIRED, FOR_EVER, COMPACTED])
def test_the_largest_topic_is_refused_and_nothing_is_deleted(config):
    choice = by_default([log(A, [1, 2]), log(B, range(3, 13), config, finished=100)], 1000)
    assert (choice.ends, choice.holders, choice.overshoot_bytes) == ({}, {"b": Holder(1000, ())}, 200)


def test_no_topic_is_refused_while_the_logs_fit_or_retention_makes_room():
    assert by_default([log(A, range(1, 11))], 1000).holders == {}
    choice = by_default([log(A, range(1, 10)), log(B, [1, 2], LogConfig(retention_ms=1))], 1000)
    assert (choice.holders, choice.expired) == ({}, {B})


def test_a_group_is_named_only_if_its_progress_would_make_room():
    assert by_default([log(A, range(1, 13), REQUIRED)], 1000).holders["a"].groups == ()
    assert by_default([log(A, range(1, 13), REQUIRED._replace(retention_ms=1))], 1000).holders["a"].groups == ("g",)


@pytest.mark.parametrize("config", [PLAIN, LogConfig(retention_ms=1)])
def test_no_policy_takes_records_from_the_registrys_topic(config):
    logs = [log(TopicPartition("_schemas", 0), range(1, 7), config), log(A, range(7, 13))]
    choice = under_delete(logs, 1000)
    assert (choice.ends, choice.expired) == ({A: 20}, set())


def test_internal_topics_and_mirrors_are_never_refused():
    logs = [log(TopicPartition(SHARE_GROUP_STATE_TOPIC, 0), range(1, 13)), log(A, range(1, 13), MIRROR)]
    choice = by_default(logs, 1000)
    assert (choice.holders, choice.exempt_bytes) == ({}, 2400)


# -- The policy `delete`, and records that are not protected


def test_the_oldest_segments_of_all_logs_go_first():
    logs = [log(A, [10, 40, 50]), log(B, [20, 30, 60])]
    assert [ends(logs, limit) for limit in (600, 599, 499, 299)] == [{}, {A: 10}, {A: 10, B: 10}, {A: 20, B: 20}]


def test_a_segment_goes_only_after_those_before_it():
    assert ends([log(A, [50, 10]), log(B, [20, 60])], 300) == {B: 10}


def test_active_segments_go_only_if_that_meets_the_cap():
    logs = [log(A, [10]), log(B, [20, 30])]
    assert ends(logs, 50, other_bytes=50) == {A: 10, B: 20}
    assert ends(logs, 50, other_bytes=51) == {B: 10}
    assert ends(logs, 50, other_bytes=51, to_roll={A}) == {A: 10, B: 10}


def test_the_largest_active_segments_are_rolled_until_the_rest_take_half_of_the_cap():
    assert choose_rolls({A: 101, B: 100}, 1000) == {A}
    small = {TopicPartition("small", number): 50 for number in range(10)}
    assert choose_rolls(small, 1000) == set()
    assert choose_rolls({A: 60} | small, 1000) == {A}


def test_compacted_internal_and_mirrored_data_is_never_deleted():
    assert may_delete_early(A, LogConfig())
    assert not may_delete_early(TopicPartition(SHARE_GROUP_STATE_TOPIC, 0), LogConfig())
    assert not may_delete_early(A, MIRROR)
    for policy in ({"compact"}, {"compact", "delete"}, set()):
        assert not may_delete_early(A, LogConfig(cleanup_policy=frozenset(policy)))


# -- The policy `delete`, and protected records


@each_way_of_keeping
def test_a_busy_topic_does_not_erase_kept_records(kept):
    assert ends([log(A, [1, 2], kept), log(B, [3, 4, 5])], 400) == {B: 10}


def test_finished_records_are_not_kept():
    assert ends([log(A, [1, 2, 3], REQUIRED, finished=19), log(B, [4, 5, 6])], 400) == {A: 10, B: 10}


@each_way_of_keeping
def test_delete_refuses_the_topic_that_fills_the_cap_and_deletes_none_of_its_records(kept):
    choice = under_delete([log(A, range(1, 13), kept)], 1000)
    assert (choice.ends, choice.overshoot_bytes) == ({}, 200)
    assert choice.holders == {"a": Holder(1200, kept.ottla_required_groups)}


def test_delete_refuses_nobody_while_other_records_make_room():
    choice = under_delete([log(A, range(1, 10), REQUIRED), log(B, [20, 21, 22])], 1000)
    assert (choice.ends, choice.holders) == ({B: 20}, {})


def test_the_newest_records_of_other_topics_keep_a_tenth_of_the_cap():
    outputs = log(B, range(20, 25), size_bytes=50)
    assert under_delete([log(A, range(1, 13), REQUIRED), outputs], 1000).ends == {B: 30}


def test_small_topics_stay_writable_beside_those_that_hold_the_excess():
    letters = log(C, [1], FOR_EVER)
    assert set(under_delete([log(A, range(1, 13), REQUIRED), log(B, [1, 2, 3], REQUIRED), letters], 1000).holders) == {
        "a"
    }
    both = [log(A, range(1, 7), REQUIRED), log(B, range(1, 6), REQUIRED), letters]
    assert set(under_delete(both, 1000).holders) == {"a", "b"}
    assert under_delete([log(A, range(1, 13), COMPACTED), letters], 1000).holders == {}


def test_a_group_that_stands_before_a_last_marker_blocks_no_producer():
    choice = under_delete([log(A, [1], REQUIRED, finished=9, size_bytes=1200)], 1000)
    assert (choice.ends, choice.holders) == ({}, {})


def test_a_trim_within_a_segment_ends_a_block():
    trimmed = log(A, [1], FOR_EVER, size_bytes=1200)._replace(offsets=range(5, 10))
    assert under_delete([trimmed], 1000).holders == {}


def test_the_backlog_of_a_compacted_topic_blocks_its_producers():
    config = COMPACTED._replace(ottla_required_groups=("g",))
    assert set(under_delete([log(A, range(1, 13), config)], 1000).holders) == {"a"}
    assert under_delete([log(A, range(1, 13), config, finished=120)], 1000).holders == {}


# -- Carrying out a choice


def test_records_that_have_become_kept_since_the_choice_are_not_deleted():
    def end_under(config, finished_offset):
        return deletable_end(choice, A, REQUIRED, config, SimpleNamespace(finished_offset=lambda _: finished_offset))

    choice = under_delete([log(A, [1, 2, 3], REQUIRED, finished=30)], 100)
    assert [end_under(REQUIRED, 30), end_under(REQUIRED, 15), end_under(PLAIN, ALL_FINISHED)] == [20, 15, 20]
    assert [end_under(FOR_EVER, ALL_FINISHED), end_under(COMPACTED, ALL_FINISHED)] == [0, 0]


def test_a_cap_makes_segments_small_where_it_relies_on_their_deletion():
    limit_bytes = 100 * MIN_SEGMENT_BYTES
    deleting, blocking = CapSettings(limit_bytes, deletes=True), CapSettings(limit_bytes)
    for cap, config in [(deleting, REQUIRED), (deleting, PLAIN), (blocking, PLAIN), (blocking, COMPACTED)]:
        assert cap.segment_bytes(A, config) == limit_bytes // 20
    for cap, config in [(CapSettings(), REQUIRED), (deleting, COMPACTED), (blocking, MIRROR)]:
        assert cap.segment_bytes(A, config) == config.segment_bytes
    assert CapSettings(2 * MIN_SEGMENT_BYTES).segment_bytes(A, REQUIRED) == MIN_SEGMENT_BYTES
