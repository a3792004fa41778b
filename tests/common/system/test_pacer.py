"""Background work on the event loop leaves most of the time to requests."""

import pytest

from ottla.common.system.pacer import MAX_PAUSE_SECONDS, Pacer


@pytest.mark.parametrize(
    ("step_seconds", "expected"), [(0.0, [0] * 4), (0.002, [0, 0.02] * 2), (2.0, [MAX_PAUSE_SECONDS] * 4)]
)
def test_a_burst_of_steps_is_followed_by_a_longer_pause(step_seconds, expected):
    pacer, now, pauses = Pacer(), 0.0, []
    for _ in expected:
        pauses.append(pacer.pause_after("job", now, now + step_seconds))
        now += step_seconds + pauses[-1]
    assert pauses == pytest.approx(expected)


def test_a_job_has_its_whole_burst_during_the_pause_of_another_and_then_waits_for_both():
    pacer = Pacer()
    assert pacer.pause_after("long steps", 0, 0.004) == pytest.approx(0.02)
    assert pacer.pause_after("short steps", 0.004, 0.005) == 0
    assert pacer.pause_after("short steps", 0.005, 0.008) == pytest.approx(0.016 + 0.02)
