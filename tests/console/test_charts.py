"""The overview's charts draw only what was measured."""

import asyncio

import pytest

from ottla.client import Admin
from ottla.console.charts import line_chart
from ottla.console.queries.activity import Activity
from ottla.testing.clock import ManualClock


def sampled(broker, pauses, sample_seconds=0):
    async def run():
        clock = ManualClock()
        async with Admin(broker.address) as admin:

            async def list_lags(topic):
                clock.advance(sample_seconds)
                return []

            admin.groups.list_lags = list_lags
            activity = Activity(admin, clock)
            for seconds in (0, *pauses):
                broker.produce("t", "v")
                clock.advance(seconds)
                await activity.sample()
        return activity

    return asyncio.run(run())


@pytest.mark.parametrize(
    ("pauses", "lines", "gaps"), [([2, 10, 2], 1, []), ([2, 96, 2], 2, [(2, 96)]), ([2, 3600, 2], 1, [])]
)
def test_the_time_in_which_nobody_watched_is_a_gap(ottla_broker, pauses, lines, gaps):
    activity = sampled(ottla_broker, pauses)
    for chart in map(line_chart, (activity.throughput, activity.lag)):
        assert (len(chart.lines), chart.gaps) == (lines, gaps)
    assert activity.rates == {"t": 0.5}


def test_the_first_sample_after_a_gap_has_a_lag_but_no_rate(ottla_broker):
    activity = sampled(ottla_broker, [2, 98])
    assert activity.rates is activity.throughput[-1][1] is None
    assert line_chart(activity.throughput).gaps == [(2, 98)]
    assert line_chart(activity.lag).lines[-1].points == "100.00,100.00 100.00,100.00"


def test_a_slow_cluster_causes_no_gap(ottla_broker):
    assert line_chart(sampled(ottla_broker, [10, 10], sample_seconds=20).throughput).gaps == []
