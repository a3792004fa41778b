"""Counts event-loop iterations, on a clock that advances whenever it is read, so that no test has to sleep."""

from collections.abc import Generator

from ottla.errors import KafkaError
from ottla.server.broker.runtime.time_slices import SLICE_SECONDS
from ottla.testing.clock import START_WALL_MS, ManualClock


class BusyClock(ManualClock):
    """Each look at the time takes a part of a turn: after `looks_a_turn` of them the turn is over."""

    def __init__(self, looks_a_turn: int = 4) -> None:
        super().__init__(START_WALL_MS)
        self._look_seconds = SLICE_SECONDS / looks_a_turn

    def monotonic(self) -> float:
        self.advance(self._look_seconds)
        return super().monotonic()


def finish[T](steps: Generator[None, None, T], on_wait=None) -> tuple[T, int]:
    """Do steps to their end; returns what came of them, and how often they could have been put off."""
    yields = 0
    while True:
        try:
            if next(steps) is not None:
                assert on_wait is not None, "the steps wait, and nothing ends the wait"
                on_wait()
        except StopIteration as end:
            result: T = end.value
            return result, yields
        yields += 1


def start(steps, done, failed=None) -> None:
    """Run steps now and after each wait. Their `KafkaError` goes to `failed`, or is raised without one."""
    try:
        while (subscribe := next(steps)) is None:
            pass
    except StopIteration as end:
        done(end.value)
    except KafkaError as error:
        if failed is None:
            raise
        failed(error)
    else:
        subscribe(lambda: start(steps, done, failed))
