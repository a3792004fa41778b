"""Whether the default lease fences a healthy broker on an overloaded machine with a slow database.

python -m benchmarks.cluster.lease [--minutes 30] [--lease-ms 3000] [--records-per-second N]

Three brokers and PostgreSQL, which syncs and is also the store, share the machine with clients that write as fast as
they can: large records, small ones to many partitions, and keyed ones to a compacted topic. A group reads all of them.
`pg_dump` runs again and again. Every other half minute, the database's commits are delayed or stalled.

It exits with 1 if a lease has ended, or if packing, compaction or the backup never ran.
"""

import argparse
import itertools
import math
import os
import re
import subprocess
import sys
import threading
import time
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from confluent_kafka import Consumer, Producer

from benchmarks.report import progress
from ottla.client import sync
from ottla.errors import KafkaError
from ottla.model import LATEST_TIMESTAMP, TopicPartition
from tests.server.cluster.brokers import Cluster
from tests.server.cluster.degraded.services import SlowCommits
from tests.server.cluster.numbers import spawn
from tests.server.cluster.services import Postgres

SHORT_RETENTION: Final = {"retention.ms": "90000", "segment.ms": "120000"}
TOPICS: Final = {
    "large": (6, 500_000, {"retention.bytes": str(100 << 20), "segment.bytes": str(32 << 20)}),
    "small": (300, 200, SHORT_RETENTION),
    "compacted": (6, 1000, {"cleanup.policy": "compact", "segment.bytes": str(4 << 20)}),
}
"""The number of partitions, the size of the values, and the settings."""
KEYS: Final = 20_000
BURST_RECORDS: Final = 100
SETTINGS: Final = ("log.retention.check.interval.ms=5000", "ottla.cluster.delete.delay.ms=5000")
"""These bound the size of the database."""
PHASE_SECONDS: Final = 30
SLOW_PHASES: Final = {
    "commits of 0.1 s": (0.1, 0),
    "commits of 0.5 s": (0.5, 0),
    "commits of 2 s": (2, 0),
    "a stall of 6 s": (0, 6),
    "commits of 4 s": (4, 0),
}
"""The delay of each commit, and the time for which none ends."""
BACKUP_PAUSE_SECONDS: Final = 30
_COUNT_PACKS: Final = """
    create sequence public.packs minvalue 0 start 0;
    select nextval('public.packs');
    create function public.count_pack() returns trigger language plpgsql as $$ begin
        if current_query() like 'insert into wal select id, seq,%' then perform nextval('public.packs'); end if;
        return null;
    end $$;
    create trigger count_pack after insert on ottla.wal execute function public.count_pack()"""
_LIVE_LEASES: Final = "select id from ottla.lease where not fenced"


def write(addresses: str, topic: str, records_per_second: float) -> None:
    producer = Producer({"bootstrap.servers": addresses, "queue.buffering.max.kbytes": 32 << 10, "log_level": 0})
    value = os.urandom(TOPICS[topic][1])
    for number in itertools.count():
        try:
            producer.produce(topic, value, b"%d" % (number % KEYS))
        except BufferError:  # the database is stalled; these records are only load, so one may be left out
            time.sleep(0.05)
        producer.poll(0)
        if number % BURST_RECORDS == 0:
            time.sleep(BURST_RECORDS / records_per_second)


def read(addresses: str) -> None:
    consumer = Consumer({"bootstrap.servers": addresses, "group.id": "reader", "log_level": 0})
    consumer.subscribe(list(TOPICS))
    while True:
        consumer.consume(10_000, 1)


class Backups(threading.Thread):
    """Runs `pg_dump` again and again, until the block ends."""

    def __init__(self, url: str) -> None:
        super().__init__()
        self.seconds: list[float] = []
        self._url = url
        self._should_stop = threading.Event()

    def __enter__(self) -> Backups:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._should_stop.set()
        self.join()

    def run(self) -> None:
        while not self._should_stop.wait(BACKUP_PAUSE_SECONDS):
            began_at = time.monotonic()
            with subprocess.Popen(["pg_dump", "--format=custom", self._url], stdout=subprocess.DEVNULL) as dump:
                while dump.poll() is None:
                    if self._should_stop.wait(0.2):
                        dump.kill()
            if dump.returncode == 0:
                self.seconds.append(time.monotonic() - began_at)


def disturb(postgres: Postgres, url: str, minutes: float) -> dict[str, int]:
    """Slow the database down in phases, and return how many leases have ended in each."""
    commits, ended = SlowCommits(postgres, url), defaultdict[str, int](int)
    phases = itertools.cycle(phase for slow in SLOW_PHASES.items() for phase in (("no delay", (0, 0)), slow))
    leases = set(postgres.sql(_LIVE_LEASES, url).split())
    for name, (commit_seconds, stall_seconds) in itertools.islice(phases, round(minutes * 60 / PHASE_SECONDS)):
        commits.take(commit_seconds)
        commits.stall(stall_seconds)
        time.sleep(PHASE_SECONDS)
        earlier, leases = leases, set(postgres.sql(_LIVE_LEASES, url).split())
        ended[name] += len(earlier - leases)
        progress(f"{time.strftime('%X')} {name}: {len(earlier - leases)} ended, load average {os.getloadavg()[0]:.1f}")
    commits.take(0)
    return ended


def written_gigabytes(addresses: str) -> float:
    partitions = [TopicPartition(topic, number) for topic, (count, *_) in TOPICS.items() for number in range(count)]
    with sync.Admin(addresses) as admin:
        ends = admin.list_offsets(dict.fromkeys(partitions, LATEST_TIMESTAMP))
    sizes = (TOPICS[one.topic][1] * end.offset for one, end in ends.items() if not isinstance(end, KafkaError))
    return sum(sizes) / 1e9


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--lease-ms", type=int)
    parser.add_argument("--records-per-second", type=float, default=math.inf, help="a limit for each producer")
    arguments = parser.parse_args()
    with ExitStack() as stack:
        folder, postgres = Path(stack.enter_context(TemporaryDirectory())), stack.enter_context(Postgres(fsync=True))
        url = postgres.create_database()
        services = {"ottla.cluster.database": url, "ottla.cluster.store": "database"}
        if arguments.lease_ms is not None:
            services["ottla.cluster.lease.ms"] = str(arguments.lease_ms)
        cluster = stack.enter_context(Cluster(folder, services, *SETTINGS))  # prints the brokers' logs at its end
        postgres.sql(_COUNT_PACKS, url)
        with sync.Admin(cluster.addresses) as admin:
            for topic, (partitions, _, configs) in TOPICS.items():
                admin.create_topic(topic, partitions=partitions, configs=configs)
        with ExitStack() as load:
            for topic in TOPICS:
                spawn(load, write, cluster.addresses, topic, arguments.records_per_second)
            spawn(load, read, cluster.addresses)
            backups = load.enter_context(Backups(url))
            ended = disturb(postgres, url, arguments.minutes)
        gigabytes, logs = written_gigabytes(cluster.addresses), cluster.printed
        packs = int(postgres.sql("select last_value from public.packs", url))
        # Report inside the block, whose end raises if a broker has logged a traceback.
        work = {"packs": packs, "compactions": logs.count(": compacted up to"), "backups": len(backups.seconds)}
        stalls_ms = map(int, re.findall(r"stalled all clients for (\d+) ms", logs))
        fence_count = logs.count("; dropping all partitions")
        print(f"written: {gigabytes:.1f} GB; {work}; the backups took {sum(backups.seconds):.0f} s")
        print(f"longest logged stall of a broker: {max(stalls_ms, default=0)} ms")
        print(f"leases that ended: {max(fence_count, sum(ended.values()))}; by phase: {dict(ended)}")
    return 1 if fence_count or any(ended.values()) or not all(work.values()) else 0


if __name__ == "__main__":
    sys.exit(main())
