"""Throughput may fall while a service is slow, but nothing is lost or repeated, and no partition moves."""

import pytest

from tests.server.cluster.degraded.points import POINTS, Point
from tests.server.cluster.degraded.runs import run_point

SAMPLE = {
    "commit-4000ms": Point(commit_seconds=4, seconds=12),
    "stall-6s-alone": Point(stall_seconds=6, seconds=6, brokers=1),
}
"""The points that CI runs. They last just long enough for a lease to expire."""


@pytest.mark.parametrize("name", SAMPLE)
def test_a_short_degradation_does_no_harm(tmp_path, postgres, name):
    outcome = run_point(tmp_path, postgres, None, SAMPLE[name])
    assert not outcome.harm, outcome


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", POINTS)
def test_a_degradation_does_no_harm_and_stops_no_client(tmp_path, postgres, seaweedfs, name):
    outcome = run_point(tmp_path, postgres, seaweedfs, POINTS[name])
    assert outcome.acknowledged and outcome.replayed, outcome
    assert not outcome.harm, outcome
