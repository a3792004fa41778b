"""What records cost PostgreSQL when it is the store, from their commit until they have been deleted and vacuumed.

python -m benchmarks.cluster.database_cost [--megabytes 625] [--write] [KILOBYTES ...]

One broker gets batches of each given size: those of 1,000 KB as fast as it takes them, and smaller ones at 5 MB/s. All
records are sealed. They are then vacuumed and checkpointed before they expire, as happens with any usual retention.

PostgreSQL has its default settings; OTTLA_TEST_POSTGRES selects another installation. The last size is repeated on
PostgreSQL 18 if `make .cache/postgresql-18/bin/postgres` has installed it. For the latency, see `defaults`.
"""

import argparse
import asyncio
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple
from unittest.mock import patch

import asyncpg

from benchmarks.cluster import loads
from benchmarks.cluster.brokers import Brokers
from benchmarks.loads import touch_memory
from benchmarks.processes import cpu_seconds
from benchmarks.report import BOLD, progress, publish
from benchmarks.systems import CACHE
from benchmarks.target import LoadFailed
from benchmarks.wire import check_produced, produce_request
from tests.server.cluster.services import Postgres

PARTITIONS: Final = 6
BULK_KILOBYTES: Final = 1000
PACED_MEGABYTES_PER_SECOND: Final = 5
TARGET_LOG_BYTES: Final = 2.5
POSTGRESQL_18: Final = CACHE / "postgresql-18"
_ROLL_MS: Final = 3_000_000
_IDLE_SECONDS: Final = 20
_WAIT_SECONDS: Final = 600
_HEADING: Final = (
    "| Batches | PostgreSQL | Log bytes per byte | Of those, for expiry | Broker, CPU s/GB | Database, CPU s/GB "
    "| Both ÷ a single broker |\n|---|--:|--:|--:|--:|--:|--:|"
)


class Usage(NamedTuple):
    seconds: float
    logged_bytes: float
    broker_cpu: float
    database_cpu: float

    def since(self, earlier: Usage) -> Usage:
        return Usage(*(now - then for now, then in zip(self, earlier, strict=True)))

    def above(self, idle: Usage) -> Usage:
        """Leave out what an idle cluster would have used meanwhile. Most of a run is spent waiting for collections."""
        return self.since(Usage(*(value * self.seconds / idle.seconds for value in idle)))


@contextmanager
def one_broker(settings: dict[str, str]) -> Iterator[Brokers]:
    settings = settings | {"log.roll.ms": str(_ROLL_MS)}
    with TemporaryDirectory() as folder, Brokers(Path(folder), settings, count=1) as brokers:
        brokers.start(1)
        brokers.create_topic("load", PARTITIONS)
        yield brokers


def produce(brokers: Brokers, kilobytes: int, megabytes: int) -> None:
    """Write the records, and then one for each partition whose timestamp rolls the segment."""
    leaders, rate = brokers.leaders("load"), PACED_MEGABYTES_PER_SECOND
    if kilobytes == BULK_KILOBYTES:
        touch_memory()
        loads.bulk_produce(brokers, "load", leaders, megabytes)
    else:
        loads.paced_produce(brokers, "load", leaders, rate * 1e6, megabytes / rate, kilobytes=kilobytes)
    with brokers.connect(1) as connection:
        check_produced(connection.call(produce_request("load", range(PARTITIONS), ahead_ms=_ROLL_MS), 7))


def cpu_with_ended_children(process_id: int) -> float:
    """Each session and each run of autovacuum is a child process."""
    fields = Path(f"/proc/{process_id}/stat").read_text().rpartition(")")[2].split()
    return cpu_seconds(process_id) + (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


async def measure(postgres: Postgres, kilobytes: int, megabytes: int) -> str:
    """Return a row of the table."""

    async def wait_for(condition: str) -> None:
        for _ in range(_WAIT_SECONDS):
            if await database.fetchval(f"select {condition}"):
                return
            await asyncio.sleep(1)
        raise LoadFailed(f"timed out waiting for {condition}")

    async def usage() -> Usage:
        logged = float(await database.fetchval("select pg_current_wal_insert_lsn() - '0/0'"))
        return Usage(time.monotonic(), logged, brokers.cpu_seconds(), cpu_with_ended_children(postgres.process.pid))

    url = postgres.create_database()
    database = await asyncpg.connect(url, server_settings={"search_path": "ottla"})
    settings = {"ottla.cluster.database": url, "ottla.cluster.store": "database", "ottla.cluster.delete.delay.ms": "0"}
    with one_broker(settings) as brokers:
        start = await usage()
        produce(brokers, kilobytes, megabytes)
        await wait_for("(select count(*) from wal) <= 2 and not exists (select from garbage)")  # the last records
        stored_bytes = float(await database.fetchval("select sum(log_bytes) from segment"))
        await database.execute("vacuum wal, chunk")
        await database.execute("checkpoint")
        retained = await usage()
        brokers.delete_topic("load")
        await wait_for("count(*) <= 2 from chunk")  # the marker and the claim
        await database.execute("vacuum wal, chunk")
        await database.execute("checkpoint")
        end = await usage()
        await asyncio.sleep(_IDLE_SECONDS)
        used = end.since(start).above((await usage()).since(end))
    await database.close()
    logged = [one.logged_bytes / stored_bytes for one in (end.since(start), end.since(retained))]
    cpu = [seconds * 1e9 / stored_bytes for seconds in (used.broker_cpu, used.database_cpu)]
    ratio = "–"
    if kilobytes == BULK_KILOBYTES:
        ratio = f"{(used.broker_cpu + used.database_cpu) / single_broker_cpu(megabytes):.1f}"
    total = f"{BOLD}{logged[0]:.2f}{BOLD}" if logged[0] > TARGET_LOG_BYTES else f"{logged[0]:.2f}"
    version = int(postgres.sql("show server_version_num")) // 10_000
    return f"| {kilobytes:,} KB | {version} | {total} | {logged[1]:.2f} | {cpu[0]:.1f} | {cpu[1]:.1f} | {ratio} |"


def single_broker_cpu(megabytes: int) -> float:
    with one_broker({"log.segment.delete.delay.ms": "0"}) as brokers:
        before = brokers.cpu_seconds()
        produce(brokers, BULK_KILOBYTES, megabytes)
        brokers.delete_topic("load")
        time.sleep(3)  # for the removal of its files
        return brokers.cpu_seconds() - before


def main() -> None:
    def row(kilobytes: int) -> str:
        with Postgres(fsync=True) as postgres:
            progress(text := asyncio.run(measure(postgres, kilobytes, arguments.megabytes)))
        return text

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kilobytes", nargs="*", type=int, default=(2, 16, BULK_KILOBYTES), help="the sizes of batches")
    parser.add_argument("--megabytes", type=int, default=625)
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    arguments = parser.parse_args()
    lines = [_HEADING, *map(row, arguments.kilobytes)]
    if (POSTGRESQL_18 / "bin/postgres").exists():
        with patch.dict(os.environ, OTTLA_TEST_POSTGRES=str(POSTGRESQL_18)):
            lines.append(row(arguments.kilobytes[-1]))
    else:
        lines.append("\n* Not measured: a second row on PostgreSQL 18, which was not in `.cache/postgresql-18`.")
    publish("\n".join(lines), arguments.write, "database cost")


if __name__ == "__main__":
    main()
