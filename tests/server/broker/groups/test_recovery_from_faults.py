"""Groups recover by themselves from a full disk, failed reads and steps of the wall clock."""

import pytest

from ottla.errors import KafkaStorageError, NotCoordinator, RecordListTooLarge, UnknownTopicOrPartition
from ottla.server.broker.metadata.records import RemoveTopicRecord
from tests.server.broker.groups.consumer_harness import ConsumerHarness
from tests.support.turns import finish

DISK_FULL = KafkaStorageError("no space left")


@pytest.fixture
def harness():
    harness = ConsumerHarness()
    harness.topic("t", 2)
    return harness


def set_clock_back(harness, monkeypatch):
    wall_ms = type(harness.clock).wall_ms
    monkeypatch.setattr(type(harness.clock), "wall_ms", lambda clock: wall_ms(clock) - 86_400_000)


def recreate_topic_on_a_full_disk(harness):
    harness.commit(("t", 0, 50))
    harness.store.failure = DISK_FULL
    harness.delete_topic("t")
    harness.topic("t", 2, number=9)


def test_a_topic_deleted_on_a_full_disk_loses_its_offsets(harness):
    recreate_topic_on_a_full_disk(harness)
    assert harness.committed() == {}
    harness.store.failure = None
    harness.advance(1)
    assert harness.store.records()[-1].value is None


def test_a_restart_does_not_restore_the_offsets_of_a_deleted_topic(harness):
    recreate_topic_on_a_full_disk(harness)
    assert harness.restarted().committed() == {}


def test_a_delayed_tombstone_spares_the_offset_of_the_new_topic(harness):
    recreate_topic_on_a_full_disk(harness)
    harness.store.failure = None
    harness.commit(("t", 0, 3))
    harness.advance(1)
    assert harness.committed() == harness.restarted().committed() == {("t", 0): 3}


def test_a_commit_fails_if_its_topic_was_deleted_while_it_waited(harness):
    harness.replay(RemoveTopicRecord(topic_id=harness.id_of("t")))
    assert list(map(type, harness.commit(("t", 0, 3)))) == [UnknownTopicOrPartition]
    assert harness.committed() == {}


def test_expiry_splits_tombstones_that_exceed_a_segment(harness):
    def append_one(shard, records, epoch, append=harness.store.append):
        if len(records) > 1:
            raise RecordListTooLarge
        return append(shard, records, epoch)

    harness.commit(("t", 0, 1), ("t", 1, 1))
    harness.store.append = append_one
    harness.advance(8 * 86_400)
    assert harness.states() == {}


@pytest.mark.parametrize("returns", [False, True])
def test_a_member_that_timed_out_on_a_full_disk_is_removed_later_unless_it_returns(harness, returns):
    member = harness.consumer("a", "t").join()
    harness.store.failure = DISK_FULL
    harness.advance(60)
    harness.store.failure = None
    if returns:
        member.beat()
    harness.advance(1)
    assert bool(harness.consumer_group().members) == returns


def test_a_group_that_became_empty_on_a_full_disk_is_stored_later(harness):
    (member,) = harness.stable_group(1)
    harness.store.failure = DISK_FULL
    member.leave()
    harness.store.failure = None
    harness.advance(1)
    assert harness.restarted().states() == {"g": "Empty"}


def test_a_group_that_has_a_member_again_is_not_stored_as_empty_later(harness):
    (member,) = harness.stable_group(1)
    harness.store.failure = DISK_FULL
    member.leave()
    harness.store.failure = None
    harness.stable_group(1)
    stored = harness.store.records()
    harness.advance(1)
    assert harness.store.records() == stored


def test_a_group_that_was_deleted_is_not_stored_as_empty_later(harness):
    (member,) = harness.stable_group(1)
    harness.store.failure = DISK_FULL
    member.leave()
    harness.store.failure = None
    assert harness.delete_group() == [None]
    harness.advance(1)
    assert harness.restarted().states() == {}


def test_a_topic_that_is_deleted_between_two_steps_of_a_load_loses_its_offsets(harness):
    """A shard that is still loading is not told of deletions."""
    harness.commit(("t", 0, 50))
    loading = harness.coordinator.shards.for_key("g").offset_commits.forget_missing_topics()
    next(loading)
    harness.replay(RemoveTopicRecord(topic_id=harness.id_of("t")))
    harness.coordinator.on_topics_changed(are_new=False)
    assert harness.committed() == {("t", 0): 50}
    finish(loading)
    assert harness.committed() == {}


@pytest.mark.parametrize("disk", ["full", "slow"])
def test_a_static_member_that_rejoined_on_a_bad_disk_still_expires(harness, disk):
    harness.stable_group(1, instance_id="i")
    harness.store.failure, harness.store.is_slow = (DISK_FULL, False) if disk == "full" else (None, True)
    successor = harness.member(instance_id="i").join()
    harness.advance(11)
    harness.store.settle()
    harness.advance(11)
    assert (harness.states(), len(successor.joins)) == ({"g": "Empty"}, 1)


def test_a_pattern_matches_a_topic_that_it_missed_on_a_full_disk(harness):
    member = harness.consumer("a", pattern="t.*").join()
    harness.beat(member)
    harness.topic("t2", 1)
    harness.advance(11)
    harness.store.failure = DISK_FULL
    harness.beat(member)
    harness.store.failure = None
    harness.beat(member)
    assert len(member.owned) == 3


@pytest.mark.parametrize("subscription", [{"topics": ["t", "t2"]}, {"pattern": "t.*"}])
def test_assignments_continue_after_the_clock_is_set_back(harness, monkeypatch, subscription):
    member = harness.consumer("a", *subscription.get("topics", ()), pattern=subscription.get("pattern")).join()
    harness.beat(member)
    set_clock_back(harness, monkeypatch)
    harness.topic("t2", 1)
    harness.beat(member)
    assert len(member.owned) == 3


def test_a_shard_that_could_not_be_read_is_loaded_later(harness):
    def fail(shard):
        raise KafkaStorageError("too many open files")

    harness.commit(("t", 0, 7))
    harness.store.load = fail
    harness = harness.restarted()
    harness.advance(1)
    with pytest.raises(NotCoordinator):
        harness.committed()
    del harness.store.load
    harness.advance(2)
    assert harness.committed() == {("t", 0): 7}


@pytest.mark.parametrize("failure", [None, DISK_FULL])
def test_a_classic_member_that_dies_during_an_upgrade_expires(harness, failure):
    classic = harness.member().join()
    harness.advance(0)
    classic.sync(**{classic.member_id: b""})
    harness.store.failure = failure
    harness.consumer("a", "t").join()
    harness.store.failure = None
    harness.advance(11)
    assert list(harness.coordinator.find("g").members) == ([] if failure else ["a"])
