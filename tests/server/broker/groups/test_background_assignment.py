"""A large group is assigned in the background, and may change meanwhile. `advance(0)` lets that work run."""

import pytest

from ottla.errors import KafkaStorageError
from ottla.server.broker.groups.modern import targets
from tests.server.broker.groups.consumer_harness import ConsumerHarness, owners


@pytest.fixture
def harness(monkeypatch):
    monkeypatch.setattr(targets, "MAX_INLINE_SIZE", 7)  # one member is small, and two are large
    harness = ConsumerHarness()
    harness.topic("t", 6)
    return harness


def join(harness, names):
    return [harness.consumer(name, "t", instance_id=name).join() for name in names]


def target_sizes(harness):
    """Also checks that a restart would load the same assignment."""
    group, loaded = harness.consumer_group(), harness.restarted().consumer_group()
    assert (loaded.targets, loaded.assignment_epoch) == (group.targets, group.assignment_epoch)
    return {member_id: len(target) for member_id, target in group.targets.items()}


def test_heartbeats_keep_the_old_target_until_the_new_one_is_stored(harness):
    a, b = join(harness, "ab")
    assert (len(a.beat().owned), len(b.beat().owned)) == (6, 0)
    assert harness.consumer_group().state_name == "Assigning"
    harness.advance(0)
    assert target_sizes(harness) == {"a": 3, "b": 3}
    harness.beat(a, b)
    assert harness.consumer_group().state_name == "Stable"


def test_members_that_join_and_leave_meanwhile_get_the_next_assignment(harness):
    a, b, c, d = join(harness, "abcd")
    b.leave()
    harness.advance(0)
    assert target_sizes(harness) == {"a": 3, "c": 0, "d": 0}
    harness.beat(a, c, d)
    assert sorted(owners([a, c, d], "t").values()) == list("aaccdd")


def test_a_static_member_that_restarts_meanwhile_gets_its_new_target(harness):
    a, _ = join(harness, "ab")
    a.leave(-2)
    harness.consumer("restarted", "t", instance_id="a").join()
    harness.advance(0)
    assert target_sizes(harness) == {"restarted": 3, "b": 3}


def test_no_partition_is_orphaned_by_a_member_that_becomes_static_and_restarts_meanwhile(harness):
    harness.consumer("a", "t").join()
    b, a = join(harness, "ba")
    a.leave(-2)
    harness.beat(b, harness.consumer("restarted", "t", instance_id="a").join())
    assert target_sizes(harness) == {"restarted": 3, "b": 3}


def test_the_assignment_epoch_of_a_group_that_empties_meanwhile_does_not_fall(harness):
    for member in join(harness, "ab"):
        member.leave()
    stored = harness.store.records()
    harness.advance(0)
    assert harness.store.records() == stored


def test_a_group_that_is_downgraded_meanwhile_stays_classic(harness):
    (a,) = join(harness, "a")
    harness.member().join()
    a.leave()
    harness.advance(0)
    assert harness.restarted().group().group_type == "classic"


def test_a_heartbeat_repeats_an_assignment_that_could_not_be_stored(harness):
    a, _ = join(harness, "ab")
    harness.store.failure = KafkaStorageError()
    harness.advance(0)
    harness.store.failure = None
    assert target_sizes(harness) == {"a": 6}
    harness.beat(a, rounds=1)
    assert target_sizes(harness) == {"a": 3, "b": 3}
