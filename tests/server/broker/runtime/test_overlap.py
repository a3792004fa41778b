"""Overlapping tasks share their waits."""

from ottla.server.broker.runtime.waiting import TASKS_PER_STEP, Promise, overlap
from tests.support.turns import finish, start


def test_all_tasks_start_before_any_wait_ends_and_finish_in_order():
    promises, events = [Promise() for _ in range(3)], []

    def task(promise):
        yield
        events.append("started")
        events.append((yield from promise.wait()))

    start(overlap(map(task, promises)), events.append)
    promises[2].resolve(2)
    assert events == ["started"] * 3
    promises[0].resolve(0)
    promises[1].resolve(1)
    assert events[3:] == [0, 1, 2, None]


def test_many_short_tasks_offer_to_end_the_time_slice():
    assert finish(overlap(iter(()) for _ in range(3 * TASKS_PER_STEP))) == (None, 3)
