"""The view's table gives the result of `ottla sql`, in whatever order its partitions are read."""

from hypothesis import given
from hypothesis import strategies as st

from ottla.client.consumer.deserializing import Deserializers
from ottla.client.view.table import Table
from ottla.common.records.record import Record
from ottla.model import TopicPartition
from ottla.toolkit.tables.latest import latest_of
from ottla.toolkit.tables.ranges import RecordChunk
from tests.support.memory import allocated_by

KEYS = st.sampled_from([b"a", b"b", None])
BATCHES = st.lists(
    st.tuples(st.integers(0, 2), st.lists(st.tuples(KEYS, st.booleans(), st.integers(-1, 2)), max_size=4))
)


def apply(table, partition, *records):
    table.apply(TopicPartition("t", partition), list(records), [Deserializers(None, None)] * len(records))


@given(BATCHES)
def test_a_key_in_several_partitions_follows_the_rule_of_sql(batches):
    table, chunk = Table(), RecordChunk()
    for partition, rows in batches:
        records = [
            Record(offset, timestamp, key, None if is_tombstone else b"%d" % offset)
            for offset, (key, is_tombstone, timestamp) in enumerate(rows, len(chunk.records))
        ]
        apply(table, partition, *records)
        chunk.add(partition, records)
    latest = [record for one in latest_of([chunk]) for record in one.records]
    assert table.values == {record.key: record.value for record in latest if record.key is not None}


@given(st.lists(st.tuples(BATCHES, st.dictionaries(st.integers(0, 2), st.integers(0, 5))), max_size=3))
def test_after_each_move_of_the_starts_the_table_equals_a_new_one(rounds):
    table, logs, starts = Table(), {0: [], 1: [], 2: []}, {0: 0, 1: 0, 2: 0}
    for batches, moves in rounds:
        for partition, rows in batches:
            records = [
                Record(offset, timestamp, key, None if is_tombstone else b"%d-%d" % (partition, offset))
                for offset, (key, is_tombstone, timestamp) in enumerate(rows, len(logs[partition]))
            ]
            apply(table, partition, *records)
            logs[partition] += records
        moved = {number: min(starts[number] + count, len(logs[number])) for number, count in moves.items()}
        starts |= moved
        if table.reaches_below(moved):
            list(table.drop_below(moved))
        new = Table()
        for partition, log in logs.items():
            apply(new, partition, *log[starts[partition] :])
        assert (table.values, table.reaches_below(starts)) == (new.values, False)


def test_deleted_keys_do_not_fill_the_memory():
    def churn():
        table = Table()
        for period in range(20):
            keys = [b"%d-%d" % (period, number) for number in range(500)]
            for partition in (0, period % 2):
                apply(table, partition, *(Record(0, 1, key, value) for key in keys for value in (b"v", None)))
            table.forget_old_tombstones()
        return table

    assert allocated_by(churn).kept_bytes < 600_000


def test_a_tombstone_is_remembered_for_a_whole_period_and_for_as_long_as_it_hides_a_value():
    table = Table()
    apply(table, 0, Record(0, 5, b"key", None))
    table.forget_old_tombstones()
    for offset in range(3):
        apply(table, 1, Record(offset, 4, b"key", b"older"))
        assert table.values == {}
        table.forget_old_tombstones()
        table.forget_old_tombstones()
