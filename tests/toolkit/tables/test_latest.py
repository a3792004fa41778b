"""A compacted topic is a table, with the latest row of each key."""

import sqlite3

import pytest

from ottla.client import sync
from ottla.common.records.record import Record
from ottla.tables import TableError, read_topic
from ottla.toolkit.tables import latest
from ottla.toolkit.tables.ranges import RecordChunk


def latest_values(*records):
    """Take the partition, timestamp, key and value of each record."""
    chunks = [RecordChunk([one[0]], [Record(offset, *one[1:])]) for offset, one in enumerate(records)]
    return [record.value for chunk in latest.latest_of(chunks) for record in chunk.records]


@pytest.mark.parametrize(
    ("records", "values"),
    [
        ([(0, 9, b"k", b"first"), (0, 1, b"k", b"second")], [b"second"]),
        ([(0, 9, b"k", b"new"), (1, 1, b"k", b"old")], [b"new"]),
        ([(0, 9, b"k", None), (1, 1, b"k", b"old")], []),
        ([(0, 1, b"k", None), (1, 9, b"k", b"again")], [b"again"]),
        ([(0, 9, b"k", b"replaced"), (1, 5, b"k", b"other"), (0, 1, b"k", b"last")], [b"other"]),
        ([(1, 5, b"k", b"higher"), (0, 5, b"k", b"lower")], [b"higher"]),
        ([(0, 1, b"", b"old"), (0, 1, b"", b""), (0, 1, None, b"a"), (0, 1, None, None)], [b"", b"a", None]),
    ],
)
def test_the_offset_decides_within_a_partition_and_the_timestamp_between_them(records, values):
    assert latest_values(*records) == values


def test_a_latest_record_keeps_its_headers():
    chunk = RecordChunk([3], [Record(7, -1, b"k", b"v", (("a", None), ("a", b"\xff")))])
    assert [(one.partitions, one.records) for one in latest.latest_of([chunk])] == [([3], chunk.records)]


def test_a_full_disk_is_explained(monkeypatch):
    monkeypatch.setattr(latest, "_CREATE", f"{latest._CREATE} PRAGMA max_page_count = 4;")
    with pytest.raises(TableError, match=r"disk is full.*TMPDIR") as raised:
        latest_values((0, 0, b"k", bytes(100_000)))
    assert isinstance(raised.value.__context__, sqlite3.OperationalError)


@pytest.fixture
def offsets(ottla_broker):
    """Read a compacted topic in which one key was replaced and another deleted."""
    with sync.Admin(ottla_broker.address) as admin:
        admin.create_topic("t", partitions=1, configs={"cleanup.policy": "delete,compact"})
    for key, value in [("a", "1"), ("b", "2"), ("a", "3"), ("b", None)]:
        ottla_broker.produce("t", value, key=key)
    return lambda **options: read_topic(ottla_broker.address, "t", **options).to_arrow()["_offset"].to_pylist()


def test_a_compacted_topic_gives_its_history_only_on_request(offsets, caplog):
    assert (offsets(), offsets(latest=False), caplog.messages) == ([2], [0, 1, 2, 3], [])


def test_a_read_that_continues_at_saved_offsets_gets_the_deletions(offsets):
    assert (offsets(start={0: 2}), offsets(start={0: 2}, latest=True)) == ([2, 3], [2])


def test_a_reader_that_may_not_see_the_policy_must_choose_once_it_matters(ottla_broker, offsets, caplog):
    ottla_broker.faults.error("DescribeConfigs", "TOPIC_AUTHORIZATION_FAILED", times=None)
    assert (offsets(end=2), offsets(latest=True), offsets(latest=False)) == ([0, 1], [2], [0, 1, 2, 3])
    for bounds in ({"end": 3}, {"start": 3}):  # a repeated key, and a tombstone
        with pytest.raises(TableError, match=r"DescribeConfigs; pass latest=True .* latest=False"):
            offsets(**bounds)
    assert not caplog.messages


def test_a_key_may_repeat_in_another_chunk_or_partition_but_records_without_a_key_never_do():
    def has_history(*keys):
        return latest.has_history(RecordChunk([at], [Record(0, 0, key, b"v")]) for at, key in enumerate(keys))

    assert (has_history(b"a", b"b", b"a"), has_history(None, b"a", None, b"")) == (True, False)
