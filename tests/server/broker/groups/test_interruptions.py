"""A member's time does not run out while its coordinator cannot read its requests."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from ottla.server.broker.runtime.lease import Lease
from tests.server.broker.groups import consumer_harness
from tests.server.broker.groups.consumer_harness import ConsumerHarness
from tests.server.broker.groups.harness import shard_services

SESSION_SECONDS = 10
NEIGHBOUR = "k"
"""A group in the same shard as the group "g"."""


@pytest.fixture
def lease():
    lease = Lease()
    lease.incarnation_id = b"incarnation"
    lease.expires_at = float("inf")
    return lease


@pytest.fixture
def harness(lease, monkeypatch):
    monkeypatch.setattr(consumer_harness, "shard_services", lambda *parts: replace(shard_services(*parts), lease=lease))
    harness = ConsumerHarness(group_consumer_session_timeout_ms="10000", group_consumer_min_session_timeout_ms="10000")
    monkeypatch.setattr("ottla.server.broker.runtime.lease.time", SimpleNamespace(monotonic=harness.clock.monotonic))
    harness.topic("t", 1)
    return harness


def join_classic(harness):
    harness.stable_group(1)
    return harness.group


def join_consumer(harness):
    harness.beat(harness.consumer("a", "t").join())
    return harness.consumer_group


def lose_the_lease(harness, lease, seconds):
    lease.expires_at = harness.clock.monotonic()
    harness.pass_time(seconds)
    lease.renew(float("inf"))


def delay_an_append(harness, lease, seconds):
    harness.store.is_slow = True
    harness.commit(("t", 0, 1), group_id=NEIGHBOUR)
    harness.pass_time(seconds)
    harness.store.settle()


@pytest.mark.parametrize("seconds", [SESSION_SECONDS - 1, 10 * SESSION_SECONDS + 5])
@pytest.mark.parametrize("interrupt", [lose_the_lease, delay_an_append])
@pytest.mark.parametrize("join", [join_classic, join_consumer])
def test_a_session_starts_again_after_an_interruption(harness, lease, join, interrupt, seconds):
    group = join(harness)
    interrupt(harness, lease, seconds)
    harness.pass_time(SESSION_SECONDS - 1)
    assert len(group().members) == 1
    harness.pass_time(2)
    assert not group().members


@pytest.mark.parametrize("interrupt", [lose_the_lease, delay_an_append])
def test_a_slow_database_does_not_keep_a_dead_member(harness, lease, interrupt):
    group = join_consumer(harness)
    for _ in range(4):
        interrupt(harness, lease, 3)
        harness.advance(0.5)
    assert not group().members


def test_a_short_interruption_does_not_hide_an_earlier_long_one(harness, lease):
    group = join_consumer(harness)
    lose_the_lease(harness, lease, 7)
    lose_the_lease(harness, lease, 2)
    harness.pass_time(7)
    assert len(group().members) == 1


def test_a_rebalance_waits_for_the_members_that_could_not_rejoin(harness, lease):
    (old,) = harness.stable_group(1)
    new = harness.member().join()
    lose_the_lease(harness, lease, 100)
    old.join()
    assert len(old.joined.members) == 2
    lose_the_lease(harness, lease, 100)
    old.sync()
    assert new.sync().syncs[-1].error is None
