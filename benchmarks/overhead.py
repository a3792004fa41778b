"""The CPU that an optional feature adds, from two brokers that take the same load alternately."""

from statistics import median, quantiles

from benchmarks.rounds import Load, take_sample
from benchmarks.target import Target


def measure_overhead(load: Load, plain: Target, featured: Target, rounds: int, seconds: float) -> str:
    """Return the median of the rounds' CPU ratios with its spread, as text."""
    with load.open(plain) as run_plain, load.open(featured) as run_featured:
        runs = ((run_plain, plain), (run_featured, featured))
        _warm_up, *samples = ([take_sample(load, *run, seconds)[1] for run in runs] for _ in range(1 + rounds))
    low, middle, high = quantiles(second / first - 1 for first, second in samples)
    return f"{middle:+.1%} on {median(first for first, _ in samples):.1f} µs (quartiles {low:+.0%} and {high:+.0%})"
