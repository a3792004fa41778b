"""What records cost PostgreSQL when it is the store, from their commit until they have been deleted and vacuumed.

python -m benchmarks.cluster.database_cost [--megabytes 625] [--seconds 120] [small] [large]

One broker gets small batches at an even rate, or large ones as fast as it takes them. Each partition fills two
segments. PostgreSQL has its default settings; OTTLA_TEST_POSTGRES selects another installation.
"""

from __future__ import annotations

import argparse
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from benchmarks.cluster import loads
from benchmarks.cluster.brokers import Brokers
from benchmarks.processes import cpu_seconds
from benchmarks.target import LoadFailed
from tests.cluster.services import Postgres

PARTITIONS: Final = 6
SEGMENTS: Final = 2 * PARTITIONS
LOG_TARGET: Final = 2.5
CPU_TARGET: Final = 5
_STORED_BYTES: Final = """(select coalesce(sum(length(inline_bytes)), 0) from ottla.wal)
    + (select sum(length(data)) from ottla.chunk)"""
_WAIT_SECONDS: Final = 600
_POLL_SECONDS: Final = 3
"""Each poll starts a server process, whose CPU time is counted."""

Load = Callable[[Brokers, loads.Leaders], object]


@contextmanager
def one_broker(settings: dict[str, str], megabytes: int) -> Iterator[tuple[Brokers, loads.Leaders]]:
    segments = {"log.segment.bytes": str(int(0.98e6 * megabytes / SEGMENTS))}
    with TemporaryDirectory() as folder, Brokers(Path(folder), settings | segments, count=1) as brokers:
        brokers.start(1)
        yield brokers, brokers.create_topic("load", PARTITIONS)


def cpu_with_ended_children(process_id: int) -> float:
    """Each session and each run of autovacuum is a child process."""
    fields = Path(f"/proc/{process_id}/stat").read_text().rpartition(")")[2].split()
    return cpu_seconds(process_id) + (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def cluster_cost(load: Load, megabytes: int) -> tuple[float, float]:
    """Return the bytes in PostgreSQL's log per byte, and the CPU seconds of the broker and the database."""

    def wait_for(condition: str) -> None:
        deadline = time.monotonic() + _WAIT_SECONDS
        while postgres.sql(f"select {condition}", url) != "t":
            if time.monotonic() > deadline:
                raise LoadFailed(f"timed out waiting for {condition}")
            time.sleep(_POLL_SECONDS)

    def counters() -> tuple[float, float]:
        logged = float(postgres.sql("select pg_current_wal_lsn() - '0/0'"))
        return logged, brokers.cpu_seconds() + cpu_with_ended_children(postgres.process.pid)

    with Postgres(fsync=True) as postgres:
        url = postgres.create_database()
        settings = {
            "ottla.cluster.database": url,
            "ottla.cluster.store": "database",
            "ottla.cluster.delete.delay.ms": "0",
        }
        with one_broker(settings, megabytes) as (brokers, leaders):
            logged_before, cpu_before = counters()
            load(brokers, leaders)
            wait_for(f"count(*) >= {SEGMENTS} from ottla.segment")
            _, cpu = counters()  # without the idle minutes until the next collections
            wait_for(f"({_STORED_BYTES}) < {megabytes * 1.1e6}")  # the copies in the WAL have been deleted
            postgres.sql("vacuum", url)
            postgres.sql("checkpoint")  # retention is longer than the interval between two
            brokers.delete_topic("load")
            wait_for("count(*) <= 2 from ottla.chunk")  # the marker and the claim
            postgres.sql("vacuum", url)
            return (counters()[0] - logged_before) / (megabytes * 1e6), cpu - cpu_before


def single_broker_cpu(load: Load, megabytes: int) -> float:
    with one_broker({}, megabytes) as (brokers, leaders):
        before = brokers.cpu_seconds()
        load(brokers, leaders)
        return brokers.cpu_seconds() - before


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("batches", nargs="*", metavar="small|large", help="by default both")
    parser.add_argument("--megabytes", type=int, default=625)
    parser.add_argument("--seconds", type=float, default=120, help="the length of the load of small batches")
    arguments = parser.parse_args()
    megabytes, seconds, batches = arguments.megabytes, arguments.seconds, arguments.batches or ("small", "large")

    def small(brokers: Brokers, leaders: loads.Leaders) -> None:
        loads.paced_produce(brokers, "load", leaders, megabytes * 1e6 / seconds, seconds)

    def large(brokers: Brokers, leaders: loads.Leaders) -> None:
        loads.bulk_produce(brokers, "load", leaders, megabytes)

    print("| | Measured | Target |\n|---|--:|--:|")
    if "small" in batches:
        print(f"| Log bytes per byte, batches of 16 KB | {cluster_cost(small, megabytes)[0]:.2f} | {LOG_TARGET} |")
    if "large" in batches:
        logged, cpu = cluster_cost(large, megabytes)
        print(f"| Log bytes per byte, batches of 1 MB | {logged:.2f} | {LOG_TARGET} |")
        print(f"| CPU for those ÷ a single broker | {cpu / single_broker_cpu(large, megabytes):.1f} | {CPU_TARGET} |")


if __name__ == "__main__":
    main()
