"""Latency statistics, computed as in Kafka's tools: mean, percentiles and maximum."""

from array import array
from collections.abc import Mapping
from typing import Final

PERCENTILES: Final = (50.0, 90.0, 95.0, 99.0, 99.9)

MAX_SAMPLES: Final = 500_000
"""The sample limit (4 MB), the same as kafka-producer-perf-test's."""

ENOUGH_SAMPLES: Final = 1_000
SAMPLE_INTERVAL: Final = 16
"""Long runs time every 16th record, which has no measurable overhead."""


class Latencies:
    """Latency samples in milliseconds."""

    def __init__(self) -> None:
        self._samples_ms = array("d")

    def __len__(self) -> int:
        return len(self._samples_ms)

    def note(self, seconds: float) -> None:
        """Add a sample."""
        self._samples_ms.append(seconds * 1000)

    def figures(self) -> dict[str, float]:
        """Return the mean, percentiles (not interpolated) and maximum. Requires at least one sample."""
        ordered = sorted(self._samples_ms)
        count = len(ordered)
        figures = {"avg": sum(ordered) / count}
        figures |= {f"p{rank:g}": ordered[min(count - 1, int(count * rank / 100))] for rank in PERCENTILES}
        figures["max"] = ordered[-1]
        return {name: round(value, 3) for name, value in figures.items()}


def timed_each(records: int) -> int:
    """Return the sampling interval for a run: 1 times every record, 2 every second one, and so on."""
    return max(1, min(SAMPLE_INTERVAL, records // ENOUGH_SAMPLES), -(-records // MAX_SAMPLES))


def figures_line(name: str, figures: Mapping[str, float]) -> str:
    """Format statistics as one line."""
    return f"{name:12} " + "  ".join(f"{key} {value:.3f} ms" for key, value in figures.items())
