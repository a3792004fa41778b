"""The observer blames `health` only for a stall that it has failed to report."""

from types import SimpleNamespace

import pytest

from tests.server.cluster.hosts import observer

STALL_BEGINS_AT = observer.HEALTH_PAUSE_SECONDS + 1
COMMAND_SECONDS = 20


@pytest.mark.parametrize(("results", "untruths"), [([["stall"], []], 0), ([[], []], 1), ([["stall"], [], []], 1)])
def test_a_stall_may_be_reported_by_a_command_that_began_before_it(monkeypatch, results, untruths):
    clock, remaining = SimpleNamespace(now=0, time=lambda: clock.now, strftime=str), list(results)

    def health():
        clock.now += COMMAND_SECONDS
        return {"problems": remaining.pop(0)}

    def wait(seconds):
        clock.now += seconds
        return not remaining

    monkeypatch.setattr(observer, "time", clock)
    watching = observer.Observer(SimpleNamespace(health=health, administer=lambda _: None))
    watching._written_at, watching._should_stop = [STALL_BEGINS_AT], SimpleNamespace(wait=wait)
    watching._watch_health()
    assert len(watching.untruths) == untruths
