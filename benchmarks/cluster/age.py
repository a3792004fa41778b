"""Failover time and memory when every partition has sealed a segment each hour for a long time.

python -m benchmarks.cluster.age [--partitions 1000] [--days 365] [--scale 1] [--write]

The rows are generated in the order of their hours and have no objects. Two of three brokers are killed together, so the
survivor leads all partitions. The internal topics have the history of `benchmarks.history` at the given scale.
"""

import argparse
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from benchmarks.cluster.brokers import NODES, Brokers
from benchmarks.history import BUSY_GROUPS, WIDTH, call, write_coordinator_history
from benchmarks.report import Sheet, progress, publish
from benchmarks.wire import Connection
from ottla.common.protocol.messages.describe_log_dirs import DescribeLogDirsRequest
from tests.server.cluster.services import Postgres
from tests.support.polling import wait_until

type Results = Iterator[tuple[str, float]]

SEGMENT_BYTES: Final = 100_000
_AGE: Final = """
    alter table ottla.segment set unlogged;  -- only to fill it faster
    delete from ottla.wal;
    update ottla.partition set sealed_end = {hours};
    insert into ottla.segment
    select topic_id, number, hour, hour + 1, repeat('0', 65) || '/' || (1e9::bigint + hour * {partitions} + number),
           {size}, 200, 300, stamp, stamp, stamp, '', 'crc.'
    from generate_series(0, {hours} - 1) as hour, lateral (
        select *, (extract(epoch from now()) + (hour - {hours}) * 3600) * 1000 as stamp from ottla.partition offset 0
    ) as one;
    analyze"""


def led_bytes(brokers: Brokers, node: int) -> int:
    time.sleep(2)  # frequent requests for all partitions would slow the broker down
    with brokers.connect(node) as connection:
        (directory,) = connection.call(DescribeLogDirsRequest(topics=None), 1).results
    return sum(one.partition_size for topic in directory.topics for one in topic.partitions)


def add_history(brokers: Brokers, scale: int) -> None:
    brokers.create_topic("orders", WIDTH)
    brokers.create_topic("payments", 1)
    with ExitStack() as stack:
        connections = {node: stack.enter_context(brokers.connect(node)) for node in NODES}

        def route(topic: str, partition: int) -> Connection:
            return next(connections[node] for node, led in brokers.leaders(topic).items() if partition in led)

        write_coordinator_history(connections[1], route, scale)


def wait_for_groups(brokers: Brokers, started: float) -> Results:
    with brokers.connect(1) as connection:
        for group in BUSY_GROUPS:
            wait_until(lambda it=group: not call(connection, "OFFSET_FETCH", 7, group_id=it, topics=None).error_code)
        yield "Until the busy groups are served, s", time.monotonic() - started
        wait_until(lambda: not call(connection, "LIST_GROUPS", 4, states_filter=["Dead"]).error_code)
        yield "Until all groups are served, s", time.monotonic() - started


def fail_over(brokers: Brokers, count: int, hours: int, scale: int) -> Results:
    brokers.start(*NODES)
    brokers.wait_until_balanced("old")
    brokers.write_to_each("old", set(range(count)))
    add_history(brokers, scale)
    started = time.monotonic()
    for node in NODES[1:]:
        brokers.processes[node].stop(signal.SIGKILL)
    brokers.write_to_each("old", set(range(count)))
    yield "Until all partitions accept writes, s", time.monotonic() - started
    yield from wait_for_groups(brokers, started)
    wait_until(lambda: led_bytes(brokers, 1) >= count * hours * SEGMENT_BYTES, "the summaries", seconds=600)
    yield "Until all sizes are known, s", time.monotonic() - started
    time.sleep(30)  # for the first retention pass and collection
    yield "Peak memory of the survivor, MB", brokers.peak_mb(1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--partitions", type=int, default=1000)
    parser.add_argument("--days", type=int, default=365)
    parser.add_argument("--scale", type=int, default=1)
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    arguments = parser.parse_args()
    count, hours = arguments.partitions, arguments.days * 24
    sheet = Sheet(f"Failover of {count:,} partitions with {arguments.days} days of segments")
    with Postgres() as postgres, TemporaryDirectory() as store, TemporaryDirectory() as folder:
        url = postgres.create_database()
        settings = {"ottla.cluster.database": url, "ottla.cluster.store": Path(store).as_uri()}
        with Brokers(Path(folder), settings | {"log.retention.hours": str(2 * hours)}) as brokers:
            brokers.start(*NODES)
            brokers.create_topic("old", count)
            for server in brokers.processes.values():
                server.stop()
            postgres.sql(_AGE.format(hours=hours, partitions=count, size=SEGMENT_BYTES), url)
            table_bytes = int(postgres.sql("select pg_total_relation_size('ottla.segment')", url))
            for row, value in fail_over(brokers, count, hours, arguments.scale):
                progress(f"{row}: {value:.1f}")
                sheet.put("Ottla", row, value)
            sheet.put("Ottla", "The table of segments, MB", table_bytes / 1e6)
    publish(sheet.format(), arguments.write, "cluster age")


if __name__ == "__main__":
    main()
