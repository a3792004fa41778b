"""Figures of many times, chosen as Kafka's tools choose them."""

import random

import pytest

from ottla.cli.commands.perf.latencies import MAX_SAMPLES, Latencies, figures_line, timed_each


def test_percentiles_match_those_of_kafkas_producer_perf_tool() -> None:
    """ProducerPerformance takes the time at place int(count * percentile) of all in order."""
    latencies = Latencies()
    milliseconds = list(range(1, 2001))
    random.Random(1).shuffle(milliseconds)
    for one in milliseconds:
        latencies.note(one / 1000)

    assert latencies.figures() == {
        "avg": 1000.5,
        "p50": 1001,
        "p90": 1801,
        "p95": 1901,
        "p99": 1981,
        "p99.9": 1999,
        "max": 2000,
    }


def test_a_single_sample_gives_every_percentile() -> None:
    latencies = Latencies()
    latencies.note(0.0125)
    figures = latencies.figures()
    assert len(latencies) == 1
    assert set(figures.values()) == {12.5}
    assert figures_line("latency", {"avg": 12.5, "max": 12.5}) == "latency      avg 12.500 ms  max 12.500 ms"


@pytest.mark.parametrize(
    ("records", "each"), [(1, 1), (1999, 1), (2000, 2), (10_000, 10), (1_000_000, 16), (8_000_000, 16)]
)
def test_the_sampling_interval_grows_with_the_record_count(records: int, each: int) -> None:
    assert timed_each(records) == each


def test_samples_never_exceed_their_limit() -> None:
    assert -(-1_000_000_000 // timed_each(1_000_000_000)) <= MAX_SAMPLES
