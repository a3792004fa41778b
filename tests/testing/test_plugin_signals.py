"""The plugin keeps one test's SIGTERM from stopping the workers of later tests."""

import pytest

SUITE = """
import signal
from ottla.client.worker.signals import stop_signals

def count_stops(action):
    stops = []
    with stop_signals.calling(lambda: stops.append(None)):
        action()
    return len(stops)

def test_shutdown():
    assert count_stops(lambda: signal.raise_signal(signal.SIGTERM)) == 1
    assert count_stops(lambda: None) == 1

def test_next():
    assert count_stops(lambda: None) == 0
"""


@pytest.mark.slow
def test_a_sigterm_ends_with_its_test(run_pytest):
    assert "2 passed" in run_pytest(SUITE)
