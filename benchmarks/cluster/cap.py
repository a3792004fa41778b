"""The size of a capped cluster's tables at full speed, while a dump holds its snapshot, and after the dump.

python -m benchmarks.cluster.cap [--cap-mb 200] [--seconds 60] [--partitions 6] [--folder] [KILOBYTES ...]

Three brokers get batches of each given size for each phase's seconds, as fast as they take them. PostgreSQL has its
default settings, and is the store unless --folder is given. Its files never shrink, so their size is also their peak.
"""

import argparse
import asyncio
import time
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import asyncpg

from benchmarks.cluster import loads
from benchmarks.cluster.brokers import NODES, Brokers
from benchmarks.target import LoadFailed
from tests.server.cluster.services import Postgres

PHASES: Final = ("Full speed", "During a dump", "After it")
_STEP_BYTES: Final = 25_000_000
_BRIEF_SECONDS: Final = 1e-6
_TABLE_BYTES: Final = """select sum(pg_total_relation_size(oid))::bigint from pg_class
    where relnamespace = 'ottla'::regnamespace and relkind = 'r'"""


async def run(brokers: Brokers, url: str, kilobytes: int, arguments: argparse.Namespace) -> None:
    leaders = brokers.create_topic("load", arguments.partitions)
    step_bytes = max(_STEP_BYTES, 2 * arguments.partitions * kilobytes * 1000)
    connection, dump = await asyncpg.connect(url), await asyncpg.connect(url)
    for phase in PHASES:
        if (phase == PHASES[1]) != dump.is_in_transaction():
            await dump.execute("end" if dump.is_in_transaction() else "begin isolation level repeatable read; select 1")
        started, produced_bytes = time.monotonic(), 0
        while time.monotonic() < started + arguments.seconds:
            with suppress(LoadFailed, OSError):  # a request has waited too long
                rate = step_bytes / _BRIEF_SECONDS
                loads.paced_produce(brokers, "load", leaders, rate, _BRIEF_SECONDS, kilobytes=kilobytes)
                produced_bytes += step_bytes
        megabytes_per_second = produced_bytes / 1e6 / (time.monotonic() - started)
        factor = await connection.fetchval(_TABLE_BYTES) / 1e6 / arguments.cap_mb
        print(f"| {kilobytes:,} KB | {phase} | {megabytes_per_second:.1f} | {factor:.2f} |", flush=True)
    await asyncio.gather(connection.close(), dump.close())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cap-mb", type=int, default=200)
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--partitions", type=int, default=6)
    parser.add_argument("--folder", action="store_true", help="use a folder as the store")
    parser.add_argument("kilobytes", type=int, nargs="*", default=[16, 1000])
    arguments = parser.parse_args()
    print("| Batches | Phase | Produced, MB/s | Tables ÷ cap |\n|---|---|--:|--:|")
    for kilobytes in arguments.kilobytes:
        with Postgres(fsync=True) as postgres, TemporaryDirectory() as store, TemporaryDirectory() as folder:
            url = postgres.create_database()
            settings = {
                "ottla.cluster.database": url,
                "ottla.cluster.store": Path(store).as_uri() if arguments.folder else "database",
                "ottla.cluster.max.total.bytes": str(arguments.cap_mb * 10**6),
                "ottla.size.cap.policy": "delete",
            }
            with Brokers(Path(folder), settings) as brokers:
                brokers.start(*NODES)
                asyncio.run(run(brokers, url, kilobytes, arguments))


if __name__ == "__main__":
    main()
