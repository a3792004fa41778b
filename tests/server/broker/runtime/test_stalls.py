"""A stall is counted under its cause, and logged at most once a minute."""

from functools import partial

import pytest

from ottla.server.broker.runtime.stalls import WARN_EVERY_SECONDS, Stalls

pytestmark = pytest.mark.usefixtures("stall_warnings")


class Loop:
    def __init__(self):
        self.now = self.cpu = 0.0
        self.stalls = Stalls(lambda: self.now, lambda: self.cpu)

    def work(self, cause, seconds, *, cpu_share=1.0, then=None):
        started_at = self.stalls.begin()
        self.now += seconds
        self.cpu += seconds * cpu_share
        if then is not None:
            then()
        if self.stalls.is_stall(started_at):
            self.stalls.report(started_at, cause, "client")


def test_warnings_are_limited_for_each_cause(caplog):
    loop = Loop()
    for cause, seconds in (("Fetch", 0.0625), ("Produce", 0.25), ("Produce", 0.5), ("Metadata", 0.125)):
        loop.work(cause, seconds)
    loop.now += WARN_EVERY_SECONDS
    loop.work("Produce", 0.25)
    assert (loop.stalls.counts, loop.stalls.seconds["Produce"]) == ({"Produce": 3, "Metadata": 1}, 1.0)
    assert [record.getMessage().split()[0] for record in caplog.records] == ["Produce", "Metadata", "Produce"]
    assert caplog.messages[0] == "Produce stalled all clients for 250 ms (250 ms of CPU time)"


@pytest.mark.parametrize(("seconds", "warnings"), [(0.5, 0), (2.0, 1)])
def test_a_stall_without_cpu_time_is_logged_only_if_it_is_long(caplog, seconds, warnings):
    loop = Loop()
    loop.work("Fetch", seconds, cpu_share=0.01)
    assert (loop.stalls.counts, len(caplog.records)) == ({"Fetch": 1}, warnings)


@pytest.mark.parametrize(("outer", "inner", "blamed"), [(0.0, 0.25, "inner"), (0.25, 0.0, "outer")])
def test_nested_work_is_blamed_once(caplog, outer, inner, blamed):
    loop = Loop()
    loop.work("outer", outer, then=partial(loop.work, "inner", inner))
    assert (loop.stalls.counts, len(caplog.records)) == ({blamed: 1}, 1)


def test_short_nested_work_does_not_hide_the_cpu_time_of_a_stall(caplog):
    loop = Loop()
    loop.work("outer", 0.0, then=lambda: [loop.work("inner", 0.0625) for _ in range(32)])
    assert caplog.messages == ["outer stalled all clients for 2000 ms (2000 ms of CPU time)"]


def test_a_callback_is_named_by_its_function():
    loop = Loop()
    loop.stalls.report_callback(0.0, partial(loop.work, "any"))
    assert list(loop.stalls.counts) == ["Loop.work"]
