"""A latency histogram that is cheap enough for hot paths: plain counters, without locks or labels."""

from typing import Final, final

BOUNDS: Final = [0.0001, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, float("inf")]
"""The inclusive upper bounds of the buckets, in seconds."""


@final
class Histogram:
    """Durations by bucket. `counts` is not cumulative."""

    __slots__ = ("counts", "total_seconds")

    def __init__(self) -> None:
        self.counts = [0] * len(BOUNDS)
        self.total_seconds = 0.0

    def observe(self, seconds: float, times: int = 1) -> None:
        bucket = 0
        while seconds > BOUNDS[bucket]:
            bucket += 1
        self.counts[bucket] += times
        self.total_seconds += seconds * times
