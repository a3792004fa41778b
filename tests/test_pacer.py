"""Background work on the event loop leaves most of the time to requests."""

import pytest

from ottla.pacer import MAX_PAUSE_SECONDS, Pacer


@pytest.mark.parametrize(
    ("step_seconds", "expected"), [(0.0, [0] * 4), (0.002, [0, 0.02] * 2), (2.0, [MAX_PAUSE_SECONDS] * 4)]
)
def test_a_burst_of_steps_is_followed_by_a_longer_pause(step_seconds, expected):
    pacer, now, pauses = Pacer(), 0.0, []
    for _ in expected:
        pauses.append(pacer.pause_after(now, now + step_seconds))
        now += step_seconds + pauses[-1]
    assert pauses == pytest.approx(expected)


def test_a_step_during_a_pause_extends_it():
    pacer = Pacer()
    assert pacer.pause_after(0, 0.004) == pytest.approx(0.02)
    assert pacer.pause_after(0.004, 0.005) == pytest.approx(0.019)
    assert pacer.pause_after(0.005, 0.008) == pytest.approx(0.036)
