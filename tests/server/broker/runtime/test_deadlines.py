"""Deadlines that are moved away again and again."""

from ottla.common.clock import Timers
from ottla.server.broker.runtime.deadlines import Deadline
from ottla.testing.clock import START_WALL_MS, ManualClock


class DeadlineHarness:
    """One deadline, and how often it expired."""

    def __init__(self) -> None:
        self.clock = ManualClock(START_WALL_MS)
        self.timers = Timers()
        self.expired = 0
        self.deadline = Deadline(self.timers, self.clock, self._expire)

    def _expire(self) -> None:
        self.expired += 1

    def advance(self, seconds: float, lag_seconds: float = 0.0) -> int:
        self.clock.advance(seconds)
        self.timers.lag_seconds = lag_seconds
        self.timers.run_due(self.clock.monotonic())
        return self.expired


def test_a_deadline_expires_once() -> None:
    harness = DeadlineHarness()
    harness.deadline.set(1000)
    assert [harness.advance(seconds) for seconds in (0.5, 0.4, 0.1, 5)] == [0, 0, 1, 1]
    assert not harness.deadline.is_set


def test_extending_a_deadline_reuses_one_timer() -> None:
    harness = DeadlineHarness()
    for _ in range(100):
        harness.deadline.set(1000)
        assert harness.advance(0.9) == 0
    assert len(harness.timers) == 1
    assert harness.advance(0.1) == 1


def test_a_deadline_can_be_moved_earlier() -> None:
    harness = DeadlineHarness()
    harness.deadline.set(300_000)
    harness.deadline.set(1000)
    assert harness.advance(1) == 1
    assert len(harness.timers) == 0


def test_a_cancelled_deadline_does_not_expire_until_it_is_set_again() -> None:
    harness = DeadlineHarness()
    harness.deadline.set(1000)
    harness.deadline.cancel()
    assert harness.advance(5) == 0
    harness.deadline.set(1000)
    assert harness.advance(1) == 1


def test_a_stall_of_the_loop_extends_a_deadline() -> None:
    harness = DeadlineHarness()
    harness.deadline.set(10_000)
    assert harness.advance(16, lag_seconds=6) == 0
    assert [harness.advance(seconds) for seconds in (5.9, 0.1)] == [0, 1]


def test_a_stall_extends_a_deadline_by_at_most_its_duration() -> None:
    harness = DeadlineHarness()
    harness.deadline.set(1000)
    assert harness.advance(60, lag_seconds=59) == 0
    assert harness.advance(1) == 1


def test_a_deadline_expires_even_if_the_loop_always_lags() -> None:
    harness = DeadlineHarness()
    harness.deadline.set(1000)
    harness.advance(1.2, lag_seconds=0.2)
    rounds = 0
    while not harness.expired:
        harness.advance(0.4, lag_seconds=0.2)
        rounds += 1
    assert rounds <= 5


def test_ordinary_timer_latency_does_not_extend_a_deadline() -> None:
    harness = DeadlineHarness()
    harness.deadline.set(1000)
    assert harness.advance(1.002, lag_seconds=0.002) == 1
