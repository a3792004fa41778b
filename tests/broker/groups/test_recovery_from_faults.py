"""Groups recover by themselves from a full disk, failed reads and steps of the wall clock."""

import pytest

from ottla.broker.metadata.records import RemoveTopicRecord
from ottla.errors import KafkaStorageError, NotCoordinator, RecordListTooLarge, UnknownTopicOrPartition
from tests.broker.groups.consumer_harness import ConsumerBench

DISK_FULL = KafkaStorageError("no space left")


@pytest.fixture
def bench():
    bench = ConsumerBench()
    bench.topic("t", 2)
    return bench


def set_clock_back(bench, monkeypatch):
    wall_ms = type(bench.clock).wall_ms
    monkeypatch.setattr(type(bench.clock), "wall_ms", lambda clock: wall_ms(clock) - 86_400_000)


def recreate_topic_on_a_full_disk(bench):
    bench.commit(("t", 0, 50))
    bench.store.failure = DISK_FULL
    bench.delete_topic("t")
    bench.topic("t", 2, number=9)


def test_a_topic_deleted_on_a_full_disk_loses_its_offsets(bench):
    recreate_topic_on_a_full_disk(bench)
    assert bench.committed() == {}
    bench.store.failure = None
    bench.advance(1)
    assert bench.store.records()[-1].value is None


def test_a_restart_does_not_restore_the_offsets_of_a_deleted_topic(bench):
    recreate_topic_on_a_full_disk(bench)
    assert bench.restarted().committed() == {}


def test_a_delayed_tombstone_spares_the_offset_of_the_new_topic(bench):
    recreate_topic_on_a_full_disk(bench)
    bench.store.failure = None
    bench.commit(("t", 0, 3))
    bench.advance(1)
    assert bench.committed() == bench.restarted().committed() == {("t", 0): 3}


def test_a_commit_fails_if_its_topic_was_deleted_while_it_waited(bench):
    bench.replay(RemoveTopicRecord(topic_id=bench.id_of("t")))
    assert list(map(type, bench.commit(("t", 0, 3)))) == [UnknownTopicOrPartition]
    assert bench.committed() == {}


def test_expiry_splits_tombstones_that_exceed_a_segment(bench):
    def append_one(shard, records, epoch, append=bench.store.append):
        if len(records) > 1:
            raise RecordListTooLarge
        return append(shard, records, epoch)

    bench.commit(("t", 0, 1), ("t", 1, 1))
    bench.store.append = append_one
    bench.advance(8 * 86_400)
    assert bench.states() == {}


@pytest.mark.parametrize("returns", [False, True])
def test_a_member_that_timed_out_on_a_full_disk_is_removed_later_unless_it_returns(bench, returns):
    member = bench.consumer("a", "t").join()
    bench.store.failure = DISK_FULL
    bench.advance(60)
    bench.store.failure = None
    if returns:
        member.beat()
    bench.advance(1)
    assert bool(bench.consumer_group().members) == returns


def test_a_group_that_became_empty_on_a_full_disk_is_stored_later(bench):
    (member,) = bench.stable_group(1)
    bench.store.failure = DISK_FULL
    member.leave()
    bench.store.failure = None
    bench.advance(1)
    assert bench.restarted().states() == {"g": "Empty"}


@pytest.mark.parametrize("disk", ["full", "slow"])
def test_a_static_member_that_rejoined_on_a_bad_disk_still_expires(bench, disk):
    bench.stable_group(1, instance_id="i")
    bench.store.failure, bench.store.is_slow = (DISK_FULL, False) if disk == "full" else (None, True)
    successor = bench.member(instance_id="i").join()
    bench.advance(11)
    bench.store.settle()
    bench.advance(11)
    assert (bench.states(), len(successor.joins)) == ({"g": "Empty"}, 1)


def test_a_pattern_matches_a_topic_that_it_missed_on_a_full_disk(bench):
    member = bench.consumer("a", pattern="t.*").join()
    bench.beat(member)
    bench.topic("t2", 1)
    bench.advance(11)
    bench.store.failure = DISK_FULL
    bench.beat(member)
    bench.store.failure = None
    bench.beat(member)
    assert len(member.owned) == 3


@pytest.mark.parametrize("subscription", [{"topics": ["t", "t2"]}, {"pattern": "t.*"}])
def test_assignments_continue_after_the_clock_is_set_back(bench, monkeypatch, subscription):
    member = bench.consumer("a", *subscription.get("topics", ()), pattern=subscription.get("pattern")).join()
    bench.beat(member)
    set_clock_back(bench, monkeypatch)
    bench.topic("t2", 1)
    bench.beat(member)
    assert len(member.owned) == 3


def test_a_shard_that_could_not_be_read_is_loaded_later(bench):
    def fail(shard):
        raise KafkaStorageError("too many open files")

    bench.commit(("t", 0, 7))
    bench.store.load = fail
    bench = bench.restarted()
    bench.advance(1)
    with pytest.raises(NotCoordinator):
        bench.committed()
    del bench.store.load
    bench.advance(2)
    assert bench.committed() == {("t", 0): 7}


@pytest.mark.parametrize("failure", [None, DISK_FULL])
def test_a_classic_member_that_dies_during_an_upgrade_expires(bench, failure):
    classic = bench.member().join()
    bench.advance(0)
    classic.sync(**{classic.member_id: b""})
    bench.store.failure = failure
    bench.consumer("a", "t").join()
    bench.store.failure = None
    bench.advance(11)
    assert list(bench.coordinator.find("g").members) == ([] if failure else ["a"])
