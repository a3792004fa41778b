"""Measure how long clients pause when a broker is killed or its host vanishes, and when that broker returns.

python -m tests.server.cluster.hosts.pauses [--faults crash vanish] [--trials 3]

The trials of a fault hit the three brokers in turn, and so each coordinator. A trial takes up to three minutes, because
it measures the timeouts of real clients. It needs root, and exits with 1 if a pause exceeds its target.
"""

import argparse
import math
import os
import re
import signal
import sys
import tempfile
import time
from collections import defaultdict
from functools import partial
from itertools import cycle, islice, pairwise
from pathlib import Path
from typing import NamedTuple

from tests.interop.clients.jvm import OUR_CLASS_PATH, java
from tests.server.cluster.hosts.faults import FAULTS
from tests.server.cluster.hosts.network import BROKERS
from tests.server.cluster.hosts.programs import PARTITIONS
from tests.server.cluster.hosts.runs import RECOVERY_SECONDS, say
from tests.server.cluster.hosts.site import bootstrap, running_site
from tests.server.cluster.recommended import recommended_settings
from tests.support.polling import wait_until

VARIANTS = {
    ("confluent", "default"): {},
    ("confluent", "recommended"): recommended_settings("librdkafka"),
    ("java", "default"): {},
    ("java", "recommended"): recommended_settings("Java"),
    ("ottla", "default"): {},
}
MIN_FAULT_SECONDS = 30
"""Long enough for the clients' reconnect backoff to reach its maximum."""
MAX_FAULT_SECONDS = 120
"""Until then a fault lasts, so that each client has to recover without the lost broker."""
STEADY_SECONDS = 15
"""For this long, all clients must have worked before the next fault."""
COORDINATORS = {"__consumer_offsets": "groups", "__transaction_state": "transactions"}


class Client(NamedTuple):
    library: str
    variant: str
    kind: str
    own_settings: str

    @property
    def name(self):
        return f"{self.library}-{self.variant}-{self.kind}"

    @property
    def topic(self):
        return FEEDER.name if self.kind.endswith("group") else self.name

    @property
    def argument(self):
        shared = (f"{name}={value}" for name, value in VARIANTS[self.library, self.variant].items())
        return " ".join((self.name, self.topic, self.own_settings.format(name=self.name), *shared))

    def target_seconds(self, fault):
        if fault == "crash":
            return 5
        if fault == "vanish" and self.library == "ottla":
            return 6
        return 7 if fault == "vanish" and self.variant == "recommended" else math.inf


KINDS = {
    "producer": "enable.idempotence=true",
    "classic-group": "group.id={name} group.protocol=classic",
    "consumer-group": "group.id={name} group.protocol=consumer",
    "transactions": "transactional.id={name}",
}
CLIENTS = [Client(*variant, *kind) for variant in VARIANTS for kind in KINDS.items()]
FEEDER = Client("ottla", "default", "producer", KINDS["producer"])
"""All consumers read this producer's topic, so none of them pauses for less time than it does."""


def command(library, arguments):
    if library == "java":
        return java(OUR_CLASS_PATH, "TimedClients", bootstrap(), *arguments)
    return [sys.executable, "-m", "tests.server.cluster.hosts.timed_clients", library, bootstrap(), *arguments]


def progress_times(site, client):
    """Return, for each partition, the times at which the client reached an offset for the first time."""
    text = (site.folder / f"{client.library}.log").read_text()
    first_times = [{} for _ in range(PARTITIONS)]
    for partition, offset, time_ms in re.findall(rf"(?m)^{client.name} (\d+) (\d+) (\d+)\n", text):
        first_times[int(partition)].setdefault(offset, int(time_ms) / 1000)
    return [list(times.values()) for times in first_times]


def longest_pause(site, client, start, end):
    """Return the longest time between `start` and `end` in which one of the partitions made no progress."""
    timelines = ([start, *(at for at in times if start < at < end), end] for times in progress_times(site, client))
    return max(later - earlier for timeline in timelines for earlier, later in pairwise(timeline))


def stuck_clients(site, seconds):
    """Return the clients that have not made progress on all partitions within the last `seconds`."""
    since = time.time() - seconds
    return [one.name for one in CLIENTS if any(max(times, default=0) < since for times in progress_times(site, one))]


async def leaders(admin, topic):
    return [f"b{partition.leader}" for partition in (await admin.describe_topic(topic)).partitions]


def wait_until_steady(site):
    """Wait until every broker leads a partition of each topic, and every client has then worked for a while."""

    def is_balanced():
        time.sleep(1)
        topics = {client.topic for client in CLIENTS}
        return all(set(site.administer(partial(leaders, topic=one))) == set(BROKERS) for one in topics)

    def is_steady():
        time.sleep(STEADY_SECONDS)
        return not stuck_clients(site, 3)

    wait_until(is_balanced, "balanced leaders", seconds=RECOVERY_SECONDS)
    wait_until(is_steady, lambda: f"progress of {stuck_clients(site, 3)}", seconds=RECOVERY_SECONDS)


def start(site):
    async def create_topics(admin):
        for topic in {client.topic for client in CLIENTS}:
            await admin.create_topic(topic, partitions=PARTITIONS)

    # So that a trial hits the coordinators of all clients, or of none.
    site.settings |= {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}
    site.start(*BROKERS)
    site.administer(create_topics)
    for library in {client.library for client in CLIENTS}:
        site.run("client", library, command(library, [one.argument for one in CLIENTS if one.library == library]))
    wait_until_steady(site)


def measure(site, fault, host):
    """Return each client's pause in the fault, and at the broker's return."""
    roles = [role for topic, role in COORDINATORS.items() if site.administer(partial(leaders, topic=topic)) == [host]]
    say(f"{fault} at {host}, which coordinates {' and '.join(roles) or 'nothing'}; load {os.getloadavg()[0]:.1f}")
    began_at = time.time()
    with FAULTS[fault].begin(site, host):
        time.sleep(MIN_FAULT_SECONDS)
        while stuck_clients(site, 3) and time.time() < began_at + MAX_FAULT_SECONDS:
            time.sleep(3)
        ended_at = time.time()
    site.repair()
    wait_until_steady(site)
    spans = {fault: (began_at - 1, ended_at), f"return after {fault}": (ended_at, time.time())}
    return {(event, one): longest_pause(site, one, *span) for event, span in spans.items() for one in CLIENTS}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=["crash", "vanish"], metavar="FAULT")
    parser.add_argument("--trials", type=int, default=len(BROKERS), help="for each fault")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the namespaces are removed
    folder, pauses = Path(tempfile.mkdtemp(prefix="ottla-hosts-")), defaultdict(list)
    say(f"the logs are in {folder}")
    with running_site(folder) as site:
        start(site)
        for fault in arguments.faults:
            for host in islice(cycle(BROKERS), arguments.trials):
                for key, seconds in measure(site, fault, host).items():
                    pauses[key].append(seconds)
    missed = [key for key, trials in pauses.items() if max(trials) > key[1].target_seconds(key[0])]
    for (event, client), trials in pauses.items():
        verdict = f", above the target of {client.target_seconds(event)} s" if (event, client) in missed else ""
        print(f"{event}: {client.name} paused for {' '.join(f'{one:.1f}' for one in trials)} s{verdict}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
