"""Claims wait for memory without deadlock or starvation, and holders that block them are evicted."""

import pytest

from ottla.common.clock import Timers
from ottla.server.broker.runtime.heap import PEAK_BYTES, QUIET_SECONDS, HeapTrimmer
from ottla.server.broker.runtime.response_memory import (
    FETCH_PATIENCE_SECONDS,
    PATIENCE_SECONDS,
    STEP_BYTES,
    ResponseMemory,
)
from ottla.server.broker.runtime.time_slices import TimeSlices
from ottla.server.broker.runtime.waiting import Promise
from tests.support.turns import BusyClock

LIMIT = 64 * STEP_BYTES


class Budget:
    def __init__(self, limit=LIMIT):
        self.clock, self.timers, self.trims = BusyClock(), Timers(), 0
        self.slices = TimeSlices(self.timers, self.clock)
        self.memory = ResponseMemory(
            limit, self.timers, self.clock, self.slices, HeapTrimmer(self.timers, self.clock, self)
        )
        self.ended, self.peak = [], 0

    def submit(self, work, done):
        self.trims += 1

    def start(self, name, count, before=()):
        def steps():
            for _ in range(count):
                yield
            yield from before
            for _ in range(count if before else 0):
                yield
            if name == "fails":
                raise ValueError(name)
            return name

        self.slices.run(self.memory.meter(steps()), self.ended.append, lambda error: self.ended.append(str(error)))

    def run(self, seconds=0.0):
        """Advance the clock, then run until only later timers are left."""
        self.clock.advance(seconds)
        while self.timers.run_due(self.clock.monotonic()):
            self.peak = max(self.peak, self.memory.claimed_bytes)


class Holder:
    def __init__(self, memory, size, is_fetch=False):
        self.memory, self.is_evicted = memory, False
        memory.hold(self, size + memory.exempt_bytes, is_fetch)

    def give_up_memory(self):
        self.is_evicted = True
        self.memory.hold(self, 0)


@pytest.fixture
def budget():
    return Budget()


def test_work_larger_than_the_limit_finishes_in_order(budget):
    for name in ("a", "fails", "c", "d"):
        budget.start(name, 100)
    budget.run()
    assert budget.ended == ["a", "fails", "c", "d"]
    assert budget.peak <= LIMIT + 100 * STEP_BYTES
    assert budget.memory.claimed_bytes == 0


def test_one_huge_claim_does_not_delay_others(budget):
    budget.start("huge", 1000)
    for _ in range(100):
        budget.timers.run_due(budget.clock.monotonic())
    assert budget.memory.claimed_bytes > LIMIT
    budget.start("medium", 30)
    budget.run()
    assert budget.ended == ["medium", "huge"]


def test_the_oldest_claim_may_wait_for_a_later_one(budget):
    promise = Promise()
    budget.start("waits", 100, promise.wait())
    budget.start("resolves", 100)
    budget.run()
    assert budget.ended == ["resolves"]
    promise.resolve(None)
    budget.run()
    assert budget.ended == ["resolves", "waits"]


def test_large_work_waits_until_responses_are_sent(budget):
    holder = Holder(budget.memory, LIMIT)
    budget.start("large", 10)
    budget.start("small", 3)
    budget.run()
    assert budget.ended == ["small"]
    budget.memory.hold(holder, 0)
    budget.run(PATIENCE_SECONDS)
    assert budget.ended == ["small", "large"]
    assert not holder.is_evicted


def test_only_the_slowest_holder_is_evicted_and_only_for_waiting_work(budget):
    reading, paused = Holder(budget.memory, LIMIT // 2), Holder(budget.memory, LIMIT // 2)
    budget.run(600)
    budget.start("large", 10)
    budget.run()
    budget.memory.hold(reading, LIMIT // 2 + budget.memory.exempt_bytes)
    budget.run(PATIENCE_SECONDS / 2)
    assert not paused.is_evicted
    budget.run(PATIENCE_SECONDS / 2)
    assert (paused.is_evicted, reading.is_evicted, budget.ended) == (True, False, ["large"])


def test_a_waiting_fetch_ends_long_before_a_slow_reader_is_closed(budget):
    reader, fetch = Holder(budget.memory, 3 * LIMIT // 4), Holder(budget.memory, LIMIT // 2, is_fetch=True)
    budget.run(600)
    budget.start("large", 10)
    budget.run()
    assert not fetch.is_evicted
    budget.run(FETCH_PATIENCE_SECONDS)
    assert (fetch.is_evicted, reader.is_evicted, budget.ended) == (True, False, ["large"])


def test_holders_are_evicted_at_twice_the_limit(budget):
    holders = [Holder(budget.memory, LIMIT) for _ in range(5)]
    budget.run()
    assert [holder.is_evicted for holder in holders] == [True, True, False, False, False]


def test_the_heap_is_trimmed_once_after_a_peak():
    budget = Budget(8 * PEAK_BYTES)
    budget.memory.hold(Holder(budget.memory, PEAK_BYTES // 2), 0)
    budget.run(QUIET_SECONDS)
    assert budget.trims == 0
    budget.memory.hold(Holder(budget.memory, 2 * PEAK_BYTES), 0)
    for _ in range(3):
        budget.run(QUIET_SECONDS)
    assert budget.trims == 1
