"""One scrape: collects samples and formats them without blocking the event loop."""

import asyncio
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from ottla.server.broker.runtime.histogram import BOUNDS, Histogram
from ottla.server.broker.runtime.time_slices import TimeSlices

SAMPLES_PER_STEP: Final = 200
_BUCKETS: Final = [floatToGoString(bound) for bound in BOUNDS]  # type: ignore[no-untyped-call]


class Family(NamedTuple):
    """The definition of a metric. A name that ends in `_total` is a counter."""

    name: str
    description: str
    labels: Sequence[str] = ()


type FormattedSeries = dict[tuple[Family, tuple[Sequence[str], ...]], tuple[bytes, list[bytes]]]
"""For a chunk of a family's series: its HELP and TYPE lines, and each sample line without its value."""


class _Collected(Collector):
    def __init__(self, metrics: Iterable[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterable[Metric]:
        return self._metrics


class Scrape:
    """Samples exist only for one scrape, so the series of deleted topics and groups disappear."""

    def __init__(self, time_slices: TimeSlices, previous: FormattedSeries) -> None:
        self._previous = previous
        self.formatted: FormattedSeries = {}
        """For the next scrape: escaping names and labels is most of the cost, and they rarely change."""
        self._time_slices = time_slices
        self._samples: dict[Family, list[tuple[Sequence[str], float]]] = {}
        self._histograms: dict[Family, HistogramMetricFamily] = {}

    def add(self, family: Family, value: float, *labels: str) -> None:
        self._samples.setdefault(family, []).append((labels, value))

    def add_histogram(self, family: Family, histogram: Histogram, *labels: str) -> None:
        if family not in self._histograms:
            self._histograms[family] = HistogramMetricFamily(family.name, family.description, labels=family.labels)
        buckets = list(zip(_BUCKETS, accumulate(histogram.counts), strict=True))
        self._histograms[family].add_metric(labels, buckets, histogram.total_seconds)

    async def pause(self) -> None:
        """Let clients be served if the time slice is over. Broker state may change meanwhile."""
        if self._time_slices.is_over():
            resumed = asyncio.Event()
            self._time_slices.wait(resumed.set)
            await resumed.wait()

    async def format(self, others: Iterable[Metric]) -> bytes:
        """Return the samples and `others` in Prometheus' text format."""
        parts = [generate_latest(_Collected([*others, *self._histograms.values()]))]
        for family, samples in self._samples.items():
            for start in range(0, len(samples), SAMPLES_PER_STEP):
                await self.pause()
                series, values = zip(*samples[start : start + SAMPLES_PER_STEP], strict=True)
                key = (family, series)
                header, names = self.formatted[key] = self._previous.get(key) or _format_series(family, series)
                if not start:
                    parts.append(header)
                parts += [b"%b %r\n" % (name, float(value)) for name, value in zip(names, values, strict=True)]
        return b"".join(parts)


def _format_series(family: Family, series: Iterable[Sequence[str]]) -> tuple[bytes, list[bytes]]:
    metric_type = CounterMetricFamily if family.name.endswith("_total") else GaugeMetricFamily
    metric = metric_type(family.name, family.description, labels=family.labels)
    for labels in series:
        metric.add_metric(labels, 0)
    help_line, type_line, *lines, _ = generate_latest(_Collected([metric])).split(b"\n")
    return b"%b\n%b\n" % (help_line, type_line), [line.rpartition(b" ")[0] for line in lines]
