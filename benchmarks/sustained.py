"""The throughput that Kafka, a broker and a cluster keep up, with default settings and the default Java producer.

python -m benchmarks.sustained [--seconds 90] [--write]

A burst ends before the background work that it causes: the kernel has not written its pages back, and a cluster has not
sealed its segments. So each system starts fresh and gets one long load to 12 partitions, of which the first and the
last third are reported. The cluster's links are those of `benchmarks.cluster.defaults`.

At 200 MB/s, the default load needs 18 GB of free disk space.
"""

import argparse
import os
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Final

from benchmarks.cluster.defaults import STORES, start_services, warm_up_kafka
from benchmarks.java import DefaultProducer
from benchmarks.report import KAFKA, PURE, Sheet, progress, publish
from benchmarks.systems import SYSTEMS, System, check_compiled
from benchmarks.target import started

PARTITIONS: Final = 12
MAX_MEGABYTES: Final = 15_000
"""Bounds each third on a machine that is much faster than the one of the published figures."""


def single_broker(name: str, _: ExitStack) -> System:
    SYSTEMS[name].prepare()
    return SYSTEMS[name]


def cluster_broker(store: str, stack: ExitStack) -> System:
    return start_services(stack, store).system


MEASURED: Final[dict[str, Callable[[ExitStack], System]]] = {
    "Kafka": partial(single_broker, KAFKA),
    "Ottla, compiled build": partial(single_broker, "ottla"),
    "Ottla, pure build": partial(single_broker, PURE),
    "Ottla, compiled build without syncing": partial(single_broker, "ottla-os"),
    **{heading: partial(cluster_broker, store) for store, heading in STORES.items()},
}
"""The rows, each with a function that starts what its system depends on."""


def measure_thirds(java: DefaultProducer, system: System, seconds: float) -> list[float]:
    """Return the MB/s of each third of a load."""
    with started(system) as target:
        if system.name == KAFKA:
            warm_up_kafka(java, target)
        topic = target.create_topic("sustained", PARTITIONS)
        os.sync()
        thirds = [java.send_unlimited(target.address, topic, seconds / 3, MAX_MEGABYTES) for _ in range(3)]
    return [third.megabytes_per_second for third in thirds]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=90)
    parser.add_argument("--write", action="store_true", help="replace the published table")
    arguments = parser.parse_args()
    check_compiled()
    sheet = Sheet(f"At full speed for {arguments.seconds} s")
    with DefaultProducer() as java:
        for row, prepare in MEASURED.items():
            with ExitStack() as stack:
                first, _, last = measure_thirds(java, prepare(stack), arguments.seconds)
            progress(f"{row}: from {first:.1f} to {last:.1f} MB/s")
            sheet.put("First third, MB/s", row, first)
            sheet.put("Last third, MB/s", row, last)
    publish(sheet.format(), arguments.write, "sustained")


if __name__ == "__main__":
    main()
