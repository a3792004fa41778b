"""What one, three and six brokers cost PostgreSQL: under a light load that they share, and when they are idle.

python -m benchmarks.cluster.scale [--brokers 1 3 6] [--seconds 20] [--idle-seconds 60] [--write]

The default Java producer sends 1 MB/s in all to 60 partitions, so every broker commits all the time, however little it
gets. The load ends before the first pack. The links are those of `benchmarks.cluster.defaults`, with an object store.
"""

import argparse
import time
from contextlib import ExitStack
from typing import Final

from benchmarks.cluster.defaults import Cluster, start_services
from benchmarks.cluster.idle import SETTLING_SECONDS, measure_monthly_gigabytes
from benchmarks.cluster.services import count_commits
from benchmarks.java import DefaultProducer
from benchmarks.loads import plural
from benchmarks.processes import cpu_seconds
from benchmarks.report import Sheet, progress, publish
from benchmarks.target import Target, own_broker
from ottla.client import sync

PARTITIONS: Final = 60
MEGABYTES_PER_SECOND: Final = 1
WARM_UP_SECONDS: Final = 5
_CONNECTIONS: Final = """select count(*) from pg_stat_activity
    where datname = current_database() and backend_type = 'client backend' and pid != pg_backend_pid()"""


def measure_load(
    java: DefaultProducer, cluster: Cluster, target: Target, brokers: int, seconds: float
) -> dict[str, float]:
    postgres = cluster.postgres
    topic = "spread"
    with sync.Admin(target.address) as admin:
        admin.create_topic(topic, partitions=PARTITIONS)
    java.send_paced(target.address, topic, MEGABYTES_PER_SECOND, WARM_UP_SECONDS)
    commits_before, _ = count_commits(postgres, cluster.database)
    cpu_before = cpu_seconds(postgres.process.pid)
    sent = java.send_paced(target.address, topic, MEGABYTES_PER_SECOND, seconds).sent
    cpu = cpu_seconds(postgres.process.pid) - cpu_before
    commits_after, _ = count_commits(postgres, cluster.database)
    return {
        "Commits per MB": (commits_after - commits_before) / sent.megabytes,
        "PostgreSQL's CPU, ms per MB": cpu * 1000 / sent.megabytes,
        "PostgreSQL's cores per broker": cpu / sent.seconds / brokers,
        "Connections per broker": int(postgres.sql(_CONNECTIONS, cluster.database)) / brokers,
    }


def measure(java: DefaultProducer, brokers: int, seconds: float, idle_seconds: float) -> dict[str, float]:
    with ExitStack() as stack:
        cluster = start_services(stack, "s3")
        targets = [stack.enter_context(own_broker(cluster.system, [f"-onode.id={1 + n}"])) for n in range(brokers)]
        figures = measure_load(java, cluster, targets[0], brokers, seconds)
        time.sleep(SETTLING_SECONDS)
        traffic = measure_monthly_gigabytes(cluster.postgres.port, brokers, idle_seconds)
    return figures | {"Idle traffic per broker, GB a month": traffic["sent"] + traffic["received"]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--brokers", nargs="+", type=int, default=[1, 3, 6])
    parser.add_argument("--seconds", type=float, default=20)
    parser.add_argument("--idle-seconds", type=float, default=60, help="choose whole minutes")
    parser.add_argument("--write", action="store_true", help="replace the published table")
    arguments = parser.parse_args()
    sheet = Sheet(f"{MEGABYTES_PER_SECOND} MB/s in all")
    with DefaultProducer() as java:
        for brokers in arguments.brokers:
            for row, value in measure(java, brokers, arguments.seconds, arguments.idle_seconds).items():
                progress(f"{plural(brokers, 'broker')}: {row} {value:.3g}")
                sheet.put(plural(brokers, "broker"), row, value)
    publish(sheet.format(), arguments.write, "cluster scale")


if __name__ == "__main__":
    main()
