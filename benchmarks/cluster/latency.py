"""The latency of a cluster at 5 MB/s, and what that load costs the broker and PostgreSQL.

python -m benchmarks.cluster.latency [--rounds 3] [--seconds 25] [--store s3 database] [--partitions 12 200] [--write]

Each load gets a new cluster, so it never runs beside the background work of an earlier load. The links are those of
`benchmarks.cluster.defaults`.

The broker's cache and the object store are in memory, so that PostgreSQL has the disk to itself, as in a real cluster.

With 200 partitions, the broker packs its small commits about every ten seconds. The worst second of a load therefore
shows the latency during a pack, unless the disk has paused for longer. A load of 6 s ends before the first pack.

The targets are a median with 200 partitions of 1.25 times that with 12, and a p99 during a pack of twice that without.
"""

import argparse
import os
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from statistics import median
from typing import Final
from unittest.mock import patch

from benchmarks.cluster.defaults import STORES, start_beside, warm_up_kafka
from benchmarks.cluster.services import count_commits
from benchmarks.java import DefaultProducer, Paced
from benchmarks.loads import plural
from benchmarks.processes import cpu_seconds
from benchmarks.report import KAFKA, Sheet, progress, publish
from benchmarks.systems import SYSTEMS
from benchmarks.target import Target, started
from tests.server.cluster.services import Postgres

MEGABYTES_PER_SECOND: Final = 5
WARM_UP_SECONDS: Final = 2
SPARE_WAL_FILES: Final = 20
MEMORY_FOLDER: Final = "/dev/shm"

type Figures = dict[str, float]


def warm_up(java: DefaultProducer, target: Target, partitions: int) -> str:
    """Create the load's topic, write to all of its partitions, and return its name."""
    topic = target.create_topic(f"p{partitions}", partitions)
    java.send_paced(target.address, topic, MEGABYTES_PER_SECOND, WARM_UP_SECONDS)
    os.sync()
    return topic


def prepare_wal_files(postgres: Postgres) -> None:
    """Give a new PostgreSQL the spare WAL files that it has in service.

    It would otherwise fill a new file of 16 MB with zeros every three seconds, while all commits wait.
    """
    for _ in range(SPARE_WAL_FILES):
        postgres.sql("select pg_logical_emit_message(false, 'filler', ''), pg_switch_wal()")
    postgres.sql("checkpoint")


def latencies(paced: Paced) -> Figures:
    return {
        "p50 ms": paced.median_ms,
        "p99 ms": paced.p99_ms,
        "p99 of the median second, ms": median(paced.p99_ms_by_second),
        "p99 of the worst second, ms": max(paced.p99_ms_by_second),
    }


def measure_kafka(java: DefaultProducer, kafka: Target, partitions: int, seconds: float) -> Figures:
    topic = warm_up(java, kafka, partitions)
    return latencies(java.send_paced(kafka.address, topic, MEGABYTES_PER_SECOND, seconds))


def measure_cluster(java: DefaultProducer, store: str, partitions: int, seconds: float) -> Figures:
    with ExitStack() as stack:
        postgres = stack.enter_context(Postgres(fsync=True))
        prepare_wal_files(postgres)
        stack.enter_context(patch.object(tempfile, "tempdir", MEMORY_FOLDER))
        cluster = start_beside(stack, postgres, store)
        target = stack.enter_context(started(cluster.system))
        topic = warm_up(java, target, partitions)

        def read_counters() -> Figures:
            commits, _ = count_commits(postgres, cluster.database)
            return {
                "commits per MB": commits,
                "broker's CPU, ms per MB": target.server.cpu_seconds() * 1000,
                "PostgreSQL's CPU, ms per MB": cpu_seconds(postgres.process.pid) * 1000,
            }

        before = read_counters()
        paced = java.send_paced(target.address, topic, MEGABYTES_PER_SECOND, seconds)
        costs = {name: (value - before[name]) / paced.sent.megabytes for name, value in read_counters().items()}
    return latencies(paced) | costs


def measure(stores: Sequence[str], partition_counts: Sequence[int], rounds: int, seconds: float) -> tuple[Sheet, Sheet]:
    """Return the table of latencies for the manual, and the table of all other figures."""
    main_figures, details = Sheet(f"{MEGABYTES_PER_SECOND} MB/s"), Sheet(f"{MEGABYTES_PER_SECOND} MB/s")

    def note(system: str, partitions: int, figures: Figures) -> None:
        for name, value in figures.items():
            row = f"{plural(partitions, 'partition')}, {name}"
            progress(f"{system}: {row} {value:.1f}")
            sheet = main_figures if name in ("p50 ms", "p99 ms") else details
            sheet.put(system, row, value)

    SYSTEMS[KAFKA].prepare()
    with DefaultProducer() as java, started(SYSTEMS[KAFKA]) as kafka:
        warm_up_kafka(java, kafka)
        for partitions in [*partition_counts] * rounds:
            note(KAFKA, partitions, measure_kafka(java, kafka, partitions, seconds))
            for store in stores:
                note(STORES[store], partitions, measure_cluster(java, store, partitions, seconds))
    return main_figures, details


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=25)
    parser.add_argument("--store", nargs="+", choices=STORES, default=list(STORES))
    parser.add_argument("--partitions", nargs="+", type=int, default=[12, 200])
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    arguments = parser.parse_args()
    main_figures, details = measure(arguments.store, arguments.partitions, arguments.rounds, arguments.seconds)
    publish(main_figures.format(), arguments.write, "cluster latency", arguments.rounds)
    publish(details.format(), arguments.write, "cluster latency details", arguments.rounds)


if __name__ == "__main__":
    main()
