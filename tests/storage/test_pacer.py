"""Background work on the event loop leaves most of the time to requests."""

from unittest.mock import Mock

import pytest

from ottla.storage.pacer import MAX_PAUSE_SECONDS, Pacer
from ottla.testing.clock import START_WALL_MS, ManualClock


@pytest.mark.parametrize(("step_seconds", "pauses"), [(0.0, []), (0.002, [0.016] * 2), (2.0, [MAX_PAUSE_SECONDS] * 4)])
def test_a_burst_of_steps_is_followed_by_a_longer_pause(step_seconds, pauses):
    clock, offload = ManualClock(START_WALL_MS), Mock()
    pacer = Pacer(clock, offload)
    for _ in range(4):
        started_at = clock.monotonic()
        clock.advance(step_seconds)
        pacer.continue_with(print, started_at)
    assert [call.args[0] for call in offload.call_later.call_args_list] == pytest.approx(pauses)
    assert offload.call_soon.call_count == 4 - len(pauses)
