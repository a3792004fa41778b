"""Turns of the loop: who works for long gives it back, and all who do get on."""

import gc
from collections.abc import Callable, Iterator
from functools import partial
from itertools import pairwise

import pytest

from ottla.common.clock import Timers
from ottla.server.broker.runtime.time_slices import MAX_NEW_OBJECTS, PAUSE_SECONDS, SLICE_SECONDS, Steps, TimeSlices
from ottla.testing.clock import START_WALL_MS, ManualClock


class Loop:
    """A loop on which every step takes time, and nothing else does."""

    def __init__(self) -> None:
        self.clock = ManualClock(START_WALL_MS)
        self.timers = Timers()
        self.time_slices = TimeSlices(self.timers, self.clock)
        self.done: list[tuple[str, int]] = []
        self.failed: list[Exception] = []
        self.steps_done = 0

    def steps(self, count: int, seconds: float, *, error: Exception | None = None) -> Steps[int]:
        for _ in range(count):
            self.clock.advance(seconds)
            self.steps_done += 1
            yield
        if error is not None:
            raise error
        return count

    def begin(self, name: str, count: int, seconds: float) -> None:
        self.time_slices.run(
            self.steps(count, seconds), lambda result: self.done.append((name, result)), self.failed.append
        )

    def turn(self) -> int:
        """Come around once; returns how many steps were done."""
        before = self.steps_done
        self.timers.run_due(self.clock.monotonic())
        return self.steps_done - before


@pytest.fixture
def loop() -> Iterator[Loop]:
    gc.enable()
    loop = Loop()
    yield loop
    loop.time_slices.close()
    gc.enable()


def test_short_work_finishes_in_its_first_time_slice(loop: Loop) -> None:
    loop.begin("short", 5, SLICE_SECONDS / 10)
    assert loop.done == [("short", 5)]


def test_long_work_is_spread_over_time_slices(loop: Loop) -> None:
    loop.begin("long", 100, SLICE_SECONDS / 10)
    turns = 0
    while not loop.done:
        assert loop.turn() <= 11
        turns += 1
    assert loop.done == [("long", 100)] and 8 <= turns <= 10
    assert loop.turn() == 0 and len(loop.timers) == 0, "a loop without work has no timer"


def test_concurrent_work_shares_each_time_slice_in_turn(loop: Loop) -> None:
    """However long the first one's steps are, the others are not behind it for ever."""
    for name in "abcde":
        loop.begin(name, 10, SLICE_SECONDS)
    while not loop.done:
        assert loop.turn() <= 1
    assert loop.steps_done > 5 * 9, "nobody was ahead of the others"
    while len(loop.done) < 5:
        assert loop.turn() <= 1
    assert [name for name, _ in loop.done] == list("abcde")


def test_a_callback_that_waits_twice_is_resumed_once(loop: Loop) -> None:
    called: list[int] = []
    resume: Callable[[], None] = partial(called.append, 1)
    loop.time_slices.wait(resume)
    loop.time_slices.wait(resume)
    loop.turn()
    loop.turn()
    assert called == [1]


def test_a_callback_that_waits_again_resumes_in_the_next_time_slice(loop: Loop) -> None:
    called: list[int] = []

    def resume() -> None:
        called.append(1)
        loop.time_slices.wait(resume)

    loop.time_slices.wait(resume)
    for turn in range(1, 4):
        loop.turn()
        assert len(called) == turn


def test_an_exception_in_steps_fails_only_their_own_work(loop: Loop) -> None:
    error = ValueError("step")
    loop.time_slices.run(loop.steps(3, SLICE_SECONDS, error=error), lambda _: None, loop.failed.append)
    loop.begin("other", 3, SLICE_SECONDS)
    while not loop.done:
        loop.turn()
    assert loop.failed == [error]


def test_a_callback_that_raises_does_not_drop_the_other_waiting_ones(loop: Loop) -> None:
    called: list[int] = []

    def fail() -> None:
        raise ValueError("callback")

    loop.time_slices.wait(fail)
    loop.time_slices.wait(partial(called.append, 1))
    with pytest.raises(ValueError, match="callback"):
        loop.turn()
    loop.turn()
    assert called == [1]


def test_the_garbage_collector_pauses_during_long_work(loop: Loop) -> None:
    assert gc.isenabled()
    loop.begin("short", 5, SLICE_SECONDS / 10)
    assert gc.isenabled()
    loop.begin("long", 5, SLICE_SECONDS)
    loop.time_slices.run(loop.steps(9, SLICE_SECONDS, error=ValueError("step")), lambda _: None, loop.failed.append)
    while not loop.failed:
        assert not gc.isenabled()
        loop.turn()
    assert not gc.isenabled(), "what was worked on is there still"
    loop.turn()
    assert gc.isenabled() and len(loop.done) == 2


def test_new_objects_are_collected_between_slices_during_a_pause(loop: Loop) -> None:
    loop.begin("long", 10, SLICE_SECONDS)
    kept = []
    for _ in range(5):
        kept.append([[] for _ in range(MAX_NEW_OBJECTS + 1000)])
        loop.turn()
        assert not gc.isenabled()
        assert gc.get_count()[0] < MAX_NEW_OBJECTS


def test_continuous_long_work_still_lets_the_garbage_collector_run(loop: Loop) -> None:
    paused = []
    while loop.clock.monotonic() < 2 * PAUSE_SECONDS + 3:
        loop.begin("next", 40, SLICE_SECONDS)
        for _ in range(20):
            loop.turn()
        paused.append(not gc.isenabled())

    changes = [now for before, now in pairwise(paused) if now != before]
    assert paused[0] and changes[:3] == [False, True, False]


def test_a_disabled_garbage_collector_stays_disabled(loop: Loop) -> None:
    gc.disable()
    try:
        loop.begin("long", 5, SLICE_SECONDS)
        while not loop.done:
            loop.turn()
        loop.turn()
        assert not gc.isenabled()
    finally:
        gc.enable()


def test_closing_enables_the_paused_garbage_collector(loop: Loop) -> None:
    loop.begin("long", 5, SLICE_SECONDS)
    assert not gc.isenabled()
    loop.time_slices.close()
    assert gc.isenabled()
