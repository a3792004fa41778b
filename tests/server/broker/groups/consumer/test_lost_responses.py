"""A member that has missed a heartbeat's response learns its assignment from a later one."""

import pytest

from tests.server.broker.groups.consumer_harness import ConsumerHarness


@pytest.fixture
def harness():
    harness = ConsumerHarness()
    harness.topic("t", 4)
    return harness


def lose_response(consumer, **said):
    known = consumer.epoch, consumer.owned
    assert consumer.send(**said).response.assigned is not None
    consumer.epoch, consumer.owned = known


def test_a_revocation_is_repeated_until_the_member_reports_it(harness):
    first = harness.consumer("a", "t").join().beat()
    harness.consumer("b", "t").join()

    lose_response(first)

    assert len(first.send().reads("t")) == 2
    assert first.beat().send().response.assigned is None


def test_released_partitions_are_repeated_until_the_member_reports_them(harness):
    first = harness.consumer("a", "t").join().beat()
    second = harness.consumer("b", "t").join().beat()
    first.beat().beat()

    lose_response(second)

    assert len(second.send().reads("t")) == 2
    assert second.beat().send().response.assigned is None


def test_a_member_in_its_previous_epoch_gets_the_assignment_of_the_new_one(harness):
    first = harness.consumer("a", "t").join().beat()
    second = harness.consumer("b", "t").join()
    first.beat().beat()
    second.leave()

    lose_response(first, owned=first.owned)

    assert first.beat().reads("t") == [0, 1, 2, 3]
