"""A replay from an empty cache, against bare SELECTs or GETs of the same bytes over the same link.

python -m benchmarks.cluster.replay [--megabytes 400] [--rounds 3] [--store database s3] [--write]

The links are those of `benchmarks.cluster.defaults`. Each round starts a new broker. Only sealed segments are read,
because a broker loads the rest of a partition before it serves any of it.

It is compared with bare reads, of which as many run at a time as the broker makes.
"""

import argparse
import asyncio
import os
import time
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Final

import asyncpg

from benchmarks.cluster import bare
from benchmarks.cluster.defaults import REPLAY_RECORD_BYTES, Cluster, replay, start_services, write_replayed
from benchmarks.loads import touch_memory
from benchmarks.report import Sheet, progress, publish
from benchmarks.target import own_broker
from benchmarks.wire import TIMEOUT_S
from ottla.common.system.system import new_event_loop
from ottla.server.cluster.data.block_cache import READ_AHEAD_BLOCKS
from ottla.server.cluster.data.partition import SEAL_BYTES
from ottla.server.cluster.data.sealer import EARLY_SEAL_BYTES
from ottla.server.cluster.data.segments import COLUMNS
from ottla.server.cluster.store.database_store import CONNECTIONS, DATABASE_STORE
from ottla.server.storage.remote import SealedSegment

STORES: Final = (DATABASE_STORE, "s3")
MIN_MEGABYTES: Final = 100
"""Enough to fill a segment."""
MAX_MEGABYTES: Final = 1000
"""What the producer can queue."""


async def list_segments(database: str) -> list[SealedSegment]:
    connection = await asyncpg.connect(database)
    try:
        rows = await connection.fetch(f"select {COLUMNS} from ottla.segment order by base_offset")
    finally:
        await connection.close()
    return [SealedSegment(*row) for row in rows]


def write_segments(cluster: Cluster, megabytes: int) -> list[SealedSegment]:
    """Fill the topic, and wait until no more of it will be sealed."""
    records = megabytes * 10**6 // REPLAY_RECORD_BYTES
    max_tail_bytes = EARLY_SEAL_BYTES if cluster.store == DATABASE_STORE else SEAL_BYTES

    def is_sealed() -> bool:
        time.sleep(0.5)  # each check opens a database connection
        sealed_end = max((one.end_offset for one in asyncio.run(list_segments(cluster.database))), default=0)
        return (records - sealed_end) * REPLAY_RECORD_BYTES <= max_tail_bytes

    with own_broker(cluster.system) as target:
        write_replayed(target, records)
        target.server.wait_until(is_sealed, "sealing", seconds=TIMEOUT_S)
        target.server.stop()
    return asyncio.run(list_segments(cluster.database))


def read_bare(cluster: Cluster, segments: Sequence[SealedSegment], *, is_parallel: bool) -> float:
    """Return the MB/s without a broker, on the kind of event loop that a broker has."""
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        if cluster.store == DATABASE_STORE:
            return runner.run(bare.select_rate(cluster.database, segments, CONNECTIONS if is_parallel else 1))
        return runner.run(bare.get_rate(cluster.store, segments, READ_AHEAD_BLOCKS if is_parallel else 1))


def measure_round(cluster: Cluster, segments: Sequence[SealedSegment]) -> dict[str, float]:
    serial, parallel = (read_bare(cluster, segments, is_parallel=flag) for flag in (False, True))
    with own_broker(cluster.system) as target:
        touch_memory()
        cpu_before = target.server.cpu_seconds()
        rate = replay(target, segments[-1].end_offset)
        cpu_seconds, peak_mb = target.server.cpu_seconds() - cpu_before, target.server.peak_resident_mb()
        target.server.stop()  # or the next broker would wait for this one's lease to expire
    return {
        "Replay, MB/s": rate,
        "Bare reads in parallel, MB/s": parallel,
        "Bare reads one at a time, MB/s": serial,
        "Replay ÷ bare reads in parallel": rate / parallel,
        "Replay ÷ bare reads one at a time": rate / serial,
        "Broker CPU, s/GB": cpu_seconds * 1e9 / sum(one.log_bytes for one in segments),
        "Broker's peak memory, MB": peak_mb,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=400)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--store", choices=STORES, nargs="+", default=STORES)
    parser.add_argument("--write", action="store_true", help="replace the published table")
    arguments = parser.parse_args()
    if not MIN_MEGABYTES <= arguments.megabytes <= MAX_MEGABYTES:
        parser.error(f"--megabytes must be between {MIN_MEGABYTES} and {MAX_MEGABYTES}")
    sheet = Sheet("Store")
    for store in arguments.store:
        with ExitStack() as stack:
            cluster = start_services(stack, store)
            segments = write_segments(cluster, arguments.megabytes)
            read_bare(cluster, segments, is_parallel=True)  # PostgreSQL rewrites a page when it first reads it
            os.sync()
            for _ in range(arguments.rounds):
                for row, value in measure_round(cluster, segments).items():
                    progress(f"{store}: {row} {value:.2f}")
                    sheet.put(store, row, value)
    publish(sheet.format(), arguments.write, "cluster replay", arguments.rounds)


if __name__ == "__main__":
    main()
