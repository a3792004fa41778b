"""`ConsumerCollector`: serves `Consumer.status` and the handlers' totals through prometheus-client."""

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import Future
from itertools import accumulate
from typing import Any, Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from ottla.client.arguments.validation import wrong_type
from ottla.client.consumer.consumer import Consumer
from ottla.client.consumer.status import PROBLEM_KINDS, ConsumerStatus
from ottla.client.share.consumer import ShareConsumer
from ottla.client.sync.consumer import Consumer as BlockingConsumer
from ottla.client.sync.share import ShareConsumer as BlockingShareConsumer
from ottla.client.worker.meter import BUCKET_SECONDS
from ottla.client.worker.running_call import RunningCall

type AnyConsumer = (
    Consumer[Any, Any] | BlockingConsumer[Any, Any] | ShareConsumer[Any, Any] | BlockingShareConsumer[Any, Any]
)

LOOP_SECONDS: Final = 5.0
"""How long a scrape waits for a consumer's event loop. Prometheus gives up after 10 s by default."""
HELP: Final = {
    "healthy": "1 if the consumer has no problem.",
    "problem": "1 if the consumer has a problem of this kind.",
    "in_contact": "1 unless the consumer is stopped or out of its group.",
    "seconds_since_contact": "Time since the group confirmed the membership, or else since a leader responded.",
    "seconds_since_commit": "Time since the last successful commit. An idle consumer commits rarely or never.",
    "dead_letters_total": "Records that were stored in a dead-letter topic.",
    "handled_records_total": "Records for which the handler has succeeded.",
    "failed_attempts_total": "Attempts at a record or batch that have ended with an error or with Retry.",
    "handler_seconds": "The duration of each call of the handler.",
    "lag": "Records that are not finished. Absent while the end of the partition is unknown.",
    "pending_records": "Records that are read and not finished.",
    "oldest_pending_seconds": "Time since the oldest unfinished record was read.",
}


class ConsumerCollector(Collector):
    """Reports the status of asyncio or blocking consumers, and their handlers' totals. Any thread may scrape it.

    Register it with `prometheus_client.REGISTRY.register`. The names of its metrics begin with `consumer_`.

    Args:
        consumers: A `Consumer` or `ShareConsumer`, or a dict of several. Its keys become the label `consumer`.
    """

    def __init__(self, consumers: AnyConsumer | Mapping[str, AnyConsumer]) -> None:
        self._consumers = dict(consumers) if isinstance(consumers, Mapping) else {"": consumers}
        for consumer in self._consumers.values():
            if not isinstance(consumer, Consumer | BlockingConsumer | ShareConsumer | BlockingShareConsumer):
                raise wrong_type("consumers", consumer, "a Consumer or ShareConsumer, or a dict of them")

    def describe(self) -> Iterable[Metric]:
        """Return the metrics without samples, by which a registry refuses a second collector of the same names."""
        return _new_families().values()

    def collect(self) -> Iterable[Metric]:
        """Return the metrics with their current samples."""
        families = _new_families()
        for name, consumer in self._consumers.items():
            consumer_label = {"consumer": name} if name else {}
            for metric, labels, value in _samples(_status_of(consumer)):
                if value is not None:
                    families[metric].add_sample(f"consumer_{metric}", consumer_label | labels, float(value))
            for metric, suffix, labels, value in _totals(_running_call_of(consumer)):
                families[metric].add_sample(f"consumer_{metric}{suffix}", consumer_label | labels, float(value))
        return families.values()


def _new_families() -> dict[str, Metric]:
    families: dict[str, Metric] = {}
    for name, text in HELP.items():
        family = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
        families[name] = (HistogramMetricFamily if name == "handler_seconds" else family)(f"consumer_{name}", text)
    return families


def _samples(status: ConsumerStatus) -> Iterator[tuple[str, dict[str, str], float | None]]:
    yield "healthy", {}, status.is_healthy
    for kind in PROBLEM_KINDS:
        yield "problem", {"kind": kind}, kind in status.problems
    yield "in_contact", {}, status.problems.keys().isdisjoint(("stopped", "membership"))
    yield "seconds_since_contact", {}, status.seconds_since_contact
    yield "seconds_since_commit", {}, status.seconds_since_commit
    for partition, progress in status.partitions.items():
        labels = {"topic": partition.topic, "partition": str(partition.partition)}
        yield "lag", labels, progress.lag
        yield "pending_records", labels, progress.pending_records
        yield "oldest_pending_seconds", labels, progress.oldest_pending_seconds


def _totals(call: RunningCall[Any]) -> Iterator[tuple[str, str, dict[str, str], float]]:
    """Yield each total's metric, suffix, labels and value.

    They do not come from the status, which is empty while the event loop is blocked. Prometheus would take a total that
    drops to 0 for a restart, and count all its records again.
    """
    meter = call.meter
    yield "dead_letters_total", "", {}, call.letters.total
    yield "handled_records_total", "", {}, meter.handled_records
    yield "failed_attempts_total", "", {}, meter.failed_attempts
    counts = list(accumulate(meter.calls))
    for bound, count in zip([*map(str, BUCKET_SECONDS), "+Inf"], counts, strict=True):
        yield "handler_seconds", "_bucket", {"le": bound}, count
    yield "handler_seconds", "_count", {}, counts[-1]
    yield "handler_seconds", "_sum", {}, meter.seconds


def _running_call_of(consumer: AnyConsumer) -> RunningCall[Any]:
    target = consumer._target if isinstance(consumer, BlockingConsumer | BlockingShareConsumer) else consumer
    return target._running_call


def _status_of(consumer: AnyConsumer) -> ConsumerStatus:
    """Get the status on the consumer's event loop. prometheus-client's own server scrapes on another thread."""
    if isinstance(consumer, BlockingConsumer | BlockingShareConsumer):
        return consumer.status()
    loop = consumer._cluster.loop_guard.loop  # None before its first use, and after it has closed
    if loop is not None and loop is asyncio._get_running_loop():
        return consumer.status()
    if loop is None or not loop.is_running():
        return _stopped("the consumer is not running")
    status: Future[ConsumerStatus] = Future()
    loop.call_soon_threadsafe(lambda: status.set_result(consumer.status()))
    try:
        return status.result(LOOP_SECONDS)
    except TimeoutError:
        return _stopped("the consumer's event loop is blocked")


def _stopped(reason: str) -> ConsumerStatus:
    return ConsumerStatus("none", None, None, {}, {"stopped": reason})
