"""Throughput may fall while a service is slow, but nothing is lost or repeated, and no partition moves."""

import pytest

from tests.cluster.degraded.points import POINTS
from tests.cluster.degraded.runs import run_point

SAMPLE = {"commit-4000ms": 14}
"""The points that CI runs, with their shortened duration in seconds."""


@pytest.fixture
def check(request, tmp_path, postgres):
    def run(point):
        seaweedfs = request.getfixturevalue("seaweedfs") if point.store == "s3" else None
        outcome = run_point(tmp_path, postgres, seaweedfs, point)
        assert not outcome.harm, f"{outcome}; the logs are in {tmp_path}"
        assert outcome.acknowledged and outcome.replayed, f"no progress: {outcome}"

    return run


@pytest.mark.parametrize("name", SAMPLE)
def test_a_short_degradation_does_no_harm(check, name):
    check(POINTS[name]._replace(seconds=SAMPLE[name]))


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", POINTS)
def test_a_degradation_does_no_harm(check, name):
    check(POINTS[name])
