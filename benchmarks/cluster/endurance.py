"""The size of the tables while producers exceed the inline budget, with a backup's snapshot held for part of the time.

python -m benchmarks.cluster.endurance [--minutes 20] [--budget-mib 64] [--backup 10 15] [--database-store MB_PER_S]

PostgreSQL has its default settings. The store is a folder, and retention keeps it small. With --database-store the
objects are in the database too, producers send at that rate, and retention keeps three minutes.
"""

from __future__ import annotations

import argparse
import asyncio
import time
from pathlib import Path
from statistics import harmonic_mean
from tempfile import TemporaryDirectory
from typing import Final

import asyncpg

from benchmarks.cluster import loads
from benchmarks.cluster.brokers import NODES, Brokers
from tests.cluster.services import Postgres

OVERLOAD: Final = 1.1
_SAMPLE: Final = """select pg_database_size(current_database()), pg_current_wal_lsn() - '0/0',
    count(*), coalesce(sum(length(inline_bytes)), 0), (select coalesce(sum(length(data)), 0) from ottla.chunk),
    (select count(*) from ottla.garbage) from ottla.wal"""


async def run(brokers: Brokers, url: str, rate: float, partitions: int, minutes: int, backup_minutes: range) -> None:
    leaders = brokers.create_topic("load", partitions)
    connection, backup = await asyncpg.connect(url), await asyncpg.connect(url)
    in_mib = "Produced, MiB/s | Logged, MiB/s | Database, MiB | Live inline, MiB | Live chunks, MiB"
    print(f"| Minute | {in_mib} | WAL rows | Garbage rows |\n" + "|--:" * 8 + "|")
    started, logged_before = time.monotonic(), (await connection.fetchrow(_SAMPLE))[1]
    for minute in range(minutes):
        if (minute in backup_minutes) != backup.is_in_transaction():
            await backup.execute(
                "begin isolation level repeatable read; select 1" if minute in backup_minutes else "end"
            )
        rates, began = [], time.monotonic()
        while not rates or time.monotonic() < started + 60 * (minute + 1):
            rates.append(loads.paced_produce(brokers, "load", leaders, rate, 5))
        size, logged, rows, live, chunks, garbage = await connection.fetchrow(_SAMPLE)
        log_rate, logged_before = float(logged - logged_before) / (time.monotonic() - began), logged
        sizes = " | ".join(f"{value / 2**20:,.1f}" for value in (harmonic_mean(rates), log_rate, size, live, chunks))
        print(f"| {minute + 1} | {sizes} | {rows:,} | {garbage:,} |", flush=True)
    await asyncio.gather(connection.close(), backup.close())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=int, default=20)
    parser.add_argument("--budget-mib", type=int, default=64, help="the inline budget in MiB/s")
    parser.add_argument("--backup", type=int, nargs=2, default=(10, 15), metavar="MINUTE", help="its start and end")
    parser.add_argument("--database-store", type=float, metavar="MB_PER_S")
    arguments = parser.parse_args()
    budget = arguments.budget_mib << 20
    with Postgres(fsync=True) as postgres, TemporaryDirectory() as store, TemporaryDirectory() as folder:
        url = postgres.create_database()
        settings = {
            "ottla.cluster.database": url,
            "ottla.cluster.inline.bytes.per.second": str(budget),
            "log.retention.check.interval.ms": "30000",
        }
        if arguments.database_store:
            rate, partitions = arguments.database_store * 1e6, 6
            settings |= {"ottla.cluster.store": "database", "log.retention.ms": "180000"}
        else:
            rate, partitions = budget * OVERLOAD, 24
            settings |= {
                "ottla.cluster.store": Path(store).as_uri(),
                "ottla.cluster.delete.delay.ms": "0",
                "log.retention.bytes": str(64 << 20),
            }
        with Brokers(Path(folder), settings) as brokers:
            brokers.start(*NODES)
            asyncio.run(run(brokers, url, rate, partitions, arguments.minutes, range(*arguments.backup)))


if __name__ == "__main__":
    main()
