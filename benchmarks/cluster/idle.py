"""The traffic between idle brokers and their database, which is also the store.

python -m benchmarks.cluster.idle [--brokers 3] [--seconds 120] [--lease-ms 10000] [--source DIRECTORY]

It reads the kernel's counters of the brokers' connections with `ss`, so it needs Linux. The connections have no TLS.
Choose whole minutes, because some requests are sent once a minute.
"""

import argparse
import re
import subprocess
import time
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from tests.server.cluster.brokers import Cluster
from tests.server.cluster.services import Postgres

HEADER_BYTES: Final = 52
"""IPv4, and TCP with timestamps."""
MONTH_SECONDS: Final = 30 * 86_400
SETTLING_SECONDS: Final = 20


def read_counters(port: int) -> dict[str, int]:
    """Return the bytes of all open connections to this port."""
    text = subprocess.check_output(["ss", "-tinH", "dst", f"127.0.0.1:{port}"], text=True)

    def total(name: str) -> int:
        return sum(map(int, re.findall(rf"\b{name}:(\d+)", text)))

    packets = total("segs_out") + total("segs_in")
    return {"sent": total("bytes_acked"), "received": total("bytes_received"), "headers": packets * HEADER_BYTES}


def measure_monthly_gigabytes(port: int, brokers: int, seconds: float) -> dict[str, float]:
    """Watch the connections to this port for a while, and return each broker's share of them in 30 days."""
    before = read_counters(port)
    time.sleep(seconds)
    after = read_counters(port)
    return {name: (after[name] - before[name]) / seconds / brokers * MONTH_SECONDS / 1e9 for name in after}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--brokers", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=120)
    parser.add_argument("--lease-ms", type=int)
    parser.add_argument("--source", help="a directory with another release's package")
    arguments = parser.parse_args()
    with TemporaryDirectory() as folder, Postgres() as postgres:
        settings = {"ottla.cluster.database": postgres.create_database(), "ottla.cluster.store": "database"}
        if arguments.lease_ms is not None:
            settings["ottla.cluster.lease.ms"] = str(arguments.lease_ms)
        cluster = Cluster(Path(folder), settings, node_ids=range(1, arguments.brokers + 1))
        for node in cluster.nodes:
            node.source = arguments.source
        with cluster:
            time.sleep(SETTLING_SECONDS)
            traffic = measure_monthly_gigabytes(postgres.port, arguments.brokers, arguments.seconds)
    for name, gigabytes in traffic.items():
        print(f"{name}: {gigabytes:.1f} GB per broker in 30 days")


if __name__ == "__main__":
    main()
