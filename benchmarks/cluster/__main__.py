"""Three Ottla brokers on PostgreSQL and SeaweedFS, then three Kafka brokers, all on this machine.

python -m benchmarks.cluster [--seconds 4] [--megabytes 900] [--without-kafka] [--write]
"""

import argparse
import os
import signal
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from statistics import median, quantiles
from tempfile import TemporaryDirectory

from benchmarks.cluster import loads, tables
from benchmarks.cluster.brokers import NODES, Brokers
from benchmarks.cluster.services import Services
from benchmarks.report import describe_machine, page_of, progress, write_into
from benchmarks.systems import available
from tests.server.cluster.services import Postgres, isolated_seaweedfs

type Results = Iterator[tuple[str, float]]


class Measurement:
    """The same loads for both systems. Only Ottla has `services`."""

    def __init__(self, brokers: Brokers, services: Services | None, seconds: float, megabytes: int) -> None:
        self._brokers = brokers
        self._services = services
        self._seconds = seconds
        self._megabytes = megabytes

    def run(self) -> Results:
        self._brokers.start(*NODES)
        yield from self._small()
        if self._services:
            yield from self._database_load(self._services)
        yield from self._bulk()
        yield from self._steady()
        yield from self._takeovers()

    def _metered(self) -> AbstractContextManager[dict[str, float]]:
        return self._services.metered() if self._services else nullcontext({})

    def _small(self) -> Results:
        brokers, services = self._brokers, self._services
        brokers.create_topic("small", 1)
        loads.small_produces(brokers, "small", self._seconds * (0.25 if services else 5))  # a JVM must compile first
        bare = services.bare_commits(self._seconds / 4) if services else []
        with self._metered() as used:
            cpu = brokers.cpu_seconds()
            latencies = loads.small_produces(brokers, "small", self._seconds)
            yield "small_cpu", (brokers.cpu_seconds() - cpu) / len(latencies) * 1000
        yield "small_p50", median(latencies) * 1000
        yield "small_p99", quantiles(latencies, n=100, method="inclusive")[-1] * 1000
        if services:
            yield "bare_commit", median(bare + services.bare_commits(self._seconds / 4)) * 1000
            yield "commit_cpu", used["database_cpu"] / used["commits"] * 1000
            yield "commit_rate", used["commits"] / used["seconds"]
            yield "small_wal_mb", used["wal_bytes"] / 1e6 / used["seconds"]

    def _database_load(self, services: Services) -> Results:
        with services.metered() as used:
            size_bytes = loads.inline_produce(self._brokers, "small")
        yield "wal_per_inline_byte", used["wal_bytes"] / size_bytes
        with services.metered() as used:
            time.sleep(self._seconds)
        yield "idle_cores", used["database_cpu"] / used["seconds"] / len(NODES)

    def _bulk(self) -> Results:
        brokers, gigabytes = self._brokers, self._megabytes / 1000
        leaders = brokers.create_topic("bulk", 6)
        loads.bulk_produce(brokers, "bulk", leaders, self._megabytes // 4)
        if self._services:
            yield "raw_put", self._services.raw_put_rate(self._megabytes // 2)
        with self._metered() as used:
            cpu = brokers.cpu_seconds()
            yield "bulk", loads.bulk_produce(brokers, "bulk", leaders, self._megabytes)
            time.sleep(self._seconds / 2)  # for the segments that are still being sealed
            yield "bulk_cpu", (brokers.cpu_seconds() - cpu) / gigabytes
        if used:
            yield "store_cpu", used["store_cpu"] / gigabytes
            yield "amplification", used["stored_bytes"] / 1e9 / gigabytes
            yield "bulk_puts", used["puts"] / gigabytes
        brokers.delete_topic("bulk")
        os.sync()

    def _steady(self) -> Results:
        for count in (10, 1000):
            leaders = self._brokers.create_topic(f"p{count}", count)
            loads.steady_produce(self._brokers, f"p{count}", leaders, self._seconds / 2)  # warm-up
            with self._metered() as used:
                latencies = loads.steady_produce(self._brokers, f"p{count}", leaders, self._seconds)
            yield f"latency_{count}", median(latencies) * 1000
            for name in ("commits", "puts") if used else ():
                yield f"{name}_{count}", used[name] / used["seconds"]
        if self._services:
            with self._metered() as used:
                loads.read_all(self._brokers, "p10")
                loads.read_all(self._brokers, "p1000")
            yield "tail_gets", used["gets"] - used["whole_gets"]  # records are read in ranges, unlike the claim

    def _takeovers(self) -> Results:
        brokers, peak_mb = self._brokers, self._brokers.peak_mb(*NODES)
        yield "handover", loads.takeover_seconds(brokers, "p1000", 3, signal.SIGTERM)
        brokers.start(3)
        brokers.wait_until_balanced("p1000")
        brokers.write_to_each("p1000", set(range(1000)))
        peak_mb = max(peak_mb, brokers.peak_mb(2))
        yield "failover", loads.takeover_seconds(brokers, "p1000", 2, signal.SIGKILL)
        yield "memory", max(peak_mb, brokers.peak_mb(1, 3))


def measure(services: Services | None, seconds: float, megabytes: int) -> tables.Figures:
    figures, started = {}, time.monotonic()
    with TemporaryDirectory() as folder, Brokers(Path(folder), services.settings if services else None) as brokers:
        for name, value in Measurement(brokers, services, seconds, megabytes).run():
            progress(f"{time.monotonic() - started:3.0f} s  {'ottla' if services else 'kafka'} {name} {value:.4g}")
            figures[name] = value
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=4, help="the length of each timed load")
    parser.add_argument("--megabytes", type=int, default=900, help="the size of the bulk load")
    parser.add_argument("--without-kafka", action="store_true")
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    arguments = parser.parse_args()
    machine = f"One run on {describe_machine()}."
    with Postgres(fsync=True) as postgres, isolated_seaweedfs() as seaweedfs:
        systems = {"Ottla": measure(Services(postgres, seaweedfs), arguments.seconds, arguments.megabytes)}
    if not arguments.without_kafka and available(["kafka"]):
        systems["Kafka"] = measure(None, arguments.seconds, arguments.megabytes)
    sections = {
        "cluster": "\n\n".join([tables.measurements(systems), tables.targets(systems["Ottla"]), machine]),
        "hundred brokers": tables.hundred_brokers(systems["Ottla"]),
    }
    for mark, text in sections.items():
        print(text, end="\n\n")
        if arguments.write:
            write_into(page_of(mark), text, mark)


if __name__ == "__main__":
    main()
