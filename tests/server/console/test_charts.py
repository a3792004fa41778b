"""The overview draws only what was measured, and ranks the topics of applications."""

import asyncio

import pytest

from ottla.client import Admin
from ottla.server.console.queries.activity import Activity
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


def seconds_in(series):
    return (series[-1][0] - series[0][0]) / 1000


@pytest.mark.parametrize(("pauses", "seconds"), [([2, 10, 2], 14), ([2, 96, 2], 2)])
def test_the_charts_start_again_after_a_time_in_which_nobody_watched(ottla_broker, pauses, seconds):
    activity = sampled(ottla_broker, pauses)
    assert seconds_in(activity.throughput) == seconds_in(activity.lag) == seconds
    assert activity.rates == {"t": 0.5}


def test_the_first_sample_after_a_pause_has_a_lag_but_no_rate(ottla_broker):
    activity = sampled(ottla_broker, [2, 98])
    assert (activity.rates, len(activity.throughput), len(activity.lag)) == (None, 0, 1)


def test_a_slow_cluster_does_not_restart_the_charts(ottla_broker):
    assert seconds_in(sampled(ottla_broker, [10, 10], sample_seconds=20).throughput) == 60


@pytest.mark.parametrize(("pauses", "names"), [([], ["large", "t", "empty"]), ([2], ["t", "large", "empty"])])
def test_topics_are_ranked_by_their_rate_and_then_by_their_records(ottla_broker, pauses, names):
    for name in ("_schemas", "empty"):
        ottla_broker.create_topic(name)
    for _ in range(5):
        ottla_broker.produce("large", "v")
    assert [topic.name for topic in sampled(ottla_broker, pauses).busiest_topics()] == names
