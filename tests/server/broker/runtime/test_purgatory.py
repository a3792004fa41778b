"""A waiter leaves the purgatory exactly once: completed, expired or cancelled."""

from ottla.common.clock import Timers
from ottla.server.broker.runtime.purgatory import Purgatory


class CountingWaiter:
    """A waiter that is done after so many wakes."""

    def __init__(self, wakes_needed: int = 1) -> None:
        self.wakes_needed = wakes_needed
        self.woken_by: list[str] = []
        self.finished = 0

    def is_done(self, key: str) -> bool:
        self.woken_by.append(key)
        return len(self.woken_by) >= self.wakes_needed

    def finish(self) -> None:
        self.finished += 1


def test_a_waiter_is_woken_by_each_of_its_keys_and_no_other() -> None:
    purgatory: Purgatory[str] = Purgatory(Timers())
    waiter = CountingWaiter(wakes_needed=9)
    purgatory.wait(waiter, ["a", "b"], deadline=5.0)

    for key in "a", "c", "b":
        purgatory.wake(key)

    assert waiter.woken_by == ["a", "b"]


def test_a_waiter_that_is_done_finishes_once_and_leaves_all_its_keys() -> None:
    timers = Timers()
    purgatory: Purgatory[str] = Purgatory(timers)
    waiter = CountingWaiter()
    purgatory.wait(waiter, ["a", "b"], deadline=5.0)

    purgatory.wake("b")
    purgatory.wake("a")
    timers.run_due(10.0)

    assert waiter.woken_by == ["b"]
    assert waiter.finished == 1
    assert len(purgatory) == 0
    assert timers.next_deadline() is None


def test_a_waiter_expires_at_its_deadline_once() -> None:
    timers = Timers()
    purgatory: Purgatory[str] = Purgatory(timers)
    waiter = CountingWaiter()
    purgatory.wait(waiter, ["a"], deadline=5.0)

    assert timers.run_due(4.9) == 0
    timers.run_due(5.0)
    timers.run_due(6.0)
    purgatory.wake("a")

    assert waiter.finished == 1
    assert waiter.woken_by == []


def test_a_cancelled_waiter_is_neither_woken_nor_finished() -> None:
    timers = Timers()
    purgatory: Purgatory[str] = Purgatory(timers)
    waiter = CountingWaiter()
    waiting = purgatory.wait(waiter, ["a"], deadline=5.0)

    waiting.cancel()
    waiting.cancel()
    waiting.finish_now()
    purgatory.wake("a")
    timers.run_due(10.0)

    assert (waiter.woken_by, waiter.finished) == ([], 0)


def test_finish_now_completes_and_removes_a_waiter() -> None:
    purgatory: Purgatory[str] = Purgatory(Timers())
    waiter = CountingWaiter()
    waiting = purgatory.wait(waiter, ["a"], deadline=5.0)

    waiting.finish_now()

    assert waiter.finished == 1
    assert len(purgatory) == 0


def test_a_waiter_cancelled_by_an_earlier_one_is_not_woken() -> None:
    purgatory: Purgatory[str] = Purgatory(Timers())
    second = CountingWaiter()

    class First(CountingWaiter):
        def is_done(self, key: str) -> bool:
            waiting_second.cancel()
            return True

    purgatory.wait(First(), ["a"], deadline=5.0)
    waiting_second = purgatory.wait(second, ["a"], deadline=5.0)

    purgatory.wake("a")

    assert second.woken_by == []


def test_a_waiter_that_wakes_its_own_key_finishes_once() -> None:
    purgatory: Purgatory[str] = Purgatory(Timers())

    class SelfWaking(CountingWaiter):
        def finish(self) -> None:
            super().finish()
            purgatory.wake("a")

    waiter = SelfWaking()
    purgatory.wait(waiter, ["a"], deadline=5.0)

    purgatory.wake("a")

    assert waiter.finished == 1
    assert len(purgatory) == 0


def test_a_long_chain_of_waiters_does_not_recurse() -> None:
    purgatory: Purgatory[str] = Purgatory(Timers())

    class Link(CountingWaiter):
        def __init__(self, following: str) -> None:
            super().__init__()
            self.following = following

        def finish(self) -> None:
            super().finish()
            purgatory.wake(self.following)

    links = [Link(str(number + 1)) for number in range(5_000)]
    for number, link in enumerate(links):
        purgatory.wait(link, [str(number)], deadline=5.0)

    purgatory.wake("0")

    assert all(link.finished == 1 for link in links)
